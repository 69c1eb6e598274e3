//! Allocates ports for test members.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

/// The range of test ports. It lies below the ephemeral range, so that a port stays free while its server restarts. It
/// also lies below the port range of the operator's local mode.
const PORT_RANGE: Range<u16> = 10_000..20_000;
const BLOCK_SIZE: u16 = 50;

#[derive(Clone, Copy, Debug)]
pub struct MemberPorts {
    pub client: u16,
    pub peer: u16,
    pub admin: u16,
    pub metrics: Option<u16>,
}

impl MemberPorts {
    /// Allocates unused loopback ports for a member. No metrics port is allocated.
    pub fn free() -> MemberPorts {
        MemberPorts { client: free_port(), peer: free_port(), admin: free_port(), metrics: None }
    }

    /// Returns consecutive client, peer and admin ports, starting at `client`. This is for members whose addresses are
    /// fixed, because they are documented or stored.
    pub fn starting_at(client: u16) -> MemberPorts {
        MemberPorts { client, peer: client + 1, admin: client + 2, metrics: None }
    }
}

/// Allocates ports from blocks that it reserves, so that concurrent test programs never choose the same port.
#[derive(Default)]
struct PortAllocator {
    /// Listeners that reserve blocks of ports. Each is bound to the first port of its block.
    reservations: Vec<TcpListener>,
    unused: Range<u16>,
}

impl PortAllocator {
    fn allocate(&mut self) -> u16 {
        let bind = |port| TcpListener::bind((crate::LOOPBACK, port)).ok();
        loop {
            if let Some(port) = self.unused.find(|&port| probe(port).is_ok()) {
                return port;
            }
            let mut blocks = PORT_RANGE.step_by(BLOCK_SIZE.into());
            if let Some((first, listener)) = blocks.find_map(|first| Some((first, bind(first)?))) {
                self.reservations.push(listener);
                self.unused = first + 1..first + BLOCK_SIZE;
            } else {
                assert!(!self.reservations.is_empty(), "all ports in {PORT_RANGE:?} are in use");
                // Release the oldest block of ports, so that a long run can reuse it.
                self.reservations.remove(0);
            }
        }
    }
}

/// Binds a port without listening. A process that another test is starting inherits the socket until it calls `exec`,
/// and an inherited listener would keep the port in use.
fn probe(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}

/// Allocates a loopback port. No other caller, in this process or in another, is given the same port.
pub fn free_port() -> u16 {
    static ALLOCATOR: Mutex<Option<PortAllocator>> = Mutex::new(None);
    ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_default().allocate()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn two_allocators_never_return_the_same_port() {
        let mut allocators = [PortAllocator::default(), PortAllocator::default()];
        let ports: BTreeSet<u16> = (0..300).map(|n| allocators[n % 2].allocate()).collect();
        assert_eq!(ports.len(), 300);
    }

    #[test]
    fn a_probe_that_is_still_open_leaves_the_port_to_its_server() {
        let port = free_port();
        let _inherited = probe(port).expect("the port is free");
        let _server = TcpListener::bind((crate::LOOPBACK, port)).expect("the probe does not hold the port");
        assert!(probe(port).is_err());
    }
}
