//! The story of a run for people to read: its faults, its requests and the logs of its nodes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::{Debug, Write};
use std::sync::Once;

use roost::types::NodeId;
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

thread_local! {
    /// The simulated time in µs, and the node that is running.
    static POSITION: Cell<(u64, Option<NodeId>)> = const { Cell::new((0, None)) };
    static TIMELINE: RefCell<Option<Timeline>> = const { RefCell::new(None) };
}

#[derive(Default)]
pub(crate) struct Timeline {
    /// Every line, including the requests of clients.
    pub(crate) full: String,
    /// The faults, the violations, and what an operator would find in the logs.
    pub(crate) outline: Vec<String>,
    /// The log statements of any level that were reached, which measures the coverage of a search.
    pub(crate) log_statements: BTreeSet<&'static str>,
}

/// Starts recording what happens on this thread.
pub(crate) fn start() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let subscriber = tracing_subscriber::registry().with(NodeLogs);
        tracing::subscriber::set_global_default(subscriber).expect("no other test collects logs");
    });
    TIMELINE.set(Some(Timeline::default()));
}

pub(crate) fn finish() -> Timeline {
    TIMELINE.take().expect("the recording has been started")
}

pub(crate) fn set_position(now_us: u64, node: Option<NodeId>) {
    POSITION.set((now_us, node));
}

/// Formats a simulated time or duration.
pub(crate) fn seconds(us: u64) -> String {
    format!("{}.{:03} s", us / 1_000_000, us / 1_000 % 1_000)
}

/// Adds a line to the outline, and to the full timeline.
pub(crate) fn note(text: String) {
    add_line(&text, true);
}

/// Adds a line to the full timeline only.
pub(crate) fn detail(text: String) {
    add_line(&text, false);
}

fn add_line(text: &str, is_important: bool) {
    TIMELINE.with_borrow_mut(|timeline| {
        let Some(timeline) = timeline else { return };
        let line = format!("{:>10}  {text}\n", seconds(POSITION.get().0));
        timeline.full += &line;
        if is_important {
            timeline.outline.push(line);
        }
    });
}

/// Copies the log events of the nodes into the timeline.
struct NodeLogs;

impl<S: Subscriber> Layer<S> for NodeLogs {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        metadata.is_event() && metadata.target().starts_with("roost")
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let (_, Some(node)) = POSITION.get() else { return };
        let metadata = event.metadata();
        let is_recording = TIMELINE.with_borrow_mut(|timeline| {
            timeline.as_mut().map(|timeline| timeline.log_statements.insert(metadata.name()))
        });
        if is_recording.is_none() {
            return;
        }

        let mut text = format!("node {node}:");
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let _ = match field.name() {
                "message" => write!(text, " {value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
        });
        add_line(&text, *metadata.level() <= Level::INFO);
    }
}
