//! Follows one path, on a stream of its own or on a shared one.
//!
//! A shared stream resumes whenever its followers change, and a `history` policy can forbid the
//! replay of what it has missed. A follower that needs every single change therefore cannot share.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::backoff::Backoff;
use super::registry::Registry;
use super::shared_watch::WatchShare;
use super::warnings::StaleWarning;
use crate::client::model::{Change, Snapshot, WatchEvent};
use crate::client::{
    Error, PollResponse, Watch, WatchFilter, WatchKind, WatchPosition, stale_node_error,
};

/// How long a follower waits for others to catch up, before it uses another connection.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause between two attempts to catch up.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) enum PathUpdate {
    Snapshot(Snapshot),
    Change(Change),
}

#[derive(Debug)]
enum FollowerPhase {
    Starting,
    CatchingUp { since: WatchPosition, not_before: Instant },
    Sharing(WatchShare),
    Alone(Box<Watch>),
}

#[derive(Debug)]
pub(super) struct PathFollower {
    registry: Registry,
    filter: WatchFilter,
    phase: FollowerPhase,
    /// What remains of the latest response, whose size the node limits.
    ready: VecDeque<PathUpdate>,
    backoff: Backoff,
    warning: StaleWarning,
    has_started: bool,
    pub(super) may_share: bool,
    pub(super) allows_stale: bool,
    /// Whether the latest response came from a node without a quorum.
    pub(super) is_stale: bool,
}

impl PathFollower {
    pub(super) fn new(registry: &Registry, kind: WatchKind, path: &str) -> PathFollower {
        let filter = WatchFilter { kind, path: path.to_owned() };
        let mut warning = StaleWarning::new(&registry.warnings);
        warning.set_subjects([&filter.path]);

        PathFollower {
            registry: registry.clone(),
            filter,
            warning,
            phase: FollowerPhase::Starting,
            ready: VecDeque::new(),
            backoff: Backoff::up_to(RETRY_DELAY_MAX),
            has_started: false,
            may_share: kind == WatchKind::Data,
            allows_stale: false,
            is_stale: false,
        }
    }

    /// Waits for the next update. The first one is a snapshot, after which this only fails if the
    /// cluster rejects the subscription. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<PathUpdate, Error> {
        if self.has_started {
            return self.receive().await;
        }

        let allows_stale = self.allows_stale;
        let client = self.registry.client();
        let filter = self.filter.clone();
        let from_newest_node =
            async { client.wait_for_outage().await.catch_up(&filter, None, false).await };
        let first = tokio::select! {
            update = self.receive() => update.map_err(advise_allow_stale)?,
            response = from_newest_node, if allows_stale => {
                self.accept(response?);
                self.receive().await?
            }
        };

        self.has_started = true;
        Ok(first)
    }

    async fn receive(&mut self) -> Result<PathUpdate, Error> {
        loop {
            if let Some(update) = self.ready.pop_front() {
                return Ok(update);
            }

            match &mut self.phase {
                FollowerPhase::Starting if self.may_share => {
                    let response = self.catch_up(None).await?;
                    self.accept(response);
                }
                FollowerPhase::Starting => {
                    self.registry.learn_members().await;
                    self.watch_alone(None, None);
                }
                FollowerPhase::Alone(watch) => match self.warning.next_event(watch).await {
                    Ok(WatchEvent::Snapshot(state)) => return Ok(PathUpdate::Snapshot(state)),
                    Ok(WatchEvent::Change(change)) => return Ok(PathUpdate::Change(change)),
                    Ok(_) => self.backoff.succeeded(),
                    Err(error) if !self.has_started || is_rejection(&error) => return Err(error),
                    Err(_) => sleep(self.backoff.failed(rand::random())).await,
                },
                FollowerPhase::CatchingUp { since, not_before } => {
                    let since = since.clone();
                    sleep_until(*not_before).await;
                    match self.catch_up(Some(&since)).await {
                        Ok(response) => self.accept(response),
                        Err(error) => {
                            self.schedule_catch_up(since);
                            if is_rejection(&error) {
                                return Err(error);
                            }
                            self.warning.record_failure(&error);
                        }
                    }
                }
                FollowerPhase::Sharing(share) => match share.next().await {
                    Ok(change) => {
                        self.backoff.succeeded();
                        return Ok(PathUpdate::Change(change));
                    }
                    Err(since) => self.schedule_catch_up(since),
                },
            }
        }
    }

    fn watch_alone(&mut self, since: Option<u64>, cluster: Option<String>) {
        // The snapshot of a node without a quorum could undo changes that were already returned.
        let watch = self.registry.tree().watch(std::slice::from_ref(&self.filter), since);
        self.phase = FollowerPhase::Alone(Box::new(watch.with_cluster(cluster).requiring_quorum()));
    }

    async fn catch_up(&self, since: Option<&WatchPosition>) -> Result<PollResponse, Error> {
        let _turn = timeout(TURN_TIMEOUT, self.registry.watches.catch_ups.acquire()).await;
        self.registry.learn_members().await;

        // By default, the cluster's mode decides whether a single value needs a quorum.
        let requires_quorum = self.allows_stale || self.filter.kind != WatchKind::Data;
        self.registry.tree().catch_up(&self.filter, since, requires_quorum).await
    }

    fn accept(&mut self, response: PollResponse) {
        let PollResponse { zxid, cluster, changes, snapshot, stale } = response;
        self.ready.extend(snapshot.map(PathUpdate::Snapshot));
        self.ready.extend(changes.into_iter().map(PathUpdate::Change));
        self.is_stale = stale;
        if stale {
            self.warning.record_failure(&stale_node_error());
        } else {
            self.warning.record_success();
        }

        let since = WatchPosition { cluster, zxid };
        if stale {
            self.schedule_catch_up(since);
        } else if !self.may_share {
            self.watch_alone(Some(zxid), since.cluster);
        } else {
            let share = WatchShare::join(&self.registry, &self.filter, &since);
            self.phase = FollowerPhase::Sharing(share);
        }
    }

    fn schedule_catch_up(&mut self, since: WatchPosition) {
        let not_before = Instant::now() + self.backoff.failed(rand::random());
        self.phase = FollowerPhase::CatchingUp { since, not_before };
    }
}

/// Returns whether `error` is a definite response, rather than a sign of an outage.
pub(super) fn is_rejection(error: &Error) -> bool {
    error.status().is_some_and(|status| status < 500 && status != 429)
}

pub(super) fn advise_allow_stale(error: Error) -> Error {
    with_outage_advice(error, "use `allow_stale` to start from a state that may be out of date")
}

/// Replaces a node's advice for `no_leader`, which names a parameter of the HTTP API.
pub(super) fn with_outage_advice(mut error: Error, advice: &str) -> Error {
    if let Error::Refused(refusal) = &mut error
        && refusal.code == "no_leader"
    {
        refusal.message = format!("no node that responds has a quorum: {advice}");
    }
    error
}
