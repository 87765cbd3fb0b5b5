//! Quotas, compatible with zkCli's `setquota`, `listquota` and `delquota`.
//!
//! The znode `/zookeeper/quota<path>/zookeeper_limits` holds the limits for the subtree at
//! `<path>`. If it has a sibling called `zookeeper_stats`, that znode always shows the current
//! usage.
//!
//! Hard limits are enforced unless the data of `/zookeeper/quota` is `enforceQuota=false`, so this
//! setting is replicated too.
//!
//! Differences from ZooKeeper:
//!
//! - Hard limits are enforced by default. ZooKeeper needs `enforceQuota=true` on each server.
//! - Nested quotas all apply, and each one counts its whole subtree.
//! - A change that shrinks a znode is never rejected.
//! - Limits that cannot be parsed are ignored.
//! - Znodes that are imported from another site do not count.
//!
//! As in ZooKeeper, `/` and `/zookeeper` cannot have a quota, and updating the stats neither
//! increments a version nor emits an event.

use imbl::OrdMap;

use crate::tree::{Tree, Znode};
use crate::types::{Code, Data, Feature, ZnodePath};

/// The znode under which quotas are stored.
const ROOT: &str = "/zookeeper/quota";
/// Enforcement is disabled if `ROOT` contains exactly this data.
const NOT_ENFORCED: &[u8] = b"enforceQuota=false";
/// The path suffix of the znode that holds the limits.
const LIMITS: &str = "/zookeeper_limits";
/// The path suffix of the znode that shows the usage.
const STATS: &str = "/zookeeper_stats";

/// The limits for a subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaLimits {
    /// The soft limit on the number of znodes. Exceeding it logs a warning.
    pub znodes: Option<u64>,
    /// The soft limit on the size of the data. Exceeding it logs a warning.
    pub bytes: Option<u64>,
    /// The hard limit on the number of znodes.
    pub znodes_hard: Option<u64>,
    /// The hard limit on the size of the data.
    pub bytes_hard: Option<u64>,
}

impl QuotaLimits {
    /// Parses `count=N,bytes=M=;byteHardLimit=N;countHardLimit=M`, the format of ZooKeeper's
    /// `StatsTrack`. A negative or missing number means no limit, and malformed data sets no limits
    /// at all.
    fn parse(data: Option<&Data>) -> QuotaLimits {
        let text = data.and_then(|data| std::str::from_utf8(data).ok());
        text.and_then(QuotaLimits::parse_text).unwrap_or_default()
    }

    fn parse_text(text: &str) -> Option<QuotaLimits> {
        let mut limits = QuotaLimits::default();
        for pair in text.split([',', ';']).filter(|pair| !pair.is_empty()) {
            // ZooKeeper writes an additional `=` after the number to hide hard limits from its
            // older versions.
            let mut parts = pair.split('=');
            let key = parts.next()?;
            let value = parts.next()?;
            let value = if value.is_empty() { -1 } else { value.parse::<i64>().ok()? };

            let limit = u64::try_from(value).ok();
            match key {
                "count" => limits.znodes = limit,
                "bytes" => limits.bytes = limit,
                "countHardLimit" => limits.znodes_hard = limit,
                "byteHardLimit" => limits.bytes_hard = limit,
                _ => {}
            }
        }

        Some(limits)
    }
}

/// A quota and its usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// The configured limits.
    pub limits: QuotaLimits,
    /// The number of znodes in the subtree, including its root.
    pub znodes: u64,
    /// The total size of their data.
    pub bytes: u64,
}

impl Quota {
    /// Returns whether the usage exceeds a soft limit.
    pub fn is_exceeded(&self) -> bool {
        let QuotaLimits { znodes, bytes, .. } = self.limits;
        znodes.is_some_and(|max| self.znodes > max) || bytes.is_some_and(|max| self.bytes > max)
    }

    /// Returns whether `znodes` more znodes and `bytes` more bytes fit within the hard limits.
    fn has_capacity(&self, znodes: u64, bytes: u64) -> bool {
        let fits = |max: Option<u64>, used: u64, more: u64| {
            more == 0 || max.is_none_or(|max| used.saturating_add(more) <= max)
        };
        let QuotaLimits { znodes_hard, bytes_hard, .. } = self.limits;
        fits(znodes_hard, self.znodes, znodes) && fits(bytes_hard, self.bytes, bytes)
    }

    fn to_data(self) -> Data {
        Data::new(format!("count={},bytes={}", self.znodes, self.bytes).as_bytes())
    }
}

/// The quotas, derived from the znodes under [`ROOT`] and the subtrees that they limit.
#[derive(Clone, Default)]
pub(in crate::tree) struct Quotas {
    by_root: OrdMap<ZnodePath, Quota>,
}

/// If `path` is a quota znode that ends with `suffix`, returns the root of the subtree that the
/// quota applies to.
fn quota_target<'a>(path: &'a str, suffix: &str) -> Option<&'a str> {
    let target = path.strip_prefix(ROOT)?.strip_suffix(suffix)?;
    (target.starts_with('/') && !is_exempt(target)).then_some(target)
}

/// Returns whether `path` is exempt from quotas.
fn is_exempt(path: &str) -> bool {
    path == "/"
        || path
            .strip_prefix("/zookeeper")
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// What a znode adds to the usage of the quotas that cover it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::tree) struct QuotaCharge {
    pub(in crate::tree) znodes: u64,
    pub(in crate::tree) bytes: usize,
}

impl Tree {
    /// Iterates over the quotas and their usage, in path order.
    pub fn quotas(&self) -> impl Iterator<Item = (&ZnodePath, &Quota)> {
        self.quotas.by_root.iter()
    }

    /// Returns the quota that is set on `path` itself, ignoring those of its ancestors.
    pub fn quota(&self, path: &ZnodePath) -> Option<&Quota> {
        self.quotas.by_root.get(path)
    }

    /// Checks that `znodes` znodes and `bytes` bytes can be added at `path`, and fails with
    /// `QuotaExceeded` otherwise. Follows ZooKeeper's `ZooKeeperServer.checkQuota`.
    pub(in crate::tree) fn check_quota(
        &self,
        path: &ZnodePath,
        znodes: u64,
        bytes: u64,
    ) -> Result<(), Code> {
        let is_disabled = || self.get(ROOT).and_then(|znode| znode.bytes()) == Some(NOT_ENFORCED);
        if self.quotas.by_root.is_empty() || is_disabled() {
            return Ok(());
        }

        for root in self.enclosing_quotas(path) {
            if self
                .quotas
                .by_root
                .get(&root)
                .is_some_and(|quota| !quota.has_capacity(znodes, bytes))
            {
                return Err(Code::QuotaExceeded);
            }
        }
        Ok(())
    }

    /// Returns the roots of all quotas whose subtree contains `path`.
    fn enclosing_quotas(&self, path: &ZnodePath) -> Vec<ZnodePath> {
        if self.quotas.by_root.is_empty() || is_exempt(path.as_str()) {
            return Vec::new();
        }
        let quotas =
            path.self_and_ancestors().filter_map(|root| self.quotas.by_root.get_key_value(root));
        quotas.map(|(root, _)| root.clone()).collect()
    }

    /// Updates the usage of all enclosing quotas after a change at `path`.
    pub(in crate::tree) fn update_quota_usage(
        &mut self,
        path: &ZnodePath,
        before: QuotaCharge,
        after: QuotaCharge,
    ) {
        if before == after {
            return;
        }

        for root in self.enclosing_quotas(path) {
            if let Some(quota) = self.quotas.by_root.get_mut(&root) {
                quota.znodes = quota.znodes + after.znodes - before.znodes;
                quota.bytes = quota.bytes + after.bytes as u64 - before.bytes as u64;
            }
            self.write_quota_stats(&root);
        }
    }

    /// Adds, updates or removes a quota after the znode at `path` changed. Does nothing unless that
    /// znode holds limits.
    pub(in crate::tree) fn on_quota_change(&mut self, path: &ZnodePath) {
        let Some(root) =
            quota_target(path.as_str(), LIMITS).and_then(|root| ZnodePath::parse(root).ok())
        else {
            return;
        };
        let Some(znode) = self.get(path.as_str()) else {
            self.quotas.by_root.remove(&root);
            return;
        };

        let limits = QuotaLimits::parse(znode.data());
        match self.quotas.by_root.get_mut(&root) {
            Some(quota) => quota.limits = limits,
            None => {
                let quota = Quota { limits, ..self.measure_usage(root.as_str()) };
                self.quotas.by_root.insert(root.clone(), quota);
                self.write_quota_stats(&root);
            }
        }
    }

    /// Measures the subtree at `root` and returns its usage as a quota without limits. Takes O(size
    /// of the subtree).
    fn measure_usage(&self, root: &str) -> Quota {
        let mut quota = Quota::default();
        for (_, znode) in self.subtree(root) {
            let QuotaCharge { znodes, bytes } = self.quota_usage(Some(znode));
            quota.znodes += znodes;
            quota.bytes += bytes as u64;
        }
        quota
    }

    /// Returns the number of znodes and bytes that quotas charge for `znode`. Failover instances
    /// are free, because they only leave once local instances have registered.
    pub(in crate::tree) fn quota_usage(&self, znode: Option<&Znode>) -> QuotaCharge {
        let charged =
            znode.filter(|znode| znode.site().is_none() || !self.has(Feature::LocalQuotas));
        charged.map(|znode| QuotaCharge { znodes: 1, bytes: znode.data_len() }).unwrap_or_default()
    }

    /// Measures all quotas again, because the feature level decides which znodes count.
    pub(in crate::tree) fn recount_quotas(&mut self) {
        for (root, before) in self.quotas.by_root.clone() {
            let quota = Quota { limits: before.limits, ..self.measure_usage(root.as_str()) };
            if quota != before {
                self.quotas.by_root.insert(root.clone(), quota);
                self.write_quota_stats(&root);
            }
        }
    }

    /// Writes the usage of the quota at `root` to its stats znode, if that exists.
    fn write_quota_stats(&mut self, root: &ZnodePath) {
        let Some(quota) = self.quotas.by_root.get(root) else { return };
        let data = quota.to_data();
        let path = format!("{ROOT}{root}{STATS}");
        self.overwrite_data(&path, data);
    }

    /// Returns the data to store when a client writes `requested` to `path`. A quota's stats znode
    /// ignores the write and keeps showing the usage.
    pub(in crate::tree) fn data_to_store(
        &self,
        path: &ZnodePath,
        requested: Option<&Data>,
    ) -> Option<Data> {
        match quota_target(path.as_str(), STATS).and_then(|root| self.quotas.by_root.get(root)) {
            Some(quota) => Some(quota.to_data()),
            None => requested.cloned(),
        }
    }

    /// Rebuilds all quotas and their usage after a snapshot was loaded. Takes O(znodes covered by a
    /// quota).
    pub(in crate::tree) fn rebuild_quotas(&mut self) {
        for path in &self.paths_below(ROOT) {
            self.on_quota_change(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Quota, QuotaLimits, quota_target};
    use crate::types::Data;

    #[test]
    fn parses_the_limits_that_zkcli_writes() {
        let parse = |text: &str| QuotaLimits::parse(Some(&Data::new(text.as_bytes())));
        let none = QuotaLimits::default();

        assert_eq!(parse("count=5,bytes=-1"), QuotaLimits { znodes: Some(5), ..none });
        let hard = "count=-1,bytes=7=;byteHardLimit=9;countHardLimit=3";
        let expected =
            QuotaLimits { znodes: None, bytes: Some(7), znodes_hard: Some(3), bytes_hard: Some(9) };
        assert_eq!(parse(hard), expected);
        assert_eq!(parse("count=0"), QuotaLimits { znodes: Some(0), ..none });

        for malformed in
            ["", "count", "count=x", "count=,bytes=", "nonsense", "count=99999999999999999999"]
        {
            assert_eq!(parse(malformed), none, "{malformed:?}");
        }
        assert_eq!(QuotaLimits::parse(None), none);
        assert_eq!(QuotaLimits::parse(Some(&Data::new(&[0xff]))), none);
    }

    #[test]
    fn quotas_apply_only_outside_the_zookeeper_subtree() {
        let target_of = |path| quota_target(path, "/zookeeper_limits");
        assert_eq!(target_of("/zookeeper/quota/a/b/zookeeper_limits"), Some("/a/b"));
        assert_eq!(target_of("/zookeeper/quota/zookeeperx/zookeeper_limits"), Some("/zookeeperx"));

        for invalid in [
            "/zookeeper/quota/zookeeper_limits",
            "/zookeeper/quota/zookeeper/zookeeper_limits",
            "/zookeeper/quota/zookeeper/quota/zookeeper_limits",
            "/zookeeper/quotas/a/zookeeper_limits",
            "/zookeeper/quota/a/zookeeper_stats",
            "/a/zookeeper_limits",
        ] {
            assert_eq!(target_of(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_hard_limit_rejects_only_growth() {
        let limits = QuotaLimits { znodes_hard: Some(2), bytes: Some(5), ..QuotaLimits::default() };
        let quota = Quota { limits, znodes: 2, bytes: 5 };
        assert!(quota.has_capacity(0, 100) && !quota.has_capacity(1, 0) && !quota.is_exceeded());
        assert!(Quota { bytes: 6, ..quota }.is_exceeded());

        let over = Quota { znodes: 9, ..quota };
        assert!(over.has_capacity(0, 1), "data can still be changed while over the limit");
    }
}
