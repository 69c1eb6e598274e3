//! Asks individual endpoints for their own status.

use anyhow::Result;
use quorate_client::{Client, ClientConfig};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;

/// A client that is connected to one endpoint only, and the status of that endpoint.
pub(crate) type EndpointStatus = Result<(Client, pb::StatusResponse), quorate_client::Error>;

pub(crate) async fn ask(config: &ClientConfig, url: &str) -> EndpointStatus {
    let client = Client::connect(ClientConfig { endpoints: vec![url.to_owned()], ..config.clone() }).await?;
    let status = |via| async { MaintenanceClient::new(via).status(pb::StatusRequest {}).await };
    let status = client.with_timeout(config.dial_timeout).call_read(status).await?;
    Ok((client, status))
}

pub(crate) fn is_leader(status: &pb::StatusResponse) -> bool {
    status.header.is_some_and(|header| header.member_id == status.leader)
}
