//! A TCP proxy that adds network latency between members on one machine, or cuts their links.
//!
//! The proxy sits in front of each member's peer port. It keeps data in order and can delay many chunks at once, so
//! throughput is unaffected. The kernel's netem would have the same effect, but it is not available everywhere.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};

/// The maximum size of one socket read. `READS_MAX` limits how many chunks read this way can be in flight in each
/// direction.
const READ_BYTES: usize = 64 << 10;
const READS_MAX: usize = 1024;

#[derive(Args, Debug, Clone)]
pub struct RelayArgs {
    /// LISTEN=MEMBER=MICROSECONDS for each member: the relay's address, the member's address, and the one-way delay
    #[arg(long, value_delimiter = ',', required = true, value_parser = route)]
    routes: Vec<RelayRoute>,
}

/// The proxy route to one member.
#[derive(Clone, Debug)]
pub struct RelayRoute {
    pub listen: SocketAddr,
    pub member: SocketAddr,
    /// The one-way delay, which can be changed while the relay runs.
    pub delay_us: Arc<AtomicU64>,
    /// The state of the link from each calling member.
    cuts: watch::Sender<BTreeMap<usize, Option<RelayCut>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RelayCut {
    /// Connections stay open, and forward nothing until the cut ends.
    Silent,
    /// Connections are closed.
    Reset,
}

impl RelayRoute {
    pub fn new(listen: SocketAddr, member: SocketAddr, delay_us: u64) -> RelayRoute {
        RelayRoute { listen, member, delay_us: Arc::new(delay_us.into()), cuts: watch::Sender::default() }
    }

    /// Cuts or restores the present and future connections that member `from` opens to this member.
    pub fn set_cut(&self, from: usize, cut: Option<RelayCut>) {
        self.cuts.send_modify(|cuts| cuts.extend([(from, cut)]));
    }
}

/// The address from which the relay connects to member `to` on behalf of member `from`. A firewall rule can select a
/// link by it.
pub(super) fn link_address(from: usize, to: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 1, from as u8, 1 + to as u8)
}

fn route(text: &str) -> Result<RelayRoute, String> {
    let wrong = || format!("{text:?} is not a valid route; write 127.0.0.1:2480=127.0.0.1:2380=1000");
    let [listen, member, delay_us] = text.split('=').collect::<Vec<_>>()[..] else { return Err(wrong()) };
    Ok(RelayRoute::new(
        listen.parse().map_err(|_| wrong())?,
        member.parse().map_err(|_| wrong())?,
        delay_us.parse().map_err(|_| wrong())?,
    ))
}

/// Relays until the process is killed.
pub async fn run(args: RelayArgs) -> Result<()> {
    let mut listeners = Vec::new();
    for route in &args.routes {
        let listener = TcpListener::bind(route.listen).await;
        listeners.push(listener.with_context(|| format!("cannot listen on {}", route.listen))?);
    }
    serve(listeners, args.routes.into()).await
}

pub async fn serve(listeners: Vec<TcpListener>, routes: Arc<[RelayRoute]>) -> Result<()> {
    ensure!(listeners.len() == routes.len(), "each route needs exactly one listener");
    let mut serving = tokio::task::JoinSet::new();
    for (at, listener) in listeners.into_iter().enumerate() {
        let routes = routes.clone();
        serving.spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            loop {
                let (dialled, _) = listener.accept().await?;
                let routes = routes.clone();
                // Ignore connection errors: the members reconnect.
                connections.spawn(async move { connection(dialled, &routes, at).await.ok() });
                while connections.try_join_next().is_some() {}
            }
        });
    }
    match serving.join_next().await {
        Some(ended) => ended?,
        None => Ok(()),
    }
}

async fn connection(mut dialled: TcpStream, routes: &[RelayRoute], to: usize) -> io::Result<()> {
    let mut first = vec![0; READ_BYTES];
    let count = dialled.read(&mut first).await?;
    first.truncate(count);
    let from = dialler(routes, &first).unwrap_or(to);
    let mut cuts = routes[to].cuts.subscribe();
    let mut forwarding = std::pin::pin!(forward(dialled, first, routes, from, to));
    loop {
        let cut = cuts.borrow_and_update().get(&from).copied().flatten();
        if cut == Some(RelayCut::Reset) {
            return Ok(());
        }
        tokio::select! {
            ended = &mut forwarding, if cut.is_none() => return ended,
            _ = cuts.changed() => {}
        }
    }
}

async fn forward(dialled: TcpStream, first: Vec<u8>, routes: &[RelayRoute], from: usize, to: usize) -> io::Result<()> {
    let delay = || between(routes, from, to);
    let socket = TcpSocket::new_v4()?;
    socket.bind((link_address(from, to), 0).into())?;
    let member = socket.connect(routes[to].member).await?;
    dialled.set_nodelay(true)?;
    member.set_nodelay(true)?;
    let ((from_peer, to_peer), (from_member, to_member)) = (dialled.into_split(), member.into_split());
    tokio::try_join!(
        hand_on(first.into(), from_peer, to_member, delay),
        hand_on(Bytes::new(), from_member, to_peer, delay)
    )?;
    Ok(())
}

/// Identifies the connecting member by searching the first bytes that it sent for its address.
fn dialler(routes: &[RelayRoute], first: &[u8]) -> Option<usize> {
    routes.iter().position(|route| {
        let name = route.listen.to_string();
        first.windows(name.len()).any(|words| words == name.as_bytes())
    })
}

/// Returns the delay of a link, which is the larger of the delays of the two members that it connects.
fn between(routes: &[RelayRoute], from: usize, to: usize) -> Duration {
    let delay_us = |member: usize| routes[member].delay_us.load(Ordering::Relaxed);
    Duration::from_micros(delay_us(from).max(delay_us(to)))
}

/// Forwards one direction of a connection with a delay, until end of stream.
async fn hand_on(
    first: Bytes,
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    delay: impl Fn() -> Duration,
) -> io::Result<()> {
    let (sender, mut on_their_way) = mpsc::channel(READS_MAX);
    let take = async move {
        let (mut bytes, mut buffer) = (first, vec![0; READ_BYTES]);
        loop {
            if !bytes.is_empty() && sender.send((Instant::now() + delay(), bytes)).await.is_err() {
                return Ok(());
            }
            let count = from.read(&mut buffer).await?;
            if count == 0 {
                return Ok(());
            }
            bytes = Bytes::copy_from_slice(&buffer[..count]);
        }
    };
    let give = async move {
        let mut alarm = FineAlarm::new()?;
        while let Some((due, bytes)) = on_their_way.recv().await {
            alarm.wait_until(due).await?;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(take, give)?;
    Ok(())
}

/// A timer based on timerfd. Tokio's timers have millisecond resolution, which is too coarse for a delay of one
/// millisecond.
struct FineAlarm(AsyncFd<OwnedFd>);

impl FineAlarm {
    #[allow(
        deprecated,
        reason = "the suggested replacement is an unsafe fn because it accepts borrowed descriptors; this descriptor is owned, so the deprecated call is sound"
    )]
    fn new() -> io::Result<FineAlarm> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        Ok(FineAlarm(AsyncFd::new(timerfd_create(TimerfdClockId::Monotonic, flags)?)?))
    }

    async fn wait_until(&mut self, due: Instant) -> io::Result<()> {
        let left = due.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        let once = Itimerspec {
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: Timespec { tv_sec: left.as_secs().cast_signed(), tv_nsec: left.subsec_nanos().into() },
        };
        timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &once)?;
        loop {
            let mut ready = self.0.readable().await?;
            let rung = ready.try_io(|timer| Ok(rustix::io::read(timer.get_ref(), &mut [0; 8])?));
            if let Ok(rung) = rung {
                return rung.map(drop);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_millis(20);

    /// Connects to an echo server through a relay.
    async fn echo(delay: Duration) -> TcpStream {
        let member = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let relay = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let listen = relay.local_addr().expect("bound");
        let delay_us = delay.as_micros().try_into().expect("a short delay");
        let route = RelayRoute::new(listen, member.local_addr().expect("bound"), delay_us);
        tokio::spawn(async move {
            let (stream, _) = member.accept().await.expect("the relay connects");
            let (mut from, mut to) = stream.into_split();
            tokio::io::copy(&mut from, &mut to).await.expect("a copy");
        });
        tokio::spawn(serve(vec![relay], [route].into()));
        TcpStream::connect(listen).await.expect("the relay listens")
    }

    #[tokio::test]
    async fn a_round_trip_through_the_relay_takes_at_least_twice_the_delay() {
        let mut stream = echo(DELAY).await;
        let mut shortest = Duration::MAX;
        for _ in 0..20 {
            let started = Instant::now();
            stream.write_all(b"hello").await.expect("written");
            stream.read_exact(&mut [0; 5]).await.expect("read");
            shortest = shortest.min(started.elapsed());
        }
        assert!(shortest >= 2 * DELAY, "{shortest:?}");
    }

    #[tokio::test]
    async fn the_relay_keeps_data_in_order() {
        const WORDS: u64 = 128 << 10;
        let (mut from, mut to) = echo(DELAY).await.into_split();
        let sent = async move {
            for start in (0..WORDS).step_by(1024) {
                let bytes: Vec<u8> = (start..start + 1024).flat_map(u64::to_le_bytes).collect();
                to.write_all(&bytes).await.expect("written");
            }
        };
        let received = async move {
            let mut bytes = vec![0; 8 * 1024];
            for start in (0..WORDS).step_by(1024) {
                from.read_exact(&mut bytes).await.expect("read");
                assert!((start..start + 1024).flat_map(u64::to_le_bytes).eq(bytes.iter().copied()), "from {start} on");
            }
        };
        tokio::join!(sent, received);
    }

    #[tokio::test]
    async fn the_relay_keeps_reading_while_earlier_data_is_delayed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let (from, to) = listener.accept().await.expect("accepted").0.into_split();
        let (on_read, mut reads) = mpsc::unbounded_channel();
        tokio::spawn(hand_on(Bytes::new(), from, to, move || {
            on_read.send(()).expect("the test is running");
            Duration::from_secs(3600)
        }));
        for _ in 0..20 {
            client.write_all(b"x").await.expect("written");
            assert_eq!(tokio::time::timeout(Duration::from_secs(600), reads.recv()).await, Ok(Some(())));
        }
    }

    #[test]
    fn a_link_uses_the_larger_of_its_two_delays_in_both_directions() {
        let near = route("127.0.0.1:1001=127.0.0.1:1=1000").expect("a route");
        let far = route("127.0.0.1:1002=127.0.0.1:2=20000").expect("a route");
        let other = route("127.0.0.1:1003=127.0.0.1:3=1000").expect("a route");
        let routes = [near.clone(), far.clone(), other];
        let hello = |route: &RelayRoute| format!("\0\x02http://{}\0", route.listen).into_bytes();
        assert_eq!(
            [&hello(&near), &hello(&far), &Vec::new()].map(|first| dialler(&routes, first)),
            [Some(0), Some(1), None]
        );
        assert_eq!([(0, 2), (1, 2), (0, 1)].map(|(from, to)| between(&routes, from, to).as_millis()), [1, 20, 20]);
        for text in
            ["", "127.0.0.1:1=127.0.0.1:2", "127.0.0.1:1=127.0.0.1:2=soon", "a=b=1", "127.0.0.1:1=127.0.0.1:2=1=2"]
        {
            assert!(route(text).expect_err(text).contains("write 127"));
        }
    }
}
