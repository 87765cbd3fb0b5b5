use std::collections::HashSet;

use super::channels::ChannelTable;
use super::drains::Drains;
use super::spread;
use crate::access;
use crate::limits::PACING_MESSAGES_PER_NOTICE;
use crate::policy::{self, Kind, Urgency};
use crate::registry::{LayoutKind, Layouts, noted_at};
use crate::tree::{ClientEvent, Tree};
use crate::types::{Event, EventKind, ZnodePath, Zxid};
use crate::watch::{Ahead, Change, Concerned, Hub, Pacer, Rate, ServiceName, SubscriberId, Timing};

pub(crate) struct Subscribers {
    /// The subscribers of streams.
    pub(crate) hub: Hub,
    /// The connections of protocols that answer in order.
    pub(crate) channels: ChannelTable,
    pub(crate) drains: Drains,
    /// Decides how much time passes between two deliveries.
    pub(crate) pacer: Pacer,
    pub(crate) events: Rate,
    /// The difference between the cluster clock, which decides about waves, and the node's clock.
    pub(crate) ahead: Ahead,
    /// Paths with urgent changes since delayed notices were last checked.
    pub(crate) urgent: HashSet<ZnodePath>,
    /// Whether consumers that use Curator see the providers in roost's own layout, if no policy decides.
    pub(crate) curator_by_default: bool,
}

pub(crate) type AppliedTxn = (Zxid, Vec<Event>, Urgency);

impl Subscribers {
    /// Informs clients of one transaction. The state contains it, and may contain later ones.
    pub(crate) fn notify(&mut self, now_ms: u64, tree: &Tree, (zxid, events, urgency): AppliedTxn) {
        let events_per_s = self.events.note(now_ms, events.len());
        let waves = spread::waves(tree.policies(), &events, urgency, events_per_s);
        let timing = Timing {
            at: self.ahead.moment(now_ms),
            window_ms: self.pacer.note(now_ms, 0),
            waves: &waves,
        };
        if urgency != Urgency::default() {
            // A one-time watch that has fired does not fire again for this.
            let exempt = waves.iter().zip(&events).filter(|(waves, _)| waves.is_none());
            let paths =
                exempt.flat_map(|(_, event)| [Some(event.path.clone()), event.path.parent()]);
            self.urgent.extend(paths.flatten());
        }
        let is_turned = |event: &Event| {
            policy::at(event.path.as_str()).is_some_and(|(kind, _)| kind == Kind::Notify)
        };
        let is_turned = events.iter().any(is_turned);
        let by_default = self.curator_by_default;
        let deleted_while_hidden: HashSet<ZnodePath> =
            events.iter().filter_map(|event| tree.deleted_hidden_instance(event)).collect();
        let notices = self.channels.fire(zxid, &events, &timing, tree.access(), |event| {
            let is_owner_only = match event.kind {
                EventKind::Created => false,
                EventKind::DataChanged => tree.is_hidden_instance(&event.path),
                EventKind::Deleted => deleted_while_hidden.contains(&event.path),
            };
            ClientEvent { is_owner_only, ..tree.client_event(event, by_default) }
        });
        if events.iter().any(|event| access::is_own(event.path.as_str())) {
            self.channels.readmit_all(zxid, tree.access());
        }
        let change = concerning(tree.layouts(), zxid, events);
        self.drains.note(&change, &self.hub, &self.channels);
        let messages = self.hub.publish(change, &timing);
        self.pacer.note(now_ms, notices * PACING_MESSAGES_PER_NOTICE + messages);
        if is_turned {
            // Their wave may not come any more.
            self.release_until(u64::MAX, now_ms);
        }
    }

    /// Removes a subscriber. If it was notified of a drain, it still counts.
    pub(crate) fn unsubscribe(&mut self, id: SubscriberId) {
        if let Some((joined, upto)) = self.hub.unsubscribe(id) {
            self.drains.left(id, joined, upto);
        }
    }

    /// Releases the clients whose delay ends at `until_ms` or earlier.
    pub(crate) fn release_until(&mut self, until_ms: u64, now_ms: u64) {
        self.channels.release_until(until_ms);
        self.hub.release_until(until_ms, self.ahead.moment(now_ms));
    }

    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        let both = [self.channels.next_due_ms(), self.hub.next_due_ms()];
        both.into_iter().flatten().min()
    }
}

/// Returns a change with the services that it concerns. The node finds them out once, for all clients that follow services.
fn concerning(layouts: &Layouts, zxid: Zxid, events: Vec<Event>) -> Change {
    let concerned = events.iter().map(|event| concerned(layouts, event)).collect();
    Change::new(zxid, events).concerning(concerned)
}

fn concerned(layouts: &Layouts, event: &Event) -> Option<Concerned> {
    // What the registry notes about an instance concerns its service.
    let noted = noted_at(event.path.as_str());
    let path = noted.as_ref().unwrap_or(&event.path);
    let entry = match &noted {
        Some(noted) => layouts.entry_at(noted).map(|(list, _)| list),
        None => layouts.list_of(event),
    };
    let list = || layouts.list_at(path.as_str()).filter(|list| list.layout != LayoutKind::Etcd);
    let (list, is_list) = match entry {
        Some(list) => (list, false),
        None => (list()?, noted.is_none()),
    };
    let service = ServiceName::new(list.namespace, &list.service);
    (is_list || list.category.is_instances()).then_some(Concerned { service, is_list })
}

/// Returns the service that a change at a path would concern, whatever the znode contained.
pub(crate) fn concerned_at(layouts: &Layouts, path: &ZnodePath) -> Option<Concerned> {
    let parent = path.parent_str().and_then(|parent| layouts.list_at(parent));
    let parent = parent.filter(|list| list.category.is_instances());
    let is_list = parent.is_none();
    let list = parent.or_else(|| layouts.list_at(path.as_str()))?;
    Some(Concerned { service: ServiceName::new(list.namespace, &list.service), is_list })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_follows_a_list_is_found_by_a_child_that_does_not_exist() {
        let layouts = Layouts::default().with_keys(true);
        let service = |path: &str| {
            let found = concerned_at(&layouts, &ZnodePath::parse(path).unwrap());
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
