//! Tests of the subscribers that read the logs of their services.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::collection::vec;
use proptest::prelude::*;

use crate::types::{EventKind, Zxid};
use crate::watch::hub::tests::event;
use crate::watch::{
    AffectedService, Bounds, Change, Hub, Moment, ServiceName, SubscriberId, Timing, Watched, Waves,
};

const SERVICES: [&str; 2] = ["web", "pay"];

fn name(service: &str) -> ServiceName {
    ServiceName::new("", service)
}

fn change(zxid: u64, service: &str) -> Change {
    let affected = AffectedService { service: name(service), is_list: false };
    let created = event(EventKind::Created, &format!("/services/{service}/providers/{zxid}"));
    Change::new(Zxid(zxid), vec![created]).with_services(vec![Some(affected)])
}

fn at(now_ms: u64) -> Moment {
    Moment { now_ms, cluster_ms: now_ms }
}

/// A subscriber, and whether it has been woken since it last read.
struct Consumer {
    id: SubscriberId,
    is_woken: Arc<AtomicBool>,
}

impl Consumer {
    fn new(hub: &mut Hub, services: &[&str], turn: u64) -> Consumer {
        let is_woken = Arc::new(AtomicBool::new(false));
        let flag = is_woken.clone();
        let wake = Box::new(move || flag.store(true, Ordering::Relaxed));

        let watched = services.iter().map(|service| Watched::Service(name(service))).collect();
        let (id, _) = hub.subscribe(watched, Some(hub.ring().last()), turn, wake).unwrap();
        Consumer { id, is_woken }
    }

    fn reading_logs(hub: &mut Hub, services: &[&str], turn: u64) -> Consumer {
        let consumer = Consumer::new(hub, services, turn);
        hub.read_logs(consumer.id);
        consumer
    }

    fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::Relaxed)
    }

    /// Returns the first and the last zxid and the number of the changes that it lacked, or `None`
    /// if it needs a snapshot.
    fn read(&self, hub: &mut Hub) -> Option<Vec<(u64, u64, usize)>> {
        self.is_woken.store(false, Ordering::Relaxed);
        let unread = hub.take_unread(self.id);
        let taken = hub.take(self.id, usize::MAX).unwrap();
        if taken.lost {
            hub.restart(self.id, hub.ring().last());
            return None;
        }
        assert_eq!(taken.upto, hub.ring().last());

        let mut ranges = Vec::from_iter(unread.iter().map(|it| (it.first.0, it.last.0, it.count)));
        for service in SERVICES.map(name).iter().filter(|_| unread.is_empty()) {
            let changes = taken.messages.iter().map(|message| &message.change);
            let own = changes.filter(|it| it.affected_service(0).unwrap().service == *service);
            let zxids = Vec::from_iter(own.map(|change| change.zxid().0));
            ranges.extend(zxids.first().map(|first| (*first, zxids[zxids.len() - 1], zxids.len())));
        }
        ranges.sort_unstable();
        Some(ranges)
    }
}

#[derive(Clone, Debug)]
enum Step {
    Publish { service: usize, window_ms: u64, has_waves: bool, is_routine: bool },
    Wait { ms: u64 },
    Read { consumer: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let publish = (0..2_usize, 0..3_u64, proptest::bool::weighted(0.2), any::<bool>());
    prop_oneof![
        4 => publish.prop_map(|(service, window, has_waves, is_routine)| {
            Step::Publish { service, window_ms: window * 100, has_waves, is_routine }
        }),
        2 => (1..150_u64).prop_map(|ms| Step::Wait { ms }),
        2 => (0..3_usize).prop_map(|consumer| Step::Read { consumer }),
    ]
}

/// Runs `steps` for pairs of consumers of `services`, of which only one reads the logs.
fn compare_with_mailboxes(steps: Vec<Step>, services: &[&str], mailbox_messages_max: usize) {
    let mut hub = Hub::new(Zxid(0), Bounds { mailbox_messages_max, ..Bounds::default() });
    let pairs = [0, 1, 2].map(|turn| {
        (Consumer::new(&mut hub, services, turn), Consumer::reading_logs(&mut hub, services, turn))
    });

    let mut now_ms = 1;
    for (zxid, step) in (1..).zip(steps) {
        match step {
            Step::Publish { service, window_ms, has_waves, is_routine } => {
                let waves = [Some(Waves { count: 3, interval_ms: 100 })];
                let waves = if has_waves { &waves[..] } else { &[] };
                let change = change(zxid, SERVICES[service]);
                let change = if is_routine { change.routine() } else { change };
                hub.publish(change, &Timing { at: at(now_ms), window_ms, waves });
            }
            Step::Wait { ms } => {
                now_ms += ms;
                hub.release_until(now_ms, at(now_ms));
            }
            Step::Read { consumer } => {
                let (with_mailbox, reader) = &pairs[consumer];
                if with_mailbox.is_woken() {
                    assert_eq!(reader.read(&mut hub), with_mailbox.read(&mut hub));
                }
            }
        }

        for (with_mailbox, reader) in &pairs {
            assert_eq!(reader.is_woken(), with_mailbox.is_woken(), "after zxid {zxid}");
            assert_eq!(hub.upto(reader.id), hub.upto(with_mailbox.id), "after zxid {zxid}");
        }
    }
}

proptest! {
    #[test]
    fn a_log_reader_gets_the_same_changes_at_the_same_times(steps in vec(step(), 1..80)) {
        compare_with_mailboxes(steps, &SERVICES, 100);
    }

    #[test]
    fn a_slow_log_reader_overflows_like_a_mailbox(steps in vec(step(), 1..80)) {
        compare_with_mailboxes(steps, &SERVICES[..1], 4);
    }
}

#[test]
fn routine_changes_take_no_place_in_any_mailbox() {
    let mut hub = Hub::new(Zxid(0), Bounds::default());
    let [quick, slow] = [0, 0].map(|turn| Consumer::reading_logs(&mut hub, &["web"], turn));
    let publish =
        |hub: &mut Hub, zxid| hub.publish(change(zxid, "web").routine(), &Timing::default());

    assert_eq!(publish(&mut hub, 1), 2, "the pacer counts every reader");
    assert_eq!(quick.read(&mut hub), Some(vec![(1, 1, 1)]));
    publish(&mut hub, 2);
    publish(&mut hub, 3);
    assert_eq!(hub.counters().pending, 0);

    let unread = hub.take_unread(quick.id).remove(0);
    assert_eq!((unread.first, unread.oldest_needed), (Zxid(2), Zxid(1)));
    assert_eq!(slow.read(&mut hub), Some(vec![(1, 3, 3)]));

    hub.unsubscribe(quick.id);
    hub.unsubscribe(slow.id);
    assert!(!hub.is_watched(&Watched::Service(name("web"))));
}

#[test]
fn the_pacer_counts_a_reader_of_several_changed_services_once() {
    let mut hub = Hub::new(Zxid(0), Bounds::default());
    for services in [&SERVICES[..], &SERVICES, &["pay"], &["other"]] {
        Consumer::reading_logs(&mut hub, services, 0);
    }

    let events = SERVICES.map(|service| event(EventKind::Deleted, &format!("/{service}")));
    let affected = |service| Some(AffectedService { service: name(service), is_list: false });
    let change = Change::new(Zxid(1), events.into()).with_services(SERVICES.map(affected).into());
    assert_eq!(hub.publish(change.routine(), &Timing::default()), 3);
}

#[test]
fn a_reader_is_lost_if_the_ring_has_dropped_a_change_that_it_lacks() {
    let mut hub = Hub::new(Zxid(0), Bounds { ring_txns_max: 2, ..Bounds::default() });
    let [web, pay] = SERVICES.map(|service| Consumer::reading_logs(&mut hub, &[service], 0));
    for (zxid, service) in (1..).zip(["web", "other", "other", "pay"]) {
        hub.publish(change(zxid, service).routine(), &Timing::default());
    }

    assert_eq!(web.read(&mut hub), None);
    assert_eq!(pay.read(&mut hub), Some(vec![(4, 4, 1)]));
}

#[test]
fn a_change_to_many_services_yields_the_events_of_one_in_order() {
    let services = [Some("web"), Some("pay"), None, Some("web"), Some("zip")];
    let events = (0..services.len()).map(|index| event(EventKind::Deleted, &format!("/{index}")));
    let affected = |service| AffectedService { service: name(service), is_list: false };
    let change = Change::new(Zxid(1), events.collect())
        .with_services(services.iter().map(|service| service.map(affected)).collect());

    let paths = |service| {
        Vec::from_iter(change.events_of(&name(service)).map(|event| event.path.to_string()))
    };
    assert_eq!(paths("web"), ["/0", "/3"]);
    assert_eq!(paths("zip"), ["/4"]);
    assert!(paths("other").is_empty());
}
