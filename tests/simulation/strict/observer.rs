//! Watches the whole tree, including `/roost`, and holds every change against what clients asked
//! for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost::tree::{Lifetime, Tree, Znode};
use roost::types::{SessionId, ZnodePath};

use crate::world::TICK_MS;

/// The longest time that a write takes in the simulation: slow commits of the write and of the one
/// before it, and the messages between the nodes.
const WRITE_MS_MAX: u64 = 70;
/// How long after its timeout a session may still exist. `docs/guides/GUARANTEES.md` allows two and
/// a half ticks, plus the time of one write.
const LATENESS_US_MAX: u64 = (TICK_MS * 5 / 2 + WRITE_MS_MAX) * 1_000;

/// A way to break the promise of strict mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Breach {
    /// A session ended before its timeout.
    Early,
    /// A session or one of its znodes outlived the timeout.
    Late,
    /// A znode appeared without a request.
    Created,
    /// A znode changed without a request.
    Modified,
    /// A znode disappeared without a request.
    Deleted,
    /// A znode of a live session was replaced by a request to create one.
    TakenOver,
}

/// The changes that a request asks for.
#[derive(Clone, Debug, Default)]
pub(super) enum Intent {
    #[default]
    Nothing,
    /// Creates those of these folders that do not exist.
    Folders(Vec<String>),
    /// Creates a znode that does not exist. A sequence number may be appended to the path.
    Create {
        path: String,
        data: String,
    },
    /// Writes a znode, or an etcd key whether or not it exists.
    Write {
        path: String,
        data: String,
    },
    Delete {
        path: String,
    },
    Close(SessionId),
}

/// The period in which a session must expire, unless it gets another heartbeat.
struct Term {
    timeout_us: u64,
    /// When the last acknowledged heartbeat was sent.
    sent_us: u64,
    /// When it was acknowledged, or when a new leader restarted the timeout.
    restarted_us: u64,
}

/// What a run has shown.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) breaches: Vec<(Breach, String)>,
    /// How often each kind of legitimate change occurred.
    pub(super) counts: BTreeMap<&'static str, u64>,
}

pub(super) struct Observer {
    /// The newest state seen on any node.
    pub(super) tree: Arc<Tree>,
    /// What the request in flight asks for.
    pub(super) intent: Intent,
    /// Whether the cluster is between two leaders, when no session can expire.
    pub(super) is_leaderless: bool,
    pub(super) outcome: Outcome,
    /// The sessions that have neither ended nor been reported as late.
    terms: BTreeMap<SessionId, Term>,
    now_us: u64,
}

impl Observer {
    pub(super) fn new(tree: Arc<Tree>) -> Observer {
        Observer {
            tree,
            intent: Intent::Nothing,
            is_leaderless: false,
            outcome: Outcome::default(),
            terms: BTreeMap::new(),
            now_us: 0,
        }
    }

    /// Records that the cluster has just acknowledged a heartbeat, or the opening of a session,
    /// that was sent at `sent_us`.
    pub(super) fn record_heartbeat(&mut self, session: SessionId, timeout_ms: u32, sent_us: u64) {
        let timeout_us = u64::from(timeout_ms) * 1_000;
        self.terms.insert(session, Term { timeout_us, sent_us, restarted_us: self.now_us });
    }

    /// Records that a new leader has taken over. At its next tick, it gives every session its full
    /// timeout again.
    pub(super) fn record_new_leader(&mut self) {
        self.is_leaderless = false;
        for term in self.terms.values_mut() {
            term.restarted_us = self.now_us + TICK_MS * 1_000;
        }
    }

    /// Returns whether all sessions have ended or are overdue.
    pub(super) fn is_settled(&self) -> bool {
        self.terms.is_empty()
    }

    /// Checks `tree`, the newest state at `now_us`. Call this after every step of the world.
    pub(super) fn observe(&mut self, now_us: u64, tree: Arc<Tree>) {
        self.now_us = now_us;
        if tree.zxid() > self.tree.zxid() {
            let before = std::mem::replace(&mut self.tree, tree.clone());
            self.check_changes(&before, &tree);
        }
        self.check_sessions();
    }

    fn report(&mut self, breach: Breach, subject: String) {
        let description = format!("at {} ms: {breach:?}: {subject}", self.now_us / 1_000);
        self.outcome.breaches.push((breach, description));
    }

    fn check_sessions(&mut self) {
        let mut breaches = Vec::new();
        self.terms.retain(|session, term| {
            if self.tree.session(*session).is_none() {
                let is_closed = matches!(self.intent, Intent::Close(closed) if closed == *session);
                if !is_closed && self.now_us < term.sent_us + term.timeout_us {
                    breaches.push((Breach::Early, session.to_string()));
                }
                return false;
            }

            let deadline_us = term.restarted_us + term.timeout_us + LATENESS_US_MAX;
            let is_late = self.now_us > deadline_us && !self.is_leaderless;
            if is_late {
                let paths: Vec<_> = self.tree.ephemerals(*session).collect();
                breaches.push((Breach::Late, format!("{session} with {paths:?}")));
            }
            !is_late
        });

        for (breach, subject) in breaches {
            self.report(breach, subject);
        }
    }

    fn check_changes(&mut self, before: &Tree, after: &Tree) {
        let znodes = before.subtree("/").chain(after.subtree("/"));
        let paths: BTreeSet<&ZnodePath> = znodes.map(|(path, _)| path).collect();

        // Children come first, because their creation or deletion explains a change of the parent.
        let mut changed_parents = BTreeSet::new();
        for path in paths.into_iter().rev() {
            let [old, new] =
                [before, after].map(|tree| tree.get(path.as_str()).map(|znode| &**znode));
            let change = Change { path: path.as_str(), old, new, after };
            if old.map(|znode| znode.stat().czxid) != new.map(|znode| znode.stat().czxid) {
                changed_parents.extend(path.parent_str());
            }

            match change.judge(&self.intent, changed_parents.contains(path.as_str())) {
                Ok(None) => {}
                Ok(Some(cause)) => *self.outcome.counts.entry(cause).or_default() += 1,
                Err(breach) => self.report(breach, path.to_string()),
            }
        }
    }
}

/// One znode in two consecutive states.
struct Change<'a> {
    path: &'a str,
    old: Option<&'a Znode>,
    new: Option<&'a Znode>,
    after: &'a Tree,
}

impl Change<'_> {
    /// Returns the cause of the change, or `None` if there is no change to explain.
    fn judge(
        &self,
        intent: &Intent,
        has_changed_children: bool,
    ) -> Result<Option<&'static str>, Breach> {
        if self.new.is_some_and(|new| self.is_orphan(new)) {
            return Err(Breach::Late);
        }

        // An etcd key is stored under folders that come and go with the keys in them. They are
        // containers, so one whose last key has expired is deleted after a grace period.
        let is_key_folder = self.path.starts_with("/etcd") && !self.path.contains('=');
        if is_key_folder && (has_changed_children || self.deletes_empty_container()) {
            return Ok(None);
        }
        if self.is_requested(intent) {
            return Ok(Some("requested change"));
        }

        match (self.old, self.new) {
            (Some(old), None) if self.is_orphan(old) => {
                let is_closed = matches!(intent, Intent::Close(session) if old.ephemeral_owner() == Some(*session));
                Ok(Some(if is_closed { "requested change" } else { "expired znode" }))
            }
            (Some(old), Some(new)) if old.stat().czxid != new.stat().czxid => {
                Err(Breach::TakenOver)
            }
            (Some(old), Some(new)) => {
                let has_same_children = has_changed_children || old.stat() == new.stat();
                if has_same_children && is_unmodified(old, new) {
                    Ok(None)
                } else {
                    Err(Breach::Modified)
                }
            }
            (Some(_), None) => Err(Breach::Deleted),
            (None, _) => Err(Breach::Created),
        }
    }

    fn deletes_empty_container(&self) -> bool {
        let (Some(old), None) = (self.old, self.new) else { return false };
        old.lifetime() == Lifetime::Container && old.num_children() == 0
    }

    /// Returns whether the znode belongs to a session that has ended.
    fn is_orphan(&self, znode: &Znode) -> bool {
        znode.ephemeral_owner().is_some_and(|owner| self.after.session(owner).is_none())
    }

    /// Returns whether the change is exactly what `intent` asks for.
    fn is_requested(&self, intent: &Intent) -> bool {
        let is_vacant = self.old.is_none_or(|old| self.is_orphan(old));
        let holds = |data: &str| {
            self.new.is_some_and(|new| {
                let is_written = self.old.is_none_or(|old| old.stat().mzxid != new.stat().mzxid);
                let is_visible = !new.key_state().is_hidden();
                is_written && is_visible && new.bytes() == Some(data.as_bytes())
            })
        };

        match intent {
            Intent::Folders(paths) => {
                self.old.is_none() && paths.iter().any(|path| path == self.path)
            }
            Intent::Create { path, data } => {
                self.path.starts_with(path) && is_vacant && holds(data)
            }
            Intent::Write { path, data } => self.path == path && holds(data),
            Intent::Delete { path } => self.path == path && self.new.is_none(),
            Intent::Close(_) | Intent::Nothing => false,
        }
    }
}

/// Returns whether a znode is the same in everything that does not describe its children.
fn is_unmodified(old: &Znode, new: &Znode) -> bool {
    let versions = |znode: &Znode| {
        let stat = znode.stat();
        (stat.mzxid, stat.version, stat.aversion, stat.ephemeral_owner, znode.key_state())
    };
    versions(old) == versions(new) && old.bytes() == new.bytes()
}
