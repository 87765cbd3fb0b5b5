//! Measures one HTTP or gRPC request, whatever its protocol.
//!
//! The server only knows the client's address. The user is found out by the protocol's handler,
//! which reports it to the meter that is polling it.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use roost_core::identity::{ClientId, ClientNetwork, client_user};
use roost_core::types::AclId;

use super::usage::{ClientUsage, UsageKey};
use crate::node::{ConnectionUsers, Node};

thread_local! {
    /// The request whose handler this thread is polling.
    static CURRENT: RefCell<Option<MeteredRequest>> = const { RefCell::new(None) };
}

#[derive(Default)]
struct MeteredRequest {
    user: Option<Arc<str>>,
    connection_users: Option<Arc<ConnectionUsers>>,
    usage: ClientUsage,
}

/// Records the cost of a request when it is dropped, so that a cancelled request counts too.
pub struct RequestMeter<'a, D: Fn() -> String> {
    node: &'a Node,
    network: ClientNetwork,
    describe: D,
    request: MeteredRequest,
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
        let request = MeteredRequest { user: None, connection_users: Some(users), usage };
        RequestMeter { node, network, describe, request }
    }

    /// Returns the user that the handler has authenticated, if any.
    pub fn user(&self) -> Option<&str> {
        self.request.user.as_deref()
    }

    /// Runs the request's `handler`. Only the time in which it is polled counts as work.
    pub async fn run<F: Future + Unpin>(&mut self, mut handler: F) -> F::Output {
        poll_fn(|context| {
            let started_us = self.node.now_micros();
            CURRENT.set(Some(std::mem::take(&mut self.request)));
            let poll = Pin::new(&mut handler).poll(context);

            self.request = CURRENT.take().unwrap_or_default();
            self.request.usage.work_us += self.node.now_micros().saturating_sub(started_us);
            poll
        })
        .await
    }

    /// Counts the body of the request or of its response.
    pub fn add_bytes(&mut self, bytes: u64) {
        self.request.usage.bytes += bytes;
    }
}

impl<D: Fn() -> String> Drop for RequestMeter<'_, D> {
    fn drop(&mut self) {
        let MeteredRequest { user, usage, .. } = std::mem::take(&mut self.request);
        let key = UsageKey { network: self.network, user };
        self.node.monitoring().record_usage_of(key, usage, || Some((self.describe)()));
    }
}

/// Attributes the current request, if there is one, to the user in `authority`.
pub fn attribute_request(authority: &[AclId]) {
    CURRENT.with_borrow_mut(|current| {
        if let Some(request) = current {
            let user = client_user(authority).zip(request.connection_users.as_ref());
            request.user = user.map(|(name, users)| users.insert(name));
        }
    });
}

/// Adds `usage` to the current request, if there is one.
pub fn charge_request(usage: ClientUsage) {
    CURRENT.with_borrow_mut(|current| {
        if let Some(request) = current {
            request.usage.add(usage);
        }
    });
}

/// Returns the client of the current request, which came from `network`.
pub fn requesting_client(network: ClientNetwork) -> ClientId {
    let user = CURRENT.with_borrow(|current| current.as_ref()?.user.clone());
    user.map_or(ClientId::Address(network), ClientId::User)
}
