//! Runs the paired rounds of a benchmark and computes their statistics.
//!
//! The speed of a shared machine drifts. Each round therefore measures every side of a comparison, every other round
//! reverses the order, and a ratio is the median of the ratios within the rounds.

use std::num::NonZeroUsize;
use std::time::Duration;

use anyhow::Result;

/// The samples of each round, in the order in which the sides were given.
#[derive(Debug)]
pub struct PairedRounds<T>(Vec<Vec<T>>);

impl<T> PairedRounds<T> {
    /// Measures each of `sides` once per round. The first side is the subject, and the second is its baseline.
    pub async fn run<S>(
        count: NonZeroUsize,
        sides: &[S],
        mut measure: impl AsyncFnMut(&S) -> Result<T>,
    ) -> Result<PairedRounds<T>> {
        let mut rounds = Vec::new();
        for round in 0..count.get() {
            let mut samples = Vec::new();
            if round % 2 == 0 {
                for side in sides {
                    samples.push(measure(side).await?);
                }
            } else {
                for side in sides.iter().rev() {
                    samples.insert(0, measure(side).await?);
                }
            }
            rounds.push(samples);
        }
        Ok(PairedRounds(rounds))
    }

    pub fn samples(&self, side: usize) -> impl Iterator<Item = &T> {
        self.0.iter().map(move |round| &round[side])
    }

    /// Returns the median of a figure that is computed from all samples of a round.
    pub fn median(&self, figure: impl Fn(&[T]) -> f64) -> f64 {
        let mut values: Vec<f64> = self.0.iter().map(|round| figure(round)).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    }

    pub fn subject(&self, figure: impl Fn(&T) -> f64) -> f64 {
        self.median(|round| figure(&round[0]))
    }

    pub fn ratio(&self, figure: impl Fn(&T) -> f64) -> f64 {
        self.median(|round| figure(&round[0]) / figure(&round[1]))
    }

    /// Returns the subject's figure, the baseline's figure, and their ratio.
    pub fn compare(&self, figure: impl Fn(&T) -> f64) -> [f64; 3] {
        [self.subject(&figure), self.median(|round| figure(&round[1])), self.ratio(&figure)]
    }
}

/// Returns the given nearest-rank percentiles of `durations` in milliseconds. The results are NaN if `durations` is
/// empty.
pub fn percentiles_ms<const N: usize>(durations: impl IntoIterator<Item = Duration>, percents: [usize; N]) -> [f64; N] {
    let mut sorted: Vec<_> = durations.into_iter().collect();
    sorted.sort_unstable();
    let at = |percent: usize| sorted.get((sorted.len() * percent).div_ceil(100).saturating_sub(1));
    percents.map(|percent| at(percent).map_or(f64::NAN, |duration| duration.as_secs_f64() * 1e3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_least_the_given_share_of_the_samples_is_within_a_percentile() {
        let first = |count: u64| (1..=count).rev().map(Duration::from_secs);
        assert_eq!(percentiles_ms(first(7), [50, 99, 100]), [4e3, 7e3, 7e3]);
        assert_eq!(percentiles_ms(first(200), [50, 99, 100]), [100e3, 198e3, 200e3]);
        assert!(percentiles_ms(first(0), [50])[0].is_nan());
    }

    #[tokio::test]
    async fn sides_alternate_and_ratios_are_taken_within_rounds() {
        let (mut order, mut results) = (String::new(), [2.0, 1.0, 8.0, 4.0, 30.0, 6.0].into_iter());
        let measure = async |side: &char| {
            order.push(*side);
            Ok(results.next().unwrap())
        };
        let rounds = PairedRounds::run(NonZeroUsize::new(3).unwrap(), &['a', 'b'], measure).await.unwrap();
        assert_eq!(order, "abbaab");
        assert_eq!(rounds.compare(|result| *result), [4.0, 6.0, 2.0]);
    }
}
