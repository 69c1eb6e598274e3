//! `quorate.v1.Register`.

mod quota;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::admin::v1::RegisterStatus;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::register_server::Register;
use quorate_raft::types::MemberId;
use quorate_register::{Done, FixedQuorum, Tag, Task, Unreached, VALUE_BYTES_MAX, check_key};
use quorate_state::replica::ReplicaRefusal;
use quorate_state::{Caller, KeyAccess, KeyRange, StateError};
use tonic::{Request, Response, Status};

use crate::api::ForLearner;
use crate::api::etcd::alarms;
use crate::api::request::details::ErrorDetails;
use crate::api::request::freshness::recent_overview;
use crate::api::request::{Call, status};
use crate::engine::handle::Handle;
use crate::features::registers::{CALL_TIMEOUT, RegisterCallError, Registers, surplus_quorums};
use crate::features::tenants::Tenants;

fn of_error(error: &RegisterCallError) -> Status {
    let text = error.to_string();
    let status = match error {
        RegisterCallError::Full { .. } | RegisterCallError::Overloaded => Status::resource_exhausted(text),
        RegisterCallError::Unreached(Unreached::NotWritten(count) | Unreached::Unknown(count))
            if !count.full.is_empty() =>
        {
            Status::resource_exhausted(text)
        }
        RegisterCallError::Unreached(_) | RegisterCallError::NotBegun | RegisterCallError::NoChance(_) => {
            Status::unavailable(text)
        }
    };
    let reason = if status.code() == tonic::Code::Unavailable { "NO_QUORUM" } else { "NO_SPACE" };
    match error {
        RegisterCallError::Overloaded => status.not_applied("OVERLOADED"),
        RegisterCallError::Unreached(Unreached::Unknown(_) | Unreached::Moved(_)) => status.outcome_unknown(reason),
        _ => status.not_applied(reason),
    }
}

/// Returns `None` for a register that has never been written.
fn tag(tag: Tag) -> Option<pb::RegisterTag> {
    (tag != Tag::default()).then_some(pb::RegisterTag { counter: tag.counter, nonce: tag.nonce })
}

fn ids(members: Vec<MemberId>) -> Vec<u64> {
    members.into_iter().map(|id| id.0).collect()
}

pub(crate) fn register_status(handle: &Handle, registers: &Registers) -> RegisterStatus {
    let worker = registers.worker();
    let epoch = worker.epoch();
    let ids = |members: &BTreeSet<MemberId>| members.iter().map(|id| id.0).collect();
    let surplus: Vec<FixedQuorum> = surplus_quorums(&handle.overview()).collect();
    let idle = epoch.idle_quorums().chain(&surplus);
    let idle = idle.map(|quorum| String::from_utf8_lossy(&quorum.prefix).into_owned());
    RegisterStatus {
        epoch: epoch.number,
        old_members: ids(&epoch.old),
        new_members: ids(&epoch.new),
        count: worker.count() as u64,
        size_bytes: worker.size_bytes(),
        silent: worker.stop_reason().unwrap_or_default(),
        idle_quorums: idle.collect(),
    }
}

/// Checks the caller's access to a register. The check does not require a linearizable read, because registers must
/// work without a leader.
async fn authorize<A>(call: &Call<A>, access: KeyAccess, key: &Bytes) -> Result<(), Status> {
    call.authorize_keys(&*recent_overview(call.handle()).await, access, &KeyRange::one(key.clone())).await
}

/// Writes a register for the caller, whether or not the CORRUPT alarm is raised.
pub(super) async fn store_register<A>(
    call: &Call<A>,
    registers: &RegisterApi,
    pb::WriteRegisterRequest { key, value }: pb::WriteRegisterRequest,
) -> Result<pb::WriteRegisterResponse, Status> {
    check_key(&key).map_err(Status::invalid_argument)?;
    if value.len() > VALUE_BYTES_MAX {
        let why = format!("value has {} bytes: use at most {VALUE_BYTES_MAX}", value.len());
        return Err(Status::invalid_argument(why));
    }
    authorize(call, KeyAccess::Write, &key).await?;
    let _admitted = registers.admit_write(&call.requester, &key, &value).await?;
    let (Done::Written { tag: written, held_by }, epoch) =
        registers.run(call.caller(), Task::Write { key, value }).await?
    else {
        return Err(status::mismatch());
    };
    Ok(pb::WriteRegisterResponse { tag: tag(written), held_by: ids(held_by), epoch })
}

/// Runs register calls within the limits of their callers. The `Restore` service uses it too.
#[derive(Clone)]
pub(crate) struct RegisterApi {
    pub handle: Handle,
    pub tenants: Arc<Tenants>,
    pub registers: Registers,
}

impl RegisterApi {
    /// Runs a register call. The call first waits for one of its user's concurrency permits. Each user has fewer
    /// permits than the member has in total, so one user cannot block the calls of all others.
    async fn run(&self, caller: &Caller, task: Task) -> Result<(Done, u64), Status> {
        let account = self.tenants.account(&self.handle.overview(), caller);
        let _permit = match &account {
            Some(account) => {
                let permit = account.register_calls(self.registers.calls_max()).acquire();
                let permit = tokio::time::timeout(CALL_TIMEOUT, permit).await;
                Some(permit.map_err(|_| of_error(&RegisterCallError::Overloaded))?)
            }
            None => None,
        };
        let fenced = || status::of_role(ReplicaRefusal::IsFenced);
        if self.registers.are_closed().await {
            return Err(fenced());
        }
        match self.registers.call(task).await.map_err(|error| of_error(&error))? {
            // The write ended in a closed epoch, so its outcome is unknown. The value is stored in this cluster, and
            // becomes visible if the cluster becomes the primary again.
            (Done::Written { .. }, epoch) if epoch.is_closed => Err(fenced().outcome_unknown("REPLICA")),
            (_, epoch) if epoch.is_closed => Err(fenced()),
            (done, epoch) => Ok((done, epoch.number)),
        }
    }
}

#[tonic::async_trait]
impl Register for Call<RegisterApi> {
    async fn read(
        &self,
        request: Request<pb::ReadRegisterRequest>,
    ) -> Result<Response<pb::ReadRegisterResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        self.require_primary().await?;
        let key = request.into_inner().key;
        check_key(&key).map_err(Status::invalid_argument)?;
        authorize(self, KeyAccess::Read, &key).await?;
        let (Done::Read { stamped, held_by }, epoch) = self.run(self.caller(), Task::Read { key }).await? else {
            return Err(status::mismatch());
        };
        let (tag, held_by) = (tag(stamped.tag), ids(held_by));
        Ok(Response::new(pb::ReadRegisterResponse { tag, value: stamped.value, held_by, epoch }))
    }

    async fn write(
        &self,
        request: Request<pb::WriteRegisterRequest>,
    ) -> Result<Response<pb::WriteRegisterResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        self.require_primary().await?;
        if alarms::is_corrupt(self.handle()) {
            return Err(status::of_state(StateError::Corrupt));
        }
        store_register(self, self, request.into_inner()).await.map(Response::new)
    }
}
