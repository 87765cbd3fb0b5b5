//! Asks programs whether they are still there: a TCP connection to each registered port, by which nothing is sent.
//!
//! Every node knows the providers at the addresses of their own clients, without any policy. It asks each of them once after the
//! registration, to learn whether the port accepts its connections at all: firewalls refuse them, and some services do not use TCP. So a new
//! leader can tell at once which programs have died with the old one.
//!
//! The leader also asks
//!
//! - all of them when it begins to lead, because their connections may have ended with the old leader,
//! - if there is a doubt: a connection from the host has ended, a sign of life is late, or another instance of the service has died. A
//!   `probe` policy can say how,
//! - from time to time as long as the program is dead.
//!
//! A port that has accepted a connection of this node and refuses one now belongs to a dead program. Any other result proves nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;

use crate::limits::{EPHEMERALS_SEEN_MAX, PROBED_ADDRESSES_MAX, PROGRAMS_KNOWN_MAX};
use crate::policy::{Kind, Manner, Probing, Terms};
use crate::probe::{Probe, ProbeOutcome, ProbeTarget, Probed, Prober};
use crate::registry::Claim;
use crate::tree::{Tree, Znode};
use crate::types::{Owner, SessionId, ZnodePath, Zxid};

/// The time between the end of a connection and the question to its program, ms. If the program has died, its port is closed by then.
const MOMENT_MS: u64 = 100;
/// How long a port may take to accept or refuse a connection.
const PATIENCE: Duration = Duration::from_millis(500);
/// The shortest and the longest time between two connections to a program, ms. If other connections from its host end all the time, it
/// grows while the program answers.
const PAUSE_MS: (u64, u64) = (200, 800);
/// With very many programs, that longest time grows, so that there are no more of these connections per second. A new leader asks no more
/// either.
const ASKED_PER_S: u64 = 2_500;
/// After so much time without a doubt, the next one counts as the first, ms.
const CALM_MS: u64 = 10_000;
/// The shortest and the longest time between two attempts to reach a program that is dead, or that has never answered, ms.
const AGAIN_MS: (u64, u64) = (1_000, 60_000);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Program {
    pub(super) czxid: Zxid,
    pub(super) session: SessionId,
    /// The address of its client.
    pub(super) host: Option<IpAddr>,
    pub(super) targets: Vec<ProbeTarget>,
    /// A policy says how it is asked. Then its answer keeps its session, see [`Silence::Answers`](crate::types::Silence::Answers).
    pub(super) is_governed: bool,
}

/// The addresses to which this node may connect.
pub(super) struct Reach {
    pub(super) prober: Arc<dyn Prober>,
    /// The addresses of the members. Until they are known, only the configured networks count.
    pub(super) members: Option<BTreeSet<IpAddr>>,
}

impl Reach {
    /// Returns whether this node may connect to an address that a client has registered from its own address. Otherwise any client could
    /// make it connect to any address.
    pub(super) fn may_ask(&self, ip: IpAddr, client: Option<IpAddr>) -> bool {
        let is_member = || self.members.as_ref().is_none_or(|members| members.contains(&ip));
        let is_own = self.prober.asks_clients() && client == Some(ip);
        self.prober.allows(ip) || is_own && !is_local(ip) && !is_member()
    }
}

/// Yields the programs that may be asked, up to a limit. Cost: O(ephemeral znodes).
pub(super) fn found<'a>(
    tree: &'a Tree,
    reach: &'a Reach,
) -> impl Iterator<Item = (ZnodePath, Program)> + 'a {
    let all = tree.sessions().flat_map(|(_, it)| it.ephemerals().take(EPHEMERALS_SEEN_MAX));
    let programs = all.filter_map(|path| Some((path.clone(), program_at(tree, reach, path)?)));
    programs.take(PROGRAMS_KNOWN_MAX)
}

pub(super) fn program_at(tree: &Tree, reach: &Reach, path: &ZnodePath) -> Option<Program> {
    let znode = tree.get(path.as_str())?;
    let session = znode.ephemeral_owner()?;
    let host = tree.session(session)?.source();
    let claim = probed_claim(tree, path, znode)?;

    let mut targets = Vec::new();
    if let Some(probing) = policy_for(tree, path) {
        add_addresses(&mut targets, &claim, probing, reach.prober.as_ref());
    }
    let is_governed = !targets.is_empty();
    if !is_governed {
        targets = own_targets(&claim, host, reach);
    }
    let czxid = znode.stat().czxid;
    (!targets.is_empty()).then_some(Program { czxid, session, host, targets, is_governed })
}

/// Returns the addresses of a znode if it is an instance, or if a probe policy names its folder.
pub(super) fn probed_claim(tree: &Tree, path: &ZnodePath, znode: &Znode) -> Option<Claim> {
    match tree.policies().prevailing(Kind::Probe, path.parent_str()?) {
        Some((_, policy)) => tree.selected_claim(path, znode, &policy.pattern),
        None => tree.instance_claim(path, znode),
    }
}

fn policy_for<'a>(tree: &'a Tree, instance: &ZnodePath) -> Option<&'a Probing> {
    if tree.policies().has_none(Kind::Probe) {
        return None;
    }
    match tree.policies().enforced(Kind::Probe, instance.parent_str()?)? {
        Terms::Probe(probing) => Some(probing),
        _ => None,
    }
}

/// Returns whether a policy probes an instance of a session, so that its answer counts before the session ends.
pub(crate) fn is_governed(tree: &Tree, session: SessionId) -> bool {
    !tree.policies().has_none(Kind::Probe)
        && tree
            .ephemerals(session)
            .take(EPHEMERALS_SEEN_MAX)
            .any(|path| policy_for(tree, path).is_some())
}

/// Returns the addresses of a registration that may be asked without a policy. A name stands for the address of the client.
fn own_targets(claim: &Claim, host: Option<IpAddr>, reach: &Reach) -> Vec<ProbeTarget> {
    let address = |(name, port): &(String, Option<u16>)| {
        let ip = name.parse::<IpAddr>().ok().map(|ip| ip.to_canonical()).or(host);
        Some(SocketAddr::new(ip.filter(|ip| reach.may_ask(*ip, host))?, (*port)?))
    };
    let all: BTreeSet<SocketAddr> = claim.addresses.iter().filter_map(address).collect();
    let target = |at: SocketAddr| {
        let probe = Probe::Tcp { addr: at.to_string() };
        ProbeTarget { at, probe, http: None, tls: None, within: PATIENCE }
    };
    all.into_iter().take(PROBED_ADDRESSES_MAX).map(target).collect()
}

/// Adds the addresses of an instance that a policy permits, up to the limit. Host names are excluded, because their owner could make this
/// node connect to any address.
pub(super) fn add_addresses(
    targets: &mut Vec<ProbeTarget>,
    claimed: &Claim,
    policy: &Probing,
    prober: &dyn Prober,
) {
    for (host, port) in &claimed.addresses {
        let ip = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
        let ip = ip.filter(|ip| policy.allows(*ip) && prober.allows(*ip));
        let Some((ip, port)) = ip.zip(*port).filter(|_| targets.len() < PROBED_ADDRESSES_MAX)
        else {
            continue;
        };
        let at = SocketAddr::new(ip, port);
        let probe = match &policy.manner {
            Manner::Tcp => Probe::Tcp { addr: at.to_string() },
            Manner::Http(path) => Probe::Http { url: format!("http://{at}{path}") },
            Manner::Grpc(service) => Probe::Grpc { addr: at.to_string(), service: service.clone() },
        };
        let within = Duration::from_millis(policy.timeout_ms);
        targets.push(ProbeTarget { at, probe, http: None, tls: None, within });
    }
}

/// Asks all of these at once. `None` if the prober itself has failed.
pub(super) async fn ask_all(prober: &dyn Prober, targets: Vec<ProbeTarget>) -> Option<Vec<Probed>> {
    let asking = async { join_all(targets.into_iter().map(|target| prober.probe(target))).await };
    // A panic of the prober must not end the leader's task.
    let found = AssertUnwindSafe(asking).catch_unwind().await.ok();
    if found.is_none() {
        tracing::error!("a health probe panicked: its result is ignored");
    }
    found
}

/// Returns whether an address can mean another machine to another node, or several machines.
fn is_local(ip: IpAddr) -> bool {
    let is_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    is_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast()
}

#[derive(Debug, Default)]
struct ProgramState {
    program: Program,
    /// The number of the current question, and the owner of the session when it began.
    question: Option<(u64, Option<Owner>)>,
    next_ms: Option<u64>,
    asked_ms: u64,
    /// The pause after an answer, or until the next attempt.
    pause_ms: u64,
    /// Its port has accepted a connection.
    has_answered: bool,
    /// It has answered the last question.
    answers: bool,
    /// There was a doubt during the current question, and whether it was about this program alone.
    doubted: Option<bool>,
}

/// What an answer proves about a program: whether it is dead.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Proof {
    pub(super) path: ZnodePath,
    pub(super) czxid: Zxid,
    pub(super) owner: Option<Owner>,
    pub(super) dead: bool,
}

/// The programs that the leader can ask. Times are ms of any clock.
#[derive(Debug, Default)]
pub(super) struct Programs {
    known: BTreeMap<ZnodePath, ProgramState>,
    by_host: HashMap<IpAddr, BTreeSet<ZnodePath>>,
    agenda: BTreeSet<(u64, ZnodePath)>,
    questions: u64,
}

impl Programs {
    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Knows only these from now on.
    pub(super) fn follow(&mut self, mut found: BTreeMap<ZnodePath, Program>, now_ms: u64) {
        let is_outdated = |(path, known): &(&ZnodePath, &ProgramState)| {
            found.get(*path).is_none_or(|program| *program != known.program)
        };
        let outdated = self.known.iter().filter(is_outdated).map(|(path, _)| path.clone());
        let outdated: Vec<ZnodePath> = outdated.collect();
        outdated.iter().for_each(|path| self.forget(path));
        found.retain(|path, _| !self.known.contains_key(path));
        for (at, (path, program)) in (0..).zip(found) {
            self.add(path, program, now_ms + at * 1_000 / ASKED_PER_S);
        }
    }

    /// Forgets all questions, and asks the programs that have never answered, as a new leader all of them. What the port of a doubtful one
    /// says proves nothing until it accepts a connection again.
    pub(super) fn restart(
        &mut self,
        now_ms: u64,
        leads: bool,
        is_doubtful: impl Fn(&ZnodePath, Zxid) -> bool,
    ) {
        let mut next_ms = (0..).map(|at| now_ms + at * 1_000 / ASKED_PER_S);
        self.agenda.clear();
        for (path, known) in &mut self.known {
            (known.question, known.doubted, known.answers) = (None, None, false);
            known.has_answered &= !is_doubtful(path, known.program.czxid);
            known.pause_ms = AGAIN_MS.0 / 2;
            known.next_ms = next_ms.next().filter(|_| leads || !known.has_answered);
            self.agenda.extend(known.next_ms.map(|next_ms| (next_ms, path.clone())));
        }
    }

    /// Learns that the znode at a path has changed: which program it has now, if any.
    pub(super) fn learn(&mut self, path: &ZnodePath, program: Option<Program>, now_ms: u64) {
        if self.known.get(path).map(|known| &known.program) == program.as_ref() {
            return;
        }
        self.forget(path);
        if let Some(program) = program.filter(|_| self.known.len() < PROGRAMS_KNOWN_MAX) {
            self.add(path.clone(), program, now_ms);
        }
    }

    fn add(&mut self, path: ZnodePath, program: Program, next_ms: u64) {
        if let Some(host) = program.host {
            self.by_host.entry(host).or_default().insert(path.clone());
        }
        self.agenda.insert((next_ms, path.clone()));
        let (next_ms, pause_ms) = (Some(next_ms), AGAIN_MS.0 / 2);
        let fresh = ProgramState { program, next_ms, pause_ms, ..Default::default() };
        self.known.insert(path, fresh);
    }

    fn forget(&mut self, path: &ZnodePath) {
        let Some(known) = self.known.remove(path) else { return };
        if let Some(next_ms) = known.next_ms {
            self.agenda.remove(&(next_ms, path.clone()));
        }
        if let Some(host) = known.program.host
            && let Some(all) = self.by_host.get_mut(&host)
        {
            all.remove(path);
            if all.is_empty() {
                self.by_host.remove(&host);
            }
        }
    }

    /// Asks a program soon, because it may be dead. `is_own` says whether the doubt is about this program, not only about its host.
    pub(super) fn doubt(&mut self, path: &ZnodePath, now_ms: u64, is_own: bool) {
        let Some(known) = self.known.get_mut(path).filter(|known| known.has_answered) else {
            return;
        };
        if known.question.is_some() {
            known.doubted = known.doubted.max(Some(is_own));
            return;
        }
        if now_ms >= known.asked_ms + CALM_MS {
            known.pause_ms = PAUSE_MS.0;
        }
        let pause_ms = if is_own { PAUSE_MS.0 } else { known.pause_ms };
        let next_ms = (now_ms + MOMENT_MS).max(known.asked_ms + pause_ms);
        if known.next_ms.is_none_or(|before_ms| next_ms < before_ms) {
            plan(&mut self.agenda, path, known, Some(next_ms));
        }
    }

    pub(super) fn check_host(&mut self, host: IpAddr, now_ms: u64) {
        let all: Vec<ZnodePath> = self.by_host.get(&host).into_iter().flatten().cloned().collect();
        all.iter().for_each(|path| self.doubt(path, now_ms, false));
    }

    pub(super) fn next_ms(&self) -> Option<u64> {
        self.agenda.first().map(|(at_ms, _)| *at_ms)
    }

    /// Returns a question that is due: its path, its number, and where to ask. `owner` returns the present owner of a session.
    pub(super) fn due(
        &mut self,
        now_ms: u64,
        owner: impl Fn(SessionId) -> Option<Owner>,
    ) -> Option<(ZnodePath, u64, Vec<ProbeTarget>)> {
        self.agenda.first().filter(|(at_ms, _)| *at_ms <= now_ms)?;
        let (_, path) = self.agenda.pop_first()?;
        let known = self.known.get_mut(&path)?;
        self.questions += 1;
        known.next_ms = None;
        known.asked_ms = now_ms;
        known.question = Some((self.questions, owner(known.program.session)));
        let targets = known.program.targets.clone();
        Some((path, self.questions, targets))
    }

    /// Takes the answers to a question: one for each address, or none if the question has failed. `is_dead` says what is recorded about the
    /// program, and `is_back` whether its client was heard from since the question began.
    pub(super) fn hear(
        &mut self,
        (path, number, answers): (ZnodePath, u64, Vec<Probed>),
        now_ms: u64,
        is_dead: bool,
        is_back: impl Fn(SessionId, u64) -> bool,
    ) -> Option<Proof> {
        let pause_ms_max = PAUSE_MS.1.max(self.known.len() as u64 * 1_000 / ASKED_PER_S);
        let known = self.known.get_mut(&path)?;
        let (_, owner) = known.question.take_if(|(current, _)| *current == number)?;
        let accepts = answers.iter().any(|(found, _)| *found == ProbeOutcome::Answers);
        let refuses =
            !answers.is_empty() && answers.iter().all(|(found, _)| *found == ProbeOutcome::Refuses);
        known.answers = accepts;
        if accepts {
            let is_first = !std::mem::replace(&mut known.has_answered, true);
            let pause_ms = if is_first { 0 } else { known.pause_ms * 2 };
            known.pause_ms = pause_ms.clamp(PAUSE_MS.0, pause_ms_max);
        }
        let is_alive = refuses && !is_dead && is_back(known.program.session, known.asked_ms);
        let dead = match (accepts, refuses) {
            (true, _) => is_dead.then_some(false),
            (_, true) if known.has_answered && !is_dead && !is_alive => Some(true),
            _ => None,
        };
        let doubted = known.doubted.take();
        let next_ms = if accepts {
            doubted.map(|is_own| now_ms + if is_own { PAUSE_MS.0 } else { known.pause_ms })
        } else if is_alive {
            Some(now_ms + PAUSE_MS.0)
        } else if dead == Some(true) {
            known.pause_ms = AGAIN_MS.0;
            Some(now_ms + AGAIN_MS.0)
        } else if is_dead || !known.has_answered {
            known.pause_ms = (known.pause_ms * 2).clamp(AGAIN_MS.0, AGAIN_MS.1);
            Some(now_ms + known.pause_ms)
        } else {
            // No answer: the next doubt asks again.
            None
        };
        plan(&mut self.agenda, &path, known, next_ms);
        let czxid = known.program.czxid;
        Some(Proof { path, czxid, owner, dead: dead? })
    }

    pub(super) fn governed(&self, path: &ZnodePath) -> Option<SessionId> {
        let known = self.known.get(path).filter(|known| known.program.is_governed);
        known.map(|known| known.program.session)
    }

    /// Returns whether a program that a policy governs has answered the last question.
    pub(super) fn answers(&self, path: &ZnodePath) -> bool {
        self.known.get(path).is_some_and(|known| known.program.is_governed && known.answers)
    }

    /// Notes that the client of a dead program was heard from. What its port says proves nothing until it accepts a connection again.
    pub(super) fn forget_answer(&mut self, path: &ZnodePath) {
        if let Some(known) = self.known.get_mut(path) {
            known.has_answered = false;
        }
    }
}

fn plan(
    agenda: &mut BTreeSet<(u64, ZnodePath)>,
    path: &ZnodePath,
    known: &mut ProgramState,
    next_ms: Option<u64>,
) {
    if let Some(before_ms) = std::mem::replace(&mut known.next_ms, next_ms) {
        agenda.remove(&(before_ms, path.clone()));
    }
    agenda.extend(next_ms.map(|next_ms| (next_ms, path.clone())));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::path;

    const NOTHING: [bool; 0] = [];
    const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 7));

    fn with(names: &[&str]) -> Programs {
        let program = |port| {
            let at = SocketAddr::new(HOST, port);
            let probe = Probe::Tcp { addr: at.to_string() };
            let targets = vec![ProbeTarget { at, probe, http: None, tls: None, within: PATIENCE }];
            let (czxid, session, host) = (Zxid(7), SessionId(1), Some(HOST));
            Program { czxid, session, host, targets, is_governed: false }
        };
        let found = (80..).zip(names).map(|(port, name)| (path(name), program(port)));
        let mut programs = Programs::default();
        programs.follow(found.collect(), 0);
        programs
    }

    /// Asks all programs that are due. Returns what the answers prove.
    fn ask(programs: &mut Programs, now_ms: u64, found: ProbeOutcome, is_dead: bool) -> Vec<bool> {
        let mut proofs = Vec::new();
        while let Some((path, number, targets)) = programs.due(now_ms, |_| None) {
            let answers = targets.iter().map(|_| (found, String::new())).collect();
            let answer = (path, number, answers);
            proofs.extend(programs.hear(answer, now_ms, is_dead, |_, _| false));
        }
        proofs.into_iter().map(|proof| proof.dead).collect()
    }

    #[test]
    fn only_a_port_that_has_accepted_a_connection_proves_a_death() {
        let mut programs = with(&["/a"]);
        assert_eq!(ask(&mut programs, 0, ProbeOutcome::Refuses, false), NOTHING);
        // It listens later than it registers, and is asked again by itself.
        let next_ms = programs.next_ms().unwrap();
        assert_eq!(ask(&mut programs, next_ms, ProbeOutcome::Answers, false), NOTHING);
        assert_eq!(programs.next_ms(), None, "there is no doubt");
        for found in [ProbeOutcome::Silent, ProbeOutcome::Unasked, ProbeOutcome::Answers] {
            programs.check_host(HOST, 20_000);
            let now_ms = programs.next_ms().unwrap();
            assert_eq!(ask(&mut programs, now_ms, found, false), NOTHING, "{found:?}");
        }
        programs.check_host(HOST, 60_000);
        assert_eq!(ask(&mut programs, 60_100, ProbeOutcome::Refuses, false), [true]);
        let again_ms = programs.next_ms().unwrap();
        assert_eq!(ask(&mut programs, again_ms, ProbeOutcome::Refuses, true), NOTHING);
        let again_ms = programs.next_ms().unwrap();
        assert_eq!(
            ask(&mut programs, again_ms, ProbeOutcome::Answers, true),
            [false],
            "it is back"
        );
    }

    #[test]
    fn a_host_that_often_ends_connections_is_not_asked_each_time() {
        let mut programs = with(&["/a"]);
        ask(&mut programs, 0, ProbeOutcome::Answers, false);
        let mut asked = 0;
        for now_ms in (0..60_000).step_by(50) {
            programs.check_host(HOST, now_ms);
            while let Some((path, number, _)) = programs.due(now_ms, |_| None) {
                asked += 1;
                let answers = vec![(ProbeOutcome::Answers, String::new())];
                programs.hear((path, number, answers), now_ms, false, |_, _| false);
            }
        }
        assert!((60..90).contains(&asked), "{asked}");
    }

    #[test]
    fn who_was_heard_from_meanwhile_is_asked_once_more() {
        let mut programs = with(&["/a"]);
        ask(&mut programs, 0, ProbeOutcome::Answers, false);
        programs.doubt(&path("/a"), 20_000, true);
        let (path, number, _) = programs.due(20_100, |_| None).unwrap();
        let answer = (path, number, vec![(ProbeOutcome::Refuses, String::new())]);
        assert_eq!(programs.hear(answer, 20_101, false, |_, _| true), None);
        let again_ms = programs.next_ms().unwrap();
        assert_eq!(ask(&mut programs, again_ms, ProbeOutcome::Refuses, false), [true]);
    }

    #[test]
    fn many_new_programs_are_asked_one_after_the_other() {
        let names: Vec<String> = (0..1_000).map(|at| format!("/i{at}")).collect();
        let mut programs = with(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let first = std::iter::from_fn(|| programs.due(99, |_| None)).count();
        assert!((200..300).contains(&first), "{first}");
    }

    #[test]
    fn a_new_leader_knows_which_ports_have_accepted_connections() {
        for (is_doubtful, proofs) in [(false, &[true][..]), (true, &[])] {
            let mut programs = with(&["/a"]);
            ask(&mut programs, 0, ProbeOutcome::Answers, false);
            programs.restart(50_000, false, |_, _| false);
            assert_eq!(programs.next_ms(), None, "only the leader asks again");
            programs.restart(60_000, true, |_, _| is_doubtful);
            assert_eq!(ask(&mut programs, 60_000, ProbeOutcome::Refuses, false), proofs);
        }
    }
}
