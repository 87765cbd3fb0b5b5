//! Counts what each client has cost this node in the last ten seconds.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use roost_core::identity::{ClientId, ClientNetwork, client_address, client_user};
use roost_core::limits::{USAGE_CLIENTS_MAX, USAGE_PATH_CHARS_MAX, USAGE_PATHS_MAX};
use roost_core::types::{AclId, KeyRequest, Op};

use crate::node::NodeMonitoring;

/// The number of seconds that are kept, including the current one.
pub(crate) const PERIOD_S: u64 = 10;
/// Threads count in separate tables, so that they rarely wait for each other.
const SHARDS: usize = 8;
/// One in this many records has its path counted. It is prime, so that a client that alternates
/// between a few requests shows all of them.
const SAMPLE_RATIO: u64 = 17;

static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD: usize = NEXT_SHARD.fetch_add(1, Relaxed) % SHARDS;
}

/// The address of a client, and its user if it has one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UsageKey {
    pub(crate) network: ClientNetwork,
    pub(crate) user: Option<Arc<str>>,
}

impl UsageKey {
    pub(crate) fn client_id(&self) -> ClientId {
        self.user.clone().map_or(ClientId::Address(self.network), ClientId::User)
    }
}

/// What some requests of one client have cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ClientUsage {
    /// The number of requests.
    pub requests: u64,
    /// The CPU time that they took, in microseconds.
    pub work_us: u64,
    /// The size of the requests and responses.
    pub bytes: u64,
    /// How much they can add to the state, in bytes.
    pub stored_bytes: u64,
    /// How often the client had to wait because it had used up its share.
    pub waits: u64,
}

impl ClientUsage {
    pub(super) fn add(&mut self, other: ClientUsage) {
        self.requests += other.requests;
        self.work_us += other.work_us;
        self.bytes += other.bytes;
        self.stored_bytes += other.stored_bytes;
        self.waits += other.waits;
    }
}

/// The usage of one client, with how often each of its frequent paths was sampled.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct UsageTotals {
    pub(crate) usage: ClientUsage,
    paths: Vec<(String, u64)>,
    #[serde(skip)]
    records: u64,
}

impl UsageTotals {
    /// Counts `path` with the Space-Saving algorithm: a new path takes over the lowest counter.
    fn count_path(&mut self, path: &str, count: u64) {
        if let Some((_, total)) = self.paths.iter_mut().find(|(known, _)| known == path) {
            *total += count;
        } else if self.paths.len() < USAGE_PATHS_MAX {
            self.paths.push((path.to_owned(), count));
        } else if let Some(rarest) = self.paths.iter_mut().min_by_key(|(_, total)| *total) {
            *rarest = (path.to_owned(), rarest.1 + count);
        }
    }

    pub(crate) fn merge(&mut self, other: &UsageTotals) {
        self.usage.add(other.usage);
        for (path, count) in &other.paths {
            self.count_path(path, *count);
        }
    }

    /// Returns the paths, most frequent first.
    pub(crate) fn into_paths(mut self) -> Vec<String> {
        self.paths.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        self.paths.into_iter().map(|(path, _)| path).collect()
    }
}

type TotalsByClient = BTreeMap<UsageKey, UsageTotals>;

/// For each shard, the totals of the latest seconds, oldest first.
#[derive(Default)]
pub(crate) struct UsageTable([Mutex<VecDeque<(u64, TotalsByClient)>>; SHARDS]);

impl UsageTable {
    fn record(
        &self,
        now_s: u64,
        key: UsageKey,
        usage: ClientUsage,
        path: impl FnOnce() -> Option<String>,
    ) {
        let mut seconds = self.0[SHARD.with(|shard| *shard)].lock();
        if seconds.back().is_none_or(|(second, _)| *second < now_s) {
            seconds.retain(|(second, _)| second + PERIOD_S > now_s);
            seconds.push_back((now_s, BTreeMap::new()));
        }
        let Some((_, clients)) = seconds.back_mut() else { return };

        // Forget the lighter half of a full table.
        if clients.len() >= USAGE_CLIENTS_MAX {
            let mut work: Vec<u64> = clients.values().map(|totals| totals.usage.work_us).collect();
            let median_us = *work.select_nth_unstable(USAGE_CLIENTS_MAX / 2).1;
            clients.retain(|_, totals| totals.usage.work_us > median_us);
        }

        let totals = clients.entry(key).or_default();
        totals.usage.add(usage);
        if totals.records.is_multiple_of(SAMPLE_RATIO) {
            let Some(path) = path() else { return };
            let end =
                path.char_indices().nth(USAGE_PATH_CHARS_MAX).map_or(path.len(), |(at, _)| at);
            totals.count_path(&path[..end], 1);
        }
        totals.records += 1;
    }

    /// Returns each client's totals for the period that ends with the second `now_s`.
    pub(crate) fn totals(&self, now_s: u64) -> TotalsByClient {
        let mut all = TotalsByClient::new();
        for shard in &self.0 {
            let seconds = shard.lock();
            let recent = seconds.iter().filter(|(second, _)| second + PERIOD_S > now_s);
            for (key, totals) in recent.flat_map(|(_, clients)| clients) {
                all.entry(key.clone()).or_default().merge(totals);
            }
        }
        all
    }
}

/// Describes a write by the path that it changes. A new znode shows as its parent, because its name
/// is usually unique.
pub(crate) fn describe_write(op: &Op) -> Option<String> {
    match op.parts().last()? {
        Op::Create { parent, .. } => Some(format!("create in {parent}")),
        Op::Delete { path, .. } | Op::DeleteOwn { path } => {
            Some(format!("delete in {}", path.parent_str()?))
        }
        Op::SetData { path, .. } | Op::SetOwn { path, .. } => Some(format!("set {path}")),
        Op::Keys(txn) => txn.then.iter().find_map(|request| match request {
            KeyRequest::Put { key, .. } => Some(format!("put {}", String::from_utf8_lossy(key))),
            _ => None,
        }),
        op => op.opens_session().then(|| "open a session".to_owned()),
    }
}

impl NodeMonitoring<'_> {
    /// Adds `usage` to the client with `authority`. `path` describes one of the requests, and is
    /// only called for a sample. roost's own work is not counted.
    pub fn record_usage(
        self,
        authority: &[AclId],
        usage: ClientUsage,
        path: impl FnOnce() -> Option<String>,
    ) {
        let address = client_address(authority);
        if !address.is_empty() {
            let network = ClientNetwork::parse_lossy(address);
            let key = UsageKey { network, user: client_user(authority).map(Arc::from) };
            self.record_usage_of(key, usage, path);
        }
    }

    /// Like [`Self::record_usage`], for a client at `address` that cannot authenticate.
    pub fn record_anonymous_usage(
        self,
        address: IpAddr,
        usage: ClientUsage,
        path: impl FnOnce() -> Option<String>,
    ) {
        let key = UsageKey { network: ClientNetwork::from_ip(address), user: None };
        self.record_usage_of(key, usage, path);
    }

    pub(super) fn record_usage_of(
        self,
        key: UsageKey,
        usage: ClientUsage,
        path: impl FnOnce() -> Option<String>,
    ) {
        if usage.work_us > 0 {
            self.node.inner.fairness.turns.charge(&key.client_id(), usage.work_us);
        }
        self.node.inner.fairness.usage.record(self.node.now_ms() / 1_000, key, usage, path);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_heavy_client_and_its_path_are_found_among_thousands_and_then_forgotten() {
        let table = UsageTable::default();
        let key = |number: u32| UsageKey {
            network: ClientNetwork::from_ip(Ipv4Addr::from_bits(number).into()),
            user: None,
        };
        let usage = ClientUsage { requests: 1, work_us: 10, ..ClientUsage::default() };

        for number in 1..=20_000 {
            let now_s = u64::from(number - 1) / 1_000;
            let path = if number % 2 == 0 { "/hot".to_owned() } else { format!("/{number}") };
            table.record(now_s, key(0), usage, || Some(path));
            table.record(now_s, key(number), usage, || None);
        }

        let mut totals = table.totals(19);
        assert!(totals.len() <= USAGE_CLIENTS_MAX * PERIOD_S as usize);
        let heavy = totals.remove(&key(0)).unwrap();
        assert_eq!(heavy.usage.requests, 10_000);
        assert_eq!(heavy.into_paths()[0], "/hot");
        assert!(table.totals(19 + PERIOD_S).is_empty());
    }
}
