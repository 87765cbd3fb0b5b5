//! Reports the clients that will be rejected when a password that has been replaced expires.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::{
    CheckedMember, Cluster, FactsResponse, Finding, Urgency, about, format_time_ago,
    format_time_until,
};
use crate::access::Right;
use crate::tree::Tree;

/// How long a client is reported after it has last used an old password, in ms.
const REPORTED_MS: u64 = 3_600_000;
/// How long before the password expires the notice becomes a warning, in ms.
const WARNING_MS: u64 = 3 * 86_400_000;

/// A client that has used a password since it was replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OldPasswordUse {
    /// The name of the user.
    pub user: String,
    /// The client's IP address.
    pub address: String,
    /// When the password expires, in ms on the cluster clock.
    pub until_ms: u64,
    /// The time of the last use, in ms since the Unix epoch. An open connection is in use now.
    pub last_ms: u64,
}

/// Returns the latest use by each client on any of `members`, with the earliest deadline first.
pub fn old_password_uses(members: &[CheckedMember]) -> Vec<&OldPasswordUse> {
    let reports = members.iter().filter_map(|member| match &member.answer {
        FactsResponse::Facts(facts, _) => facts.old_passwords.as_ref(),
        FactsResponse::Older | FactsResponse::Nothing(_) => None,
    });

    let mut uses: Vec<&OldPasswordUse> = reports.flatten().collect();
    uses.sort_by_key(|&used| (used.until_ms, &used.user, &used.address, Reverse(used.last_ms)));
    uses.dedup_by_key(|&mut used| (used.until_ms, &used.user, &used.address));
    uses
}

/// Converts a password's `until_ms` to ms since the Unix epoch.
pub fn password_deadline_ms(tree: &Tree, until_ms: u64) -> u64 {
    tree.wall_ms().saturating_add(until_ms.saturating_sub(tree.cluster_ms()))
}

pub(super) fn examine(cluster: &Cluster<'_>) -> Option<Finding> {
    let mut uses = old_password_uses(&cluster.members);
    uses.retain(|used| cluster.now_ms.saturating_sub(used.last_ms) < REPORTED_MS);

    let left_ms = |used: &OldPasswordUse| {
        password_deadline_ms(cluster.tree, used.until_ms).saturating_sub(cluster.now_ms)
    };
    let is_urgent = left_ms(uses.first()?) <= WARNING_MS;
    let urgency = if is_urgent { Urgency::Warning } else { Urgency::Notice };

    // Only administrators may see user names.
    let is_admin = cluster.tree.may(cluster.authority, "/", Right::Administer);
    let describe = |used: &OldPasswordUse| {
        let user = if is_admin { format!("{} at ", used.user) } else { String::new() };
        let last_use = format_time_ago(cluster.now_ms, used.last_ms);
        let deadline = format_time_until(left_ms(used) as f64 / 1e3);
        format!("{user}{} (used {last_use}; expires {deadline})", used.address)
    };
    let clients: Vec<String> = uses.into_iter().map(describe).collect();

    let remedy = "give these clients the new password. `roost access show` lists them, along with \
                  the deadlines";
    about(urgency, "old_passwords", "clients still use an old password", &clients, remedy)
}
