//! Bootstrapping of the first administrator of a new cluster.
//!
//! Normally, a new cluster is open until an operator requires authentication. Configuring an
//! administrator closes that window: only this user can create the cluster, the leader's first
//! write creates the user and requires authentication, and all other writes are rejected until
//! then.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use argon2::PasswordHash;
use serde_json::{Value, json};

use roost_core::access::{self, check_name};
use roost_core::tree::Tree;
use roost_core::types::{CreateMode, Data, Error, Feature, Op, ZnodePath, opaque};

use super::login::password::{HashCost, hash_password};
use crate::node::writing::propose::{Concern, Proposer};
use crate::node::{Node, NodeAccess};

/// How long to wait for the first election and the creation of the administrator.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of znodes in a fresh tree.
static BUILT_IN_ZNODE_COUNT: LazyLock<usize> = LazyLock::new(|| Tree::new().znode_count());

/// The name and Argon2id password hash of the first administrator. The string form is `NAME:HASH`.
#[derive(Clone, PartialEq, Eq)]
pub struct Founder {
    name: String,
    hash: String,
}

opaque!(Founder);

impl fmt::Display for Founder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.hash)
    }
}

impl FromStr for Founder {
    type Err = String;

    fn from_str(text: &str) -> Result<Founder, String> {
        let (name, hash) = text.split_once(':').unwrap_or_default();
        let is_hash =
            PasswordHash::new(hash).is_ok_and(|hash| hash.algorithm.as_str() == "argon2id");
        match check_name(name) {
            Ok(()) if is_hash => Ok(Founder { name: name.to_owned(), hash: hash.to_owned() }),
            _ => Err("expected NAME:HASH with an Argon2id hash, as written by `roost prepare`"
                .to_owned()),
        }
    }
}

impl Founder {
    /// Creates an administrator with the given `name`, hashing `password`.
    pub fn new(name: &str, password: &str) -> Founder {
        let hash = hash_password(password, HashCost::for_password(password));
        Founder { name: name.to_owned(), hash }
    }

    /// Returns the multi that creates the user, grants it full access and requires authentication.
    fn bootstrap_op(&self, tree: &Tree, wall_ms: u64) -> Option<Op> {
        let Founder { name, hash } = self;
        let records = [
            (
                format!("{}/{name}", access::USERS),
                json!({ "groups": [], "password": hash, "md5": null }),
            ),
            (
                format!("{}/administrators", access::GRANTS),
                json!({ "may": "administer", "pattern": "/**", "to": [format!("user:{name}")] }),
            ),
            (access::LOGINS.to_owned(), json!({ "required": true })),
        ];

        let mut ops: Vec<Op> = Vec::new();
        for (path, mut fields) in records {
            fields["set_by"] = Value::from("the configuration of the nodes");
            fields["set_at_ms"] = Value::from(wall_ms);
            let path = ZnodePath::parse(&path).ok()?;
            let data = Some(Data::new(fields.to_string().as_bytes()));

            // Several records share the same missing parents, which must be created only once.
            let missing = tree.create_ops(&path, data, CreateMode::Persistent);
            ops.extend(missing.into_iter().filter(|op| !ops.contains(op)).collect::<Vec<_>>());
        }
        Some(Op::Multi(ops))
    }
}

/// Tracks whether the configured administrator still has to be created.
#[derive(Debug, Default)]
pub(crate) struct Bootstrap {
    founder: Option<Founder>,
    /// Set once the tree has content, after which the configured administrator is ignored.
    is_complete: AtomicBool,
}

impl Bootstrap {
    pub(crate) fn new(founder: Option<Founder>) -> Bootstrap {
        Bootstrap { is_complete: AtomicBool::new(founder.is_none()), founder }
    }

    /// Returns the configured administrator as long as the cluster does not exist or its tree is
    /// empty.
    fn pending_founder(&self, tree: &Tree) -> Option<&Founder> {
        if self.is_complete.load(Relaxed) {
            return None;
        }
        if tree.znode_count() > *BUILT_IN_ZNODE_COUNT {
            self.is_complete.store(true, Relaxed);
            return None;
        }
        self.founder.as_ref()
    }

    /// Returns the password hash of `name` if that is the pending administrator.
    pub(super) fn password_hash(&self, tree: &Tree, name: &str) -> Option<String> {
        let founder = self.pending_founder(tree).filter(|founder| founder.name == name)?;
        Some(founder.hash.clone())
    }
}

impl<'a> NodeAccess<'a> {
    /// Returns the name of the configured administrator, who is this node's only user until the
    /// leader has written it to the tree. Returns `None` after that, or if no administrator is
    /// configured.
    pub fn founder(self) -> Option<&'a str> {
        let founding = &self.node.inner.access.founding;
        founding.pending_founder(&self.node.local()).map(|founder| founder.name.as_str())
    }

    /// Waits, up to a timeout, until a new cluster has a leader, its mode and its first
    /// administrator. Fails if the administrator is still missing by then.
    pub async fn wait_for_bootstrap(self) -> Result<(), Error> {
        let has_begun = || {
            self.node.leadership().leader.is_some()
                && !self.node.cluster().is_initializing()
                && self.founder().is_none()
        };
        let mut progress = self.node.inner.applier.progress();
        let waiting = progress.wait_for(|_| has_begun());
        let waited = tokio::time::timeout(BOOTSTRAP_TIMEOUT, waiting).await;

        if waited.is_ok_and(|outcome| outcome.is_ok()) || self.founder().is_none() {
            Ok(())
        } else {
            Err(Error::Timeout(
                "waiting for the leader to enable authentication (check that \
                     access.administrator is the same on all nodes)",
            ))
        }
    }
}

/// Proposes the creation of the first administrator if it is still pending. Runs on the leader.
pub(crate) fn propose_bootstrap(node: &Node) {
    let Some(proposer) = Proposer::new(node, Concern::Bootstrap) else { return };

    let root = node.local();
    let Some(founder) = node.inner.access.founding.pending_founder(&root) else { return };
    if root.has(Feature::Users)
        && let Some(op) = founder.bootstrap_op(&root, node.wall_ms())
    {
        proposer.propose_as_super(op);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founder_round_trips_through_its_string_form() {
        let founder = Founder::new("admin", "a password");
        assert_eq!(founder.to_string().parse(), Ok(founder));

        for invalid in [
            "",
            "admin",
            "admin:",
            "admin:secret",
            "a/b:$argon2id$v=19$m=8,t=1,p=1$AAAAAAAAAAA$AAAAAAAAAAAAAAAA",
        ] {
            assert!(invalid.parse::<Founder>().is_err(), "{invalid}");
        }
    }
}
