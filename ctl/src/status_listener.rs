//! The HTTP listener of `--listen-status`, which the archiver and the follower share.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use axum::Router;
use tokio::net::TcpListener;

/// Serves `routes` in the background. The error is a message for the user.
///
/// As on a member's listeners, the address 0.0.0.0 also covers IPv6. The IPv6 socket is bound first and usually accepts
/// both address families, so a failure of the IPv4 bind is then ignored.
pub(crate) async fn serve_status(address: SocketAddr, routes: Router) -> Result<(), String> {
    let mut listeners = Vec::new();
    if address.ip() == Ipv4Addr::UNSPECIFIED {
        listeners.extend(TcpListener::bind((Ipv6Addr::UNSPECIFIED, address.port())).await);
    }
    match TcpListener::bind(address).await {
        Err(error) if listeners.is_empty() => {
            return Err(format!("--listen-status {address}: {error}; choose another address"));
        }
        bound => listeners.extend(bound),
    }
    for listener in listeners {
        tokio::spawn(axum::serve(listener, routes.clone()).into_future());
    }
    Ok(())
}
