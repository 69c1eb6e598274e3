//! The `--auto-compaction-*` flags.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::ValueEnum;

use crate::config::args::units;

const HOUR: Duration = Duration::from_secs(3600);

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompactionMode {
    Periodic,
    Revision,
}

#[derive(clap::Args, Clone, Debug)]
pub struct CompactionArgs {
    /// Unit of --auto-compaction-retention: `periodic` for a time, `revision` for a number of revisions
    #[arg(long, value_enum, default_value = "periodic")]
    pub auto_compaction_mode: CompactionMode,
    /// How much key history is kept: a duration such as 10m, a plain number of hours, or a number of revisions. Older
    /// versions are removed automatically. 0 turns automatic compaction off
    #[arg(long, default_value = "0")]
    pub auto_compaction_retention: String,
}

/// How much key history automatic compaction keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retention {
    Time(Duration),
    Revisions(i64),
}

impl CompactionArgs {
    /// Returns the retention, or `None` if automatic compaction is disabled.
    ///
    /// # Errors
    /// Fails if the value is invalid for the mode.
    pub fn retention(&self) -> Result<Option<Retention>> {
        let text = self.auto_compaction_retention.trim();
        let number = text.parse::<u32>().ok();
        let retention = match (self.auto_compaction_mode, number) {
            _ if text.is_empty() || number == Some(0) => return Ok(None),
            (CompactionMode::Periodic, Some(hours)) => Retention::Time(HOUR * hours),
            (CompactionMode::Revision, Some(revisions)) => Retention::Revisions(i64::from(revisions)),
            (CompactionMode::Periodic, None) => match units::duration(text) {
                Ok(time) if time.is_zero() => return Ok(None),
                Ok(time) => Retention::Time(time),
                Err(_) => bail!(
                    "--auto-compaction-retention is {text:?}: give hours such as 1, a time such as 10m or 1h30m, or 0 for never"
                ),
            },
            (CompactionMode::Revision, None) => bail!(
                "--auto-compaction-retention is {text:?} with --auto-compaction-mode=revision: give a number of revisions such as \
                 1000, or set the mode to periodic"
            ),
        };
        Ok(Some(retention))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retention(mode: CompactionMode, text: &str) -> Result<Option<Retention>> {
        CompactionArgs { auto_compaction_mode: mode, auto_compaction_retention: text.to_owned() }.retention()
    }

    #[test]
    fn retention_flags_are_parsed_as_in_etcd() {
        let minutes = |n: u64| Some(Retention::Time(Duration::from_secs(60 * n)));
        for (text, wanted) in
            [("0", None), ("", None), ("0s", None), ("1", minutes(60)), ("10m", minutes(10)), ("1h30m", minutes(90))]
        {
            assert_eq!(retention(CompactionMode::Periodic, text).expect(text), wanted, "{text}");
        }
        assert_eq!(retention(CompactionMode::Revision, "1000").expect("a number"), Some(Retention::Revisions(1000)));
        assert_eq!(retention(CompactionMode::Revision, "0").expect("a number"), None);
    }

    #[test]
    fn invalid_retention_errors_name_the_flag_value_and_remedy() {
        for (mode, text) in [
            (CompactionMode::Periodic, "-1"),
            (CompactionMode::Periodic, "10 minutes"),
            (CompactionMode::Periodic, "5x"),
            (CompactionMode::Periodic, "h"),
            (CompactionMode::Revision, "10m"),
        ] {
            let error = retention(mode, text).expect_err(text).to_string();
            assert!(
                error.contains("--auto-compaction-retention") && error.contains(text) && error.contains("give"),
                "{error}"
            );
        }
    }
}
