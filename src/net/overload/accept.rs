//! Accepts client connections no faster than they can be served, and without delaying clients that
//! are already connected.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use futures::FutureExt;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::coop::has_budget_remaining;

use super::{Gate, PendingClient};
use crate::clock::Clock;

/// If the kernel's accept queue has not been empty for this long, new connections are refused until
/// the gates have capacity again.
const QUEUE_MS_MAX: u64 = 1_000;
/// The length of the accept queue while the node is shedding load.
const QUEUE_WHILE_REFUSING: u32 = 128;
/// The delay after a failed accept, for example when file descriptors have run out.
const ACCEPT_ERROR_DELAY: Duration = Duration::from_millis(50);

/// Accepts connections from one listener, applying backpressure from the gates.
pub struct Acceptor {
    clock: Clock,
    listener: TcpListener,
    queue_max: u32,
    /// The gates that accepted clients pass through, in order.
    gates: Vec<Gate>,
    burst: Burst,
    /// Whether the listener is shut down, so that the kernel refuses all connections.
    is_closed: bool,
}

impl Acceptor {
    /// Creates an acceptor for `listener`, whose accept queue holds up to `queue_max` connections.
    /// If every client has to pass through `gates`, the acceptor only accepts as many clients as
    /// the gates have capacity for.
    pub fn new(clock: Clock, listener: TcpListener, gates: Vec<Gate>, queue_max: u32) -> Acceptor {
        let (burst, is_closed) = Default::default();
        Acceptor { clock, listener, queue_max, gates, burst, is_closed }
    }

    /// Waits for the next connection. Errors are logged with the name of the `protocol` and
    /// retried. Cancel safe.
    pub async fn next(&mut self, protocol: &str) -> (TcpStream, SocketAddr) {
        loop {
            match self.accept().await {
                Ok(accepted) => return accepted,
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot accept {protocol} connections");
                    tokio::time::sleep(ACCEPT_ERROR_DELAY).await;
                }
            }
        }
    }

    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        let may_refuse = !self.is_closed && !self.gates.is_empty();
        if may_refuse && self.burst.is_queue_stale(self.clock.now_ms(), self.is_full()) {
            self.close();
        }

        // After 128 connections in a row, the task's cooperative budget is exhausted and tokio
        // reports no connection even if some are queued. Yield explicitly, so that this is not
        // mistaken for an empty queue. Then wait for capacity at the gates.
        if !has_budget_remaining() || self.is_closed || self.is_full() {
            tokio::task::yield_now().await;
            for gate in &self.gates {
                if self.is_closed || gate.spare_capacity() == 0 {
                    self.burst.since_ms.get_or_insert(self.clock.now_ms());
                    gate.wait_for_capacity().await;
                }
            }
            if self.is_closed {
                self.reopen()?;
            }
        }

        if let Some(accepted) = self.listener.accept().now_or_never() {
            self.burst.record_backlog(self.clock.now_ms());
            return accepted;
        }

        // The queue is empty.
        self.end_burst();
        let accepted = self.listener.accept().await;
        self.end_burst();
        accepted
    }

    fn is_full(&self) -> bool {
        self.gates.iter().any(|gate| gate.spare_capacity() == 0)
    }

    /// Refuses all queued and new connections, so that their clients retry or go to another node.
    /// Otherwise, the kernel would keep completing connections for clients that have already left,
    /// and the node would spend all its time accepting them.
    fn close(&mut self) {
        let socket = SockRef::from(&self.listener);
        let address = socket.local_addr();

        // On systems that cannot shut down a listener, the connections stay queued.
        let _ = socket.shutdown(Shutdown::Read);

        // Linux releases an ephemeral port (port 0) on shutdown, so bind it again. It keeps an
        // explicit port, in which case this call fails harmlessly.
        let _ = address.and_then(|address| socket.bind(&address));

        self.is_closed = true;
        if let Some(gate) = self.gates.last() {
            gate.warn_overloaded();
        }
    }

    /// Resumes listening after `close`, with a short accept queue.
    fn reopen(&mut self) -> io::Result<()> {
        let socket = SockRef::from(&self.listener);
        socket.listen(QUEUE_WHILE_REFUSING as i32)?;
        // tokio treats the shutdown as final, so register a duplicate of the socket.
        self.listener = TcpListener::from_std(socket.try_clone()?.into())?;
        self.is_closed = false;

        // The queue starts out empty, because the kernel has refused connections until now.
        self.burst.queue_since_ms = None;
        self.burst.refused_ms = Some(self.clock.now_ms());
        Ok(())
    }

    /// Records that the accept queue is empty, and restores its full length once the burst is over.
    fn end_burst(&mut self) {
        if self.burst.end(self.clock.now_ms()) {
            // The socket is already listening, so this only changes the queue length and cannot
            // fail.
            let _ = SockRef::from(&self.listener).listen(self.queue_max as i32);
        }
    }

    /// Counts a newly accepted client as pending at the last gate, until it requests its turn there
    /// or the guard is dropped.
    pub fn add_pending(&self) -> Option<PendingClient> {
        self.gates.last().map(Gate::add_pending)
    }

    /// Returns how long there has been a continuous backlog of connections, in ms. The sessions of
    /// those clients may appear unresponsive for that long.
    pub fn behind_ms(&self) -> u64 {
        self.burst.duration_ms(self.clock.now_ms())
    }
}

/// Returns whether `error` only affects one connection, so that the next accept may succeed.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
    )
}

/// A period during which clients connect faster than they are served.
#[derive(Debug, Default)]
struct Burst {
    /// When the burst started. Since then, the accept queue has been non-empty, the gates have been
    /// full, or connections have been refused.
    since_ms: Option<u64>,
    /// When the accept queue became non-empty. `None` if it was empty at the last check.
    queue_since_ms: Option<u64>,
    /// When connections were last refused.
    refused_ms: Option<u64>,
}

impl Burst {
    /// Records that a connection was found waiting in the queue.
    fn record_backlog(&mut self, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
        self.queue_since_ms.get_or_insert(now_ms);
    }

    /// Returns whether most queued clients would give up before their turn. After connections have
    /// been refused once, this is assumed as soon as the gates are full.
    fn is_queue_stale(&self, now_ms: u64, is_full: bool) -> bool {
        let is_old = |since_ms| now_ms >= since_ms + QUEUE_MS_MAX;
        self.queue_since_ms.is_some_and(is_old) || is_full && self.refused_ms.is_some()
    }

    /// Records that the queue is empty. The burst continues if connections were refused recently,
    /// because those clients will retry. Returns `true` if a burst that refused connections has
    /// just ended.
    fn end(&mut self, now_ms: u64) -> bool {
        self.queue_since_ms = None;
        if self.refused_ms.is_some_and(|refused_ms| now_ms < refused_ms + QUEUE_MS_MAX) {
            return false;
        }
        self.since_ms = None;
        self.refused_ms.take().is_some()
    }

    fn duration_ms(&self, now_ms: u64) -> u64 {
        self.since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }
}

#[cfg(test)]
mod tests {
    #[cfg(target_os = "linux")]
    use std::io::Read;
    use std::net::TcpStream as Client;
    use std::time::Duration;

    use super::*;
    #[cfg(target_os = "linux")]
    use crate::testing::PollDeadline;

    async fn acceptor(gates: Vec<Gate>) -> (Acceptor, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (Acceptor::new(Clock::system(), listener, gates, 4_096), address)
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_lasts_until_the_queue_is_empty() {
        let (mut acceptor, address) = acceptor(Vec::new()).await;
        let clients: Vec<_> = (0..109).map(|_| Client::connect(address).unwrap()).collect();
        for _ in 1..clients.len() {
            acceptor.accept().await.unwrap();
        }

        tokio::time::advance(Duration::from_secs(1)).await;
        while has_budget_remaining() {
            tokio::task::coop::consume_budget().await;
        }
        acceptor.accept().await.unwrap();
        assert!(acceptor.behind_ms() >= 1_000);

        let mut next = Box::pin(acceptor.accept());
        // The first poll only yields to other tasks.
        for _ in 0..2 {
            assert!(futures::poll!(next.as_mut()).is_pending());
        }
        drop(next);
        assert_eq!(acceptor.behind_ms(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn accepts_only_as_many_clients_as_the_gate_has_capacity_for() {
        let gate = Gate::new("a session", Clock::system(), 8);
        let (mut acceptor, address) = acceptor(vec![gate.clone()]).await;
        let _clients: Vec<_> = (0..20).map(|_| Client::connect(address).unwrap()).collect();
        let mut turns = Vec::new();
        for _ in 0..8 {
            acceptor.accept().await.unwrap();
            turns.push(gate.turn().await);
        }

        let mut waiting = Vec::new();
        let timeout = Duration::from_millis(50);
        while tokio::time::timeout(timeout, acceptor.accept()).await.is_ok() {
            let mut turn = Box::pin(gate.turn());
            assert!(futures::poll!(turn.as_mut()).is_pending());
            waiting.push(turn);
        }
        assert!((1..=4).contains(&waiting.len()), "{}", waiting.len());

        // When the waiting clients leave, accepting resumes.
        drop(waiting);
        acceptor.accept().await.unwrap();
    }

    #[cfg(target_os = "linux")]
    #[tokio::test(start_paused = true)]
    async fn long_burst_refuses_connections_until_there_is_capacity() {
        let gate = Gate::new("a session", Clock::system(), 4);
        let (mut acceptor, address) = acceptor(vec![gate.clone()]).await;
        let mut clients: Vec<_> = (0..3).map(|_| Client::connect(address).unwrap()).collect();
        for _ in 1..clients.len() {
            acceptor.accept().await.unwrap();
        }

        let mut pending = Vec::new();
        while gate.spare_capacity() > 0 {
            pending.push(acceptor.add_pending());
        }

        tokio::time::advance(Duration::from_millis(QUEUE_MS_MAX)).await;
        let mut next = Box::pin(acceptor.accept());
        for _ in 0..3 {
            assert!(futures::poll!(next.as_mut()).is_pending());
        }

        let mut waiting = clients.pop().unwrap();
        waiting.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let read_result = waiting.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(read_result, Err(io::ErrorKind::ConnectionReset), "it waited");
        let refused = Client::connect(address).map_err(|error| error.kind()).map(drop);
        assert_eq!(refused, Err(io::ErrorKind::ConnectionRefused));

        // Cancelling an accept has no effect on the state.
        drop(next);
        tokio::time::advance(Duration::from_millis(2 * QUEUE_MS_MAX)).await;
        drop(pending);
        let mut next = Box::pin(acceptor.accept());
        let deadline = PollDeadline::start();
        let client = loop {
            deadline.check();
            assert!(futures::poll!(next.as_mut()).is_pending());
            if let Ok(client) = Client::connect(address) {
                break client;
            }
        };

        let (_, peer) = next.await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());

        for is_over in [false, true] {
            assert!(futures::poll!(Box::pin(acceptor.accept())).is_pending());
            assert_eq!(
                acceptor.behind_ms() == 0,
                is_over,
                "refused clients may return for a while"
            );
            tokio::time::advance(Duration::from_millis(QUEUE_MS_MAX)).await;
        }
    }
}
