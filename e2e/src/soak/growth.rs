//! Decides whether a series of samples grows. Pure.

/// The slope of a least-squares line, and the half-width of its 95% confidence interval.
#[derive(Clone, Copy, Debug)]
pub struct Trend {
    pub per_hour: f64,
    pub margin: f64,
}

/// Fits a line through at least three samples of (hours, value).
pub fn trend(samples: &[(f64, f64)]) -> Trend {
    let count = samples.len() as f64;
    let mean = |of: fn(&(f64, f64)) -> f64| samples.iter().map(of).sum::<f64>() / count;
    let (mean_time, mean_value) = (mean(|sample| sample.0), mean(|sample| sample.1));
    let centered = || samples.iter().map(|(time, value)| (time - mean_time, value - mean_value));
    let spread: f64 = centered().map(|(time, _)| time * time).sum();
    let per_hour = centered().map(|(time, value)| time * value).sum::<f64>() / spread;
    let residual: f64 = centered().map(|(time, value)| (value - per_hour * time).powi(2)).sum();
    Trend { per_hour, margin: 2.0 * (residual / (count - 2.0) / spread).sqrt() }
}

/// Whether every count in the last third is above every count in the first third.
pub fn has_risen(counts: &[usize]) -> bool {
    let third = counts.len() / 3;
    counts[counts.len() - third..].iter().min() > counts[..third].iter().max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_leak_is_distinguished_from_noise() {
        let noisy = |per_hour: f64| {
            let sample = |minute: u32| {
                (f64::from(minute) / 60.0, f64::from(minute % 3) / 4.0 + per_hour * f64::from(minute) / 60.0)
            };
            trend(&Vec::from_iter((0..120).map(sample)))
        };
        assert!(noisy(0.0).per_hour + noisy(0.0).margin < 0.2);
        assert!(noisy(0.4).per_hour - noisy(0.4).margin > 0.2);
        assert!(has_risen(&[4, 5, 5, 5, 6, 6]) && !has_risen(&[4, 6, 5, 5, 7, 6]));
    }
}
