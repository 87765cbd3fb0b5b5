//! Builds a log from random transactions. Each one is applied to a tree right away, so that the
//! next can refer to sessions and znodes that exist.

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{Rng, SeedableRng};
use roost::identity::superuser;
use roost::system::{Drain, DrainedRun};
use roost::tree::{FINGERPRINT_SEPARATOR, Session, Tree};
use roost::types::{
    Acl, AclId, ClusterMode, CompareTarget, ConsulOperation, ConsulSession, ConsulVerb, CreateMode,
    Data, Feature, ImportChange, KeyCondition, KeyQuery, KeyRange, KeyRequest, KeyTxn, Op, Origin,
    Outcome, Owner, Password, Perms, Readers, Relation, Reply, ReportedHealth, SessionId,
    SessionTie, Silence, Txn, TxnTime, ZnodePath,
};
use roost_core::overrides;
use roost_core::tree::Guard;

use super::samples::{CONSUL_NODES, POLICIES, SETTINGS, TIES, Tie, ZNODES};

const PASSWORD: Password = [7; 16];

/// The number of sessions beyond which one is closed, which keeps the services small.
const SESSIONS_MAX: usize = 25;

pub(super) const HEALTH_REPORTS: [ReportedHealth; 5] = [
    ReportedHealth::Suspect,
    ReportedHealth::Unhealthy,
    ReportedHealth::Refused,
    ReportedHealth::Silent,
    ReportedHealth::Healthy,
];

pub(super) fn path(text: &str) -> ZnodePath {
    ZnodePath::parse(text).unwrap()
}

/// A znode from [`samples`](super::samples), with its digit filled in.
pub(super) struct Sample {
    pub(super) path: ZnodePath,
    pub(super) data: Data,
}

impl Sample {
    pub(super) fn new((at, data): (&str, &str), digit: u8) -> Sample {
        let [at, data] = [at, data].map(|text| text.replace('#', &digit.to_string()));
        let data = match data.strip_prefix("java:") {
            Some(text) => {
                [&[0xAC, 0xED, 0, 5, 0x74, 0, text.len() as u8], text.as_bytes()].concat()
            }
            None => data.into_bytes(),
        };
        Sample { path: path(&at), data: Data::new(&data) }
    }

    pub(super) fn policy((name, fields): (&str, &str), digit: u8) -> Sample {
        let data = format!(r#"{{"set_by":"test","reason":"test",{fields}}}"#);
        Sample::new((&format!("/roost/policies/{name}"), &data), digit)
    }
}

pub(super) struct Generator {
    pub(super) tree: Tree,
    pub(super) log: Vec<(TxnTime, Txn)>,
    pub(super) now_ms: u64,
    rng: StdRng,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Generator {
        Generator {
            tree: Tree::new(),
            log: Vec::new(),
            now_ms: 0,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// Appends a transaction to the log, and returns its reply if it succeeds.
    fn append(&mut self, txn: Txn) -> Option<Reply> {
        // The wall clock jumps back once a minute.
        let wall_ms = 1_700_000_000_000 + self.now_ms % 60_000;
        let time = TxnTime { wall_ms, cluster_ms: self.now_ms };

        let outcome = self.tree.apply(time, &txn);
        self.log.push((time, txn));
        match outcome {
            Outcome::Applied(applied) => applied.result.ok(),
            _ => None,
        }
    }

    fn owner(&self, session: SessionId) -> Option<Owner> {
        self.tree.session(session).and_then(Session::owner)
    }

    /// Submits `op` as an ordinary client of node 1.
    pub(super) fn submit(&mut self, session: SessionId, op: Op) -> Option<Reply> {
        let seq = self.tree.origin_last(1).map_or(1, |(_, last)| last + 1);
        let origin = Origin { node: 1, incarnation: 1, seq };
        let authority = vec![AclId::new("ip", "10.0.0.9")];
        self.append(Txn { origin, owner: self.owner(session), ..Txn::new(session, authority, op) })
    }

    /// Submits `op` as the superuser.
    pub(super) fn administer(&mut self, op: Op) {
        self.append(Txn::new(SessionId::NONE, vec![superuser()], op));
    }

    /// Submits `op` as a user who has logged in.
    pub(super) fn submit_as(&mut self, user: &str, op: Op) -> Option<Reply> {
        self.append(Txn::new(SessionId::NONE, vec![AclId::new("sasl", user)], op))
    }

    /// Submits `op` with a guard and an optional idempotency key. Returns whether it succeeds.
    pub(super) fn submit_guarded(&mut self, guard: Guard<'_>, key: Option<&str>, op: Op) -> bool {
        let txn = Txn::new(SessionId::NONE, vec![guard.entry()], op);
        self.append(Txn { idempotency_key: key.map(str::to_owned), ..txn }).is_some()
    }

    pub(super) fn put(&mut self, sample: &Sample) {
        self.administer(Op::Multi(self.tree.put_ops(&sample.path, sample.data.clone())));
    }

    /// Deletes a subtree, if it exists.
    pub(super) fn delete(&mut self, root: &str) {
        let paths = self.tree.subtree(root).map(|(path, _)| path.clone());
        let mut ops: Vec<Op> = paths.map(|path| Op::Delete { path, version: None }).collect();
        ops.reverse();
        if !ops.is_empty() {
            self.administer(Op::Multi(ops));
        }
    }

    /// Opens a session or a lease, whichever can own `sample`.
    pub(super) fn open_for(&mut self, sample: &Sample) -> SessionId {
        let op = if sample.path.key().is_some() && self.tree.has(Feature::Keys) {
            Op::Grant { lease: SessionId::NONE, timeout_ms: 5_000, password: PASSWORD }
        } else {
            Op::OpenSession { timeout_ms: 5_000, password: PASSWORD, owner: None }
        };
        match self.submit(SessionId::NONE, op) {
            Some(Reply::Session { session, .. }) => session,
            other => panic!("{other:?}"),
        }
    }

    /// Writes `sample` in `session`. `is_conditional` applies only to etcd keys.
    pub(super) fn register(&mut self, session: SessionId, sample: &Sample, is_conditional: bool) {
        let value = Some(sample.data.clone());
        let Some(key) = sample.path.key().filter(|_| self.tree.has(Feature::Keys)) else {
            let mode =
                if session.is_none() { CreateMode::Persistent } else { CreateMode::Ephemeral };
            let mut ops = self.tree.create_missing_list_ops(sample.path.parent().as_ref());
            ops.push(self.tree.create_op(&sample.path, value, mode));
            self.submit(session, Op::Multi(ops));
            return;
        };

        let range = KeyRange::single(key.clone());
        let put = KeyRequest::Put { key, value, lease: Some(session), wants_former: false };
        let mut txn = KeyTxn::from_request(put);
        if is_conditional {
            let than = CompareTarget::Version(3);
            txn.conditions.push(KeyCondition { range, relation: Relation::Less, than });
        }
        self.submit(SessionId::NONE, Op::Keys(txn));
    }

    pub(super) fn expire(&mut self, session: SessionId, why: Silence) {
        let unless_moved_from = self.owner(session);
        self.administer(Op::Expire { session, unless_moved_from, why, term: None });
    }

    pub(super) fn close(&mut self, session: SessionId) {
        self.administer(Op::CloseSession { session, unless_moved_from: None });
    }

    /// Moves a session to `node`. Node 0 marks it as restored from a backup.
    pub(super) fn attach(&mut self, session: SessionId, node: u64) {
        let owner = Some(Owner { node, generation: 1 });
        let op = Op::AttachSession { session, password: PASSWORD, owner, timeout_ms: 5_000 };
        self.submit(SessionId::NONE, op);
    }

    pub(super) fn import(&mut self, change: ImportChange) {
        self.administer(Op::Import { site: "far".to_owned(), changes: vec![change], term: 1 });
    }

    /// Drains the existing znode at `path`.
    pub(super) fn drain(&mut self, path: &ZnodePath) {
        let znode = self.tree.get(path.as_str()).unwrap();
        let drain = Drain {
            czxid: znode.stat().czxid.0,
            session: znode.ephemeral_owner().map(|owner| owner.to_string()).unwrap_or_default(),
            set_by: "test".to_owned(),
            reason: "test".to_owned(),
            expires_at_ms: 0,
            is_overdue: self.rng.random_ratio(1, 4),
        };
        let run = DrainedRun { run_id: "first".to_owned(), is_exiting: false };

        let record = Drain::record_path(path).unwrap();
        let data = Data::new(&run.to_data(&drain));
        self.administer(Op::Multi(self.tree.replace_ops(&record, data, CreateMode::Ttl(20_000))));
    }

    /// Proposes what a leader would propose on its own.
    pub(super) fn act_as_leader(&mut self) {
        for op in overrides::plan(&self.tree) {
            self.administer(op);
        }

        let paths = self.tree.reapable(self.now_ms, 0, usize::MAX);
        self.administer(Op::Reap { paths });

        if self.tree.has(Feature::RemovableFolders) {
            let roots = ["/services/web", "/ns/dev/services/web", "/ns/dev"].map(path).to_vec();
            self.administer(Op::RemoveFolders { roots, selected_at: self.tree.zxid() });
        }
    }

    /// Appends a few random transactions that the active feature level can decode.
    pub(super) fn step(&mut self) {
        self.now_ms += 250;

        match self.rng.random_range(0..100) {
            0..25 => self.random_registration(),
            25..40 => self.random_session_op(),
            40..65 => self.random_instance_op(),
            65..70 => self.random_setting(),
            70..72 => self.act_as_leader(),
            72..75 if self.tree.has(Feature::Keys) => self.random_key_range(),
            75..83 if self.tree.has(Feature::ConsulKeys) => self.random_consul_op(),
            83..90 if self.tree.has(Feature::Sites) => self.random_import(),
            90..92 if self.tree.has(Feature::ConsulCatalog) => self.random_catalog_op(),
            92 if self.tree.has(Feature::Modes) => self.random_mode(),
            93 if self.tree.has(Feature::GuardedHistory) => self.random_purge(),
            _ => self.random_request(),
        }

        if self.tree.session_count() > SESSIONS_MAX {
            let session = self.random_session();
            self.close(session);
        }
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items.choose(&mut self.rng).unwrap().clone()
    }

    fn digit(&mut self) -> u8 {
        self.rng.random_range(1..=3)
    }

    fn random_session(&mut self) -> SessionId {
        self.tree.sessions().map(|(id, _)| id).choose(&mut self.rng).unwrap_or_default()
    }

    fn random_registration(&mut self) {
        let sample = Sample::new(self.pick(ZNODES), self.digit());
        let session = match self.rng.random_range(0..10) {
            0 => SessionId::NONE,
            1..4 => self.random_session(),
            _ => self.open_for(&sample),
        };
        let is_conditional = self.rng.random_ratio(1, 4);
        self.register(session, &sample, is_conditional);
    }

    fn random_session_op(&mut self) {
        let session = self.random_session();
        match self.rng.random_range(0..10) {
            0 => self.attach(session, 1),
            1 if self.tree.feature_level() > 0 => self.attach(session, 0),
            2 if self.tree.has(Feature::DisconnectsAreDeaths) => {
                self.expire(session, Silence::Disconnected);
            }
            3 => self.expire(session, Silence::Refused),
            4 => self.expire(session, Silence::Confirmed),
            5 | 6 => self.expire(session, Silence::Answers),
            _ => self.expire(session, Silence::Silent),
        }
    }

    fn random_instance_op(&mut self) {
        let existing = (0..20).find_map(|_| {
            let sample = Sample::new(self.pick(ZNODES), self.digit());
            Some((self.tree.get(sample.path.as_str())?.clone(), sample))
        });
        let Some((znode, Sample { path, data })) = existing else { return };
        let czxid = znode.stat().czxid;
        let session = znode.ephemeral_owner().unwrap_or_default();

        let op = match self.rng.random_range(0..12) {
            0 => return self.drain(&path),
            1 => Op::Delete { path, version: None },
            2 => Op::Deregister { candidates: vec![(path, czxid)] },
            3 => Op::SetData { path, data: Some(data), version: None },
            4 => Op::SetData { path, data: znode.data().cloned(), version: None },
            5 => Op::SetAcl { path, acl: self.random_acl(), aversion: None },
            6 | 7 => {
                self.submit(session, Op::SetOwn { path, data: Some(data) });
                return;
            }
            8..11 if self.tree.has(Feature::DeadPrograms) => {
                let instances = vec![(path, czxid, self.owner(session))];
                Op::SetDead { instances, dead: self.rng.random_ratio(2, 3), term: 1 }
            }
            _ => Op::SetHealth { path, czxid, works: self.rng.random(), term: 1 },
        };
        self.administer(op);
    }

    fn random_setting(&mut self) {
        let sample = if self.rng.random_ratio(2, 3) {
            Sample::policy(self.pick(POLICIES), self.digit())
        } else {
            Sample::new(self.pick(SETTINGS), self.digit())
        };

        if self.rng.random() {
            self.put(&sample);
        } else {
            self.delete(sample.path.as_str());
        }
    }

    fn random_acl(&mut self) -> Vec<Acl> {
        let ids = [("world", "anyone"), ("ip", "10.0.0.0/24"), ("sasl", "app"), ("auth", "")];
        let (scheme, id) = self.pick(&ids);
        vec![Acl { perms: Perms::ALL, id: AclId::new(scheme, id) }]
    }

    /// Appends a plain ZooKeeper op with a random origin, identity and idempotency key.
    fn random_request(&mut self) {
        let name = format!("n{}", self.digit());
        let parent = path("/plain");
        let path = parent.child(&name).unwrap();
        let version = self.pick(&[None, None, Some(0), Some(1)]);
        let mode = self.pick(&[
            CreateMode::Persistent,
            CreateMode::Container,
            CreateMode::EphemeralSequential,
            CreateMode::Ttl(1_000),
            CreateMode::TtlSequential(1_000),
        ]);
        let create = Op::Create { parent, name, data: None, acl: self.random_acl(), mode };

        let op = match self.rng.random_range(0..10) {
            0 | 1 => Op::Delete { path, version },
            2 => Op::SetData { path, data: Some(Data::new(b"value")), version },
            3 => Op::Multi(vec![create, Op::Check { path, version }]),
            4 => {
                let open = Op::OpenSession { timeout_ms: 5_000, password: PASSWORD, owner: None };
                Op::Multi(vec![open, create])
            }
            5 => Op::SetMembers { lines: format!("server.{}=10.0.0.1:1:2\n", self.digit()) },
            6 if self.tree.has(Feature::RestoredCounters) => Op::RaiseCounter { path, next: 50 },
            _ => create,
        };

        let node = self.pick(&[2, 2, 2, 255, 256]);
        let last_seq = self.tree.origin_last(node).map_or(0, |(_, seq)| seq);
        let seq = last_seq + self.pick(&[0, 1, 1, 1, 1, 1, 1, 2]);
        let key = format!("key-{}", self.now_ms / 5_000);
        let with_fingerprint = format!("{key}{FINGERPRINT_SEPARATOR}{}", self.digit());
        let identity = self.pick(&[AclId::new("sasl", "app"), AclId::new("digest", "u:h")]);
        let txn = Txn {
            origin: Origin { node, incarnation: 1, seq },
            idempotency_key: self.pick(&[None, None, Some(key), Some(with_fingerprint)]),
            ..Txn::new(SessionId::NONE, vec![identity], op)
        };
        self.append(txn);
    }

    fn random_key_range(&mut self) {
        let prefix = self.pick(&["config/", "shop/e", "shop/1"]);
        let range = KeyRange::prefix(prefix.as_bytes());
        let mut txn = KeyTxn::from_request(KeyRequest::Delete { range, wants_former: true });
        txn.then.push(KeyRequest::Range(KeyQuery::new(KeyRange::prefix(b"shop/"))));
        self.administer(Op::Keys(txn));
    }

    /// Opens a Consul session with `tie`, if there is one.
    pub(super) fn open_consul_session(&mut self, id: &str, tie: Option<Tie>) -> Option<Reply> {
        let settings = Box::new(ConsulSession {
            expires: self.rng.random(),
            deletes_keys: self.rng.random(),
            lock_delay_ns: self.pick(&[0, 5_000_000_000]),
            ..ConsulSession::default()
        });
        let id = id.to_owned();
        let (timeout_ms, password) = (5_000, PASSWORD);
        let op = match tie {
            None => Op::OpenConsulSession { id, settings, timeout_ms, password },
            Some((target, check)) => {
                let tie = SessionTie { target: path(target), check: check.map(str::to_owned) };
                let ties = Box::new([tie]);
                Op::OpenTiedConsulSession { id, settings, ties, timeout_ms, password }
            }
        };
        self.submit(SessionId::NONE, op)
    }

    fn random_consul_op(&mut self) {
        let session = format!("session-{}", self.digit());
        if self.tree.consul_session(&session).is_none() {
            self.open_consul_session(&session, None);
        }

        let value = Data::new(&[self.digit()]);
        let flags = self.pick(&[0, 7]);
        let verb = match self.rng.random_range(0..9) {
            0 => ConsulVerb::Set { value, flags },
            1 => ConsulVerb::Delete,
            2 => ConsulVerb::DeleteTree,
            3 => ConsulVerb::DeleteUnheldTree,
            4 => ConsulVerb::CheckSession { session },
            5 => ConsulVerb::Unlock { value, flags, session },
            _ => ConsulVerb::Lock { value, flags, session },
        };
        let key = self.pick(&["app/lock", "app/lock/inner"]).to_owned();
        self.submit(SessionId::NONE, Op::ConsulKeys(vec![ConsulOperation { key, verb }]));
    }

    /// Changes a named node, or ties a session to a node or an instance.
    fn random_catalog_op(&mut self) {
        let node = Sample::new(self.pick(CONSUL_NODES), 1);
        match self.rng.random_range(0..8) {
            0 => self.delete(node.path.as_str()),
            1..4 => self.put(&node),
            _ => {
                let session = format!("session-{}", self.digit());
                let tie = self.pick(TIES);
                self.open_consul_session(&session, Some(tie));
            }
        }
    }

    fn random_mode(&mut self) {
        let mode = self.pick(&[ClusterMode::Protective, ClusterMode::Strict]);
        self.submit(SessionId::NONE, Op::SetMode { mode });
    }

    fn random_purge(&mut self) {
        let root = self.pick(&["/plain", "/plain/n1", "/etcd/config", "/consul/kv/app"]);
        let op = Op::PurgeHistory { root: path(root), prefixes: vec![format!("{root}/")] };
        self.submit(SessionId::NONE, op);
    }

    fn random_import(&mut self) {
        let sample = Sample::new(self.pick(ZNODES), 1);
        let copy = path(&format!("/ns/@far{}", sample.path));
        let list = path(self.pick(&["/services/web/providers", "/etcd/shop"]));
        let data = Some(sample.data);

        if self.tree.has(Feature::ProtectedImports) && self.rng.random_ratio(1, 3) {
            let path = self.pick(&[copy, sample.path]);
            return self.random_protected_import(path, data);
        }
        if self.tree.has(Feature::SiteHealth) && self.rng.random_ratio(1, 3) {
            return self.random_imported_health();
        }

        let change = match self.rng.random_range(0..8) {
            0 => ImportChange::Withdraw { list },
            1 => ImportChange::Reinstate { list },
            2 => ImportChange::Remove { path: copy },
            3 => ImportChange::Remove { path: sample.path },
            4 => ImportChange::Put { path: copy, data },
            5 => ImportChange::Provide { path: sample.path, data },
            _ => ImportChange::Put { path: sample.path, data },
        };
        self.import(change);
    }

    fn random_protected_import(&mut self, at: ZnodePath, data: Option<Data>) {
        let lists =
            [Vec::new(), vec![AclId::new("sasl", "app")], vec![AclId::new("digest", "u:h")]];
        let readers = Readers { znode: self.pick(&lists), list: self.pick(&lists) };

        let change = match self.rng.random_range(0..4) {
            0 => ImportChange::AddToMapping {
                path: path(&format!("/dubbo/mapping/Api{}", self.digit())),
                application: format!("app{}", self.digit()),
                readers,
            },
            1 => ImportChange::ProvideProtected { path: at, data, readers },
            _ => ImportChange::PutProtected { path: at, data, readers },
        };
        self.import(change);
    }

    fn random_imported_health(&mut self) {
        let imported = self
            .tree
            .subtree("/")
            .filter(|(_, znode)| znode.site().is_some() && znode.num_children() == 0);
        let Some(path) = imported.map(|(path, _)| path.clone()).choose(&mut self.rng) else {
            return;
        };

        let change = if self.rng.random_ratio(1, 4) {
            ImportChange::SetStale { path, is_stale: self.rng.random() }
        } else {
            ImportChange::SetHealth { path, health: self.pick(&HEALTH_REPORTS) }
        };
        self.import(change);
    }
}
