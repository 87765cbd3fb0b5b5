//! Integer histograms with four buckets per power of two, which keeps the relative error small for
//! all values.
//!
//! This crate replaces the one of the same name that openraft uses for its statistics, and only
//! provides the types and methods that openraft needs. Unlike the original, it has a single scale,
//! and it computes a value's bucket instead of using a lookup table.

use std::fmt;
use std::marker::PhantomData;

/// The number of buckets per power of two.
const PER_POWER: u64 = 4;
/// The base-2 logarithm of `PER_POWER`.
const PER_POWER_BITS: u32 = 2;
/// The number of buckets needed to cover all 64-bit values. Each value below `PER_POWER` has its
/// own bucket.
const BUCKETS: usize = (PER_POWER as usize) * (64 - PER_POWER_BITS as usize + 1);

/// A histogram of `u64` values. `T` only exists for compatibility with the original crate.
#[derive(Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Box<[u64; BUCKETS]>,
    total: u64,
    of: PhantomData<T>,
}

/// Percentiles of the recorded values. Each is the lower bound of its bucket, or zero if nothing
/// was recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PercentileStats {
    /// The number of recorded values.
    pub samples: u64,
    /// The 0.1th percentile.
    pub p0_1: u64,
    /// The 1st percentile.
    pub p1: u64,
    /// The 5th percentile.
    pub p5: u64,
    /// The 10th percentile.
    pub p10: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
}

impl<T> Histogram<T> {
    /// Distinguishes this crate from the original, which lacks this constant.
    pub const IS_SMALL: bool = true;

    /// Creates an empty histogram.
    pub fn new() -> Histogram<T> {
        Histogram { counts: Box::new([0; BUCKETS]), total: 0, of: PhantomData }
    }

    /// Records `value` once.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records `times` occurrences of `value`.
    pub fn record_n(&mut self, value: u64, times: u64) {
        self.counts[bucket(value)] += times;
        self.total += times;
    }

    /// Returns the percentiles of the recorded values. Takes time linear in the number of buckets.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total,
            p0_1: self.at(1),
            p1: self.at(10),
            p5: self.at(50),
            p10: self.at(100),
            p50: self.at(500),
            p90: self.at(900),
            p99: self.at(990),
            p99_9: self.at(999),
        }
    }

    /// Returns the lower bound of the bucket that contains the quantile `thousandths / 1000`.
    fn at(&self, thousandths: u64) -> u64 {
        let rank = (u128::from(self.total) * u128::from(thousandths)).div_ceil(1_000).max(1);
        let mut seen = 0;
        let reached = self.counts.iter().position(|count| {
            seen += u128::from(*count);
            seen >= rank
        });
        reached.map_or(0, least)
    }
}

impl<T> Default for Histogram<T> {
    fn default() -> Histogram<T> {
        Histogram::new()
    }
}

impl<T> fmt::Debug for Histogram<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.percentile_stats().fmt(f)
    }
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PercentileStats { samples, p0_1, p1, p5, p10, p50, p90, p99, p99_9 } = self;
        write!(
            f,
            "{samples} samples, p0.1 {p0_1}, p1 {p1}, p5 {p5}, p10 {p10}, p50 {p50}, p90 {p90}, p99 {p99}, p99.9 {p99_9}"
        )
    }
}

/// Returns the index of the bucket that contains `value`.
fn bucket(value: u64) -> usize {
    let Some(shift) = value.checked_ilog2().and_then(|log| log.checked_sub(PER_POWER_BITS)) else {
        return value as usize;
    };
    (PER_POWER * u64::from(shift) + (value >> shift)) as usize
}

/// Returns the smallest value in `bucket`.
fn least(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    let Some(above) = bucket.checked_sub(2 * PER_POWER) else { return bucket };
    (PER_POWER + above % PER_POWER) << (above / PER_POWER + 1)
}

/// A human-readable listing of several histograms, one per line.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart {
    lines: Vec<(String, PercentileStats)>,
}

impl AsciiChart {
    /// Creates an empty chart.
    pub fn new() -> AsciiChart {
        AsciiChart::default()
    }

    /// Adds `histogram` with the label `name`.
    pub fn add<T>(mut self, name: &str, histogram: Histogram<T>) -> AsciiChart {
        self.lines.push((name.to_owned(), histogram.percentile_stats()));
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|(name, stats)| writeln!(f, "{name:>24}: {stats}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_cover_all_values_without_gaps() {
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
        for index in 0..BUCKETS {
            assert_eq!(bucket(least(index)), index);
            let next = if index + 1 < BUCKETS { least(index + 1) } else { 0 };
            assert_eq!(bucket(next.wrapping_sub(1)), index, "up to the next one");
        }

        assert_eq!((0..=8).map(bucket).collect::<Vec<_>>(), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!((bucket(9), bucket(10), least(bucket(1_000))), (8, 9, 896));
    }

    #[test]
    fn percentiles_are_accurate_to_one_bucket() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(
            (histogram.percentile_stats().samples, histogram.percentile_stats().p50),
            (0, 0)
        );

        for value in 1..=10_000 {
            histogram.record(value);
        }
        let actual = histogram.percentile_stats();
        for (actual, exact) in [
            (actual.p0_1, 10),
            (actual.p1, 100),
            (actual.p5, 500),
            (actual.p10, 1_000),
            (actual.p50, 5_000),
            (actual.p90, 9_000),
            (actual.p99, 9_900),
            (actual.p99_9, 9_990),
        ] {
            assert_eq!(actual, least(bucket(exact)), "{exact}");
        }

        histogram.record_n(1, 90_000);
        assert_eq!(histogram.percentile_stats().p50, 1);

        let chart = AsciiChart::new().add("of this test", histogram);
        assert_eq!(
            chart.to_string(),
            "            of this test: 100000 samples, p0.1 1, p1 1, p5 1, p10 1, p50 1, p90 1, p99 8192, p99.9 8192\n"
        );
    }
}
