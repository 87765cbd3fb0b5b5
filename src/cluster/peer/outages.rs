//! Notices the outages of a link that carries a long transfer, so that a retry can avoid the link.
//!
//! A running transfer never changes its route. It would lose its progress, and nothing tells
//! whether another route is faster. But the rare probes of a busy link can miss every outage of a
//! link that flaps, and each attempt would then fail in the same way.
//!
//! A failed transfer alone says nothing about its link, because the member may have restarted or
//! paused. A relay can be much slower, and the transfer would delay the writes that need it.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, sleep_until};

use roost_core::limits::{PEER_PING_MS, PEER_SILENCE_MS_MAX};

use super::dialer::{Dialer, Routing};
use super::routing::Router;
use super::stream::StreamMonitor;

/// A transfer checks its link after this long without a ping, or without room in its queue. The
/// receiver's pings travel in the opposite direction, so they do not queue behind the transfer.
const STALL: Duration = Duration::from_millis(2 * PEER_PING_MS);
/// The pause between two checks during one stall.
const CHECK_PAUSE: Duration = Duration::from_millis(250);
/// For this long after an outage, new transfers take a relay. The stall had begun before the
/// outage was noticed, so a connection that it has broken times out sooner than this. A later
/// failure has another cause.
const AVOIDANCE: Duration = Duration::from_millis(PEER_SILENCE_MS_MAX);

impl Dialer {
    /// See [`Peer::watch_for_outages`](super::Peer::watch_for_outages).
    pub(super) async fn watch_for_outages(&self, stream: StreamMonitor) -> Infallible {
        let Routing::Current(router) = &self.routing else { return pending().await };

        loop {
            let is_stalled = || stream.stalled_since().elapsed() >= STALL;
            sleep_until(stream.stalled_since() + STALL).await;

            // The relay comes first. A member that returns between the two checks would otherwise
            // look like a broken link. And if the transfer has moved on by the end, the connection
            // may have timed out only because it was queued behind the transfer.
            let is_outage = is_stalled()
                && self.can_connect_through_relay(router).await
                && is_stalled()
                && !self.can_connect_directly().await
                && is_stalled();

            if is_outage {
                router.record_outage(self.to);
            }
            sleep(CHECK_PAUSE).await;
        }
    }

    /// See [`Peer::around_recent_outage`](super::Peer::around_recent_outage).
    pub(super) fn around_recent_outage(&self) -> Option<Dialer> {
        let Routing::Current(router) = &self.routing else { return None };
        router.last_outage(self.to).filter(|at| at.elapsed() < AVOIDANCE)?;

        // The router's own detour may be a callback, which is as fast as the direct link.
        if router.is_bypassing_broken_link(self.to) || router.claim_retry_after_block(self.to) {
            return None;
        }
        self.through_relay(router)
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
