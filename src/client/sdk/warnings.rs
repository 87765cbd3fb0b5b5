//! Warnings about faults that the SDK rides out, and that an application would otherwise not see.

use std::io::{Write, stderr};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::model::WatchEvent;
use crate::client::{Error, StreamUpdate, Watch, is_slow_snapshot, stale_node_error};

/// How long a subscription may be stale without a warning. This is the default TTL of a provider.
const STALE_TIME_MAX: Duration = Duration::from_secs(15);

/// Where warnings go. The default is standard error.
#[derive(Clone)]
pub(super) struct WarningHandler(pub(super) Arc<dyn Fn(&str) + Send + Sync>);

roost_core::opaque!(WarningHandler);

impl Default for WarningHandler {
    fn default() -> WarningHandler {
        // `eprintln!` would panic, and so end a background task, if the terminal is gone.
        WarningHandler(Arc::new(|line| drop(writeln!(stderr(), "roost: {line}"))))
    }
}

impl WarningHandler {
    pub(super) fn warn(&self, line: &str) {
        // Hosts and error messages come from other programs.
        (self.0)(&line.replace(char::is_control, " "));
    }
}

/// Warns once if a subscription stays stale, and once more when it has recovered.
#[derive(Debug)]
pub(super) struct StaleWarning {
    handler: WarningHandler,
    subject: String,
    /// While the subscription is stale, this holds a task that ends with the warning.
    countdown: JoinSet<()>,
    has_warned_of_snapshot: bool,
}

impl StaleWarning {
    pub(super) fn new(handler: &WarningHandler) -> StaleWarning {
        StaleWarning {
            handler: handler.clone(),
            subject: String::new(),
            countdown: JoinSet::new(),
            has_warned_of_snapshot: false,
        }
    }

    /// Sets the services or paths that the warnings name.
    pub(super) fn set_subjects<'a>(&mut self, names: impl IntoIterator<Item = &'a String>) {
        self.subject = summarize(names);
    }

    pub(super) fn record_failure(&mut self, error: &Error) {
        // The warning below only names the first failure, and this one does not end by itself.
        if is_slow_snapshot(error) && !std::mem::replace(&mut self.has_warned_of_snapshot, true) {
            let subject = &self.subject;
            self.handler
                .warn(&format!("the subscription to {subject} cannot get its state: {error}"));
        }

        if !self.countdown.is_empty() || self.subject.is_empty() {
            return;
        }

        let handler = self.handler.clone();
        let subject = &self.subject;
        let line =
            format!("the subscription to {subject} is stale, but the client keeps trying: {error}");
        self.countdown.spawn(async move {
            sleep(STALE_TIME_MAX).await;
            handler.warn(&line);
        });
    }

    pub(super) fn record_success(&mut self) {
        self.has_warned_of_snapshot = false;
        if self.countdown.is_empty() {
            return;
        }

        let has_warned = std::mem::take(&mut self.countdown).try_join_next().is_some();
        if has_warned {
            self.handler.warn(&format!("the subscription to {} is up to date again", self.subject));
        }
    }

    /// Like [`Watch::next`], and records how current `watch` is meanwhile. Cancel safe.
    pub(super) async fn next_event(&mut self, watch: &mut Watch) -> Result<WatchEvent, Error> {
        loop {
            let update = watch.next_update().await;
            match &update {
                Err(error) if error.is_transient() => self.record_failure(error),
                // The application is told about a rejection.
                Err(_) => self.countdown = JoinSet::new(),
                Ok(_) if watch.is_stale() => self.record_failure(&stale_node_error()),
                Ok(_) => self.record_success(),
            }

            if let StreamUpdate::Event(event) = update? {
                return Ok(event);
            }
        }
    }
}

/// Returns the first of `names`, and the number of the others.
pub(super) fn summarize<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let mut names = names.into_iter();
    let first = names.next().cloned().unwrap_or_default();
    match names.count() {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_long_outage_is_reported_and_only_once() {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let written = lines.clone();
        let handler = WarningHandler(Arc::new(move |line| written.lock().push(line.to_owned())));
        let mut warning = StaleWarning::new(&handler);
        warning.set_subjects(&["web".to_owned(), "api".to_owned()]);

        for outage_s in [10, 10, 100, 10] {
            for _ in 0..outage_s {
                warning.record_failure(&Error::Unreachable("away".to_owned()));
                // This sleeps in simulated time.
                sleep(Duration::from_secs(1)).await;
            }
            warning.record_success();
        }

        let lines = lines.lock();
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert!(lines[0].starts_with("the subscription to web and 1 more is stale"), "{lines:?}");
        assert!(lines[1].ends_with("is up to date again"), "{lines:?}");
    }
}
