//! Checks removal protection against a naive model.
//!
//! Providers register, stop sending heartbeats, return and leave. The tree and the model must
//! expire and hold the same sessions, and no service may lose more than its allowed share of
//! providers to timeouts.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::{Strategy, prop, prop_assert, prop_assert_eq, prop_oneof, proptest};
use proptest::test_runner::TestCaseError;
use roost::tree::Tree;
use roost::types::{
    Acl, Code, CreateMode, Data, Failure, Op, Outcome, Perms, Reply, Requirement, SessionId,
    Silence, Txn, TxnTime, ZnodePath,
};

use super::{dump, reload};

const WINDOW_MS: u64 = 5_000;
const HOLD_MS: u64 = 12_000;
const POLICY: &str =
    r#"{"set_by":"a","reason":"b","pattern":"/s/*","max_ratio":0.2,"window_s":5,"max_hold_s":12}"#;
const PROVIDER: &str = r#"{"host":"10.0.0.1","port":80}"#;
/// The services that providers register in. The policy does not cover the last one.
const SERVICES: [&str; 3] = ["/s/a", "/s/b", "/locks"];

#[derive(Clone, Debug)]
enum Action {
    /// A new session registers a provider for each of the given services.
    Register(Vec<usize>),
    /// The live session with the given index times out.
    Silent(usize),
    /// The given number of sessions time out, one after another.
    AllSilent(usize),
    Refused(usize),
    Answers(usize),
    Confirmed(usize),
    Disconnected(usize),
    Attach(usize),
    Close(usize),
    /// A new session registers at the path of the given session's first provider, with either the
    /// same address or a different one.
    Restart(usize, bool),
}

fn actions() -> impl Strategy<Value = Action> {
    let index = || 0..64usize;
    prop_oneof![
        8 => vec(0..SERVICES.len(), 1..3).prop_map(Action::Register),
        6 => index().prop_map(Action::Silent),
        2 => index().prop_map(Action::AllSilent),
        1 => index().prop_map(Action::Refused),
        1 => index().prop_map(Action::Answers),
        1 => index().prop_map(Action::Confirmed),
        1 => index().prop_map(Action::Disconnected),
        3 => (index(), prop::bool::ANY).prop_map(|(index, is_same)| Action::Restart(index, is_same)),
        2 => index().prop_map(Action::Attach),
        1 => index().prop_map(Action::Close),
    ]
}

/// The model of a session.
#[derive(Clone, Debug)]
struct Session {
    /// The number of providers per service.
    providers: BTreeMap<&'static str, u64>,
    /// The service and path of the session's first provider, unless another session has replaced
    /// it.
    first: Option<(&'static str, String)>,
    suspect_since_ms: Option<u64>,
}

/// The naive model of removal protection.
#[derive(Default)]
struct Model {
    now_ms: u64,
    sessions: BTreeMap<SessionId, Session>,
    /// For each service and second: the time of the last loss, and the number of losses.
    lost: BTreeMap<(&'static str, u64), (u64, u64)>,
    /// The time, service and size of each loss that the limit allowed. Sessions that expired
    /// because their hold ran out are not included.
    losses: Vec<(u64, &'static str, u64)>,
}

impl Model {
    fn present(&self, service: &str) -> u64 {
        self.sessions.values().filter_map(|session| session.providers.get(service)).sum()
    }

    fn lost(&self, service: &str) -> u64 {
        let in_window = |at_ms: u64| at_ms + WINDOW_MS >= self.now_ms;
        let losses = self
            .lost
            .iter()
            .filter(|((name, _), (at_ms, _))| *name == service && in_window(*at_ms));
        losses.map(|(_, (_, count))| count).sum()
    }

    /// Decides the fate of a session and applies it. Returns how long the session is held, or
    /// `None` if it expires.
    fn expire(&mut self, id: SessionId, reason: Silence) -> Option<u64> {
        let session = self.sessions[&id].clone();
        let stakes: Vec<(&'static str, u64)> = session
            .providers
            .iter()
            .filter(|(service, _)| service.starts_with("/s/"))
            .map(|(service, count)| (*service, *count))
            .collect();
        let since_ms = session.suspect_since_ms.unwrap_or(self.now_ms);
        let remaining_ms = (since_ms + HOLD_MS).saturating_sub(self.now_ms);

        let has_budget = |service: &str, at_stake: u64| {
            let present = self.present(service);
            let lost = self.lost(service);
            lost == 0 || lost + at_stake <= (present + lost) / 5
        };
        let fits = stakes.iter().all(|(service, at_stake)| has_budget(service, *at_stake));
        let is_held = match reason {
            Silence::Silent => !fits,
            Silence::Answers => !stakes.is_empty(),
            Silence::Refused | Silence::Confirmed | Silence::Disconnected => false,
        };

        if is_held && remaining_ms > 0 {
            self.sessions.get_mut(&id).unwrap().suspect_since_ms = Some(since_ms);
            return Some(remaining_ms);
        }

        if matches!(reason, Silence::Silent | Silence::Answers) {
            for (service, at_stake) in &stakes {
                let could = self.present(service) + self.lost(service);
                if reason == Silence::Silent && fits {
                    self.losses.push((self.now_ms, service, *at_stake));
                    let (lost, sessions) = self.lost_in_window(service);
                    let is_within = sessions == 1 || lost <= could / 5;
                    assert!(is_within, "{service} has lost {lost} of {could} with {sessions}");
                }
                let second = self.lost.entry((service, self.now_ms / 1000)).or_default();
                *second = (self.now_ms, second.1 + at_stake);
            }
        }

        self.sessions.remove(&id);
        None
    }

    /// Returns how many providers `service` has lost in the current window, and in how many
    /// sessions.
    fn lost_in_window(&self, service: &str) -> (u64, usize) {
        let in_window = |(then_ms, name, _): &&(u64, &str, u64)| {
            *name == service && then_ms + WINDOW_MS > self.now_ms
        };
        let counts = self.losses.iter().filter(in_window).map(|(_, _, count)| count);
        (counts.clone().sum(), counts.count())
    }
}

fn apply(tree: &mut Tree, now_ms: u64, session: SessionId, op: Op) -> Result<Reply, Failure> {
    let txn = Txn::new(session, Vec::new(), op);
    match tree.apply(TxnTime { wall_ms: now_ms, cluster_ms: now_ms }, &txn) {
        Outcome::Applied(applied) => applied.result,
        other => panic!("{other:?}"),
    }
}

fn create(path: &str, data: &str, mode: CreateMode) -> Op {
    let path = ZnodePath::parse(path).unwrap();
    Op::Create {
        parent: path.parent().unwrap(),
        name: path.name().to_owned(),
        data: Some(Data::new(data.as_bytes())),
        acl: Vec::new(),
        mode,
    }
}

fn expire(session: SessionId, why: Silence) -> Op {
    Op::Expire { session, unless_moved_from: None, why, term: None }
}

fn tree() -> Tree {
    let mut tree = Tree::new();
    let raise = Op::RaiseLevel { to: Requirement::for_level(1).unwrap(), term: 1 };
    apply(&mut tree, 0, SessionId::NONE, raise).unwrap();

    let folders =
        ["/s", "/s/a", "/s/b", "/locks", "/roost", "/roost/policies", "/roost/policies/removal"];
    for path in folders {
        apply(&mut tree, 0, SessionId::NONE, create(path, "", CreateMode::Persistent)).unwrap();
    }

    let policy = create("/roost/policies/removal/all", POLICY, CreateMode::Persistent);
    apply(&mut tree, 0, SessionId::NONE, policy).unwrap();
    tree
}

#[test]
fn records_inherit_the_acl_of_their_ancestors() {
    let mut tree = tree();
    let [gone, first] = [0, 1].map(|_| register(&mut tree, 1, &[0]).0);
    apply(&mut tree, 1, SessionId::NONE, expire(gone, Silence::Silent)).unwrap();

    let acl = vec![Acl::everyone(Perms::READ)];
    let roost = ZnodePath::parse("/roost").unwrap();
    let restrict = Op::SetAcl { path: roost, acl: acl.clone(), aversion: None };
    apply(&mut tree, 1, SessionId::NONE, restrict).unwrap();

    let held = apply(&mut tree, 1, SessionId::NONE, expire(first, Silence::Silent));
    assert!(matches!(held, Ok(Reply::Held { .. })), "{held:?}");
    let record = format!("/roost/suspects/{first}");
    for path in ["/roost/suspects", &record] {
        assert_eq!(tree.get(path).unwrap().acl()[..], acl[..], "{path}");
    }
    assert_eq!(tree.digest(), tree.recomputed_digest());
}

/// Opens a session with a lock and with a provider for each of `services`.
fn register(tree: &mut Tree, now_ms: u64, services: &[usize]) -> (SessionId, Session) {
    let open = Op::OpenSession { timeout_ms: 5, password: [3; 16], owner: None };
    let Ok(Reply::Session { session, .. }) = apply(tree, now_ms, SessionId::NONE, open) else {
        panic!("expected it to open")
    };

    let mut providers = BTreeMap::new();
    let mut first = None;
    for (position, service) in services.iter().map(|index| SERVICES[*index]).enumerate() {
        let path = format!("{service}/{session}-{position}");
        let op = create(&path, PROVIDER, CreateMode::Ephemeral);
        apply(tree, now_ms, session, op).unwrap();
        *providers.entry(service).or_default() += 1;
        first.get_or_insert((service, path));
    }

    let lock = create(&format!("/s/a/{session}-lock"), "no provider", CreateMode::Ephemeral);
    apply(tree, now_ms, session, lock).unwrap();
    (session, Session { providers, first, suspect_since_ms: None })
}

fn check_expiry(
    tree: &mut Tree,
    model: &mut Model,
    id: SessionId,
    reason: Silence,
) -> Result<(), TestCaseError> {
    let was_suspect = model.sessions[&id].suspect_since_ms.is_some();
    let result = apply(tree, model.now_ms, SessionId::NONE, expire(id, reason));
    if reason == Silence::Confirmed && !was_suspect {
        prop_assert_eq!(result.unwrap_err().code, Code::NoNode);
        return Ok(());
    }

    match model.expire(id, reason) {
        Some(for_ms) => prop_assert_eq!(result, Ok(Reply::Held { for_ms })),
        None => {
            prop_assert!(matches!(result, Ok(Reply::Removed { .. })), "{result:?} is not a removal")
        }
    }
    Ok(())
}

/// Restarts a provider. It may replace its earlier registration only if the address is the same and
/// the old session is suspect.
fn restart(
    tree: &mut Tree,
    model: &mut Model,
    before: SessionId,
    is_same: bool,
) -> Result<(), TestCaseError> {
    let Some((service, path)) = model.sessions[&before].first.clone() else { return Ok(()) };
    let (id, mut session) = register(tree, model.now_ms, &[]);
    let data = if is_same { PROVIDER } else { r#"{"host":"10.0.0.2","port":80}"# };
    let result = apply(tree, model.now_ms, id, create(&path, data, CreateMode::Ephemeral));

    let old = model.sessions.get_mut(&before).unwrap();
    if is_same && old.suspect_since_ms.is_some() {
        prop_assert!(matches!(result, Ok(Reply::Created { .. })), "{result:?}");
        old.first = None;
        let remaining = old.providers.get_mut(service).unwrap();
        *remaining -= 1;
        if *remaining == 0 {
            old.providers.remove(service);
        }
        session.providers.insert(service, 1);
        session.first = Some((service, path));
    } else {
        prop_assert_eq!(result.unwrap_err().code, Code::NodeExists);
    }

    model.sessions.insert(id, session);
    Ok(())
}

fn check(tree: &Tree, model: &Model) -> Result<(), TestCaseError> {
    for service in ["/s/a", "/s/b"] {
        let protection = tree.protection_state(service, model.now_ms).unwrap();
        prop_assert_eq!(protection.present, model.present(service), "for {}", service);
        prop_assert_eq!(protection.lost, model.lost(service), "for {}", service);
    }

    let sessions: Vec<SessionId> = tree.sessions().map(|(id, _)| id).collect();
    prop_assert_eq!(sessions, model.sessions.keys().copied().collect::<Vec<_>>());
    for (id, session) in &model.sessions {
        let recorded = tree.suspect(*id).map(|suspect| suspect.since_cluster_ms);
        prop_assert_eq!(recorded, session.suspect_since_ms);
    }
    prop_assert_eq!(tree.digest(), tree.recomputed_digest());
    Ok(())
}

fn run(steps: Vec<(u64, Action)>) -> Result<(), TestCaseError> {
    let mut tree = tree();
    let mut model = Model { now_ms: 1, ..Model::default() };
    for (passed_ms, act) in steps {
        model.now_ms += passed_ms;
        let now_ms = model.now_ms;

        // Apply a transaction, to advance the tree's cluster clock.
        let reap = Op::Reap { paths: tree.reapable(now_ms, 0, 9) };
        apply(&mut tree, now_ms, SessionId::NONE, reap).unwrap();

        let live: Vec<SessionId> = model.sessions.keys().copied().collect();
        let pick = |index: usize| live.get(index % live.len().max(1)).copied();
        match act {
            Action::Register(services) => {
                let (id, session) = register(&mut tree, now_ms, &services);
                model.sessions.insert(id, session);
            }
            Action::AllSilent(limit) => {
                for id in live.into_iter().take(limit) {
                    check_expiry(&mut tree, &mut model, id, Silence::Silent)?;
                }
            }
            Action::Silent(index)
            | Action::Refused(index)
            | Action::Answers(index)
            | Action::Confirmed(index)
            | Action::Disconnected(index) => {
                let reason = match act {
                    Action::Silent(_) => Silence::Silent,
                    Action::Refused(_) => Silence::Refused,
                    Action::Answers(_) => Silence::Answers,
                    Action::Disconnected(_) => Silence::Disconnected,
                    _ => Silence::Confirmed,
                };
                if let Some(id) = pick(index) {
                    check_expiry(&mut tree, &mut model, id, reason)?;
                }
            }
            Action::Restart(index, is_same) => {
                let Some(before) = pick(index) else { continue };
                restart(&mut tree, &mut model, before, is_same)?;
            }
            Action::Attach(index) => {
                let Some(session) = pick(index) else { continue };
                let attach =
                    Op::AttachSession { session, password: [3; 16], owner: None, timeout_ms: 5 };
                prop_assert!(apply(&mut tree, now_ms, SessionId::NONE, attach).is_ok());
                model.sessions.get_mut(&session).unwrap().suspect_since_ms = None;
            }
            Action::Close(index) => {
                let Some(session) = pick(index) else { continue };
                let close = Op::CloseSession { session, unless_moved_from: None };
                let closed = apply(&mut tree, now_ms, SessionId::NONE, close);
                prop_assert!(matches!(closed, Ok(Reply::Removed { .. })), "{closed:?}");
                model.sessions.remove(&session);
            }
        }
        check(&tree, &model)?;
    }

    // A tree that is loaded from a snapshot must have the same budgets.
    let loaded = reload(&tree).map_err(TestCaseError::fail)?;
    check(&loaded, &model)?;
    prop_assert_eq!(dump(&loaded), dump(&tree));
    Ok(())
}

proptest! {
    #![proptest_config(super::config())]

    #[test]
    fn no_service_loses_more_than_its_share_by_silence(
        steps in vec((prop_oneof![3 => 0..400u64, 1 => 0..9_000u64], actions()), 1..80),
    ) {
        run(steps)?;
    }
}

/// Returns a tree with `count` providers of `/s/a`, and their sessions.
fn with_providers(count: usize) -> (Tree, Vec<SessionId>) {
    let mut tree = tree();
    let sessions = (0..count).map(|_| register(&mut tree, 0, &[0]).0).collect();
    (tree, sessions)
}

#[test]
fn foreign_znodes_among_the_records_break_nothing() {
    let (mut tree, sessions) = with_providers(20);
    let owner = sessions[19];

    // An ephemeral znode blocks the suspect records, so sessions expire instead of being held
    // forever.
    apply(&mut tree, 0, owner, create("/roost/suspects", "", CreateMode::Ephemeral)).unwrap();
    for session in &sessions[..6] {
        let result = apply(&mut tree, 0, SessionId::NONE, expire(*session, Silence::Silent));
        assert!(matches!(result, Ok(Reply::Removed { .. })), "{result:?}");
    }

    let path = ZnodePath::parse("/roost/suspects").unwrap();
    apply(&mut tree, 0, SessionId::NONE, Op::Delete { path, version: None }).unwrap();
    let held = sessions[7];
    let record = format!("/roost/suspects/{}", sessions[6]);
    apply(&mut tree, 0, SessionId::NONE, expire(sessions[6], Silence::Silent)).unwrap();
    assert!(tree.get(&record).is_some(), "a service of 20 may lose 4");

    // A child keeps a record from being deleted, but has no other effect.
    apply(
        &mut tree,
        0,
        SessionId::NONE,
        create(&format!("{record}/x"), "", CreateMode::Persistent),
    )
    .unwrap();
    let close = Op::CloseSession { session: sessions[6], unless_moved_from: None };
    apply(&mut tree, 0, SessionId::NONE, close).unwrap();
    assert!(tree.get(&record).is_some() && tree.session(sessions[6]).is_none());

    // The tree does not trust a malformed record.
    let forged = create(&format!("/roost/suspects/{held}"), "{}", CreateMode::Persistent);
    apply(&mut tree, 0, SessionId::NONE, forged).unwrap();
    let result = apply(&mut tree, 0, SessionId::NONE, expire(held, Silence::Confirmed));
    assert_eq!(result.unwrap_err().code, Code::NoNode);
    let result = apply(&mut tree, 0, SessionId::NONE, expire(held, Silence::Silent));
    assert!(matches!(result, Ok(Reply::Held { .. })), "{result:?}");
    assert_eq!(tree.digest(), tree.recomputed_digest());
}

#[test]
fn a_small_service_loses_one_session_per_window_even_with_several_providers() {
    let mut tree = tree();
    let sessions: Vec<SessionId> = (0..3).map(|_| register(&mut tree, 0, &[0, 0]).0).collect();
    let mut silent = |session: SessionId, now_ms| {
        apply(&mut tree, now_ms, SessionId::NONE, expire(session, Silence::Silent)).unwrap()
    };

    assert!(matches!(silent(sessions[0], 0), Reply::Removed { .. }), "it is the first");
    assert_eq!(silent(sessions[1], 1), Reply::Held { for_ms: HOLD_MS });

    let next_window_ms = WINDOW_MS + 1;
    assert!(
        matches!(silent(sessions[1], next_window_ms), Reply::Removed { .. }),
        "the next window"
    );
    assert_eq!(silent(sessions[2], next_window_ms), Reply::Held { for_ms: HOLD_MS });
}

#[test]
fn a_znode_is_a_provider_only_while_its_data_has_an_address() {
    let (mut tree, sessions) = with_providers(1);
    let path = ZnodePath::parse(&format!("/s/a/{}-0", sessions[0])).unwrap();
    let present = |tree: &Tree| tree.protection_state("/s/a", 0).unwrap().present;
    assert_eq!(present(&tree), 1);

    for (data, expected) in [("nothing", 0), (r#"{"host":"h"}"#, 1), (r#"{"host":"i"}"#, 1)] {
        let data = Some(Data::new(data.as_bytes()));
        let op = Op::SetData { path: path.clone(), data, version: None };
        apply(&mut tree, 0, SessionId::NONE, op).unwrap();
        assert_eq!(present(&tree), expected);
    }
}
