//! Lists the passwords that have been replaced but are still valid, and who uses them.

use std::collections::BTreeSet;

use serde::Serialize;
use utoipa::ToSchema;

use roost_cluster::node::Node;
use roost_core::checkup::{FactsResponse, old_password_uses, password_deadline_ms};
use roost_core::tree::Tree;

/// A password that has been replaced, but is still valid.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OldPassword {
    /// The user that the password belongs to.
    user: String,
    /// When the password expires, in ms since the Unix epoch.
    expires_at_ms: u64,
    /// The clients that have used the password since it was replaced. Each node reports up to 1000,
    /// and forgets them when it restarts.
    clients: Vec<OldPasswordClient>,
    /// Nodes whose clients are missing, because the node is unreachable or runs an earlier version.
    unknown: Vec<u64>,
}

/// A client that has used an old password.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OldPasswordClient {
    /// The client's IP address.
    address: String,
    /// The time of the last use, in ms since the Unix epoch. For an open connection, this is now.
    last_used_ms: u64,
}

/// Returns the old passwords, sorted by user. It only asks the other members if there are any.
pub(super) async fn list(node: &Node, tree: &Tree) -> Vec<OldPassword> {
    let cluster_ms = node.cluster_ms();
    let mut deadlines = BTreeSet::new();
    for (name, user) in tree.access().users() {
        deadlines.extend(user.passwords(cluster_ms).skip(1).map(|old| (name, old.until_ms)));
    }
    if deadlines.is_empty() {
        return Vec::new();
    }

    let members = node.monitoring().members().await;
    let uses = old_password_uses(&members);
    let silent = members.iter().filter(|member| match &member.answer {
        FactsResponse::Facts(facts, _) => facts.old_passwords.is_none(),
        FactsResponse::Older | FactsResponse::Nothing(_) => true,
    });
    let unknown: Vec<u64> = silent.map(|member| member.node).collect();

    let passwords = deadlines.into_iter().map(|(name, until_ms)| {
        let own = uses.iter().filter(|used| used.until_ms == until_ms && used.user == name);
        let clients = own.map(|used| OldPasswordClient {
            address: used.address.clone(),
            last_used_ms: used.last_ms,
        });
        OldPassword {
            user: name.to_owned(),
            expires_at_ms: password_deadline_ms(tree, until_ms),
            clients: clients.collect(),
            unknown: unknown.clone(),
        }
    });
    passwords.collect()
}
