//! A queue of concurrent futures that yields their results in order.
//!
//! Most keep-alive streams have at most one renewal in progress. They need neither the memory of a
//! `FuturesOrdered` nor its detour for each wakeup, so one is only created for a second future.

use std::mem;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};

pub(super) enum InOrder<T> {
    Empty,
    One(BoxFuture<'static, T>),
    Many(FuturesOrdered<BoxFuture<'static, T>>),
}

impl<T> InOrder<T> {
    pub(super) fn len(&self) -> usize {
        match self {
            InOrder::Empty => 0,
            InOrder::One(_) => 1,
            InOrder::Many(futures) => futures.len(),
        }
    }

    /// Appends `future`, which starts with the next poll.
    pub(super) fn push(&mut self, future: BoxFuture<'static, T>) {
        *self = match mem::replace(self, InOrder::Empty) {
            InOrder::Empty => InOrder::One(future),
            InOrder::One(first) => InOrder::Many([first, future].into_iter().collect()),
            InOrder::Many(mut futures) => {
                futures.push_back(future);
                InOrder::Many(futures)
            }
        };
    }

    /// Polls for the result of the oldest future. Returns `None` if the queue is empty.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<T>> {
        let is_last = self.len() == 1;
        let result = match self {
            InOrder::Empty => None,
            InOrder::One(future) => Some(ready!(future.poll_unpin(context))),
            InOrder::Many(futures) => ready!(futures.poll_next_unpin(context)),
        };

        if is_last {
            *self = InOrder::Empty;
        }
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn results_keep_their_order_and_an_empty_queue_holds_no_memory() {
        let context = &mut Context::from_waker(Waker::noop());
        let mut queue = InOrder::Empty;

        for count in 1..=3 {
            let mut senders = Vec::new();
            for _ in 0..count {
                let (sender, receiver) = oneshot::channel::<usize>();
                senders.push(sender);
                queue.push(receiver.boxed());
                assert!(queue.poll_next(context).is_pending());
            }

            for (number, sender) in senders.into_iter().enumerate().rev() {
                assert!(queue.poll_next(context).is_pending());
                sender.send(number).unwrap();
            }
            for number in 0..count {
                assert_eq!(queue.poll_next(context), Poll::Ready(Some(Ok(number))));
            }
            assert!(matches!(queue, InOrder::Empty));
        }
    }
}
