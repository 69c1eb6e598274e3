//! The read-only web console, which `quoratectl`, the kubectl plugin and the operator's local mode serve on loopback.
//!
//! The server embeds the web page from `web/`, authenticates browsers ([`access`]), and relays a fixed list of
//! read-only calls to members ([`relay`]). The page's scripts encode those calls and interpret the results, which keeps
//! this crate quick to compile. Each program supplies its clusters and credentials as a [`ConsoleSource`].
//!
//! The members do not serve the console. It therefore works without a quorum, has only its caller's
//! permissions, and adds no page to a port that accepts writes. The page is plain JavaScript
//! modules with JSDoc types, so no build needs Node.js.

mod access;
mod assets;
mod relay;
mod routes;
mod source;
#[cfg(test)]
mod tests;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::watch;

pub use source::{ConsoleEndpoint, ConsoleEvent, ConsoleSource, Document, MemberRequest, MemberResponse, SourceResult};

/// Serves the console on a port of 127.0.0.1 until the runtime ends. Port 0 selects a free port.
///
/// Returns a channel that holds the current one-time login link. The link is replaced whenever a browser has used it.
///
/// # Errors
/// Fails if the port is in use or the operating system provides no random numbers.
pub async fn start(port: u16, source: Arc<dyn ConsoleSource>) -> io::Result<watch::Receiver<String>> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let access = access::BrowserAccess::new(format!("http://{}/", listener.local_addr()?))?;
    let links = access.links();
    let router = routes::router(routes::ConsoleServer { access, source, silent: relay::SilentEndpoints::default() });
    // axum retries a failed accept, so this task never ends.
    tokio::spawn(async move { axum::serve(listener, router).await });
    Ok(links)
}
