//! A property test that runs random histories against two channel tables, one that delays
//! notifications and one that does not. Both must deliver the same notifications. A delayed one
//! must never arrive after a response that reveals the change, or later than its window.

use proptest::prelude::*;

use roost_core::types::{EventKind, Stat};
use roost_core::watch::WatchMode;

use super::*;

const PATHS: [&str; 4] = ["/", "/a", "/a/b", "/c"];
const WINDOWS_MS: [u64; 4] = [0, 0, 10, 40];
const CHANNELS: usize = 3;

#[derive(Clone, Debug)]
enum Step {
    /// A channel reads a path and sets a watch on it.
    Read(usize, usize, WatchMode),
    /// A channel polls, without sending anything that could reveal the state.
    Ping(usize),
    /// A transaction with the given events is applied, with the given delay window.
    Apply(Vec<(EventKind, usize)>, u64),
    /// The given number of milliseconds passes.
    Wait(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let mode = prop::sample::select(roost_core::watch::WATCH_MODES.to_vec());
    let kind = prop::sample::select(vec![
        EventKind::Created,
        EventKind::Deleted,
        EventKind::DataChanged,
        EventKind::DataChanged,
    ]);
    let window_ms = prop::sample::select(WINDOWS_MS.to_vec());
    let events = prop::collection::vec((kind, 0..PATHS.len()), 1..3);

    prop_oneof![
        4 => (0..CHANNELS, 0..PATHS.len(), mode).prop_map(|(client, path, mode)| Step::Read(client, path, mode)),
        3 => (0..CHANNELS).prop_map(Step::Ping),
        6 => (events, window_ms).prop_map(|(events, window_ms)| Step::Apply(events, window_ms)),
        3 => (0..15u64).prop_map(Step::Wait),
    ]
}

fn event(kind: EventKind, path: &str) -> Event {
    Event {
        kind,
        path: ZnodePath::parse(path).unwrap(),
        data: None,
        stat: Stat::default(),
        acl: Arc::from([]),
        parent_acl: Arc::from([]),
        is_silent: false,
        former: None,
        key_states: None,
    }
}

/// One connection: the notifications that it has received, and those that it would have received
/// without any delay.
#[derive(Default)]
struct Client {
    id: Option<WatcherId>,
    waker: Arc<Notify>,
    inbox: Inbox,
    expected: Vec<WatchNotification>,
    is_woken: bool,
    /// The time of the oldest change that has not been delivered yet, in milliseconds.
    waits_since_ms: Option<u64>,
}

struct World {
    /// The table under test, which delays notifications.
    paced: ChannelTable,

    /// The reference table, which delivers immediately.
    plain: ChannelTable,
    clients: Vec<Client>,
    zxid: u64,
    now_ms: u64,
}

impl World {
    fn new() -> World {
        let mut paced = ChannelTable::new(Bounds::default());
        let mut plain = ChannelTable::new(Bounds::default());
        let open = |channels: &mut ChannelTable, waker: &Arc<Notify>, index: usize| {
            channels.open(owner(1, 1, index as u64), Arc::from([]), waker.clone()).unwrap()
        };

        let clients = (0..CHANNELS).map(|index| {
            let waker = Arc::new(Notify::new());
            let id = open(&mut paced, &waker, index);
            assert_eq!(open(&mut plain, &Arc::new(Notify::new()), index), id);
            Client { id: Some(id), waker, ..Client::default() }
        });
        let clients = clients.collect();
        World { paced, plain, clients, zxid: 0, now_ms: 0 }
    }

    fn now(&self) -> Moment {
        Moment { now_ms: self.now_ms, cluster_ms: 0 }
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Read(index, path_index, mode) => {
                assert!(self.poll(index, true), "its notices precede the state that it reads");
                let client = &self.clients[index];
                assert_eq!(Vec::from(client.inbox.notices.clone()), client.expected);
                let id = client.id.unwrap();
                let path = ZnodePath::parse(PATHS[path_index]).unwrap();
                self.paced.watches.add(id, &path, mode).unwrap();
                self.plain.watches.add(id, &path, mode).unwrap();
            }
            Step::Ping(index) => {
                self.poll(index, false);
            }
            Step::Apply(events, window_ms) => self.apply(&events, window_ms),
            Step::Wait(ms) => {
                self.now_ms += ms;
                self.paced.release_until(self.now_ms);
            }
        }

        self.check();
    }

    /// Polls a client's channel, and returns whether the client now has all of its notifications.
    fn poll(&mut self, index: usize, reveals_state: bool) -> bool {
        let now = self.now();
        let client = &mut self.clients[index];
        let id = client.id.unwrap();
        client.is_woken = false;
        self.paced.poll(id, &mut client.inbox);
        let has_all = self.paced.take_notices(id, reveals_state, || now, &mut client.inbox);

        let received = Vec::from(client.inbox.notices.clone());
        assert_eq!(has_all, received == client.expected);
        assert!(client.expected.starts_with(&received), "in order");
        if has_all {
            client.waits_since_ms = None;
        }
        has_all
    }

    fn apply(&mut self, events: &[(EventKind, usize)], window_ms: u64) {
        self.zxid += 1;
        let events: Vec<Event> =
            events.iter().map(|(kind, path_index)| event(*kind, PATHS[*path_index])).collect();
        let timing = Timing { at: self.now(), window_ms, ..Timing::default() };

        let tree = Tree::new();
        let count =
            self.paced.fire(Zxid(self.zxid), &events, &timing, &tree, |_| ClientEvent::default());
        assert_eq!(
            self.plain.fire(Zxid(self.zxid), &events, &Timing::default(), &tree, |_| {
                ClientEvent::default()
            }),
            count
        );

        self.plain.take_wakeups();
        for client in &mut self.clients {
            let id = client.id.unwrap();
            let mut inbox = Inbox::default();
            self.plain.poll(id, &mut inbox);
            assert!(
                self.plain.take_notices(id, false, Moment::default, &mut inbox),
                "without a window, nothing is held back"
            );
            if !inbox.notices.is_empty() {
                client.waits_since_ms.get_or_insert(self.now_ms);
            }
            client.expected.extend(inbox.notices);
        }
    }

    /// Checks that every client with undelivered notifications has been woken, or will be before
    /// the longest window ends.
    fn check(&mut self) {
        for waker in self.paced.take_wakeups() {
            let woken = self.clients.iter_mut().find(|client| Arc::ptr_eq(&client.waker, &waker));
            let client = woken.expect("a bell of a channel");
            assert!(!client.is_woken, "woken again before it polled");
            client.is_woken = true;
        }

        let waiting = self.clients.iter().filter_map(|client| {
            let since_ms = client.waits_since_ms?;
            assert!(client.is_woken || since_ms + WINDOWS_MS[3] > self.now_ms, "held for too long");
            Some(usize::from(!client.is_woken))
        });
        assert_eq!(waiting.sum::<usize>(), self.paced.counts().2, "held back");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]
    #[test]
    fn delayed_notifications_arrive_in_order_and_in_time(
        steps in prop::collection::vec(step(), 1..120)
    ) {
        let mut world = World::new();
        for step in steps {
            world.run(step);
        }

        world.run(Step::Wait(WINDOWS_MS[3]));
        for index in 0..CHANNELS {
            prop_assert!(world.poll(index, false), "no client is held back any longer");
            let id = world.clients[index].id.unwrap();
            world.paced.close(id);
        }
        prop_assert_eq!(world.paced.counts(), (0, 0, 0));
    }
}

#[test]
fn owners_are_unique_across_connections_and_restarts() {
    let owners = [(1, 1), (1, 2), (2, 1), (2, 2)]
        .map(|(incarnation, connection)| owner(3, incarnation, connection));
    for (index, one) in owners.iter().enumerate() {
        assert!(owners[index + 1..].iter().all(|other| other != one), "{one:?}");
    }
}
