//! The accepted connections that wait to be served, in one queue for each class of request.
//!
//! The classes take turns, so a flood of lookups or new clients cannot bury a heartbeat. Each queue
//! is served from both ends in turn, for the reason given in the [parent module](super).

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
/// How many connections are accepted, and how many are classified, before other tasks get to run.
pub(super) const ARRIVALS_PER_ROUND_MAX: usize = 1_024;
/// How long a connection must have waited before it is checked for a client that has given up, in
/// ms. Clients do not give up sooner, and each check costs a system call.
const ABANDONED_AFTER_MS: u64 = 500;
/// How many connections the urgent and the final class each get per turn. The others get one.
const URGENT_PER_TURN: usize = 16;

/// The class of a connection's first request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestPriority {
    /// A write, or a request that TLS or HTTP/2 hides. It may renew a session.
    Ordinary,
    /// A heartbeat or a health check.
    Urgent,
    /// Its client is stopping, and will not repeat it. It is served even if its client has left.
    Final,
    /// It cannot renew a session.
    Read,
}

/// Determines the class of a connection from its first bytes.
pub(super) type Classifier = Box<dyn Fn(&[u8]) -> RequestPriority + Send + Sync>;

/// A connection, its client's address and its permit.
type Accepted<P> = (TcpStream, SocketAddr, P);

struct Waiting<P> {
    accepted: Accepted<P>,
    /// When its first bytes were seen.
    since_ms: u64,
}

/// The connections of one class. The newest is at the back.
struct ClassQueue<P> {
    class: RequestPriority,
    waiting: VecDeque<Waiting<P>>,
    takes_newest: bool,
    /// Set while clients that were dropped may be waiting again: when the first of them arrived,
    /// and when the last was dropped.
    dropped_ms: Option<(u64, u64)>,
}

impl<P> ClassQueue<P> {
    fn new(class: RequestPriority) -> ClassQueue<P> {
        ClassQueue { class, waiting: VecDeque::new(), takes_newest: false, dropped_ms: None }
    }

    /// Removes the next connection whose client is still waiting.
    fn pop(&mut self, now_ms: u64) -> Option<Accepted<P>> {
        loop {
            let take = if self.takes_newest { VecDeque::pop_back } else { VecDeque::pop_front };
            let next = take(&mut self.waiting)?;

            let is_abandoned = self.class != RequestPriority::Final
                && now_ms >= next.since_ms + ABANDONED_AFTER_MS
                && has_left(&next.accepted.0);
            if !is_abandoned {
                self.takes_newest = !self.takes_newest;
                return Some(next.accepted);
            }
            self.close(next, now_ms);
        }
    }

    /// Closes a connection without serving it. Its client will try again, so its wait continues.
    fn close(&mut self, dropped: Waiting<P>, now_ms: u64) {
        let first_ms = self.dropped_ms.map_or(dropped.since_ms, |(first_ms, _)| first_ms);
        self.dropped_ms = Some((first_ms, now_ms));
    }

    /// Returns since when a client may have been waiting, over all of its attempts.
    fn waiting_since_ms(&self) -> Option<u64> {
        let oldest_ms = self.waiting.front().map(|oldest| oldest.since_ms);
        oldest_ms.into_iter().chain(self.dropped_ms.map(|(first_ms, _)| first_ms)).min()
    }

    /// Forgets the dropped clients once their next attempts must have been served.
    fn forget_dropped(&mut self) {
        let oldest_ms = self.waiting.front().map_or(u64::MAX, |oldest| oldest.since_ms);
        self.dropped_ms.take_if(|(_, last_ms)| oldest_ms > *last_ms);
    }
}

pub(super) struct Backlog<P> {
    pub(super) classify: Classifier,
    /// One queue for each class, in the order of their next turns.
    queues: [ClassQueue<P>; 4],
    /// How many connections the first of them has had in its current turn.
    served_in_turn: usize,
    /// The connections whose first bytes have not been seen yet.
    silent: VecDeque<Accepted<P>>,
}

impl<P> Backlog<P> {
    pub(super) fn new(classify: Classifier) -> Backlog<P> {
        use RequestPriority::{Final, Ordinary, Read, Urgent};

        let queues = [Urgent, Final, Ordinary, Read].map(ClassQueue::new);
        Backlog { classify, queues, served_in_turn: 0, silent: VecDeque::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.silent.len() + self.queues.iter().map(|queue| queue.waiting.len()).sum::<usize>()
    }

    pub(super) fn push(&mut self, accepted: Accepted<P>) {
        self.silent.push_back(accepted);
    }

    /// Removes the connection to serve next.
    pub(super) fn pop(&mut self, now_ms: u64) -> Option<Accepted<P>> {
        for _ in 0..self.queues.len() {
            let queue = &mut self.queues[0];
            let next = queue.pop(now_ms);
            queue.forget_dropped();

            let is_urgent = matches!(queue.class, RequestPriority::Urgent | RequestPriority::Final);
            self.served_in_turn += 1;
            if next.is_none() || !is_urgent || self.served_in_turn == URGENT_PER_TURN {
                self.served_in_turn = 0;
                self.queues.rotate_left(1);
            }
            if next.is_some() {
                return next;
            }
        }
        self.silent.pop_front()
    }

    /// Closes the oldest connection of the longest queue.
    pub(super) fn close_one(&mut self, now_ms: u64) {
        if let Some(longest) = self.queues.iter_mut().max_by_key(|queue| queue.waiting.len())
            && longest.waiting.len() >= self.silent.len()
            && let Some(oldest) = longest.waiting.pop_front()
        {
            longest.close(oldest, now_ms);
        } else {
            self.silent.pop_front();
        }
    }

    /// Returns how long a request that may renew a session has been waiting, in ms.
    pub(super) fn heartbeat_wait_ms(&self, now_ms: u64) -> u64 {
        self.longest_wait_ms(now_ms, |class| {
            matches!(class, RequestPriority::Urgent | RequestPriority::Ordinary)
        })
    }

    /// Returns how long a request of a class that `counts` has been waiting, in ms.
    pub(super) fn longest_wait_ms(&self, now_ms: u64, counts: fn(RequestPriority) -> bool) -> u64 {
        let queues = self.queues.iter().filter(|queue| counts(queue.class));
        let since_ms = queues.filter_map(ClassQueue::waiting_since_ms).min();
        since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }

    /// Moves the connections that have sent something to the queue of their class. The others are
    /// checked again after the rest. A silent one costs no system call.
    pub(super) fn classify_arrivals(&mut self, now_ms: u64) {
        let mut bytes = [0; PEEKED_BYTES];

        for _ in 0..self.silent.len().min(ARRIVALS_PER_ROUND_MAX) {
            let Some(accepted) = self.silent.pop_front() else { break };
            let mut peeked = ReadBuf::new(&mut bytes);

            // Once the task has used up its cooperative budget, tokio would report every connection
            // as silent.
            let peek = poll_fn(|context| accepted.0.poll_peek(context, &mut peeked));
            match unconstrained(peek).now_or_never() {
                None => self.silent.push_back(accepted),
                // The client has left without a request, as a TCP health check does.
                Some(Ok(0) | Err(_)) => {}
                Some(Ok(_)) => {
                    let class = (self.classify)(peeked.filled());
                    let queue = self.queues.iter_mut().find(|queue| queue.class == class);
                    let queue = queue.expect("every class has a queue");
                    queue.waiting.push_back(Waiting { accepted, since_ms: now_ms });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpStream as Client;

    use tokio::net::TcpListener;
    use tokio::task::coop::{consume_budget, has_budget_remaining};

    use super::*;

    type Requests = Backlog<&'static str>;

    fn backlog() -> Requests {
        Backlog::new(Box::new(|bytes: &[u8]| match bytes {
            [b'u', ..] => RequestPriority::Urgent,
            [b'f', ..] => RequestPriority::Final,
            [b'r', ..] => RequestPriority::Read,
            _ => RequestPriority::Ordinary,
        }))
    }

    /// Queues a connection for each of `requests` at `now_ms`, and returns their clients.
    async fn arrive(backlog: &mut Requests, requests: &[&'static str], now_ms: u64) -> Vec<Client> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut clients = Vec::new();
        for request in requests {
            let mut client = Client::connect(listener.local_addr().unwrap()).unwrap();
            let (stream, peer) = listener.accept().await.unwrap();
            if !request.is_empty() {
                client.write_all(request.as_bytes()).unwrap();
                stream.readable().await.unwrap();
            }
            backlog.push((stream, peer, *request));
            clients.push(client);
        }

        while has_budget_remaining() {
            consume_budget().await;
        }
        backlog.classify_arrivals(now_ms);
        clients
    }

    fn serve(backlog: &mut Requests, count: usize, now_ms: u64) -> Vec<&'static str> {
        std::iter::from_fn(|| Some(backlog.pop(now_ms)?.2)).take(count).collect()
    }

    #[tokio::test]
    async fn classes_take_turns_and_are_served_from_both_ends() {
        let mut backlog = backlog();
        let requests = ["", "r1", "r2", "r3", "o1", "u1", "u2", "f1"];
        let _clients = arrive(&mut backlog, &requests, 0).await;

        assert_eq!(serve(&mut backlog, 9, 0), ["u1", "u2", "f1", "o1", "r1", "r3", "r2", ""]);
    }

    #[tokio::test]
    async fn urgent_requests_do_not_starve_the_others() {
        let mut backlog = backlog();
        let _holders = arrive(&mut backlog, &["urgent"; URGENT_PER_TURN + 1], 0).await;
        let _reader = arrive(&mut backlog, &["read"], 0).await;

        assert_eq!(serve(&mut backlog, 99, 0)[URGENT_PER_TURN..], ["read", "urgent"]);
    }

    #[tokio::test]
    async fn readers_and_silent_clients_do_not_count_as_waiting_heartbeats() {
        let mut backlog = backlog();
        let _readers = arrive(&mut backlog, &["read", ""], 0).await;
        assert_eq!(backlog.heartbeat_wait_ms(9_000), 0);
        assert_eq!(backlog.longest_wait_ms(9_000, |_| true), 9_000);

        let _holder = arrive(&mut backlog, &["urgent"], 9_000).await;
        assert_eq!(backlog.heartbeat_wait_ms(9_060), 60);
    }

    #[tokio::test]
    async fn the_wait_stays_short_in_a_queue_that_moves_but_never_empties() {
        let mut backlog = backlog();
        let mut clients = arrive(&mut backlog, &["ordinary"; 3], 0).await;

        for now_ms in (100..5_000).step_by(100) {
            clients.extend(arrive(&mut backlog, &["ordinary"], now_ms).await);
            serve(&mut backlog, 1, now_ms);
            assert!(backlog.heartbeat_wait_ms(now_ms) <= 600, "at {now_ms} ms");
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_client_that_gives_up_is_skipped_and_its_wait_continues() {
        let mut backlog = backlog();
        for client in arrive(&mut backlog, &["urgent", "final"], 0).await {
            client.shutdown(std::net::Shutdown::Write).unwrap();
        }
        let _retries = arrive(&mut backlog, &["u2", "u3"], 3_000).await;

        assert_eq!(serve(&mut backlog, 1, 3_100), ["u2"]);
        assert_eq!(backlog.heartbeat_wait_ms(3_200), 3_200);

        assert_eq!(serve(&mut backlog, 2, 3_200), ["u3", "final"]);
        assert_eq!(backlog.heartbeat_wait_ms(3_200), 0);
    }
}
