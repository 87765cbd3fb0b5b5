//! Finds a detour while the direct link to a member is broken, and gives it up afterwards.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use roost_core::types::NodeId;

use super::Router;
use super::state::LinkState;
use crate::peer::Peer;
use crate::peer::dialer::Routing;

/// Every change of the route closes connections, so each return to a link that flaps waits twice as
/// long as the last one. The wait grows to this many times the first. A link that has worked for
/// that long starts afresh.
pub(super) const RETURN_FACTOR_MAX: u32 = 32;

/// A path over which a probe has succeeded.
struct Detour {
    hops: Vec<NodeId>,
    /// The connection that carried the probe.
    peer: Peer,
}

impl Router {
    /// Keeps the route to `to` on a working detour whenever its direct link is broken. Never
    /// returns.
    pub(super) async fn run_detours(self: &Arc<Self>, to: NodeId, addr: &str) {
        let delay_max = self.timing.link_return * RETURN_FACTOR_MAX;
        let mut last_return: Option<(Instant, Duration)> = None;

        loop {
            self.wait_for_link(to, LinkState::is_broken).await;
            let delay = match last_return {
                Some((at, delay)) if at.elapsed() < delay_max => delay_max.min(2 * delay),
                _ => self.timing.link_return,
            };

            tokio::select! {
                biased;
                () = self.wait_until_repaired(to, delay) => {}
                never = self.keep_detour(to, addr) => match never {},
            }

            if self.route(to).is_detour() {
                tracing::info!(node = to, "the direct link to another node works again");
                self.update_link(to, |link| link.set_route(Vec::new()));
                last_return = Some((Instant::now(), delay));
            }
        }
    }

    /// Waits until the direct link is the better route again: it has worked for `delay`, or it
    /// works and the detour does not.
    async fn wait_until_repaired(&self, to: NodeId, delay: Duration) {
        let is_detour_useless =
            |link: &LinkState| !link.route.is_detour() || link.is_detour_overdue;
        loop {
            self.wait_for_link(to, |link| !link.is_broken()).await;

            let interrupted = self.wait_for(|state| {
                let link = state.links.get(&to)?;
                (link.is_broken() || is_detour_useless(link)).then(|| link.is_broken())
            });
            let is_broken_again = timeout(delay, interrupted).await.unwrap_or(false);
            if !is_broken_again {
                return;
            }
        }
    }

    async fn keep_detour(self: &Arc<Self>, to: NodeId, addr: &str) -> Infallible {
        let mut detour = self.find_detour(to, addr).await;
        loop {
            let relays = &detour.hops[..detour.hops.len() - 1];
            tracing::warn!(
                node = to,
                ?relays,
                "cannot reach another node directly: using a detour. Run `roost doctor` for details"
            );
            self.update_link(to, |link| link.set_route(detour.hops.clone()));

            let replacement = tokio::select! {
                biased;
                () = self.wait_until_lost(to, &detour) => None,
                replacement = self.find_detour(to, addr) => Some(replacement),
            };
            detour = match replacement {
                Some(replacement) => replacement,
                None => {
                    self.update_link(to, |link| link.set_route(Vec::new()));
                    self.find_detour(to, addr).await
                }
            };
        }
    }

    /// Probes `detour` until a probe fails.
    async fn wait_until_lost(&self, to: NodeId, detour: &Detour) {
        loop {
            sleep(self.timing.link_probe).await;
            let probe = self.probe_detour(to, &detour.peer, &detour.hops);
            let on_overdue = |link: &mut LinkState| link.is_detour_overdue = true;
            if self.report_if_overdue(&detour.hops, 1, probe, on_overdue).await.is_err() {
                return;
            }
            self.update_link(to, |link| link.is_detour_overdue = false);
        }
    }

    /// Waits until a new detour is needed, and a probe over one has succeeded.
    async fn find_detour(self: &Arc<Self>, to: NodeId, addr: &str) -> Detour {
        let mut avoided = None;
        loop {
            let hops = self.wait_for(|state| state.next_detour(to, avoided)).await;
            let peer = self.new_peer(to, addr, None, Routing::Fixed(self.clone(), hops.clone()));

            // The table may not show yet that this path is broken too.
            let is_outdated = self.wait_for(|state| {
                (state.next_detour(to, avoided).as_ref() != Some(&hops)).then_some(())
            });
            let result = tokio::select! {
                biased;
                () = is_outdated => continue,
                result = self.probe_detour(to, &peer, &hops) => result,
            };

            match result {
                Ok(()) => return Detour { hops, peer },
                Err(error) => {
                    tracing::debug!(node = to, ?hops, %error, "a detour does not work");
                    avoided = hops.first().copied();
                    sleep(self.timing.link_probe / 2).await;
                }
            }
        }
    }
}
