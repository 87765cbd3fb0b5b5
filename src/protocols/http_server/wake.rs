//! Wakers for futures that share the task of a connection.
//!
//! A task does not know which of its futures has woken it, so it polls them all. A node with
//! thousands of mostly idle connections has none of their futures in the CPU's caches, which makes
//! these needless polls a large part of the cost of a heartbeat.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// A waker that records that it was woken, and then wakes the task that is registered, if any.
pub(super) struct WakeFlag {
    is_set: AtomicBool,
    task: AtomicWaker,
}

impl WakeFlag {
    /// Creates a flag that is set, because a future needs a first poll to register its waker.
    pub(super) fn new() -> Arc<WakeFlag> {
        Arc::new(WakeFlag { is_set: AtomicBool::new(true), task: AtomicWaker::new() })
    }

    /// Makes the next wakeup also wake `task`.
    pub(super) fn register(&self, task: &Waker) {
        self.task.register(task);
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    /// Clears the flag, and returns whether it was set.
    pub(super) fn take(&self) -> bool {
        self.is_set.swap(false, Ordering::SeqCst)
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<WakeFlag>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<WakeFlag>) {
        self.is_set.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

/// Wraps a future so that it is polled only after its own waker has been called.
pub(crate) struct PollOnWake<F> {
    future: F,
    flag: Arc<WakeFlag>,
    waker: Waker,
}

impl<F> PollOnWake<F> {
    pub(crate) fn new(future: F) -> PollOnWake<F> {
        let flag = WakeFlag::new();
        PollOnWake { future, waker: Waker::from(flag.clone()), flag }
    }
}

impl<F: Future + Unpin> Future for PollOnWake<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let PollOnWake { future, flag, waker } = self.get_mut();

        // Register first, so that a wakeup right after the check is not lost.
        flag.register(context.waker());
        if !flag.take() {
            return Poll::Pending;
        }

        Pin::new(future).poll(&mut Context::from_waker(waker))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;

    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_future_is_polled_once_and_then_only_after_a_wakeup() {
        let (sender, mut receiver) = oneshot::channel();
        let polls = Cell::new(0);
        let mut future = PollOnWake::new(poll_fn(|context| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(context)
        }));

        let task = WakeFlag::new();
        let waker = Waker::from(task.clone());
        let context = &mut Context::from_waker(&waker);
        task.take();

        for _ in 0..3 {
            assert!(future.poll_unpin(context).is_pending());
        }
        assert_eq!((polls.get(), task.is_set()), (1, false));

        sender.send(7).unwrap();
        assert!(task.is_set());
        assert_eq!(future.poll_unpin(context), Poll::Ready(Ok(7)));
    }
}
