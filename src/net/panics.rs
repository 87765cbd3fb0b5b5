//! Panic handling: a panic terminates either one client connection or the whole process.
//!
//! By default, a panic only kills its own task or thread. If that were the log writer, a storage
//! thread or a consensus task, the node would keep responding without making progress, and no other
//! node would take over. A panic therefore exits the process, so that a supervisor can restart it.
//! Work on behalf of a single client is exempt. Otherwise, one request that triggers a panic could
//! take down every node in turn. So is work on files that the node can do without.

use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic;
use std::thread;

use crate::log_queue::{self, QueuedStderr};
use crate::threads::explain_shortage;

tokio::task_local! {
    /// Set where a panic should not end the process.
    static CONTAINED: ();
}

/// Runs `work` on behalf of a single client. A panic in `work` only closes that client's
/// connection.
pub fn for_one_client<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    CONTAINED.scope((), work)
}

/// Runs `work` on this thread. Returns `None` if it panics, which does not end the process.
pub fn contain<T>(work: impl FnOnce() -> T) -> Option<T> {
    CONTAINED.sync_scope((), || panic::catch_unwind(panic::AssertUnwindSafe(work)).ok())
}

/// Installs a panic hook that prints the cause and exits the process, except for panics inside
/// [`for_one_client`] and [`contain`].
pub fn exit_on_panic() {
    panic::set_hook(Box::new(move |panic| {
        let place = panic.location().map(|location| format!(" at {location}")).unwrap_or_default();
        let thread = thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        let reason = explain_shortage(panic_message(panic.payload()));
        let mut report = format!("thread {name} panicked{place}: {reason}\n");

        let trace = Backtrace::capture();
        if trace.status() == BacktraceStatus::Captured {
            report += &format!("{trace}\n");
        }

        if CONTAINED.try_with(|()| ()).is_ok() {
            let _ = QueuedStderr.write_all(report.as_bytes());
            return;
        }
        log_queue::finish(move || {
            // Unlike `eprint!`, this cannot panic again.
            let _ = write!(io::stderr(), "roost: the node cannot continue: {report}");
        });

        // Skip the graceful shutdown, which might wait for the very task that panicked. The disk is
        // left in the same state as after a crash.
        std::process::exit(1);
    }));
}

/// Extracts the panic message from `payload`, as a single line.
fn panic_message(payload: &dyn Any) -> String {
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("no panic message").replace('\n', " ")
}
