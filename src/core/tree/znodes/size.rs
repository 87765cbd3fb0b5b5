//! Estimates the size of the state, and how much a request would add to it.
//!
//! Nodes use these estimates to reject a write before it reaches the log. [`Tree::apply`] never
//! depends on them, so they can change without a new feature level.

use crate::codec;
use crate::limits::{RESERVED_LOCK_BYTES_MAX, RESERVED_REGISTRATION_BYTES_MAX};
use crate::registry::{CONSUL_NODES, EntryRole, ROOTS, StoredEntry};
use crate::tree::Tree;
use crate::tree::store::acl_table::acl_bytes;
use crate::types::{
    Acl, ConsulOperation, ConsulVerb, CreateMode, ImportChange, KeyRequest, KeyTxn, Op, SessionId,
    ZnodePath,
};

/// The memory that a znode or a session takes in addition to its path and data, in bytes.
const RECORD_OVERHEAD_BYTES: u64 = 512;
/// An update that adds at most this many bytes may be the renewal of a lock, whose timestamp or
/// counter has become longer.
const RENEWAL_GROWTH_BYTES_MAX: u64 = 64;
/// A new status adds at most this many bytes to an instance.
const STATUS_GROWTH_BYTES_MAX: u64 = 256;

/// What a write is for. As the cluster fills up, writes are rejected in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WritePriority {
    /// Keys, configuration and any other data.
    Data,
    /// Locks, election candidates and their renewals.
    Lock,
    /// Instances and consumers, with their folders and metadata.
    Registration,
    /// A new session, without which a ZooKeeper client can neither read nor delete.
    Session,
    /// roost's own records, which include the policies and quotas that can stop a runaway client.
    System,
    /// A small change to an existing instance, without which a failing one would keep its traffic.
    InstanceUpdate,
}

/// One record that a request creates or replaces.
struct RecordWrite<'a> {
    /// How many bytes it adds to the state.
    growth: u64,
    /// Computes its priority, which can involve parsing the data.
    priority: &'a dyn Fn() -> WritePriority,
}

type RecordVisitor<'a> = dyn FnMut(RecordWrite<'_>) + 'a;

impl Tree {
    /// Returns the approximate memory for everything that clients can delete: znodes, their access
    /// control lists, and sessions. Takes O(1).
    pub fn state_bytes(&self) -> u64 {
        let records = (self.znode_count() + self.session_count()) as u64;
        self.store.data_bytes() + self.store.acls().bytes + records * RECORD_OVERHEAD_BYTES
    }

    /// Returns a generous estimate of the size of a snapshot before compression. It includes the
    /// records of past requests, which have limits of their own. Takes O(1).
    pub fn snapshot_bytes(&self) -> u64 {
        let history_bytes = self.keys.deleted_bytes() + self.watch_history.bytes();
        self.state_bytes() + self.results.bytes() + history_bytes as u64
    }

    /// Returns about how much `op` can add to [`Tree::state_bytes`], or `None` if it stores
    /// nothing. Deletions are not subtracted, because another request may get there first.
    pub fn growth(&self, session: SessionId, op: &Op) -> Option<u64> {
        let mut total = None;
        self.visit_writes(session, op, &mut |write| *total.get_or_insert(0) += write.growth);
        total
    }

    /// Returns the lowest priority of the records that `op` stores.
    pub fn write_priority(&self, session: SessionId, op: &Op) -> WritePriority {
        let mut lowest = WritePriority::InstanceUpdate;
        self.visit_writes(session, op, &mut |write| lowest = lowest.min((write.priority)()));
        lowest
    }

    fn visit_writes(&self, session: SessionId, op: &Op, visit: &mut RecordVisitor<'_>) {
        match op {
            Op::Multi(ops) => ops.iter().for_each(|op| self.visit_writes(session, op, visit)),
            Op::Create { parent, name, data, acl, mode } => {
                let parent = if parent.is_root() { "" } else { parent.as_str() };
                // No counter gets this high, so a sequential znode always counts as new.
                let number = if mode.is_sequential() { "9999999999" } else { "" };
                let path = [parent, "/", name.as_str(), number].concat();
                let owner = if mode.is_ephemeral() { session } else { SessionId::NONE };
                let entry = proposed_entry(&path, data.as_deref(), owner);

                let znode_growth = if mode.is_sequential() {
                    znode_bytes(&entry)
                } else {
                    self.put_growth(&entry)
                };
                let growth = znode_growth + self.acl_growth(acl);
                let may_be_lock = mode.is_ephemeral() || *mode == CreateMode::Container;
                self.visit_znode(&entry, growth, may_be_lock, visit);
            }
            Op::SetData { path, data, .. } | Op::SetOwn { path, data } => {
                let entry = proposed_entry(path.as_str(), data.as_deref(), session);
                self.visit_znode(&entry, self.put_growth(&entry), false, visit);
            }
            Op::SetAcl { path, acl, .. } => {
                let entry = proposed_entry(path.as_str(), None, session);
                self.visit_znode(&entry, self.acl_growth(acl), true, visit);
            }

            Op::Keys(txn) => self.visit_etcd_writes(txn, visit),
            Op::ConsulKeys(operations) => {
                for ConsulOperation { key, verb } in operations {
                    let Some(value) = verb.value() else { continue };
                    let Ok(path) = ZnodePath::from_consul_key(key) else { continue };
                    let entry = proposed_entry(path.as_str(), Some(&value[..]), SessionId::NONE);
                    let is_lock =
                        matches!(verb, ConsulVerb::Lock { .. } | ConsulVerb::Unlock { .. });
                    self.visit_znode(&entry, self.key_growth(&path, &entry), is_lock, visit);
                }
            }

            Op::OpenSession { .. } | Op::Grant { .. } => visit(RecordWrite {
                growth: RECORD_OVERHEAD_BYTES,
                priority: &|| WritePriority::Session,
            }),
            // Consul's sessions only serve locks, and each has a znode with its settings.
            Op::OpenConsulSession { .. } | Op::OpenTiedConsulSession { .. } => visit(RecordWrite {
                growth: 2 * RECORD_OVERHEAD_BYTES + codec::encode(op).len() as u64,
                priority: &|| WritePriority::Lock,
            }),

            Op::Import { changes, .. } => {
                for growth in changes.iter().filter_map(|change| self.import_growth(change)) {
                    visit(RecordWrite { growth, priority: &|| WritePriority::Registration });
                }
            }

            // The other ops delete, check, or keep a small record about something that exists.
            _ => {}
        }
    }

    /// Visits the puts of both branches, because either one may run.
    fn visit_etcd_writes(&self, txn: &KeyTxn, visit: &mut RecordVisitor<'_>) {
        for request in txn.then.iter().chain(&txn.otherwise) {
            match request {
                KeyRequest::Txn(inner) => self.visit_etcd_writes(inner, visit),
                KeyRequest::Put { key, value, lease, .. } => {
                    let Ok(path) = ZnodePath::from_key(key) else { continue };
                    let owner = lease.unwrap_or(SessionId::NONE);
                    let entry = proposed_entry(path.as_str(), value.as_deref(), owner);
                    self.visit_znode(
                        &entry,
                        self.key_growth(&path, &entry),
                        !owner.is_none(),
                        visit,
                    );
                }
                KeyRequest::Range(_) | KeyRequest::Delete { .. } => {}
            }
        }
    }

    fn visit_znode(
        &self,
        entry: &StoredEntry<'_>,
        growth: u64,
        may_be_lock: bool,
        visit: &mut RecordVisitor<'_>,
    ) {
        visit(RecordWrite {
            growth,
            priority: &|| self.znode_priority(entry, growth, may_be_lock),
        });
    }

    fn znode_priority(
        &self,
        entry: &StoredEntry<'_>,
        growth: u64,
        may_be_lock: bool,
    ) -> WritePriority {
        let bytes = growth.max(znode_bytes(entry));
        if bytes > RESERVED_REGISTRATION_BYTES_MAX {
            WritePriority::Data
        } else if is_within(entry.path, "/roost") || is_within(entry.path, "/zookeeper") {
            WritePriority::System
        } else if growth <= STATUS_GROWTH_BYTES_MAX && self.role(entry) == EntryRole::Instance {
            WritePriority::InstanceUpdate
        } else if is_registry_path(entry.path) || self.role(entry) != EntryRole::Other {
            WritePriority::Registration
        } else if bytes <= RESERVED_LOCK_BYTES_MAX
            && (may_be_lock || growth <= RENEWAL_GROWTH_BYTES_MAX)
        {
            WritePriority::Lock
        } else {
            WritePriority::Data
        }
    }

    /// Returns what it adds to create `entry`, or to replace the znode at its path.
    fn put_growth(&self, entry: &StoredEntry<'_>) -> u64 {
        match self.get(entry.path) {
            Some(znode) => {
                entry.data.map_or(0, <[u8]>::len).saturating_sub(znode.data_len()) as u64
            }
            None => znode_bytes(entry),
        }
    }

    /// Like [`Tree::put_growth`], for a key, whose missing folders are created with it.
    fn key_growth(&self, path: &ZnodePath, entry: &StoredEntry<'_>) -> u64 {
        let missing = path.self_and_ancestors().take_while(|path| self.get(path).is_none());
        let folders = missing.skip(1).map(|folder| RECORD_OVERHEAD_BYTES + folder.len() as u64);
        self.put_growth(entry) + folders.sum::<u64>()
    }

    fn acl_growth(&self, list: &[Acl]) -> u64 {
        if self.store.acls().lists.contains_key(list) { 0 } else { acl_bytes(list) }
    }

    fn import_growth(&self, change: &ImportChange) -> Option<u64> {
        match change {
            ImportChange::Put { path, data }
            | ImportChange::Provide { path, data }
            | ImportChange::PutProtected { path, data, .. }
            | ImportChange::ProvideProtected { path, data, .. } => {
                let entry = proposed_entry(path.as_str(), data.as_deref(), SessionId::NONE);
                Some(self.put_growth(&entry))
            }
            _ => None,
        }
    }
}

fn proposed_entry<'a>(path: &'a str, data: Option<&'a [u8]>, owner: SessionId) -> StoredEntry<'a> {
    StoredEntry { path, data, owner, is_conditional: false }
}

fn znode_bytes(entry: &StoredEntry<'_>) -> u64 {
    RECORD_OVERHEAD_BYTES + (entry.path.len() + entry.data.map_or(0, <[u8]>::len)) as u64
}

fn is_within(path: &str, root: &str) -> bool {
    path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns whether frameworks keep registrations at `path`, or need it as a folder for them.
fn is_registry_path(path: &str) -> bool {
    // A namespace has the same layouts as the root, next to any other data.
    let path = match path.strip_prefix("/ns/").map(|rest| (rest, rest.find('/'))) {
        Some((rest, Some(slash))) => &rest[slash..],
        _ => path,
    };

    // Dubbo's configuration center holds ordinary data, next to the rules that drains write.
    if path.strip_prefix("/dubbo/config/").is_some_and(|entry| entry.contains('/')) {
        return path.ends_with(".configurators");
    }
    path == "/consul"
        || is_within(path, CONSUL_NODES)
        || ROOTS.iter().any(|root| is_within(path, root))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{apply, create, path, put, via_snapshot};
    use crate::types::{AclId, Data, Perms};

    const NONE: SessionId = SessionId::NONE;

    fn etcd_put(key: &str, value: &str, lease: SessionId) -> Op {
        Op::Keys(KeyTxn::from_request(KeyRequest::Put {
            key: Data::new(key.as_bytes()),
            value: Some(Data::new(value.as_bytes())),
            lease: Some(lease),
            wants_former: false,
        }))
    }

    fn set(at: &str, data: &str) -> Op {
        Op::SetData { path: path(at), data: Some(Data::new(data.as_bytes())), version: None }
    }

    #[test]
    fn the_predicted_growth_is_what_the_state_gains() {
        let mut tree = Tree::new().with_all_features();
        let acl = vec![Acl { perms: Perms::ALL, id: AclId::new("ip", "10.0.0.7") }];
        let verb = ConsulVerb::Set { value: Data::new(b"value"), flags: 0 };

        for op in [
            create("/a", "one", CreateMode::Persistent),
            create("/a", "one", CreateMode::PersistentSequential),
            set("/a", "a longer value"),
            set("/a", "an equal value"),
            Op::SetAcl { path: path("/a"), acl, aversion: None },
            etcd_put("deep/down/key", "value", NONE),
            Op::ConsulKeys(vec![ConsulOperation { key: "deep/key".to_owned(), verb }]),
            Op::OpenSession { timeout_ms: 1_000, password: [1; 16], owner: None },
        ] {
            let expected = tree.state_bytes() + tree.growth(NONE, &op).unwrap();
            apply(&mut tree, NONE, op.clone());
            assert_eq!(tree.state_bytes(), expected, "{op:?}");
        }
        assert_eq!(via_snapshot(&tree).state_bytes(), tree.state_bytes());
    }

    #[test]
    fn a_deletion_stores_nothing_and_frees_the_access_control_list() {
        let mut tree = Tree::new().with_all_features();
        let empty_bytes = tree.state_bytes();
        let acl = vec![Acl { perms: Perms::ALL, id: AclId::new("ip", "10.0.0.7") }];
        apply(&mut tree, NONE, create("/a", "one", CreateMode::Persistent));
        apply(&mut tree, NONE, Op::SetAcl { path: path("/a"), acl, aversion: None });

        let delete = Op::Delete { path: path("/a"), version: None };
        assert_eq!(tree.growth(NONE, &delete), None);
        apply(&mut tree, NONE, delete);
        assert_eq!(tree.state_bytes(), empty_bytes);
    }

    #[test]
    fn only_small_locks_registrations_and_system_records_have_priority() {
        let mut tree = Tree::new().with_all_features();
        apply(&mut tree, NONE, create("/term", "9", CreateMode::Persistent));
        let instance = r#"{"host":"10.0.0.7","port":80}"#;
        put(&mut tree, NONE, "/services/web/providers/a", instance);
        let lease = SessionId(7);
        let large = "x".repeat(RESERVED_REGISTRATION_BYTES_MAX as usize);
        let folder = |at: &str| create(at, "", CreateMode::Persistent);
        let endpoint = r#"{"Op":0,"Addr":"10.0.0.7:80","Metadata":null}"#;

        for (op, expected) in [
            (folder("/servicesque"), WritePriority::Data),
            (folder("/dubbo/config/dubbo/dubbo.properties"), WritePriority::Data),
            (folder("/ns/shop/cart"), WritePriority::Data),
            (create("/services/web/a", &large, CreateMode::Ephemeral), WritePriority::Data),
            (Op::Multi(vec![folder("/services"), folder("/other")]), WritePriority::Data),
            (etcd_put("config/color", "blue", NONE), WritePriority::Data),
            (set("/term", "10"), WritePriority::Lock),
            (create("/locks/lock-", "", CreateMode::EphemeralSequential), WritePriority::Lock),
            (etcd_put("locks/7", "", lease), WritePriority::Lock),
            (etcd_put("web/10.0.0.7:80", endpoint, lease), WritePriority::Registration),
            (folder("/ns/shop"), WritePriority::Registration),
            (folder("/ns/shop/dubbo/Cart/providers"), WritePriority::Registration),
            (set("/services/web/providers/a", instance), WritePriority::InstanceUpdate),
            (folder("/zookeeper/quota/team"), WritePriority::System),
        ] {
            assert_eq!(tree.write_priority(lease, &op), expected, "{:.200}", format!("{op:?}"));
        }
    }
}
