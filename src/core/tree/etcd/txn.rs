//! Executes etcd transactions: their conditions, ranges, puts and deletions.

use std::sync::Arc;

use crate::limits::{
    KEY_DELETIONS_PER_TXN_MAX, KEY_RANGE_BYTES_MAX, KEYS_PER_TXN_MAX, PAGE_BYTES_MAX,
};
use crate::registry::StoredEntry;
use crate::tree::apply::{OpClient, check_permitted};
use crate::tree::{Lifetime, Tree, Znode};
use crate::types::{
    Code, CompareTarget, CreateMode, Data, Feature, KeyCondition, KeyOrder, KeyPage, KeyProjection,
    KeyQuery, KeyRange, KeyReply, KeyRequest, KeyState, KeyTxn, KeyTxnReply, KeyValue, Op, Perms,
    Reply, SessionId, ZnodePath, Zxid,
};

/// How many more keys a transaction may read or delete, and how many more bytes it may return.
pub(in crate::tree) struct KeyBudget {
    keys: usize,
    deletions: usize,
    bytes: usize,
}

impl KeyBudget {
    /// The budget of a transaction. It is small because every node executes the transaction while
    /// other writes wait, and because its requests could return the same keys many times.
    pub(in crate::tree) const FOR_TXN: KeyBudget = KeyBudget {
        keys: KEYS_PER_TXN_MAX,
        deletions: KEY_DELETIONS_PER_TXN_MAX,
        bytes: PAGE_BYTES_MAX,
    };
    /// The budget of a single range request outside a transaction.
    pub(in crate::tree) const FOR_RANGE: KeyBudget =
        KeyBudget { keys: usize::MAX, deletions: 0, bytes: KEY_RANGE_BYTES_MAX };

    /// Deducts `keys` and `bytes`. Fails with `BadArguments` if the budget is exceeded.
    pub(in crate::tree) fn spend(&mut self, keys: usize, bytes: usize) -> Result<(), Code> {
        if keys > self.keys || bytes > self.bytes {
            return Err(Code::BadArguments);
        }

        self.keys -= keys;
        self.bytes -= bytes;
        Ok(())
    }

    /// Deducts one key that is deleted from `tree`. Fails like [`spend`](KeyBudget::spend).
    pub(in crate::tree) fn spend_deletion(&mut self, tree: &Tree) -> Result<(), Code> {
        if !tree.has(Feature::LargeDeletions) {
            return self.spend(1, 0);
        }

        self.deletions = self.deletions.checked_sub(1).ok_or(Code::BadArguments)?;
        Ok(())
    }
}

impl Tree {
    /// See [`Op::Keys`].
    pub(in crate::tree) fn apply_key_txn(
        &mut self,
        client: OpClient<'_>,
        txn: &KeyTxn,
    ) -> Result<Reply, Code> {
        // A single change is atomic on its own. Skip the rollback clone in that case, because the
        // first write after a clone has to copy shared nodes.
        let needs_rollback = !is_single_change(&txn.then) || !is_single_change(&txn.otherwise);
        let before = needs_rollback.then(|| self.clone());

        let mut budget = KeyBudget::FOR_TXN;
        let result = self.run_key_txn(before.as_ref(), client, txn, &mut budget);
        if result.is_err()
            && let Some(before) = before
        {
            *self = before;
        }

        if result.as_ref().is_ok_and(|reply| !reply.succeeded) {
            self.record_claim(txn);
        }
        result.map(Reply::Keys)
    }

    /// Records that `txn`, whose conditions have failed, has found a leased key that it would
    /// otherwise have created. That is how a candidate for a lock returns to its place.
    ///
    /// etcd clients must not see a change, so the zxid is kept in the znode's `pzxid`. A leased key
    /// has no children, and thus no other use for that field.
    pub(in crate::tree) fn record_claim(&mut self, txn: &KeyTxn) {
        let ([condition], [KeyRequest::Put { key, lease, .. }, ..]) =
            (&txn.conditions[..], &txn.then[..])
        else {
            return;
        };

        if self.has(Feature::ClaimedKeys)
            && condition.than == CompareTarget::Created(0)
            && condition.range.key == *key
            && let Ok(path) = ZnodePath::from_key(key)
            && let Some(owner) = self.get(path.as_str()).and_then(|znode| znode.ephemeral_owner())
            && *lease == Some(owner)
        {
            self.store.touch_children(path.as_str(), false);
        }
    }

    /// Runs an etcd transaction. Its conditions are evaluated against `before`, or against the
    /// current state if `before` is `None`, which requires that nothing has changed yet.
    pub(in crate::tree) fn run_key_txn(
        &mut self,
        before: Option<&Tree>,
        client: OpClient<'_>,
        txn: &KeyTxn,
        budget: &mut KeyBudget,
    ) -> Result<KeyTxnReply, Code> {
        let mut succeeded = true;
        for condition in &txn.conditions {
            succeeded = succeeded
                && before.unwrap_or(self).evaluate_condition(client, condition, budget)?;
        }

        // Locks and elections create their keys conditionally. Mark such writes, including those of
        // nested transactions, so that the keys are not mistaken for instances.
        let has_conditions = !txn.conditions.is_empty() && self.has(Feature::LocksAreNotInstances);
        let client = OpClient { is_conditional: client.is_conditional || has_conditions, ..client };

        let requests = if succeeded { &txn.then } else { &txn.otherwise };
        let mut replies = Vec::with_capacity(requests.len());
        for request in requests {
            replies.push(match request {
                KeyRequest::Range(query) => {
                    KeyReply::Range(self.query_keys(client, query, budget)?)
                }
                KeyRequest::Put { key, value, lease, wants_former } => {
                    let existing = if *wants_former { self.get_key(key) } else { None };
                    let former = existing
                        .map(|(_, znode)| {
                            read_key(client, key, znode, KeyProjection::Values, budget)
                        })
                        .transpose()?;
                    self.put_key(client, key, value.as_ref(), *lease)?;
                    KeyReply::Put(former)
                }
                KeyRequest::Delete { range, wants_former } => {
                    self.delete_keys(client, range, *wants_former, budget)?
                }
                KeyRequest::Txn(txn) => {
                    KeyReply::Txn(self.run_key_txn(before, client, txn, budget)?)
                }
            });
        }

        Ok(KeyTxnReply { succeeded, replies })
    }

    /// Returns whether all keys in the range of `condition` satisfy it.
    fn evaluate_condition(
        &self,
        client: OpClient<'_>,
        condition: &KeyCondition,
        budget: &mut KeyBudget,
    ) -> Result<bool, Code> {
        let mut is_empty = true;
        for (_, path) in self.keys.within(&condition.range) {
            is_empty = false;
            budget.spend(1, 0)?;
            let znode = self.get(path.as_str()).ok_or(Code::NoNode)?;
            check_permitted(znode, client, Perms::READ)?;
            if !satisfies(condition, Some(znode)) {
                return Ok(false);
            }
        }

        Ok(!is_empty || satisfies(condition, None))
    }

    /// Counts the keys that `txn` can visit in its ranges, stopping at `max`. Both branches count,
    /// because either one may run.
    pub fn count_scanned_keys(&self, txn: &KeyTxn, max: usize) -> usize {
        let count_range = |range: &KeyRange, max| {
            if range.end.is_empty() { 0 } else { self.count_keys(range, max) }
        };

        let mut count = 0;
        for condition in &txn.conditions {
            count += count_range(&condition.range, max - count);
        }
        for request in txn.then.iter().chain(&txn.otherwise) {
            count += match request {
                // An attempt on a mutex finds its holder in an index.
                KeyRequest::Range(query)
                    if query.limit == 1 && self.shortlist_candidates(query, 1).is_some() =>
                {
                    0
                }
                KeyRequest::Range(KeyQuery { range, .. }) | KeyRequest::Delete { range, .. } => {
                    count_range(range, max - count)
                }
                KeyRequest::Txn(inner) => self.count_scanned_keys(inner, max - count),
                KeyRequest::Put { .. } => 0,
            };
        }
        count
    }

    /// Runs a range query: counts, filters, sorts and limits the keys.
    fn query_keys(
        &self,
        client: OpClient<'_>,
        query: &KeyQuery,
        budget: &mut KeyBudget,
    ) -> Result<KeyPage, Code> {
        // A limit of 0 means no limit. Otherwise, fetch one key more than the limit, to find out
        // whether there are more.
        let limit = match query.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let needed = limit.saturating_add(1);
        let shortlist = self.shortlist_candidates(query, needed);

        let count = match &shortlist {
            Some(shortlist) => shortlist.count,
            // Stop counting one key past the budget, which is enough to make `spend` fail.
            None => self.keys.visible_to(query).take(budget.keys.saturating_add(1)).count(),
        };
        budget.spend(count, 0)?;
        let mut page = KeyPage { count: count as u64, ..KeyPage::default() };
        if query.wanted == KeyProjection::Count {
            return Ok(page);
        }

        let matching = self.keys.visible_to(query);
        let matching = matching.filter_map(|(key, path)| Some((key, self.get(path.as_str())?)));
        let matching = matching.filter(|(_, znode)| {
            is_between(create_revision(znode), query.created)
                && is_between(znode.mzxid, query.modified)
        });
        let mut found: Vec<(&Data, &Arc<Znode>)> = match (shortlist, query.by, query.descending) {
            (Some(shortlist), ..) => shortlist.keys,
            _ if query.sorts_page => matching.take(needed).collect(),
            (_, KeyOrder::Key, false) => matching.take(needed).collect(),
            (_, KeyOrder::Key, true) => matching.rev().take(needed).collect(),
            _ => matching.collect(),
        };

        if query.descending {
            // Reverse before and after the stable sort, so that ties stay in ascending key order.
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
            page.keys.push(read_key(client, key, znode, query.wanted, budget)?);
        }
        debug_assert!(page.keys.len() <= count, "a page cannot have more keys than its range");
        Ok(page)
    }

    /// Creates or updates a key atomically. A `value` or `lease` of `None` keeps the current one.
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
                let is_alive = self.session(lease).is_some() && !self.is_silent(lease);
                if !lease.is_lease() || !is_alive {
                    return Err(Code::SessionExpired);
                }
                Some(Lifetime::Ephemeral(lease))
            }
            None => None,
        };

        if self.access().has_service_grants()
            && let Ok(path) = ZnodePath::from_key(key)
        {
            let before = self.get(path.as_str()).map(|znode| znode.entry(&path));
            let after = StoredEntry {
                path: path.as_str(),
                data: value.map(|value| &value[..]).or(before.and_then(|entry| entry.data)),
                owner: lease.or(before.map(|entry| entry.owner)).unwrap_or_default(),
                is_conditional: client.is_conditional,
            };
            self.check_write_by_name(client.authority, path.as_str(), Some(&after))?;
        }

        // A put that replaces a failover instance passes the same checks as one for a new key.
        if let Some((path, znode)) = self.get_key(key).filter(|(_, znode)| znode.site().is_none()) {
            let path = path.clone();
            let current_value = znode.data.clone();
            let state = znode.key_state();
            let former_lease = znode.ephemeral_owner();
            if znode.num_children() != 0 && matches!(lifetime, Some(Lifetime::Ephemeral(_))) {
                return Err(Code::NotEmpty);
            }

            self.set_data(client, &path, value.or(current_value.as_ref()), None, lifetime)?;
            if lifetime.is_some() {
                // The key's previous lease may be suspect, but the new one is alive.
                self.set_suspect_flag(&path, false);

                // The write came from the instance's provider or its successor, so the instance is
                // alive.
                if self.has(Feature::HiddenKeys) {
                    self.mark_alive(&path);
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

        // The key is new. Create it together with any missing directories.
        let (value, lease) = value.zip(lease).ok_or(Code::NoNode)?;
        let path = ZnodePath::from_key(key).map_err(|_| Code::BadArguments)?;
        let mode = if lease.is_none() { CreateMode::Persistent } else { CreateMode::Ephemeral };
        let client = OpClient { session: lease, ..client };

        let mut ops =
            self.create_missing_ops_with_mode(CreateMode::Container, path.parent().as_ref());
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
        budget: &mut KeyBudget,
    ) -> Result<KeyReply, Code> {
        let mut found = Vec::new();
        for (key, path) in self.keys.within(range) {
            budget.spend_deletion(self)?;
            self.check_write_by_name(client.authority, path.as_str(), None)?;
            found.push((key.clone(), path.clone()));
        }

        let mut count = 0;
        let mut former = Vec::new();
        for (key, path) in found {
            // A hidden key is deleted too, but the response agrees with what a range would return.
            let is_visible = !range.hides_instances() || !self.keys.is_hidden(&key);
            count += u64::from(is_visible);

            if let Some(znode) = self.get(path.as_str()).filter(|_| wants_former && is_visible) {
                former.push(read_key(client, &key, znode, KeyProjection::Values, budget)?);
            }
            self.change_znode(client, &Op::Delete { path, version: None })?;
        }
        Ok(KeyReply::Deleted { count, former })
    }
}

/// Returns a key for the response, after checking that the client may read it and charging it to
/// `budget`.
fn read_key(
    client: OpClient<'_>,
    key: &Data,
    znode: &Znode,
    wanted: KeyProjection,
    budget: &mut KeyBudget,
) -> Result<KeyValue, Code> {
    check_permitted(znode, client, Perms::READ)?;
    let entry = key_value(key, znode, wanted);
    budget.spend(0, size_of::<KeyValue>() + entry.key.len() + entry.value.len())?;
    Ok(entry)
}

/// Returns whether `requests` can change at most one key.
fn is_single_change(requests: &[KeyRequest]) -> bool {
    match requests {
        [KeyRequest::Delete { range, .. }] => range.end.is_empty(),
        [KeyRequest::Txn(_)] => false,
        requests => requests.len() <= 1,
    }
}

pub(in crate::tree) fn key_value(key: &Data, znode: &Znode, wanted: KeyProjection) -> KeyValue {
    let value = znode.data.clone().filter(|_| wanted == KeyProjection::Values);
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

/// Returns whether `zxid` is within the inclusive bounds. A bound of 0 is ignored.
fn is_between(zxid: Zxid, (min, max): (i64, i64)) -> bool {
    let revision = zxid.0 as i64;
    (min == 0 || min <= revision) && (max == 0 || revision <= max)
}

/// Returns whether `znode` satisfies `condition`. `None` stands for a key that does not exist.
fn satisfies(condition: &KeyCondition, znode: Option<&Arc<Znode>>) -> bool {
    let compare = |field: fn(&Znode) -> i64, operand: i64| {
        znode.map_or(0, |znode| field(znode)).cmp(&operand)
    };

    let ordering = match &condition.than {
        CompareTarget::Version(operand) => compare(version, *operand),
        CompareTarget::Created(operand) => {
            compare(|znode| create_revision(znode).0 as i64, *operand)
        }
        CompareTarget::Modified(operand) => compare(|znode| znode.mzxid.0 as i64, *operand),
        CompareTarget::Lease(operand) => {
            compare(|znode| znode.ephemeral_owner().unwrap_or_default().lease_number(), *operand)
        }
        CompareTarget::Value(operand) => match znode {
            Some(znode) => znode.bytes().unwrap_or_default().cmp(operand),
            None => return false,
        },
    };
    condition.relation.holds(ordering)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::put;

    /// Creates three keys, and deletes them as a range within `budget`.
    fn delete_three_keys(mut tree: Tree, mut budget: KeyBudget) -> Result<KeyReply, Code> {
        for key in [b"a/1", b"a/2", b"a/3"] {
            put(&mut tree, SessionId::NONE, ZnodePath::from_key(key).unwrap().as_str(), "value");
        }

        let range = KeyRange { key: Data::new(b"a/"), end: Data::new(b"a0") };
        tree.delete_keys(OpClient::new(SessionId::NONE, &[]), &range, false, &mut budget)
    }

    #[test]
    fn deletions_have_their_own_limit_once_the_feature_is_active() {
        let budget = |deletions| KeyBudget { keys: 2, deletions, bytes: 0 };
        let latest = || Tree::new().with_all_features();
        let deleted = KeyReply::Deleted { count: 3, former: Vec::new() };

        assert_eq!(delete_three_keys(latest(), budget(3)), Ok(deleted));
        assert_eq!(delete_three_keys(latest(), budget(2)), Err(Code::BadArguments));
        assert_eq!(delete_three_keys(Tree::new(), budget(3)), Err(Code::BadArguments));
    }
}
