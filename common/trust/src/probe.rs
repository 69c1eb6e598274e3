//! Fetches the certificates that a server presents, without trusting them.

use std::io::{Error, ErrorKind, Result};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection};

use crate::store::TrustStore;
use crate::verifiers::{ServerCheck, ServerVerifier};

/// Returns the chain of the server at `SCHEME://HOST:PORT`, once the server has proved that it has the leaf's key.
/// Blocks for up to `timeout` for each address of the host.
///
/// The handshake is abandoned at that point, so it needs no client certificate, and a member logs no rejection.
///
/// # Errors
/// Fails if the server is unreachable or does not serve TLS.
pub fn presented_chain(url: &str, timeout: Duration) -> Result<Vec<CertificateDer<'static>>> {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/');
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let (host, port) = parts.ok_or_else(|| Error::other("the URL has no TCP port"))?;
    let host = host.trim_matches(['[', ']']);
    let mut result = Err(ErrorKind::AddrNotAvailable.into());
    for address in (host, port).to_socket_addrs()? {
        result = result.or_else(|_| handshake(address, host, timeout));
    }
    result
}

fn handshake(address: SocketAddr, host: &str, timeout: Duration) -> Result<Vec<CertificateDer<'static>>> {
    let start = Instant::now();
    let config = ClientConfig::builder_with_provider(crate::provider().into())
        .with_safe_default_protocol_versions()
        .map_err(Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(TrustStore::default(), ServerCheck::None)))
        .with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).map_err(Error::other)?;
    let mut connection = ClientConnection::new(config.into(), name).map_err(Error::other)?;
    let mut socket = TcpStream::connect_timeout(&address, timeout)?;
    while let Some(left) = timeout.checked_sub(start.elapsed()) {
        while connection.wants_write() {
            connection.write_tls(&mut socket)?;
        }
        socket.set_read_timeout(Some(left))?;
        match connection.read_tls(&mut socket) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Err(error),
            _ => {}
        }
        connection.process_new_packets().map_err(|error| Error::new(ErrorKind::InvalidData, error))?;
        if let Some(chain) = connection.peer_certificates() {
            return Ok(chain.to_vec());
        }
    }
    Err(ErrorKind::TimedOut.into())
}
