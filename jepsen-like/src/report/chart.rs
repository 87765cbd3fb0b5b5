//! Draws the main results of a comparison: a row of bar charts for each scenario.

use std::collections::BTreeSet;

use super::metrics::{Aspect, METRICS, Metric, summary_metrics};
use super::results::Results;
use super::spread::Spreads;
use super::svg::{Figure, LEFT, RIGHT};
use crate::check::registry::Distribution;
use crate::schedule::Scenario;
use crate::workload::Workload;

const BAR_HEIGHT: f64 = 11.0;
const ROW_HEIGHT: f64 = 15.0;
/// The space to the right of the longest bar, for its value.
const LABEL_WIDTH: f64 = 46.0;
const CP_COLOUR: &str = "#6f8fe0";
const AP_COLOUR: &str = "#eba25a";
const LEGEND: [&str; 2] = [
    "Bars and numbers show the median across seeds, and lines show the range.",
    "Blue systems are CP, and orange ones are AP. A dash means that there was nothing to measure.",
];

/// Returns the chart as the contents of an SVG file.
pub fn chart(results: &Results) -> String {
    draw(results).finish_file("CP and AP registries under the same faults")
}

/// A metric, by its index in [`METRICS`], with the heading of its column.
struct Column {
    metric: usize,
    heading: &'static str,
    /// The title that the column shares with its neighbours.
    title: Option<&'static str>,
}

/// Draws the lookups, and then availability beside consistency, for the scenarios that ran the
/// coordination workload. If none did, the second part has the main metrics of the registry
/// workload.
pub(super) fn draw(results: &Results) -> Figure {
    let has_both_sides = results.runs().any(|run| run.workload == Workload::Coordination);
    let workload = if has_both_sides { Workload::Coordination } else { Workload::Registry };
    let mut scenarios = results.scenarios();
    scenarios.retain(|scenario| results.workloads(*scenario).contains(&workload));

    let mut figure = Figure::new(1.0);
    if results.has_lookups() {
        let mut with_baseline = results.scenarios();
        with_baseline.retain(|it| scenarios.contains(it) || *it == Scenario::NoFaults);
        draw_panel(&mut figure, results, &registry_columns(true), &with_baseline);
        figure.height += 2.0 * ROW_HEIGHT;
    }

    let columns = if has_both_sides { summary_columns(results) } else { registry_columns(false) };
    draw_panel(&mut figure, results, &columns, &scenarios);

    for line in LEGEND {
        figure.height += ROW_HEIGHT;
        figure.text((LEFT, figure.height), "start", line);
    }
    figure.height += 6.0;
    figure
}

fn draw_panel(
    figure: &mut Figure,
    results: &Results,
    columns: &[Column],
    scenarios: &BTreeSet<Scenario>,
) {
    let column_width = (RIGHT - LEFT) / columns.len() as f64;
    draw_headings(figure, columns, column_width);

    // A column has the same scale in all scenarios.
    let counted =
        results.runs().filter(|run| !run.is_inconclusive && scenarios.contains(&run.scenario));
    let top =
        |metric: usize| counted.clone().filter_map(|run| run.values[metric]).fold(1.0, f64::max);

    for &scenario in scenarios {
        figure.line(&[(8.0, figure.height), (RIGHT, figure.height)], "#d5dbe1");
        figure.heading((8.0, figure.height + 16.0), scenario.name());
        figure.text((LEFT + 16.0, figure.height + 16.0), "start", scenario.description());
        figure.height += 24.0;

        for about in results.systems() {
            if !results.runs().any(|run| run.scenario == scenario && run.target == about.name) {
                continue;
            }

            figure.text((LEFT - 8.0, figure.height + BAR_HEIGHT - 1.0), "end", &about.name);
            let colour = if about.needs_majority { CP_COLOUR } else { AP_COLOUR };

            for (index, &Column { metric, .. }) in columns.iter().enumerate() {
                let x = LEFT + index as f64 * column_width;
                let spreads = Spreads::new(results, scenario, METRICS[metric].workload());
                let Some(system) = spreads.systems.iter().position(|it| it.name == about.name)
                else {
                    draw_dash(figure, x);
                    continue;
                };

                let scale = (column_width - LABEL_WIDTH) / top(metric);
                let title = format!("{}: {}", about.name, spreads.format_cell(metric, system));
                Bar { x, scale, colour, title }.draw(figure, spreads.get(metric, system));
            }
            figure.height += ROW_HEIGHT;
        }
        figure.height += 6.0;
    }
}

/// Returns the columns of the registry workload: either those about lookups, or the others.
fn registry_columns(of_lookups: bool) -> Vec<Column> {
    let title = of_lookups.then_some("Lookups: does a node's list have every acknowledged change?");
    let metrics = METRICS.iter().enumerate().filter(|(_, it)| it.is_about_lookups() == of_lookups);
    metrics
        .filter_map(|(metric, it)| Some(Column { metric, heading: it.heading?, title }))
        .collect()
}

fn summary_columns(results: &Results) -> Vec<Column> {
    let title = |aspect| match aspect {
        Aspect::Availability => "Availability: does the service keep working?",
        Aspect::Consistency => "Consistency: does everyone get the same answer?",
    };

    let has_run = |workload| results.runs().any(|run| run.workload == workload);
    summary_metrics()
        .filter(|(_, metric, _)| has_run(metric.workload()) && !metric.is_about_lookups())
        .map(|(metric, _, it)| Column {
            metric,
            heading: it.heading,
            title: Some(title(it.aspect)),
        })
        .collect()
}

fn draw_headings(figure: &mut Figure, columns: &[Column], column_width: f64) {
    let top = figure.height;
    let mut x = LEFT;
    for group in columns.chunk_by(|a, b| a.title == b.title) {
        let Some(title) = group[0].title else { continue };
        let end = x + group.len() as f64 * column_width;
        figure.heading((x, top + 16.0), title);
        figure.line(&[(x, top + 22.0), (end - 16.0, top + 22.0)], "#5b6670");
        figure.height = top + 22.0;
        x = end;
    }

    let heading_lines = columns.iter().map(|it| it.heading.lines().count()).max().unwrap_or(1);
    let heading_height = heading_lines as f64 * ROW_HEIGHT;
    for (index, column) in columns.iter().enumerate() {
        let (x, y) = (LEFT + index as f64 * column_width, figure.height);
        let Metric { unit, is_higher_better, .. } = METRICS[column.metric];
        let direction = if is_higher_better { "more is better" } else { "less is better" };
        for (number, line) in column.heading.lines().enumerate() {
            figure.heading((x, y + 18.0 + number as f64 * ROW_HEIGHT), line);
        }
        figure.text((x, y + heading_height + 18.0), "start", unit);
        figure.text((x, y + heading_height + 33.0), "start", direction);
    }
    figure.height += heading_height + 39.0;
}

fn draw_dash(figure: &mut Figure, x: f64) {
    figure.text((x, figure.height + BAR_HEIGHT - 1.0), "start", "—");
}

struct Bar {
    x: f64,
    /// Pixels per unit.
    scale: f64,
    colour: &'static str,
    title: String,
}

impl Bar {
    fn draw(&self, figure: &mut Figure, values: &Distribution) {
        let y = figure.height;
        let text_y = y + BAR_HEIGHT - 1.0;
        let (Some(low), Some(median), Some(high)) =
            (values.quantile(0.0), values.median(), values.quantile(1.0))
        else {
            return draw_dash(figure, self.x);
        };

        let x_of = |value: f64| self.x + value * self.scale;
        let middle = y + BAR_HEIGHT / 2.0;
        let width = (median * self.scale).max(1.0);
        figure.rect((self.x, y), (width, BAR_HEIGHT), self.colour, &self.title);
        figure.line(&[(x_of(low), middle), (x_of(high), middle)], "#1c2530");
        figure.text((x_of(high) + 5.0, text_y), "start", &format!("{median:.1}"));
    }
}
