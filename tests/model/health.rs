//! Checks the health of instances against a simple table.
//!
//! Instances register, deregister, stop sending heartbeats and are probed, and clients try to write
//! where only the tree may. The health records must match the table, disappear with their
//! instances, and change the checksums and revisions of their lists.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, prop_oneof, proptest};
use proptest::test_runner::TestCaseError;
use roost::identity::superuser;
use roost::registry::{self, HEALTH, Health, health_record_path, health_record_target};
use roost::system::SUSPECTS;
use roost::tree::Tree;
use roost::types::{
    Acl, AclId, Applied, Code, CreateMode, Data, Op, Outcome, Perms, Reply, SessionId, Silence,
    Txn, TxnTime, ZnodePath, Zxid,
};

use super::{dump, reload};

/// The lists that instances register in. The last one does not belong to any service.
const LISTS: [&str; 3] = ["/services/web/providers", "/dubbo/a/providers", "/elsewhere"];

#[derive(Clone, Debug)]
enum Action {
    /// A new session registers an instance in the given list.
    Register(usize),
    /// The given instance writes data with or without an address.
    Update(usize, bool),
    /// A probe reports whether the instance works. The last flag says whether the result is for the
    /// current registration.
    Probe(usize, bool, bool),
    /// The instance is deleted.
    Delete(usize),
    /// The instance is deleted and recreated in one transaction, which discards its earlier health.
    Replace(usize),

    /// The instance's session times out.
    Timeout(usize),
    /// The session's suspect record is deleted, or overwritten with null data.
    ClearSuspect(usize, bool),
    Attach(usize),
    Close(usize),
    /// Access to a list is restricted.
    Acl(usize),
    /// A client tries to write to the instance's health record.
    Forge(usize, u8),
}

fn actions() -> impl Strategy<Value = Action> {
    let index = || 0..64usize;
    prop_oneof![
        6 => (0..LISTS.len()).prop_map(Action::Register),
        2 => (index(), any::<bool>()).prop_map(|(index, has_address)| Action::Update(index, has_address)),
        8 => (index(), any::<bool>(), proptest::bool::weighted(0.9))
            .prop_map(|(index, works, is_current)| Action::Probe(index, works, is_current)),
        1 => index().prop_map(Action::Delete),
        1 => index().prop_map(Action::Replace),
        4 => index().prop_map(Action::Timeout),
        3 => (index(), any::<bool>()).prop_map(|(index, is_deleted)| Action::ClearSuspect(index, is_deleted)),
        1 => index().prop_map(Action::Attach),
        1 => index().prop_map(Action::Close),
        1 => index().prop_map(Action::Acl),
        2 => (index(), any::<u8>()).prop_map(|(index, how)| Action::Forge(index, how)),
    ]
}

/// The expected state of one instance.
#[derive(Clone, Debug)]
struct Row {
    session: SessionId,
    czxid: Zxid,
    has_address: bool,
    unhealthy: bool,
    suspect: bool,
    since: Zxid,
}

impl Row {
    fn health(&self) -> Health {
        match (self.unhealthy, self.suspect) {
            (true, _) => Health::Unhealthy,
            (false, true) => Health::Suspect,
            _ => Health::Healthy,
        }
    }
}

struct World {
    tree: Tree,
    rows: BTreeMap<ZnodePath, Row>,
    now_ms: u64,
}

impl World {
    fn new() -> World {
        let mut world = World { tree: Tree::new(), rows: BTreeMap::new(), now_ms: 0 };
        let folders =
            ["/services", "/services/web", LISTS[0], "/dubbo", "/dubbo/a", LISTS[1], LISTS[2]];

        for folder in folders {
            let op = create(&path(folder), b"", CreateMode::Persistent);
            world.apply(SessionId::NONE, op).result.unwrap();
        }
        world
    }

    fn apply(&mut self, session: SessionId, op: Op) -> Applied {
        self.now_ms += 7;
        let txn = Txn::new(session, vec![superuser()], op);
        let time = TxnTime { wall_ms: self.now_ms, cluster_ms: self.now_ms };
        let Outcome::Applied(applied) = self.tree.apply(time, &txn) else {
            panic!("expected it to be accepted")
        };

        // Update the rows of the sessions that this transaction made suspect or cleared.
        let records =
            applied.events.iter().filter(|event| event.path.parent_str() == Some(SUSPECTS));
        let changed: Vec<&str> = records.map(|event| event.path.name()).collect();
        for row in self.rows.values_mut() {
            let is_suspect = self.tree.suspect(row.session).is_some();
            let has_changed = changed.contains(&row.session.to_string().as_str());
            if has_changed && row.suspect != is_suspect && (row.has_address || !is_suspect) {
                (row.suspect, row.since) = (is_suspect, applied.zxid);
            }
        }

        // Drop the rows of instances that were deleted or recreated.
        let tree = &self.tree;
        self.rows.retain(|path, row| {
            tree.get(path.as_str()).is_some_and(|znode| znode.stat().czxid == row.czxid)
        });
        applied
    }

    /// Adds a row for an instance that the latest transaction has created.
    fn add_row(&mut self, path: ZnodePath, session: SessionId) {
        let row = Row {
            session,
            czxid: self.tree.zxid(),
            has_address: true,
            unhealthy: false,
            suspect: false,
            since: Zxid(0),
        };
        self.rows.insert(path, row);
    }

    fn pick(&self, index: usize) -> Option<(ZnodePath, Row)> {
        let (path, row) = self.rows.iter().nth(index % self.rows.len().max(1))?;
        Some((path.clone(), row.clone()))
    }

    fn act(&mut self, act: Action) -> Result<(), TestCaseError> {
        let index = match act {
            Action::Register(list) => {
                let open = Op::OpenSession { timeout_ms: 5, password: [3; 16], owner: None };
                let opened = self.apply(SessionId::NONE, open).result;
                let Ok(Reply::Session { session, .. }) = opened else {
                    panic!("expected the session to open")
                };

                let instance = path(&format!("{}/{session}", LISTS[list]));
                let register = create(&instance, address_json(), CreateMode::Ephemeral);
                prop_assert!(self.apply(session, register).result.is_ok());
                self.add_row(instance, session);
                return Ok(());
            }
            Action::Update(index, _)
            | Action::Probe(index, ..)
            | Action::Delete(index)
            | Action::Replace(index)
            | Action::Timeout(index)
            | Action::ClearSuspect(index, _)
            | Action::Attach(index)
            | Action::Close(index)
            | Action::Acl(index)
            | Action::Forge(index, _) => index,
        };
        let Some((instance, row)) = self.pick(index) else { return Ok(()) };
        let record = path(&format!("{SUSPECTS}/{}", row.session));

        let op = match act {
            Action::Register(_) => return Ok(()),
            Action::Probe(_, works, is_current) => {
                let czxid = if is_current { row.czxid } else { Zxid(row.czxid.0 + 1) };
                let set = Op::SetHealth { path: instance.clone(), czxid, works, term: 1 };
                let Applied { zxid, result, .. } = self.apply(SessionId::NONE, set);

                match result {
                    Err(failure) => {
                        prop_assert_eq!((failure.code, is_current), (Code::NoNode, false))
                    }
                    Ok(Reply::Checked) => prop_assert_eq!(row.unhealthy, !works),
                    Ok(_) => {
                        prop_assert_eq!(row.unhealthy, works);
                        let row = self.rows.get_mut(&instance).unwrap();
                        row.unhealthy = !works;
                        row.since = zxid;
                    }
                }
                return Ok(());
            }
            Action::Update(_, has_address) => {
                let data = Some(Data::new(if has_address { address_json() } else { b"nothing" }));
                self.rows.get_mut(&instance).unwrap().has_address = has_address;
                Op::SetData { path: instance, data, version: None }
            }
            Action::Delete(_) => Op::Delete { path: instance, version: None },
            Action::Replace(_) => {
                let delete = Op::Delete { path: instance.clone(), version: None };
                let register = create(&instance, address_json(), CreateMode::Ephemeral);
                let replaced = self.apply(row.session, Op::Multi(vec![delete, register]));
                prop_assert!(replaced.result.is_ok());
                self.add_row(instance, row.session);
                return Ok(());
            }
            Action::Timeout(_) => expire(row.session),
            Action::ClearSuspect(_, true) => Op::Delete { path: record, version: None },
            Action::ClearSuspect(_, false) => {
                Op::SetData { path: record, data: None, version: None }
            }
            Action::Attach(_) => {
                let session = row.session;
                let password = [3; 16];
                Op::AttachSession { session, password, owner: None, timeout_ms: 5 }
            }
            Action::Close(_) => Op::CloseSession { session: row.session, unless_moved_from: None },
            Action::Acl(index) => {
                let id = AclId { scheme: "ip".to_owned(), id: format!("10.0.0.{}", index % 3) };
                let acl = vec![Acl { perms: Perms::READ, id }];
                Op::SetAcl { path: path(LISTS[index % LISTS.len()]), acl, aversion: None }
            }
            Action::Forge(_, variant) => {
                let record = health_record_path(&instance).unwrap();
                let data = Some(Data::new(b"{}"));
                let folder = record.parent().unwrap();
                let czxid =
                    self.tree.get(record.as_str()).map_or(Zxid(9), |znode| znode.stat().czxid);

                let forged = match variant % 5 {
                    0 => create(&record, b"{}", CreateMode::Persistent),
                    1 => Op::SetData { path: record, data, version: None },
                    2 => Op::Delete { path: record, version: None },
                    3 => Op::Deregister { candidates: vec![(record, czxid)] },
                    _ => create(&folder, b"", CreateMode::Persistent),
                };
                let result = self.apply(SessionId::NONE, forged).result;
                prop_assert_eq!(result.unwrap_err().code, Code::BadArguments);
                return Ok(());
            }
        };

        // The op may fail, for example if there is no suspect record to change. That does not
        // matter here.
        self.apply(SessionId::NONE, op);
        Ok(())
    }

    fn check(&self, tree: &Tree) -> Result<(), TestCaseError> {
        prop_assert_eq!(tree.digest(), tree.recomputed_digest());
        prop_assert_eq!(tree.services(), &tree.scan_services());

        let mut record_count = 0;
        for (path, row) in &self.rows {
            let expected = (row.health(), row.since);
            prop_assert_eq!(tree.health(path, row.czxid), expected, "for {}", path);
            prop_assert_eq!(tree.health(path, Zxid(row.czxid.0 + 1)), Default::default());
            let record = tree.get(health_record_path(path).unwrap().as_str());
            prop_assert_eq!(record.is_some(), row.since > Zxid(0), "the record for {}", path);
            record_count += usize::from(record.is_some());

            let list = path.parent_str().and_then(|list| tree.get(list));
            if let Some(folder) =
                record.and_then(|_| tree.get(health_record_path(path).unwrap().parent_str()?))
            {
                prop_assert_eq!(folder.acl(), list.unwrap().acl());
            }
        }

        // No other health records may exist.
        let records = tree.descendants(HEALTH).filter(|(path, _)| {
            health_record_target(path.as_str())
                .is_some_and(|target| self.rows.contains_key(&target))
        });
        prop_assert_eq!(records.count(), record_count);
        let leaves = tree
            .descendants(HEALTH)
            .filter(|(_, znode)| znode.data().is_some_and(|target| !target.is_empty()));
        prop_assert_eq!(leaves.count(), record_count, "a record outlives its instance");

        let unhealthy = self.rows.iter().filter(|(_, row)| row.unhealthy);
        let unhealthy: Vec<_> = unhealthy.map(|(path, row)| (path.clone(), row.czxid)).collect();
        let mut found: Vec<_> = tree.unhealthy().collect();
        found.sort();
        prop_assert_eq!(found, unhealthy);

        // Recompute the checksum of each service list.
        for list in &LISTS[..2] {
            let in_list = self.rows.iter().filter(|(path, _)| path.parent_str() == Some(list));
            let mut sign = 0u64;
            for (path, row) in in_list {
                let modified = tree.get(path.as_str()).unwrap().stat().mzxid.max(row.since);
                let entry_sign = registry::entry_checksum(path.name(), row.czxid.0, modified.0);
                sign = sign.wrapping_add(entry_sign);
                prop_assert!(tree.services().list(list).unwrap().revision >= modified);
            }
            prop_assert_eq!(tree.services().list(list).unwrap().sign, sign, "for {}", list);
        }
        Ok(())
    }
}

fn path(text: &str) -> ZnodePath {
    ZnodePath::parse(text).unwrap()
}

fn address_json() -> &'static [u8] {
    br#"{"host":"10.0.0.1","port":80}"#
}

fn create(path: &ZnodePath, data: &[u8], mode: CreateMode) -> Op {
    let parent = path.parent().unwrap();
    let name = path.name().to_owned();
    Op::Create { parent, name, data: Some(Data::new(data)), acl: Vec::new(), mode }
}

fn expire(session: SessionId) -> Op {
    Op::Expire { session, unless_moved_from: None, why: Silence::Silent, term: None }
}

proptest! {
    #![proptest_config(super::config())]

    #[test]
    fn health_records_match_the_model_and_end_with_their_instances(
        steps in vec(actions(), 1..80),
    ) {
        let mut world = World::new();
        for act in steps {
            let before = world.tree.zxid();
            let act_text = format!("{act:?}");
            world.act(act)?;
            world.check(&world.tree)
                .map_err(|err| TestCaseError::fail(format!("after {act_text} at {before}: {err}")))?;
        }

        let loaded = reload(&world.tree).map_err(TestCaseError::fail)?;
        world.check(&loaded)?;
        prop_assert_eq!(loaded.services(), world.tree.services());
        prop_assert_eq!(dump(&loaded), dump(&world.tree));
    }
}

#[test]
fn set_health_is_rejected_where_no_record_is_possible() {
    let mut world = World::new();
    let long = path(&format!("/elsewhere/{}", "x".repeat(4_080)));
    let op = create(&long, address_json(), CreateMode::Persistent);
    world.apply(SessionId::NONE, op).result.unwrap();
    let czxid = world.tree.zxid();

    let set = |path: &ZnodePath, czxid| Op::SetHealth {
        path: path.clone(),
        czxid,
        works: false,
        term: 1,
    };
    let rejected = world.apply(SessionId::NONE, set(&long, czxid)).result.unwrap_err();
    assert_eq!(rejected.code, Code::BadArguments);

    // A health record is not an instance.
    world.act(Action::Register(0)).unwrap();
    let (instance, row) = world.pick(0).unwrap();
    world.apply(SessionId::NONE, set(&instance, row.czxid)).result.unwrap();
    let record = health_record_path(&instance).unwrap();
    let czxid = world.tree.get(record.as_str()).unwrap().stat().czxid;
    let rejected = world.apply(SessionId::NONE, set(&record, czxid)).result.unwrap_err();
    assert_eq!(rejected.code, Code::BadArguments);

    // A multi cannot contain this op.
    let rejected = world.apply(SessionId::NONE, Op::Multi(vec![set(&instance, row.czxid)]));
    assert_eq!(rejected.result.unwrap_err().code, Code::BadArguments);
}
