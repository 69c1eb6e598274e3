//! A histogram of disk and network latencies.

use prometheus::core::Metric as _;
use prometheus::{Histogram, HistogramOpts, proto};

/// Upper bounds in seconds.
const BUCKETS: [f64; 17] = [
    0.000_125, 0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.0, 2.0, 4.0,
    8.0,
];

#[derive(Debug)]
pub struct Durations(Histogram);

impl Default for Durations {
    fn default() -> Durations {
        // This name is a placeholder and is not exported, because one histogram can be exported under several names.
        let options = HistogramOpts::new("seconds", "Latency.").buckets(BUCKETS.to_vec());
        Durations(Histogram::with_opts(options).expect("the bounds increase"))
    }
}

impl Durations {
    pub(crate) fn record(&self, took_us: u64) {
        self.0.observe(seconds(took_us));
    }

    /// The number of recorded durations, and their sum in microseconds.
    pub(crate) fn totals(&self) -> (u64, u64) {
        (self.0.get_sample_count(), (self.0.get_sample_sum() * 1e6) as u64)
    }

    pub(crate) fn sample(&self) -> proto::Metric {
        self.0.metric()
    }
}

pub(crate) fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}
