//! Writes and deletes keys with the ops of their own protocols.

use serde_json::Value;

use roost_cluster::blocking::work_on;
use roost_cluster::node::{Consistency, Node};
use roost_core::access::Right;
use roost_core::api::{
    ETCD_SERVICES_PREFIX, KeyName, KeySaved, KeyStore, KeysDeleted, NACOS_DETAILS,
};
use roost_core::limits::{CONSUL_VALUE_BYTES_MAX, KEYS_PER_TXN_MAX, MULTI_OPS_MAX};
use roost_core::tree::Tree;
use roost_core::types::{
    Code, CompareTarget, ConsulOperation, ConsulVerb, Data, Error, KeyCondition, KeyRange,
    KeyRequest, KeyTxn, Op, Relation, Reply, SessionId, ZnodePath, Zxid,
};

use super::read::{NACOS_FORMAT, nacos_attributes};
use super::{StoredKey, keys_with_prefix};
use crate::services::write::{ATTEMPTS_MAX, RETRY_AFTER_MS, earlier_success, plan_attempt};
use crate::services::{Caller, ServiceError};

/// The formats that Nacos knows.
const NACOS_FORMATS: [&str; 7] = ["text", "json", "yaml", "properties", "xml", "html", "toml"];
/// The revision of a key that does not exist.
const MISSING: Zxid = Zxid(0);

/// What to write to a key.
pub(crate) struct NewValue {
    pub(crate) value: Data,
    /// The revision that the key must have, or 0 if it must not exist.
    pub(crate) revision: Option<Zxid>,
    /// The flags of a Consul key. `None` keeps the current ones.
    pub(crate) flags: Option<u64>,
    /// The format of a Nacos entry. `None` keeps the current one.
    pub(crate) format: Option<String>,
}

/// Creates or updates a key. An existing key keeps its lease, its lock and its attributes.
pub(crate) async fn put_key(
    node: &Node,
    caller: &Caller,
    name: &KeyName,
    new: &NewValue,
) -> Result<KeySaved, ServiceError> {
    let path = name.path()?;
    check_put(name, new)?;
    node.access().permit_at(caller.session, &caller.authority, path.as_str(), Right::Write)?;
    node.read(Consistency::Linearizable, Zxid(0)).await?;

    let check = |tree: &Tree| check_revision(tree, name, new.revision);
    let plan = |tree: &Tree| -> Result<Op, ServiceError> {
        let current = StoredKey::find(tree, name);
        Ok(match name.store {
            KeyStore::Consul => consul_put(name.text()?, new, current.as_ref()),
            KeyStore::Etcd => etcd_put(&name.key, new, current.is_some()),
            KeyStore::Nacos if check(tree).is_err() => failing_op(&path),
            KeyStore::Nacos => nacos_put(tree, &path, new)?,
        })
    };
    let (reply, zxid) = submit(node, caller, plan, check).await?;

    // In Consul, a write that changes nothing keeps the key's index.
    let revision = match reply {
        Reply::ConsulKeys(Ok(entries)) => entries.first().map_or(zxid, |entry| entry.modified),
        _ => zxid,
    };
    Ok(KeySaved { revision: revision.0, zxid: zxid.0 })
}

/// Rejects what the store's own clients could not write, or could not read back.
fn check_put(name: &KeyName, new: &NewValue) -> Result<(), ServiceError> {
    let reject = |message: &'static str| Err(ServiceError::bad_arguments(message));
    if new.flags.is_some() && name.store != KeyStore::Consul {
        return reject("flags: only Consul keys have flags");
    }
    if new.format.is_some() && name.store != KeyStore::Nacos {
        return reject("format: only Nacos entries have a format");
    }
    if let Some(format) = new.format.as_deref().filter(|format| !NACOS_FORMATS.contains(format)) {
        let known = NACOS_FORMATS.join(", ");
        let message = format!("format is {format:?}: expected one of {known}");
        return Err(ServiceError::bad_arguments(message));
    }

    match name.store {
        KeyStore::Etcd if name.key.starts_with(ETCD_SERVICES_PREFIX) => {
            reject("etcd keys under roost/ are a read-only view of the services")
        }
        KeyStore::Consul if name.key.starts_with(b"/") => {
            reject("a Consul key cannot start with a slash, because clients could not read it")
        }
        KeyStore::Consul if new.value.len() > CONSUL_VALUE_BYTES_MAX => {
            let limit = CONSUL_VALUE_BYTES_MAX as u64;
            Err(Error::TooLarge { what: "the size of a Consul value in bytes", limit }.into())
        }
        KeyStore::Nacos => match str::from_utf8(&new.value) {
            Err(_) => reject("a Nacos entry must be UTF-8 text"),
            Ok(text) if text.trim().is_empty() => reject("a Nacos entry cannot be blank"),
            Ok(_) => Ok(()),
        },
        KeyStore::Consul | KeyStore::Etcd => Ok(()),
    }
}

fn consul_put(key: &str, new: &NewValue, current: Option<&StoredKey<'_>>) -> Op {
    let value = new.value.clone();
    let entry = current.and_then(|current| current.consul.as_ref());
    let flags = new.flags.or(entry.map(|entry| entry.flags)).unwrap_or(0);

    let verb = match (new.revision, new.flags) {
        (Some(index), _) => ConsulVerb::Cas { value, flags, index },
        (None, Some(_)) => ConsulVerb::Set { value, flags },
        // Every Consul write replaces the flags, so make sure that they have not changed.
        (None, None) => {
            ConsulVerb::Cas { value, flags, index: current.map_or(MISSING, StoredKey::revision) }
        }
    };
    Op::ConsulKeys(vec![ConsulOperation { key: key.to_owned(), verb }])
}

fn etcd_put(key: &[u8], new: &NewValue, exists: bool) -> Op {
    // Only a key that is known to be new may be written without a lease. Otherwise the write could
    // make a lock permanent.
    let revision = new.revision.or((!exists).then_some(MISSING));
    let lease = (revision == Some(MISSING)).then_some(SessionId::NONE);

    let key = Data::new(key);
    let range = KeyRange::single(key.clone());
    let put = KeyRequest::Put { key, value: Some(new.value.clone()), lease, wants_former: false };
    let conditions = revision.map(|revision| has_revision(&range, revision)).into_iter().collect();
    Op::Keys(KeyTxn { conditions, ..KeyTxn::from_request(put) })
}

fn nacos_put(tree: &Tree, path: &ZnodePath, new: &NewValue) -> Result<Op, ServiceError> {
    let mut ops = match &new.format {
        // This also creates the entry itself if it is missing.
        Some(format) => {
            let mut attributes = nacos_attributes(tree, path);
            attributes.insert(NACOS_FORMAT.to_owned(), format.as_str().into());
            let json = Value::Object(attributes).to_string();
            tree.put_ops(&path.child(NACOS_DETAILS)?, Data::new(json.as_bytes()))
        }
        None => tree.create_missing_ops([path]),
    };

    // The version makes the write fail if the entry changes after its revision was compared.
    let current = tree.get(path.as_str()).filter(|_| new.revision.is_some());
    let version = current.map(|znode| znode.stat().version);
    ops.push(Op::SetData { path: path.clone(), data: Some(new.value.clone()), version });
    Ok(Op::Multi(ops))
}

/// Deletes a key, if it has `revision`. Without `force`, fails if a lease or session holds it.
pub(crate) async fn delete_key(
    node: &Node,
    caller: &Caller,
    name: &KeyName,
    revision: Option<Zxid>,
    force: bool,
) -> Result<Zxid, ServiceError> {
    let path = name.path()?;
    node.access().permit_at(caller.session, &caller.authority, path.as_str(), Right::Write)?;
    node.read(Consistency::Linearizable, Zxid(0)).await?;

    let check = |tree: &Tree| -> Result<(), ServiceError> {
        let key = StoredKey::read(tree, name, &caller.authority)?;
        check_revision(tree, name, revision)?;
        match key.session().filter(|_| !force) {
            Some(session) => Err(held_error(&format!("{name} is held by session {session}"))),
            None => Ok(()),
        }
    };

    let plan = |tree: &Tree| -> Result<Op, ServiceError> {
        let Some(key) = StoredKey::find(tree, name).filter(|_| check(tree).is_ok()) else {
            return Ok(failing_op(&path));
        };

        // Delete exactly the revision that was checked. Acquiring a key changes its revision.
        Ok(match name.store {
            KeyStore::Consul => {
                let verbs = [ConsulVerb::CheckIndex { index: key.revision() }, ConsulVerb::Delete];
                let key = name.text()?;
                Op::ConsulKeys(
                    verbs.map(|verb| ConsulOperation { key: key.to_owned(), verb }).into(),
                )
            }
            KeyStore::Etcd => {
                let range = KeyRange::single(Data::new(&name.key));
                etcd_delete(vec![has_revision(&range, key.revision())], range)
            }
            KeyStore::Nacos => Op::Multi(nacos_delete(&key)),
        })
    };
    Ok(submit(node, caller, plan, check).await?.1)
}

/// Atomically deletes all keys that start with `prefix`. Without `force`, fails if a lease or
/// session holds one of them.
pub(crate) async fn delete_prefix(
    node: &Node,
    caller: &Caller,
    prefix: &KeyName,
    force: bool,
    dry_run: bool,
) -> Result<KeysDeleted, ServiceError> {
    let root = prefix.subtree_root()?;
    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    if !tree.access().may_below(&caller.authority, root.as_str(), Right::Write) {
        // Fail with a message that names the grant for the whole subtree.
        let below = format!("{root}/**");
        node.access().permit_at(caller.session, &caller.authority, &below, Right::Write)?;
    }

    let count = |tree: &Tree| work_on(KEYS_PER_TXN_MAX, || count_keys(tree, caller, prefix));
    let found = count(&tree)?;
    if dry_run {
        return Ok(found);
    }

    let check = |tree: &Tree| -> Result<(), ServiceError> {
        match if force { 0 } else { count(tree)?.held } {
            0 => Ok(()),
            held => Err(held_error(&format!("leases or sessions hold {held} of these keys"))),
        }
    };
    let plan = |tree: &Tree| -> Result<Op, ServiceError> {
        check(tree)?;
        Ok(match prefix.store {
            KeyStore::Consul => {
                let key = prefix.text()?.to_owned();
                let verb =
                    if force { ConsulVerb::DeleteTree } else { ConsulVerb::DeleteUnheldTree };
                Op::ConsulKeys(vec![ConsulOperation { key, verb }])
            }
            KeyStore::Etcd => {
                let range = KeyRange::prefix(&prefix.key);
                let unleased = equals(&range, CompareTarget::Lease(0));
                etcd_delete(if force { Vec::new() } else { vec![unleased] }, range)
            }
            KeyStore::Nacos => {
                let keys = keys_with_prefix(tree, prefix, &[]);
                Op::Multi(keys.flat_map(|key| nacos_delete(&key)).collect())
            }
        })
    };

    let caller = caller.clone().with_response(&KeysDeleted { zxid: 0, ..found });
    let (_, zxid) = submit(node, &caller, plan, check).await?;
    Ok(KeysDeleted { zxid: zxid.0, ..found })
}

/// Counts the keys that deleting `prefix` would delete. Fails if they are too many for one
/// transaction, or if the caller cannot see all of them.
fn count_keys(tree: &Tree, caller: &Caller, prefix: &KeyName) -> Result<KeysDeleted, ServiceError> {
    // An etcd key is both compared and deleted, and a Nacos entry can have two znodes.
    let limit = match prefix.store {
        KeyStore::Consul | KeyStore::Etcd => KEYS_PER_TXN_MAX as u64 / 2,
        KeyStore::Nacos => MULTI_OPS_MAX as u64 / 2,
    };

    let mut found = KeysDeleted { zxid: tree.zxid().0, ..KeysDeleted::default() };
    for key in keys_with_prefix(tree, prefix, &[]) {
        if !key.is_listed_for(&caller.authority) {
            let message = "the prefix includes keys that you may not read: use a longer prefix";
            return Err(ServiceError::with_message(Code::NoAuth, message));
        }
        if found.deleted == limit {
            return Err(Error::TooLarge { what: "the number of keys to delete", limit }.into());
        }

        found.deleted += 1;
        found.held += u64::from(key.session().is_some());
    }
    Ok(found)
}

fn etcd_delete(conditions: Vec<KeyCondition>, range: KeyRange) -> Op {
    let delete = KeyRequest::Delete { range, wants_former: false };
    Op::Keys(KeyTxn { conditions, ..KeyTxn::from_request(delete) })
}

fn nacos_delete(key: &StoredKey<'_>) -> Vec<Op> {
    let details = key.znode.children().filter(|child| child.name() == NACOS_DETAILS);
    let mut ops: Vec<Op> =
        details.map(|path| Op::Delete { path: path.clone(), version: None }).collect();
    ops.push(Op::Delete { path: key.path.clone(), version: Some(key.znode.stat().version) });
    ops
}

fn has_revision(range: &KeyRange, revision: Zxid) -> KeyCondition {
    equals(range, CompareTarget::Modified(revision.0.cast_signed()))
}

fn equals(range: &KeyRange, than: CompareTarget) -> KeyCondition {
    KeyCondition { range: range.clone(), relation: Relation::Equal, than }
}

/// Returns an op that fails in every state, because no znode has two versions.
///
/// A request whose condition is false is still submitted, as this op. It may be the retry of a
/// request that has succeeded, and then its idempotency key yields the original result.
fn failing_op(path: &ZnodePath) -> Op {
    let check = |version| Op::Check { path: path.clone(), version: Some(version) };
    Op::Multi(vec![check(0), check(1)])
}

/// Fails unless the key has the `expected` revision.
fn check_revision(tree: &Tree, name: &KeyName, expected: Option<Zxid>) -> Result<(), ServiceError> {
    let actual = StoredKey::find(tree, name).map_or(MISSING, |key| key.revision());
    let Some(expected) = expected.filter(|expected| *expected != actual) else { return Ok(()) };

    let message = if expected == MISSING {
        format!("{name} already exists")
    } else if actual == MISSING {
        format!("{name} does not exist")
    } else {
        format!("{name} has revision {}, not {}: read it again", actual.0, expected.0)
    };
    Err(ServiceError::with_message(Code::BadVersion, message).with_zxid(tree.zxid()))
}

fn held_error(what: &str) -> ServiceError {
    let message = format!(
        "{what}: deleting a held key can give its lock to a second client. To delete it anyway, \
         use force=true (--force)"
    );
    Error::Refused(message).into()
}

/// Submits the op that `plan` builds from this node's state. If the op's conditions do not hold,
/// `check` either explains why, or the op is planned again.
///
/// Unlike `submit_planned`, this recognizes the failed conditions of etcd and Consul transactions,
/// which the tree reports as replies.
async fn submit(
    node: &Node,
    caller: &Caller,
    plan: impl Fn(&Tree) -> Result<Op, ServiceError>,
    check: impl Fn(&Tree) -> Result<(), ServiceError>,
) -> Result<(Reply, Zxid), ServiceError> {
    for attempt in 0..ATTEMPTS_MAX {
        let submitted = node.submit(plan_attempt(node, caller, attempt, &plan)?).await;
        let outcome = submitted.map_err(|error| ServiceError::from(error).without_index())?;

        match outcome.result.map_err(|failure| failure.code) {
            Ok(reply) if !reply.met_conditions() => {}
            Err(Code::NoNode | Code::NodeExists | Code::BadVersion) => {}
            Ok(reply) => return Ok((reply, outcome.zxid)),
            Err(code) => return Err(ServiceError::from_code(code).with_zxid(outcome.zxid)),
        }
        if let Err(err) = check(&node.local()) {
            return earlier_success(node, caller).ok_or(err);
        }
    }

    let message = "other clients are modifying the same keys concurrently: retry";
    Err(ServiceError::busy(message, RETRY_AFTER_MS))
}
