//! Transactions on [keys](super::KEYS), with etcd's semantics.

#![allow(missing_docs, reason = "the names say it")]

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::HashSet;

use serde::{Deserialize, Deserializer, Serialize};

use super::{Data, KeyRange, KeyValue, SessionId, ZnodePath, Zxid};
use crate::limits::{DATA_BYTES_MAX, KEY_REQUESTS_MAX, KEY_REQUESTS_TOTAL_MAX, KEY_TXN_LEVELS_MAX};

/// Deserializes a nested transaction or its reply. Limits the nesting depth to prevent a stack
/// overflow.
fn inner<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    thread_local!(static LEVEL: Cell<usize> = const { Cell::new(0) });

    let level = LEVEL.get();
    if level == KEY_TXN_LEVELS_MAX {
        return Err(serde::de::Error::custom("transactions are nested too deeply"));
    }

    LEVEL.set(level + 1);
    let decoded = T::deserialize(deserializer);
    LEVEL.set(level);
    decoded
}

/// An etcd transaction: conditions, and the requests to run depending on whether they hold. A plain
/// request is a transaction without conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyTxn {
    /// The conditions, all of which must hold. They are evaluated against the state before the
    /// transaction, even in nested transactions.
    pub conditions: Vec<KeyCondition>,
    /// The requests to run, in order, if the conditions hold.
    pub then: Vec<KeyRequest>,
    /// The requests to run if a condition does not hold.
    pub otherwise: Vec<KeyRequest>,
}

/// A condition that every key in a range must satisfy. If the range contains no keys, numeric
/// fields compare as 0 and value comparisons fail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCondition {
    pub range: KeyRange,
    /// How the key must compare to `than`.
    pub relation: Relation,
    pub than: CompareTarget,
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// The key's field equals the operand.
    Equal,
    Greater,
    Less,
    NotEqual,
}

impl Relation {
    /// Returns whether `ordering`, the result of comparing the key's field to the operand,
    /// satisfies the operator.
    pub fn holds(self, ordering: Ordering) -> bool {
        match self {
            Relation::Equal => ordering.is_eq(),
            Relation::Greater => ordering.is_gt(),
            Relation::Less => ordering.is_lt(),
            Relation::NotEqual => ordering.is_ne(),
        }
    }
}

/// The field of a key that a condition compares, along with the operand.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareTarget {
    Version(i64),
    /// etcd's `create_revision`.
    Created(i64),
    /// etcd's `mod_revision`.
    Modified(i64),
    Value(Data),
    Lease(i64),
}

/// One request of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRequest {
    Range(KeyQuery),
    Put {
        key: Data,
        /// The new value. `None` keeps the current value (etcd's `ignore_value`).
        value: Option<Data>,
        /// The lease to attach the key to, or [`SessionId::NONE`]. `None` keeps the current lease
        /// (etcd's `ignore_lease`).
        lease: Option<SessionId>,
        /// Whether the reply includes the previous value.
        wants_former: bool,
    },
    Delete {
        range: KeyRange,
        /// Whether the reply includes the deleted keys and their values.
        wants_former: bool,
    },
    Txn(#[serde(deserialize_with = "inner")] KeyTxn),
}

/// A range request: which keys to return, and in what order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyQuery {
    pub range: KeyRange,
    /// The maximum number of keys to return, or 0 for no limit.
    pub limit: u64,
    pub wanted: KeyProjection,
    /// The inclusive minimum and maximum creation revision. A bound of 0 is ignored.
    pub created: (i64, i64),
    /// The inclusive minimum and maximum modification revision. A bound of 0 is ignored.
    pub modified: (i64, i64),
    pub by: KeyOrder,
    /// Whether to sort in descending order.
    pub descending: bool,
    /// Whether to sort only the first `limit + 1` keys of the range. This is what etcd does if a
    /// request specifies no sort order.
    pub sorts_page: bool,
}

/// What a query returns for the keys in its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyProjection {
    Values,
    Keys,
    Count,
}

/// The field by which a query sorts keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOrder {
    Key,
    Version,
    /// etcd's `create_revision`.
    Created,
    /// etcd's `mod_revision`.
    Modified,
    Value,
}

impl KeyQuery {
    /// Creates a query for all keys in `range`, with their values.
    pub fn new(range: KeyRange) -> KeyQuery {
        KeyQuery {
            range,
            limit: 0,
            wanted: KeyProjection::Values,
            created: (0, 0),
            modified: (0, 0),
            by: KeyOrder::Key,
            descending: false,
            sorts_page: false,
        }
    }
}

/// The result of a [`KeyQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// The keys, in the requested order.
    pub keys: Vec<KeyValue>,
    /// The total number of keys in the range, regardless of the limit and the filters.
    pub count: u64,
    /// Whether keys were omitted because of the limit.
    pub more: bool,
}

/// The most recent change to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    pub zxid: Zxid,
    pub key: Data,
    /// The key after the change, or `None` if it was deleted.
    pub now: Option<KeyValue>,
}

/// The result of a [`KeyTxn`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyTxnReply {
    /// Whether all conditions were met.
    pub succeeded: bool,
    /// One reply for each request in the branch that ran.
    pub replies: Vec<KeyReply>,
}

/// The reply to a [`KeyRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyReply {
    Range(KeyPage),
    /// The previous value, if the key existed and the request asked for it.
    Put(Option<KeyValue>),
    Deleted {
        count: u64,
        /// The deleted keys and their values, if the request asked for them.
        former: Vec<KeyValue>,
    },
    Txn(#[serde(deserialize_with = "inner")] KeyTxnReply),
}

/// The reason why a transaction is invalid, regardless of the state of the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyTxnError {
    /// A request has an empty key (etcd's `key is not provided`).
    NoKey,
    /// The transaction has too many requests or is nested too deeply (etcd's
    /// `too many operations in txn request`).
    TooManyRequests,
    /// A key is put twice, or is both put and deleted (etcd's
    /// `duplicate key given in txn request`).
    DuplicateKey,
    /// A key is too long to be stored as a path. Contains the error message.
    Path(String),
    /// A value is too large (etcd's `request is too large`).
    TooLarge,
}

impl KeyTxn {
    /// Creates a transaction that runs a single request. Its result contains exactly one reply.
    pub fn from_request(request: KeyRequest) -> KeyTxn {
        KeyTxn { then: vec![request], ..KeyTxn::default() }
    }

    /// Validates everything that does not depend on the state of the tree. Protocols call this
    /// before they propose the transaction.
    pub fn check(&self) -> Result<(), KeyTxnError> {
        let mut total_budget = KEY_REQUESTS_TOTAL_MAX;
        self.check_size(KEY_REQUESTS_MAX, 0, &mut total_budget)?;

        for requests in [&self.then, &self.otherwise] {
            // A single put has nothing to conflict with.
            if !matches!(requests[..], [] | [KeyRequest::Put { .. }]) {
                WriteSet::from_requests(requests)?;
            }
        }
        Ok(())
    }

    /// Checks the size limits and validates each request.
    ///
    /// Each list may have up to `budget` entries, and nested transactions get what the longest list
    /// leaves over. `total_budget` is shared by all lists at all nesting levels.
    fn check_size(
        &self,
        budget: usize,
        level: usize,
        total_budget: &mut usize,
    ) -> Result<(), KeyTxnError> {
        let sizes = [self.conditions.len(), self.then.len(), self.otherwise.len()];
        let longest = *sizes.iter().max().unwrap_or(&0);
        let total: usize = sizes.iter().sum();
        if longest > budget || level > KEY_TXN_LEVELS_MAX || total > *total_budget {
            return Err(KeyTxnError::TooManyRequests);
        }
        *total_budget -= total;

        let require_key =
            |key: &Data| if key.is_empty() { Err(KeyTxnError::NoKey) } else { Ok(()) };
        for condition in &self.conditions {
            require_key(&condition.range.key)?;
        }

        for request in self.then.iter().chain(&self.otherwise) {
            match request {
                KeyRequest::Range(query) => require_key(&query.range.key)?,
                KeyRequest::Delete { range, .. } => require_key(&range.key)?,
                KeyRequest::Txn(txn) => {
                    txn.check_size(budget - longest, level + 1, total_budget)?
                }
                KeyRequest::Put { key, value, .. } => {
                    require_key(key)?;
                    ZnodePath::from_key(key).map_err(|err| KeyTxnError::Path(err.reason))?;
                    if value.as_ref().is_some_and(|value| value.len() > DATA_BYTES_MAX) {
                        return Err(KeyTxnError::TooLarge);
                    }
                }
            }
        }

        Ok(())
    }

    /// Returns whether the transaction is read-only. A read-only transaction needs no log entry and
    /// is served by [`Tree::read_keys`](crate::tree::Tree::read_keys).
    pub fn is_read(&self) -> bool {
        !self.has_request(|request| !matches!(request, KeyRequest::Range(_)))
    }

    /// Returns whether a condition or a range request, in either branch, covers `key`.
    pub fn reads(&self, key: &[u8]) -> bool {
        self.conditions.iter().any(|condition| condition.range.contains(key))
            || self.then.iter().chain(&self.otherwise).any(|request| match request {
                KeyRequest::Range(query) => query.range.contains(key),
                KeyRequest::Txn(inner) => inner.reads(key),
                KeyRequest::Put { .. } | KeyRequest::Delete { .. } => false,
            })
    }

    /// Returns whether any request, including those in nested transactions, satisfies `predicate`.
    pub fn has_request(&self, predicate: fn(&KeyRequest) -> bool) -> bool {
        self.then.iter().chain(&self.otherwise).any(|request| match request {
            KeyRequest::Txn(inner) => inner.has_request(predicate),
            request => predicate(request),
        })
    }
}

/// The keys that a list of requests may change.
#[derive(Default)]
struct WriteSet<'a> {
    put: HashSet<&'a [u8]>,
    deleted: Vec<&'a KeyRange>,
}

impl<'a> WriteSet<'a> {
    /// Collects the keys that `requests` may change. Fails with `DuplicateKey` if two requests
    /// conflict.
    ///
    /// As in etcd, the order of nested transactions matters: a later one may delete a key that an
    /// earlier one has put.
    fn from_requests(requests: &'a [KeyRequest]) -> Result<WriteSet<'a>, KeyTxnError> {
        let mut writes = WriteSet::default();

        for request in requests {
            // etcd ignores unbounded ranges in this check, so clients can delete all keys and put
            // new ones in one transaction.
            if let KeyRequest::Delete { range, .. } = request
                && range.end[..] != [0]
            {
                writes.deleted.push(range);
            }
        }

        for request in requests {
            if let KeyRequest::Txn(txn) = request {
                let then = WriteSet::from_requests(&txn.then)?;
                let otherwise = WriteSet::from_requests(&txn.otherwise)?;
                // Only one branch runs, so both may put the same key.
                writes.add(&then.put | &otherwise.put)?;
                writes.deleted.extend(then.deleted.into_iter().chain(otherwise.deleted));
            }
        }

        for request in requests {
            if let KeyRequest::Put { key, .. } = request {
                writes.add(HashSet::from([&key[..]]))?;
            }
        }

        Ok(writes)
    }

    /// Adds the keys in `put`. Fails with `DuplicateKey` if one of them is already put or deleted.
    fn add(&mut self, put: HashSet<&'a [u8]>) -> Result<(), KeyTxnError> {
        let conflicts = |key: &&[u8]| {
            self.put.contains(key) || self.deleted.iter().any(|range| range.contains(key))
        };
        if put.iter().any(conflicts) {
            return Err(KeyTxnError::DuplicateKey);
        }

        self.put.extend(put);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    fn put(key: &str) -> KeyRequest {
        let key = Data::new(key.as_bytes());
        let value = Some(Data::new(b""));
        KeyRequest::Put { key, value, lease: Some(SessionId::NONE), wants_former: false }
    }

    fn delete(key: &str, end: &str) -> KeyRequest {
        let [key, end] = [key, end].map(|text| Data::new(text.as_bytes()));
        KeyRequest::Delete { range: KeyRange { key, end }, wants_former: false }
    }

    fn txn<const N: usize, const M: usize>(
        then: [KeyRequest; N],
        otherwise: [KeyRequest; M],
    ) -> KeyTxn {
        KeyTxn { then: then.into(), otherwise: otherwise.into(), ..KeyTxn::default() }
    }

    #[test]
    fn conflicting_writes_are_rejected_unless_in_exclusive_branches() {
        let inner = |then, otherwise| KeyRequest::Txn(txn([then], [otherwise]));
        for good in [
            txn([put("a"), put("b")], [put("a")]),
            txn([delete("a", ""), delete("a", "c")], []),
            txn([put("a"), delete("b", "c")], []),
            txn([delete("a", "\0"), put("b")], []),
            txn([inner(put("a"), put("a")), put("b")], []),
            txn([inner(put("a"), put("a")), inner(delete("a", ""), put("b"))], []),
        ] {
            assert_eq!(good.check(), Ok(()), "{good:?}");
        }

        for bad in [
            txn([put("a"), put("a")], []),
            txn([], [put("a"), delete("a", "")]),
            txn([delete("a", "c"), put("b")], []),
            txn([put("a"), inner(put("b"), put("a"))], []),
            txn([inner(put("a"), put("b")), inner(put("c"), put("b"))], []),
            txn([inner(delete("a", ""), put("b")), inner(put("c"), put("a"))], []),
        ] {
            assert_eq!(bad.check(), Err(KeyTxnError::DuplicateKey), "{bad:?}");
        }

        assert_eq!(txn([put("")], []).check(), Err(KeyTxnError::NoKey));
    }

    #[test]
    fn request_count_and_nesting_depth_are_limited() {
        let puts = |count: usize| (0..count).map(|n| put(&n.to_string())).collect();
        let with = |then| KeyTxn { then, ..KeyTxn::default() };
        assert_eq!(with(puts(KEY_REQUESTS_MAX)).check(), Ok(()));
        assert_eq!(with(puts(KEY_REQUESTS_MAX + 1)).check(), Err(KeyTxnError::TooManyRequests));

        let full = KeyRequest::Txn(with(puts(KEY_REQUESTS_MAX)));
        assert_eq!(txn([full], []).check(), Err(KeyTxnError::TooManyRequests));

        let mut nested = KeyTxn::from_request(put("a"));
        for _ in 0..KEY_TXN_LEVELS_MAX {
            nested = KeyTxn::from_request(KeyRequest::Txn(nested));
        }
        let round_trip = |txn: &KeyTxn| decode::<KeyTxn>(&encode(txn), 10_000);
        assert_eq!((nested.check(), round_trip(&nested)), (Ok(()), Ok(nested.clone())));

        let deeper = KeyTxn::from_request(KeyRequest::Txn(nested.clone()));
        assert_eq!(deeper.check(), Err(KeyTxnError::TooManyRequests));
        assert!(round_trip(&deeper).unwrap_err().to_string().contains("nested too deeply"));
        assert_eq!(round_trip(&nested), Ok(nested), "it decodes again after a refusal");
    }
}
