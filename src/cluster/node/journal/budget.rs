//! Keeps high-volume writers, such as Kubernetes and Patroni, from flooding the audit log.
//!
//! Each client has a budget of lines in each top-level folder, and earns a line back for every full
//! minute in which it writes nothing there. A person or a deployment script pauses, so its budget
//! recovers. A program that renews a lock every few seconds never does, and gets one summary line
//! per hour instead.
//!
//! Budgets are per folder because clients without credentials can only be told apart by their
//! addresses, and an operator may work on the same machine as a busy program.

use std::collections::BTreeMap;

use roost_core::limits::{AUDIT_EDITS_BURST_MAX, AUDIT_WRITERS_MAX};
use roost_core::types::{AclId, ZnodePath, hash};

/// The pause that earns a writer one line, in milliseconds.
const REFILL_PAUSE_MS: u64 = 60_000;
/// The interval between the summary lines of a writer that has no budget left, in milliseconds.
const SUMMARY_INTERVAL_MS: u64 = 3_600_000;

/// The paths that only select a protocol, and so are too coarse to be a folder. `^` stands for the
/// leading slash of an etcd key.
const PREFIXES: [&str; 4] = ["/etcd", "/^", "/consul/kv", "/nacos"];

/// The budgets of the clients that have written recently.
#[derive(Default)]
pub(super) struct Budgets {
    /// Keyed by a hash of the client's identities and the folder.
    writers: BTreeMap<u64, Budget>,
}

struct Budget {
    lines_left: usize,
    last_write_ms: u64,
    /// When the last summary line was written, or `None` if the budget has never run out.
    last_summary_ms: Option<u64>,
    /// The number of changes that no line has accounted for yet.
    unlogged: u64,
}

/// What to write to the audit log for one transaction.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Allowance {
    /// How many of the transaction's lines may be written.
    pub(super) lines: usize,
    /// If a summary line is due, the number of changes that it stands for.
    pub(super) summary: Option<u64>,
}

impl Budgets {
    /// Charges a client for `wanted` lines about changes in `folder`.
    pub(super) fn charge(
        &mut self,
        authority: &[AclId],
        folder: &str,
        wanted: usize,
        now_ms: u64,
    ) -> Allowance {
        let key = hash(&(authority, folder));
        if self.writers.len() >= AUDIT_WRITERS_MAX && !self.writers.contains_key(&key) {
            self.forget_idle_half();
        }

        let budget = self.writers.entry(key).or_insert(Budget {
            lines_left: AUDIT_EDITS_BURST_MAX,
            last_write_ms: now_ms,
            last_summary_ms: None,
            unlogged: 0,
        });
        budget.charge(wanted, now_ms)
    }

    /// Forgets the half of the writers that have been idle for longest.
    fn forget_idle_half(&mut self) {
        let mut times: Vec<u64> =
            self.writers.values().map(|budget| budget.last_write_ms).collect();
        let middle = times.len() / 2;
        let (_, &mut median_ms, _) = times.select_nth_unstable(middle);
        self.writers.retain(|_, budget| budget.last_write_ms > median_ms);
    }
}

impl Budget {
    fn charge(&mut self, wanted: usize, now_ms: u64) -> Allowance {
        let earned = now_ms.saturating_sub(self.last_write_ms) / REFILL_PAUSE_MS;
        self.lines_left =
            self.lines_left.saturating_add(earned as usize).min(AUDIT_EDITS_BURST_MAX);
        self.last_write_ms = now_ms;

        let lines = wanted.min(self.lines_left);
        self.lines_left -= lines;
        self.unlogged += (wanted - lines) as u64;

        // The first summary is written at once, so that the log shows where the gap begins.
        let is_due = |last_ms: u64| now_ms.saturating_sub(last_ms) >= SUMMARY_INTERVAL_MS;
        if self.unlogged == 0 || !self.last_summary_ms.is_none_or(is_due) {
            return Allowance { lines, summary: None };
        }

        self.last_summary_ms = Some(now_ms);
        Allowance { lines, summary: Some(std::mem::take(&mut self.unlogged)) }
    }
}

/// Returns the top-level folder that contains `path`, such as `/config`, `/etcd/^/registry` or
/// `/consul/kv/vault`.
pub(super) fn top_level_folder(path: &ZnodePath) -> &str {
    let parent = path.parent_str().unwrap_or("/");

    let mut rest = strip_folder(parent, "/ns").map_or(parent, skip_name);
    for prefix in PREFIXES {
        rest = strip_folder(rest, prefix).unwrap_or(rest);
    }

    // The folder ends with the first name that follows the namespace and the prefixes.
    &parent[..parent.len() - skip_name(rest).len()]
}

/// Returns the part of `path` below `folder`, with its leading slash.
fn strip_folder<'a>(path: &'a str, folder: &str) -> Option<&'a str> {
    path.strip_prefix(folder).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns what follows the first name in `path`: `/b/c` for `/a/b/c`.
fn skip_name(path: &str) -> &str {
    let name_len = path.bytes().skip(1).position(|byte| byte == b'/');
    name_len.map_or("", |len| &path[1 + len..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::path;

    #[test]
    fn folder_is_the_first_name_after_the_prefix_of_a_protocol() {
        for (znode, folder) in [
            ("/flag", "/"),
            ("/ns/dev", "/ns"),
            ("/ns/dev/flag", "/ns/dev"),
            ("/etcdctl/a/b", "/etcdctl"),
            ("/consul/sessions/a", "/consul"),
            ("/consul/kv/=a", "/consul/kv"),
            ("/config/db/url", "/config"),
            ("/etcd/=key", "/etcd"),
            ("/etcd/config/app/=db", "/etcd/config"),
            ("/etcd/^/registry/leases/=a", "/etcd/^/registry"),
            ("/consul/kv/vault/core/=lock", "/consul/kv/vault"),
            ("/ns/dev/nacos/GROUP/app.yaml/details", "/ns/dev/nacos/GROUP"),
        ] {
            assert_eq!(top_level_folder(&path(znode)), folder);
        }
    }

    #[test]
    fn constant_writer_gets_one_summary_per_hour_that_accounts_for_every_change() {
        let mut budgets = Budgets::default();
        let (mut lines, mut summaries) = (0, Vec::new());
        for second in 0..=AUDIT_EDITS_BURST_MAX as u64 + 2 * 3_600 {
            let allowance = budgets.charge(&[], "/registry", 1, second * 1_000);
            lines += allowance.lines;
            summaries.extend(allowance.summary);
        }
        assert_eq!((lines, summaries), (AUDIT_EDITS_BURST_MAX, vec![1, 3_600, 3_600]));
    }

    #[test]
    fn budget_recovers_during_a_pause() {
        let mut budgets = Budgets::default();
        assert_eq!(budgets.charge(&[], "/config", 500, 0).lines, AUDIT_EDITS_BURST_MAX);
        assert_eq!(budgets.charge(&[], "/config", 500, 3 * REFILL_PAUSE_MS).lines, 3);
    }

    #[test]
    fn many_occasional_writers_do_not_reset_the_budget_of_a_busy_one() {
        let mut budgets = Budgets::default();
        budgets.charge(&[], "/registry", AUDIT_EDITS_BURST_MAX, 0);
        for n in 1..2 * AUDIT_WRITERS_MAX as u64 {
            budgets.charge(&[], &n.to_string(), 1, n);
            assert_eq!(budgets.charge(&[], "/registry", 1, n).lines, 0);
        }
        assert!(budgets.writers.len() <= AUDIT_WRITERS_MAX);
    }
}
