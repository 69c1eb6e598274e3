//! Opens connections to admin ports that close by themselves if the member freezes or vanishes.
//!
//! A channel's background task does not notice that the channel was dropped while it connects, and `connect_timeout`
//! covers only TCP. The kernel accepts connections for a frozen member, so the TLS handshake needs its own timeout.

use std::sync::Arc;
use std::time::Duration;

use quorate_trust::{ServerCheck, ServerVerifier};
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};

use crate::platform::{ActError, AdminTls};

const CONNECT_LIMIT: Duration = Duration::from_millis(1_500);
/// A handshake needs the processor of a member that may be busy.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);
/// The idle time before the first TCP keepalive probe, and the time between probes.
const KEEPALIVE: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Returns a channel that connects when it is first used.
pub(crate) fn open(url: &str, tls: Option<&AdminTls>) -> Result<Channel, ActError> {
    let mut endpoint = Endpoint::from_shared(url.to_owned())
        .map_err(|error| ActError::Failed(format!("admin URL {url:?}: {error}")))?;
    if let Some(AdminTls { host, access }) = tls {
        let config = ClientTlsConfig::new().domain_name(host).identity(access.own.clone()).timeout(HANDSHAKE_LIMIT);
        let verifier = Arc::new(ServerVerifier::new(access.trusted.clone(), ServerCheck::Full));
        endpoint = endpoint
            .tls_config_with_verifier(config, verifier)
            .map_err(|error| ActError::Failed(format!("admin URL {url:?}: TLS: {error}")))?;
    }
    Ok(endpoint
        .connect_timeout(CONNECT_LIMIT)
        .tcp_nodelay(true)
        .tcp_keepalive(Some(KEEPALIVE))
        .tcp_keepalive_interval(Some(KEEPALIVE))
        .tcp_keepalive_retries(Some(KEEPALIVE_PROBES))
        .connect_lazy())
}

#[cfg(test)]
mod tests {
    use quorate_proto::admin::v1::StatusRequest;
    use quorate_proto::admin::v1::admin_client::AdminClient;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::members::AdminCredentials;

    #[tokio::test]
    async fn an_abandoned_connection_to_a_frozen_member_is_closed() {
        let own = rcgen::generate_simple_self_signed(["member".to_owned()]).unwrap();
        let (cert, key) = (own.cert.pem().into_bytes(), own.signing_key.serialize_pem().into_bytes());
        let tls =
            AdminTls { host: "member".to_owned(), access: Arc::new(AdminCredentials::new(cert.clone(), cert, key)) };
        for (scheme, tls) in [("http", None), ("https", Some(&tls))] {
            let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let channel = open(&format!("{scheme}://{}", frozen.local_addr().unwrap()), tls).unwrap();
            let call = tokio::spawn(async move { AdminClient::new(channel).status(StatusRequest {}).await.is_ok() });
            let (mut socket, _) = frozen.accept().await.unwrap();
            socket.read_u8().await.unwrap();
            call.abort();
            let closed = tokio::time::timeout(Duration::from_secs(60), socket.read_to_end(&mut Vec::new())).await;
            assert!(closed.is_ok(), "the {scheme} connection is still open");
        }
    }
}
