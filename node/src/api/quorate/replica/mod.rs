//! `quorate.v1.Replica`: receives the source's changes on a replica cluster, and changes the cluster's role. The state
//! machine validates and applies these commands; see [`quorate_state::replica`].

mod demote;
mod push;
mod status;
mod wire;

use std::sync::Arc;

use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::replica_demote_request::Successor;
use quorate_proto::quorate::v1::replica_promote_request::Proof;
use quorate_proto::quorate::v1::replica_server::Replica;
use quorate_state::replica::{
    ClusterRole, FollowRequest, RejoinTicket, ReplicaCommand, ReplicaRefusal, ReplicaSourceKind,
};
use quorate_state::{Command, Machine, Overview, StateError, View, snapshot};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::api::ForLearner;
use crate::api::request::Call;
use crate::api::request::details::ErrorDetails;
use crate::api::request::status::{of_call, of_state};
use crate::features::registers::Registers;
use crate::recovery;
use demote::Demotion;
pub(crate) use status::replica_status;

/// The size limit of a request. It does not depend on `--max-request-bytes`, because a request must be able to hold one
/// log entry or one etcd revision of the source.
pub(crate) const REQUEST_BYTES_MAX: usize = 20 << 20;
const PART_BYTES_MAX: usize = 4 << 20;

type Reply = Result<Response<pb::ReplicaResponse>, Status>;

fn nonce() -> Result<u64, Status> {
    crate::random().map(|random| random.max(1)).map_err(|error| Status::internal(error.to_string()))
}

fn refused(why: String) -> Status {
    Status::failed_precondition(why).not_applied("REPLICA_STATE")
}

/// Applies a command to a copy of the state, and returns the copy.
fn rehearse(view: &View, command: ReplicaCommand) -> Result<Machine, Status> {
    let mut copy = view.to_machine();
    let applied = copy.apply(view.applied_index() + 1, view.applied_term(), Some(&Command::from(command)));
    applied.outcome.map_err(of_state)?;
    Ok(copy)
}

#[derive(Clone)]
pub(crate) struct ReplicaApi {
    pub registers: Registers,
}

impl Call<ReplicaApi> {
    /// Admits a call of the Replica service, and returns the latest state. These calls are admitted before the cluster
    /// is activated, because the operator makes a new cluster a replica before it activates the first member.
    async fn admit_replica_call(&self, metadata: &MetadataMap) -> Result<Arc<Overview>, Status> {
        if self.handle().status().is_activated {
            self.admit(metadata, ForLearner::Refused)?;
        }
        self.latest_overview().await
    }

    async fn commit_replica_command(&self, command: ReplicaCommand) -> Result<pb::ReplicaResponse, Status> {
        self.handle().propose(&command.into()).await.map_err(of_call)?.outcome.map_err(of_state)?;
        Ok(self.replica_response())
    }

    fn replica_response(&self) -> pb::ReplicaResponse {
        pb::ReplicaResponse { status: replica_status(self.handle()), ..Default::default() }
    }
}

#[tonic::async_trait]
impl Replica for Call<ReplicaApi> {
    async fn status(&self, request: Request<pb::ReplicaStatusRequest>) -> Reply {
        let overview = self.admit_replica_call(request.metadata()).await?;
        let leases = overview.leases().iter().take_while(|_| request.get_ref().with_leases);
        let leases = leases.map(|(id, lease)| (id, lease.ttl)).collect();
        Ok(Response::new(pb::ReplicaResponse { leases, ..self.replica_response() }))
    }

    async fn follow(&self, request: Request<pb::ReplicaFollowRequest>) -> Reply {
        self.admit_replica_call(request.metadata()).await?;
        let pb::ReplicaFollowRequest { source, source_name, rejoin_ticket, etcd_revision, discard_revision } =
            request.into_inner();
        let source = source.map(wire::source_of).transpose()?;
        let own = self.handle().identity().cluster_id;
        if source.is_some_and(|source| source.cluster_id == own) {
            return Err(refused(format!(
                "replica: the source has this cluster's own ID {own:x}: name another cluster, or create the replica with another \
                 --initial-cluster-token"
            )));
        }
        let ticket = RejoinTicket::decode(rejoin_ticket);
        let name = wire::shortened(source_name);
        let request = FollowRequest { source, name, replica_id: nonce()?, ticket, etcd_revision, discard_revision };
        let command = ReplicaCommand::Follow { request };
        // Try the command on a copy of the state, and propose it to the Raft log only if it has an effect. The
        // processes that feed a replica repeat this call while they are idle.
        let view = self.handle().view();
        let copy = rehearse(&view, command.clone())?;
        if copy.catalog().site() == view.catalog().site() {
            return Ok(Response::new(self.replica_response()));
        }
        drop((view, copy));
        self.commit_replica_command(command).await.map(Response::new)
    }

    async fn seed(&self, request: Request<pb::ReplicaSeedRequest>) -> Reply {
        let overview = self.admit_replica_call(request.metadata()).await?;
        let pb::ReplicaSeedRequest { source, upload, number, data, install, reseed } = request.into_inner();
        let source = wire::source_of(source.ok_or_else(|| wire::missing("source"))?)?;
        let bytes_max = if install { 0 } else { PART_BYTES_MAX };
        if upload == 0 || data.len() > bytes_max {
            return Err(Status::invalid_argument(format!(
                "`upload` is {upload} and `data` has {} bytes: use a nonzero upload ID and at most {bytes_max} bytes of data",
                data.len()
            )));
        }
        let command = if install {
            ReplicaCommand::Install { source, upload, parts: number, reseed }
        } else {
            // Installing would refuse a newer seed too, but only after all of it had entered the log.
            let is_first = number == 0 && source.kind == ReplicaSourceKind::Quorate;
            if is_first && snapshot::is_newer_than(&data, overview.cluster_version()) {
                return Err(of_state(StateError::Replica(ReplicaRefusal::SourceNewer)));
            }
            // The uploaded copy of the source's data replaces this cluster's existing data, so only the upload has to
            // fit in the quota.
            let staged = overview.catalog().site().followed().filter(|followed| followed.upload.id == upload);
            let upload_bytes = staged.map_or(0, |followed| followed.upload.bytes) + data.len() as u64;
            self.check_replica_space(upload_bytes)?;
            let earlier_bytes = overview.catalog().site().followed().map_or(0, |followed| followed.upload.bytes);
            self.check_seed_memory(overview.size_bytes().saturating_sub(earlier_bytes), upload_bytes)?;
            ReplicaCommand::Stage { source, upload, number, reseed, part: data }
        };
        drop(overview);
        self.commit_replica_command(command).await.map(Response::new)
    }

    async fn apply(&self, request: Request<pb::ReplicaApplyRequest>) -> Reply {
        self.admit_replica_call(request.metadata()).await?;
        let accepted = self.push_changes(request.into_inner()).await?;
        Ok(Response::new(pb::ReplicaResponse { accepted, ..self.replica_response() }))
    }

    async fn demote(&self, request: Request<pb::ReplicaDemoteRequest>) -> Reply {
        let overview = self.admit_replica_call(request.metadata()).await?;
        let (site, request) = (overview.catalog().site(), request.into_inner());
        let successor = match request.successor {
            Some(Successor::Etcd(true)) => 0,
            Some(Successor::ReplicaId(id)) if id != 0 && id != site.replica_id => id,
            _ => {
                return Err(Status::invalid_argument(
                    "successor: use the replica_id from the status of the replica cluster",
                ));
            }
        };
        let demotion = Demotion {
            successor,
            primary_since: request.primary_since.unwrap_or(site.primary_since),
            leave_registers: request.leave_registers,
        };
        Box::pin(self.demote_cluster(demotion)).await?;
        Ok(Response::new(self.replica_response()))
    }

    async fn promote(&self, request: Request<pb::ReplicaPromoteRequest>) -> Reply {
        self.admit_replica_call(request.metadata()).await?;
        let pb::ReplicaPromoteRequest { proof, cutover } = request.into_inner();
        let command = match proof.ok_or_else(|| wire::missing("token, etcd_revision or failover_revision"))? {
            Proof::Token(text) => ReplicaCommand::Promote { token: wire::token_of(&text)? },
            Proof::EtcdRevision(revision) => ReplicaCommand::FinishCutover { cutover, revision },
            Proof::FailoverRevision(revision) => {
                let stamp = recovery::stamp().map_err(|error| Status::unavailable(error.to_string()))?;
                ReplicaCommand::Failover { revision, cluster_id: self.handle().identity().cluster_id, stamp }
            }
        };
        self.commit_replica_command(command).await.map(Response::new)
    }

    async fn decline(&self, request: Request<pb::ReplicaDeclineRequest>) -> Reply {
        self.admit_replica_call(request.metadata()).await?;
        let text = request.into_inner().token;
        if text.is_empty() {
            let cutover = nonce()?;
            let mut response = self.commit_replica_command(ReplicaCommand::BeginCutover { cutover }).await?;
            // Return the ID of the cutover that this call began. The current status may already show a later cutover
            // from another call, and this caller must not receive that ID.
            response.status.iter_mut().for_each(|status| status.cutover = cutover);
            return Ok(Response::new(response));
        }
        let token = wire::token_of(&text)?;
        let response = self.commit_replica_command(ReplicaCommand::Decline { token }).await?;
        Ok(Response::new(pb::ReplicaResponse { receipt: token.receipt(), ..response }))
    }

    async fn resume(&self, request: Request<pb::ReplicaResumeRequest>) -> Reply {
        let overview = self.admit_replica_call(request.metadata()).await?;
        let pb::ReplicaResumeRequest { token: text, receipt, force } = request.into_inner();
        if text.is_empty() && !matches!(overview.catalog().site().role, ClusterRole::Fenced { .. }) {
            return self.commit_replica_command(ReplicaCommand::Abandon).await.map(Response::new);
        }
        let token = wire::token_of(&text)?;
        if token.successor != 0 && !force && receipt != token.receipt() {
            return Err(refused(format!(
                "replica: the receipt {receipt:?} does not prove that the successor declined this handover token: decline the token on the successor cluster first"
            )));
        }
        self.commit_replica_command(ReplicaCommand::Resume { token }).await.map(Response::new)
    }
}
