//! Reconstructs each provider's lifecycle from the history: what its process did, what it sent to
//! the registry, and what the registry's responses guaranteed.

use std::collections::BTreeMap;

use crate::history::registry::{Event, RequestKind, RequestOutcome, StopReason, TimedEvent};

/// The lifecycle of one provider.
#[derive(Default)]
pub(super) struct Lifecycle {
    pub(super) site: u8,
    pub(super) up_us: Option<u64>,
    /// When the process began to shut down gracefully.
    draining_us: Option<u64>,
    pub(super) down: Option<(u64, StopReason)>,
    /// When the request that opened the latest session was sent.
    opened_us: Option<u64>,
    /// The send and acknowledgement times of each successful registration and renewal. A
    /// registration does not renew its session, so it has the send time of the session's opening.
    pub(super) renewals: Vec<(u64, u64)>,
    /// The send and response times of each successful ping.
    pub(super) pings: Vec<(u64, u64)>,
    /// When each successful registration was sent.
    pub(super) registrations_us: Vec<u64>,
    /// When each successful registration was acknowledged.
    pub(super) acknowledgements_us: Vec<u64>,
    /// When the first registration was acknowledged.
    pub(super) registered_us: Option<u64>,
    /// When a deregistration was first sent.
    leaving_us: Option<u64>,

    /// When a deregistration was first acknowledged.
    pub(super) left_us: Option<u64>,
    /// When the first request to free the provider's id with an unknown outcome was sent.
    freed_us: Option<u64>,
    /// Whether a registration had an unknown outcome, so that it may still take effect.
    pub(super) has_stray_registration: bool,
}

impl Lifecycle {
    /// Returns whether the provider is serving calls at `at_us`.
    pub(super) fn is_serving(&self, at_us: u64) -> bool {
        self.up_us.is_some_and(|up| up <= at_us) && self.down.is_none_or(|(down, _)| at_us < down)
    }

    /// Returns whether the provider is serving at `at_us`, and is not shutting down.
    pub(super) fn wants_calls(&self, at_us: u64) -> bool {
        let mut shutdown = [self.draining_us, self.leaving_us].into_iter().flatten();
        self.is_serving(at_us) && shutdown.all(|from_us| at_us < from_us)
    }

    /// Returns whether an acknowledged request keeps the provider's session alive at `at_us`.
    pub(super) fn is_renewed(&self, at_us: u64, timeout_us: u64) -> bool {
        self.renewals.iter().any(covers(at_us, timeout_us))
    }

    /// Returns whether one of the provider's own requests may have removed its registration by
    /// `at_us`.
    pub(super) fn may_have_removed_itself(&self, at_us: u64) -> bool {
        let mut removals = [self.leaving_us, self.freed_us].into_iter().flatten();
        removals.any(|sent_us| sent_us <= at_us)
    }
}

/// Returns a predicate that tells whether a renewal, given by its send and acknowledgement times,
/// keeps the session alive at `at_us`.
fn covers(at_us: u64, timeout_us: u64) -> impl Fn(&(u64, u64)) -> bool {
    move |&(sent, acknowledged)| acknowledged <= at_us && at_us < sent.saturating_add(timeout_us)
}

/// The lifecycles of all providers, by id.
pub(super) type Lifecycles = BTreeMap<String, Lifecycle>;

/// Reconstructs the lifecycles of all providers from the history of a run.
pub(super) fn lifecycles(events: &[TimedEvent]) -> Lifecycles {
    let mut lives = Lifecycles::new();
    for TimedEvent { at_us, what } in events {
        match what {
            Event::Up { provider } => {
                lives.entry(provider.clone()).or_default().up_us = Some(*at_us);
            }
            Event::Draining { provider } => {
                lives.entry(provider.clone()).or_default().draining_us = Some(*at_us);
            }
            Event::Down { provider, end } => {
                let life = lives.entry(provider.clone()).or_default();
                life.down = life.down.or(Some((*at_us, *end)));
            }
            Event::Asked { site, what, provider, start_us, result, .. } if !provider.is_empty() => {
                let life = lives.entry(provider.clone()).or_default();
                life.site = *site;

                let succeeded = *result == RequestOutcome::Ok;
                match what {
                    RequestKind::Open if succeeded => life.opened_us = Some(*start_us),
                    RequestKind::Register if succeeded => {
                        life.registrations_us.push(*start_us);
                        life.acknowledgements_us.push(*at_us);
                        life.registered_us = life.registered_us.or(Some(*at_us));
                        life.renewals.push((life.opened_us.unwrap_or(*start_us), *at_us));
                    }
                    RequestKind::Register if *result == RequestOutcome::Unknown => {
                        life.has_stray_registration = true;
                    }
                    RequestKind::Renew if succeeded => life.renewals.push((*start_us, *at_us)),
                    RequestKind::Ping if succeeded => life.pings.push((*start_us, *at_us)),
                    // The provider tried to remove a leftover registration of its own id. If the
                    // outcome is unknown, the request may still take effect later and remove the
                    // new registration.
                    RequestKind::Free if *result == RequestOutcome::Unknown => {
                        life.freed_us = life.freed_us.or(Some(*start_us));
                    }
                    RequestKind::Deregister => {
                        life.leaving_us = life.leaving_us.or(Some(*start_us));
                        life.left_us = life.left_us.or(succeeded.then_some(*at_us));
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }
    lives
}
