//! Differences of a few percent on a noisy machine: the mean over pairs of runs that followed each other, and how
//! certain it is.

use std::fmt;

/// By how much the second value of each pair exceeds the first, as a share of it.
pub struct Difference {
    mean: f64,
    /// Twice the standard error: with ten pairs or more, the true value is this close in about 19 of 20 measurements.
    margin: f64,
}

impl Difference {
    /// `None` with fewer than two pairs of positive values.
    pub fn of(pairs: impl Iterator<Item = (f64, f64)>) -> Option<Self> {
        let logarithms: Vec<f64> =
            pairs.map(|(before, after)| (after / before).ln()).filter(|logarithm| logarithm.is_finite()).collect();
        let count = logarithms.len() as f64;
        let mean = logarithms.iter().sum::<f64>() / count;
        let variance = logarithms.iter().map(|logarithm| (logarithm - mean).powi(2)).sum::<f64>() / (count - 1.0);
        (count >= 2.0).then(|| Self { mean: mean.exp_m1(), margin: 2.0 * (variance / count).sqrt() * mean.exp() })
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:+.1} ± {:.1} %", self.mean * 100.0, self.margin * 100.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(pairs: &[(f64, f64)]) -> Option<String> {
        Difference::of(pairs.iter().copied()).map(|difference| difference.to_string())
    }

    #[test]
    fn noise_that_both_runs_of_a_pair_share_does_not_count() {
        assert_eq!(text(&[(100.0, 98.0), (50.0, 49.0)]).as_deref(), Some("-2.0 ± 0.0 %"));
        assert_eq!(text(&[(100.0, 100.0), (100.0, 121.0)]).as_deref(), Some("+10.0 ± 21.0 %"));
        assert_eq!(text(&[(100.0, 98.0), (0.0, 1.0)]), None);
    }
}
