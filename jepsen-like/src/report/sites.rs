//! Renders the runs with two linked sites: what the link adds to a CP cluster, and its price.

use std::fmt::Write;

use super::{STYLE, escape, verdict_cell, verdict_table};
use crate::run::RunResult;
use crate::sites::SitesResult;

const INTRODUCTION: &str = "<h2>Two linked sites: CP within, AP between</h2>\n<p>Two roost clusters \
    of three nodes are linked over a round trip of 60 ms. Each keeps replacing the instances of a \
    service that the other one reads. First, applications hang, one site is evacuated, and only \
    the link is cut. Then each site runs a workload \
    under its own faults, while the link is cut, delayed and throttled. The clients differ from \
    those of the other runs, so the figures are not directly comparable.</p>\n";

/// Renders a page with only the runs of two sites.
pub fn sites_page(results: &[SitesResult]) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>Two sites under \
         faults</title><style>{STYLE}</style></head>\n<body>{}</body></html>\n",
        section(results)
    )
}

/// Renders the runs as a section of a page. Returns nothing if there are none.
pub(super) fn section(results: &[SitesResult]) -> String {
    if results.is_empty() {
        return String::new();
    }

    let mut out = String::from(INTRODUCTION);
    for result in results {
        if let Some(RunResult { workload, seed, .. }) = result.within.first() {
            let _ = writeln!(out, "<h3>Workload {}, seed {seed}</h3>", workload.name());
        }

        out += "<ul class=\"words\">";
        for sentence in describe_sites(result) {
            let _ = write!(out, "<li>{}</li>", escape(&sentence));
        }

        out += "</ul>\n<table><tr><th>across the sites</th><th>verdict</th></tr>";
        for (name, verdict) in &result.verdicts {
            let (class, text) = verdict_cell(verdict);
            let [name, text] = [name, &text].map(|text| escape(text));
            let _ = write!(out, "<tr><td>{name}</td><td class=\"{class}\">{text}</td></tr>");
        }

        out += "</table>\n<details><summary>Verdicts within each site</summary>";
        out += &verdict_table(&result.within);
        out += "</details>\n";
    }
    out
}

/// Returns the conclusions from a run with two sites, as sentences.
pub fn describe_sites(result: &SitesResult) -> Vec<String> {
    let measures = &result.measures;
    let seconds = |ms: u64| format!("{:.1} s", ms as f64 / 1e3);

    let availability = format!(
        "While only the link was cut, for {}, the sites accepted {} of {} writes at the first \
         attempt.",
        seconds(measures.cut_ms),
        measures.writes_at_once,
        measures.writes
    );
    let price = format!(
        "The price: an instance that dies during a cut stays listed in the other site. Here, one \
         was still listed {} after its own site had removed it.",
        seconds(measures.ghost_ms)
    );
    let convergence = match measures.converged_ms {
        Some(ms) => format!("The lists agreed at most {} after the link had healed.", seconds(ms)),
        None => "The lists did not agree after the link had healed.".to_owned(),
    };
    let within = if result.within.iter().all(RunResult::is_success) {
        "Within each site, every guarantee held."
    } else {
        "Within a site, a guarantee was broken or could not be checked."
    };

    vec![availability, price, convergence, within.to_owned()]
}
