//! Identifiers of cluster incarnations and of transactions. They stay unique across restores.

use std::fmt;
use std::str::FromStr;

/// Identifies one incarnation of a cluster by the cluster ID and the incarnation number. A restore or recovery
/// increases the incarnation number, because the cluster may have lost the votes that it cast in transactions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ClusterHistory {
    pub cluster: u64,
    pub incarnation: u64,
}

/// A unique ID issued by the coordinating cluster. `number` is derived from the index of the log entry that started the
/// transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct TransactionId {
    pub coordinator: ClusterHistory,
    pub number: u64,
}

impl fmt::Display for ClusterHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{}", self.cluster, self.incarnation)
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.coordinator, self.number)
    }
}

/// A malformed transaction ID.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} is no transaction id: it looks like 1f.1.812, as Execute and List give it")]
pub struct BadTransactionId(String);

impl FromStr for TransactionId {
    type Err = BadTransactionId;

    fn from_str(text: &str) -> Result<TransactionId, BadTransactionId> {
        let parse = || {
            let mut parts = text.split('.');
            let cluster = u64::from_str_radix(parts.next()?, 16).ok()?;
            let incarnation = parts.next()?.parse().ok()?;
            let number = parts.next()?.parse().ok()?;
            let id = TransactionId { coordinator: ClusterHistory { cluster, incarnation }, number };
            parts.next().is_none().then_some(id)
        };
        parse().ok_or_else(|| BadTransactionId(text.chars().take(80).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_ids_round_trip_through_text() {
        let id = TransactionId { coordinator: ClusterHistory { cluster: 0x1f, incarnation: 2 }, number: 812 };
        assert_eq!(id.to_string(), "1f.2.812");
        assert_eq!("1f.2.812".parse(), Ok(id));
        for bad in ["", "1f.2", "1f.2.812.3", "xy.1.1", "1f.2.-1"] {
            assert!(bad.parse::<TransactionId>().unwrap_err().to_string().contains("looks like"), "{bad}");
        }
    }
}
