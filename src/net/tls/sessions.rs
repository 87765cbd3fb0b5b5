//! The client-side cache of TLS sessions for one cluster.

use std::collections::VecDeque;

use parking_lot::Mutex;
use rustls::NamedGroup;
use rustls::client::{ClientSessionStore, Tls12ClientSessionValue, Tls13ClientSessionValue};
use rustls::pki_types::ServerName;

use roost_core::types::opaque;

/// The maximum number of tickets that a client keeps. A node sends two per connection.
const TICKETS_MAX: usize = 16;

/// A session store that pools the tickets of all nodes, because every node accepts the tickets of
/// the others and no one else can. Each ticket is used once.
///
/// Only use it if all endpoints belong to one cluster, because one server could otherwise resume a
/// session while posing as another.
#[derive(Default)]
pub(super) struct ClusterSessionStore(Mutex<ClusterTickets>);

opaque!(ClusterSessionStore);

#[derive(Default)]
struct ClusterTickets {
    tickets: VecDeque<Tls13ClientSessionValue>,
    group: Option<NamedGroup>,
}

impl ClientSessionStore for ClusterSessionStore {
    fn set_kx_hint(&self, _: ServerName<'static>, group: NamedGroup) {
        self.0.lock().group = Some(group);
    }

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        self.0.lock().group
    }

    // Nodes always support TLS 1.3, so TLS 1.2 sessions are not stored.
    fn set_tls12_session(&self, _: ServerName<'static>, _: Tls12ClientSessionValue) {}

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        None
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {}

    fn insert_tls13_ticket(&self, _: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        let tickets = &mut self.0.lock().tickets;
        if tickets.len() >= TICKETS_MAX {
            tickets.pop_front();
        }
        tickets.push_back(ticket);
    }

    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.0.lock().tickets.pop_back()
    }
}
