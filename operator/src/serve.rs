//! Serves the operator's metrics and health endpoints. Health does not depend on the API server, so that an API server
//! outage does not restart every operator.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use tokio::net::{TcpListener, TcpSocket};

use crate::metrics::Metrics;

#[derive(Debug, Default)]
pub struct Health {
    ready: AtomicBool,
}

impl Health {
    /// Marks the operator as ready, whether it holds the Lease or is waiting for it.
    pub fn set_ready(&self) {
        self.ready.store(true, Ordering::Relaxed);
    }
}

/// Binds the listener for `serve`. As with the members' listeners, `0.0.0.0` also covers IPv6 where it is available.
/// This is needed because the kubelet probes the pod's first address, which may be IPv4 or IPv6.
pub async fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    if address.ip().is_unspecified()
        && let Ok(socket) = TcpSocket::new_v6()
    {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
        socket.set_reuseaddr(true)?;
        if socket.bind((Ipv6Addr::UNSPECIFIED, address.port()).into()).is_ok() {
            return socket.listen(1024);
        }
    }
    TcpListener::bind(address).await
}

#[derive(Clone)]
struct ServerState {
    metrics: Arc<Metrics>,
    health: Arc<Health>,
}

pub async fn serve(listener: TcpListener, metrics: Arc<Metrics>, health: Arc<Health>) {
    let router = Router::new()
        .route("/metrics", get(metrics_text))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .with_state(ServerState { metrics, health });
    if let Err(error) = axum::serve(listener, router).await {
        tracing::error!("the metrics server stopped: {error}");
    }
}

async fn metrics_text(State(served): State<ServerState>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], served.metrics.text())
}

async fn readyz(State(served): State<ServerState>) -> (StatusCode, &'static str) {
    if served.health.ready.load(Ordering::Relaxed) {
        (StatusCode::OK, "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "starting\n")
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn default_listen_address_accepts_ipv4_and_ipv6() {
        let has_v6 = std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        let listener = listen((Ipv4Addr::UNSPECIFIED, 0).into()).await.expect("a port is free");
        let port = listener.local_addr().expect("the listener is bound").port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("IPv4 is served");
        if has_v6 {
            TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.expect("IPv6 is served");
        }
        listen((Ipv4Addr::UNSPECIFIED, port).into()).await.expect_err("the port is taken");
    }
}
