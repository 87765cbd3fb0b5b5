//! Fans out each applied transaction to the node's streams and channels.

use std::collections::{BTreeSet, HashSet};

use roost_core::access;
use roost_core::limits::PACING_MESSAGES_PER_NOTICE;
use roost_core::policy::{self, Kind, Urgency};
use roost_core::registry::{LayoutKind, Layouts, NativePath, health_record_target};
use roost_core::tree::{ClientEvent, Tree, indirect_entry_events, permits};
use roost_core::types::{Event, EventKind, Perms, ZnodePath, Zxid};
use roost_core::watch::{AffectedService, Change, ServiceName, Timing};

use super::{SubscriberState, failing, spread};

/// The zxid, events and urgency of an applied transaction.
pub(crate) type AppliedTxn = (Zxid, Vec<Event>, Urgency);

impl SubscriberState {
    /// Notifies clients of the `changes` in one log entry, which have led from `before` to `tree`.
    pub(super) fn notify_entry(
        &mut self,
        now_ms: u64,
        before: &Tree,
        tree: &Tree,
        changes: Vec<AppliedTxn>,
    ) {
        let mut may_change_view = before.mode() != tree.mode();
        let indirect_events = self.indirect_events(before, tree, &changes);
        for change in changes {
            may_change_view |= changes_policy(&change.1, Kind::Curator);
            self.notify(now_ms, tree, change);
        }
        self.notify_curator(&indirect_events, tree);
        if may_change_view {
            self.notify_view_change(before, tree);
        }

        // Deliver delayed notifications now if their path has had an urgent change.
        self.channels.release_for_paths(&self.urgent);
        self.urgent.clear();

        // Advance the hub to the tree's zxid even if the last transactions had no events.
        self.hub.publish(Change::new(tree.zxid(), Vec::new()), &Timing::default());
    }

    /// Notifies clients of one transaction. `tree` includes that transaction, and possibly later
    /// ones.
    fn notify(&mut self, now_ms: u64, tree: &Tree, (zxid, events, urgency): AppliedTxn) {
        debug_assert!(zxid <= tree.zxid(), "clients are only notified of published transactions");

        let events_per_s = self.events.record(now_ms, events.len());
        let waves = spread::waves(tree.policies(), &events, urgency, events_per_s);
        debug_assert!(
            waves.is_empty() || waves.len() == events.len(),
            "waves are looked up by the index of the event"
        );
        let timing = Timing {
            at: self.clock_offset.moment(now_ms),
            window_ms: self.pacer.record(now_ms, 0),
            waves: &waves,
        };

        if urgency != Urgency::default() {
            // A one-time watch that has already fired will not fire again for this change, so its
            // delayed notification must be released instead.
            let exempt = waves.iter().zip(&events).filter(|(waves, _)| waves.is_none());
            for (_, event) in exempt {
                self.urgent.extend(one_time_watch_paths(event));

                // The Curator view can be under a policy of its own.
                let in_view = tree.client_event(event, self.curator_by_default).also;
                let view_waves = spread::waves(tree.policies(), &in_view, urgency, events_per_s);
                for (_, event) in view_waves.iter().zip(&in_view).filter(|it| it.0.is_none()) {
                    self.urgent.extend(one_time_watch_paths(event));
                }
            }
        }

        let changes_notify_policy = changes_policy(&events, Kind::Notify);

        // Channels first. A change to a hidden instance goes only to the instance's owner.
        let by_default = self.curator_by_default;
        let deleted_while_hidden: HashSet<ZnodePath> =
            events.iter().filter_map(|event| tree.deleted_hidden_instance(event)).collect();
        let notices = self.channels.fire(zxid, &events, &timing, tree, |event| {
            let mut seen = tree.client_event(event, by_default);
            seen.is_owner_only |= match event.kind {
                EventKind::Created => false,
                EventKind::DataChanged => tree.is_hidden_instance(&event.path),
                EventKind::Deleted => deleted_while_hidden.contains(&event.path),
            };
            seen
        });

        if events.iter().any(|event| access::is_access_path(event.path.as_str())) {
            self.channels.readmit_all(zxid, tree.access());
        }

        let change = annotate_with_services(tree.layouts(), zxid, events);
        self.drains.track(&change, tree, &self.hub, &self.channels, by_default);
        self.drains.await_receipts(zxid, &self.receipts);
        let messages = self.hub.publish(change, &timing);

        // In a mass deployment, deliveries compete with the starting and stopping providers for the
        // CPU. They would slow the changes down to just below the pacer's rate, and each would be
        // sent on its own. Streams are therefore paced as early as ZooKeeper's watches then.
        let weight = if self.has_turnover { PACING_MESSAGES_PER_NOTICE } else { 1 };
        self.pacer.record(now_ms, notices * PACING_MESSAGES_PER_NOTICE + messages * weight);

        if changes_notify_policy {
            // Under the new policy, the wave that a delayed client is waiting for may never come.
            self.release_until(u64::MAX, now_ms);
        }
    }

    /// Fires the watches on the entries of the Curator view, if the mode or a policy has turned it
    /// on or off since `before`. Otherwise consumers would keep those entries forever.
    fn notify_view_change(&mut self, before: &Tree, tree: &Tree) {
        if self.channels.watches.is_empty() {
            return;
        }

        self.notify_curator(&tree.curator_view_events(before, self.curator_by_default), tree);
    }

    /// Returns what `changes`, which have led from `before` to `tree`, mean for the Curator view
    /// beyond their own events.
    fn indirect_events(&self, before: &Tree, tree: &Tree, changes: &[AppliedTxn]) -> Vec<Event> {
        if self.channels.watches.is_empty() {
            return Vec::new();
        }

        let by_default = self.curator_by_default;
        let mut events = failing::curator_events((before, tree), changes, by_default);

        let paths = changes.iter().flat_map(|(_, events, _)| events).map(|event| &event.path);
        let services = paths.filter_map(|path| Some(NativePath::parse(path.as_str())?.service));
        for service in BTreeSet::from_iter(services) {
            events.extend(indirect_entry_events((before, tree), service, by_default));
        }
        events
    }

    /// Fires the watches on entries of the Curator view.
    fn notify_curator(&mut self, events: &[Event], tree: &Tree) {
        let timing = Timing::default();
        self.channels.fire(tree.zxid(), events, &timing, tree, |_| ClientEvent::default());
    }

    /// Releases the clients whose delay ends at or before `until_ms`.
    pub(super) fn release_until(&mut self, until_ms: u64, now_ms: u64) {
        self.channels.release_until(until_ms);
        self.hub.release_until(until_ms, self.clock_offset.moment(now_ms));
    }

    /// Returns when the next delayed delivery is due.
    pub(super) fn next_due_ms(&self) -> Option<u64> {
        let both = [self.channels.next_due_ms(), self.hub.next_due_ms()];
        both.into_iter().flatten().min()
    }
}

/// Returns the paths of the one-time watches through which clients learn of `event`.
pub(super) fn one_time_watch_paths(event: &Event) -> impl Iterator<Item = ZnodePath> + use<> {
    [Some(event.path.clone()), event.path.parent()].into_iter().flatten()
}

/// Returns whether `events` set or remove a policy of `kind`.
fn changes_policy(events: &[Event], kind: Kind) -> bool {
    let mut policies = events.iter().filter_map(|event| policy::parse_path(event.path.as_str()));
    policies.any(|(changed, _)| changed == kind)
}

/// Builds a change, annotated with the service that each event affects. This is computed once per
/// node and shared by all service subscribers.
pub(crate) fn annotate_with_services(layouts: &Layouts, zxid: Zxid, events: Vec<Event>) -> Change {
    let mut is_routine = true;
    let annotate = |event: &Event| {
        let (affected, is_native_entry) = affected_service(layouts, event)?;

        // Any other change to a service can alter what a subscriber is allowed to see of it.
        is_routine &= is_native_entry && permits(&event.parent_acl, &[], Perms::READ);
        Some(affected)
    };
    let concerned = events.iter().map(annotate).collect();

    let change = Change::new(zxid, events).with_services(concerned);
    if changes_policy(change.events(), Kind::Layout) {
        change.affecting_any_service()
    } else if is_routine {
        change.routine()
    } else {
        change
    }
}

/// Returns the service that `event` affects, if any, and whether the event is about an entry of
/// its native list.
fn affected_service(layouts: &Layouts, event: &Event) -> Option<(AffectedService, bool)> {
    // A health record affects the service of its instance.
    let instance = health_record_target(event.path.as_str());
    let path = instance.as_ref().unwrap_or(&event.path);
    let entry = match &instance {
        Some(instance) => layouts.entry_at(instance).map(|(list, _)| list),
        None => layouts.list_for_event(event),
    };

    let list = || layouts.list_at(path.as_str()).filter(|list| list.layout != LayoutKind::Etcd);
    let (list, is_list) = match entry {
        Some(list) => (list, false),
        None => (list()?, instance.is_none()),
    };

    let service = ServiceName::new(list.namespace, &list.service);
    let is_native_entry = !is_list && list.layout == LayoutKind::Roost && instance.is_none();
    let affected = AffectedService { service, is_list };
    (is_list || list.category.is_instances()).then_some((affected, is_native_entry))
}

/// Returns the service that a change at `path` would affect, regardless of the znode's contents.
pub(super) fn affected_service_at(layouts: &Layouts, path: &ZnodePath) -> Option<AffectedService> {
    let parent = path.parent_str().and_then(|parent| layouts.list_at(parent));
    let parent = parent.filter(|list| list.category.is_instances());
    let is_list = parent.is_none();
    let list = parent.or_else(|| layouts.list_at(path.as_str()))?;
    Some(AffectedService { service: ServiceName::new(list.namespace, &list.service), is_list })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonexistent_child_resolves_to_the_service_of_its_list() {
        let layouts = Layouts::default().with_keys(true);
        let service = |path: &str| {
            let found = affected_service_at(&layouts, &ZnodePath::parse(path).unwrap());
            found.map(|concerned| concerned.service)
        };
        let expected = |name| Some(ServiceName::new("", name));

        for list in
            ["/services/web/providers", "/serverset/web", "/etcd/service/web", "/dubbo/mapping"]
        {
            assert_eq!(service(&format!("{list}/web")), expected("web"), "{list}");
        }
        assert_eq!(service("/services/web/consumers/web"), None);
    }
}
