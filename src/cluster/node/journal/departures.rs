//! The instances that are no longer registered, with the way they ended. Overviews and `roost doctor` name them until they return.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use super::Moment;
use super::change::Author;
use super::history::{Happened, What, cause};
use crate::checkup::{Lost, service_at};
use crate::node::{Node, NodeMonitoring};
use crate::registry::{Absence, Finding, noted_at};
use crate::traffic::{RETIRED, Remark};
use crate::tree::Tree;
use crate::types::{AclId, AclList, Data, Event, EventKind, SessionId, Silence, ZnodePath};

/// How long a missing instance is reported, ms.
const LATELY_MS: u64 = 3_600_000;
/// How long it is reported if its list is empty, ms. Otherwise a service without instances would look healthy after an hour.
pub(super) const LATELY_IF_EMPTY_MS: u64 = 24 * LATELY_MS;
/// The maximum number of services that [`NodeMonitoring::lost_providers`] returns.
const SERVICES_MAX: usize = 2_000;
/// For how many services without instances a node asks who follows them, and how often.
const MISSED_MAX: usize = 200;
const MISSED_EVERY: Duration = Duration::from_secs(5);
/// The pause is at least so many times as long as asking took.
const REST: u32 = 20;

/// An instance that is no longer registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departure {
    /// The transaction that ended it.
    pub zxid: u64,
    /// When it ended, or fell silent before, by the leader's clock, ms since 1970.
    pub at_ms: u64,
    /// The path of its registration.
    pub path: ZnodePath,
    /// How it ended: [`Happened::Left`], [`Happened::Expired`] or [`Happened::Removed`].
    pub what: Happened,
    /// Its session, or [`SessionId::NONE`].
    pub session: SessionId,
    /// The data of its registration.
    pub data: Option<Data>,
    /// The access control list of its registration.
    pub acl: AclList,
    /// Who ended it, for people. `None` if it fell silent.
    pub by: Option<String>,
    /// Why, for people: as the person has said, or as the registry has found out.
    pub reason: Option<String>,
    /// Whether it expired because its program had ended, and not only because it was silent.
    pub has_died: bool,
    /// Whether clients still follow its service, although the last instance has deregistered.
    pub is_missed: bool,
}

impl Departure {
    pub(super) fn bytes(&self) -> usize {
        let texts = [&self.by, &self.reason].into_iter().flatten();
        self.path.as_str().len()
            + self.data.as_ref().map_or(0, |data| data.len())
            + texts.map(String::len).sum::<usize>()
    }

    /// Returns whether the instance is still reported as missing.
    fn is_missing(&self, tree: &Tree, now_ms: u64) -> bool {
        let age_ms = now_ms.saturating_sub(self.at_ms);
        let is_list_empty = || {
            let list = tree.services().list(self.path.parent_str().unwrap_or_default());
            list.is_some_and(|list| list.entries == 0)
        };
        tree.get(self.path.as_str()).is_none()
            && !self.is_given_up(tree)
            && (age_ms <= LATELY_MS || age_ms <= LATELY_IF_EMPTY_MS && is_list_empty())
    }

    /// Returns whether somebody has retired its service since.
    fn is_given_up(&self, tree: &Tree) -> bool {
        if tree.get(RETIRED).is_none_or(|all| all.num_children() == 0) {
            return false;
        }
        let list = tree.layouts().list_at(self.path.parent_str().unwrap_or_default());
        let note = list.and_then(|it| Remark::on_service(it.namespace, &it.service).ok());
        let note = note.and_then(|note| tree.get(note.as_str()));
        note.is_some_and(|note| note.stat().mtime_ms >= self.at_ms)
    }
}

/// Returns the instances whose registrations a transaction has deleted. `why` says what was known of an expired session, and `author` who has
/// removed the others. Cost: O(events).
pub(super) fn ended(
    at: Moment,
    why: Option<Silence>,
    author: &Author,
    events: &[Event],
    ended: &[(&Event, What)],
) -> Vec<Departure> {
    // The notes about silent instances are deleted with them.
    let silent = events.iter().filter_map(|event| {
        let instance = noted_at(event.path.as_str())?;
        let finding = Finding::read(event.data.as_deref()?)?;
        let is_over = event.kind == EventKind::Deleted && !finding.health().is_healthy();
        let is_refused = finding.absence == Some(Absence::Refused);
        is_over.then_some((instance, (event.stat.mtime_ms, is_refused)))
    });
    let silent: HashMap<ZnodePath, (u64, bool)> = silent.collect();
    let is_closed = matches!(why, Some(Silence::Refused | Silence::Disconnected));
    let departure = |(event, what): &(&Event, What)| {
        let (Author { by, reason }, what) = (cause(*what, author), what.0);
        let (since_ms, is_refused) = silent.get(&event.path).copied().unwrap_or((at.at_ms, false));
        Departure {
            zxid: at.zxid,
            at_ms: if what == Happened::Expired { since_ms } else { at.at_ms },
            has_died: what == Happened::Expired && (is_refused || is_closed),
            path: event.path.clone(),
            what,
            session: event.stat.ephemeral_owner,
            data: event.data.clone(),
            acl: event.acl.clone(),
            by,
            reason,
            is_missed: false,
        }
    };
    ended.iter().map(departure).collect()
}

/// Returns the instances that are missing, of all departures, the latest first. Only the last end of an instance counts.
fn missing(mut all: Vec<Arc<Departure>>, tree: &Tree, now_ms: u64) -> Vec<Arc<Departure>> {
    let mut seen = HashSet::new();
    all.retain(|one| seen.insert(one.path.clone()) && one.is_missing(tree, now_ms));
    all
}

/// The name of a service without providers that the client cannot see. It has to learn that there is one.
pub const HIDDEN_WITHOUT: &str = "a service that this user may not see";
/// The name of all others that it cannot see.
const HIDDEN: &str = "other services that this user may not see";

/// A service whose providers expired lately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Losing {
    /// Its name, with its namespace if it has one.
    pub service: String,
    /// Providers that have not returned.
    pub lost: u64,
    /// Remaining providers.
    pub left: u64,
}

impl NodeMonitoring<'_> {
    /// Returns the instances that ended within the last hour and have not returned, the latest first. Those of services without any
    /// instance are included for a day. Cost: O(departures within a day).
    pub fn departures(self) -> Vec<Arc<Departure>> {
        let now_ms = self.node.wall_ms();
        let journal = &self.node.inner.applier.journal;
        let all = journal.kept.lock().departures.latest_first().cloned().collect();
        // The tree is read last, because an instance may return meanwhile.
        let mut all = missing(all, &self.node.local(), now_ms);
        let missed = self.node.inner.monitoring.missed.lock();
        for one in all.iter_mut().filter(|one| one.what == Happened::Left && !missed.is_empty()) {
            if one.path.parent().is_some_and(|list| missed.contains(&list)) {
                *one = Arc::new(Departure { is_missed: true, ..Departure::clone(one) });
            }
        }
        all
    }

    /// Returns how many providers have expired and are missing, by the path of their service's list.
    pub fn lost_providers(self) -> BTreeMap<String, Lost> {
        by_list(&self.departures())
    }

    /// Returns the services with providers that have expired and are missing. The services that a client cannot see are one item
    /// without a name.
    pub fn losing_services(self, authority: &[AclId]) -> Vec<Losing> {
        let tree = self.node.local();
        let lost = self.lost_providers();
        let one = |(path, lost): (String, Lost)| Losing {
            service: service_at(&tree, &path),
            lost: lost.providers,
            left: tree.providers(&path, tree.cluster_ms()).0,
        };
        let is_shown =
            |path: &str| ZnodePath::parse(path).is_ok_and(|path| tree.is_found(&path, authority));
        let (shown, hidden): (Vec<_>, Vec<_>) =
            lost.into_iter().partition(|(path, _)| is_shown(path));
        let mut all: Vec<Losing> = shown.into_iter().map(one).collect();
        let (without, others): (Vec<Losing>, Vec<Losing>) =
            hidden.into_iter().map(one).partition(|service| service.left == 0);
        for (name, some) in [(HIDDEN_WITHOUT, without), (HIDDEN, others)] {
            if !some.is_empty() {
                let (lost, left) = (some.iter().map(|it| it.lost), some.iter().map(|it| it.left));
                let service = name.to_owned();
                all.push(Losing { service, lost: lost.sum(), left: left.sum() });
            }
        }
        all
    }
}

/// Asks all members again and again who follows services whose last instances have deregistered. Never returns.
pub(crate) async fn look_for_missed(node: Node) {
    let clock = node.inner.applier.clock.clone();
    loop {
        let (begun_us, mut missed) = (clock.now_micros(), BTreeSet::new());
        for list in deserted(&node).into_iter().take(MISSED_MAX) {
            if !node.watching().followers(&list).await.all.is_empty() {
                missed.insert(list);
            }
        }
        *node.inner.monitoring.missed.lock() = missed;
        let took = Duration::from_micros(clock.now_micros().saturating_sub(begun_us));
        tokio::time::sleep(MISSED_EVERY.max(took * REST)).await;
    }
}

/// Returns the lists whose last instances have deregistered.
fn deserted(node: &Node) -> BTreeSet<ZnodePath> {
    let (all, tree) = (node.monitoring().departures(), node.local());
    let left = all.iter().filter(|one| one.what == Happened::Left);
    let lists = left.filter_map(|one| one.path.parent());
    let is_empty =
        |list: &ZnodePath| tree.services().list(list.as_str()).is_none_or(|list| list.entries == 0);
    lists.filter(is_empty).collect()
}

/// Counts the expired ones.
fn by_list(departures: &[Arc<Departure>]) -> BTreeMap<String, Lost> {
    let mut lists: BTreeMap<String, Lost> = BTreeMap::new();
    for Departure { path, at_ms, .. } in
        departures.iter().map(Arc::as_ref).filter(|one| one.what == Happened::Expired)
    {
        let list = path.parent_str().unwrap_or_default();
        if lists.len() >= SERVICES_MAX && !lists.contains_key(list) {
            continue;
        }
        let lost = lists.entry(list.to_owned()).or_default();
        lost.providers += 1;
        lost.last_ms = lost.last_ms.max(*at_ms);
    }
    lists
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::{path, put, with_session};
    use crate::types::Stat;

    const DAY_MS: u64 = 86_400_000;

    fn deleted(at: &str) -> Event {
        Event {
            kind: EventKind::Deleted,
            path: path(at),
            data: None,
            stat: Stat::default(),
            acl: AclList::default(),
            parent_acl: AclList::default(),
            is_silent: true,
            former: None,
            key_states: None,
        }
    }

    /// Returns what is missing after these departures.
    fn missing_of(
        all: &[(u64, &str, Happened, Option<Silence>)],
        tree: &Tree,
        now_ms: u64,
    ) -> Vec<Arc<Departure>> {
        let one = |(at_ms, at, what, why): &(u64, &str, Happened, Option<Silence>)| {
            let event = deleted(at);
            let at = Moment { zxid: 1, at_ms: *at_ms };
            ended(at, *why, &Author::default(), &[], &[(&event, (*what, None))])
        };
        missing(all.iter().rev().flat_map(one).map(Arc::new).collect(), tree, now_ms)
    }

    #[test]
    fn an_instance_that_returned_and_deregistered_is_not_lost() {
        let all = [
            (1, "/services/web/providers/a", Happened::Expired, None),
            (2, "/services/web/providers/b", Happened::Expired, None),
            (3, "/services/web/providers/a", Happened::Left, None),
        ];
        let missing = missing_of(&all, &Tree::new(), 4);
        let ended: Vec<_> = missing.iter().map(|one| (one.path.name(), one.what)).collect();
        assert_eq!(ended, [("a", Happened::Left), ("b", Happened::Expired)]);
        assert_eq!(by_list(&missing)["/services/web/providers"].providers, 1);
    }

    #[test]
    fn a_program_that_ended_has_died_and_a_silent_one_may_run() {
        let all = [
            (1, "/services/web/providers/a", Happened::Expired, Some(Silence::Refused)),
            (1, "/services/web/providers/b", Happened::Expired, Some(Silence::Silent)),
            (1, "/services/web/providers/c", Happened::Expired, Some(Silence::Disconnected)),
        ];
        let missing = missing_of(&all, &Tree::new(), 2);
        let died = missing.iter().filter(|one| one.has_died).map(|one| one.path.name());
        assert_eq!(died.collect::<Vec<_>>(), ["c", "a"]);
    }

    #[test]
    fn the_last_instance_is_missing_for_longer_than_an_hour() {
        let (mut tree, session) = with_session();
        put(&mut tree, session, "/services/web/providers/a", r#"{"host":"a","port":1}"#);
        put(&mut tree, SessionId::NONE, "/services/db/providers", "");
        let all = ["/services/web/providers/b", "/services/db/providers/b"];
        let all = all.map(|gone| (1, gone, Happened::Expired, None));
        let missing = |now_ms| {
            let missing = missing_of(&all, &tree, now_ms);
            missing.iter().map(|one| one.path.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(missing(LATELY_MS).len(), 2);
        assert_eq!(missing(2 * LATELY_MS), ["/services/db/providers/b"]);
        assert!(missing(DAY_MS + 2).is_empty());
    }
}
