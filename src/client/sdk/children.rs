//! Follows the children or the whole subtree of a znode, with their data.

use std::collections::BTreeMap;

use super::path_follower::{PathFollower, PathUpdate};
use super::registry::Registry;
use crate::client::model::{Change, ChangeKind, Payload, Snapshot, Stat};
use crate::client::{Error, WatchKind};

/// A child of a followed znode.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChildZnode {
    /// The last element of the child's path, or the whole path in a followed tree.
    pub name: String,
    /// The child's data.
    pub data: Vec<u8>,
    /// The child's metadata as of its last change, including its version.
    pub stat: Option<Stat>,
}

/// A change to the children of a followed znode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChildChange {
    /// The child was created, or existed when the subscription started.
    Created(ChildZnode),
    /// The child's data was set.
    Changed(ChildZnode),
    /// The child was deleted. This is its last known state.
    Deleted(ChildZnode),
}

/// A subscription to the children of a znode. Drop it to unsubscribe.
#[derive(Debug)]
pub struct FollowedChildren {
    follower: PathFollower,
    known: KnownChildren,
    has_started: bool,
}

impl Registry {
    /// Follows the children of the znode at `path`, which need not exist. The subscription starts
    /// with the first call to [`next`](FollowedChildren::next).
    pub fn follow_children(&self, path: &str) -> FollowedChildren {
        FollowedChildren::new(self, WatchKind::ChildrenData, path)
    }

    /// Like [`follow_children`](Registry::follow_children), for the znode at `path` and all of its
    /// descendants. Each of them is named by its whole path.
    pub fn follow_tree(&self, path: &str) -> FollowedChildren {
        FollowedChildren::new(self, WatchKind::Subtree, path)
    }
}

impl FollowedChildren {
    fn new(registry: &Registry, kind: WatchKind, path: &str) -> FollowedChildren {
        let known = KnownChildren::new(kind, path);
        let follower = PathFollower::new(registry, kind, &known.path);
        FollowedChildren { follower, known, has_started: false }
    }

    /// Shares a connection with the registry's other followed paths. Call it before the first
    /// [`next`](Self::next). Where a `history` policy keeps no past values, several changes may
    /// then arrive as one difference.
    pub fn shared(mut self) -> FollowedChildren {
        self.follower.may_share = true;
        self
    }

    /// Lets the subscription start without a quorum, from the newest state that a node has.
    pub fn allow_stale(mut self) -> FollowedChildren {
        self.follower.allows_stale = true;
        self
    }

    /// Returns whether [`allow_stale`](Self::allow_stale) has led to a state that no quorum has
    /// confirmed yet. This only changes while [`next`](Self::next) is awaited.
    pub fn is_stale(&self) -> bool {
        self.follower.is_stale
    }

    /// Returns the existing children on the first call, even if there are none. Each later call
    /// waits for the changes of one transaction. This method is cancel safe.
    ///
    /// Every change is returned once and in order, across node failures. If the subscription has
    /// fallen so far behind that the cluster no longer has those changes, one call returns the
    /// difference to the current children instead.
    ///
    /// Fails if the cluster rejects the subscription, or has no reachable quorum at the start.
    /// Later outages only make the wait longer.
    pub async fn next(&mut self) -> Result<Vec<ChildChange>, Error> {
        loop {
            let changes = match self.follower.next().await? {
                PathUpdate::Snapshot(snapshot) => self.known.replace(snapshot),
                PathUpdate::Change(change) => self.known.apply(change),
            };

            if !self.has_started || !changes.is_empty() {
                self.has_started = true;
                return Ok(changes);
            }
        }
    }

    /// Returns the children by name, after all changes that [`next`](Self::next) has returned.
    pub fn children(&self) -> &BTreeMap<String, ChildZnode> {
        &self.known.by_name
    }
}

/// The children that the application has been told about.
#[derive(Debug)]
struct KnownChildren {
    is_tree: bool,
    path: String,
    by_name: BTreeMap<String, ChildZnode>,
}

impl KnownChildren {
    fn new(kind: WatchKind, path: &str) -> KnownChildren {
        let path = path.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(path);
        let is_tree = kind == WatchKind::Subtree;
        KnownChildren { is_tree, path: path.to_owned(), by_name: BTreeMap::new() }
    }

    /// Returns `None` for the parent of followed children, which the stream also reports.
    fn child(&self, path: &str, payload: Payload, stat: Option<Stat>) -> Option<ChildZnode> {
        let name = if self.is_tree {
            path
        } else {
            path.rsplit_once('/').filter(|_| path != self.path)?.1
        };
        Some(ChildZnode { name: name.to_owned(), data: payload.0.unwrap_or_default(), stat })
    }

    fn apply(&mut self, transaction: Change) -> Vec<ChildChange> {
        let mut changes = Vec::new();
        for change in transaction.changes {
            let Some(child) = self.child(&change.path, change.payload, change.stat) else {
                continue;
            };

            if change.kind == ChangeKind::Deleted {
                changes.extend(self.by_name.remove(&child.name).map(ChildChange::Deleted));
            } else if self.by_name.insert(child.name.clone(), child.clone()).is_some() {
                changes.push(ChildChange::Changed(child));
            } else {
                changes.push(ChildChange::Created(child));
            }
        }
        changes
    }

    /// Returns the changes that lead to `snapshot`, deletions first.
    fn replace(&mut self, snapshot: Snapshot) -> Vec<ChildChange> {
        let czxid = |child: &ChildZnode| child.stat.as_ref().map(|stat| stat.czxid);
        let mzxid = |child: &ChildZnode| child.stat.as_ref().map(|stat| stat.mzxid);
        let mut gone = std::mem::take(&mut self.by_name);
        let mut changes = Vec::new();

        for znode in snapshot.watches.into_iter().flat_map(|watch| watch.znodes) {
            let Some(child) = self.child(&znode.path, znode.payload, znode.stat) else { continue };

            // A znode that was created again under the same name is another child.
            match gone.get(&child.name).filter(|old| czxid(old) == czxid(&child)) {
                Some(old) => {
                    if mzxid(old) != mzxid(&child) || old.data != child.data {
                        changes.push(ChildChange::Changed(child.clone()));
                    }
                    gone.remove(&child.name);
                }
                None => changes.push(ChildChange::Created(child.clone())),
            }
            self.by_name.insert(child.name.clone(), child);
        }

        // A znode is deleted after its descendants.
        let mut gone: Vec<ChildZnode> = gone.into_values().collect();
        if self.is_tree {
            gone.reverse();
        }
        gone.into_iter().map(ChildChange::Deleted).chain(changes).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds a snapshot from each znode's path, `czxid` and `mzxid`.
    fn snapshot(entries: &[(&str, u64, u64)]) -> Snapshot {
        let mut znodes = Vec::new();
        for (path, czxid, mzxid) in entries {
            let stat = json!({"czxid": czxid, "mzxid": mzxid, "ctime_ms": 0, "mtime_ms": 0,
                "version": 0, "cversion": 0, "aversion": 0, "ephemeral_owner": null,
                "data_length": 0, "num_children": 0, "pzxid": 0});
            znodes.push(json!({"path": path, "data": "", "stat": stat}));
        }

        let watch =
            json!({"kind": "children_data", "path": "/p", "exists": true, "znodes": znodes});
        serde_json::from_value(json!({"zxid": 9, "watches": [watch]})).unwrap()
    }

    #[test]
    fn a_snapshot_after_a_reset_is_returned_as_a_difference() {
        let mut known = KnownChildren::new(WatchKind::ChildrenData, "/p/");
        known.replace(snapshot(&[("/p/a", 1, 1), ("/p/b", 2, 2), ("/p/c", 3, 3), ("/p/d", 4, 4)]));
        let old = known.by_name.clone();

        let later = snapshot(&[("/p", 0, 0), ("/p/a", 1, 1), ("/p/b", 2, 5), ("/p/c", 6, 6)]);
        let changes = known.replace(later);
        let expected = [
            ChildChange::Deleted(old["c"].clone()),
            ChildChange::Deleted(old["d"].clone()),
            ChildChange::Changed(known.by_name["b"].clone()),
            ChildChange::Created(known.by_name["c"].clone()),
        ];
        assert_eq!(changes, expected);
    }
}
