//! Sources of identifiers: a stable hash and random numbers.

use anyhow::Result;
use ring::rand::{SecureRandom, SystemRandom};

/// FNV-1a over the parts, followed by a bit mixer. Never returns 0, which is reserved for "no ID".
pub fn hash(parts: &[&str]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325u64;
    for part in parts {
        for byte in part.bytes().chain([0xff]) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    hash = (hash ^ (hash >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (hash ^ (hash >> 29)).max(1)
}

pub(crate) fn random() -> Result<u64> {
    let mut bytes = [0; 8];
    let drawn = SystemRandom::new().fill(&mut bytes);
    drawn.map_err(|_| anyhow::anyhow!("cannot get random numbers from the operating system"))?;
    Ok(u64::from_le_bytes(bytes))
}
