//! Limits the rate of event responses on one stream, so that a burst to many watchers is joined into fewer responses.
//!
//! etcd's Go client takes several times longer to process a response than to process one additional event within a response. Flow
//! control does not reveal that the client lags, because the client buffers megabytes. A stream therefore pauses after many responses,
//! and events accumulate during the pause.

use std::time::Duration;

use tokio::time::Instant;

/// The time that each response adds to the pause.
const RESPONSE_INTERVAL: Duration = Duration::from_micros(16);
/// Shorter pauses are skipped, so a stream with few watchers never waits.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(20);

#[derive(Default, Debug)]
pub(super) struct ResponsePace {
    /// The time at which all responses so far would have been sent, at a rate of one per [`RESPONSE_INTERVAL`].
    busy_until: Option<Instant>,
}

impl ResponsePace {
    pub(super) fn add_response(&mut self, now: Instant) {
        let start = self.busy_until.map_or(now, |until| until.max(now));
        self.busy_until = Some((start + RESPONSE_INTERVAL).min(now + PAUSE_MAX));
    }

    /// Returns the end of the pause, if the stream should pause.
    pub(super) fn pause(&self, now: Instant) -> Option<Instant> {
        self.busy_until.filter(|until| *until > now + PAUSE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_burst_of_responses_pauses_the_watch_stream_and_the_pause_is_bounded() {
        let now = Instant::now();
        for (responses, expected_ms) in [(0, None), (100, None), (1_000, Some(16)), (100_000, Some(20))] {
            let mut pace = ResponsePace::default();
            (0..responses).for_each(|_| pace.add_response(now));
            assert_eq!(pace.pause(now).map(|until| (until - now).as_millis()), expected_ms, "{responses} responses");
            assert_eq!(pace.pause(now + PAUSE_MAX), None);
        }
    }

    #[test]
    fn a_steady_rate_below_the_limit_never_pauses_the_stream() {
        let (mut pace, mut now) = (ResponsePace::default(), Instant::now());
        for _ in 0..10_000 {
            now += 2 * RESPONSE_INTERVAL;
            pace.add_response(now);
            assert_eq!(pace.pause(now), None);
        }
    }
}
