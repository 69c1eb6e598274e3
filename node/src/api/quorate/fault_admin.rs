//! The admin service of a member that cannot start. It reports the reason and rejects all other calls.
//!
//! Without this service, a member that is blocked by a fault would be indistinguishable from a member that is starting
//! slowly.

use std::sync::Arc;

use anyhow::{Context, Result};
use quorate_proto::admin::v1 as pb;
use quorate_proto::admin::v1::admin_server::{Admin, AdminServer};
use tokio::sync::{oneshot, watch};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::api::VERSION;
use crate::api::quorate::admin::NEVER_MS;
use crate::system::connections::ConnectionSlots;
use crate::system::memory::budget::ClientBudgets;
use crate::system::port::PortKind;
use crate::system::tasks;
use crate::tls::{self, Listener, ListenerGroup, Mode};

/// Maximum connections per address: enough for the operator and a few administrators.
const CONNECTIONS_MAX: usize = 32;

/// Serves the admin sockets from the first startup fault until this value is dropped. Dropping it leaves the sockets
/// open, so that the regular admin service can take them over.
#[derive(Debug)]
pub(crate) struct FaultAdmin {
    /// Dropping these senders stops the servers.
    _until: Vec<oneshot::Sender<()>>,
}

impl FaultAdmin {
    pub(crate) fn serve(
        name: &str,
        fault_text: &watch::Receiver<String>,
        sockets: &[(Listener, Mode)],
        group: &Arc<ListenerGroup>,
    ) -> Result<FaultAdmin> {
        let mut ends = Vec::new();
        for (socket, mode) in sockets {
            let copy = socket.try_clone().context("the admin socket")?;
            let (until, ended) = oneshot::channel();
            let fault = FaultAnswerer { name: name.to_owned(), fault_text: fault_text.clone() };
            tasks::spawn(answer(fault, copy, (group.clone(), *mode), ended));
            ends.push(until);
        }
        Ok(FaultAdmin { _until: ends })
    }
}

async fn answer(
    mut fault: FaultAnswerer,
    socket: Listener,
    (group, mode): (Arc<ListenerGroup>, Mode),
    mut ended: oneshot::Receiver<()>,
) {
    // Accept connections only after a fault. During a normal start, incoming connections wait until the regular admin
    // service accepts them.
    tokio::select! {
        fault_text = fault.fault_text.wait_for(|fault_text| !fault_text.is_empty()) => if fault_text.is_err() { return },
        _ = &mut ended => return,
    }
    let served = async {
        let slots = Arc::new(ConnectionSlots::new(CONNECTIONS_MAX));
        let incoming = tls::incoming(
            socket,
            (group, mode),
            crate::api::KEEPALIVE_EVERY,
            tls::AcceptGate::open(),
            slots,
            ClientBudgets::of(PortKind::Admin),
        );
        let server = Server::builder().add_service(AdminServer::new(fault));
        server.serve_with_incoming_shutdown(incoming, async { drop(ended.await) }).await?;
        anyhow::Ok(())
    };
    if let Err(error) = served.await {
        tracing::warn!("cannot start the admin service that reports why this member failed to start: {error:#}");
    }
}

struct FaultAnswerer {
    name: String,
    fault_text: watch::Receiver<String>,
}

impl FaultAnswerer {
    fn why(&self) -> String {
        self.fault_text.borrow().clone()
    }

    fn refuse<T>(&self) -> Result<Response<T>, Status> {
        Err(Status::failed_precondition(self.why()))
    }
}

#[tonic::async_trait]
impl Admin for FaultAnswerer {
    async fn status(&self, _: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        Ok(Response::new(pb::StatusResponse {
            name: self.name.clone(),
            version: VERSION.to_owned(),
            role: "Follower".to_owned(),
            leader_contact_age_ms: NEVER_MS,
            quorum_confirmed_age_ms: NEVER_MS,
            not_ready_reason: self.why(),
            fault: self.why(),
            ..pb::StatusResponse::default()
        }))
    }

    async fn probe(&self, _: Request<pb::ProbeRequest>) -> Result<Response<pb::ProbeResponse>, Status> {
        self.refuse()
    }
    async fn add_learner(&self, _: Request<pb::AddLearnerRequest>) -> Result<Response<pb::ChangeResponse>, Status> {
        self.refuse()
    }
    async fn promote(&self, _: Request<pb::PromoteRequest>) -> Result<Response<pb::ChangeResponse>, Status> {
        self.refuse()
    }
    async fn demote(&self, _: Request<pb::DemoteRequest>) -> Result<Response<pb::ChangeResponse>, Status> {
        self.refuse()
    }
    async fn remove(&self, _: Request<pb::RemoveRequest>) -> Result<Response<pb::ChangeResponse>, Status> {
        self.refuse()
    }
    async fn swap(&self, _: Request<pb::SwapRequest>) -> Result<Response<pb::ChangeResponse>, Status> {
        self.refuse()
    }
    async fn transfer_leader(
        &self,
        _: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        self.refuse()
    }
    async fn activate(&self, _: Request<pb::ActivateRequest>) -> Result<Response<pb::ActivateResponse>, Status> {
        self.refuse()
    }
    async fn configure(&self, _: Request<pb::ConfigureRequest>) -> Result<Response<pb::ConfigureResponse>, Status> {
        self.refuse()
    }
}
