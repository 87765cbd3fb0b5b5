use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use serde::Serialize;

use crate::cli::output::table_with_heading;

/// Longer latencies are clamped to this value.
const LATENCY_US_MAX: u64 = 600_000_000;

/// The latencies and errors that one client has measured.
#[derive(Clone, Debug)]
pub(super) struct Tally {
    latencies_us: Histogram<u32>,

    /// The number of successes in each second of the measurement.
    seconds: Vec<u32>,
    errors: BTreeMap<String, u64>,
}

impl Default for Tally {
    fn default() -> Tally {
        // With three significant digits, percentiles are accurate to 0.1%.
        let latencies_us =
            Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("constant bounds");
        Tally { latencies_us, seconds: Vec::new(), errors: BTreeMap::new() }
    }
}

impl Tally {
    /// Records a success that took `latency` and completed at `since_start` into the measurement.
    pub(super) fn record_success(&mut self, latency: Duration, since_start: Duration) {
        self.latencies_us.saturating_record(micros(latency));
        let second = since_start.as_secs() as usize;
        if self.seconds.len() <= second {
            self.seconds.resize(second + 1, 0);
        }
        self.seconds[second] += 1;
    }

    pub(super) fn record_failure(&mut self, code: &str) {
        *self.errors.entry(code.to_owned()).or_default() += 1;
    }

    pub(super) fn merge(&mut self, other: &Tally) {
        self.latencies_us.add(&other.latencies_us).expect("all tallies have the same bounds");

        if self.seconds.len() < other.seconds.len() {
            self.seconds.resize(other.seconds.len(), 0);
        }
        for (sum, count) in self.seconds.iter_mut().zip(&other.seconds) {
            *sum += count;
        }

        for (code, count) in &other.errors {
            *self.errors.entry(code.clone()).or_default() += count;
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.latencies_us.len()
    }

    pub(super) fn errors(&self) -> &BTreeMap<String, u64> {
        &self.errors
    }

    /// Returns the fewest successes in any whole second of `elapsed`, or `None` if `elapsed` is
    /// less than a second.
    pub(super) fn slowest_second(&self, elapsed: Duration) -> Option<u32> {
        (0..elapsed.as_secs() as usize)
            .map(|second| self.seconds.get(second).copied().unwrap_or(0))
            .min()
    }

    pub(super) fn latency(&self) -> Latency {
        let value_at = |(name, quantile)| (name, self.latencies_us.value_at_quantile(quantile));
        QUANTILES.into_iter().map(value_at).collect()
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The reported latency quantiles, with their JSON keys. Values are in microseconds.
const QUANTILES: [(&str, f64); 5] =
    [("p50_us", 0.5), ("p90_us", 0.9), ("p99_us", 0.99), ("p999_us", 0.999), ("max_us", 1.0)];

pub(super) type Latency = BTreeMap<&'static str, u64>;

/// Formats the latencies of named steps as a table.
pub(super) fn latency_table<'a>(steps: impl Iterator<Item = (&'a str, &'a Latency)>) -> String {
    let rows = steps.map(|(name, latency)| {
        let ms = |(name, _): (&str, f64)| format!("{:.2}", latency[name] as f64 / 1_000.0);
        let cells = QUANTILES.map(ms);
        std::iter::once(name.to_owned()).chain(cells).collect()
    });
    table_with_heading(["LATENCY ms", "p50", "p90", "p99", "p99.9", "max"], rows)
}

/// Lists the counts that are not zero, as in `busy 3, no_leader 1`.
pub(super) fn format_counts(counts: &BTreeMap<String, u64>) -> String {
    let counts = counts.iter().filter(|(_, count)| **count > 0);
    let counts: Vec<_> = counts.map(|(name, count)| format!("{name} {count}")).collect();
    if counts.is_empty() { "none".to_owned() } else { counts.join(", ") }
}

/// The results of a benchmark run.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Report {
    pub(super) load: &'static str,
    /// The number of completed operations: requests, sessions or deliveries.
    pub(super) ops: u64,
    pub(super) elapsed_ms: u64,
    pub(super) ops_per_s: f64,
    /// The number of operations in the slowest whole second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ops_slowest_second: Option<u32>,
    /// The latency quantiles of each timed step, by name.
    latencies: Vec<(&'static str, Latency)>,
    /// The number of snapshots taken during the run, across all nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) snapshots: Option<u32>,
    pub(super) errors: BTreeMap<String, u64>,
    /// This process's CPU time per operation, in microseconds.
    pub(super) client_cpu_us_per_op: f64,
}

impl Report {
    /// Creates a report. `cpu` is the CPU time that this process used for the `ops` operations.
    pub(super) fn new(load: &'static str, ops: u64, elapsed: Duration, cpu: Duration) -> Report {
        let per_op = |value: f64| if ops == 0 { 0.0 } else { value / ops as f64 };
        let elapsed_s = elapsed.as_secs_f64().max(f64::EPSILON);
        Report {
            load,
            ops,
            elapsed_ms: micros(elapsed) / 1_000,
            ops_per_s: (ops as f64 / elapsed_s * 10.0).round() / 10.0,
            ops_slowest_second: None,
            latencies: Vec::new(),
            snapshots: None,
            errors: BTreeMap::new(),
            client_cpu_us_per_op: (per_op(micros(cpu) as f64) * 100.0).round() / 100.0,
        }
    }

    /// Adds the latencies and errors of the step `name`.
    pub(super) fn add(&mut self, name: &'static str, tally: &Tally) {
        self.latencies.push((name, tally.latency()));
        for (code, count) in &tally.errors {
            *self.errors.entry(code.clone()).or_default() += count;
        }
    }

    pub(super) fn to_text(&self) -> String {
        let Report { load, ops, ops_per_s, client_cpu_us_per_op, .. } = self;
        let elapsed_s = self.elapsed_ms as f64 / 1_000.0;
        let slowest = self.ops_slowest_second.map(|ops| format!(", slowest second {ops}"));
        let snapshots = self.snapshots.map(|count| format!(", {count} snapshots"));
        let more = slowest.into_iter().chain(snapshots).collect::<String>();

        let table = latency_table(self.latencies.iter().map(|(name, latency)| (*name, latency)));
        let errors = format_counts(&self.errors);
        format!(
            "{load}: {ops} ops in {elapsed_s:.2} s, {ops_per_s:.0} ops/s{more}\n{table}errors: {errors}; \
             client {client_cpu_us_per_op:.1} µs/op\n"
        )
    }
}

/// Returns the user and system CPU time that this process has used so far, or zero if it is
/// unavailable.
pub(super) fn cpu_time() -> Duration {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return Duration::ZERO };
    let micros = |time: TimeVal| time.num_microseconds();
    Duration::from_micros(
        u64::try_from(micros(usage.user_time()) + micros(usage.system_time())).unwrap_or(0),
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Report, Tally};

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn tallies_add_up() {
        let mut all = Tally::default();
        let mut first = Tally::default();
        let mut second = Tally::default();
        for offset_ms in [0, 10, 1_500] {
            first.record_success(MS(1), MS(offset_ms));
        }
        second.record_success(MS(9), MS(2_500));
        second.record_failure("busy");
        second.record_failure("busy");
        all.merge(&first);
        all.merge(&second);

        assert_eq!((all.count(), all.errors()["busy"]), (4, 2));
        assert_eq!(all.slowest_second(MS(2_999)), Some(1), "the third second is incomplete");
        assert_eq!(all.slowest_second(MS(4_000)), Some(0), "a second without success counts");
        assert_eq!(all.slowest_second(MS(900)), None);

        let latency = all.latency();
        assert!(
            latency["p50_us"].abs_diff(1_000) <= 1 && latency["max_us"].abs_diff(9_000) <= 9,
            "{latency:?}"
        );
    }

    #[test]
    fn a_report_shows_rates_percentiles_and_errors() {
        let mut tally = Tally::default();
        tally.record_success(MS(2), MS(0));
        let mut report = Report::new("write", 1_000, MS(500), Duration::from_micros(7_500));
        report.add("write", &tally);
        report.errors.insert("busy".to_owned(), 3);

        let text = report.to_text();
        assert!(text.starts_with("write: 1000 ops in 0.50 s, 2000 ops/s\n"), "{text}");
        assert!(text.ends_with("errors: busy 3; client 7.5 µs/op\n"), "{text}");
        assert!(text.contains("\nwrite       2.00"), "{text}");

        let empty = Report::new("write", 0, Duration::ZERO, Duration::ZERO);
        assert!(empty.client_cpu_us_per_op == 0.0 && empty.ops_per_s == 0.0);
    }
}
