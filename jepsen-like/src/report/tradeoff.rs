//! Sets availability beside consistency for targets that ran under the same schedule: one small
//! table, and a conclusion that is computed from it.

use std::fmt::Write;

use super::escape;
use super::metrics::{Metric, UNGUARDED, summary_metrics};
use super::prose::{as_strs, english_list};
use crate::run::RunResult;

/// Two values differ only if they are further apart than this, in the unit of their metric. A
/// smaller difference can be an artifact of sampling.
const MARGIN_MIN: f64 = 0.25;
/// They must also differ by this fraction of the larger value, because each comes from one run.
const MARGIN_FRACTION_MIN: f64 = 0.2;

/// The targets whose lookups use roost's HTTP API, which never returns a stale list by default.
const HTTP_TARGETS: [&str; 2] = ["roost", "roost-strict"];
const OTHER_PROTOCOLS: &str = "\
    roost's lookups used its HTTP API. Over DNS, Eureka, Nacos and xDS, a node that is cut off \
    returns stale lists too, and the usual clients get no warning. To prevent that, use strict \
    mode and turn off discovery.serve_stale, which new clusters have on.";

/// The main metrics of several targets.
pub struct Tradeoff<'a> {
    targets: Vec<&'a str>,
    rows: Vec<Row>,
}

struct Row {
    metric: &'static Metric,
    /// What the metric counts, as in "had more ...".
    noun: &'static str,
    /// The value of each target, or `None` if it has no conclusive run that measures the metric.
    values: Vec<Option<f64>>,
}

impl Row {
    fn label(&self) -> String {
        format!("{}, {}", self.metric.name, self.metric.unit)
    }

    fn cells(&self) -> impl Iterator<Item = String> {
        let format = |value: f64| format!("{value:.1}");
        self.values.iter().map(move |value| value.map_or_else(|| "—".to_owned(), format))
    }

    /// Returns by how much the first target's value exceeds that of `other`, if they clearly
    /// differ.
    fn excess_over(&self, other: usize) -> Option<f64> {
        let (first, other) = (self.values[0]?, self.values[other]?);
        let margin = MARGIN_MIN.max(first.max(other) * MARGIN_FRACTION_MIN);
        Some(first - other).filter(|excess| excess.abs() > margin)
    }
}

impl<'a> Tradeoff<'a> {
    /// Collects the metrics of `results`. The conclusion compares the first target with the others.
    pub fn new(results: &'a [RunResult]) -> Tradeoff<'a> {
        let mut targets: Vec<&str> = Vec::new();
        for run in results {
            if !targets.contains(&run.target.as_str()) {
                targets.push(&run.target);
            }
        }

        let rows = summary_metrics().map(|(_, metric, summary)| {
            let value = |target: &&str| {
                let runs = results.iter().filter(|run| run.target == *target);
                runs.filter(|run| !run.is_inconclusive()).find_map(|run| metric.of(run))
            };
            let values = targets.iter().map(value).collect();
            Row { metric, noun: summary.noun, values }
        });
        let rows = rows.filter(|row| row.values.iter().any(Option::is_some)).collect();
        Tradeoff { targets, rows }
    }

    /// Says how the first target differed from each of the others.
    pub fn conclusions(&self) -> Vec<String> {
        let comparisons = (1..self.targets.len()).map(|other| self.compare_with(other));
        comparisons.chain(self.qualify_lookups()).chain(self.describe_majority_rule()).collect()
    }

    /// Says that what roost's lookups returned does not apply to all of its protocols.
    fn qualify_lookups(&self) -> Option<String> {
        let lookups = self.rows.iter().find(|row| row.metric.is_about_lookups())?;
        let mut values = self.targets.iter().zip(&lookups.values);
        let has_used_http =
            values.any(|(target, value)| HTTP_TARGETS.contains(target) && value.is_some());
        has_used_http.then(|| OTHER_PROTOCOLS.to_owned())
    }

    /// Names the targets that would have had two primaries without the majority rule.
    fn describe_majority_rule(&self) -> Option<String> {
        let unguarded = self.rows.iter().find(|row| row.metric.name == UNGUARDED)?;
        let exposed = self.targets.iter().zip(&unguarded.values);
        let exposed = exposed.filter(|(_, seconds)| seconds.is_some_and(|it| it > MARGIN_MIN));
        let exposed: Vec<&str> = exposed.map(|(target, _)| *target).collect();

        (!exposed.is_empty()).then(|| {
            format!(
                "An AP registry has no locks, so the replicas add a majority rule: one that sees \
                 only a minority of the others steps down. Without that rule, shards would have \
                 had two primaries with {}.",
                english_list(&exposed)
            )
        })
    }

    fn compare_with(&self, other: usize) -> String {
        let (first, name) = (self.targets[0], self.targets[other]);
        if !self.rows.iter().any(|row| row.values[0].is_some() && row.values[other].is_some()) {
            return format!("{first} and {name} have no conclusive runs to compare.");
        }

        let (mut worse, mut better) = (Vec::new(), Vec::new());
        for row in &self.rows {
            let Some(excess) = row.excess_over(other) else { continue };
            let amount = match row.values[0] {
                _ if excess > 0.0 => "more",
                Some(0.0) => "no",
                _ if row.noun.starts_with("time ") => "less",
                _ => "fewer",
            };
            let side = if excess > 0.0 { &mut worse } else { &mut better };
            side.push(format!("{amount} {}", row.noun));
        }

        let list = |phrases: &[String]| english_list(&as_strs(phrases));
        let start = format!("Compared with {name}, {first} had");
        match (worse.is_empty(), better.is_empty()) {
            (true, true) => format!("{start} about the same results."),
            (true, false) => format!("{start} {}, and was no worse otherwise.", list(&better)),
            (false, true) => format!("{start} {}, and was no better otherwise.", list(&worse)),
            (false, false) => {
                format!("{start} {}. In return, it had {}.", list(&worse), list(&better))
            }
        }
    }

    /// Renders the table for a terminal.
    pub fn to_text(&self) -> String {
        let width = self.rows.iter().map(|row| row.label().len()).max().unwrap_or(0);
        let line = |label: &str, cells: Vec<String>| {
            let mut line = format!("{label:width$}");
            for (cell, target) in cells.iter().zip(&self.targets) {
                let _ = write!(line, "  {cell:>0$}", target.len());
            }
            line + "\n"
        };

        let mut text = line("Less is better", self.targets.iter().map(|it| (*it).into()).collect());
        for row in &self.rows {
            text += &line(&row.label(), row.cells().collect());
        }
        text
    }

    /// Renders the table and the conclusion as HTML.
    pub(super) fn to_html(&self) -> String {
        let mut out = String::from("<table><tr><th>Less is better</th>");
        for target in &self.targets {
            let _ = write!(out, "<th>{}</th>", escape(target));
        }
        for row in &self.rows {
            let _ = write!(out, "</tr><tr><td>{}</td>", escape(&row.label()));
            for cell in row.cells() {
                let _ = write!(out, "<td>{cell}</td>");
            }
        }
        out += "</tr></table>\n";

        for sentence in self.conclusions() {
            let _ = writeln!(out, "<p>{}</p>", escape(&sentence));
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::Tradeoff;
    use crate::check::Verdict;
    use crate::check::lookups::tests::two_nodes;
    use crate::judge::{ENOUGH, figures};
    use crate::report::tests::{coordination_result, result};
    use crate::run::RunResult;

    /// Returns the runs of a target, given its failed calls per thousand and its time with two
    /// primaries.
    fn runs(target: &str, failed: u64, two_primaries_s: f64) -> [RunResult; 2] {
        let mut registry = result(target, failed, &[]);
        registry.measures.as_mut().unwrap().failed_all = failed;
        [registry, coordination_result(target, two_primaries_s)]
    }

    #[test]
    fn the_conclusion_follows_from_the_figures() {
        for (cp, ap, expected) in [
            (
                (90, 0.0),
                (10, 8.0),
                "more failed calls. In return, it had no time with two primaries.",
            ),
            (
                (10, 8.0),
                (90, 0.0),
                "more time with two primaries. In return, it had fewer failed calls.",
            ),
            ((10, 2.0), (10, 8.0), "less time with two primaries, and was no worse otherwise."),
            ((90, 0.0), (10, 0.0), "more failed calls, and was no better otherwise."),
            ((90, 0.0), (85, 0.2), "about the same results."),
        ] {
            let results = [runs("cp", cp.0, cp.1), runs("ap", ap.0, ap.1)].concat();
            let expected = format!("Compared with ap, cp had {expected}");
            assert_eq!(Tradeoff::new(&results).conclusions(), [expected]);
        }
    }

    #[test]
    fn the_majority_rule_is_explained_only_where_it_was_needed() {
        let conclusions = |unguarded_s: f64| {
            let mut results = [coordination_result("cp", 0.0), coordination_result("ap", 0.0)];
            results[1].figures.insert(figures::UNGUARDED.into(), unguarded_s);
            Tradeoff::new(&results).conclusions()
        };

        assert_eq!(conclusions(0.0), ["Compared with ap, cp had about the same results."]);
        assert!(conclusions(9.0)[1].ends_with("would have had two primaries with ap."));
    }

    #[test]
    fn a_conclusion_about_lookups_over_http_names_the_setting_of_the_other_protocols() {
        for (target, is_named) in [("roost-strict", true), ("etcd", false)] {
            let mut results = [result(target, 0, &[]), result("ap", 0, &[])];
            for run in &mut results {
                run.measures.as_mut().unwrap().lookups = Some(two_nodes(&run.bands, 0));
            }

            let text = Tradeoff::new(&results).conclusions().concat();
            assert_eq!(text.contains("discovery.serve_stale"), is_named, "{text}");
        }
    }

    #[test]
    fn inconclusive_runs_have_no_figures_and_support_no_conclusion() {
        let mut results = [runs("cp", 90, 0.0), runs("ap", 10, 8.0)].concat();
        for run in &mut results[2..] {
            run.verdicts.insert(ENOUGH.into(), Verdict::Unknown("too little happened".into()));
        }

        let tradeoff = Tradeoff::new(&results);
        assert_eq!(tradeoff.conclusions(), ["cp and ap have no conclusive runs to compare."]);
        let text = tradeoff.to_text();
        let row = text.lines().find(|line| line.starts_with("Calls fail")).unwrap();
        assert!(row.ends_with("9.0   —"), "{text}");
    }
}
