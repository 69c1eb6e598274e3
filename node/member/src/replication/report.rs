//! The report on the replication of a write, and its encoding in peer messages and the log.
//!
//! A *target* is a voter or a failure domain that a policy counts. Messages and metrics call it a replica.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The maximum number of targets in one list.
const TARGETS_MAX: usize = 256;
/// The maximum length of a target name, which is a failure domain followed by a member name.
const NAME_BYTES_MAX: usize = 1_024;

/// The leader's report of which targets have a write, compared with those that the policy requires.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ReplicationReport {
    /// `needed` is the number of targets that the policy waited for. `held` is the number of those targets that have
    /// the write.
    pub needed: usize,
    pub held: usize,
    /// The targets that count toward the policy and have the write. Each is listed with its latency in microseconds, if
    /// known, measured from the leader's append to the target's acknowledgement.
    pub acked: Vec<(String, Option<u64>)>,
    pub missing: Vec<String>,
    /// The targets that the write did not wait for. If this list is not empty, the policy was degraded.
    pub left_out: Vec<String>,
}

impl ReplicationReport {
    pub fn is_met(&self) -> bool {
        self.held >= self.needed
    }

    pub fn is_degraded(&self) -> bool {
        !self.left_out.is_empty()
    }

    /// Reports the missing targets as skipped.
    #[must_use]
    pub(super) fn skip_missing(mut self) -> ReplicationReport {
        self.left_out.append(&mut self.missing);
        ReplicationReport { needed: self.held, ..self }
    }

    /// Combines the reports for the two voter sets of a joint configuration. If one set does not meet the policy, the
    /// result has that set's target counts.
    #[must_use]
    pub(super) fn and(self, other: ReplicationReport) -> ReplicationReport {
        let (mut worse, better) = if self.is_met() { (other, self) } else { (self, other) };
        for acked in better.acked {
            if !worse.acked.iter().any(|(name, _)| *name == acked.0) {
                worse.acked.push(acked);
            }
        }
        for (into, from) in [(&mut worse.missing, better.missing), (&mut worse.left_out, better.left_out)] {
            for name in from {
                if !into.contains(&name) {
                    into.push(name);
                }
            }
        }
        worse
    }

    /// Formats the acknowledging targets and their latencies, as in `zone-a=1.2ms, zone-b=0.9ms`.
    pub fn acked_text(&self) -> String {
        let one = |(name, after_us): &(String, Option<u64>)| match after_us {
            Some(after_us) => format!("{name}={}.{}ms", after_us / 1_000, after_us % 1_000 / 100),
            None => name.clone(),
        };
        self.acked.iter().map(one).collect::<Vec<_>>().join(", ")
    }

    pub fn encode(&self, out: &mut BytesMut) {
        let short = |number: usize| u16::try_from(number).unwrap_or(u16::MAX);
        out.put_u16_le(short(self.needed));
        out.put_u16_le(short(self.held));
        let name = |out: &mut BytesMut, name: &str| {
            let end = name.floor_char_boundary(NAME_BYTES_MAX);
            out.put_u16_le(short(end));
            out.put_slice(&name.as_bytes()[..end]);
        };
        out.put_u16_le(short(self.acked.len().min(TARGETS_MAX)));
        for (target, after_us) in self.acked.iter().take(TARGETS_MAX) {
            name(out, target);
            out.put_u64_le(after_us.unwrap_or(u64::MAX));
        }
        for list in [&self.missing, &self.left_out] {
            out.put_u16_le(short(list.len().min(TARGETS_MAX)));
            list.iter().take(TARGETS_MAX).for_each(|target| name(out, target));
        }
    }

    /// Consumes a report from `input`. Returns `None` if it is malformed.
    pub fn decode(input: &mut Bytes) -> Option<ReplicationReport> {
        let count = |input: &mut Bytes| Some(usize::from(input.try_get_u16_le().ok()?));
        let length = |input: &mut Bytes| count(input).filter(|length| *length <= TARGETS_MAX);
        let name = |input: &mut Bytes| {
            let bytes = count(input).filter(|bytes| *bytes <= NAME_BYTES_MAX.min(input.len()))?;
            String::from_utf8(input.split_to(bytes).to_vec()).ok()
        };
        let names = |input: &mut Bytes| (0..length(input)?).map(|_| name(input)).collect::<Option<Vec<String>>>();
        let acked = |input: &mut Bytes| {
            let target = name(input)?;
            Some((target, Some(input.try_get_u64_le().ok()?).filter(|after_us| *after_us != u64::MAX)))
        };
        Some(ReplicationReport {
            needed: count(input)?,
            held: count(input)?,
            acked: (0..length(input)?).map(|_| acked(input)).collect::<Option<_>>()?,
            missing: names(input)?,
            left_out: names(input)?,
        })
    }
}

impl fmt::Display for ReplicationReport {
    /// Formats the report, as in `2/3 replicas acknowledged; missing: zone-c`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} replicas acknowledged", self.held, self.needed)?;
        if self.missing.is_empty() { Ok(()) } else { write!(f, "; missing: {}", self.missing.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replication_report_round_trips_and_truncated_input_is_rejected() {
        let report = ReplicationReport {
            needed: 3,
            held: 2,
            acked: vec![("zone-a".into(), Some(1_250)), ("é".into(), None)],
            missing: vec!["zone-c".into()],
            left_out: vec!["d".into(), String::new()],
        };
        assert_eq!(report.to_string(), "2/3 replicas acknowledged; missing: zone-c");
        assert_eq!(report.acked_text(), "zone-a=1.2ms, é");
        let mut out = BytesMut::new();
        report.encode(&mut out);
        let bytes = out.freeze();
        assert_eq!(ReplicationReport::decode(&mut bytes.clone()), Some(report));
        for end in 0..bytes.len() {
            assert_eq!(ReplicationReport::decode(&mut bytes.slice(..end)), None, "{end} bytes");
        }
        assert_eq!(ReplicationReport::decode(&mut Bytes::from_static(&[0xff; 40])), None);
    }
}
