//! The ports of members.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

#[derive(Clone, Copy, Debug)]
pub struct MemberPorts {
    pub client: u16,
    pub peer: u16,
    pub admin: u16,
    pub metrics: Option<u16>,
}

impl MemberPorts {
    /// Unused loopback ports, without a metrics port.
    pub fn free() -> MemberPorts {
        MemberPorts { client: free_port(), peer: free_port(), admin: free_port(), metrics: None }
    }

    /// Three consecutive ports, for members whose addresses are documented or stored.
    pub fn starting_at(client: u16) -> MemberPorts {
        MemberPorts { client, peer: client + 1, admin: client + 2, metrics: None }
    }
}

/// An unused loopback port. It is below the ephemeral range, so it stays free while its server restarts.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let offset = std::process::id().wrapping_mul(397).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let port = 10_000 + (offset % 20_000) as u16;
        if TcpListener::bind((crate::LOOPBACK, port)).is_ok() {
            return port;
        }
    }
}
