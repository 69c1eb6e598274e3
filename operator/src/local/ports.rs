//! Allocates three consecutive ports for a member. They are chosen once and stored in the member's record file.

use std::net::TcpListener;

use serde::{Deserialize, Serialize};

/// The first port to allocate. The range is below the ephemeral ports, so that outgoing connections do not take the
/// ports of a stopped member.
const FIRST: u16 = 20_000;
const SPAN: u16 = 10_000;
const PORTS: u16 = 3;

#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ports {
    pub client: u16,
    pub peer: u16,
    pub admin: u16,
}

impl Ports {
    /// Finds three consecutive free ports that are not in `taken`. `seed` determines where the search starts.
    pub fn free(seed: u64, taken: &[Ports]) -> Option<Ports> {
        let slots = SPAN / PORTS;
        let start = u16::try_from(seed % u64::from(slots)).expect("a remainder of division by a u16 fits in a u16");
        (0..slots)
            .map(|n| FIRST + (start + n) % slots * PORTS)
            .map(Ports::at)
            .find(|ports| !taken.contains(ports) && [ports.client, ports.peer, ports.admin].into_iter().all(is_free))
    }

    fn at(first: u16) -> Ports {
        Ports { client: first, peer: first + 1, admin: first + 2 }
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_and_bound_ports_are_skipped() {
        let first = Ports::free(7, &[]).unwrap();
        let second = Ports::free(7, &[first]).unwrap();
        assert_ne!(first, second);
        let _busy = TcpListener::bind(("127.0.0.1", second.peer)).unwrap();
        let third = Ports::free(7, &[first]).unwrap();
        assert!(third != first && third != second);
    }
}
