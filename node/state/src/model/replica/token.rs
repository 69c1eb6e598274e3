//! The handover token that a demotion produces, and its text form.

use std::fmt;

use crate::model::hash;
use crate::model::layout::layout;

/// A token which proves that a primary has stopped accepting writes, and describes the primary's final data. Only the
/// successor cluster can use the token, and only once.
///
/// The token only prevents mistakes. It is not a secret, and the calls that accept it require the root role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HandoverToken {
    /// A random number that distinguishes this demotion from all others.
    pub nonce: u64,
    /// The [replica ID](super::ClusterSite::replica_id) of the successor, or 0 if the data moves to etcd.
    pub successor: u64,
    /// `cluster_id` is the ID of the demoted cluster. The next field is the index of the demotion in that cluster's
    /// log.
    pub cluster_id: u64,
    pub index: u64,
    pub data_hash: u64,
}

layout!(struct HandoverToken { nonce, successor, cluster_id, index, data_hash });

impl HandoverToken {
    /// Parses the result of `to_string`.
    pub fn parse(text: &str) -> Option<HandoverToken> {
        let numbers: Option<Vec<u64>> = text.split('-').map(|digits| u64::from_str_radix(digits, 16).ok()).collect();
        let [nonce, successor, cluster_id, index, data_hash] = numbers?[..] else { return None };
        Some(HandoverToken { nonce, successor, cluster_id, index, data_hash })
    }

    /// Returns the receipt for declining this token. The successor sends the receipt after it has recorded that it will
    /// never use the token.
    pub fn receipt(&self) -> String {
        format!("{:016x}", hash::of_numbers(&[self.nonce, self.successor, self.index]))
    }
}

impl fmt::Display for HandoverToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HandoverToken { nonce, successor, cluster_id, index, data_hash } = self;
        write!(f, "{nonce:x}-{successor:x}-{cluster_id:x}-{index:x}-{data_hash:x}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handover_token_round_trips_and_other_text_is_rejected() {
        let token = HandoverToken { nonce: u64::MAX, successor: 0, cluster_id: 0x1f, index: 7, data_hash: 9 };
        assert_eq!(HandoverToken::parse(&token.to_string()), Some(token));
        for text in ["", "1-2-3-4", "1-2-3-4-5-6", "1-2-3-4-x", "1-2--4-5"] {
            assert_eq!(HandoverToken::parse(text), None, "{text}");
        }
    }
}
