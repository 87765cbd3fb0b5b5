//! The order in which accepted connections are served: urgent requests before the others, and the
//! newest of each kind first.
//!
//! A heartbeat or a deregistration often arrives on a connection of its own. It is cheap, and its
//! timeout does more harm than that of a new client, which only tries again.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};

use tokio::io::ReadBuf;
use tokio::net::TcpStream;

use super::has_left;

/// How much of a request is examined, in bytes. This covers a TLS ClientHello with a post-quantum
/// key share.
const PEEKED_BYTES: usize = 2_048;
/// How many connections are checked for their first bytes each time that one is served. tokio lets
/// a task read from 128 sockets before it has to yield.
const CHECKED_MAX: usize = 64;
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

/// The connections that wait to be served. The next one of each queue is at its back.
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

    /// Removes the connection to serve next.
    pub(super) fn pop(&mut self) -> Option<(Accepted<P>, RequestPriority)> {
        // A single connection needs no order, which saves an idle node a system call.
        if self.len() > 1 {
            self.sort_some();
        }

        if self.urgent_in_a_row < URGENT_IN_A_ROW_MAX || self.ordinary.is_empty() {
            self.urgent_in_a_row += 1;
            if let Some(next) = self.urgent.pop_back() {
                return Some((next, RequestPriority::Urgent));
            }
            if let Some(next) = self.final_requests.pop_back() {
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
        let context = &mut Context::from_waker(Waker::noop());
        let mut bytes = [0; PEEKED_BYTES];

        for accepted in self.unsorted.split_off(self.unsorted.len().saturating_sub(CHECKED_MAX)) {
            let mut peeked = ReadBuf::new(&mut bytes);
            match accepted.0.poll_peek(context, &mut peeked) {
                Poll::Pending => self.unsorted.push_front(accepted),
                Poll::Ready(_) => match classify(peeked.filled()) {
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

    use super::*;

    #[tokio::test]
    async fn urgent_requests_go_first_without_starving_the_others() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut backlog = Backlog::new(Some(Box::new(|bytes: &[u8]| match bytes {
            b"urgent" => RequestPriority::Urgent,
            b"final" => RequestPriority::Final,
            _ => RequestPriority::Ordinary,
        })));

        let mut clients = Vec::new();
        for request in
            ["urgent"; URGENT_IN_A_ROW_MAX + 1].into_iter().chain(["final", "old", "new", ""])
        {
            let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (stream, peer) = listener.accept().await.unwrap();
            if !request.is_empty() {
                client.write_all(request.as_bytes()).unwrap();
                stream.readable().await.unwrap();
            }
            backlog.push((stream, peer, request));
            clients.push(client);
        }

        let served = Vec::from_iter(std::iter::from_fn(|| Some(backlog.pop()?.0.2)));
        assert_eq!(served[URGENT_IN_A_ROW_MAX..], ["new", "urgent", "final", "old", ""]);
    }
}
