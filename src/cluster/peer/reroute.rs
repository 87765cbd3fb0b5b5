//! Decides when a long transfer should start over on another route.
//!
//! Such a transfer does not follow the router. It would lose its progress, and it is itself what
//! delays the probes of a slow link. There are two exceptions:
//!
//! - The direct link flaps, while a relay reaches the member. The rare probes of a busy link can
//!   miss every outage, and the transfer would keep failing.
//! - The transfer has started on a detour that ends right away. A member that joins or returns is
//!   often reached through a relay first, although its direct link works.
//!
//! A failed transfer alone says nothing about its link, because the member may have restarted or
//! paused. A relay can be much slower, and the transfer would delay the writes that need it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, sleep_until};

use roost_core::limits::PEER_PING_MS;

use super::dialer::{Dialer, Routing};
use super::routing::Router;
use super::stream::StreamMonitor;

/// After this long without a ping, a transfer checks its link. The receiver's pings travel in the
/// opposite direction, so they do not queue behind the transfer.
const SILENCE: Duration = Duration::from_millis(2 * PEER_PING_MS);
/// The pause between two checks during one silence.
const CHECK_PAUSE: Duration = Duration::from_millis(250);

/// Why a transfer should start over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Reroute {
    #[error("the direct link works again")]
    ToDirectLink,
    #[error("the direct link flaps, but a relay reaches the member")]
    ToRelay,
}

impl Dialer {
    /// See [`Peer::wait_for_reroute`](super::Peer::wait_for_reroute).
    pub(super) async fn wait_for_reroute(&self, stream: StreamMonitor) -> Reroute {
        let Routing::Current(router) = &self.routing else { return pending().await };

        let reroute = if router.route(self.to).has_relays() {
            self.wait_for_early_return(router).await;
            Reroute::ToDirectLink
        } else {
            self.wait_until_flapping(router, &stream).await;
            Reroute::ToRelay
        };

        stream.abandon();
        reroute
    }

    /// Returns if the current detour ends right away, and otherwise never.
    async fn wait_for_early_return(&self, router: &Router) {
        // The last probe of a busy link can be seconds old, so check that it still works.
        if !(router.is_detour_brief(self.to).await && self.can_connect_directly().await) {
            pending().await
        }
    }

    /// Waits for an outage of the direct link that closely follows another one. A transfer often
    /// survives a single outage, and the router deals with one that lasts.
    async fn wait_until_flapping(&self, router: &Arc<Router>, stream: &StreamMonitor) {
        let mut counted_silence = None;
        loop {
            let silent_since = stream.last_received();
            let is_silent = || stream.last_received() == silent_since;
            sleep_until(silent_since + SILENCE).await;

            // The relay comes first. A member that returns between the two checks would otherwise
            // look like a broken link.
            let is_outage = is_silent()
                && counted_silence != Some(silent_since)
                && self.can_connect_through_relay(router).await
                && is_silent()
                && !self.can_connect_directly().await;

            if is_outage {
                router.record_outage(self.to);
                if router.is_flapping(self.to) {
                    return;
                }
                counted_silence = Some(silent_since);
            }
            sleep(CHECK_PAUSE).await;
        }
    }

    /// See [`Peer::around_flapping_link`](super::Peer::around_flapping_link).
    pub(super) fn around_flapping_link(&self) -> Option<Dialer> {
        let Routing::Current(router) = &self.routing else { return None };
        self.through_relay(router).filter(|_| router.is_flapping(self.to))
    }

    fn through_relay(&self, router: &Arc<Router>) -> Option<Dialer> {
        let hops = router.indirect_path(self.to)?;
        Some(Dialer { routing: Routing::Fixed(router.clone(), hops), ..self.clone() })
    }

    async fn can_connect_through_relay(&self, router: &Arc<Router>) -> bool {
        let Some(relayed) = self.through_relay(router) else { return false };
        relayed.dial(None).await.is_ok()
    }

    async fn can_connect_directly(&self) -> bool {
        Dialer { routing: Routing::Direct, ..self.clone() }.dial(None).await.is_ok()
    }
}
