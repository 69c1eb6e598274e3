//! A TCP proxy that can switch servers, pause or cut connections, and lose responses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

const ROUTE_CHECK_INTERVAL: Duration = Duration::from_millis(20);
const CHUNK_BYTES: usize = 64 << 10;

/// The point at which the proxy pauses a connection.
#[derive(Clone, Copy, Debug)]
pub enum Breakpoint {
    /// Before each chunk of data that a client sends.
    EveryRequest,
    /// Once, when a client has sent a chunk that contains this text, and the server has not received it.
    Before(&'static str),
    /// Once, when the server has responded to a chunk that contains this text, and the client has not received the
    /// response.
    After(&'static str),
}

/// A connection that forwards nothing and stays open until this value is dropped.
pub type PausedConnection = oneshot::Sender<()>;
type PauseListener = mpsc::UnboundedSender<PausedConnection>;

#[derive(Debug, Default)]
struct ProxyFaults {
    breakpoint: Mutex<Option<(Breakpoint, PauseListener)>>,
    loses_responses: watch::Sender<bool>,
    cut_callers: watch::Sender<Vec<String>>,
}

/// Dropping the proxy closes its port and all its connections.
#[derive(Debug)]
pub struct TcpProxy {
    pub address: SocketAddr,
    faults: Arc<ProxyFaults>,
    task: JoinSet<()>,
}

impl TcpProxy {
    /// Starts a proxy on loopback for the server on a loopback port.
    pub async fn start(port: u16) -> io::Result<TcpProxy> {
        TcpProxy::start_routed(Ipv4Addr::LOCALHOST.into(), move || vec![port]).await
    }

    /// Starts a proxy on `host`. `route` returns the loopback ports to try, in order. When they change, the proxy
    /// closes every connection.
    pub async fn start_routed(host: IpAddr, route: impl Fn() -> Vec<u16> + Send + 'static) -> io::Result<TcpProxy> {
        let listener = TcpListener::bind((host, 0)).await?;
        let mut proxy = TcpProxy { address: listener.local_addr()?, faults: Arc::default(), task: JoinSet::new() };
        proxy.task.spawn(accept(listener, route, proxy.faults.clone()));
        Ok(proxy)
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Replaces the breakpoint, and returns the connections that reach it. Dropping the receiver removes the
    /// breakpoint.
    pub fn pause_at(&self, breakpoint: Breakpoint) -> mpsc::UnboundedReceiver<PausedConnection> {
        let (listener, paused) = mpsc::unbounded_channel();
        *self.faults.breakpoint() = Some((breakpoint, listener));
        paused
    }

    /// Discards responses to `call` until `meanwhile` completes, and then closes every connection.
    pub async fn lose_response<T>(&self, call: impl Future<Output = T>, meanwhile: impl Future<Output = ()>) -> T {
        self.faults.loses_responses.send_replace(true);
        let heal = async {
            meanwhile.await;
            self.faults.loses_responses.send_replace(false);
        };
        tokio::join!(call, heal).0
    }

    /// Closes every present and future connection whose first request contains one of `texts`. This replaces the
    /// previous list.
    pub fn cut_callers(&self, texts: Vec<String>) {
        self.faults.cut_callers.send_replace(texts);
    }

    /// Like dropping the proxy, but waits until its port is closed.
    pub async fn stop(mut self) {
        self.task.shutdown().await;
    }
}

impl ProxyFaults {
    fn breakpoint(&self) -> MutexGuard<'_, Option<(Breakpoint, PauseListener)>> {
        self.breakpoint.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn breakpoint_for(&self, request: &[u8]) -> Option<(Breakpoint, PauseListener)> {
        let mut current = self.breakpoint();
        match current.as_ref()?.0 {
            Breakpoint::EveryRequest => current.clone(),
            Breakpoint::Before(text) | Breakpoint::After(text) => {
                current.take_if(|_| String::from_utf8_lossy(request).contains(text))
            }
        }
    }
}

async fn accept(listener: TcpListener, route: impl Fn() -> Vec<u16>, faults: Arc<ProxyFaults>) {
    let (mut ports, mut connections) = (Vec::new(), JoinSet::new());
    loop {
        let accepted = tokio::time::timeout(ROUTE_CHECK_INTERVAL, listener.accept()).await;
        let current = route();
        if !current.is_empty() && current != ports {
            (ports, connections) = (current, JoinSet::new());
        }
        if let Ok(Ok((client, _))) = accepted {
            let servers = ports.iter().map(|port| (Ipv4Addr::LOCALHOST, *port).into()).collect();
            connections.spawn(forward(client, servers, faults.clone()));
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn forward(mut client: TcpStream, servers: Vec<SocketAddr>, faults: Arc<ProxyFaults>) -> io::Result<()> {
    let mut loses_responses = faults.loses_responses.subscribe();
    let mut is_cut = *loses_responses.borrow_and_update();
    let mut server = TcpStream::connect(&servers[..]).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut request, mut response) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    let (mut pause_at_response, mut first_request) = (None, None::<String>);
    let mut cut_callers = faults.cut_callers.subscribe();
    let is_cut_caller = |first: &String| faults.cut_callers.borrow().iter().any(|text| first.contains(text));
    loop {
        tokio::select! {
            _ = cut_callers.changed() => {
                if first_request.as_ref().is_some_and(is_cut_caller) {
                    return Ok(());
                }
            }
            _ = loses_responses.changed() => {
                if !*loses_responses.borrow_and_update() {
                    return Ok(());
                }
                is_cut = true;
            }
            read = client.read(&mut request) => {
                let length @ 1.. = read? else { return Ok(()) };
                if is_cut_caller(first_request.get_or_insert_with(|| String::from_utf8_lossy(&request[..length]).into())) {
                    return Ok(());
                }
                match faults.breakpoint_for(&request[..length]) {
                    Some((Breakpoint::After(_), listener)) => pause_at_response = Some(listener),
                    Some((_, listener)) => pause(&listener).await,
                    None => {}
                }
                server.write_all(&request[..length]).await?;
            }
            read = server.read(&mut response) => {
                let length @ 1.. = read? else { return Ok(()) };
                if let Some(listener) = pause_at_response.take() {
                    pause(&listener).await;
                }
                // The fault may have begun, and even ended, since the first branch last ran.
                is_cut |= loses_responses.borrow().has_changed();
                if !is_cut {
                    client.write_all(&response[..length]).await?;
                }
            }
        }
    }
}

async fn pause(listener: &PauseListener) {
    let (paused, resumed) = oneshot::channel();
    // If the test no longer listens, `paused` is dropped here, and the connection continues at once.
    drop(listener.send(paused));
    let _ = resumed.await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_response_that_arrives_as_the_fault_ends_is_still_lost() -> io::Result<()> {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let proxy = TcpProxy::start(server.local_addr()?.port()).await?;
        // The proxy handles simultaneous events in random order.
        for _ in 0..30 {
            let mut client = TcpStream::connect(proxy.address).await?;
            let (mut connection, _) = server.accept().await?;
            let respond = async {
                connection.write_all(b"response").await.expect("the proxy is connected");
                tokio::task::yield_now().await;
            };
            let received = proxy.lose_response(client.read(&mut [0; 8]), respond).await;
            assert_eq!(received.unwrap_or(0), 0);
        }
        Ok(())
    }
}
