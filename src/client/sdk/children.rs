//! Follows the children of a znode, with their data.

use std::collections::BTreeMap;

use tokio::time::sleep;

use super::backoff::Backoff;
use super::registry::Registry;
use super::value::is_rejection;
use crate::client::model::{Change, ChangeKind, Payload, Snapshot, Stat, WatchEvent};
use crate::client::{Error, Watch, WatchFilter, WatchKind};

/// A child of a followed znode.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChildZnode {
    /// The last element of the child's path.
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
    registry: Registry,
    known: KnownChildren,
    stream: Option<Watch>,
    has_started: bool,
    backoff: Backoff,
}

impl Registry {
    /// Follows the children of the znode at `path`, which need not exist. The subscription starts
    /// with the first call to [`next`](FollowedChildren::next).
    pub fn follow_children(&self, path: &str) -> FollowedChildren {
        FollowedChildren {
            registry: self.clone(),
            known: KnownChildren::new(path),
            stream: None,
            has_started: false,
            backoff: Backoff::default(),
        }
    }
}

impl FollowedChildren {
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
            let changes = match self.receive().await {
                Ok(WatchEvent::Snapshot(snapshot)) => self.known.replace(snapshot),
                Ok(WatchEvent::Change(change)) => self.known.apply(change),
                Ok(WatchEvent::Reset(_) | WatchEvent::Progress { .. }) => continue,
                Err(error) if !self.has_started || is_rejection(&error) => return Err(error),
                Err(_) => {
                    sleep(self.backoff.failed(rand::random())).await;
                    continue;
                }
            };

            self.backoff.succeeded();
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

    async fn receive(&mut self) -> Result<WatchEvent, Error> {
        if let Some(stream) = &mut self.stream {
            return stream.next().await;
        }

        self.registry.learn_members().await;
        let filter = WatchFilter { kind: WatchKind::ChildrenData, path: self.known.path.clone() };

        // The snapshot of a node without a quorum could undo changes that were already returned.
        let stream = self.registry.tree().watch(&[filter], None).requiring_quorum();
        self.stream.insert(stream).next().await
    }
}

/// The children that the application has been told about.
#[derive(Debug)]
struct KnownChildren {
    path: String,
    by_name: BTreeMap<String, ChildZnode>,
}

impl KnownChildren {
    fn new(path: &str) -> KnownChildren {
        let path = path.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(path);
        KnownChildren { path: path.to_owned(), by_name: BTreeMap::new() }
    }

    /// Returns `None` for the followed znode itself, which the stream also reports.
    fn child(&self, path: &str, payload: Payload, stat: Option<Stat>) -> Option<ChildZnode> {
        let (_, name) = path.rsplit_once('/').filter(|_| path != self.path)?;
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

        gone.into_values().map(ChildChange::Deleted).chain(changes).collect()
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
        let mut known = KnownChildren::new("/p/");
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
