//! Collects the metric families of one scrape and encodes them with the `prometheus` crate.

use prometheus::TextEncoder;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

type SeriesLabels<'a> = &'a [(&'a str, &'a str)];

/// A number that can be exported.
pub(crate) trait SampleValue: Copy {
    fn to_f64(self) -> f64;
}

macro_rules! sample_values {
    ($($number:ty),*) => {$(
        impl SampleValue for $number {
            fn to_f64(self) -> f64 {
                self as f64
            }
        }
    )*};
}
sample_values!(u8, i32, i64, u64, usize, f64);

#[derive(Default)]
pub(crate) struct Page(Vec<PageFamily>);

/// All series of one metric name.
pub(crate) struct PageFamily {
    family: MetricFamily,
    bound_decimals: usize,
}

impl Page {
    /// Adds a gauge without labels under each of `names`. The names after the first are those of etcd.
    pub(crate) fn gauge(&mut self, names: &[&str], help: &str, value: impl SampleValue) {
        names.iter().for_each(|name| self.gauges(name, help).add(&[], value));
    }

    /// A counter without labels.
    pub(crate) fn counter(&mut self, names: &[&str], help: &str, value: impl SampleValue) {
        names.iter().for_each(|name| self.counters(name, help).add(&[], value));
    }

    pub(crate) fn gauges(&mut self, name: &str, help: &str) -> &mut PageFamily {
        self.family(name, help, MetricType::GAUGE, 0)
    }

    pub(crate) fn counters(&mut self, name: &str, help: &str) -> &mut PageFamily {
        self.family(name, help, MetricType::COUNTER, 0)
    }

    /// Adds a histogram family. `bound_decimals` sets the number of decimal places in `le` labels. The format matters
    /// because Prometheus 2 treats `0.5` and `0.500` as different series.
    pub(crate) fn histograms(&mut self, name: &str, help: &str, bound_decimals: usize) -> &mut PageFamily {
        self.family(name, help, MetricType::HISTOGRAM, bound_decimals)
    }

    fn family(&mut self, name: &str, help: &str, kind: MetricType, bound_decimals: usize) -> &mut PageFamily {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        self.0.push(PageFamily { family, bound_decimals });
        self.0.last_mut().expect("just added")
    }

    pub(crate) fn encode(self) -> String {
        self.0.into_iter().map(PageFamily::encode).collect()
    }
}

impl PageFamily {
    /// Adds a series to a family of gauges or counters.
    pub(crate) fn add(&mut self, labels: SeriesLabels<'_>, value: impl SampleValue) {
        let mut metric = Metric::default();
        if self.family.get_field_type() == MetricType::COUNTER {
            let mut counter = Counter::default();
            counter.set_value(value.to_f64());
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value.to_f64());
            metric.set_gauge(gauge);
        }
        self.add_sample(labels, metric);
    }

    /// Adds a histogram from upper bounds and non-cumulative counts.
    pub(crate) fn add_buckets(
        &mut self,
        labels: SeriesLabels<'_>,
        buckets: impl Iterator<Item = (impl SampleValue, u64)>,
        sum: impl SampleValue,
        count: u64,
    ) {
        let mut total = 0;
        let buckets = buckets.map(|(bound, observed)| {
            total += observed;
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(bound.to_f64());
            bucket.set_cumulative_count(total);
            bucket
        });
        let mut histogram = Histogram::default();
        histogram.set_bucket(buckets.collect());
        // The buckets may include samples that were recorded after `count` was read, so report the larger total.
        histogram.set_sample_count(count.max(total));
        histogram.set_sample_sum(sum.to_f64());
        let mut metric = Metric::default();
        metric.set_histogram(histogram);
        self.add_sample(labels, metric);
    }

    pub(crate) fn add_sample(&mut self, labels: SeriesLabels<'_>, mut metric: Metric) {
        let pairs = labels.iter().map(|&(name, value)| {
            let mut pair = LabelPair::default();
            pair.set_name(name.to_owned());
            pair.set_value(value.to_owned());
            pair
        });
        metric.set_label(pairs.collect());
        self.family.mut_metric().push(metric);
    }

    fn encode(self) -> String {
        let PageFamily { family, bound_decimals } = self;
        let Some(first) = family.get_metric().first() else {
            // Every metric name must be listed from the first scrape on. The encoder rejects a metric family without
            // series, so write the header of such a family directly.
            let (name, kind) = (family.name(), format!("{:?}", family.get_field_type()).to_lowercase());
            return format!("# HELP {name} {}\n# TYPE {name} {kind}\n", family.help());
        };
        let text = TextEncoder::new()
            .encode_to_string(std::slice::from_ref(&family))
            .expect("the metric family has a name and at least one series");
        first.get_histogram().get_bucket().iter().map(Bucket::upper_bound).fold(text, |text, bound| {
            text.replace(&format!("le=\"{bound}\""), &format!("le=\"{bound:.bound_decimals$}\""))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::durations::Durations;

    #[test]
    fn histogram_bucket_bounds_keep_their_format_and_empty_metric_families_are_listed() {
        let flushes = Durations::default();
        [125, 200, 300, 99_000_000].into_iter().for_each(|took_us| flushes.record(took_us));
        let mut page = Page::default();
        page.histograms("x", "X.", 6).add_sample(&[], flushes.sample());
        page.histograms("y", "Y.", 0).add_buckets(&[("a", "\"")], [(1, 2), (4, 3)].into_iter(), 11, 4);
        page.counters("z", "Z.");
        let text = page.encode();
        for line in [
            r#"x_bucket{le="0.000125"} 1"#,
            r#"x_bucket{le="0.000500"} 3"#,
            r#"x_bucket{le="8.000000"} 3"#,
            r#"x_bucket{le="+Inf"} 4"#,
            r#"y_bucket{a="\"",le="4"} 5"#,
            r#"y_count{a="\""} 5"#,
            "# TYPE z counter",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing from:\n{text}");
        }
    }
}
