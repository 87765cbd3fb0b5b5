//! Decides when a long transfer should start over on another route.
//!
//! Such a transfer does not follow the router. It would lose its progress, and it is itself what
//! delays the probes of a slow link. There are two exceptions:
//!
//! - The direct link is down, but a relay reaches the member. The rare probes of a busy link can
//!   miss every outage of a link that flaps, and the transfer would fail again and again.
//! - The transfer has started on a detour that ends right away. A member that joins or returns is
//!   often reached through a relay first, although its direct link works.
//!
//! A failed transfer alone says nothing about its link, because the member may have restarted or
//! paused. A relay can be much slower, and the transfer would delay the writes that need it.

use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, sleep_until};

use roost_core::limits::PEER_PING_MS;

use super::dialer::{Dialer, Routing};
use super::stream::LastReceived;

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
    #[error("the direct link is down, but a relay reaches the member")]
    ToRelay,
}

impl Dialer {
    /// See [`Peer::wait_for_reroute`](super::Peer::wait_for_reroute).
    pub(super) async fn wait_for_reroute(&self, last_received: LastReceived) -> Reroute {
        let Routing::Current(router) = &self.routing else { return pending().await };

        if !router.route(self.to).has_relays() {
            self.wait_for_outage(last_received).await;
            return Reroute::ToRelay;
        }

        // The last probe of a busy link can be seconds old, so check that it still works.
        if router.is_detour_brief(self.to).await && self.can_connect_directly().await {
            return Reroute::ToDirectLink;
        }
        pending().await
    }

    /// Waits until the stream is silent because of its link, rather than because of the member.
    async fn wait_for_outage(&self, last_received: LastReceived) {
        loop {
            let silent_since = last_received.get();
            let is_silent = || last_received.get() == silent_since;
            sleep_until(silent_since + SILENCE).await;

            if is_silent() && self.is_relay_needed().await && is_silent() {
                return;
            }
            sleep(CHECK_PAUSE).await;
        }
    }

    /// Returns whether a new connection can be opened through a relay, but not directly.
    async fn is_relay_needed(&self) -> bool {
        let Some(relayed) = self.through_relay() else { return false };

        // In the opposite order, a member that returns in between would look like a broken link.
        relayed.dial(None).await.is_ok() && !self.can_connect_directly().await
    }

    async fn can_connect_directly(&self) -> bool {
        Dialer { routing: Routing::Direct, ..self.clone() }.dial(None).await.is_ok()
    }
}
