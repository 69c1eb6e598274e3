//! Persists how long this member must refuse to vote after a restart. After hearing from its leader, a member does not
//! vote for one election timeout, and lease reads rely on that guarantee.
//!
//! Restarting with a shorter election timeout must not shorten a period of refusing votes that has already begun. A
//! small file therefore stores the longest election timeout that may still apply. The stored value is lowered only
//! after that timeout has elapsed.

use anyhow::{Context, Result};

use crate::durable_file::checked_line;
use crate::small_files::SmallFile;

/// The longest election timeout that any release accepts.
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;

#[derive(Debug)]
pub struct VotePromise {
    file: SmallFile,
    own_us: u64,
    longest_us: u64,
}

impl VotePromise {
    /// Durably records the current election timeout if it exceeds the stored timeout. Must be called before the member
    /// sends any Raft message. `may_have_promised` is false if no other member can have led this one.
    pub fn begin(file: SmallFile, own_us: u64, may_have_promised: bool) -> Result<VotePromise> {
        let kept_us =
            file.read().with_context(|| format!("cannot read {}", file.display()))?.and_then(|bytes| parse(&bytes));
        let mut longest_us = own_us.max(kept_us.unwrap_or(0));
        if kept_us.is_none() && may_have_promised {
            longest_us = ELECTION_TIMEOUT_MS_MAX * 1_000;
            tracing::warn!(
                "{} is damaged or missing, so this member does not vote for {} s, which is the longest possible election timeout",
                file.display(),
                ELECTION_TIMEOUT_MS_MAX / 1_000
            );
        }
        let promise = VotePromise { file, own_us, longest_us };
        if Some(longest_us) > kept_us {
            promise.write(promise.longest_us)?;
        }
        Ok(promise)
    }

    /// How long after startup this member must refuse to vote.
    pub fn refusal_us(&self) -> u64 {
        self.longest_us
    }

    /// Lowers the stored timeout to the current election timeout. Call this only after the member has refused votes for
    /// the whole stored timeout.
    pub fn lower(&self) -> Result<()> {
        if self.longest_us > self.own_us { self.write(self.own_us) } else { Ok(()) }
    }

    fn write(&self, us: u64) -> Result<()> {
        self.file.write(line(us).as_bytes()).with_context(|| format!("cannot write {}", self.file.display()))
    }
}

/// Formats the timeout with a checksum, so that a flipped bit cannot shorten the period in which the member refuses to
/// vote.
fn line(us: u64) -> String {
    checked_line(&us.to_string())
}

fn parse(bytes: &[u8]) -> Option<u64> {
    let us = std::str::from_utf8(bytes).ok()?.split(' ').next()?.parse().ok()?;
    (line(us).as_bytes() == bytes).then_some(us)
}

#[cfg(test)]
mod tests {
    use quorate_log::DiskPath;

    use super::*;

    #[test]
    fn a_longer_vote_refusal_period_persists_across_restarts_until_it_is_lowered() {
        let dir = tempfile::tempdir().unwrap();
        let file = SmallFile::at(DiskPath::real(&dir).join("promise"));
        assert_eq!(VotePromise::begin(file.clone(), 1_000, false).unwrap().refusal_us(), 1_000);
        assert_eq!(VotePromise::begin(file.clone(), 150, false).unwrap().refusal_us(), 1_000);
        // If the member restarts before `lower` is called, the longer timeout still applies.
        let again = VotePromise::begin(file.clone(), 150, false).unwrap();
        assert_eq!(again.refusal_us(), 1_000);
        again.lower().unwrap();
        assert_eq!(VotePromise::begin(file.clone(), 150, false).unwrap().refusal_us(), 150);
        assert_eq!(VotePromise::begin(file.clone(), 2_000, false).unwrap().refusal_us(), 2_000);
        assert_eq!(VotePromise::begin(file, 150, false).unwrap().refusal_us(), 2_000);
    }

    #[test]
    fn every_bit_flip_in_the_vote_promise_file_is_detected() {
        let right = line(300_000);
        assert_eq!(parse(right.as_bytes()), Some(300_000));
        for bit in 0..right.len() * 8 {
            let mut bytes = right.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(parse(&bytes), None, "bit {bit}");
        }
    }

    #[test]
    fn a_member_that_has_lost_its_promise_refuses_votes_for_the_longest_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let file = SmallFile::at(DiskPath::real(&dir).join("promise"));
        let begin = || VotePromise::begin(file.clone(), 150, true).unwrap();
        assert_eq!(begin().refusal_us(), 50_000_000);
        file.write(b"soon").unwrap();
        assert_eq!(begin().refusal_us(), 50_000_000);
        begin().lower().unwrap();
        assert_eq!(begin().refusal_us(), 150);
    }
}
