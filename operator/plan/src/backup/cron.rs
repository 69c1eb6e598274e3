//! Five-field cron expressions in a time zone.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use quorate_api::backup::ConsistentScheduledBackupSpec;

pub(super) struct CronSchedule {
    cron: Cron,
    zone: TimeZone,
}

impl CronSchedule {
    pub fn parse(spec: &ConsistentScheduledBackupSpec) -> Result<CronSchedule, String> {
        let name = spec.time_zone.as_deref().unwrap_or("UTC");
        let zone = TimeZoneDatabase::bundled()
            .get(name)
            .map_err(|_| format!("spec.timeZone is {name:?}; write an IANA name, such as Europe/Paris"))?;
        let invalid = |why: &str| {
            format!("spec.schedule is {:?} ({why}); write five fields, such as \"30 3 * * *\"", spec.schedule)
        };
        // Accept steps such as 0/15, as CronJobs do. The parser calls them sloppy ranges. In both, such a step over
        // weekdays ends at Saturday.
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).sloppy_ranges(true);
        let cron = parser.build().parse(&spec.schedule).map_err(|error| invalid(&error.to_string()))?;
        let schedule = CronSchedule { cron, zone };
        schedule.next_after(0).ok_or_else(|| invalid("that date never occurs"))?;
        Ok(schedule)
    }

    pub fn next_after(&self, unix_ms: u64) -> Option<u64> {
        let start = Timestamp::from_second((unix_ms / 1_000).cast_signed()).ok()?.to_zoned_datetime(self.zone.clone());
        let next = self.cron.find_next_occurrence(&start, false).ok()?;
        u64::try_from(next.timestamp().as_millisecond()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the weekdays on which the schedule runs, with 0 for Sunday.
    fn weekdays(field: &str) -> Vec<u64> {
        const DAY_MS: u64 = 86_400_000;
        // Day 0 was a Thursday.
        const SUNDAY_MS: u64 = 3 * DAY_MS;
        let schedule = format!("0 0 * * {field}");
        let spec = serde_json::json!({"clusterName": "a", "repository": {"claimName": "b"}, "schedule": schedule});
        let schedule = CronSchedule::parse(&serde_json::from_value(spec).unwrap()).unwrap();
        let runs = std::iter::successors(schedule.next_after(SUNDAY_MS - 1), |last| schedule.next_after(*last));
        runs.map(|at| (at - SUNDAY_MS) / DAY_MS).take_while(|day| *day < 7).collect()
    }

    #[test]
    fn a_weekday_step_ends_at_saturday_as_in_a_cron_job() {
        assert_eq!(weekdays("1/2"), [1, 3, 5]);
        assert_eq!(weekdays("MON/3"), [1, 4]);
        assert_eq!(weekdays("0/2"), [0, 2, 4, 6]);
        assert_eq!(weekdays("*/2"), [0, 2, 4, 6]);
        assert_eq!(weekdays("1-7/2"), [0, 1, 3, 5], "a range that names Sunday includes it");
    }
}
