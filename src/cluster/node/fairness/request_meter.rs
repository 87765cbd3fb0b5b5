//! Measures the CPU time that connections and requests use, whatever their protocol.
//!
//! A connection's task does nearly all the work for its client, from decrypting a request to
//! encoding the events of a stream. A [`ClientMeter`] measures that task. A [`RequestMeter`] within
//! it separates one request, so that it can be counted with its path and its user.
//!
//! The server only knows the client's address. The user is found out by the protocol's handler,
//! which reports it to the meter that is polling it.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use roost_core::identity::{ClientId, ClientNetwork, client_user};
use roost_core::types::AclId;
use roost_net::clock::cpu_lap_micros;

use super::usage::{ClientUsage, UsageKey};
use crate::node::{ConnectionUsers, Node, WorkTurn};

/// A meter that is still running reports its client's work in steps of at least this size, in
/// microseconds. A report for each heartbeat or event would add noticeably to their cost.
const REPORTED_US_MIN: u64 = 200;

thread_local! {
    /// The reading of the innermost meter that is running on this thread.
    static CURRENT: RefCell<Option<Reading>> = const { RefCell::new(None) };
    /// The turn that ends when that meter stops.
    static KEPT_TURN: RefCell<Option<WorkTurn>> = const { RefCell::new(None) };
}

/// What a client has used, and has not been charged for yet.
#[derive(Clone)]
struct Reading {
    client: UsageKey,
    connection_users: Option<Arc<ConnectionUsers>>,
    usage: ClientUsage,
}

impl Reading {
    fn new(network: ClientNetwork, user: Option<Arc<str>>) -> Reading {
        let client = UsageKey { network, user };
        Reading { client, connection_users: None, usage: ClientUsage::default() }
    }

    /// Runs `work`, and adds its CPU time. An enclosing meter stands still meanwhile.
    fn measure<T>(&mut self, node: &Node, work: impl FnOnce() -> T) -> T {
        let placeholder = Reading::new(self.client.network, None);
        let mut outer = CURRENT.replace(Some(std::mem::replace(self, placeholder)));
        let lap_us = cpu_lap_micros();
        if let Some(outer) = &mut outer {
            outer.usage.work_us += lap_us;
        }

        let _running = RunningMeter { node, reading: self, outer };
        work()
    }

    /// Reports the CPU time so far. The rest waits until the request's user is known.
    fn report_if_due(&mut self, node: &Node) {
        if self.usage.work_us >= REPORTED_US_MIN {
            let work_us = std::mem::take(&mut self.usage.work_us);
            let waits = std::mem::take(&mut self.usage.waits);
            let usage = ClientUsage { work_us, waits, ..ClientUsage::default() };
            node.monitoring().record_usage_of(self.client.clone(), usage, || None);
        }
    }

    fn report(&mut self, node: &Node, path: impl FnOnce() -> Option<String>) {
        let usage = std::mem::take(&mut self.usage);
        node.monitoring().record_usage_of(self.client.clone(), usage, path);
    }
}

/// Stops a meter when it is dropped, even if the work has panicked.
struct RunningMeter<'a> {
    node: &'a Node,
    reading: &'a mut Reading,
    outer: Option<Reading>,
}

impl Drop for RunningMeter<'_> {
    fn drop(&mut self) {
        let Some(mut reading) = CURRENT.take() else { return };
        reading.usage.work_us += cpu_lap_micros();
        reading.report_if_due(self.node);

        // The charge comes first, because it decides who gets the next turn.
        drop(KEPT_TURN.take());

        // What a connection does between its requests counts for the latest user.
        if let Some(outer) = self.outer.as_mut().filter(|_| reading.client.user.is_some()) {
            outer.client.user.clone_from(&reading.client.user);
        }
        CURRENT.set(self.outer.take());
        *self.reading = reading;
    }
}

/// Returns the users of the connection whose request is being handled on this thread.
pub(in crate::node) fn current_connection() -> Option<Arc<ConnectionUsers>> {
    CURRENT.with_borrow(|reading| reading.as_ref()?.connection_users.clone())
}

/// Charges a client for the CPU time of a connection, or of work on another thread.
pub struct ClientMeter {
    node: Node,
    reading: Reading,
}

impl ClientMeter {
    /// Creates a meter for the client at `network`. Within a request, it takes over its user.
    pub fn new(node: Node, network: ClientNetwork) -> ClientMeter {
        ClientMeter { node, reading: Reading::new(network, current_user()) }
    }

    /// Runs `work`.
    pub fn measure<T>(&mut self, work: impl FnOnce() -> T) -> T {
        self.reading.measure(&self.node, work)
    }

    /// Runs `future`. Only the time in which it is polled counts.
    pub fn run<F: Future + Unpin>(&mut self, mut future: F) -> impl Future<Output = F::Output> {
        poll_fn(move |context| self.measure(|| Pin::new(&mut future).poll(context)))
    }
}

impl Drop for ClientMeter {
    fn drop(&mut self) {
        self.reading.report(&self.node, || None);
    }
}

/// Records the cost of a request when it is dropped, so that a cancelled request counts too.
pub struct RequestMeter<'a, D: Fn() -> String> {
    node: &'a Node,
    describe: D,
    reading: Reading,
}

impl<'a, D: Fn() -> String> RequestMeter<'a, D> {
    /// Creates the meter for a request from `network`. Its user, if any, is added to `users`.
    /// `describe` returns its method and path.
    pub fn new(
        node: &'a Node,
        network: ClientNetwork,
        users: Arc<ConnectionUsers>,
        describe: D,
    ) -> Self {
        let usage = ClientUsage { requests: 1, ..ClientUsage::default() };
        let client = UsageKey { network, user: None };
        RequestMeter {
            node,
            describe,
            reading: Reading { client, connection_users: Some(users), usage },
        }
    }

    /// Returns the user that the handler has authenticated, if any.
    pub fn user(&self) -> Option<&str> {
        self.reading.client.user.as_deref()
    }

    /// Runs the request's `handler`. Only the time in which it is polled counts as work.
    pub async fn run<F: Future + Unpin>(&mut self, mut handler: F) -> F::Output {
        poll_fn(|context| self.reading.measure(self.node, || Pin::new(&mut handler).poll(context)))
            .await
    }

    /// Counts the body of the request or of its response.
    pub fn add_bytes(&mut self, bytes: u64) {
        self.reading.usage.bytes += bytes;
    }
}

impl<D: Fn() -> String> Drop for RequestMeter<'_, D> {
    fn drop(&mut self) {
        self.reading.report(self.node, || Some((self.describe)()));
    }
}

/// Attributes the current request or connection, if there is one, to the user in `authority`.
pub fn attribute_request(authority: &[AclId]) {
    CURRENT.with_borrow_mut(|current| {
        if let Some(Reading { client, connection_users, .. }) = current {
            client.user = client_user(authority).map(|name| match connection_users {
                Some(users) => users.insert(name),
                None => Arc::from(name),
            });
        }
    });
}

/// Adds `usage` to the current request, if there is one.
pub fn charge_request(usage: ClientUsage) {
    CURRENT.with_borrow_mut(|current| {
        if let Some(reading) = current {
            reading.usage.add(usage);
        }
    });
}

/// Charges the current client for its work so far. One poll of a connection can run thousands of
/// requests, and each must be admitted in the knowledge of those before it.
pub(crate) fn settle(node: &Node) {
    if let Some(mut reading) = CURRENT.take() {
        reading.usage.work_us += cpu_lap_micros();
        reading.report_if_due(node);
        CURRENT.set(Some(reading));
    }
}

/// Keeps `turn` until the current request waits for anything, or ends. One turn can then cover a
/// read and the encoding of its result, and no request can hold a turn while it waits.
pub fn keep_turn(turn: WorkTurn) {
    if CURRENT.with_borrow(Option::is_some) {
        drop(KEPT_TURN.replace(Some(turn)));
    }
}

/// Takes the turn that the current request has [kept](keep_turn), if it still has it.
pub fn take_kept_turn() -> Option<WorkTurn> {
    KEPT_TURN.take()
}

fn current_user() -> Option<Arc<str>> {
    CURRENT.with_borrow(|current| current.as_ref()?.client.user.clone())
}

/// Returns the client of the current request, which came from `network`.
pub fn requesting_client(network: ClientNetwork) -> ClientId {
    UsageKey { network, user: current_user() }.client_id()
}
