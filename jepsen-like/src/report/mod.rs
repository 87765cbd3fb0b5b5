//! Renders the results of runs as a single self-contained HTML page, with no scripts or external
//! resources. Every figure is an inline SVG.
//!
//! The page has these sections:
//!
//! 1. Conclusions, which `prose` generates purely from the measurements. If the coordination
//!    workload ran, a table of availability and consistency comes first (`tradeoff`).
//! 2. What each node's `lookups` returned, and a table of systems and measurements.
//! 3. A timeline for each run, with the faults as bands, the availability of each node, failed
//!    calls, and ghost and missing providers.
//! 4. What a consumer on each side of the faults saw.
//! 5. Latency distributions.
//! 6. The checkers' verdicts.
//! 7. A glossary.
//!
//! Colour is never the only cue: cells have tooltips, and the table has the numbers. The page is
//! deliberately not interactive, and shows nothing that does not follow from the run summary.
//!
//! A comparison over several seeds has its own page (`comparison`). Its `results` file is enough to
//! regenerate its tables (`markdown`) and its `chart`.

mod chart;
mod comparison;
mod lookups;
mod markdown;
mod metrics;
mod prose;
mod results;
mod sites;
mod spread;
mod svg;
mod table;
mod timeline;
mod tradeoff;
mod views;

pub use chart::chart;
pub use comparison::{Comparison, SystemInfo, comparison};
pub use lookups::LookupReport;
pub use markdown::markdown;
pub(crate) use prose::has_late_timers;
pub use prose::warnings;
pub use results::Results;
pub use sites::{describe_sites, sites_page};
pub use tradeoff::Tradeoff;

use std::fmt::Write;

use crate::check::Verdict;
use crate::run::RunResult;
use crate::workload::Workload;

/// The workloads that have metrics, by which CP and AP registries are compared.
pub const COMPARED_WORKLOADS: [Workload; 2] = [Workload::Registry, Workload::Coordination];

const STYLE: &str = "\
body{font:15px/1.5 system-ui,sans-serif;max-width:1060px;margin:2em auto;padding:0 1em;color:#1c2530;background:#fff}\
h1{font-size:1.7em;margin-bottom:.2em}h2{margin-top:2em;border-bottom:1px solid #d5dbe1;padding-bottom:.2em}\
h3{margin-bottom:.3em}p.lead{font-size:1.05em}ul.words li{margin:.35em 0}\
table{border-collapse:collapse;width:100%;font-variant-numeric:tabular-nums}\
th,td{text-align:right;padding:.3em .6em;border-bottom:1px solid #e3e8ec}\
th:first-child,td:first-child,.text th,.text td{text-align:left}td.worst{color:#b3261e;font-weight:600}td.best{color:#00695c;font-weight:600}\
.ok{color:#00695c}.bad{color:#b3261e;font-weight:600}.open{color:#8a5a00}\
pre{background:#f4f6f8;padding:.8em;overflow:auto;font-size:13px}svg{display:block;max-width:100%}\
svg text{font:12px system-ui,sans-serif;fill:#1c2530}.quiet{color:#5b6670;font-size:.92em}";

/// Escapes `text` for HTML.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Renders the report. Runs of the registry workload are compared side by side, while other runs
/// only show their verdicts.
pub fn html(results: &[RunResult]) -> String {
    let compared: Vec<&RunResult> =
        results.iter().filter(|result| result.measures.is_some()).collect();

    let mut page =
        String::from("<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">");
    page += "<meta name=\"viewport\" content=\"width=device-width\"><title>Registries under faults</title>";
    let _ = write!(page, "<style>{STYLE}</style></head>\n<body><h1>Registries under faults</h1>\n");

    if let Some(first) = results.first() {
        let frame = &first.frame;
        let _ = writeln!(
            page,
            "<p class=\"quiet\">Seed {}; {} nodes; {} s each; session timeout {} s; {} \
                 consumers. Every system got the same faults and the same workload.</p>",
            first.seed,
            frame.nodes,
            frame.end_us / 1_000_000,
            frame.timeout_us as f64 / 1e6,
            frame.consumers
        );
    }

    page += "<h2>Summary</h2>\n";
    if results.iter().any(|result| result.workload == Workload::Coordination) {
        page += &Tradeoff::new(results).to_html();
    }
    page += "<ul class=\"words\">";
    for sentence in prose::conclusions(results) {
        let _ = write!(page, "<li>{}</li>", escape(&sentence));
    }
    page += "</ul>\n";

    if let Some(lookups) = LookupReport::new(results) {
        page += &lookups.to_html();
    }
    if !compared.is_empty() {
        page += "<h2>Side by side</h2>\n";
        page += &table::table(&compared, results);
        page += "<h2>Over time</h2>\n<p class=\"quiet\">The bars at the top and the shaded areas \
             mark the faults, which are listed under each figure. Each cell is one second: green \
             if all requests got a response, amber if some did, red if none did, and grey if \
             none were sent. The next row shows failed calls: pale for first attempts, dark for \
             calls that also failed after retries. The remaining rows show each consumer's \
             ghosts (purple) and missing providers (orange).</p>\n";
        for result in &compared {
            page += &timeline::timeline(result);
        }
        page += &views::section(&compared);
        page += "<h2>Latencies</h2>\n";
        page += &timeline::distributions(&compared);
    }

    page += "<h2>Checker verdicts</h2>\n";
    page += &verdict_table(results);
    page.extend(results.iter().filter_map(visualization_link));
    page += GLOSSARY;
    page += "</body></html>\n";
    page
}

fn visualization_link(result: &RunResult) -> Option<String> {
    let file = escape(result.visualization.as_ref()?);
    let run = format!("{} · {}", escape(&result.target), result.workload.name());
    Some(format!("<p><a href=\"{file}\">Porcupine&#39;s visualization of {run}</a></p>\n"))
}

/// Returns the CSS class and the text that show `verdict`.
fn verdict_cell(verdict: &Verdict) -> (&'static str, String) {
    match verdict {
        Verdict::Ok => ("ok", "kept".to_owned()),
        Verdict::Violated(lines) => ("bad", format!("broken: {}", lines.join("; "))),
        Verdict::Unknown(reason) => ("open", format!("unknown: {reason}")),
    }
}

fn verdict_table(results: &[RunResult]) -> String {
    let mut out = String::from(
        "<table><tr><th>run</th><th>promise</th><th>verdict</th><th>requests answered / failed / unknown</th></tr>",
    );

    for result in results {
        let (answered, failed, unknown) = result.requests;
        for (name, verdict) in &result.verdicts {
            let (class, text) = verdict_cell(verdict);
            let is_promised = !result.unpromised.contains(name);
            let (class, promise) = if is_promised {
                (class, name.clone())
            } else {
                ("open", format!("{name} (not guaranteed)"))
            };
            let _ = write!(
                out,
                "<tr><td>{} · {}</td><td>{}</td><td class=\"{class}\">{}</td><td>{answered} / {failed} / {unknown}</td></tr>",
                escape(&result.target),
                result.workload.name(),
                escape(&promise),
                escape(&text),
            );
        }

        for (name, figure) in &result.figures {
            let _ = write!(
                out,
                "<tr><td>{} · {}</td><td>{}</td><td>{figure:.1}</td><td></td></tr>",
                escape(&result.target),
                result.workload.name(),
                escape(name),
            );
        }
    }

    out + "</table>\n"
}

const GLOSSARY: &str = "<h2>Definitions</h2><ul><li><b>Failed calls</b>: consumers call the providers in their \
     lists round-robin. <i>Failed first attempts</i> counts calls whose first attempt failed. \
     <i>Failed after retries</i> counts calls that also failed on two other \
     providers.</li><li><b>Missing</b>: a provider that serves and that the consumer can reach, \
     but that its list lacks. <b>Ghost</b>: a listed provider that does not serve. \
     <b>Unreachable</b>: a listed provider that serves, but that the consumer cannot reach. All \
     three are measured in provider-seconds per consumer, whatever the registry has \
     acknowledged.</li><li><b>Lost</b>: a provider that a consumer lacks at the end of the run, \
     although it is registered and its session has been valid for a whole \
     timeout.</li><li><b>Stale read</b>: a consumer&#39;s poll, which unlike a lookup accepts \
     stale data, that omitted a provider that had registered and \
     that the consumer could call, or included one that had \
     deregistered.</li><li><b>Converged</b>: the time from the end of the last fault until every \
     consumer has the correct list and keeps it.</li><li><b>Answered</b>: the share of requests \
     that got a response, which may be a refusal. Heartbeats are not writes.</li><li><b>With and \
     without a quorum</b>: once per second, a prober at each node registers a new instance, reads \
     the list and subscribes. These rows show the share that succeeded while links were cut or \
     nodes were down. A probe counts only if it started and ended within the fault, and its node \
     was running and reachable.</li><li><b>Linearizability violations</b>: what the two checkers found in the \
     system&#39;s register run: up to 20 findings per checker, plus one line for any others. \
     Systems that do not guarantee linearizability have no such run.</li><li><b>Primary</b>: \
     each of three shards has a replica in every zone. With a CP registry, the primary is the \
     replica that holds a lock. With an AP registry, it is the longest-registered replica, which \
     by the <i>majority rule</i> acts only while it sees more than half of all \
     replicas.</li><li><b>Changes</b>: an operator removes instances or sets their weight to 0. A \
     change <i>fails</i> if no node acknowledges it within 3 s, and is <i>lost</i> if a node lacks \
     it at the end although it was acknowledged. A list <i>goes back</i> if it lacks a change that \
     the consumer had already seen.</li></ul>\n";

#[cfg(test)]
pub(crate) mod tests;
