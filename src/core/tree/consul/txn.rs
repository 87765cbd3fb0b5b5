//! Executes operations on Consul's keys.
//!
//! These are not etcd transactions: each operation sees the effects of the earlier ones, a key can
//! be written twice, and a write that changes nothing keeps the key's index.

use super::read::{DETAILS, HELD, KeyDetails};
use crate::access::Right;
use crate::limits::CONSUL_OPERATIONS_MAX;
use crate::tree::apply::{OpClient, check_permitted};
use crate::tree::etcd::txn::KeyBudget;
use crate::tree::{Lifetime, Tree};
use crate::types::{
    AclId, CONSUL_KEYS, Code, ConsulConflict, ConsulEntry, ConsulFailure, ConsulOperation,
    ConsulOutcome, ConsulVerb, CreateMode, Data, Feature, Perms, Reply, SessionId, ZnodePath, Zxid,
};

/// The reason why an operation did not succeed.
enum OperationError {
    /// Its condition was not met. The remaining operations still run, to report their failures too.
    Conflict(ConsulConflict),
    /// The tree rejects the whole transaction.
    Rejected(Code),
}

impl From<ConsulConflict> for OperationError {
    fn from(conflict: ConsulConflict) -> OperationError {
        OperationError::Conflict(conflict)
    }
}

impl From<Code> for OperationError {
    fn from(code: Code) -> OperationError {
        OperationError::Rejected(code)
    }
}

/// What a write does to the lock on its key.
#[derive(Clone, Copy)]
enum LockChange<'a> {
    Keep,
    /// The session with this id and this lease becomes the holder.
    Acquire(&'a str, SessionId),
    Release,
}

impl Tree {
    /// See [`Op::ConsulKeys`](crate::types::Op::ConsulKeys).
    pub(in crate::tree) fn apply_consul_keys(
        &mut self,
        client: OpClient<'_>,
        operations: &[ConsulOperation],
    ) -> Result<Reply, Code> {
        if !self.has(Feature::ConsulKeys) {
            return Err(Code::Unimplemented);
        }

        let before = self.clone();
        let outcome = self.run_consul_operations(client, operations, KeyBudget::FOR_TXN);
        if !matches!(outcome, Ok(Ok(_))) {
            *self = before;
        }
        outcome.map(Reply::ConsulKeys)
    }

    /// Runs operations that only read against this state, without a transaction.
    pub fn read_consul_keys(
        &self,
        operations: &[ConsulOperation],
        authority: &[AclId],
    ) -> Result<ConsulOutcome, Code> {
        let client = OpClient::new(SessionId::NONE, authority);
        self.clone().run_consul_operations(client, operations, KeyBudget::FOR_RANGE)
    }

    /// Runs all operations. The caller must undo their changes unless all of them succeed.
    fn run_consul_operations(
        &mut self,
        client: OpClient<'_>,
        operations: &[ConsulOperation],
        mut budget: KeyBudget,
    ) -> Result<ConsulOutcome, Code> {
        if operations.len() > CONSUL_OPERATIONS_MAX {
            return Err(Code::BadArguments);
        }

        let mut entries = Vec::new();
        let mut failures = Vec::new();
        for (ConsulOperation { key, verb }, operation) in operations.iter().zip(0..) {
            let results = match verb {
                ConsulVerb::GetTree => {
                    budget.spend(self.consul_znodes(key).count(), 0)?;
                    self.consul_entries(key, client.authority)
                }
                ConsulVerb::DeleteUnheldTree if self.has_held_consul_key(key) => {
                    failures.push(ConsulFailure { operation, reason: ConsulConflict::Held });
                    continue;
                }
                ConsulVerb::DeleteTree | ConsulVerb::DeleteUnheldTree => {
                    self.delete_consul_prefix(client, key, &mut budget)?;
                    Vec::new()
                }
                verb => match self.run_consul_verb(client, key, verb) {
                    Ok(entry) => Vec::from_iter(entry),
                    Err(OperationError::Rejected(code)) => return Err(code),
                    Err(OperationError::Conflict(reason)) => {
                        failures.push(ConsulFailure { operation, reason });
                        continue;
                    }
                },
            };

            let returns_values =
                matches!(verb, ConsulVerb::Get | ConsulVerb::GetOrEmpty | ConsulVerb::GetTree);
            for mut entry in results {
                if !returns_values {
                    entry.value = Data::new(&[]);
                }
                budget.spend(0, entry.key.len() + entry.value.len())?;
                entries.push(entry);
            }
        }

        Ok(if failures.is_empty() { Ok(entries) } else { Err(failures) })
    }

    /// Runs an operation on a single key, and returns the key's entry if the verb has a result.
    fn run_consul_verb(
        &mut self,
        client: OpClient<'_>,
        key: &str,
        verb: &ConsulVerb,
    ) -> Result<Option<ConsulEntry>, OperationError> {
        let path = ZnodePath::from_consul_key(key).map_err(|_| Code::BadArguments)?;
        let current = if verb.is_write() {
            self.get(path.as_str()).map(|znode| self.build_consul_entry(key.to_owned(), znode))
        } else {
            self.consul_entry(key, client.authority)?
        };
        let modified = current.as_ref().map_or(Zxid(0), |entry| entry.modified);
        let holder = current.as_ref().and_then(|entry| entry.session.as_deref());

        let (value, flags, lock) = match verb {
            ConsulVerb::Set { value, flags } => (value, *flags, LockChange::Keep),
            ConsulVerb::Cas { value, flags, index } => {
                require(modified == *index, ConsulConflict::StaleIndex)?;
                (value, *flags, LockChange::Keep)
            }
            ConsulVerb::Lock { value, flags, session } => {
                (value, *flags, self.plan_lock(key, holder, session)?)
            }
            ConsulVerb::Unlock { value, flags, session } => {
                require(holder == Some(session.as_str()), ConsulConflict::NotHeld)?;
                require(!self.is_restored_consul_session(session), ConsulConflict::NotHeld)?;
                (value, *flags, LockChange::Release)
            }

            ConsulVerb::Get => return Ok(Some(current.ok_or(ConsulConflict::Missing)?)),
            ConsulVerb::GetOrEmpty => return Ok(current.or_else(|| Some(empty_entry(key)))),
            ConsulVerb::CheckIndex { index } => {
                require(current.is_some(), ConsulConflict::Missing)?;
                require(modified == *index, ConsulConflict::StaleIndex)?;
                return Ok(current);
            }
            ConsulVerb::CheckSession { session } => {
                require(current.is_some(), ConsulConflict::Missing)?;
                require(holder.unwrap_or_default() == session, ConsulConflict::NotHeld)?;
                require(!self.is_restored_consul_session(session), ConsulConflict::InvalidSession)?;
                return Ok(current);
            }
            ConsulVerb::CheckNotExists => {
                require(current.is_none(), ConsulConflict::Exists)?;
                return Ok(None);
            }

            ConsulVerb::DeleteCas { index } if current.is_some() && modified != *index => {
                return Err(ConsulConflict::StaleIndex.into());
            }
            ConsulVerb::Delete | ConsulVerb::DeleteCas { .. } => {
                self.delete_consul_key(client, &path)?;
                return Ok(None);
            }
            ConsulVerb::GetTree | ConsulVerb::DeleteTree | ConsulVerb::DeleteUnheldTree => {
                return Err(Code::BadArguments.into());
            }
        };

        self.write_consul_key(client, &path, current.as_ref(), value, flags, lock)?;
        Ok(self.get(path.as_str()).map(|znode| self.build_consul_entry(key.to_owned(), znode)))
    }

    /// Decides whether `session` may lock `key`, whose current holder is `holder`.
    fn plan_lock<'a>(
        &self,
        key: &str,
        holder: Option<&str>,
        session: &'a str,
    ) -> Result<LockChange<'a>, ConsulConflict> {
        // A session from a backup ends at its next renewal, so it must not gain any lock.
        let lease = self.consul_lease(session).filter(|lease| !self.is_silent(*lease));
        let lease = lease.ok_or(ConsulConflict::InvalidSession)?;

        match holder {
            Some(holder) if holder == session => Ok(LockChange::Keep),
            Some(_) => Err(ConsulConflict::Held),
            None if self.has_lock_delay(key) => Err(ConsulConflict::LockDelay),
            None => Ok(LockChange::Acquire(session, lease)),
        }
    }

    /// Creates or updates the key at `path`, whose state is `current`.
    fn write_consul_key(
        &mut self,
        client: OpClient<'_>,
        path: &ZnodePath,
        current: Option<&ConsulEntry>,
        value: &Data,
        flags: u64,
        lock: LockChange<'_>,
    ) -> Result<(), Code> {
        let before = current.map_or_else(KeyDetails::default, |entry| KeyDetails {
            flags: entry.flags,
            lock_index: entry.lock_index,
        });
        let acquisitions = u64::from(matches!(lock, LockChange::Acquire(..)));
        let details =
            KeyDetails { flags, lock_index: before.lock_index.wrapping_add(acquisitions) };

        match self.get(path.as_str()) {
            None => self.create_consul_key(client, path, value)?,
            Some(znode) => {
                let has_same_value = znode.bytes().unwrap_or_default() == &value[..];
                if has_same_value && details == before && matches!(lock, LockChange::Keep) {
                    return check_permitted(znode, client, Perms::WRITE);
                }
                self.set_data(client, path, Some(value), None, None)?;
            }
        }

        if details != before {
            let json = serde_json::to_vec(&details).map_err(|_| Code::BadArguments)?;
            self.put_key_child(path, DETAILS, &json, Lifetime::Persistent)?;
        }
        match lock {
            LockChange::Keep => Ok(()),
            LockChange::Acquire(id, lease) => {
                self.put_key_child(path, HELD, id.as_bytes(), Lifetime::Ephemeral(lease))
            }
            LockChange::Release => self.remove_key_child(path, HELD),
        }
    }

    /// Creates the znode of a key together with its missing folders.
    fn create_consul_key(
        &mut self,
        client: OpClient<'_>,
        path: &ZnodePath,
        value: &Data,
    ) -> Result<(), Code> {
        let root = ZnodePath::parse(CONSUL_KEYS).map_err(|_| Code::BadArguments)?;
        for op in self.create_missing_ops([&root]) {
            self.change_znode(client, &op)?;
        }

        // As containers, folders also go away if a client of another protocol deletes the last key.
        let mut ops =
            self.create_missing_ops_with_mode(CreateMode::Container, path.parent().as_ref());
        ops.push(self.create_op(path, Some(value.clone()), CreateMode::Persistent));
        ops.iter().try_for_each(|op| self.change_znode(client, op).map(drop))
    }

    /// Writes a child of the key at `path`. The permission to write the key covers its children,
    /// which get the key's access control list.
    fn put_key_child(
        &mut self,
        path: &ZnodePath,
        name: &str,
        data: &[u8],
        lifetime: Lifetime,
    ) -> Result<(), Code> {
        let child = path.child(name).map_err(|_| Code::BadArguments)?;
        let data = Some(Data::new(data));
        if self.get(child.as_str()).is_some() {
            return self.replace_data(&child, data, None).map(drop);
        }

        // A client of another protocol may have created the key as an ephemeral znode.
        let key = self.get(path.as_str()).ok_or(Code::NoNode)?;
        if key.ephemeral_owner().is_some() {
            return Err(Code::NoChildrenForEphemerals);
        }

        let rules = key.acl.to_vec();
        self.create_znode(&child, data, rules, lifetime);
        Ok(())
    }

    /// Removes a child of the key at `path`, if it exists.
    fn remove_key_child(&mut self, path: &ZnodePath, name: &str) -> Result<(), Code> {
        let child = path.child(name).map_err(|_| Code::BadArguments)?;
        if self.get(child.as_str()).is_some_and(|znode| znode.num_children() != 0) {
            return Err(Code::NotEmpty);
        }

        self.unlink(&child);
        Ok(())
    }

    /// Returns whether a session holds any key with `prefix`.
    fn has_held_consul_key(&self, prefix: &str) -> bool {
        // A folder can have the same name as the child of a key.
        self.consul_znodes(prefix).any(|(path, _)| {
            path.name() == HELD && path.parent().is_some_and(|key| key.consul_key().is_some())
        })
    }

    /// Deletes all keys with `prefix`. Fails with `NoAuth` unless the client may write all of them.
    fn delete_consul_prefix(
        &mut self,
        client: OpClient<'_>,
        prefix: &str,
        budget: &mut KeyBudget,
    ) -> Result<(), Code> {
        let mut paths = Vec::new();
        for (path, _) in self.consul_znodes(prefix).filter(|(path, _)| path.consul_key().is_some())
        {
            budget.spend_deletion(self)?;
            if !self.may(client.authority, path.as_str(), Right::Write) {
                return Err(Code::NoAuth);
            }
            paths.push(path.clone());
        }

        paths.iter().try_for_each(|path| self.delete_consul_key(client, path))
    }

    /// Deletes the key at `path` on behalf of a client, if the key exists.
    fn delete_consul_key(&mut self, client: OpClient<'_>, path: &ZnodePath) -> Result<(), Code> {
        let folder = path.parent_str().and_then(|folder| self.get(folder));
        match folder.filter(|_| self.get(path.as_str()).is_some()) {
            Some(folder) => check_permitted(folder, client, Perms::DELETE)?,
            None => return Ok(()),
        }
        self.remove_consul_key(path)
    }

    /// Removes the key at `path` without checking permissions. Fails with `NotEmpty` if a client of
    /// another protocol has created znodes under it.
    pub(in crate::tree) fn remove_consul_key(&mut self, path: &ZnodePath) -> Result<(), Code> {
        let is_own = |child: &ZnodePath| {
            child.parent_str() == Some(path.as_str()) && [DETAILS, HELD].contains(&child.name())
        };
        if !self.descendants(path.as_str()).all(|(child, _)| is_own(child)) {
            return Err(Code::NotEmpty);
        }

        self.remove_key_child(path, HELD)?;
        self.remove_key_child(path, DETAILS)?;
        self.unlink(path);

        // Remove emptied folders now. A later `Reap` would raise the index of their prefixes
        // although no key has changed.
        let mut next = path.parent();
        while let Some(folder) = next.filter(|folder| self.is_empty_container(folder))
            && self.remove_unless_guarding(&folder)
        {
            next = folder.parent();
        }
        Ok(())
    }

    fn is_empty_container(&self, path: &ZnodePath) -> bool {
        self.get(path.as_str())
            .is_some_and(|znode| znode.lifetime == Lifetime::Container && znode.num_children() == 0)
    }
}

fn require(is_met: bool, conflict: ConsulConflict) -> Result<(), ConsulConflict> {
    if is_met { Ok(()) } else { Err(conflict) }
}

/// Returns the result of [`ConsulVerb::GetOrEmpty`] for a missing key.
fn empty_entry(key: &str) -> ConsulEntry {
    ConsulEntry {
        key: key.to_owned(),
        value: Data::new(&[]),
        flags: 0,
        lock_index: 0,
        session: None,
        created: Zxid(0),
        modified: Zxid(0),
    }
}

#[cfg(test)]
mod tests;
