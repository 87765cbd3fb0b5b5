//! SVG drawing primitives for the report's figures.

use std::fmt::Write;

use super::escape;

/// The width of every figure, in pixels.
pub(super) const WIDTH: f64 = 1_000.0;
/// The left edge of the plot area, in pixels. Labels go to its left.
pub(super) const LEFT: f64 = 150.0;
/// The right edge of the plot area, in pixels.
pub(super) const RIGHT: f64 = 985.0;

/// A figure that grows downwards as rows are added.
pub(super) struct Figure {
    /// The elements that are drawn behind `body`.
    background: String,
    body: String,
    pub(super) height: f64,
    seconds: f64,
}

impl Figure {
    /// Creates an empty figure whose x axis spans `seconds`.
    pub(super) fn new(seconds: f64) -> Figure {
        Figure {
            background: String::new(),
            body: String::new(),
            height: 0.0,
            seconds: seconds.max(1.0),
        }
    }

    /// Returns the x coordinate of `second`.
    pub(super) fn x(&self, second: f64) -> f64 {
        LEFT + (RIGHT - LEFT) * (second / self.seconds).clamp(0.0, 1.0)
    }

    pub(super) fn rect(&mut self, (x, y): (f64, f64), (w, h): (f64, f64), fill: &str, title: &str) {
        let title = match title {
            "" => String::new(),
            text => format!("<title>{}</title>", escape(text)),
        };
        let _ = write!(
            self.body,
            "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{w:.1}\" height=\"{h:.1}\" fill=\"{fill}\">{title}</rect>"
        );
    }

    /// Draws a translucent rectangle in the background.
    pub(super) fn shade(&mut self, (x, y): (f64, f64), (w, h): (f64, f64), fill: &str) {
        let _ = write!(
            self.background,
            "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{w:.1}\" height=\"{h:.1}\" fill=\"{fill}\" fill-opacity=\"0.16\"/>"
        );
    }

    pub(super) fn text(&mut self, (x, y): (f64, f64), anchor: &str, text: &str) {
        let text = escape(text);
        let _ = write!(
            self.body,
            "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>"
        );
    }

    pub(super) fn heading(&mut self, (x, y): (f64, f64), text: &str) {
        let text = escape(text);
        let _ = write!(
            self.body,
            "<text x=\"{x:.1}\" y=\"{y:.1}\" style=\"font-weight:600\">{text}</text>"
        );
    }

    /// Draws text that stays legible when a page scales the figure down.
    pub(super) fn large_text(&mut self, (x, y): (f64, f64), anchor: &str, style: &str, text: &str) {
        let text = escape(text);
        let _ = write!(
            self.body,
            "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" style=\"font-size:15px;{style}\">{text}</text>"
        );
    }

    pub(super) fn line(&mut self, points: &[(f64, f64)], stroke: &str) {
        let points: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        let _ = write!(
            self.body,
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{stroke}\" stroke-width=\"1.6\"/>",
            points.join(" ")
        );
    }

    pub(super) fn circle(&mut self, (x, y): (f64, f64), fill: &str, title: &str) {
        let title = escape(title);
        let _ = write!(
            self.body,
            "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\" fill=\"{fill}\"><title>{title}</title></circle>"
        );
    }

    /// Draws the time axis at the bottom.
    pub(super) fn axis(&mut self) {
        let y = self.height + 14.0;
        let step = match self.seconds {
            total if total <= 20.0 => 2.0,
            total if total <= 70.0 => 5.0,
            _ => 30.0,
        };

        let mut second = 0.0;
        while second <= self.seconds {
            let x = self.x(second);
            self.line(&[(x, self.height), (x, self.height + 4.0)], "#9aa5b1");
            self.text((x, y), "middle", &format!("{second} s"));
            second += step;
        }
        self.height += 22.0;
    }

    /// Returns the figure as an SVG file, which has its own style and background.
    pub(super) fn finish_file(mut self, label: &str) -> String {
        let style = "<style>text{font:12px system-ui,sans-serif;fill:#1c2530}</style>\
                     <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>";
        self.background.insert_str(0, style);
        self.finish(label).replacen("<svg ", "<svg xmlns=\"http://www.w3.org/2000/svg\" ", 1)
    }

    /// Returns the finished `<svg>` element.
    pub(super) fn finish(self, label: &str) -> String {
        let height = self.height + 4.0;
        let label = escape(label);
        format!(
            "<svg viewBox=\"0 0 {WIDTH} {height:.0}\" width=\"{WIDTH}\" role=\"img\" aria-label=\"{label}\">{}{}</svg>\n",
            self.background, self.body
        )
    }
}
