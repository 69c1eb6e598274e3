//! Chooses the group for the key exchange.
//!
//! A listener uses the first group in the client's list that it supports, because the client has sent a key share for
//! that group. Any other choice costs a round trip. A rustls server follows the client's order, except that it always
//! takes P-384 if both sides support it. A listener therefore reads the ClientHello first, and leaves P-384 out unless
//! the client prefers it.

use rustls::NamedGroup;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::server::ClientHello;

/// The supported groups, in the order in which outgoing connections offer them.
pub(crate) static GROUPS: [&dyn SupportedKxGroup; 3] = [X25519, SECP256R1, SECP384R1];

/// Whether P-384 is the first supported group that the client offers.
pub fn prefers_p384(hello: &ClientHello<'_>) -> bool {
    let is_supported = |name: &&NamedGroup| GROUPS.iter().any(|group| group.name() == **name);
    hello.named_groups().unwrap_or_default().iter().find(is_supported) == Some(&NamedGroup::secp384r1)
}

/// Returns the provider with which a listener answers a client that does not [prefer P-384](prefers_p384).
pub fn without_p384(mut provider: CryptoProvider) -> CryptoProvider {
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    provider
}
