//! Checks that the cluster's status reports a problem whenever a client's writes fail for 15 s or a listed backup
//! cannot be restored. The check applies to every scenario. This module does no I/O. [`super::write_watch`] and the
//! backup repository scenarios record the samples that it checks.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

const WRITES_FAILING_MS: u64 = 15_000;
/// If two samples are further apart than this, the API server was unavailable, so the operator could not update the
/// status either.
const SAMPLE_GAP_MS: u64 = 7_000;

/// The write counters of one writer at one point in time, and the status that its cluster reported at that time.
#[derive(Debug, Clone)]
pub struct WriteSample {
    pub at_ms: u64,
    pub writer: String,
    pub acknowledged: u64,
    pub failed: u64,
    /// Whether the Writable or the Ready condition is true.
    pub is_reported_writable: bool,
    /// Whether an operator is running. If no operator is running, the status is stale, and only the kubectl plugin can
    /// detect that.
    pub has_operator: bool,
}

/// One attempt to restore a backup or restore window that a resource's status reports as restorable.
#[derive(Debug, Clone)]
pub struct RestoreSample {
    pub at_ms: u64,
    /// Identifies the resource and the backup or restore window that it reports as restorable.
    pub claim: String,
    /// How long the operator may take to detect that the backup or restore window is lost.
    pub limit_ms: u64,
    pub failure: Option<String>,
}

/// Fails if the status was incorrect for too long. The samples must be in chronological order.
pub fn check(writes: &[WriteSample], restores: &[RestoreSample]) -> Result<()> {
    let violations: Vec<_> = unreported_outages(writes).chain(unreported_losses(restores)).collect();
    ensure!(violations.is_empty(), "the status wrongly reported a healthy state: {}", violations.join("; "));
    Ok(())
}

fn grouped<T>(samples: &[T], key: impl Fn(&T) -> &str) -> impl Iterator<Item = Vec<&T>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    samples.iter().for_each(|sample| groups.entry(key(sample)).or_default().push(sample));
    groups.into_values()
}

fn unreported_outages(samples: &[WriteSample]) -> impl Iterator<Item = String> {
    let is_green = |sample: &WriteSample| sample.is_reported_writable && sample.has_operator;
    grouped(samples, |sample| &sample.writer).filter_map(move |samples| {
        let mut stalls = samples.chunk_by(|a, b| {
            is_green(a) && is_green(b) && a.acknowledged == b.acknowledged && b.at_ms - a.at_ms <= SAMPLE_GAP_MS
        });
        stalls.find_map(|stall| {
            // Treat the outage as ending at the writer's last failed write. A writer that has stopped makes no progress
            // either, but that is not an outage.
            let last = stall.windows(2).rfind(|pair| pair[1].failed > pair[0].failed)?[1];
            let length_ms = last.at_ms - stall[0].at_ms;
            (length_ms >= WRITES_FAILING_MS).then(|| format!("all writes of {} failed for {length_ms} ms", last.writer))
        })
    })
}

fn unreported_losses(samples: &[RestoreSample]) -> impl Iterator<Item = String> {
    grouped(samples, |sample| &sample.claim).filter_map(|samples| {
        // Group consecutive failures, and start a new group after a long gap between samples. Samples are taken only
        // while the status reports the backup as restorable.
        let mut failures =
            samples.chunk_by(|a, b| a.failure.is_some() && b.failure.is_some() && b.at_ms - a.at_ms <= a.limit_ms / 2);
        failures.find_map(|run| {
            let RestoreSample { at_ms, claim, limit_ms, failure } = run.last()?;
            let (length_ms, failure) = (at_ms - run[0].at_ms, failure.as_ref()?);
            (length_ms > *limit_ms).then(|| {
                format!("{claim} was reported as restorable, but restores failed for {length_ms} ms: {failure}")
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds one sample per second from the characters of `timeline`. `.` is an acknowledged write, and `_` is a
    /// stopped writer. The other characters are failed writes: `x` while the status is healthy, `r` while the status
    /// reports the problem, `o` while no operator is running, and `?` without a sample.
    fn writes(writer: &str, timeline: &str) -> Vec<WriteSample> {
        let (mut acknowledged, mut failed) = (0, 0);
        let sample = |(second, mark): (u64, char)| {
            acknowledged += u64::from(mark == '.');
            failed += u64::from(!"._".contains(mark));
            (mark != '?').then(|| WriteSample {
                at_ms: second * 1_000,
                writer: writer.to_owned(),
                acknowledged,
                failed,
                is_reported_writable: mark != 'r',
                has_operator: mark != 'o',
            })
        };
        (0..).zip(timeline.chars()).filter_map(sample).collect()
    }

    #[test]
    fn write_outage_of_15_seconds_must_be_reported_in_the_status() {
        for (timeline, holds) in [
            ("..xxxxxxxxxxxxxx..", true),
            ("..xxxxxxxxxxxxxxx..", false),
            ("..xxxxxxxxxxxxxxx", false),
            ("..xxxxxxxxxxrrrrrrrrrrrrrrrrrrrrxxx..", true),
            ("..rrrxxxxxxxxxxxxxxxx..", false),
            ("..xxxxxxxxxx.xxxxxxxxxx..", true),
            ("..xxoooooooooooooooooooxx..", true),
            ("..xx???????????????????xx..", true),
            ("..xx??xx??xx??xx??xx..", false),
            ("..xx____________________", true),
        ] {
            let mut samples = [writes("a", timeline), writes("b", &".".repeat(40))].concat();
            samples.sort_by_key(|sample| sample.at_ms);
            assert_eq!(check(&samples, &[]).is_ok(), holds, "{timeline}");
        }
    }

    #[test]
    fn status_must_stop_listing_an_unrestorable_backup_in_time() {
        // In the timeline, `.` is a successful restore, `x` is a failed restore, and a space is a time when the status
        // does not list the backup.
        for (timeline, holds) in [("..xxxxx   ", true), ("..xxxxxx", false), ("xxxx.xxxx", true), ("xxx   xxx", true)] {
            let sample = |(second, mark): (u64, char)| RestoreSample {
                at_ms: second * 1_000,
                claim: "backup nightly".to_owned(),
                limit_ms: 4_000,
                failure: (mark == 'x').then(|| "BackupNotFound".to_owned()),
            };
            let samples: Vec<_> = (0..).zip(timeline.chars()).filter(|(_, mark)| *mark != ' ').map(sample).collect();
            assert_eq!(check(&[], &samples).is_ok(), holds, "{timeline}");
        }
    }
}
