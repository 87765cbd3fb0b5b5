//! Deregistration, and the tombstones that prevent a deregistered instance from returning.

use super::health::check_not_health_record;
use crate::registry::{EntryRole, StoredEntry};
use crate::system::{BlockExtension, TOMBSTONES, Tombstone, address_prefix, parse_scope};
use crate::tree::apply::{OpClient, check_permitted};
use crate::tree::create::PendingZnode;
use crate::tree::sites::imports::check_not_imported;
use crate::tree::{BUILT_IN, Lifetime, Tree};
use crate::types::{AclId, Code, Data, Feature, Perms, Reply, SessionId, ZnodePath, Zxid};

impl Tree {
    /// Deletes the candidates that have not been recreated since they were selected and have no
    /// children. Deletes nothing if the client lacks permission for any of them.
    pub(in crate::tree) fn deregister(
        &mut self,
        client: OpClient<'_>,
        candidates: &[(ZnodePath, Zxid)],
    ) -> Result<Reply, Code> {
        // Check all candidates first, so that a rejection changes nothing.
        let mut paths = Vec::with_capacity(candidates.len().min(self.store.znodes().len()));
        for (path, czxid) in candidates {
            if BUILT_IN.contains(&path.as_str()) {
                return Err(Code::BadArguments);
            }
            check_not_health_record(path)?;

            let Some(znode) = self.get(path.as_str()) else { continue };
            if znode.czxid != *czxid || znode.num_children() != 0 {
                continue;
            }

            let parent = path.parent_str().and_then(|parent| self.get(parent));
            check_permitted(parent.ok_or(Code::NoNode)?, client, Perms::DELETE)?;
            check_not_imported(znode, client)?;
            paths.push(path.clone());
        }

        // A path that is listed twice is deleted and reported only once.
        paths.retain(|path| self.unlink(path));
        Ok(Reply::Deregistered { paths })
    }

    /// Returns the tombstone that would block the creation of a znode, if any.
    ///
    /// This is a single lookup if there are no tombstones, and otherwise linear in the number of
    /// tombstones for the znode's addresses.
    pub fn tombstone_of(
        &self,
        path: &ZnodePath,
        data: Option<&Data>,
        is_ephemeral: bool,
        authority: &[AclId],
    ) -> Option<&ZnodePath> {
        let data = data.map(|data| &data[..]);
        let entry = StoredEntry {
            path: path.as_str(),
            data,
            owner: SessionId::NONE,
            is_conditional: false,
        };

        self.find_tombstone(path, &entry, is_ephemeral, authority)
    }

    /// Fails with `NoAuth` if an operator has blocked the znode's path or address.
    pub(in crate::tree) fn check_tombstones(&self, pending: &PendingZnode<'_>) -> Result<(), Code> {
        let owner = pending.owner();
        let entry = StoredEntry {
            path: pending.path.as_str(),
            data: pending.data.map(|data| &data[..]),
            owner: owner.unwrap_or(SessionId::NONE),
            is_conditional: pending.is_conditional(),
        };

        match self.find_tombstone(pending.path, &entry, owner.is_some(), pending.client.authority) {
            Some(_) => Err(Code::NoAuth),
            None => Ok(()),
        }
    }

    /// Like [`Tree::tombstone_of`], but takes the `entry` that would be created at `path`.
    fn find_tombstone(
        &self,
        path: &ZnodePath,
        entry: &StoredEntry<'_>,
        is_ephemeral: bool,
        authority: &[AclId],
    ) -> Option<&ZnodePath> {
        self.get(TOMBSTONES).filter(|znode| znode.num_children() > 0)?;

        // A tombstone for the exact path blocks any kind of znode.
        if let Ok(by_path) = Tombstone::Path(path.clone()).path()
            && let Some((tombstone, _)) = self.store.znodes().get_key_value(by_path.as_str())
        {
            return Some(tombstone);
        }
        self.find_address_tombstone(entry, is_ephemeral, authority)
    }

    /// Returns the tombstone that would block replacing the data of the znode at `path`, if any.
    /// An update that gives an instance a new address is blocked like a new registration.
    pub fn tombstone_of_update(
        &self,
        path: &ZnodePath,
        data: Option<&Data>,
        authority: &[AclId],
    ) -> Option<&ZnodePath> {
        self.find_update_tombstone(OpClient::new(SessionId::NONE, authority), path, data, None)
    }

    /// Like [`Tree::tombstone_of_update`], for an update that can also set the znode's `lifetime`.
    pub(in crate::tree) fn find_update_tombstone(
        &self,
        client: OpClient<'_>,
        path: &ZnodePath,
        data: Option<&Data>,
        lifetime: Option<Lifetime>,
    ) -> Option<&ZnodePath> {
        if !self.has(Feature::CompleteBlocks) {
            return None;
        }
        self.get(TOMBSTONES).filter(|znode| znode.num_children() > 0)?;

        let znode = self.get(path.as_str())?;
        let before = znode.entry(path);
        let owner = match lifetime.unwrap_or(znode.lifetime) {
            Lifetime::Ephemeral(owner) => owner,
            _ => SessionId::NONE,
        };

        // Taking over a key with a compare-and-swap acquires a lock.
        let acquires_lock = client.is_conditional && !owner.is_none() && owner != before.owner;
        let is_conditional = before.is_conditional || acquires_lock;
        let after =
            StoredEntry { data: data.map(|data| &data[..]), owner, is_conditional, ..before };
        let tombstone = self.find_address_tombstone(&after, !owner.is_none(), client.authority)?;

        let [old, new] = [before, after]
            .map(|entry| self.layouts().read_claim(entry.path, entry.data).addresses);
        new.iter().any(|address| !old.contains(address)).then_some(tombstone)
    }

    /// Returns the tombstone for one of the addresses in `entry`, or for that of the client.
    fn find_address_tombstone(
        &self,
        entry: &StoredEntry<'_>,
        is_ephemeral: bool,
        authority: &[AclId],
    ) -> Option<&ZnodePath> {
        let tombstones = self.get(TOMBSTONES)?;
        let ip_prefix = format!("{TOMBSTONES}/ip=");
        let first = tombstones.children_after(&ip_prefix).next()?;
        if !first.as_str().starts_with(&ip_prefix) {
            return None;
        }
        if !is_ephemeral && !self.may_block_persistent(entry) {
            return None;
        }

        // Blocking an address must not prevent its clients from taking locks.
        let claim = self.replicated_claim(entry, true)?;
        let needs_named_folder = self.replicated_claim(entry, false).is_none();

        // Try the registered hosts, then their `host:port` pairs, then the client's own address.
        let hosts = claim.addresses.iter().map(|(host, _)| address_prefix(host, None));
        let ports = claim
            .addresses
            .iter()
            .filter(|(_, port)| port.is_some())
            .map(|(host, port)| address_prefix(host, *port));
        let peers = authority
            .iter()
            .filter(|identity| identity.scheme == "ip")
            .map(|identity| address_prefix(&identity.id, None));

        for prefix in hosts.chain(ports).chain(peers) {
            for tombstone in tombstones.children_after(&prefix) {
                let Some(encoded_scope) = tombstone.as_str().strip_prefix(&prefix) else { break };
                if let Some(scope) = parse_scope(encoded_scope)
                    && (scope.services().is_none() || self.has(Feature::ServiceNames))
                    && scope.matches_in(self.layouts(), entry.path)
                    && (!needs_named_folder || scope.has_literal_prefix())
                {
                    return Some(tombstone);
                }
                if !needs_named_folder && self.blocks_other_layout(tombstone, entry.path) {
                    return Some(tombstone);
                }
            }
        }

        None
    }

    /// Returns whether `tombstone` extends to `path` through its [`BlockExtension`].
    fn blocks_other_layout(&self, tombstone: &ZnodePath, path: &str) -> bool {
        if !self.has(Feature::ServiceNames) {
            return false;
        }

        let data = self.get(tombstone.as_str()).and_then(|znode| znode.bytes());
        data.and_then(BlockExtension::parse).is_some_and(|other| {
            other.service.matches_in(self.layouts(), path)
                && !other.except.iter().any(|scope| scope.matches_in(self.layouts(), path))
        })
    }

    /// Returns whether the block of an address applies to a persistent znode. Configuration often
    /// contains an address too, so the znode must be an instance whatever the block's scope.
    fn may_block_persistent(&self, entry: &StoredEntry<'_>) -> bool {
        if self.has(Feature::CompleteBlocks) {
            return self.role(entry) == EntryRole::Instance;
        }
        self.has(Feature::EndpointCopies) && self.layouts().is_endpoint_copy(entry.path, entry.data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Acl, CreateMode, Failure, Op, Outcome, SessionId, Txn, TxnTime};

    fn path(text: &str) -> ZnodePath {
        ZnodePath::parse(text).unwrap()
    }

    fn apply(tree: &mut Tree, session: SessionId, op: Op) -> Result<Reply, Failure> {
        let ip = AclId::new("ip", "10.0.0.9");
        let txn = Txn::new(session, vec![ip], op);
        match tree.apply(TxnTime::default(), &txn) {
            Outcome::Applied(applied) => applied.result,
            other => panic!("{other:?}"),
        }
    }

    fn create(full_path: &str, data: &str, mode: CreateMode) -> Op {
        let full_path = path(full_path);
        let data = Some(Data::new(data.as_bytes()));
        let name = full_path.name().to_owned();
        Op::Create { parent: full_path.parent().unwrap(), name, data, acl: Vec::new(), mode }
    }

    /// Returns a tree with the parent znodes for services and tombstones, and an open session.
    fn tree() -> (Tree, SessionId) {
        let mut tree = Tree::new();
        for parent in ["/roost", TOMBSTONES, "/services", "/services/web", "/other"] {
            apply(&mut tree, SessionId::NONE, create(parent, "", CreateMode::Persistent)).unwrap();
        }

        let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
        let Ok(Reply::Session { session, .. }) = apply(&mut tree, SessionId::NONE, open) else {
            panic!()
        };
        (tree, session)
    }

    fn add_tombstone(tree: &mut Tree, tombstone: &Tombstone) {
        let path = tombstone.path().unwrap();
        apply(tree, SessionId::NONE, create(path.as_str(), "", CreateMode::Ttl(1_000))).unwrap();
    }

    #[test]
    fn a_tombstone_blocks_newer_formats_only_once_the_feature_is_active() {
        let (mut tree, session) = tree();
        let host = "10.0.0.5".to_owned();
        let scope = "/**".parse::<crate::policy::Pattern>().unwrap();
        add_tombstone(&mut tree, &Tombstone::Address { host, port: Some(80), scope });

        let curator = r#"{"address":"10.0.0.5","port":"80"}"#;
        let register = |tree: &mut Tree, name: &str| {
            let path = format!("/services/web/{name}");
            apply(tree, session, create(&path, curator, CreateMode::Ephemeral))
                .map_err(|failure| failure.code)
        };

        assert!(register(&mut tree, "a").is_ok());

        let to = crate::types::Requirement::for_level(1).unwrap();
        apply(&mut tree, SessionId::NONE, Op::RaiseLevel { to, term: 1 }).unwrap();
        assert_eq!(register(&mut tree, "b"), Err(Code::NoAuth));
    }

    const AT_5: &str = r#"{"host":"10.0.0.5","port":80}"#;
    const AT_6: &str = r#"{"host":"10.0.0.6","port":80}"#;

    #[test]
    fn a_tombstone_blocks_only_matching_registrations() {
        let (mut tree, session) = tree();
        let scope = |text: &str| text.parse::<crate::policy::Pattern>().unwrap();
        add_tombstone(&mut tree, &Tombstone::Path(path("/services/web/a")));
        let host = "10.0.0.5".to_owned();
        add_tombstone(
            &mut tree,
            &Tombstone::Address { host, port: Some(80), scope: scope("/services/**") },
        );

        let mut try_create = |target: &str, data: &str, mode| {
            apply(&mut tree, session, create(target, data, mode))
                .map(drop)
                .map_err(|failure| failure.code)
        };
        let ephemeral = CreateMode::Ephemeral;

        assert_eq!(try_create("/services/web/a", AT_6, ephemeral), Err(Code::NoAuth));
        assert_eq!(try_create("/services/web/a", "", CreateMode::Persistent), Err(Code::NoAuth));
        assert_eq!(try_create("/services/web/b", AT_6, ephemeral), Ok(()));
        assert_eq!(try_create("/services/web/c", AT_5, ephemeral), Err(Code::NoAuth));
        assert_eq!(
            try_create("/services/web/d", r#"{"host":"10.0.0.5","port":81}"#, ephemeral),
            Ok(())
        );
        assert_eq!(try_create("/other/c", AT_5, ephemeral), Ok(()), "out of scope");
        assert_eq!(
            try_create("/services/web/lock", "10.0.0.5", ephemeral),
            Ok(()),
            "not a registration"
        );

        // The client's own address also matches, unless the tombstone has a port.
        let host = "10.0.0.9".to_owned();
        add_tombstone(
            &mut tree,
            &Tombstone::Address { host: host.clone(), port: Some(80), scope: scope("/**") },
        );
        let e = create("/services/web/e", AT_6, ephemeral);
        assert!(apply(&mut tree, session, e.clone()).is_ok());

        add_tombstone(&mut tree, &Tombstone::Address { host, port: None, scope: scope("/**") });
        let f = create("/services/web/f", AT_6, ephemeral);
        assert_eq!(apply(&mut tree, session, f).unwrap_err().code, Code::NoAuth);
    }

    #[test]
    fn persistent_instances_and_moves_are_blocked_from_feature_level_8() {
        for (level, expected) in [(7, Ok(())), (8, Err(Code::NoAuth))] {
            let (mut tree, session) = tree();
            let to = crate::types::Requirement::for_level(level).unwrap();
            apply(&mut tree, SessionId::NONE, Op::RaiseLevel { to, term: 1 }).unwrap();
            for (target, data, mode) in [
                ("/services/web/providers", "", CreateMode::Persistent),
                ("/services/web/providers/moves", AT_6, CreateMode::Ephemeral),
                ("/services/web/providers/stays", AT_5, CreateMode::Ephemeral),
            ] {
                apply(&mut tree, session, create(target, data, mode)).unwrap();
            }

            let (host, scope) = ("10.0.0.5".to_owned(), "/**".parse().unwrap());
            add_tombstone(&mut tree, &Tombstone::Address { host, port: None, scope });

            let mut write = |op| apply(&mut tree, session, op).map(drop).map_err(|it| it.code);
            let persistent = |target| create(target, AT_5, CreateMode::Persistent);
            let update = |target| Op::SetData {
                path: path(target),
                data: Some(Data::new(AT_5.as_bytes())),
                version: None,
            };

            assert_eq!(write(persistent("/services/web/providers/new")), expected);
            assert_eq!(write(update("/services/web/providers/moves")), expected);
            assert_eq!(write(update("/services/web/providers/stays")), Ok(()));
            assert_eq!(write(persistent("/other/settings")), Ok(()), "not an instance");
            assert_eq!(write(update("/other")), Ok(()), "not an instance");
        }
    }

    #[test]
    fn deregister_is_atomic_and_skips_recreated_znodes() {
        let (mut tree, session) = tree();
        for target in ["/services/web/a", "/services/web/b", "/other/c"] {
            apply(&mut tree, session, create(target, AT_5, CreateMode::Ephemeral)).unwrap();
        }

        let candidate =
            |tree: &Tree, target: &str| (path(target), tree.get(target).unwrap().stat().czxid);
        let a = candidate(&tree, "/services/web/a");
        let b = candidate(&tree, "/services/web/b");
        let c = candidate(&tree, "/other/c");

        // Recreate `b` after it was selected, and make `c` impossible to delete.
        apply(&mut tree, session, Op::Delete { path: b.0.clone(), version: None }).unwrap();
        apply(&mut tree, session, create("/services/web/b", AT_6, CreateMode::Ephemeral)).unwrap();
        let rules = vec![Acl::everyone(Perms::READ)];
        let op = Op::SetAcl { path: path("/other"), acl: rules, aversion: None };
        apply(&mut tree, SessionId::NONE, op).unwrap();

        let all = Op::Deregister { candidates: vec![a.clone(), b.clone(), c] };
        assert_eq!(apply(&mut tree, SessionId::NONE, all).unwrap_err().code, Code::NoAuth);
        assert_eq!(tree.ephemeral_count(), 3);

        let gone = (path("/services/none"), Zxid(1));
        let some = Op::Deregister { candidates: vec![a.clone(), b, a.clone(), gone] };
        let reply = apply(&mut tree, SessionId::NONE, some).unwrap();
        assert_eq!(reply, Reply::Deregistered { paths: vec![a.0] });
        assert_eq!(tree.ephemeral_count(), 2);
        assert_eq!(tree.digest(), tree.recomputed_digest());
    }
}
