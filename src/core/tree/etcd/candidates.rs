//! An index of the candidates of etcd's locks and elections, in order of creation.
//!
//! Each candidate creates a key in the lock's directory, and asks for the oldest key there in the
//! same transaction. Without the index, every node would sort all waiting candidates for each new
//! one. A query has the same result with and without it.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::tree::{Tree, Znode};
use crate::types::{Data, KeyOrder, KeyProjection, KeyQuery, KeyRange, ZnodePath, Zxid};

/// The keys that a conditional transaction has attached to a lease. Other keys are left out, so
/// that writing them costs nothing extra.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CandidateIndex {
    /// The directory, the creation revision and the key of each candidate.
    by_creation: OrdSet<(ZnodePath, Zxid, Data)>,
    /// The number of candidates in each directory that has any.
    counts: OrdMap<ZnodePath, usize>,
}

/// The keys of a range that a query may return, in key order.
pub(super) struct Shortlist<'a> {
    /// The number of keys in the whole range.
    pub(super) count: usize,
    pub(super) keys: Vec<(&'a Data, &'a Arc<Znode>)>,
}

impl CandidateIndex {
    /// Updates the index after the znode at `path` changed. `None` means that it does not exist.
    pub(super) fn update(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        let [before, after] = [before, after].map(|znode| znode.and_then(candidate_revision));
        if before == after {
            return;
        }
        let Some((directory, key)) = path.parent().zip(path.key()) else { return };

        let mut count = self.counts.remove(&directory).unwrap_or(0);
        if let Some(created) = before {
            self.by_creation.remove(&(directory.clone(), created, key.clone()));
            count = count.saturating_sub(1);
        }
        if let Some(created) = after {
            self.by_creation.insert((directory.clone(), created, key));
            count += 1;
        }
        if count > 0 {
            self.counts.insert(directory, count);
        }
    }
}

/// Returns the creation revision of `znode` if it is a candidate.
fn candidate_revision(znode: &Znode) -> Option<Zxid> {
    let state = znode.key_state.as_deref().filter(|state| state.is_conditional)?;
    Some(state.create_revision(znode.czxid))
}

impl Tree {
    /// Returns the first `needed` keys of a query by creation revision, and those that tie with the
    /// last of them. Takes O(needed · log n).
    ///
    /// Returns `None` unless the range is a directory that contains nothing but candidates.
    pub(super) fn shortlist_candidates(
        &self,
        query: &KeyQuery,
        needed: usize,
    ) -> Option<Shortlist<'_>> {
        let prefix = &query.range.key;
        let is_indexed = query.by == KeyOrder::Created
            && !query.sorts_page
            && query.wanted != KeyProjection::Count
            && query.modified == (0, 0)
            && prefix.ends_with(b"/")
            && query.range == KeyRange::prefix(prefix);
        if !is_indexed {
            return None;
        }

        let index = &self.keys.candidates;
        let directory = query.range.subtree_root().ok()?;
        let count = *index.counts.get(&directory)?;
        if self.get(directory.as_str())?.num_children() != count {
            return None;
        }

        // A bound of 0 is ignored. No key is empty, so an empty one sorts first in its revision.
        let (min, max) = query.created;
        let start = min.max(0).unsigned_abs();
        let end = if max == 0 { u64::MAX } else { max.max(0).unsigned_abs() + 1 };
        let bound = |revision| (directory.clone(), Zxid(revision), Data::new(&[]));
        let mut rest = index.by_creation.range(bound(start)..bound(end.max(start)));

        let mut keys = Vec::new();
        let mut last_created = None;
        while let Some((_, created, key)) =
            if query.descending { rest.next_back() } else { rest.next() }
            && (keys.len() < needed || last_created == Some(created))
        {
            keys.push((key, self.get_key(key)?.1));
            last_created = Some(created);
        }

        keys.sort_by_key(|(key, _)| *key);
        Some(Shortlist { count, keys })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::looked_up;
    use crate::tree::testing::{PASSWORD, apply, via_snapshot};
    use crate::types::{
        CompareTarget, KeyCondition, KeyReply, KeyRequest, KeyTxn, Op, Relation, Reply, SessionId,
        hash,
    };

    fn tree_with_lease() -> (Tree, SessionId) {
        let mut tree = Tree::new().with_all_features();
        let lease = SessionId::from_lease(7);
        apply(
            &mut tree,
            SessionId::NONE,
            Op::Grant { lease, timeout_ms: 3_000, password: PASSWORD },
        );
        (tree, lease)
    }

    fn put(key: &str, lease: SessionId) -> KeyRequest {
        let key = Data::new(key.as_bytes());
        KeyRequest::Put {
            key,
            value: Some(Data::new(b"")),
            lease: Some(lease),
            wants_former: false,
        }
    }

    /// Returns a transaction that runs `then` under a condition that always holds.
    fn conditional(then: Vec<KeyRequest>) -> Op {
        let range = KeyRange::single(Data::new(b"missing"));
        let than = CompareTarget::Created(0);
        let conditions = vec![KeyCondition { range, relation: Relation::Equal, than }];
        Op::Keys(KeyTxn { conditions, then, otherwise: Vec::new() })
    }

    fn oldest() -> KeyQuery {
        KeyQuery { limit: 1, by: KeyOrder::Created, ..KeyQuery::new(KeyRange::prefix(b"lock/")) }
    }

    #[test]
    fn trying_a_mutex_does_not_read_its_waiters() {
        let (mut tree, lease) = tree_with_lease();
        for number in (1..=500).rev() {
            let op = conditional(vec![put(&format!("lock/{number}"), lease)]);
            apply(&mut tree, SessionId::NONE, op);
        }

        let before_own_key = (0, tree.zxid().0.cast_signed());
        let predecessor = KeyQuery { created: before_own_key, descending: true, ..oldest() };
        let requests = [oldest(), predecessor].map(KeyRequest::Range);
        let op = conditional([put("lock/new", lease)].into_iter().chain(requests).collect());
        let (reply, lookups) = looked_up::during(|| apply(&mut tree, SessionId::NONE, op));

        let Reply::Keys(reply) = reply else { panic!("{reply:?}") };
        for (reply, expected) in reply.replies[1..].iter().zip(["lock/500", "lock/1"]) {
            let KeyReply::Range(page) = reply else { panic!("{reply:?}") };
            assert_eq!((&page.keys[0].key[..], page.count), (expected.as_bytes(), 501));
        }
        assert!(lookups < 50, "{lookups} lookups");
    }

    #[test]
    fn a_query_has_the_same_result_with_and_without_the_index() {
        let (mut tree, lease) = tree_with_lease();
        let mut indexed = 0;

        for step in 0..600_u64 {
            let pick = |what: &str, choices: u64| hash(&(step, what)) % choices;
            let key = |what: &str| format!("lock/{}", pick(what, 150));
            let delete = |range| KeyRequest::Delete { range, wants_former: false };
            let plain = |request| Op::Keys(KeyTxn::from_request(request));

            let op = match pick("op", 20) {
                0 => plain(put("lock/other", SessionId::NONE)),
                1 => conditional(vec![put("lock/other/nested", lease)]),
                2 => conditional(vec![put("locker/1", lease), put("a/1", lease)]),
                3..8 => plain(delete(KeyRange::prefix(b"lock/other"))),
                8..11 => plain(delete(KeyRange::single(Data::new(key("a").as_bytes())))),
                // Keys of one transaction have the same creation revision.
                _ => conditional(vec![put(&key("a"), lease), put(&(key("b") + "b"), lease)]),
            };
            apply(&mut tree, SessionId::NONE, op);
            let nested = ZnodePath::parse("/etcd/lock/other").unwrap();
            if tree.get(nested.as_str()).is_some_and(|znode| znode.num_children() == 0) {
                apply(&mut tree, SessionId::NONE, Op::Delete { path: nested, version: None });
            }

            let bound = |what| [0, 0, -1, pick(what, step + 5).cast_signed()];
            let query = KeyQuery {
                limit: pick("limit", 4),
                descending: pick("order", 2) == 0,
                created: (bound("min")[pick("m", 4) as usize], bound("max")[pick("n", 4) as usize]),
                ..oldest()
            };
            indexed += usize::from(tree.shortlist_candidates(&query, 1).is_some());

            let mut unindexed = tree.clone();
            unindexed.keys.candidates = CandidateIndex::default();
            let txn = KeyTxn::from_request(KeyRequest::Range(query));
            assert_eq!(tree.read_keys(&txn, &[]), unindexed.read_keys(&txn, &[]), "{txn:?}");
        }

        assert!((200..590).contains(&indexed), "{indexed} queries used the index");
        assert_eq!(via_snapshot(&tree).keys.candidates, tree.keys.candidates);
    }
}
