//! Persists how long this member must refuse to vote after a restart. After hearing from its leader, a member does not
//! vote for one election timeout, and lease reads rely on that guarantee.
//!
//! Restarting with a shorter election timeout must not shorten a period of refusing votes that has already begun. A
//! small file therefore stores the longest election timeout that may still apply. The stored value is lowered only
//! after that timeout has elapsed.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::durable_file::{checked_line, write_durably};

#[derive(Debug)]
pub struct VotePromise {
    file: PathBuf,
    own_us: u64,
    longest_us: u64,
}

impl VotePromise {
    /// Durably records the current election timeout if it exceeds the stored timeout. Must be called before the member
    /// sends any Raft message.
    pub fn begin(file: PathBuf, own_us: u64) -> Result<VotePromise> {
        let kept_us = match std::fs::read(&file) {
            Ok(bytes) => parse(&bytes).with_context(|| {
                format!(
                    "{} should hold microseconds with their checksum and holds {:?}: wait for the longest election \
                     timeout this member ever had, then delete the file",
                    file.display(),
                    String::from_utf8_lossy(&bytes)
                )
            })?,
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", file.display())),
        };
        let promise = VotePromise { file, own_us, longest_us: own_us.max(kept_us) };
        if promise.longest_us > kept_us {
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
        write_durably(&self.file, line(us).as_bytes()).with_context(|| format!("cannot write {}", self.file.display()))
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
    use super::*;

    #[test]
    fn a_longer_vote_refusal_period_persists_across_restarts_until_it_is_lowered() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("promise");
        assert_eq!(VotePromise::begin(file.clone(), 1_000).unwrap().refusal_us(), 1_000);
        assert_eq!(VotePromise::begin(file.clone(), 150).unwrap().refusal_us(), 1_000);
        // If the member restarts before `lower` is called, the longer timeout still applies.
        let again = VotePromise::begin(file.clone(), 150).unwrap();
        assert_eq!(again.refusal_us(), 1_000);
        again.lower().unwrap();
        assert_eq!(VotePromise::begin(file.clone(), 150).unwrap().refusal_us(), 150);
        assert_eq!(VotePromise::begin(file.clone(), 2_000).unwrap().refusal_us(), 2_000);
        assert_eq!(VotePromise::begin(file, 150).unwrap().refusal_us(), 2_000);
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
    fn an_unparsable_vote_promise_file_fails_startup() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("promise");
        std::fs::write(&file, "soon").unwrap();
        let error = VotePromise::begin(file, 150).err().unwrap();
        assert!(error.to_string().contains("soon"), "{error}");
    }
}
