//! Sends the same requests to both systems, step by step, and compares the responses.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::net::SocketAddr;

use roost::jute::{Auth, ConnectRequest, PathWatch, ReadOp, Request, Response, SetWatches2};
use roost::types::Data;

use super::allowed::{Deviation, NEVER_ASKED};
use super::compare::{Comparison, Difference, Owed};
use super::connection::{Answer, Ask, Connection};
use super::generate::{Generator, Step};
use super::servers::Server;

/// The number of concurrent sessions.
const SLOTS: usize = 5;
/// The session timeout, in ms. It is long enough that no session expires.
const TIMEOUT_MS: i32 = 300_000;
/// The number of recent steps included in a failure message.
const SHOWN_MAX: usize = 25;
/// The maximum length of each step in a failure message, in bytes.
const NOTE_BYTES_MAX: usize = 800;

/// A session on one of the two systems.
struct Side {
    connection: Option<Connection>,
    ticket: ConnectRequest,
    /// The last zxid seen when the connection was opened. Watches are restored relative to it.
    mark: i64,
}

/// A pair of corresponding sessions, with roost's first.
struct Slot {
    sides: [Side; 2],
    owed: Owed,
}

/// Drives both systems through a history, and collects the results.
pub(crate) struct History {
    generator: Generator,
    addresses: [Vec<SocketAddr>; 2],
    slots: Vec<Slot>,
    comparison: Comparison,
    asked: u64,
    attached: usize,
    recent: VecDeque<String>,
    deviations: BTreeMap<&'static str, (u64, &'static str)>,
    errors: BTreeMap<i32, u64>,
    events: u64,
    differences: Vec<String>,
    differences_max: usize,
}

impl History {
    /// Opens the sessions. The test fails once there have been `differences_max` differences.
    pub(crate) fn new(
        seed: u64,
        ours: &Server,
        theirs: &Server,
        differences_max: usize,
    ) -> History {
        let side = || Side { connection: None, ticket: ConnectRequest::new(TIMEOUT_MS), mark: 0 };
        let slot = |_| Slot { sides: [side(), side()], owed: Owed::default() };
        let mut history = History {
            generator: Generator::new(seed),
            addresses: [ours.addresses.clone(), theirs.addresses.clone()],
            slots: (0..SLOTS).map(slot).collect(),
            comparison: Comparison::default(),
            asked: 0,
            attached: 0,
            recent: VecDeque::new(),
            deviations: BTreeMap::new(),
            errors: BTreeMap::new(),
            events: 0,
            differences: Vec::new(),
            differences_max,
        };

        for slot in 0..SLOTS {
            history.connect(slot);
        }
        history
    }

    /// Compares the responses to at least `requests` requests, and then the entire tree.
    pub(crate) fn run(&mut self, requests: u64) {
        while self.asked < requests {
            let connected: Vec<bool> =
                self.slots.iter().map(|slot| slot.sides[0].connection.is_some()).collect();
            let step = self.generator.step(&connected);
            self.take(step);
        }

        for slot in 0..SLOTS {
            if self.slots[slot].sides[0].connection.is_none() {
                self.connect(slot);
            }
            self.walk(slot);
        }

        if !self.differences.is_empty() {
            self.differs("that is all");
        }
    }

    /// Summarizes what was compared.
    pub(crate) fn summary(&self) -> String {
        let mut text =
            format!("{} requests, {} events; answers by error:", self.asked, self.events);
        for (err, count) in &self.errors {
            write!(text, " {err}: {count}").unwrap();
        }

        for (name, (count, reason)) in &self.deviations {
            write!(text, "\nallowed {count} times: {name}: {reason}").unwrap();
        }
        for (what, reason) in NEVER_ASKED {
            write!(text, "\nnever asked: {what}: {reason}").unwrap();
        }
        text
    }

    fn take(&mut self, step: Step) {
        if let Step::AskNothing(slot, _)
        | Step::AuthWrongly(slot)
        | Step::Break(slot)
        | Step::Attach(slot, _) = step
            && self.slots[slot].sides[0].connection.is_some()
        {
            // The events after a reconnect depend on the last state that the client has seen. Only
            // the response to a read carries that state's exact zxid, so send one first.
            let watch = PathWatch { path: "/".into(), watch: false };
            self.ask(slot, &[Request::Exists(watch)]);
        }

        match step {
            Step::Ask(slot, requests) => self.ask(slot, &requests),
            Step::AskNothing(slot, opcode) => {
                self.ask_raw(slot, Ask { opcode, body: Vec::new() });
                self.is_cut_off(slot);
            }
            Step::AskHalf(slot, request) => {
                let mut raw = Ask::new(&request);
                raw.body.pop();
                self.ask_raw(slot, raw);
            }
            Step::AskMixed(slot, items, opcode) => {
                self.ask_raw(slot, Ask { opcode, ..Ask::new(&items) });
            }
            Step::AuthWrongly(slot) => {
                let auth = Auth { kind: 0, scheme: "nobody".into(), auth: Some(Data::new(b"x")) };
                self.ask(slot, &[Request::Auth(auth)]);
                self.is_cut_off(slot);
            }
            Step::Close(slot) => self.close(slot),
            Step::Break(slot) => {
                self.note(format!("{slot} breaks"));
                for side in &mut self.slots[slot].sides {
                    side.break_off();
                }
            }
            Step::Attach(slot, watches) => self.attach(slot, watches),
            Step::Impersonate(slot) => self.impersonate(slot),
        }
    }

    /// Adds `text` to the recent steps that a failure message shows.
    fn note(&mut self, text: String) {
        if self.recent.len() == SHOWN_MAX {
            self.recent.pop_front();
        }

        let mut end = text.len().min(NOTE_BYTES_MAX);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        self.recent.push_back(text[..end].to_owned());
    }

    /// Records a difference after which the comparison can continue.
    fn differs_here(&mut self, what: &str) {
        let step = self.recent.back().cloned().unwrap_or_default();
        self.differences.push(format!("after {} requests: {what}\n{step}", self.asked));
        if self.differences.len() >= self.differences_max {
            self.differs("too many differences");
        }
    }

    /// Fails the test, reporting the recent steps and all differences.
    fn differs(&self, what: &str) -> ! {
        let recent: Vec<&str> = self.recent.iter().map(String::as_str).collect();
        let found = self.differences.join("\n\n");
        panic!(
            "the latest steps:\n{}\ndifferences:\n{found}\nafter {} requests: {what}",
            recent.join("\n"),
            self.asked
        );
    }

    /// Connects both sessions of a slot, rotating through the servers' addresses.
    fn connect(&mut self, slot: usize) {
        self.attached += 1;
        let attached = self.attached;
        let opened = [0, 1].map(|side| {
            let addresses = &self.addresses[side];
            let address = addresses[attached % addresses.len()];
            Connection::open(address, &self.slots[slot].sides[side].ticket)
        });
        let (ours, theirs) = match opened {
            [Ok(ours), Ok(theirs)] => (ours, theirs),
            opened => {
                let [ours, theirs] = opened.map(Result::err);
                self.differs(&format!("{slot} cannot connect: {ours:?} here, {theirs:?} there"));
            }
        };

        self.note(format!("{slot} connects as {:?}", ours.ticket.session));
        let [here, there] = [ours.timeout_ms, theirs.timeout_ms];
        if here != there {
            self.differs(&format!("a timeout of {here} here, {there} there"));
        }

        self.comparison.same_session(ours.ticket.session, theirs.ticket.session);
        self.slots[slot].owed = Owed::default();
        for (side, connection) in self.slots[slot].sides.iter_mut().zip([ours, theirs]) {
            side.mark = connection.ticket.last_zxid_seen;
            if let Some(mut older) = side.connection.replace(connection) {
                older.ends();
            }
        }
    }

    /// Sends `requests` to both systems and compares the responses.
    fn ask(&mut self, slot: usize, requests: &[Request]) {
        self.barrier(slot);
        self.ask_now(slot, requests);
    }

    fn ask_now(&mut self, slot: usize, requests: &[Request]) {
        let sides = &mut self.slots[slot].sides;
        let [ours, theirs] = sides.each_mut().map(|side| {
            let raw_requests: Vec<Ask> =
                requests.iter().map(|request| side.ask_of(request)).collect();
            side.connection().ask(&raw_requests)
        });

        for (index, request) in requests.iter().enumerate() {
            let (Some(ours), Some(theirs)) = (ours.get(index), theirs.get(index)) else {
                let closed = [ours.len(), theirs.len()];
                self.differs(&format!("{slot}: {request:?}: closed after answers: {closed:?}"));
            };
            self.compare(slot, request, ours, theirs);
        }
    }

    fn compare(&mut self, slot: usize, request: &Request, ours: &Answer, theirs: &Answer) {
        self.asked += 1;
        self.note(format!("{slot}: {request:?}\n    {ours:?}"));

        let owed = &mut self.slots[slot].owed;
        if let Err(difference) = self.comparison.check(owed, request, ours, theirs) {
            let allowed = match difference {
                Difference::Events => {
                    *owed = Owed::default();
                    None
                }
                Difference::Answer(_) => Deviation::of(request, ours, theirs),
            };
            match allowed {
                Some(Deviation { name, why: reason, .. }) => {
                    self.deviations.entry(name).or_insert((0, reason)).0 += 1;
                }
                None => self.differs_here(&format!("{difference}\n    {theirs:?} there")),
            }
        }

        *self.errors.entry(theirs.err).or_default() += 1;
        self.events += theirs.events.len() as u64;

        let created_path = match &ours.body {
            Some(Response::Path(path)) if matches!(request, Request::Write(_)) => path,
            Some(Response::Created(created)) => &created.path,
            _ => return,
        };
        self.generator.learn(created_path);
    }

    /// Waits until the slot's node has applied all writes made through other nodes.
    fn barrier(&mut self, slot: usize) {
        if self.addresses[0].len() == 1 {
            return;
        }

        let request = Request::Sync("/".into());
        let sides = &mut self.slots[slot].sides;
        let [ours, theirs] =
            sides.each_mut().map(|side| side.connection().ask(&[Ask::new(&request)]));
        match (&ours[..], &theirs[..]) {
            ([ours], [theirs]) => self.compare(slot, &request, ours, theirs),
            _ => self.differs(&format!("{slot}: closed instead of an answer to {request:?}")),
        }
    }

    /// Sends an invalid request to both systems and compares the responses.
    fn ask_raw(&mut self, slot: usize, raw: Ask) {
        self.barrier(slot);
        self.note(format!("{slot}: {raw:?}"));

        let sides = &mut self.slots[slot].sides;
        let [ours, theirs] =
            sides.each_mut().map(|side| side.connection().ask(std::slice::from_ref(&raw)));
        match (&ours[..], &theirs[..]) {
            // Compare it as a ping, because the response has no body either.
            ([ours], [theirs]) => self.compare(slot, &Request::Ping, ours, theirs),
            _ => self.differs(&format!("{ours:?} here, {theirs:?} there")),
        }
    }

    /// Waits for both servers to close the slot's connection.
    fn is_cut_off(&mut self, slot: usize) {
        for side in &mut self.slots[slot].sides {
            side.connection().ends();
            side.break_off();
        }
    }

    fn close(&mut self, slot: usize) {
        self.barrier(slot);
        for other in &mut self.slots {
            other.owed.unordered = true;
        }
        self.ask_now(slot, &[Request::CloseSession]);
        self.is_cut_off(slot);

        if self.attached.is_multiple_of(2) {
            self.expired(slot);
        }

        for side in &mut self.slots[slot].sides {
            let last_zxid_seen = side.ticket.last_zxid_seen;
            side.ticket = ConnectRequest { last_zxid_seen, ..ConnectRequest::new(TIMEOUT_MS) };
        }
        self.connect(slot);
    }

    /// Checks that both systems reject the slot's connect request in the same way.
    fn expired(&mut self, slot: usize) {
        let opened = [0, 1].map(|side| {
            let ticket = &self.slots[slot].sides[side].ticket;
            Connection::open(self.addresses[side][0], ticket).err()
        });
        if opened[0] != opened[1] || opened[0].is_none() {
            self.differs(&format!("a bad ticket of {slot}: {opened:?}"));
        }
    }

    fn impersonate(&mut self, slot: usize) {
        self.note(format!("{slot} is impersonated"));
        let passwords = self.slots[slot].sides.each_mut().map(|side| {
            side.remember();
            side.ticket.password.replace(Data::new(&[9; 16]))
        });

        self.expired(slot);
        for (side, password) in self.slots[slot].sides.iter_mut().zip(passwords) {
            side.ticket.password = password;
        }
    }

    fn attach(&mut self, slot: usize, watches: SetWatches2) {
        for side in &mut self.slots[slot].sides {
            side.remember();
        }
        self.connect(slot);
        self.ask(slot, &[Request::SetWatches2(watches)]);
    }

    /// Walks the tree and compares everything that the session can read.
    fn walk(&mut self, slot: usize) {
        let mut pending = vec!["/".to_owned()];
        while let Some(path) = pending.pop() {
            let watch = PathWatch { path: path.clone(), watch: false };
            let requests = [
                Request::GetChildren2(watch.clone()),
                Request::Read(ReadOp::GetData(watch)),
                Request::GetAcl(path.clone()),
            ];
            self.ask(slot, &requests);
            pending.extend(self.children(slot, &path));
        }
    }

    fn children(&mut self, slot: usize, path: &str) -> Vec<String> {
        let request = Ask::new(&Request::Read(ReadOp::children(path)));
        let responses = self.slots[slot].sides[0].connection().ask(&[request]);
        let Some(Response::Names(names)) = &responses[0].body else { return Vec::new() };

        let parent = if path == "/" { "" } else { path };
        // Skip the configuration znode, because the two systems have different members.
        let paths = names.iter().map(|name| format!("{parent}/{name}"));
        paths.filter(|path| path != "/zookeeper/config").collect()
    }
}

impl Side {
    fn connection(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("the slot is connected")
    }

    /// Saves the connection's session and last zxid for the next reconnect.
    fn remember(&mut self) {
        if let Some(connection) = &self.connection {
            self.ticket = connection.ticket.clone();
        }
    }

    fn break_off(&mut self) {
        self.remember();
        self.connection = None;
    }

    /// Encodes `request` for this system, filling in its own zxid for restored watches.
    fn ask_of(&self, request: &Request) -> Ask {
        let mut request = request.clone();
        if let Request::SetWatches2(watches) = &mut request {
            watches.one_shot.relative_zxid = self.mark;
        }
        Ask::new(&request)
    }
}
