//! Accepts and authenticates the connections of coordinators.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use quorate_proto::quorate::v1::participant_server::ParticipantServer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::config::AdapterConfig;
use crate::ledger::Ledger;
use crate::service::PostgresParticipant;
use crate::tls;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const PING_INTERVAL: Duration = Duration::from_secs(60);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

pub async fn serve(config: Arc<AdapterConfig>, ledger: Arc<Ledger>) -> Result<()> {
    config.tls.as_ref().map(tls::check_files).transpose()?;
    let address = config.listen;
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    tracing::info!(address = %listener.local_addr()?, tls = config.tls.is_some(), "serving coordinators");
    loop {
        match listener.accept().await {
            Ok((socket, peer)) => {
                let (config, ledger) = (config.clone(), ledger.clone());
                tokio::spawn(async move {
                    if let Err(error) = authenticate(&config, ledger, socket).await {
                        tracing::warn!(%peer, "rejected a connection: {error:#}");
                    }
                });
            }
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn authenticate(config: &AdapterConfig, ledger: Arc<Ledger>, socket: TcpStream) -> Result<()> {
    socket.set_nodelay(true)?;
    // TCP health probes close without sending anything.
    if !matches!(timeout(HANDSHAKE_TIMEOUT, socket.peek(&mut [0])).await, Ok(Ok(1))) {
        return Ok(());
    }
    let Some(tls) = &config.tls else {
        serve_calls(socket, ledger, Ok(())).await;
        return Ok(());
    };
    let stream = timeout(HANDSHAKE_TIMEOUT, tls::accept(tls, socket)).await??;
    let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).context("no client certificate")?;
    // Reject each call instead of closing the connection, so that the caller receives the reason.
    let access = tls::authorize(tls, leaf).map_err(|error| Status::permission_denied(error.to_string()));
    serve_calls(stream, ledger, access).await;
    Ok(())
}

async fn serve_calls(stream: impl AsyncRead + AsyncWrite + Unpin, ledger: Arc<Ledger>, access: Result<(), Status>) {
    let admit = move |request| access.clone().map(|()| request);
    let service = TowerToHyperService::new(ParticipantServer::with_interceptor(PostgresParticipant(ledger), admit));
    let mut server = http2::Builder::new(TokioExecutor::new());
    server.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL);
    if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!("a connection ended: {error}");
    }
}
