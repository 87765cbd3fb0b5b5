use std::num::Wrapping;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Tree;
use super::store::digest::RecordHash;
use crate::codec;
use crate::limits::{IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_KEY_BYTES_MAX, IDEMPOTENCY_RESULTS_MAX};
use crate::types::{Failure, Feature, Reply, SessionId, Zxid};

/// Separates a client's idempotency key from the fingerprint of its request. Clients cannot send
/// this character.
pub const FINGERPRINT_SEPARATOR: char = '\u{2}';

/// Starts the part of a key that carries a response. Clients cannot send this character either.
const RESPONSE_SEPARATOR: char = '\u{3}';

/// Returns a suffix for an idempotency key. If the transaction succeeds, `response` becomes the
/// [`stored_response`] of `request`. Needs [`Feature::Guards`].
///
/// The suffix is stored, hashed and evicted with its key, but ignored when keys are compared.
pub fn response_suffix(request: u64, response: &str) -> String {
    format!("{RESPONSE_SEPARATOR}{request} {response}")
}

/// Splits an idempotency key before its [`response_suffix`], which may be empty.
pub fn split_response_suffix(key: &str) -> (&str, &str) {
    key.split_at(key.find(RESPONSE_SEPARATOR).unwrap_or(key.len()))
}

/// Returns the first response that was stored for `request`, and the zxid of its transaction.
pub fn stored_response(tree: &Tree, request: u64) -> Option<(Zxid, &str)> {
    let all = (request, Zxid(0))..=(request, Zxid(u64::MAX));
    let (_, zxid) = tree.results.responses.range(all).next()?;
    let (_, response) = tree.results.by_zxid.get(zxid)?.response()?;
    Some((*zxid, response))
}

#[cfg(any(test, feature = "testing"))]
thread_local! {
    static RESULTS_MAX: std::cell::Cell<usize> =
        const { std::cell::Cell::new(IDEMPOTENCY_RESULTS_MAX) };
}

/// Makes every tree on this thread keep only `count` results, so that a test can overflow them.
#[cfg(any(test, feature = "testing"))]
pub fn limit_stored_results(count: usize) {
    RESULTS_MAX.set(count);
}

fn results_max() -> usize {
    #[cfg(any(test, feature = "testing"))]
    return RESULTS_MAX.get();
    #[cfg(not(any(test, feature = "testing")))]
    IDEMPOTENCY_RESULTS_MAX
}

/// How far the tree has forgotten the results of idempotency keys. It has all later ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultHorizon {
    /// The zxid of the newest evicted result.
    pub zxid: Zxid,
    /// A cluster time by which every evicted result had been stored.
    pub cluster_ms: u64,
}

impl ResultHorizon {
    /// Returns the horizon of `tree`, which advances only with [`Feature::Guards`].
    pub fn from_tree(tree: &Tree) -> ResultHorizon {
        tree.results.horizon
    }
}

/// The stored result for an idempotency key.
#[derive(Clone)]
pub(super) struct StoredResult {
    pub(super) session: SessionId,
    pub(super) key: Arc<str>,
    pub(super) result: Arc<Result<Reply, Failure>>,
    /// When the result was stored, or 0 if that was before [`Feature::Guards`].
    pub(super) cluster_ms: u64,
    hash: RecordHash,
    bytes: u64,
}

impl StoredResult {
    /// Returns the key under which the result is looked up.
    fn lookup_key(&self) -> (SessionId, Arc<str>) {
        match split_response_suffix(&self.key) {
            (_, "") => (self.session, Arc::clone(&self.key)),
            (key, _) => (self.session, Arc::from(key)),
        }
    }

    /// Returns the request's ID and its response, if the transaction has stored one.
    fn response(&self) -> Option<(u64, &str)> {
        let (_, suffix) = self.key.split_once(RESPONSE_SEPARATOR)?;
        let (request, response) = suffix.split_once(' ')?;
        let request = request.parse().ok()?;
        (*self.result).as_ref().is_ok_and(Reply::met_conditions).then_some((request, response))
    }

    /// Recomputes the record's hash, ignoring the cached one.
    pub(super) fn recomputed_hash(&self, zxid: Zxid) -> RecordHash {
        let encoded = codec::encode(&(zxid, self.session, &*self.key, &*self.result));
        hash_result(&encoded, self.cluster_ms)
    }
}

/// The default seed is 0, so a result without a time keeps the hash that earlier versions compute.
fn hash_result(encoded: &[u8], cluster_ms: u64) -> RecordHash {
    Wrapping(xxh3_64_with_seed(encoded, cluster_ms))
}

/// The most recent results for idempotency keys. They outlive their session, because the client may
/// retry a request after the session has ended.
#[derive(Clone, Default)]
pub(super) struct Results {
    /// The results, oldest first.
    by_zxid: OrdMap<Zxid, StoredResult>,
    by_key: OrdMap<(SessionId, Arc<str>), Zxid>,
    /// The results that have a response, by the ID of their request.
    responses: OrdSet<(u64, Zxid)>,

    /// The total encoded size of the results.
    bytes: u64,
    horizon: ResultHorizon,
    /// The sum of the hashes of the results.
    rolling_hash: RecordHash,
}

impl Results {
    /// Returns the zxid and result of the transaction that first used `key` in `session`.
    pub(super) fn get(
        &self,
        session: SessionId,
        key: &str,
    ) -> Option<(Zxid, &Result<Reply, Failure>)> {
        let (key, _) = split_response_suffix(key);
        let zxid = *self.by_key.get(&(session, Arc::from(key)))?;
        self.by_zxid.get(&zxid).map(|stored| (zxid, &*stored.result))
    }

    /// Like `get`, for the first of the session's keys that starts with `prefix`.
    pub(super) fn get_by_prefix(
        &self,
        session: SessionId,
        prefix: &str,
    ) -> Option<(Zxid, &Result<Reply, Failure>)> {
        let start = (session, Arc::from(prefix));
        let ((key_session, key), _) = self.by_key.range(start..).next()?;
        if *key_session != session || !key.starts_with(prefix) {
            return None;
        }
        self.get(session, key)
    }

    /// Stores the result of a transaction and evicts the oldest results if a limit is exceeded.
    ///
    /// `cluster_ms` is `None` before [`Feature::Guards`]. The horizon then stays where it is.
    pub(super) fn insert(
        &mut self,
        zxid: Zxid,
        cluster_ms: Option<u64>,
        session: SessionId,
        key: &str,
        result: &Result<Reply, Failure>,
    ) {
        debug_assert!(
            self.last_zxid().is_none_or(|last| last < zxid),
            "results must be stored in zxid order"
        );

        let encoded = codec::encode(&(zxid, session, key, result));
        let stored = StoredResult {
            session,
            key: Arc::from(key),
            result: Arc::new(result.clone()),
            cluster_ms: cluster_ms.unwrap_or(0),
            hash: hash_result(&encoded, cluster_ms.unwrap_or(0)),
            bytes: encoded.len() as u64,
        };
        self.rolling_hash += stored.hash;
        self.bytes += stored.bytes;
        self.by_key.insert(stored.lookup_key(), zxid);
        if let Some((request, _)) = stored.response() {
            self.responses.insert((request, zxid));
        }
        self.by_zxid.insert(zxid, stored);

        while self.by_zxid.len() > results_max() || self.bytes > IDEMPOTENCY_BYTES_MAX as u64 {
            let Some(&(oldest, _)) = self.by_zxid.get_min() else { break };
            if let Some(evicted) = self.by_zxid.remove(&oldest) {
                self.rolling_hash -= evicted.hash;
                self.bytes -= evicted.bytes;
                self.by_key.remove(&evicted.lookup_key());
                if let Some((request, _)) = evicted.response() {
                    self.responses.remove(&(request, oldest));
                }

                if cluster_ms.is_some() {
                    let cluster_ms = self.horizon.cluster_ms.max(evicted.cluster_ms);
                    self.horizon = ResultHorizon { zxid: oldest, cluster_ms };
                }
            }
        }

        debug_assert_eq!(
            self.by_key.len(),
            self.by_zxid.len(),
            "each key must have exactly one result"
        );
    }

    /// Iterates over the results after `zxid`, oldest first.
    pub(super) fn iter_after(&self, zxid: Zxid) -> impl Iterator<Item = (&Zxid, &StoredResult)> {
        self.by_zxid.range((Bound::Excluded(zxid), Bound::Unbounded))
    }

    pub(super) fn last_zxid(&self) -> Option<Zxid> {
        self.by_zxid.get_max().map(|(zxid, _)| *zxid)
    }

    pub(super) fn len(&self) -> usize {
        self.by_zxid.len()
    }

    /// Returns the total encoded size of the results.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn horizon(&self) -> ResultHorizon {
        self.horizon
    }

    /// Sets the horizon to the one in a snapshot.
    pub(super) fn load_horizon(&mut self, horizon: ResultHorizon) {
        self.horizon = horizon;
    }

    pub(super) fn rolling_hash(&self) -> RecordHash {
        self.rolling_hash
    }
}

impl Tree {
    /// Dates the results that were stored before [`Feature::Guards`], once it becomes active.
    pub(super) fn start_result_horizon(&mut self) {
        let newest = self.results.by_zxid.get_max();
        if self.has(Feature::Guards) && newest.is_some_and(|(_, stored)| stored.cluster_ms == 0) {
            self.results.horizon.cluster_ms = self.cluster_ms();
        }
    }

    /// Returns the zxid and result of an earlier transaction for the same client request.
    ///
    /// Nodes learn at different times that [`Feature::KeysWithPrints`] is active. A request and its
    /// retry can therefore use the same key once with a fingerprint and once without.
    pub(super) fn first_result(
        &self,
        session: SessionId,
        key: &str,
    ) -> Option<(Zxid, &Result<Reply, Failure>)> {
        let (key, _) = split_response_suffix(key);
        let exact = self.results.get(session, key);
        if exact.is_some() || !self.has(Feature::KeysWithPrints) {
            return exact;
        }

        match key.split_once(FINGERPRINT_SEPARATOR) {
            Some((plain, _)) => self.results.get(session, plain),
            None => self.results.get_by_prefix(session, &format!("{key}{FINGERPRINT_SEPARATOR}")),
        }
    }
}

/// Returns whether `key` is absent or within the length limit for idempotency keys.
pub(super) fn is_valid(key: Option<&str>) -> bool {
    key.is_none_or(|key| split_response_suffix(key).0.len() <= IDEMPOTENCY_KEY_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::{FINGERPRINT_SEPARATOR, RecordHash, Results};
    use crate::codec;
    use crate::limits::{IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_RESULTS_MAX};
    use crate::tree::Tree;
    use crate::tree::testing::create;
    use crate::types::{
        CreateMode, Outcome, Reply, SessionId, Stat, Txn, TxnTime, ZnodePath, Zxid,
    };

    #[test]
    fn a_retry_is_deduplicated_with_or_without_a_fingerprint() {
        let fingerprinted = format!("k{FINGERPRINT_SEPARATOR}0123456789abcdef");
        for (first, second) in [("k", fingerprinted.as_str()), (fingerprinted.as_str(), "k")] {
            let mut tree = Tree::new().with_all_features();
            let mut submit = |key: &str| {
                let txn = Txn {
                    origin: Default::default(),
                    session: SessionId::NONE,
                    owner: None,
                    authority: Vec::new(),
                    idempotency_key: Some(key.to_owned()),
                    op: create("/job-", "", CreateMode::PersistentSequential),
                };
                match tree.apply(TxnTime::default(), &txn) {
                    Outcome::Applied(applied) => applied.result,
                    ignored => panic!("{ignored:?}"),
                }
            };

            let result = submit(first);
            assert!(result.is_ok(), "{result:?}");
            assert_eq!(submit(second), result);
            assert_ne!(submit("other"), result);
        }
    }

    fn insert(results: &mut Results, n: u64, reply: Reply) {
        results.insert(Zxid(n), Some(n), SessionId(1), &n.to_string(), &Ok(reply));
    }

    /// Returns the stored keys, and asserts that the two indexes agree.
    fn keys(results: &Results, up_to: u64) -> Vec<u64> {
        let known = (1..=up_to).filter(|n| results.get(SessionId(1), &n.to_string()).is_some());
        let known: Vec<u64> = known.collect();
        assert!(results.iter_after(Zxid(0)).map(|(zxid, _)| zxid.0).eq(known.iter().copied()));
        known
    }

    #[test]
    fn the_oldest_results_are_evicted_at_the_count_limit() {
        let mut results = Results::default();
        let count = IDEMPOTENCY_RESULTS_MAX as u64 + 3;
        assert_eq!(results.get(SessionId(1), ""), None);

        for n in 1..=count {
            insert(&mut results, n, Reply::Deleted);
        }
        assert_eq!(keys(&results, count), Vec::from_iter(4..=count));

        let has = |session, key| results.get(SessionId(session), key).is_some();
        assert!(has(1, "655") && !has(1, "655x") && !has(0, "655") && !has(2, ""));

        let hashes =
            results.iter_after(Zxid(0)).map(|(zxid, stored)| stored.recomputed_hash(*zxid));
        assert_eq!(results.rolling_hash(), hashes.sum::<RecordHash>());
    }

    #[test]
    fn the_oldest_results_are_evicted_at_the_size_limit() {
        let mut results = Results::default();
        let path = ZnodePath::parse(&format!("/{}", "x".repeat(4000))).unwrap();
        let created = Reply::Created { path, stat: Stat::default() };
        let bytes = codec::encode(&created).len();
        let large_reply =
            |n| Reply::Multi(vec![created.clone(); IDEMPOTENCY_BYTES_MAX / n / bytes + 1]);

        for n in 1..=4 {
            insert(&mut results, n, large_reply(3));
        }
        // Each result takes more than a third of the space, so only two fit.
        assert_eq!(keys(&results, 4), [3, 4]);

        insert(&mut results, 5, large_reply(1));
        assert!(keys(&results, 5).is_empty());
        assert_eq!((results.bytes, results.len()), (0, 0));
        assert_eq!(results.horizon.zxid, Zxid(5));
    }
}
