//! Draws what a consumer on each side of the faults saw.

use std::fmt::Write;

use super::escape;
use super::svg::{Figure, LEFT};
use super::timeline::{draw_faults, draw_strip};
use crate::check::registry::CURVE_STEP_US;
use crate::check::views::ConsumerView;
use crate::run::RunResult;
use crate::schedule::Scenario;

const PLOT_HEIGHT: f64 = 64.0;
/// The layers of a plot from the bottom up, in the order of [`ConsumerView::samples`].
const LAYERS: [(&str, &str); 3] =
    [("listed and callable", "#9fd3b4"), ("wrongly listed", "#6a1b9a"), ("missing", "#e07b39")];

/// Renders the views of `results`, which ran under the same schedule.
pub(super) fn section(results: &[&RunResult]) -> String {
    let mut out = String::from("<h2>What the consumers saw</h2>\n");
    if let Some(RunResult { frame, seed, bands, .. }) = results.first()
        && frame.scenario != Scenario::Random
        // A schedule file can add faults to the providers of these scenarios.
        && (!matches!(frame.scenario, Scenario::NoFaults | Scenario::OneCrash) || bands.is_empty())
    {
        let story = frame.scenario.description();
        let _ = writeln!(out, "<p>{story} This is <b>{}</b> with seed {seed}.</p>", frame.scenario);
    }

    out += "<p class=\"quiet\">Each plot stacks the instances as one consumer saw them: ";
    for (name, colour) in LAYERS {
        let _ = write!(out, "<span style=\"color:{colour}\">■</span> {name} &nbsp; ");
    }
    out += "<br>A wrongly listed instance is dead or unreachable, so a call to it fails. A missing \
            instance could serve this consumer, but gets no calls from it. The row below each plot \
            is green if all calls succeeded after retries, amber if some did, and red if none \
            did.</p>\n";

    // All plots have the same scale, so that they can be compared.
    let views = results.iter().flat_map(|result| &result.measures).flat_map(|it| &it.views);
    let totals = views.flat_map(|view| &view.samples).map(|sample| sample.iter().sum::<u32>());
    let top = totals.max().unwrap_or(0).max(1);

    for result in results {
        let Some(measures) = &result.measures else { continue };
        let seconds = result.frame.end_us as f64 / 1e6;
        let mut figure = Figure::new(seconds);
        draw_faults(&mut figure, result);

        for view in &measures.views {
            draw_view(&mut figure, view, top);
            draw_strip(&mut figure, seconds, "successful calls", &view.calls);
            figure.height += 8.0;
        }
        figure.axis();

        let _ = writeln!(out, "<h3>{}</h3>", escape(&result.target));
        out += &figure.finish(&format!("What the consumers of {} saw", result.target));
    }
    out
}

fn draw_view(figure: &mut Figure, view: &ConsumerView, top: u32) {
    let situation = match view.cut_off_ms {
        0 => "could always reach a majority of the nodes".to_owned(),
        ms => format!("could not reach a majority of the nodes for {:.0} s", ms as f64 / 1e3),
    };
    let heading = format!("A consumer in zone {}, which {situation}", view.site);
    figure.text((LEFT, figure.height + 12.0), "start", &heading);
    figure.height += 18.0;

    let base = figure.height + PLOT_HEIGHT;
    figure.text((LEFT - 8.0, figure.height + 10.0), "end", &format!("{top} instances"));
    figure.text((LEFT - 8.0, base), "end", "0");

    let step = CURVE_STEP_US as f64 / 1e6;
    let mut second = 0.0;
    for unchanged in view.samples.chunk_by(|a, b| a == b) {
        let until = second + unchanged.len() as f64 * step;
        let from_x = figure.x(second);
        let width = figure.x(until) - from_x;

        let mut y = base;
        for (count, (name, colour)) in unchanged[0].into_iter().zip(LAYERS) {
            let height = PLOT_HEIGHT * f64::from(count) / f64::from(top);
            y -= height;
            if count > 0 {
                let title = format!("{second} s to {until} s: {count} {name}");
                figure.rect((from_x, y), (width, height), colour, &title);
            }
        }
        second = until;
    }
    figure.height = base + 3.0;
}
