//! Chooses a primary with an AP registry, which has no locks: every replica registers, and the
//! longest-registered replica of a shard is its primary.
//!
//! On its own, that rule gives each side of a partition a primary. The replicas therefore add the
//! safeguards that clusters with eventually consistent membership use:
//!
//! - The *majority rule*: a replica acts only while its list has more than half of all replicas of
//!   the service. When it loses that majority it gives up its seniority, so that it does not
//!   displace its successor after the partition.
//! - A new primary waits until its predecessor must have noticed that it is cut off.
//! - A primary stops one timeout after its last acknowledged heartbeat.
//! - Every heartbeat repeats the registration, in case a node has lost it.
//!
//! Each replica also records what it would have done without the majority rule.

use std::collections::BTreeSet;

use roost::client::model::Registration;
use tokio::time::sleep;

use super::primary::{CHECK_INTERVAL, Role};
use super::{Context, Node, SHARDS};
use crate::client::{RequestError, Session};
use crate::workload::{Clients, World};

/// The service that the replicas of all shards belong to.
const SERVICE: &str = "store";

/// A registered replica. Within a shard, the most senior one sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Member {
    shard: u8,
    since_us: u64,
    site: u8,
}

impl Member {
    fn id(self) -> String {
        format!("{}-{}-{}", self.shard, self.since_us, self.site)
    }

    fn parse(id: &str) -> Option<Member> {
        let (shard, rest) = id.split_once('-')?;
        let (since_us, site) = rest.split_once('-')?;
        let since_us = since_us.parse().ok()?;
        Some(Member { shard: shard.parse().ok()?, since_us, site: site.parse().ok()? })
    }

    /// Returns whether this is the most senior replica of its shard in `list`.
    fn is_senior(self, list: &[Member]) -> bool {
        list.iter().filter(|member| member.shard == self.shard).min() == Some(&self)
    }
}

/// Returns whether `list` has more than half of the replicas at all `sites`.
fn has_majority(list: &[Member], sites: u8) -> bool {
    // A replica that has restarted is listed twice until its old session expires.
    let replicas: BTreeSet<_> = list.iter().map(|member| (member.shard, member.site)).collect();
    replicas.len() * 2 > usize::from(SHARDS) * usize::from(sites)
}

/// Takes a role once the replica has been eligible for long enough.
struct Takeover<'a> {
    role: &'a mut Role,
    delay_us: u64,
    eligible_since_us: Option<u64>,
}

impl Takeover<'_> {
    fn update(&mut self, is_eligible: bool, now_us: u64, sure_until_us: u64) {
        if !is_eligible {
            self.eligible_since_us = None;
            self.role.step_down();
        } else if now_us >= *self.eligible_since_us.get_or_insert(now_us) + self.delay_us {
            self.role.act_until(sure_until_us);
        }
    }
}

/// Competes for the role's shard. `unguarded` is the role without the majority rule. Never returns.
pub(super) async fn compete(
    context: &Context,
    clients: Clients,
    role: &mut Role,
    unguarded: &mut Role,
) {
    let World { clock, timeout_ms, nodes, .. } = context.world;
    let timeout_us = timeout_ms * 1_000;
    let member = Member { shard: role.shard, since_us: 0, site: role.site };
    let mut replica = Registrant { context, clients, member, session: None, heartbeat_us: None };

    // The two sides of a partition notice it up to one heartbeat interval apart. The second
    // interval allows for replication and for polling.
    let delay_us = timeout_us / 3 * 2;
    let mut guarded = Takeover { role, delay_us, eligible_since_us: None };
    let mut unguarded = Takeover { role: unguarded, delay_us, eligible_since_us: None };

    let mut had_majority = false;
    loop {
        replica.send_heartbeat_if_due().await;

        if let Some(heartbeat_us) = replica.heartbeat_us
            && let Some(list) = replica.list().await
        {
            let (now_us, sure_until_us) = (clock.now_us(), heartbeat_us + timeout_us);
            let is_senior = replica.member.is_senior(&list);
            let has_majority = has_majority(&list, nodes);
            guarded.update(is_senior && has_majority, now_us, sure_until_us);
            unguarded.update(is_senior, now_us, sure_until_us);

            if had_majority && !has_majority {
                replica.leave().await;
            }
            had_majority = has_majority;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// The registry-facing side of a replica.
struct Registrant<'a> {
    context: &'a Context,
    clients: Clients,
    member: Member,
    session: Option<Session>,
    /// When the session's last acknowledged registration was sent.
    heartbeat_us: Option<u64>,
}

impl Registrant<'_> {
    /// Repeats the registration. Without a session, registers as the most junior replica.
    async fn send_heartbeat_if_due(&mut self) {
        let World { clock, timeout_ms, .. } = self.context.world;
        let sent_us = clock.now_us();
        if self.heartbeat_us.is_some_and(|last_us| sent_us < last_us + timeout_ms * 1_000 / 3) {
            return;
        }

        // A node that has lost its state would accept an expired session, and the replica would
        // then displace its successor.
        if sent_us >= self.heartbeat_us.unwrap_or(self.member.since_us) + timeout_ms * 1_000 {
            (self.session, self.heartbeat_us) = (None, None);
        }

        if self.session.is_none() {
            let open = |node: Node| async move { node.open(timeout_ms).await };
            self.session = self.context.ask(&mut self.clients, open).await.ok();
            self.member.since_us = sent_us;
        }
        let Some(session) = &self.session else { return };

        let id = Some(self.member.id());
        let registration = Registration { id, host: "127.0.0.1".into(), ..Registration::default() };
        let register =
            |node: Node| async move { node.register(session, SERVICE, &registration).await };
        match self.context.ask(&mut self.clients, register).await {
            Ok(()) => self.heartbeat_us = Some(sent_us),
            Err(RequestError::Expired) => (self.session, self.heartbeat_us) = (None, None),
            Err(_) => {}
        }
    }

    async fn list(&mut self) -> Option<Vec<Member>> {
        let read = |node: Node| async move { node.providers(SERVICE).await };
        let providers = self.context.ask(&mut self.clients, read).await.ok()?;
        Some(providers.list.keys().filter_map(|id| Member::parse(id)).collect())
    }

    /// Gives up the session, and with it the replica's seniority.
    async fn leave(&mut self) {
        self.heartbeat_us = None;
        let Some(session) = self.session.take() else { return };

        // If this fails, the session expires.
        let close = |node: Node| async move { node.close(&session).await };
        let _ = self.context.ask(&mut self.clients, close).await;
    }
}

#[cfg(test)]
mod tests {
    use super::{Member, has_majority};

    fn list(ids: &[&str]) -> Vec<Member> {
        ids.iter().map(|id| Member::parse(id).unwrap()).collect()
    }

    #[test]
    fn the_longest_registered_replica_of_each_shard_is_senior() {
        let list = list(&["0-900-1", "0-1000-2", "1-2000-1"]);
        let senior = list.iter().filter(|member| member.is_senior(&list));
        assert_eq!(senior.map(|member| member.id()).collect::<Vec<_>>(), ["0-900-1", "1-2000-1"]);
        assert!(!list[0].is_senior(&[]), "a replica that is not listed has no claim");
    }

    #[test]
    fn a_replica_that_is_listed_twice_counts_once_for_the_majority() {
        assert!(has_majority(&list(&["0-1-1", "1-1-1", "2-1-1", "0-1-2", "1-1-2"]), 3));
        assert!(!has_majority(&list(&["0-1-1", "1-1-1", "2-1-1", "0-1-2", "0-9-2"]), 3));
    }
}
