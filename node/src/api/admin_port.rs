//! The services of the admin port.
//!
//! The port also serves the client services with root permissions and no login, so that no change to users can lock out the
//! operator. They are omitted if that would expose data to callers that the client port rejects.

use std::io;

use quorate_proto::admin::v1::admin_server::AdminServer;
use quorate_state::Caller;
use tokio::net::TcpListener;
use tonic::service::Routes;

use super::{Api, client_routes, with_http};
use crate::tls::{Mode, Plane};

/// Whether other hosts can connect to any of the sockets without a certificate.
fn is_exposed(plane: &Plane, sockets: &[(TcpListener, Mode)]) -> io::Result<bool> {
    for (socket, mode) in sockets {
        let needs_certificate = *mode == Mode::Required && plane.verifies_callers();
        if !needs_certificate && !socket.local_addr()?.ip().to_canonical().is_loopback() {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn routes(api: &Api, admin: &[(TcpListener, Mode)], client: &[(TcpListener, Mode)]) -> io::Result<Routes> {
    let service = AdminServer::new(api.clone());
    if is_exposed(&api.tls().admin, admin)? && !is_exposed(&api.tls().client, client)? {
        tracing::warn!(
            "--listen-admin-urls is less protected than the client port, so it does not serve keys, users or backups: \
             require certificates with --admin-trusted-ca-file, or listen on loopback"
        );
        return Ok(with_http(Routes::new(service), api));
    }
    Ok(client_routes(&api.acting_as(Caller::System)).add_service(service))
}
