//! Renders a comparison over several seeds, with everything that a reader needs to verify and
//! reproduce it.
//!
//! The conclusions are computed from the runs (`spread`). Only the question, the method and the
//! limitations are written by hand.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use super::results::Results;
use super::spread::{Rank, Spreads, caveats};
use super::{LookupReport, STYLE, chart, escape, sites, views};
use crate::run::RunResult;
use crate::sites::SitesResult;
use crate::workload::Workload;

/// The metadata of a comparison: everything other than the results.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// The command that reproduces the comparison.
    pub command: String,
    /// A description of the machine that it ran on.
    pub machine: String,
    /// The systems that were compared.
    pub systems: Vec<SystemInfo>,
    /// The workloads that each system ran. If this is empty, they ran the registry workload.
    #[serde(default)]
    pub workloads: Vec<Workload>,
    /// The schedule of each scenario and seed, in text form.
    pub schedules: Vec<String>,
    /// Whether the faults came from a file, so that no named scenario describes them.
    #[serde(default)]
    pub has_schedule_file: bool,
    /// The runs that failed, with the reasons.
    pub failed: Vec<String>,
    /// The runs that were repeated because the suite's timers were late. They do not count.
    #[serde(default)]
    pub repeated: Vec<RunResult>,
    /// The runs with two linked sites, which are stored in a file of their own.
    #[serde(skip)]
    pub sites: Vec<SitesResult>,
}

/// The description of a system in a comparison.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SystemInfo {
    /// The target name, as used in the results.
    pub name: String,
    /// The system's version.
    pub version: String,
    /// How the system was configured.
    pub settings: String,
    /// What a consumer does to keep its list from going back. Older results lack this.
    #[serde(default)]
    pub consumer: String,
    /// Whether the system needs a quorum to accept writes.
    pub needs_majority: bool,
}

const QUESTION: &str = "<p class=\"lead\">How does the choice between a consistent (CP) and an available (AP) \
     registry affect the callers of a service when nodes crash or hang, networks partition and \
     clocks jump?</p>\n";

/// Explains the column of the consumers' rules in the table of systems.
pub(super) const CONSUMERS: &str = "The last column says how a consumer keeps its list from going back in the coordination \
     workload. The registry workload has the same consumer for all systems without Eureka's API: it follows one node at a time, and compares \
     versions only within that node.";

const METHOD: &str = "<h2>Method</h2>\n<ul><li>Every run starts a new cluster of real processes. For each seed, \
     all systems get the same faults, providers and consumers at the same \
     times.</li><li>Providers register, send heartbeats, and then deregister, crash or hang. \
     Consumers subscribe to the provider list and also poll it every second. They call the \
     providers round-robin, and retry a failed call on up to two other providers. All clients \
     fail over to another node if theirs does not respond within a second.</li><li>The suite \
     runs the providers itself, so it knows which of them serve. An instance is <i>missing</i> \
     if it serves, the consumer can reach it, and the consumer&#39;s list lacks it. It is \
     <i>wrongly listed</i> if it is listed, but does not serve or cannot be reached. What the \
     registry has acknowledged plays no part.</li><li>Once per second, a prober at each node \
     registers a new instance, reads the list and subscribes. A probe counts as with or without a \
     quorum only if it started and ended within the same fault.</li><li>In the coordination \
     workload, shards choose their primaries through the registry, and an operator takes instances \
     out of service. jepsen-like/WORKLOADS.md describes how CP and AP clients do \
     that.</li><li>Each figure is the median across seeds, with the \
     minimum and maximum. Two systems are considered different if these ranges are more than \
     0.25 apart.</li><li>A run counts only if it had enough activity and its faults had an \
     observable effect. If a run fails, for example because a cluster does not start, or if the \
     suite&#39;s own timers were late, the suite repeats it up to twice. It never repeats a run \
     that violated a guarantee.</li></ul>\n";

const LIMITATIONS: &str = "<h2>Limitations</h2>\n<ul><li>The authors of roost wrote this suite and its clients. The \
     clients speak each registry's public protocol, but are not the official ones, which may \
     cache, retry and balance load differently.</li><li>r-nacos is a separate, Nacos-compatible \
     implementation. Its results may not apply to Nacos itself.</li><li>All nodes and clients \
     share one machine. Network faults are injected by proxies, so a partitioned link stalls \
     traffic but does not drop it. The proxies may also delay ZooKeeper's elections.</li>\
     <li>Clients request the same session timeout from every \
     system. r-nacos does not let clients choose one: it removes an instance when its connection \
     closes, or after the timeout in its configuration.</li><li>Faults are much more frequent \
     than in production, and a few seeds are not proof. The ranges are not confidence \
     intervals.</li></ul>\n";

/// Renders the comparison page from the results of all its runs.
pub fn comparison(about: &Comparison, results: &[RunResult]) -> String {
    let summary = Results::new(about, results);
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta \
             name=\"viewport\" content=\"width=device-width\"><title>CP versus \
             AP</title><style>{STYLE}</style></head>\n<body><h1>Service registries under faults: \
             CP versus AP</h1>\n{QUESTION}"
    );

    page += &bullet_list(&caveats(&summary));
    page += "<h2>Results</h2>\n";
    page += &chart::draw(&summary).finish("The main results");
    page += &consumer_views(results);

    for scenario in summary.scenarios() {
        let _ = writeln!(page, "<h2>{scenario}</h2>\n<p>{}</p>", scenario.description());
        for workload in summary.workloads(scenario) {
            let spreads = Spreads::new(&summary, scenario, workload);
            page += &summary_table(&spreads);
            page += "<h3>Conclusions</h3>\n";
            page += &bullet_list(&spreads.conclusions());
        }
    }

    page += "<h2>Safety</h2>\n<p>Each cell shows how many runs violated the property.</p>\n";
    page += &safety_table(&summary);
    page += &sites::section(&about.sites);

    page += "<h2>Systems</h2>\n<table class=\"text\"><tr><th>system</th><th>version</th><th>writes need</th><th>configuration</th><th>consumer</th></tr>";
    for SystemInfo { name, version, settings, consumer, needs_majority } in &about.systems {
        let needs = if *needs_majority { "a quorum (CP)" } else { "one node (AP)" };
        let [name, version, settings, consumer] =
            [name, version, settings, consumer].map(|text| escape(text));
        let _ = write!(
            page,
            "<tr><td>{name}</td><td>{version}</td><td>{needs}</td><td>{settings}</td>\
             <td>{consumer}</td></tr>"
        );
    }
    let _ = writeln!(page, "</table>\n<p>{CONSUMERS}</p>");

    page += METHOD;
    if let Some(RunResult { frame, .. }) = results.first() {
        let _ = writeln!(
            page,
            "<p>{} nodes, {} consumers, a session timeout of {} s. {}</p>",
            frame.nodes,
            frame.consumers,
            frame.timeout_us as f64 / 1e6,
            escape(&about.machine),
        );
    }

    page += LIMITATIONS;
    page += "<h2>Reproduce these results</h2>\n";
    let _ = writeln!(page, "<pre>{}</pre>", escape(&about.command));
    page += "<p>The directory that contains this page also has every request and response. The fault \
         schedules were:</p>\n";
    let _ = writeln!(page, "<pre>{}</pre>", escape(&about.schedules.join("\n")));
    page += "<h2>All runs</h2>\n";
    for scenario in summary.scenarios() {
        let _ = writeln!(page, "<h3>{scenario}</h3>");
        for workload in summary.workloads(scenario) {
            page += &per_run_table(&Spreads::new(&summary, scenario, workload));
        }
    }
    page + "</body></html>\n"
}

fn bullet_list(sentences: &[String]) -> String {
    let mut out = String::from("<ul class=\"words\">");
    for sentence in sentences {
        let _ = write!(out, "<li>{}</li>", escape(sentence));
    }
    out + "</ul>\n"
}

/// Shows the lookups and what the consumers saw, with the first seed of the first scenario.
fn consumer_views(results: &[RunResult]) -> String {
    let results = results.iter().filter(|run| run.workload == Workload::Registry);
    let key = |run: &RunResult| (run.frame.scenario, run.seed);
    let Some((scenario, seed)) = results.clone().map(key).min() else { return String::new() };
    let runs: Vec<&RunResult> = results.filter(|run| key(run) == (scenario, seed)).collect();
    let lookups = LookupReport::new(runs.iter().copied());
    lookups.map(|it| it.to_html()).unwrap_or_default() + &views::section(&runs)
}

fn table_head(systems: &[&SystemInfo]) -> String {
    let mut out = String::from("<table><tr><th></th>");
    for SystemInfo { name, .. } in systems {
        let _ = write!(out, "<th>{}</th>", escape(name));
    }
    out + "</tr>"
}

fn summary_table(spreads: &Spreads) -> String {
    let systems = &spreads.systems;
    let mut out = table_head(systems);

    for (index, metric) in spreads.metrics() {
        let _ = write!(out, "<tr><td>{}, {}</td>", metric.name, metric.unit);
        for system in 0..systems.len() {
            let class = match spreads.rank(index, system) {
                Some(Rank::Best) => " class=\"best\"",
                Some(Rank::Worst) => " class=\"worst\"",
                None => "",
            };
            let _ = write!(out, "<td{class}>{}</td>", spreads.format_cell(index, system));
        }
        out += "</tr>";
    }

    out + "</table>\n"
}

fn safety_table(results: &Results) -> String {
    let systems = &results.systems();
    let mut out = table_head(systems);

    for promise in results.promises() {
        let _ = write!(out, "<tr><td>{}</td>", escape(promise));
        for SystemInfo { name, .. } in systems {
            let _ = write!(out, "<td>{}</td>", results.format_violations(promise, name));
        }
        out += "</tr>";
    }

    out + "</table>\n"
}

fn per_run_table(spreads: &Spreads) -> String {
    let mut out = String::from(
        "<table class=\"text\"><tr><th></th><th>system</th><th>values, in order</th></tr>",
    );

    for (index, metric) in spreads.metrics() {
        for (system, SystemInfo { name, .. }) in spreads.systems.iter().enumerate() {
            let values = &spreads.get(index, system).values;
            let values: Vec<String> = values.iter().map(|value| format!("{value:.2}")).collect();
            let _ = write!(
                out,
                "<tr><td>{}, {}</td><td>{}</td><td>{}</td></tr>",
                metric.name,
                metric.unit,
                escape(name),
                values.join("; ")
            );
        }
    }

    out + "</table>\n"
}

#[cfg(test)]
mod tests {
    use super::{Comparison, comparison};
    use crate::check::registry::Distribution;
    use crate::report::tests::{result, system};
    use crate::run::RunResult;

    /// Returns a run in which crashed providers stayed listed for `seconds`.
    fn run(name: &str, seconds: f64) -> RunResult {
        let mut run = result(name, 10, &[]);
        let measures = run.measures.as_mut().unwrap();
        measures.callers.crashed_ms = Distribution::new(vec![seconds * 1e3]);
        run
    }

    fn page(results: &[RunResult]) -> String {
        let systems = vec![system("roost", true), system("rnacos", false)];
        let command = "roost-jepsen compare --publish".to_owned();
        comparison(&Comparison { command, systems, ..Comparison::default() }, results)
    }

    #[test]
    fn the_ranking_follows_from_the_runs() {
        let page_for = |roost: &[f64], rnacos: &[f64]| {
            let runs = |name, values: &[f64]| -> Vec<RunResult> {
                values.iter().map(|value| run(name, *value)).collect()
            };
            page(&[runs("roost", roost), runs("rnacos", rnacos)].concat())
        };

        let short = [0.1, 0.2, 0.3];
        let long = [7.0, 7.5, 8.0];
        let figures =
            "with rnacos (0.2 s, from 0.1 to 0.3), worst with roost (7.5 s, from 7.0 to 8.0).";
        let better = format!("A crashed provider stays listed: best {figures}");
        assert!(page_for(&long, &short).contains(&better), "{}", page_for(&long, &short));
        assert!(
            page_for(&short, &long).contains("A crashed provider stays listed: best with roost")
        );

        let kind = "Every AP registry was better than every CP registry on these metrics: “A crashed provider stays listed” and “The longest time that a dead provider stays listed”.";
        assert!(page_for(&long, &short).contains(kind) && !page_for(&short, &long).contains(kind));

        let equal = page_for(&[1.0, 2.0, 3.0], &[2.0, 3.0, 4.0]);
        assert!(equal.contains("on these metrics: “Calls fail after two retries”, “"), "{equal}");

        let few = page_for(&long, &short[..2]);
        assert!(few.contains("<li>Too few runs: a comparison needs 3 seeds.</li>"), "{few}");
    }

    #[test]
    fn the_page_stands_alone_and_has_every_part() {
        let page = page(&[run("roost", 7.0), run("rnacos", 0.1)]);
        for part in [
            "Conclusions",
            "Results",
            "What the consumers saw",
            "Safety",
            "Systems",
            "Method",
            "Limitations",
            "Reproduce these results",
            "All runs",
            "&lt;none&gt;",
        ] {
            assert!(page.contains(part), "{part} is missing");
        }

        for forbidden in ["http:", "https:", "<script", "src=", "NaN", "inf"] {
            assert!(!page.contains(forbidden), "the page contains {forbidden}");
        }
    }

    #[test]
    fn inconclusive_runs_are_left_out_and_listed() {
        let mut inconclusive = run("rnacos", 0.0);
        let unseen = crate::check::Verdict::Unknown("unseen".into());
        inconclusive.verdicts.insert(crate::judge::FAULTS_EFFECTIVE.into(), unseen);

        let page = page(&[run("roost", 7.0), run("rnacos", 9.0), inconclusive]);
        assert!(
            page.contains(
                "1 of 3 runs is inconclusive and is excluded: rnacos with seed 7 (random)."
            ),
            "{page}"
        );
        assert!(page.contains("<td>9.0</td>"), "{page}");
    }
}
