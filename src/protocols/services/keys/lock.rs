//! Finds the holder of the lock that a key is part of.

use roost_core::access::Right;
use roost_core::api::{KeyLock, KeyStore};
use roost_core::tree::{Tree, Znode};
use roost_core::types::{AclId, SessionId, ZnodePath};

use super::StoredKey;

/// Returns the lock that `key` holds or waits for, as far as the client may see it.
pub(crate) fn find_lock(tree: &Tree, key: &StoredKey<'_>, authority: &[AclId]) -> Option<KeyLock> {
    let lock = match key.name.store {
        KeyStore::Consul => consul_lock(tree, key)?,
        KeyStore::Etcd => etcd_lock(tree, key, authority)?,
        KeyStore::Nacos => return None,
    };

    let sees_hosts = tree.may(authority, "/", Right::Read);
    Some(KeyLock { host: lock.host.filter(|_| sees_hosts), ..lock })
}

fn consul_lock(tree: &Tree, key: &StoredKey<'_>) -> Option<KeyLock> {
    let id = key.consul.as_ref()?.session.clone()?;
    let (lease, session) = tree.consul_session(&id)?;
    Some(KeyLock {
        session: lease.to_string(),
        id,
        name: Some(session.name).filter(|name| !name.is_empty()),
        host: Some(session.node).filter(|node| !node.is_empty()),
        waiting: 0,
    })
}

/// Recognizes the two kinds of etcd locks. In etcd's own recipe, each contender creates the key
/// `NAME/LEASE`, and the oldest key holds the lock. Other applications compete for a single key
/// with a conditional transaction.
fn etcd_lock(tree: &Tree, key: &StoredKey<'_>, authority: &[AclId]) -> Option<KeyLock> {
    let (holder, waiting) = if contender(&key.path, key.znode).is_some() {
        let siblings = tree.get(key.path.parent_str()?)?.children();
        let queue: Vec<_> = siblings
            .filter_map(|path| {
                let znode = tree.get(path.as_str())?;
                let created = znode.key_state().create_revision(znode.stat().czxid);
                Some((created, path, contender(path, znode)?))
            })
            .collect();

        let (_, path, holder) = *queue.iter().min_by_key(|(created, ..)| *created)?;
        tree.readable(path.as_str(), authority).ok()?;
        (holder, queue.len() - 1)
    } else if key.znode.key_state().is_conditional {
        (key.session()?, 0)
    } else {
        return None;
    };

    let address = tree.session(holder).and_then(|session| session.source());
    Some(KeyLock {
        session: holder.to_string(),
        id: format!("{:x}", holder.lease_number()),
        name: None,
        host: address.map(|address| address.to_string()),
        waiting: waiting as u64,
    })
}

/// Returns the lease of a key that is named after it, as in etcd's lock recipe.
fn contender(path: &ZnodePath, znode: &Znode) -> Option<SessionId> {
    let lease = znode.ephemeral_owner()?;
    let named = u64::from_str_radix(path.name().strip_prefix('=')?, 16).ok()?;
    (named == lease.lease_number().cast_unsigned()).then_some(lease)
}
