//! The flags of the archiver.

use std::time::Duration;

/// The default of `--idle-every` is this multiple of `--max-lag`.
const IDLE_LAG_MULTIPLE: u32 = 9;
/// The upper limit for the default of `--idle-every`. It keeps the end of the restore window recent on an idle cluster,
/// so that an alert on the age of that end works there too.
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(90);

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct ArchiveOptions {
    /// Longest time that a write may stay unarchived. Segments are uploaded three times as often
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = period)]
    pub max_lag: Duration,
    /// While the cluster is idle, advance the end of the restore window this often [default: 9 times --max-lag, at most
    /// 90s]
    #[arg(long, value_name = "DURATION", value_parser = quorate_units::duration::parse)]
    pub idle_every: Option<Duration>,
    /// Keep what is needed to restore to any point in this period
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = period)]
    pub keep_for: Duration,
    /// Store the complete state this often. A shorter interval makes restores faster
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = period)]
    pub base_every: Duration,
    /// Copy the registers this often, if they have changed
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = period)]
    pub registers_every: Duration,
    /// List the repository this often, to find missing and damaged objects. A large archive is listed less often
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = period)]
    pub scan_every: Duration,
}

impl ArchiveOptions {
    /// The longest time between two complete checks of the archive.
    pub(crate) fn check_interval(&self) -> Duration {
        self.base_every / 4
    }

    pub(crate) fn idle_interval(&self) -> Duration {
        // The default interval must not exceed `base_every`, because a new base snapshot becomes due only when the end
        // of the restore window advances.
        self.idle_every.unwrap_or((self.max_lag * IDLE_LAG_MULTIPLE).min(IDLE_INTERVAL_MAX).min(self.base_every))
    }
}

fn period(text: &str) -> Result<Duration, String> {
    let duration = quorate_units::duration::parse(text).map_err(|error| error.to_string())?;
    let is_valid = (1..=36_500 * 24 * 3600).contains(&duration.as_secs());
    is_valid.then_some(duration).ok_or_else(|| "use a duration from 1s to 36500d".to_owned())
}
