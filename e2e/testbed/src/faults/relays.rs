//! A proxy in front of each member, which adds latency to the links between members on one machine, or cuts them.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::sync::watch;

use super::links::{LinkCut, LinkTable};
use super::proxy::TcpProxy;
use crate::{TestbedMember, free_port};

/// Members are identified by their positions. A change applies to present and future connections.
#[derive(Debug, Default)]
pub struct PeerRelays {
    proxies: BTreeMap<usize, TcpProxy>,
    links: watch::Sender<LinkTable>,
}

impl PeerRelays {
    /// Starts or replaces the relay of member `at`, for the server on a loopback port. Returns its address on `host`.
    pub async fn listen(&mut self, at: usize, host: Ipv4Addr, port: u16) -> Result<SocketAddr> {
        let address = (host, free_port()).into();
        let proxy = TcpProxy::listen(address, move || vec![port], self.links.clone(), Some(at)).await;
        self.proxies.insert(at, proxy.with_context(|| format!("cannot listen on {address}"))?);
        self.links.send_modify(|links| links.addresses.extend([(at, address)]));
        Ok(address)
    }

    /// Puts a new relay on `host` in front of a member's peer port, and points the member's `peer_url` to it.
    pub async fn insert(&mut self, at: usize, member: &mut TestbedMember, host: Ipv4Addr) -> Result<()> {
        self.listen(at, host, member.ports.peer).await.map(|address| member.set_peer_address(address))
    }

    /// Sets the one-way delay of a member's links. A link has the larger of the delays of its two members.
    pub fn set_delay(&self, at: usize, delay: Duration) {
        self.links.send_modify(|links| links.delays.extend([(at, delay)]));
    }

    /// Cuts or restores the connections that member `from` opens to member `to` without TLS, which hides the caller.
    pub fn set_cut(&self, from: usize, to: usize, cut: Option<LinkCut>) {
        self.links.send_modify(|links| links.cuts.extend([((from, to), cut)]));
    }

    /// Makes the open connections to a member carry nothing more, without closing them. New connections work.
    pub fn stall(&self, to: usize) {
        self.links.send_modify(|links| links.stalls.extend([(to, std::time::Instant::now())]));
    }

    /// Closes the connections from and to one member, if one is given, and restores all other links.
    pub fn isolate(&self, member: Option<usize>) {
        let pairs = member.into_iter().flat_map(|a| self.proxies.keys().flat_map(move |&b| [(a, b), (b, a)]));
        self.links.send_modify(|links| links.cuts = pairs.map(|pair| (pair, Some(LinkCut::Reset))).collect());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const DELAY: Duration = Duration::from_millis(20);

    /// Connects member 0 to member 1, which echoes everything. Only member 0 has a delay.
    async fn echo() -> Result<(PeerRelays, TcpStream)> {
        let (mut relays, server) = (PeerRelays::default(), TcpListener::bind("127.0.0.1:0").await?);
        let caller = relays.listen(0, Ipv4Addr::LOCALHOST, free_port()).await?;
        let called = relays.listen(1, Ipv4Addr::LOCALHOST, server.local_addr()?.port()).await?;
        relays.set_delay(0, DELAY);
        let (mut stream, mut hello) = (TcpStream::connect(called).await?, caller.to_string().into_bytes());
        stream.write_all(&hello).await?;
        let (mut from, mut to) = server.accept().await?.0.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from, &mut to).await });
        stream.read_exact(&mut hello).await?;
        Ok((relays, stream))
    }

    #[tokio::test]
    async fn a_link_has_the_larger_of_its_two_delays_in_both_directions() -> Result<()> {
        let (relays, mut stream) = echo().await?;
        relays.set_delay(1, DELAY / 20);
        for _ in 0..5 {
            let started = Instant::now();
            stream.write_u8(1).await?;
            stream.read_u8().await?;
            assert!(started.elapsed() >= 2 * DELAY);
        }
        let delays = [(1, 2), (0, 2), (0, 1), (1, 0)].map(|(from, to)| relays.links.borrow().delay(from, to));
        assert_eq!(delays, [DELAY / 20, DELAY, DELAY, DELAY]);
        Ok(())
    }

    #[tokio::test]
    async fn delayed_data_arrives_in_order_before_the_end_of_the_stream() -> Result<()> {
        let (_relays, mut stream) = echo().await?;
        let (sent, mut received) = (Vec::from_iter((0..128 << 10).flat_map(u64::to_le_bytes)), Vec::new());
        stream.write_all(&sent).await?;
        stream.shutdown().await?;
        stream.read_to_end(&mut received).await?;
        assert!(sent == received);
        Ok(())
    }

    #[tokio::test]
    async fn a_silent_cut_holds_data_back_and_isolation_closes_the_connection() -> Result<()> {
        let (relays, mut stream) = echo().await?;
        relays.set_cut(0, 1, Some(LinkCut::Silent));
        stream.write_u8(7).await?;
        assert!(tokio::time::timeout(5 * DELAY, stream.read_u8()).await.is_err());
        relays.set_cut(0, 1, None);
        assert_eq!(stream.read_u8().await?, 7);
        relays.isolate(Some(0));
        assert!(tokio::time::timeout(Duration::from_secs(60), stream.read_u8()).await?.is_err());
        Ok(())
    }
}
