//! The admin service of a member that has not started. It reports a loss of the member's data, and rejects all other
//! calls.
//!
//! Without this service, the operator could not tell a member that must be replaced from one that is starting slowly.

use quorate_proto::admin::v1 as pb;
use quorate_proto::admin::v1::admin_server::Admin;
use tonic::{Request, Response, Status};

use crate::api::VERSION;
use crate::api::quorate::admin::NEVER_MS;
use crate::api::request::status;
use crate::api::waiting::WaitReason;

pub(in crate::api) struct FaultAdmin {
    pub name: String,
    pub reason: WaitReason,
}

impl FaultAdmin {
    fn refuse<T>(&self) -> Result<Response<T>, Status> {
        Err(self.reason.loss().map_or_else(|| status::waiting(&self.reason.text()), Status::failed_precondition))
    }
}

#[tonic::async_trait]
impl Admin for FaultAdmin {
    async fn status(&self, _: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        let Some(fault) = self.reason.loss() else { return self.refuse() };
        Ok(Response::new(pb::StatusResponse {
            name: self.name.clone(),
            version: VERSION.to_owned(),
            role: "Follower".to_owned(),
            leader_contact_age_ms: NEVER_MS,
            quorum_confirmed_age_ms: NEVER_MS,
            not_ready_reason: fault.clone(),
            fault,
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
