//! Renders the results of a comparison as Markdown tables, for the manual.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::comparison::{CONSUMERS, SystemInfo};
use super::lookups::DEFINITION;
use super::prose::{as_strs, english_list};
use super::results::{Batch, Results};
use super::spread::{Rank, Spreads, caveats};
use crate::workload::Workload;

const INTRODUCTION: &str = "\
# Registries under faults

`roost-jepsen render` generates this page from a results file. The `registry` workload measures how well consumers can
find and call providers. The `coordination` workload measures whether each shard of a service has one primary, and
whether an operator's changes last.

Each cell shows the median across seeds, followed by the range if the seeds differ. One system beats another if it has
at least three runs and all of them are better than all of the other's, by more than 0.25. A value is **bold** if the
system beats another and is beaten by none, and *italic* in the opposite case. A dash means that the scenario has nothing
to measure.

An error that outlasts its run counts only until the end of the run. If providers are missing or dead ones are listed at
the end, the lists never recovered. Before you quote a figure, read the [method and limits](../docs/PERFORMANCE.md#method-and-limits).
";

/// Renders a table with all metrics for each scenario and workload, and one with the safety
/// verdicts.
pub fn markdown(results: &Results) -> String {
    let mut page = INTRODUCTION.to_owned();
    if results.has_lookups() {
        let _ = writeln!(page, "\n{DEFINITION}");
    }
    for sentence in caveats(results) {
        let _ = writeln!(page, "\n{sentence}");
    }

    for scenario in results.scenarios() {
        let _ = writeln!(page, "\n## {scenario}\n\n{}", scenario.description());
        for workload in results.workloads(scenario) {
            page += "\n";
            page += &metric_table(workload, &Spreads::new(results, scenario, workload));
        }
    }

    let systems = results.systems();
    page += "\n## Safety\n\nEach cell shows how many runs violated the property.\n\n";
    page += &head("Property", &systems);
    for promise in results.promises() {
        let cells = systems.iter().map(|system| results.format_violations(promise, &system.name));
        page += &row(promise, cells);
    }

    page += "\n## Systems\n\n";
    page += &system_table(&systems);
    for batch in &results.batches {
        page += &describe_batch(batch);
    }
    page
}

fn system_table(systems: &[&SystemInfo]) -> String {
    // Older results do not describe their consumers.
    if systems.iter().all(|system| system.consumer.is_empty()) {
        let rows = systems.iter().map(|it| row(&it.name, [it.settings.clone()].into_iter()));
        return format!("| System | Configuration |\n|---|---|\n{}", rows.collect::<String>());
    }

    let mut table = String::from("| System | Configuration | Consumer |\n|---|---|---|\n");
    for SystemInfo { name, settings, consumer, .. } in systems {
        table += &row(name, [settings.clone(), consumer.clone()].into_iter());
    }
    format!("{table}\n{CONSUMERS}\n")
}

fn metric_table(workload: Workload, spreads: &Spreads) -> String {
    let mut table = head(&format!("`{}` workload", workload.name()), &spreads.systems);
    for (index, metric) in spreads.metrics() {
        let cell = |system| {
            let text = spreads.format_cell(index, system);
            match spreads.rank(index, system) {
                Some(Rank::Best) => format!("**{text}**"),
                Some(Rank::Worst) => format!("*{text}*"),
                None => text,
            }
        };
        let name = format!("{}, {}", metric.name, metric.unit);
        table += &row(&name, (0..spreads.systems.len()).map(cell));
    }
    table
}

/// Says which versions a command tested, and how to repeat it.
fn describe_batch(Batch { header, runs }: &Batch) -> String {
    let versions = header.systems.iter().map(|it| format!("{} {}", it.name, it.version));
    let versions: Vec<String> = versions.collect();
    let seeds: BTreeSet<u64> = runs.iter().map(|run| run.seed).collect();
    format!(
        "\nThe following command tested {}. {} The number of seeds was {}.\n\n```bash\n{}\n```\n",
        english_list(&as_strs(&versions)),
        header.machine,
        seeds.len(),
        header.command
    )
}

fn head(title: &str, systems: &[&SystemInfo]) -> String {
    let names = row(title, systems.iter().map(|system| system.name.clone()));
    format!("{names}|{}\n", "---|".repeat(systems.len() + 1))
}

fn row(title: &str, cells: impl Iterator<Item = String>) -> String {
    format!("| {title} | {} |\n", cells.collect::<Vec<_>>().join(" | "))
}
