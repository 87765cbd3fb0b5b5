//! The semantics of the tree, written as plainly as possible: a single map keyed by strings, counts
//! computed by scanning, and rollback by copying. It shares only its types with the real tree.

use std::collections::BTreeMap;

use roost::tree::Lifetime;
use roost::types::{
    Acl, AclId, Applied, Code, CreateMode, Data, Event, EventKind, Failure, Op, Outcome, Owner,
    Password, Perms, Reply, SessionId, Silence, Stat, Txn, TxnTime, ZnodePath, Zxid,
};

use super::{SessionDump, ZnodeDump};

#[derive(Clone, Debug)]
struct Node {
    data: Option<Data>,
    acl: Vec<Acl>,
    czxid: u64,
    mzxid: u64,
    pzxid: u64,
    ctime: u64,
    mtime: u64,
    version: i32,
    aversion: i32,
    /// The number of children ever created and deleted. Built-in children do not count as created,
    /// so `deletions` starts below zero to match ZooKeeper's `cversion`.
    creations: i32,
    deletions: i32,
    lifetime: Lifetime,
}

/// The session, idempotency key, zxid and result of an earlier transaction.
type StoredResult = (SessionId, String, u64, Result<Reply, Failure>);

#[derive(Clone, Debug)]
pub(crate) struct Naive {
    nodes: BTreeMap<String, Node>,
    sessions: BTreeMap<SessionId, (u32, Password, Option<Owner>)>,
    origins: BTreeMap<u64, (u64, u64)>,
    results: Vec<StoredResult>,
    zxid: u64,
    opened: u64,
    wall: u64,
    cluster: u64,
    level: u32,
}

impl Naive {
    pub(crate) fn new() -> Naive {
        let node = |acl, built_in_children: i32| Node {
            data: Some(Data::new(b"")),
            acl,
            czxid: 0,
            mzxid: 0,
            pzxid: 0,
            ctime: 0,
            mtime: 0,
            version: 0,
            aversion: 0,
            creations: 0,
            deletions: -built_in_children,
            lifetime: Lifetime::Persistent,
        };

        let read_only = vec![Acl::everyone(Perms::READ)];
        let nodes = [
            ("/", node(vec![], 1)),
            ("/zookeeper", node(vec![], 2)),
            ("/zookeeper/quota", node(vec![], 0)),
            ("/zookeeper/config", node(read_only, 0)),
        ];

        Naive {
            nodes: nodes.into_iter().map(|(path, node)| (path.to_owned(), node)).collect(),
            sessions: BTreeMap::new(),
            origins: BTreeMap::new(),
            results: Vec::new(),
            zxid: 0,
            opened: 0,
            wall: 0,
            cluster: 0,
            level: 0,
        }
    }

    pub(crate) fn apply(&mut self, time: TxnTime, txn: &Txn) -> Outcome {
        let origin = txn.origin;
        if origin.node != 0 {
            let (incarnation, last) = self.origins.get(&origin.node).copied().unwrap_or((0, 0));
            let expected = if origin.incarnation > incarnation { 1 } else { last + 1 };
            if origin.incarnation < incarnation
                || origin.incarnation == incarnation && origin.seq <= last
            {
                return Outcome::Duplicate;
            }
            if origin.seq != expected {
                return Outcome::Gap { expected };
            }
            self.origins.insert(origin.node, (origin.incarnation, origin.seq));
        }

        self.zxid += 1;
        self.wall = if self.level < 1 { self.wall.max(time.wall_ms) } else { time.wall_ms };
        self.cluster = self.cluster.max(time.cluster_ms);

        // A repeated idempotency key returns the original result.
        let key = txn.idempotency_key.clone();
        let is_same_key =
            |stored: &&StoredResult| stored.0 == txn.session && Some(&stored.1) == key.as_ref();
        if let Some((_, _, zxid, result)) = self.results.iter().find(is_same_key) {
            return Outcome::Applied(Applied {
                zxid: Zxid(*zxid),
                result: result.clone(),
                events: vec![],
            });
        }

        let mut events = Vec::new();
        let moved = |session: &(u32, Password, Option<Owner>)| {
            session.2.is_some() && session.2 != txn.owner
        };
        let rejection = match self.sessions.get(&txn.session) {
            _ if txn.session == SessionId(0) => None,
            None => Some(Code::SessionExpired),
            Some(session) if moved(session) => Some(Code::SessionMoved),
            Some(_) => None,
        };

        let before = self.clone();
        let result = match rejection {
            Some(code) => Err(Failure { code, multi_index: None }),
            None => {
                let result = self.run(txn, &mut events);
                if result.is_err() {
                    *self = before;
                    events.clear();
                }
                self.results.extend(key.map(|key| (txn.session, key, self.zxid, result.clone())));
                result
            }
        };

        Outcome::Applied(Applied { zxid: Zxid(self.zxid), result, events })
    }

    fn run(&mut self, txn: &Txn, events: &mut Vec<Event>) -> Result<Reply, Failure> {
        let Op::Multi(ops) = &txn.op else {
            return self
                .op(txn, &txn.op, events)
                .map_err(|code| Failure { code, multi_index: None });
        };
        let mut replies = Vec::new();
        let mut txn = txn.clone();

        for (index, op) in ops.iter().enumerate() {
            let opens = matches!(op, Op::OpenSession { .. });
            let may_open = index == 0 && txn.session == SessionId(0) && self.level >= 1;
            let is_znode_op = matches!(
                op,
                Op::Create { .. }
                    | Op::Delete { .. }
                    | Op::DeleteOwn { .. }
                    | Op::SetData { .. }
                    | Op::SetOwn { .. }
                    | Op::SetAcl { .. }
                    | Op::Check { .. }
                    | Op::CheckDue { .. }
                    | Op::Deregister { .. }
            );

            let is_allowed = is_znode_op || opens && may_open;
            let result =
                if is_allowed { self.op(&txn, op, events) } else { Err(Code::BadArguments) };
            if let (true, Ok(Reply::Session { session, .. })) = (opens, &result) {
                txn.session = *session;
            }
            replies.push(result.map_err(|code| Failure { code, multi_index: Some(index as u32) })?);
        }
        Ok(Reply::Multi(replies))
    }

    fn is_due(&self, path: &str) -> bool {
        let is_over = self.nodes.get(path).is_some_and(|node| match node.lifetime {
            Lifetime::Container => node.creations > 0,
            Lifetime::Ttl { ttl_ms, renewed_ms } => self.cluster - renewed_ms > ttl_ms,
            _ => false,
        });
        is_over && self.children(path).is_empty()
    }

    fn op(&mut self, txn: &Txn, op: &Op, events: &mut Vec<Event>) -> Result<Reply, Code> {
        match op {
            Op::Create { parent, name, data, acl, mode } => {
                let create = (parent.as_str(), name.as_str(), data.clone(), acl.as_slice(), *mode);
                self.create(txn, create, events)
            }
            Op::Delete { path, version } => {
                let path = path.as_str();
                if ["/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"].contains(&path) {
                    return Err(Code::BadArguments);
                }

                let parent = self.nodes.get(parent_of(path)).ok_or(Code::NoNode)?;
                check_permission(parent, txn, Perms::DELETE)?;
                let node = self.nodes.get(path).ok_or(Code::NoNode)?;
                check_version(*version, node.version)?;
                if !self.children(path).is_empty() {
                    return Err(Code::NotEmpty);
                }

                self.remove(path, events);
                Ok(Reply::Deleted)
            }
            Op::DeleteOwn { path } => {
                let node = self.nodes.get(path.as_str()).ok_or(Code::NoNode)?;
                if node.lifetime != Lifetime::Ephemeral(txn.session) {
                    return Err(Code::NoAuth);
                }
                self.op(txn, &Op::Delete { path: path.clone(), version: None }, events)
            }
            Op::SetData { path, data, version } => {
                let zxid = self.zxid;
                let wall = self.wall;
                let cluster = self.cluster;
                let node = self.nodes.get_mut(path.as_str()).ok_or(Code::NoNode)?;
                check_permission(node, txn, Perms::WRITE)?;

                let len = |data: &Option<Data>| data.as_ref().map_or(0, |data| data.len());
                let added_bytes = len(data).saturating_sub(len(&node.data));
                self.check_quota(path.as_str(), 0, added_bytes)?;

                // New data can turn an entry of most lists into an instance, so its event says what
                // the entry was before.
                let is_entry = is_list_entry(path.as_str())
                    && !parent_of(path.as_str()).ends_with("/providers");
                let before = (self.nodes[path.as_str()].data.clone(), self.stat(path.as_str()));
                let former = is_entry.then(|| Box::new(before));

                let node = self.nodes.get_mut(path.as_str()).unwrap();
                check_version(*version, node.version)?;
                (node.data, node.mzxid, node.mtime) = (data.clone(), zxid, wall);
                node.version += 1;
                if let Lifetime::Ttl { ttl_ms, .. } = node.lifetime {
                    node.lifetime = Lifetime::Ttl { ttl_ms, renewed_ms: cluster };
                }

                self.write_quota_stats();
                events.push(Event { former, ..self.event(EventKind::DataChanged, path.as_str()) });
                Ok(Reply::DataSet { stat: self.stat(path.as_str()) })
            }
            Op::SetOwn { path, data } => {
                let node = self.nodes.get(path.as_str()).ok_or(Code::NoNode)?;
                if node.lifetime != Lifetime::Ephemeral(txn.session) {
                    return Err(Code::NoAuth);
                }
                let path = path.clone();
                let data = data.clone();
                self.op(txn, &Op::SetData { path, data, version: None }, events)
            }
            Op::SetAcl { path, acl, aversion } => {
                let acl = stored_acl(acl, &txn.authority)?;
                let node = self.nodes.get_mut(path.as_str()).ok_or(Code::NoNode)?;
                check_permission(node, txn, Perms::ADMIN)?;
                check_version(*aversion, node.aversion)?;
                node.acl = acl;
                node.aversion += 1;
                Ok(Reply::AclSet { stat: self.stat(path.as_str()) })
            }
            Op::Check { path, version } => {
                let node = self.nodes.get(path.as_str()).ok_or(Code::NoNode)?;
                check_permission(node, txn, Perms::READ)?;
                check_version(*version, node.version)?;
                Ok(Reply::Checked)
            }
            Op::CheckDue { path } => {
                check_permission(
                    self.nodes.get(path.as_str()).ok_or(Code::NoNode)?,
                    txn,
                    Perms::READ,
                )?;
                if self.is_due(path.as_str()) { Ok(Reply::Checked) } else { Err(Code::BadVersion) }
            }
            Op::Deregister { candidates } => {
                let mut deleted = Vec::new();
                for (path, czxid) in candidates {
                    let path = path.as_str();
                    if ["/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"].contains(&path)
                    {
                        return Err(Code::BadArguments);
                    }
                    let node = self.nodes.get(path);
                    if node.is_some_and(|node| node.czxid == czxid.0)
                        && self.children(path).is_empty()
                    {
                        check_permission(&self.nodes[parent_of(path)], txn, Perms::DELETE)?;
                        deleted.push(ZnodePath::parse(path).unwrap());
                    }
                }

                deleted.dedup();
                for path in &deleted {
                    self.remove(path.as_str(), events);
                }
                Ok(Reply::Deregistered { paths: deleted })
            }
            Op::OpenSession { timeout_ms, password, owner } => {
                self.opened += 1;
                let session = SessionId((txn.origin.node.max(1) << 56) + self.opened);
                self.sessions.insert(session, (*timeout_ms, *password, *owner));
                Ok(Reply::Session { session, timeout_ms: *timeout_ms })
            }
            Op::AttachSession { session, password, owner, timeout_ms } => {
                match self.sessions.get_mut(session) {
                    Some(existing) if existing.1 == *password => {
                        *existing = (*timeout_ms, *password, *owner)
                    }
                    _ => return Err(Code::SessionExpired),
                }
                Ok(Reply::Session { session: *session, timeout_ms: *timeout_ms })
            }
            Op::CloseSession { session, unless_moved_from } => {
                let (_, _, owner) = self.sessions.get(session).ok_or(Code::SessionExpired)?;
                if unless_moved_from.is_some() && *unless_moved_from != Some(*owner) {
                    return Err(Code::SessionMoved);
                }
                let ephemerals = self.ephemerals(*session);
                for path in &ephemerals {
                    self.remove(path, events);
                }
                self.sessions.remove(session);
                Ok(Reply::Removed { znodes: ephemerals.len() as u32 })
            }
            // The log translates this legacy op before it reaches a tree.
            Op::ExpireSession { .. } => Err(Code::BadArguments),
            Op::RaiseLevel { to, .. } => {
                if self.level < 5 && to.level() >= 5 {
                    self.opened = self.opened.max(self.wall.wrapping_mul(256) % (1 << 50));
                }
                self.level = self.level.max(to.level());
                Ok(Reply::Checked)
            }
            // These histories never contain these ops. `health.rs` tests them.
            Op::SetHealth { .. } => Err(Code::NoNode),
            Op::SetDead { .. } | Op::ApplyOverrides { .. } => Ok(Reply::Checked),
            // These histories never contain this op. The tree's unit tests cover it.
            Op::RaiseCounter { .. } => Err(Code::BadArguments),
            Op::RemoveFolders { .. } | Op::Initialize { .. } | Op::SetMode { .. } => {
                unreachable!("the tree's unit tests cover this op")
            }
            Op::PurgeHistory { .. } | Op::CheckUnmodified { .. } => {
                unreachable!("unit tests cover this op")
            }
            Op::RaiseZxid { .. } | Op::RaiseVersion { .. } => {
                unreachable!("the tree's unit tests cover this op")
            }
            // These histories have no sites. The tests of `roost_core::sites` cover this op.
            Op::Import { .. } => Err(Code::BadArguments),
            // `keys.rs` tests these.
            Op::Keys(_) | Op::Grant { .. } => Err(Code::BadArguments),
            // These histories never contain these ops. The tree's unit tests cover them.
            Op::ConsulKeys(_) | Op::OpenConsulSession { .. } | Op::OpenTiedConsulSession { .. } => {
                Err(Code::Unimplemented)
            }
            // These histories contain no providers, so no session is ever held. `protection.rs`
            // tests that.
            Op::Expire { session, unless_moved_from, why, .. } => {
                let (_, _, owner) = self.sessions.get(session).ok_or(Code::SessionExpired)?;
                if unless_moved_from != owner {
                    return Err(Code::SessionMoved);
                }
                if *why == Silence::Confirmed {
                    return Err(Code::NoNode);
                }

                let ephemerals = self.ephemerals(*session);
                for path in &ephemerals {
                    self.remove(path, events);
                }
                for event in events.iter_mut() {
                    event.is_silent = *why != Silence::Refused;
                }
                self.sessions.remove(session);
                Ok(Reply::Removed { znodes: ephemerals.len() as u32 })
            }
            Op::Reap { paths } => {
                for path in paths {
                    if self.is_due(path.as_str()) {
                        self.remove(path.as_str(), events);
                    }
                }

                for event in events.iter_mut() {
                    event.is_silent = true;
                }
                Ok(Reply::Removed { znodes: events.len() as u32 })
            }
            Op::SetMembers { lines } => {
                let zxid = self.zxid;
                let wall = self.wall;
                let node = self.nodes.get_mut("/zookeeper/config").unwrap();
                let text = |zxid: u64| match lines.as_str() {
                    "" => Some(Data::new(b"")),
                    lines => Some(Data::new(format!("{lines}version={zxid:x}").as_bytes())),
                };
                if node.data == text(node.mzxid) {
                    return Ok(Reply::Checked);
                }

                (node.data, node.mzxid, node.mtime) = (text(zxid), zxid, wall);
                node.version += 1;
                events.push(self.event(EventKind::DataChanged, "/zookeeper/config"));
                Ok(Reply::DataSet { stat: self.stat("/zookeeper/config") })
            }
            Op::Multi(_) => unreachable!("handled by the caller"),
        }
    }

    fn create(
        &mut self,
        txn: &Txn,
        (parent_path, name, data, acl, mode): (&str, &str, Option<Data>, &[Acl], CreateMode),
        events: &mut Vec<Event>,
    ) -> Result<Reply, Code> {
        let lifetime = match mode {
            CreateMode::Persistent | CreateMode::PersistentSequential => Lifetime::Persistent,
            CreateMode::Ephemeral | CreateMode::EphemeralSequential => {
                Lifetime::Ephemeral(txn.session)
            }
            CreateMode::Container => Lifetime::Container,
            CreateMode::Folder => unreachable!("clients cannot request this mode"),
            CreateMode::Ttl(ttl_ms) | CreateMode::TtlSequential(ttl_ms) => {
                Lifetime::Ttl { ttl_ms, renewed_ms: self.cluster }
            }
        };
        if let Lifetime::Ephemeral(SessionId(0)) = lifetime {
            return Err(Code::BadArguments);
        }
        if mode.ttl_ms().is_some_and(|ms| ms == 0 || ms >= 1 << 40) {
            return Err(Code::BadArguments);
        }

        let acl = stored_acl(acl, &txn.authority)?;
        let parent = self.nodes.get(parent_path).ok_or(Code::NoNode)?.clone();
        check_permission(&parent, txn, Perms::CREATE)?;

        let suffix =
            if mode.is_sequential() { format!("{:010}", parent.creations) } else { String::new() };
        let text = format!("{}/{name}{suffix}", parent_path.trim_end_matches('/'));
        let path = ZnodePath::parse(&text).map_err(|_| Code::BadArguments)?;
        if name.contains('/') {
            return Err(Code::BadArguments);
        }

        if self.nodes.contains_key(path.as_str()) {
            return Err(Code::NodeExists);
        }
        if matches!(parent.lifetime, Lifetime::Ephemeral(_)) {
            return Err(Code::NoChildrenForEphemerals);
        }
        self.check_quota(path.as_str(), 1, data.as_ref().map_or(0, |data| data.len()))?;

        let czxid = self.zxid;
        let ctime = self.wall;
        let node = Node {
            data,
            acl,
            czxid,
            mzxid: czxid,
            pzxid: czxid,
            ctime,
            mtime: ctime,
            version: 0,
            aversion: 0,
            creations: 0,
            deletions: 0,
            lifetime,
        };
        self.nodes.insert(text, node);

        let parent = self.nodes.get_mut(parent_path).unwrap();
        parent.creations += 1;
        parent.pzxid = czxid;
        self.write_quota_stats();

        events.push(self.event(EventKind::Created, path.as_str()));
        let stat = self.stat(path.as_str());
        Ok(Reply::Created { path, stat })
    }

    fn remove(&mut self, path: &str, events: &mut Vec<Event>) {
        events.push(self.event(EventKind::Deleted, path));
        self.nodes.remove(path);
        let zxid = self.zxid;
        let parent = self.nodes.get_mut(parent_of(path)).unwrap();
        parent.deletions += 1;
        parent.pzxid = zxid;
        self.write_quota_stats();
    }

    /// Returns the root of each quota, and its limits by name.
    fn quotas(&self) -> Vec<(String, BTreeMap<String, i64>)> {
        let quota = |(path, node): (&String, &Node)| {
            let path = path.strip_prefix("/zookeeper/quota")?.strip_suffix("/zookeeper_limits")?;
            if path.is_empty() || path == "/zookeeper" || path.starts_with("/zookeeper/") {
                return None;
            }

            let text = node
                .data
                .as_ref()
                .map_or(String::new(), |data| String::from_utf8(data.to_vec()).unwrap_or_default());
            let pair = |pair: &str| {
                let (key, value) = pair.trim_end_matches('=').split_once('=')?;
                Some((key.to_owned(), value.parse().ok()?))
            };
            let pairs: Option<_> =
                text.split([',', ';']).filter(|text| !text.is_empty()).map(pair).collect();
            Some((path.to_owned(), pairs.unwrap_or_default()))
        };

        self.nodes.iter().filter_map(quota).collect()
    }

    fn usage(&self, root: &str) -> (i64, i64) {
        let below = |path: &str| path == root || path.starts_with(&format!("{root}/"));
        let counted = self.nodes.iter().filter(|(path, _)| below(path));
        counted.fold((0, 0), |(count, bytes), (_, node)| {
            (count + 1, bytes + node.data.as_ref().map_or(0, |data| data.len()) as i64)
        })
    }

    fn check_quota(&self, path: &str, znodes: i64, bytes: usize) -> Result<(), Code> {
        let switch = self.nodes["/zookeeper/quota"].data.as_deref();
        if switch == Some(b"enforceQuota=false") {
            return Ok(());
        }

        for (root, limits) in self.quotas() {
            if path != root && !path.starts_with(&format!("{root}/")) {
                continue;
            }

            let (used_znodes, used_bytes) = self.usage(&root);
            let wanted = [
                ("countHardLimit", used_znodes, znodes),
                ("byteHardLimit", used_bytes, bytes as i64),
            ];
            for (key, used, added) in wanted {
                let max = limits.get(key).copied().unwrap_or(-1);
                if added > 0 && max >= 0 && used + added > max {
                    return Err(Code::QuotaExceeded);
                }
            }
        }
        Ok(())
    }

    fn write_quota_stats(&mut self) {
        for (root, _) in self.quotas() {
            let (count, bytes) = self.usage(&root);
            if let Some(node) =
                self.nodes.get_mut(&format!("/zookeeper/quota{root}/zookeeper_stats"))
            {
                node.data = Some(Data::new(format!("count={count},bytes={bytes}").as_bytes()));
            }
        }
    }

    fn event(&self, kind: EventKind, path: &str) -> Event {
        let node = &self.nodes[path];
        let acl = node.acl.as_slice().into();
        let parent = if path == "/" { "/" } else { parent_of(path) };
        let parent_acl = self.nodes[parent].acl.as_slice().into();
        let data = node.data.clone();
        let stat = self.stat(path);
        let path = ZnodePath::parse(path).unwrap();

        Event {
            kind,
            data,
            stat,
            acl,
            parent_acl,
            path,
            is_silent: false,
            former: None,
            key_states: None,
        }
    }

    fn stat(&self, path: &str) -> Stat {
        let node = &self.nodes[path];
        Stat {
            czxid: Zxid(node.czxid),
            mzxid: Zxid(node.mzxid),
            ctime_ms: node.ctime,
            mtime_ms: node.mtime,
            version: node.version,
            cversion: node.creations + node.deletions,
            aversion: node.aversion,
            ephemeral_owner: match node.lifetime {
                Lifetime::Ephemeral(session) => session,
                _ => SessionId(0),
            },
            data_length: node.data.as_ref().map_or(0, |data| data.len() as u32),
            num_children: self.children(path).len() as u32,
            pzxid: Zxid(node.pzxid),
        }
    }

    fn children(&self, path: &str) -> Vec<String> {
        self.nodes.keys().filter(|key| *key != "/" && parent_of(key) == path).cloned().collect()
    }

    fn ephemerals(&self, session: SessionId) -> Vec<String> {
        let is_owned = |node: &Node| node.lifetime == Lifetime::Ephemeral(session);
        self.nodes.iter().filter(|(_, node)| is_owned(node)).map(|(path, _)| path.clone()).collect()
    }

    pub(crate) fn dump(&self) -> (Vec<ZnodeDump>, Vec<SessionDump>) {
        let znode = |(path, node): (&String, &Node)| {
            let data = node.data.as_ref().map(|data| data.to_vec());
            (
                path.clone(),
                data,
                self.stat(path),
                node.acl.clone(),
                node.lifetime,
                self.children(path),
            )
        };
        let sessions = self.sessions.iter().map(|(id, (timeout, password, owner))| {
            (*id, *timeout, *password, *owner, self.ephemerals(*id))
        });
        (self.nodes.iter().map(znode).collect(), sessions.collect())
    }
}

fn parent_of(path: &str) -> &str {
    match path.rfind('/').unwrap() {
        0 => "/",
        slash => &path[..slash],
    }
}

/// Returns whether `path` is an entry of a service's list, in the layouts that the random paths can
/// reach.
fn is_list_entry(path: &str) -> bool {
    let names: Vec<&str> = path.split('/').skip(1).collect();
    let within_namespace = match &names[..] {
        ["ns", _, rest @ ..] => rest,
        all => all,
    };

    match within_namespace {
        ["services", _, "providers" | "consumers" | "metadata"] => false,
        ["services", _, _] => true,
        ["services" | "dubbo", _, "providers" | "consumers", _] => true,
        _ => false,
    }
}

fn check_version(expected: Option<i32>, current: i32) -> Result<(), Code> {
    if expected.unwrap_or(current) == current { Ok(()) } else { Err(Code::BadVersion) }
}

/// Checks a permission. Understands only the networks that the generator uses: one address and one
/// /24.
fn check_permission(node: &Node, txn: &Txn, wanted: Perms) -> Result<(), Code> {
    let matches = |rule: &AclId, identity: &AclId| match (rule.scheme.as_str(), rule.id.as_str()) {
        ("world", _) => true,
        ("ip", "10.0.0.0/24") => identity.scheme == "ip" && identity.id.starts_with("10.0.0."),
        _ => rule == identity,
    };

    let nobody = AclId { scheme: String::new(), id: String::new() };
    let identities: Vec<&AclId> = txn.authority.iter().chain([&nobody]).collect();
    let is_super = identities.iter().any(|identity| identity.scheme == "super");
    let granted = |rule: &&Acl| identities.iter().any(|identity| matches(&rule.id, identity));
    let granted = node.acl.iter().filter(granted).any(|rule| rule.perms.0 & wanted.0 != 0);

    if node.acl.is_empty() || is_super || granted { Ok(()) } else { Err(Code::NoAuth) }
}

/// Validates `rules` and expands `auth` entries, returning the list as the tree stores it.
fn stored_acl(rules: &[Acl], authority: &[AclId]) -> Result<Vec<Acl>, Code> {
    let mut stored: Vec<Acl> = Vec::new();
    for rule in rules {
        let pair = (rule.id.scheme.as_str(), rule.id.id.as_str());
        let expanded: Vec<AclId> = match pair {
            ("auth", _) => authority
                .iter()
                .filter(|identity| ["digest", "x509"].contains(&&*identity.scheme))
                .cloned()
                .collect(),
            ("digest", "u") | ("ip", "10.0.0.0/33") | ("super" | "token", _) => vec![],
            _ => vec![rule.id.clone()],
        };
        if expanded.is_empty() || rule.perms.0 > 31 {
            return Err(Code::InvalidAcl);
        }

        for id in expanded {
            let rule = Acl { perms: rule.perms, id };
            if !stored.contains(&rule) {
                stored.push(rule);
            }
        }
    }

    let is_open = stored.len() == 1 && stored[0].id.scheme == "world" && stored[0].perms.0 == 31;
    Ok(if is_open { vec![] } else { stored })
}
