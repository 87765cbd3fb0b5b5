//! Applies notification policies, which spread a transaction's events over time by delivering them
//! to clients in waves.

use roost_core::policy::{Kind, Mode, Notify, Policies, PolicySpec, Urgency};
use roost_core::registry::is_etcd_path;
use roost_core::system::{DRAINS, EFFECTS};
use roost_core::tree::{Tree, health_record_target};
use roost_core::types::{Event, Op, ZnodePath};
use roost_core::watch::{SubscriberId, Wait, WatchKind, Watched, Waves};

use super::SubscriberState;

/// Returns whether `op` is a drain or an override, which policies can exempt from spreading. Both
/// are recognized by the record that they write in the same transaction.
pub(crate) fn urgency(op: &Op) -> Urgency {
    let is_below = |root: &str| {
        op.parts().iter().any(|op| match op {
            Op::Create { parent, .. } => parent.as_str() == root,
            Op::Delete { path, .. } | Op::SetData { path, .. } => path.parent_str() == Some(root),
            _ => false,
        })
    };
    let is_override = matches!(op, Op::ApplyOverrides { .. }) || is_below(EFFECTS);

    Urgency { is_drain: is_below(DRAINS), is_override }
}

/// Returns the waves for each event at the current event rate, with `None` for an event that is not
/// spread. The result is empty if there are no notification policies.
pub(super) fn waves(
    policies: &Policies,
    events: &[Event],
    urgency: Urgency,
    events_per_s: u64,
) -> Vec<Option<Waves>> {
    if policies.has_none(Kind::Notify) {
        return Vec::new();
    }

    let waves_of = |event: &Event| {
        // An instance's health record is delivered under the same policy as its data.
        let instance = health_record_target(event.path.as_str());
        let path = instance.as_ref().unwrap_or(&event.path);
        let paths = [Some(path.as_str()), path.parent_str()];

        // Among etcd keys, the name of a service covers only the registrations.
        let is_key_registration = is_etcd_path(path.as_str())
            && (instance.is_some() || policies.layouts().list_for_event(event).is_some());
        let notify = paths
            .into_iter()
            .flatten()
            .find_map(|path| enforced_notify_policy(policies, path, is_key_registration))?;
        notify.should_stagger(urgency, events_per_s).then_some(waves_from_policy(notify))
    };
    events.iter().map(waves_of).collect()
}

/// Returns the notification policy that is enforced at `path`.
fn enforced_notify_policy<'a>(
    policies: &'a Policies,
    path: &str,
    is_key_registration: bool,
) -> Option<&'a Notify> {
    let (_, policy) = if is_key_registration {
        policies.effective_in_service(Kind::Notify, path)?
    } else {
        policies.effective(Kind::Notify, path)?
    };

    match &policy.terms {
        PolicySpec::Notify(notify) if policy.mode == Mode::Enforce => Some(notify),
        _ => None,
    }
}

fn waves_from_policy(notify: &Notify) -> Waves {
    Waves { count: notify.waves, interval_ms: notify.interval_ms }
}

/// Returns the number of notification policies that are active at the given event rate.
pub(crate) fn count_active(policies: &Policies, events_per_s: u64) -> usize {
    let is_on = |policy: &roost_core::policy::Policy| match &policy.terms {
        PolicySpec::Notify(notify) => {
            policy.mode == Mode::Enforce && notify.is_active(events_per_s)
        }
        _ => false,
    };
    policies.iter().filter(|(_, (_, policy))| is_on(policy)).count()
}

pub(super) fn watched_paths(watched: &[Watched]) -> impl Iterator<Item = &ZnodePath> {
    watched.iter().filter_map(|watched| match watched {
        Watched::Znodes(filter) => Some(&filter.path),
        _ => None,
    })
}

impl SubscriberState {
    /// Returns the shortest delay that a subscriber with the given `turn` has for a change at any
    /// of `paths`, or `None` if none of them is spread.
    pub(super) fn shortest_wait<'a>(
        &mut self,
        tree: &Tree,
        paths: impl Iterator<Item = &'a ZnodePath>,
        turn: u64,
        now_ms: u64,
    ) -> Option<Wait> {
        if tree.policies().has_none(Kind::Notify) {
            return None;
        }

        let waits = self.waits_for_paths(tree, paths, turn, now_ms).into_iter().flatten();
        waits.reduce(|first, second| Wait {
            turn_ms: first.turn_ms.min(second.turn_ms),
            round_ms: first.round_ms.min(second.round_ms),
        })
    }

    /// Returns the delay for each of `paths`, with `None` for a path that is not spread.
    fn waits_for_paths<'a>(
        &mut self,
        tree: &Tree,
        paths: impl Iterator<Item = &'a ZnodePath>,
        turn: u64,
        now_ms: u64,
    ) -> Vec<Option<Wait>> {
        let events_per_s = self.events.record(now_ms, 0);
        let cluster_ms = self.clock_offset.moment(now_ms).cluster_ms;

        let wait = |path: &ZnodePath| {
            let instance = health_record_target(path.as_str());
            let path = instance.as_ref().unwrap_or(path);
            let notify = enforced_notify_policy(tree.policies(), path.as_str(), false)?;
            notify.is_active(events_per_s).then(|| waves_from_policy(notify).wait(cluster_ms, turn))
        };
        paths.map(wait).collect()
    }

    /// Returns whether a subscriber whose changes are spread has more messages queued than its
    /// watched state has znodes. If so, it is sent the state instead. Cost: O(filters).
    pub(super) fn is_snapshot_cheaper(
        &mut self,
        tree: &Tree,
        id: SubscriberId,
        now_ms: u64,
    ) -> bool {
        let Some(subscriber) = self.hub.subscriber(id) else { return false };
        let pending = subscriber.pending();
        if pending == 0 || tree.policies().has_none(Kind::Notify) {
            return false;
        }

        let watched = subscriber.watched.clone();
        let state_size =
            watched.iter().map(|entry| znode_count(tree, entry)).sum::<Option<usize>>();
        state_size.is_some_and(|znodes| znodes < pending)
            && self
                .waits_for_paths(tree, watched_paths(&watched), 0, now_ms)
                .iter()
                .all(Option::is_some)
    }
}

/// Returns how many znodes `watched` covers, or `None` if that cannot be determined cheaply.
fn znode_count(tree: &Tree, watched: &Watched) -> Option<usize> {
    let Watched::Znodes(filter) = watched else { return None };
    match filter.kind {
        WatchKind::Data => Some(1),
        WatchKind::Children | WatchKind::ChildrenData => {
            Some(1 + tree.get(filter.path.as_str()).map_or(0, |znode| znode.num_children()))
        }
        // Counting a subtree would cost as much as sending it.
        WatchKind::Subtree => None,
    }
}

#[cfg(test)]
mod tests {
    use roost_core::policy::Policy;
    use roost_core::types::{CreateMode, EventKind, Stat};

    use super::*;

    fn policies(terms: &str) -> Policies {
        let json = format!(
            r#"{{"set_by":"a","reason":"b","expires_at_ms":1,"pattern":"/services/*/providers"{terms}}}"#
        );
        let mut policies = Policies::default();
        let policy = Policy::parse(Kind::Notify, json.as_bytes()).unwrap();
        policies.set(Kind::Notify, "p", policy);
        policies
    }

    fn event(path: &str) -> Event {
        Event {
            kind: EventKind::DataChanged,
            path: ZnodePath::parse(path).unwrap(),
            data: None,
            stat: Stat::default(),
            acl: std::sync::Arc::from([]),
            parent_acl: std::sync::Arc::from([]),
            is_silent: false,
            former: None,
            key_states: None,
        }
    }

    #[test]
    fn only_a_list_and_its_entries_are_spread() {
        let health_record = "/roost/health/%2Fservices%2Fa%2Fproviders/x";
        let events = ["/services/a/providers", health_record, "/services/a", "/b"];
        let events = events.map(event);
        let spread = |terms, urgency, rate| {
            let waves = waves(&policies(terms), &events, urgency, rate);
            waves.iter().map(Option::is_some).collect::<Vec<bool>>()
        };

        let none = Urgency::default();
        assert_eq!(spread("", none, 0), [true, true, false, false]);
        assert_eq!(spread(r#","mode":"off""#, none, 0), [false; 4]);
        assert_eq!(spread(r#","auto_events_per_s":9"#, none, 9), [false; 4]);
        assert_eq!(spread("", Urgency { is_drain: true, ..none }, 0), [false; 4]);
        assert!(waves(&Policies::default(), &events, none, 0).is_empty());

        let on = |terms, rate| count_active(&policies(terms), rate);
        assert_eq!((on("", 0), on(r#","mode":"off""#, 0)), (1, 0));
        assert_eq!(
            (on(r#","auto_events_per_s":9"#, 9), on(r#","auto_events_per_s":9"#, 10)),
            (0, 1)
        );
    }

    #[test]
    fn overrides_and_drains_are_recognized_by_their_records() {
        let path = |text| ZnodePath::parse(text).unwrap();
        let create = |parent| Op::Create {
            parent: path(parent),
            name: "x".to_owned(),
            data: None,
            acl: Vec::new(),
            mode: CreateMode::Persistent,
        };
        let set = |target| Op::SetData { path: path(target), data: None, version: None };
        let is_override = |op| urgency(&op) == Urgency { is_override: true, is_drain: false };

        assert!(is_override(Op::Multi(vec![set("/a"), create(EFFECTS)])));
        assert!(is_override(Op::Multi(vec![set("/roost/effects/x"), set("/a")])));
        assert!(is_override(Op::Delete { path: path("/roost/effects/x"), version: None }));
        assert!(urgency(&create(DRAINS)).is_drain);

        for op in [create("/roost"), set(EFFECTS), set("/roost/effectsx/y"), set("/a")] {
            assert_eq!(urgency(&op), Urgency::default(), "{op:?}");
        }
    }
}
