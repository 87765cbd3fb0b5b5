//! Metric descriptions for Prometheus and the manual. The code that reports a metric supplies only
//! its name and value.

macro_rules! texts {
    ($($folder:ident $page:literal)+) => {
        [include_str!("metrics.txt"), $(include_str!(concat!(stringify!($folder), "/metrics.txt"))),+]
    };
}

/// The contents of all `metrics.txt` files: the node's own, and one per third-party protocol. Each
/// line holds a metric name, a tab and a description.
const ALL: &[&str] = &with_interfaces!(texts);

/// Returns the name and description of every metric, across all protocols.
pub fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    ALL.iter().flat_map(|text| text.lines()).filter_map(|line| line.split_once('\t'))
}

/// Returns the description of a metric, or an empty string if it has none. A test checks that every
/// metric is described.
pub fn description(name: &str) -> &'static str {
    all().find(|(known, _)| *known == name).map_or("", |(_, text)| text)
}
