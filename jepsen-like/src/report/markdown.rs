//! Renders the results of a comparison as Markdown tables, for the manual.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::metrics::METRICS;
use super::results::Results;
use super::spread::{Rank, Spreads, caveats};

const INTRODUCTION: &str = "\
# Registries under faults

`roost-jepsen render` generates this page from a results file.

Each cell shows the median across seeds, followed by the range if the seeds differ. One system beats another if it has
at least three runs and all of them are better than all of the other's, by more than 0.25. A value is **bold** if the
system beats another and is beaten by none, and *italic* in the opposite case. A dash means that the scenario has nothing
to measure.

An error that outlasts its run counts only until the end of the run. If providers are missing or dead ones are listed at
the end, the lists never recovered. Before you quote a figure, read the [method and limits](PERFORMANCE.md#method-and-limits).
";

/// Renders a table with all metrics for each scenario, and one with the safety verdicts.
pub fn markdown(results: &Results) -> String {
    let systems = &results.header.systems;
    let head = |title: &str| {
        let names = row(title, systems.iter().map(|system| system.name.clone()));
        format!("{names}|{}\n", "---|".repeat(systems.len() + 1))
    };

    let mut page = INTRODUCTION.to_owned();
    for sentence in caveats(results) {
        let _ = writeln!(page, "\n{sentence}");
    }

    for scenario in results.scenarios() {
        let spreads = Spreads::new(results, scenario);
        let _ = writeln!(page, "\n## {scenario}\n\n{}\n", scenario.description());
        page += &head("Metric");

        for (index, metric) in METRICS.iter().enumerate() {
            let cell = |system| {
                let text = spreads.format_cell(index, system);
                match spreads.rank(index, system) {
                    Some(Rank::Best) => format!("**{text}**"),
                    Some(Rank::Worst) => format!("*{text}*"),
                    None => text,
                }
            };
            let name = format!("{}, {}", metric.name, metric.unit);
            page += &row(&name, (0..systems.len()).map(cell));
        }
    }

    page += "\n## Safety\n\nEach cell shows how many runs violated the property.\n\n";
    page += &head("Property");
    for promise in results.promises() {
        let cells = systems.iter().map(|system| results.format_violations(promise, &system.name));
        page += &row(promise, cells);
    }

    page += "\n## Systems\n\n| System | Version | Configuration |\n|---|---|---|\n";
    for system in systems {
        page += &row(&system.name, [system.version.clone(), system.settings.clone()].into_iter());
    }

    let seeds: BTreeSet<u64> = results.runs.iter().map(|run| run.seed).collect();
    let _ = writeln!(
        page,
        "\n{} The number of seeds was {}.\n\n```bash\n{}\n```",
        results.header.machine,
        seeds.len(),
        results.header.command
    );
    page
}

fn row(title: &str, cells: impl Iterator<Item = String>) -> String {
    format!("| {title} | {} |\n", cells.collect::<Vec<_>>().join(" | "))
}
