//! Shows what each node's lookups returned: a table of counts, and a timeline with a row for each
//! node, both for a terminal and as a picture.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::escape;
use super::svg::{Figure, LEFT};
use crate::check::lookups::Freshness::{self, Current, MarkedStale, Refused, SilentlyStale};
use crate::check::lookups::{Lookups, ROUND_MS};
use crate::run::RunResult;
use crate::schedule::{End, Fault, Network};

pub(super) const DEFINITION: &str = "\
A lookup reads one node's list with the registry's default read. It is stale if it lacks a registration or a removal that
was acknowledged before it began, and silently stale if the response has no warning. It is refused if it gets an error, or
no response within a second. Every running node gets four lookups per second, and another one just after each change.
With a session timeout of 15 s or more, the periodic lookups are five to ten times further apart.";

const TITLE: &str = "What each node returns when a client looks up a service";
const BOLD: &str = "font-weight:600";
const BAR_HEIGHT: f64 = 26.0;
const LINE_HEIGHT: f64 = 22.0;
/// A generous estimate, for deciding whether a label fits.
const CHARACTER_WIDTH: f64 = 8.0;
/// The width of a timeline in a terminal. In a longer run, a column covers several seconds.
const COLUMNS_MAX: usize = 72;

/// How the result of a lookup is shown.
struct Look {
    name: &'static str,
    meaning: &'static str,
    colour: &'static str,
    symbol: char,
}

fn look(result: Option<Freshness>) -> Look {
    let (name, meaning, colour, symbol) = match result {
        Some(Current) => ("current", "the list has every acknowledged change", "#a9dcbd", '.'),
        Some(Refused) => ("refused", "an error or a timeout, instead of a list", "#b7c0cb", 'x'),
        Some(MarkedStale) => {
            ("marked as stale", "the list lacks a change, with a warning", "#ffe08a", 'm')
        }
        Some(SilentlyStale) => {
            ("silently stale", "the list lacks a change, with no warning", "#f4836c", 'S')
        }
        None => ("down", "the node is killed or paused", "#f1f3f5", '_'),
    };
    Look { name, meaning, colour, symbol }
}

/// The lookups of runs under the same schedule.
pub struct LookupReport<'a> {
    runs: Vec<(&'a RunResult, &'a Lookups)>,
}

impl<'a> LookupReport<'a> {
    /// Collects the lookups of `results`. Returns `None` if no run has any.
    pub fn new(results: impl IntoIterator<Item = &'a RunResult>) -> Option<LookupReport<'a>> {
        let measured = |run: &'a RunResult| Some((run, run.measures.as_ref()?.lookups.as_ref()?));
        let runs: Vec<_> = results.into_iter().filter_map(measured).collect();
        (!runs.is_empty()).then_some(LookupReport { runs })
    }

    /// Returns the results that the legend has to explain.
    fn shown(&self) -> BTreeSet<Option<Freshness>> {
        self.runs.iter().flat_map(|(_, it)| it.by_node.values().flatten().copied()).collect()
    }

    /// Returns the label and the cells of each row, starting with the header.
    fn table(&self) -> Vec<(&'static str, Vec<String>)> {
        let targets = self.runs.iter().map(|(run, _)| run.target.clone());
        let mut rows = vec![("Lookups", targets.collect())];
        let mut add = |label, cell: &dyn Fn(&Lookups) -> String| {
            rows.push((label, self.runs.iter().map(|(_, lookups)| cell(lookups)).collect()));
        };

        for freshness in [Current, MarkedStale, SilentlyStale, Refused] {
            add(look(Some(freshness)).name, &|it| it.periodic.get(freshness).to_string());
        }
        add("silently stale just after a change", &|it| {
            format!("{} of {}", it.after_change.get(SilentlyStale), it.after_change.total())
        });
        add("longest time to agree after a fault", &|it| match it.agreement_ms.quantile(1.0) {
            Some(ms) => format!("{:.1} s", ms / 1e3),
            None => "—".to_owned(),
        });
        rows
    }

    /// Renders the timeline and the counts for a terminal.
    pub fn to_text(&self) -> String {
        let mut text = format!("{TITLE}:\n");
        for (run, lookups) in &self.runs {
            text += &timeline_text(run, lookups);
        }
        text += "\n";
        for Look { symbol, name, meaning, .. } in self.shown().into_iter().map(look) {
            let _ = writeln!(text, "  {symbol} {name}: {meaning}");
        }

        let table = self.table();
        let label_width = table.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
        let width = table.iter().flat_map(|(_, cells)| cells).map(String::len).max().unwrap_or(0);
        for (label, cells) in table {
            let _ = write!(text, "\n{label:label_width$}");
            for cell in cells {
                let _ = write!(text, "  {cell:>width$}");
            }
        }
        text + "\n"
    }

    /// Renders the timeline and the counts as a section of a page.
    pub(super) fn to_html(&self) -> String {
        let mut out = format!("<h2>Lookups</h2>\n<p class=\"quiet\">{DEFINITION}</p>\n");
        out += &self.draw().finish(TITLE);

        out += "<table>";
        for (index, (label, cells)) in self.table().into_iter().enumerate() {
            let tag = if index == 0 { "th" } else { "td" };
            let _ = write!(out, "<tr><{tag}>{label}</{tag}>");
            for cell in cells {
                let _ = write!(out, "<{tag}>{}</{tag}>", escape(&cell));
            }
            out += "</tr>";
        }
        out + "</table>\n"
    }

    /// Returns the timeline as the contents of an SVG file.
    pub fn to_svg(&self) -> String {
        self.draw().finish_file(TITLE)
    }

    fn draw(&self) -> Figure {
        let mut figure = Figure::new(self.runs[0].0.frame.end_us as f64 / 1e6);
        figure.large_text((8.0, 26.0), "start", "font-size:19px;font-weight:600", TITLE);
        figure.height = 32.0;

        for (run, lookups) in &self.runs {
            draw_run(&mut figure, run, lookups);
        }
        figure.axis();

        for Look { name, meaning, colour, .. } in self.shown().into_iter().map(look) {
            figure.height += LINE_HEIGHT;
            let y = figure.height;
            figure.rect((LEFT, y - 13.0), (24.0, 16.0), colour, "");
            figure.large_text((LEFT + 32.0, y), "start", "", &format!("{name}: {meaning}"));
        }
        figure.height += 8.0;
        figure
    }
}

fn heading(run: &RunResult) -> String {
    let remark = if run.is_inconclusive() { " (inconclusive)" } else { "" };
    match run.needs_majority {
        Some(true) => format!("CP: {}{remark}", run.target),
        Some(false) => format!("AP: {}{remark}", run.target),
        None => format!("{}{remark}", run.target),
    }
}

/// Draws one run with characters. Each shows the most misleading result of its period.
fn timeline_text(run: &RunResult, lookups: &Lookups) -> String {
    let end_ms = run.frame.end_us / 1_000;
    let column_s = end_ms.div_ceil(COLUMNS_MAX as u64 * 1_000).max(1);
    let column_ms = column_s * 1_000;

    let mut faults = String::new();
    for at_ms in (0..end_ms).step_by(column_ms as usize) {
        // A short fault may cover the middle of no column, but it starts in one.
        let is_faulty = run.bands.iter().filter(|it| it.from_ms < it.until_ms).any(|it| {
            (it.from_ms..it.until_ms).contains(&(at_ms + column_ms / 2))
                || (at_ms..at_ms + column_ms).contains(&it.from_ms)
        });
        faults.push(if is_faulty { '=' } else { ' ' });
    }

    let mut text = format!("\n{}, {column_s} s per column\n", heading(run));
    let _ = writeln!(text, "  faults  {}", faults.trim_end());
    for (node, results) in &lookups.by_node {
        let columns = results.chunks((column_ms / ROUND_MS) as usize);
        let symbols = columns.map(|column| look(column.iter().copied().max().flatten()).symbol);
        let _ = writeln!(text, "  node {node}  {}", symbols.collect::<String>());
    }
    text
}

fn draw_run(figure: &mut Figure, run: &RunResult, lookups: &Lookups) {
    figure.height += 30.0;
    figure.large_text((8.0, figure.height), "start", BOLD, &heading(run));
    figure.height += 8.0;

    // Each fault is a bracket above the rows. Faults that overlap go on separate lines.
    let mut busy_until_ms: Vec<u64> = Vec::new();
    for band in &run.bands {
        let free = busy_until_ms.iter().position(|until_ms| *until_ms <= band.from_ms);
        let line = free.unwrap_or(busy_until_ms.len());
        busy_until_ms.resize(busy_until_ms.len().max(line + 1), 0);
        busy_until_ms[line] = band.until_ms;

        let y = figure.height + line as f64 * BAR_HEIGHT;
        let label = describe_fault(&band.fault, run.frame.nodes);
        let [from, until] = draw_bar(figure, [band.from_ms, band.until_ms], y, "#fff", &label);
        let bottom = y + BAR_HEIGHT - 2.0;
        figure.line(&[(from, bottom), (from, y), (until, y), (until, bottom)], "#1c2530");
    }
    figure.height += busy_until_ms.len() as f64 * BAR_HEIGHT;

    for (node, results) in &lookups.by_node {
        let y = figure.height;
        figure.large_text((LEFT - 10.0, y + 18.0), "end", "", &format!("node {node}"));

        let mut from_ms = 0;
        for unchanged in results.chunk_by(|a, b| a == b) {
            let until_ms = from_ms + unchanged.len() as u64 * ROUND_MS;
            let Look { name, colour, .. } = look(unchanged[0]);
            draw_bar(figure, [from_ms, until_ms], y, colour, name);
            from_ms = until_ms;
        }
        figure.height += BAR_HEIGHT + 3.0;
    }
}

/// Draws a bar with its `label`, if that fits. Returns the x coordinates of the bar's ends.
fn draw_bar(
    figure: &mut Figure,
    period_ms: [u64; 2],
    y: f64,
    colour: &str,
    label: &str,
) -> [f64; 2] {
    let [from, until] = period_ms.map(|ms| figure.x(ms as f64 / 1e3));
    figure.rect((from, y), (until - from, BAR_HEIGHT), colour, label);
    if label.len() as f64 * CHARACTER_WIDTH <= until - from {
        figure.large_text((from.midpoint(until), y + 18.0), "middle", "", label);
    }
    [from, until]
}

/// Describes a partition that isolates one node in plain words. Other faults keep their text form.
fn describe_fault(text: &str, nodes: u8) -> String {
    let Ok(fault @ Fault::Partition(_)) = text.parse() else { return text.to_owned() };
    let network = Network::with_faults([&fault], nodes);
    let is_isolated = |node: &u8| {
        (1..=nodes).all(|it| it == *node || !network.is_open(End::Node(*node), End::Node(it)))
    };

    match (1..=nodes).filter(is_isolated).collect::<Vec<_>>()[..] {
        [node] if nodes > 1 => format!("node {node} is cut off"),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{LookupReport, describe_fault};
    use crate::check::lookups::tests::two_nodes;
    use crate::report::tests::result;

    #[test]
    fn the_timeline_and_the_counts_follow_from_the_lookups() {
        let mut run = result("ap", 0, &[]);
        assert!(LookupReport::new([&run]).is_none());

        run.frame.end_us = 20_000_000;
        run.measures.as_mut().unwrap().lookups = Some(two_nodes(&run.bands, 0));
        let report = LookupReport::new([&run]).unwrap();

        let text = report.to_text();
        assert!(text.contains("faults    ====\n  node 1  ....xxxmSSSS........\n"), "{text}");
        assert!(report.to_html().contains("<td>silently stale</td><td>4</td>"));

        // Consecutive refusals form one bar.
        assert_eq!(report.to_svg().matches("<title>refused</title>").count(), 1);
    }

    #[test]
    fn a_fault_that_is_shorter_than_a_column_is_shown() {
        let mut run = result("ap", 0, &[]);
        run.bands[0].until_ms = run.bands[0].from_ms + 1;
        run.measures.as_mut().unwrap().lookups = Some(two_nodes(&run.bands, 0));

        let text = LookupReport::new([&run]).unwrap().to_text();
        assert!(text.contains("faults    =\n"), "{text}");
    }

    #[test]
    fn only_a_node_without_any_link_is_called_cut_off() {
        assert_eq!(describe_fault("partition n2 c2 | rest", 3), "node 2 is cut off");
        assert_eq!(describe_fault("partition n1 | n2", 3), "partition n1 | n2");
    }
}
