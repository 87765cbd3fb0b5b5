//! Linearizable reads, using batched ReadIndex rounds.
//!
//! To see every write that was acknowledged before it began, a read must wait until this node has
//! applied the log up to the read index. Only a leader that a quorum confirms after the read began
//! can supply that index. Reads that arrive during a round share the next one, so the cost is per
//! round rather than per read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc, oneshot};

use roost_core::limits::READ_WAITERS_MAX;
use roost_core::types::Error;

use super::Node;
use crate::peer::CallKind;

/// The maximum number of concurrent rounds. A new round can start while earlier ones are waiting on
/// the network.
const ROUNDS_MAX: usize = 4;
/// The delay before a failed attempt is retried. A leader change cuts it short.
const RETRY_DELAY: Duration = Duration::from_millis(10);

type Waiter = oneshot::Sender<u64>;

/// The queue of reads that are waiting for the next ReadIndex round.
pub(crate) struct Barrier {
    queue: mpsc::Sender<Waiter>,
}

impl Barrier {
    /// Creates the barrier, and the receiver to pass to `run`.
    pub(crate) fn new() -> (Barrier, mpsc::Receiver<Waiter>) {
        let (queue, receiver) = mpsc::channel(READ_WAITERS_MAX);
        (Barrier { queue }, receiver)
    }

    /// Returns the number of reads that are queued for the next round.
    pub(crate) fn queue_len(&self) -> usize {
        self.queue.max_capacity() - self.queue.capacity()
    }

    /// Returns the log index that a read starting now must wait for. Waits indefinitely while there
    /// is no leader, so the caller must apply a timeout.
    pub(crate) async fn read_index(&self) -> Result<u64, Error> {
        let (waiter, index) = oneshot::channel();
        match self.queue.try_send(waiter) {
            Ok(()) => index.await.map_err(|_| Error::Stopping),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(Error::Busy { what: "the node's linearizable read queue", retry_after_ms: 100 })
            }
            Err(mpsc::error::TrySendError::Closed(_)) => Err(Error::Stopping),
        }
    }
}

/// Serves queued reads in batches, with one ReadIndex round per batch.
pub(crate) async fn run(node: Node, mut queue: mpsc::Receiver<Waiter>) {
    let rounds = Arc::new(Semaphore::new(ROUNDS_MAX));
    while let Ok(permit) = rounds.clone().acquire_owned().await
        && let Some(first) = queue.recv().await
    {
        debug_assert!(rounds.available_permits() < ROUNDS_MAX, "every round holds a permit");

        // The batch is complete before its round starts. A read must never join a round that is
        // already in progress, because that round's index could miss an acknowledged write.
        let mut waiters = vec![first];
        while let Ok(waiter) = queue.try_recv() {
            waiters.push(waiter);
        }

        let round_node = node.clone();
        node.spawn(async move {
            if let Ok(index) = fetch_read_index(&round_node).await {
                for waiter in waiters {
                    // The read may have been cancelled.
                    let _ = waiter.send(index);
                }
            }
            drop(permit);
        });
    }
}

/// Obtains a read index from the current leader, retrying until it succeeds or the node stops.
async fn fetch_read_index(node: &Node) -> Result<u64, Error> {
    let consensus = node.consensus();
    let mut leadership = consensus.leadership();

    loop {
        let leader = leadership.borrow_and_update().leader;
        let attempt = match leader {
            None => None,
            Some(leader) if leader == node.id() => match consensus.read_index().await {
                Err(Error::Stopping) => return Err(Error::Stopping),
                result => result.ok(),
            },
            Some(leader) => {
                let timeout = node.confirmed_call_timeout();
                let response = node
                    .call_confirmed_leader(leader, CallKind::ReadIndex, Bytes::new(), timeout)
                    .await;
                response.and_then(|bytes| bytes.as_ref().try_into().ok()).map(u64::from_le_bytes)
            }
        };
        if let Some(index) = attempt {
            return Ok(index);
        }

        // Retry after a delay, or as soon as the leadership changes.
        if let Ok(changed) = tokio::time::timeout(RETRY_DELAY, leadership.changed()).await {
            changed.map_err(|_| Error::Stopping)?;
        }
    }
}
