//! The order in which accepted connections are served: urgent requests before the others, and the
//! newest of the others first.
//!
//! A heartbeat or a deregistration often arrives on a connection of its own. It is cheap, and its
//! timeout does more harm than that of a new client, which only tries again.
//!
//! Such requests are taken from both ends of their queue in turn. The newest has the most time
//! left. But when a node is slow, most new ones are copies of requests that it is already working
//! on, and those must not bury a client that has no other way in.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;

use futures::FutureExt;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use tokio::task::coop::unconstrained;

use super::has_left;

/// How much of a request is examined, in bytes. This covers a TLS ClientHello with a post-quantum
/// key share.
const PEEKED_BYTES: usize = 2_048;
/// How many connections are checked for their first bytes each time that one is served. This keeps
/// up with the 128 that tokio lets the acceptor take before it has to yield.
const CHECKED_MAX: usize = 256;
/// After this many urgent or final connections, an ordinary one is served, so that none starves.
const URGENT_IN_A_ROW_MAX: usize = 16;

/// How much it matters that the first request of a connection is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestPriority {
    /// Its client tries again after a timeout.
    Ordinary,
    /// It goes first, but is useless once its client has left.
    Urgent,
    /// Its client is stopping, and will not repeat it. It comes next after the urgent requests, and
    /// is served even if its client has left.
    Final,
}

/// Determines the priority of a connection from its first bytes.
pub(super) type Classifier = Box<dyn Fn(&[u8]) -> RequestPriority + Send + Sync>;

/// A connection, its client's address and its permit.
type Accepted<P> = (TcpStream, SocketAddr, P);

/// The connections that wait to be served. The newest one of each queue is at its back.
pub(super) struct Backlog<P> {
    pub(super) classify: Option<Classifier>,
    urgent: VecDeque<Accepted<P>>,
    final_requests: VecDeque<Accepted<P>>,
    ordinary: VecDeque<Accepted<P>>,
    /// The connections whose first bytes have not been seen yet.
    unsorted: VecDeque<Accepted<P>>,
    urgent_in_a_row: usize,
}

impl<P> Backlog<P> {
    pub(super) fn new(classify: Option<Classifier>) -> Backlog<P> {
        let (urgent, final_requests, ordinary, unsorted) = Default::default();
        Backlog { classify, urgent, final_requests, ordinary, unsorted, urgent_in_a_row: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.urgent.len() + self.final_requests.len() + self.ordinary.len() + self.unsorted.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn push(&mut self, accepted: Accepted<P>) {
        match self.classify {
            Some(_) => self.unsorted.push_back(accepted),
            None => self.ordinary.push_back(accepted),
        }
    }

    /// Returns whether the next connection continues a batch of urgent or final requests. A batch
    /// has at most [`URGENT_IN_A_ROW_MAX`] of them.
    pub(super) fn continues_urgent_batch(&self) -> bool {
        let has_more = !self.urgent.is_empty() || !self.final_requests.is_empty();
        has_more && !self.urgent_in_a_row.is_multiple_of(URGENT_IN_A_ROW_MAX)
    }

    /// Removes the connection to serve next.
    pub(super) fn pop(&mut self) -> Option<(Accepted<P>, RequestPriority)> {
        // A single connection needs no order, which saves an idle node a system call.
        if self.len() > 1 {
            self.sort_some();
        }

        if self.urgent_in_a_row < URGENT_IN_A_ROW_MAX || self.ordinary.is_empty() {
            let takes_newest = self.urgent_in_a_row.is_multiple_of(2);
            let take = if takes_newest { VecDeque::pop_back } else { VecDeque::pop_front };
            self.urgent_in_a_row += 1;

            if let Some(next) = take(&mut self.urgent) {
                return Some((next, RequestPriority::Urgent));
            }
            if let Some(next) = take(&mut self.final_requests) {
                return Some((next, RequestPriority::Final));
            }
        }

        self.urgent_in_a_row = 0;
        if let Some(next) = self.ordinary.pop_back() {
            return Some((next, RequestPriority::Ordinary));
        }

        // A request that has not been examined may be a final one.
        Some((self.unsorted.pop_back()?, RequestPriority::Final))
    }

    /// Closes one connection at the far end of the longest queue.
    pub(super) fn close_one(&mut self) {
        let queues =
            [&mut self.final_requests, &mut self.urgent, &mut self.unsorted, &mut self.ordinary];
        if let Some(longest) = queues.into_iter().max_by_key(|queue| queue.len()) {
            longest.pop_front();
        }
    }

    /// Closes the oldest connections, as far as their clients have left.
    pub(super) fn close_abandoned(&mut self) {
        for queue in [&mut self.urgent, &mut self.ordinary] {
            while queue.front().is_some_and(|(oldest, ..)| has_left(oldest)) {
                queue.pop_front();
            }
        }
    }

    /// Checks the next unsorted connections, and moves those that have sent something to their
    /// queue. The others are checked again after the rest. A silent one costs no system call.
    fn sort_some(&mut self) {
        let Some(classify) = &self.classify else { return };
        let mut bytes = [0; PEEKED_BYTES];

        for _ in 0..self.unsorted.len().min(CHECKED_MAX) {
            let Some(accepted) = self.unsorted.pop_front() else { break };
            let mut peeked = ReadBuf::new(&mut bytes);

            // In a flood, accepting has used up the task's cooperative budget, and tokio would
            // report every connection as silent.
            let peek = poll_fn(|context| accepted.0.poll_peek(context, &mut peeked));
            match unconstrained(peek).now_or_never() {
                None => self.unsorted.push_back(accepted),
                Some(_) => match classify(peeked.filled()) {
                    RequestPriority::Ordinary => self.ordinary.push_back(accepted),
                    RequestPriority::Urgent => self.urgent.push_back(accepted),
                    RequestPriority::Final => self.final_requests.push_back(accepted),
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use tokio::net::TcpListener;
    use tokio::task::coop::{consume_budget, has_budget_remaining};

    use super::*;

    /// Queues a connection for each of `requests`, and returns them in the order of service.
    async fn serve(requests: &[&'static str]) -> Vec<&'static str> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut backlog = Backlog::new(Some(Box::new(|bytes: &[u8]| match bytes {
            [b'u', ..] => RequestPriority::Urgent,
            [b'f', ..] => RequestPriority::Final,
            _ => RequestPriority::Ordinary,
        })));

        let mut clients = Vec::new();
        for request in requests {
            let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (stream, peer) = listener.accept().await.unwrap();
            if !request.is_empty() {
                client.write_all(request.as_bytes()).unwrap();
                stream.readable().await.unwrap();
            }
            backlog.push((stream, peer, *request));
            clients.push(client);
        }

        // This is the state in which a flood of connections leaves the acceptor's task.
        while has_budget_remaining() {
            consume_budget().await;
        }
        Vec::from_iter(std::iter::from_fn(|| Some(backlog.pop()?.0.2)))
    }

    #[tokio::test]
    async fn urgent_requests_go_first_without_starving_the_others() {
        let mut requests = vec!["urgent"; URGENT_IN_A_ROW_MAX + 1];
        requests.extend(["final", "old", "new", ""]);

        let served = serve(&requests).await;
        assert_eq!(served[URGENT_IN_A_ROW_MAX..], ["new", "urgent", "final", "old", ""]);
    }

    #[tokio::test]
    async fn a_flood_does_not_bury_an_earlier_heartbeat_or_deregistration() {
        for early in ["urgent and early", "final and early"] {
            for flood in [&early[..1], "ordinary", ""] {
                let mut requests = vec![early];
                requests.extend([flood; 80]);

                assert!(serve(&requests).await[..2].contains(&early), "{early} before {flood:?}");
            }
        }
    }
}
