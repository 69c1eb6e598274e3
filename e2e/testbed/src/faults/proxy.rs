//! A TCP proxy that can switch servers, delay, pause or cut connections, and lose responses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt;
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::delay::{DelayQueue, delayed};
use super::links::{LinkCut, LinkTable, link_address};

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
    links: watch::Sender<LinkTable>,
    /// The position of the server in `links`, if the proxy is the relay of a member.
    member: Option<usize>,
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
        TcpProxy::listen((host, 0).into(), route, watch::Sender::default(), None).await
    }

    pub(super) async fn listen(
        address: SocketAddr,
        route: impl Fn() -> Vec<u16> + Send + 'static,
        links: watch::Sender<LinkTable>,
        member: Option<usize>,
    ) -> io::Result<TcpProxy> {
        let listener = TcpListener::bind(address).await?;
        let faults = Arc::new(ProxyFaults { links, member, ..ProxyFaults::default() });
        let mut proxy = TcpProxy { address: listener.local_addr()?, faults, task: JoinSet::new() };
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
            connections.spawn(serve(client, servers, faults.clone()));
        }
        while connections.try_join_next().is_some() {}
    }
}

/// Forwards a connection while its link is not cut.
async fn serve(client: TcpStream, servers: Vec<SocketAddr>, faults: Arc<ProxyFaults>) -> io::Result<()> {
    let Some(to) = faults.member else {
        return forward(client, TcpStream::connect(&servers[..]), &faults, |_| Duration::ZERO).await;
    };
    let (mut first, mut links) = (vec![0; CHUNK_BYTES], faults.links.subscribe());
    let length = client.peek(&mut first).await?;
    let from = links.borrow().caller(&first[..length], to);
    let socket = TcpSocket::new_v4()?;
    socket.bind((link_address(from, to), 0).into())?;
    let opened = std::time::Instant::now();
    let delay = |bytes| faults.links.borrow().hold((from, to), opened, bytes);
    let mut forwarding = std::pin::pin!(forward(client, socket.connect(servers[0]), &faults, delay));
    loop {
        let cut = links.borrow_and_update().cuts.get(&(from, to)).copied().flatten();
        if cut == Some(LinkCut::Reset) {
            return Ok(());
        }
        tokio::select! {
            biased;
            _ = links.changed() => {}
            ended = &mut forwarding, if cut != Some(LinkCut::Silent) => return ended,
        }
    }
}

async fn forward(
    client: TcpStream,
    connect: impl Future<Output = io::Result<TcpStream>>,
    faults: &ProxyFaults,
    delay: impl Fn(usize) -> Duration,
) -> io::Result<()> {
    let mut loses_responses = faults.loses_responses.subscribe();
    let mut is_losing = *loses_responses.borrow_and_update();
    let server = connect.await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    let ((to_client, respond), (to_server, request)) = (delayed(to_client), delayed(to_server));
    // One loop reads both directions, so that a pause also holds back the other direction and the end of the stream.
    let read = async move {
        let (mut requests, mut responses) =
            (ProxyFlow::new(from_client, to_server), ProxyFlow::new(from_server, to_client));
        let mut pause_at_response = None;
        while requests.to.is_some() || responses.to.is_some() {
            tokio::select! {
                _ = loses_responses.changed() => {
                    is_losing = *loses_responses.borrow_and_update();
                    if !is_losing {
                        break;
                    }
                }
                chunk = requests.read() => {
                    let Some(chunk) = chunk? else { continue };
                    match faults.breakpoint_for(&chunk) {
                        Some((Breakpoint::After(_), listener)) => pause_at_response = Some(listener),
                        Some((_, listener)) => pause(&listener).await,
                        None => {}
                    }
                    requests.send(delay(chunk.len()), chunk)?;
                }
                chunk = responses.read() => {
                    let Some(chunk) = chunk? else { continue };
                    if let Some(listener) = pause_at_response.take() {
                        pause(&listener).await;
                    }
                    // The fault may have begun, and even ended, since the first branch last ran.
                    is_losing |= loses_responses.borrow().has_changed();
                    if !is_losing {
                        responses.send(delay(chunk.len()), chunk)?;
                    }
                }
            }
        }
        Ok(())
    };
    // What has been read is delivered even if its sender has reset the connection since.
    tokio::join!(read, request, respond).0
}

/// One direction of a connection.
struct ProxyFlow {
    from: OwnedReadHalf,
    /// `None` after the end of the stream.
    to: Option<DelayQueue>,
    buffer: Vec<u8>,
}

impl ProxyFlow {
    fn new(from: OwnedReadHalf, to: DelayQueue) -> ProxyFlow {
        ProxyFlow { from, to: Some(to), buffer: vec![0; CHUNK_BYTES] }
    }

    /// Reads a chunk once the queue has space for it. Returns `None` at the end of the stream, and then blocks.
    async fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(to) = &self.to else { return std::future::pending().await };
        drop(to.reserve().await.map_err(io::Error::other)?);
        let length = self.from.read(&mut self.buffer).await?;
        self.to.take_if(|_| length == 0);
        Ok((length > 0).then(|| self.buffer[..length].to_vec()))
    }

    fn send(&self, delay: Duration, chunk: Vec<u8>) -> io::Result<()> {
        self.to.as_ref().map_or(Ok(()), |to| to.try_send((Instant::now() + delay, chunk)).map_err(io::Error::other))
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
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn the_proxy_keeps_reading_while_earlier_data_is_delayed() -> io::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, (on_read, mut reads)) = (listener.local_addr()?, mpsc::unbounded_channel());
        let (mut client, (accepted, _)) = (TcpStream::connect(address).await?, listener.accept().await?);
        let delay = move |_| on_read.send(()).map(|()| Duration::from_secs(3600)).expect("the test is running");
        tokio::spawn(async move { forward(accepted, TcpStream::connect(address), &Default::default(), delay).await });
        for _ in 0..20 {
            client.write_all(b"x").await?;
            assert_eq!(tokio::time::timeout(Duration::from_secs(600), reads.recv()).await, Ok(Some(())));
        }
        Ok(())
    }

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
