//! Executes etcd transactions: their conditions, ranges, puts and deletions.

use std::sync::Arc;

use super::apply::{OpClient, check_permitted};
use super::{Lifetime, Tree, Znode};
use crate::limits::{KEY_RANGE_BYTES_MAX, KEYS_PER_TXN_MAX, PAGE_BYTES_MAX};
use crate::types::{
    Code, CreateMode, Data, Feature, KeyCondition, KeyFact, KeyOrder, KeyPage, KeyQuery, KeyRange,
    KeyReply, KeyRequest, KeyState, KeyTxn, KeyValue, KeysDone, Op, Perms, Reply, SessionId,
    Wanted, ZnodePath, Zxid,
};

/// How many keys a transaction may still read or delete, and how many bytes it may still return.
pub(super) struct Room {
    keys: usize,
    bytes: usize,
}

impl Room {
    /// What all nodes carry out while other writes wait, and what could repeat all keys many times.
    pub(super) const OF_TXN: Room = Room { keys: KEYS_PER_TXN_MAX, bytes: PAGE_BYTES_MAX };
    /// A single range outside of transactions.
    pub(super) const OF_RANGE: Room = Room { keys: usize::MAX, bytes: KEY_RANGE_BYTES_MAX };

    /// Error: there is not enough room.
    fn take(&mut self, keys: usize, bytes: usize) -> Result<(), Code> {
        let left = self.keys.checked_sub(keys).zip(self.bytes.checked_sub(bytes));
        (self.keys, self.bytes) = left.ok_or(Code::BadArguments)?;
        Ok(())
    }
}

impl Tree {
    /// See [`Op::Keys`].
    pub(super) fn change_keys(
        &mut self,
        client: OpClient<'_>,
        txn: &KeyTxn,
    ) -> Result<Reply, Code> {
        // A single change is made completely or not at all, and the first change after a clone is slower.
        let is_single = |requests: &[KeyRequest]| match requests {
            [KeyRequest::Delete { range, .. }] => range.end.is_empty(),
            [KeyRequest::Txn(_)] => false,
            requests => requests.len() <= 1,
        };
        let is_single = is_single(&txn.then) && is_single(&txn.otherwise);
        let before = (!is_single).then(|| self.clone());
        let mut room = Room::OF_TXN;
        let done = self.run_keys(before.as_ref(), client, txn, &mut room);
        if let (Err(_), Some(before)) = (&done, before) {
            *self = before;
        }
        done.map(Reply::Keys)
    }

    /// Carries out a transaction. Its conditions concern the state `before`, or the present one if nothing has changed yet.
    pub(super) fn run_keys(
        &mut self,
        before: Option<&Tree>,
        client: OpClient<'_>,
        txn: &KeyTxn,
        room: &mut Room,
    ) -> Result<KeysDone, Code> {
        let mut succeeded = true;
        for condition in &txn.conditions {
            succeeded = succeeded && before.unwrap_or(self).meets(client, condition, room)?;
        }

        let has_conditions = !txn.conditions.is_empty() && self.has(Feature::LocksAreNotInstances);
        let client = OpClient { is_conditional: client.is_conditional || has_conditions, ..client };

        let requests = if succeeded { &txn.then } else { &txn.otherwise };
        let mut replies = Vec::with_capacity(requests.len());
        for request in requests {
            replies.push(match request {
                KeyRequest::Range(query) => KeyReply::Range(self.query_keys(client, query, room)?),
                KeyRequest::Put { key, value, lease, wants_former } => {
                    let former = self.key(key).filter(|_| *wants_former);
                    let former =
                        former.map(|(_, it)| reveal(client, key, it, Wanted::Values, room));
                    let former = former.transpose()?;
                    self.put_key(client, key, value.as_ref(), *lease)?;
                    KeyReply::Put(former)
                }
                KeyRequest::Delete { range, wants_former } => {
                    self.delete_keys(client, range, *wants_former, room)?
                }
                KeyRequest::Txn(txn) => KeyReply::Txn(self.run_keys(before, client, txn, room)?),
            });
        }
        Ok(KeysDone { succeeded, replies })
    }

    /// Returns whether all keys in the range of a condition meet it.
    fn meets(
        &self,
        client: OpClient<'_>,
        condition: &KeyCondition,
        room: &mut Room,
    ) -> Result<bool, Code> {
        let mut is_absent = true;
        for (_, path) in self.keys.within(&condition.range) {
            is_absent = false;
            room.take(1, 0)?;
            let znode = self.get(path.as_str()).ok_or(Code::NoNode)?;
            check_permitted(znode, client, Perms::READ)?;
            if !is_met(condition, Some(znode)) {
                return Ok(false);
            }
        }
        Ok(!is_absent || is_met(condition, None))
    }

    fn query_keys(
        &self,
        client: OpClient<'_>,
        query: &KeyQuery,
        room: &mut Room,
    ) -> Result<KeyPage, Code> {
        let count = self.keys.visible_to(query).take(room.keys.saturating_add(1)).count();
        room.take(count, 0)?;
        let mut page = KeyPage { count: count as u64, ..KeyPage::default() };
        if query.wanted == Wanted::Count {
            return Ok(page);
        }
        let all = self.keys.visible_to(query);
        let all = all.filter_map(|(key, path)| Some((key, self.get(path.as_str())?)));
        let all = all.filter(|(_, znode)| {
            is_between(create_revision(znode), query.created)
                && is_between(znode.mzxid, query.modified)
        });
        let limit = match query.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let is_in_order = query.by == KeyOrder::Key && !query.descending;
        let is_cut_first = is_in_order || query.sorts_page;
        let needed = if is_cut_first { limit.saturating_add(1) } else { usize::MAX };
        let mut found: Vec<(&Data, &Arc<Znode>)> = all.take(needed).collect();
        if query.descending {
            // What is equal stays in the order of the keys.
            found.reverse();
        }
        match query.by {
            KeyOrder::Key => found.sort_by_key(|(key, _)| *key),
            KeyOrder::Version => found.sort_by_key(|(_, znode)| version(znode)),
            KeyOrder::Created => found.sort_by_key(|(_, znode)| create_revision(znode)),
            KeyOrder::Modified => found.sort_by_key(|(_, znode)| znode.mzxid),
            KeyOrder::Value => found.sort_by_key(|(_, znode)| znode.bytes().unwrap_or_default()),
        }
        if query.descending {
            found.reverse();
        }
        page.more = found.len() > limit;
        for (key, znode) in found.into_iter().take(limit) {
            page.keys.push(reveal(client, key, znode, query.wanted, room)?);
        }
        Ok(page)
    }

    /// Creates or changes a key, or does nothing. `None` keeps its value or its lease.
    fn put_key(
        &mut self,
        client: OpClient<'_>,
        key: &[u8],
        value: Option<&Data>,
        lease: Option<SessionId>,
    ) -> Result<(), Code> {
        let lifetime = match lease {
            Some(SessionId::NONE) => Some(Lifetime::Persistent),
            Some(lease) => {
                let lives = self.session(lease).is_some() && !self.is_silent(lease);
                Code::SessionExpired.unless(lease.is_lease() && lives)?;
                Some(Lifetime::Ephemeral(lease))
            }
            None => None,
        };
        if let Some((path, znode)) = self.key(key) {
            let (path, present) = (path.clone(), znode.data.clone());
            let state = znode.key_state();
            let former_lease = znode.ephemeral_owner();
            let is_leaf = znode.num_children() == 0;
            Code::NotEmpty.unless(is_leaf || !matches!(lifetime, Some(Lifetime::Ephemeral(_))))?;
            self.set_data(client, &path, value.or(present.as_ref()), None, lifetime)?;
            if lifetime.is_some() {
                // The lease that it had before may be suspect. This one lives.
                self.note_suspicion(&path, false);

                // Its process has written this, or a successor has.
                if self.has(Feature::HiddenKeys) {
                    self.note_back(&path);
                }
            }

            // Taking over an existing key with a compare-and-swap is another way to acquire a lock.
            let has_new_lease =
                lease.is_some_and(|lease| !lease.is_none() && Some(lease) != former_lease);
            if client.is_conditional && has_new_lease && !state.is_conditional {
                self.set_key_state(&path, KeyState { is_conditional: true, ..state });
            }
            return Ok(());
        }
        let (value, lease) = value.zip(lease).ok_or(Code::NoNode)?;
        let path = ZnodePath::of_key(key).map_err(|_| Code::BadArguments)?;
        let mode = if lease.is_none() { CreateMode::Persistent } else { CreateMode::Ephemeral };
        let client = OpClient { session: lease, ..client };
        let mut ops = self.missing_as(CreateMode::Container, path.parent().as_ref());
        ops.push(self.create_op(&path, Some(value.clone()), mode));
        match &ops[..] {
            [op] => self.change_znode(client, op).map(drop),
            ops => self.multi(client, 0, ops).map(drop).map_err(|failure| failure.code),
        }
    }

    fn delete_keys(
        &mut self,
        client: OpClient<'_>,
        range: &KeyRange,
        wants_former: bool,
        room: &mut Room,
    ) -> Result<KeyReply, Code> {
        let found = self.keys.within(range).take(room.keys.saturating_add(1));
        let found: Vec<_> = found.map(|(key, path)| (key.clone(), path.clone())).collect();
        room.take(found.len(), 0)?;

        let mut count = 0;
        let mut former = Vec::new();
        for (key, path) in found {
            // A hidden key is deleted too, but the response agrees with what a range would return.
            let is_visible = !range.hides_instances() || !self.keys.is_hidden(&key);
            count += u64::from(is_visible);

            if let Some(znode) = self.get(path.as_str()).filter(|_| wants_former && is_visible) {
                former.push(reveal(client, &key, znode, Wanted::Values, room)?);
            }
            self.change_znode(client, &Op::Delete { path, version: None })?;
        }
        Ok(KeyReply::Deleted { count, former })
    }
}

/// Returns a key for the answer to a client that may read it.
fn reveal(
    client: OpClient<'_>,
    key: &Data,
    znode: &Znode,
    wanted: Wanted,
    room: &mut Room,
) -> Result<KeyValue, Code> {
    check_permitted(znode, client, Perms::READ)?;
    let found = key_value(key, znode, wanted);
    room.take(0, size_of::<KeyValue>() + found.key.len() + found.value.len())?;
    Ok(found)
}

pub(super) fn key_value(key: &Data, znode: &Znode, wanted: Wanted) -> KeyValue {
    let value = znode.data.clone().filter(|_| wanted == Wanted::Values);
    KeyValue {
        key: key.clone(),
        value: value.unwrap_or_else(|| Data::new(&[])),
        created: create_revision(znode),
        modified: znode.mzxid,
        version: version(znode),
        lease: znode.ephemeral_owner().unwrap_or(SessionId::NONE),
    }
}

fn create_revision(znode: &Znode) -> Zxid {
    znode.key_state().create_revision(znode.czxid)
}

fn version(znode: &Znode) -> i64 {
    znode.key_state().version(znode.version)
}

fn is_between(zxid: Zxid, (least, most): (i64, i64)) -> bool {
    let revision = zxid.0 as i64;
    (least == 0 || least <= revision) && (most == 0 || revision <= most)
}

/// Returns whether a znode meets a condition. `None` stands for a key that does not exist.
fn is_met(condition: &KeyCondition, znode: Option<&Arc<Znode>>) -> bool {
    let number = |of: fn(&Znode) -> i64, than: i64| znode.map_or(0, |znode| of(znode)).cmp(&than);
    let found = match &condition.than {
        KeyFact::Version(than) => number(version, *than),
        KeyFact::Created(than) => number(|znode| create_revision(znode).0 as i64, *than),
        KeyFact::Modified(than) => number(|znode| znode.mzxid.0 as i64, *than),
        KeyFact::Lease(than) => {
            number(|znode| znode.ephemeral_owner().unwrap_or_default().lease_number(), *than)
        }
        KeyFact::Value(than) => match znode {
            Some(znode) => znode.bytes().unwrap_or_default().cmp(than),
            None => return false,
        },
    };
    condition.relation.holds(found)
}
