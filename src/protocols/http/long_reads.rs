//! Support for responses that read a large part of the tree. Such a response is either built on a
//! blocking thread, so that it does not delay other requests, or encoded in chunks as the client
//! reads it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use roost_cluster::blocking;
use roost_cluster::fair_limit::ClientNetwork;
use roost_cluster::node::{ClientMeter, Node, View, requesting_client};
use roost_core::limits::{PAGE_BYTES_MAX, SNAPSHOT_SENT_MS_MAX};
use roost_core::tree::Tree;
use roost_core::types::Error;

use super::request::read;
use super::{HttpResult, ServiceError};
use crate::http_server::reserve_response_memory;

/// Builds a response from `view` with `build`, for a client in `network`. `bytes` is the
/// estimated response size: `Some(0)` if it is small enough to build inline, and `None` for a full
/// page.
pub(crate) async fn long_read(
    node: Node,
    network: ClientNetwork,
    view: View,
    bytes: Option<usize>,
    build: impl FnOnce(&Tree) -> HttpResult + Send + 'static,
) -> HttpResult {
    // Box the closure, so that the task machinery is not monomorphized for every caller.
    let respond: Box<dyn FnOnce() -> HttpResult + Send> =
        Box::new(move || build(&view.tree).map(|response| read::with_age(&view, response)));
    match bytes.unwrap_or(PAGE_BYTES_MAX) {
        0 => respond(),
        bytes => run_blocking(&node, network, bytes, respond).await?,
    }
}

/// Waits for the client's turn, reserves `bytes` of response memory, and runs `work` on a blocking
/// thread. A reservation of 0 bytes is never rejected.
pub(crate) async fn run_blocking<T: Send + 'static>(
    node: &Node,
    network: ClientNetwork,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ServiceError> {
    let turn = node.sessions().work_turn(requesting_client(network)).await;
    let memory = reserve_response_memory(node, network, bytes)?;
    let mut meter = ClientMeter::new(node.clone(), network);

    // The thread holds both until it finishes, even if the client disconnects first.
    let task = blocking::run(move || {
        let _held = (turn, memory);
        meter.measure(work)
    });
    task.await.map_err(|err| Error::Io(err.to_string()).into())
}

/// The unsent part of a response, which pins a version of the tree in memory. It is dropped after
/// [`SNAPSHOT_SENT_MS_MAX`], even if the client has stopped reading.
pub(crate) struct PendingResponse<T> {
    rest: Arc<Mutex<Option<T>>>,
    _timer: AbortOnDropHandle<()>,
}

/// The client did not read its response in time, so the remainder was dropped.
#[derive(Debug)]
pub(crate) struct TooSlow;

impl<T: Send + 'static> PendingResponse<T> {
    pub(crate) fn new(rest: T) -> PendingResponse<T> {
        let rest = Arc::new(Mutex::new(Some(rest)));
        let timer_rest = rest.clone();
        // This needs its own task, because `write` is never called while the client is not reading.
        let timer = async move {
            tokio::time::sleep(Duration::from_millis(SNAPSHOT_SENT_MS_MAX)).await;
            drop(timer_rest.lock().take());
        };
        PendingResponse { rest, _timer: AbortOnDropHandle::new(tokio::spawn(timer.boxed())) }
    }

    /// Calls `write` with the remainder, usually to encode the next chunk, and returns its result.
    pub(crate) fn write<R>(&mut self, write: impl FnOnce(&mut T) -> R) -> Result<R, TooSlow> {
        self.rest.lock().as_mut().map(write).ok_or(TooSlow)
    }
}

#[cfg(test)]
mod tests {
    use roost_net::testing::PollDeadline;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_turn_stays_taken_after_the_client_disconnects() {
        let node = Node::in_memory().await;
        let network = ClientNetwork::parse_lossy("10.0.0.1");
        let take_turn = || node.sessions().work_turn(requesting_client(network)).now_or_never();
        let _other_turn = take_turn().unwrap();

        // Dropping the future simulates a disconnect, while the thread is still blocked.
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let task = run_blocking(&node, network, 1, move || finished.recv());
        assert!(task.now_or_never().is_none());
        assert!(take_turn().is_none());

        drop(finish);
        let deadline = PollDeadline::start();
        while take_turn().is_none() {
            deadline.check();
            tokio::task::yield_now().await;
        }
        node.stop().await;
    }
}
