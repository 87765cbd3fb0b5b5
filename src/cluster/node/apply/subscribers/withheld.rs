//! Remembers the notifications that a client misses while it lacks a permission. Most watches fire
//! only once, so without this the client would never be notified after regaining the permission.

use std::collections::HashSet;

use roost_core::limits::{NOTICES_KEPT_MIN, NOTICES_PER_LINE_MAX, WITHHELD_BYTES_MAX};
use roost_core::types::{EventType, ZnodePath};

#[derive(Default)]
pub(crate) struct Withheld {
    /// Watches that fired but were not delivered.
    notices: HashSet<(ZnodePath, EventType)>,
    /// Paths that the client was not allowed to watch. The client chooses them freely, so their
    /// limit is lower than that of `notices`.
    rejected: HashSet<ZnodePath>,

    /// The total length of the stored paths.
    bytes: usize,
    /// Whether an entry was dropped because a limit was reached.
    has_overflowed: bool,
}

impl Withheld {
    /// Records a watch that fired with `kind`, or a rejected watch if `kind` is `None`.
    pub(crate) fn record(&mut self, path: &ZnodePath, kind: Option<EventType>) {
        let length = path.as_str().len();
        if self.bytes + length > WITHHELD_BYTES_MAX {
            self.has_overflowed = true;
            return;
        }

        let is_new = match kind {
            Some(kind) if self.notices.len() < NOTICES_PER_LINE_MAX => {
                self.notices.insert((path.clone(), kind))
            }
            None if self.rejected.len() < NOTICES_KEPT_MIN => self.rejected.insert(path.clone()),
            _ => {
                self.has_overflowed = true;
                return;
            }
        };
        if is_new {
            self.bytes += length;
        }
    }

    /// Removes and returns the notifications that the client may see now. Also returns whether its
    /// connection must be closed, so that it sets its watches again.
    pub(crate) fn take(
        &mut self,
        may_watch: impl Fn(&str) -> bool,
    ) -> (Vec<(ZnodePath, EventType)>, bool) {
        let mut notices = Vec::new();
        self.notices.retain(|notice| {
            let is_kept = !may_watch(notice.0.as_str());
            if !is_kept {
                notices.push(notice.clone());
            }
            is_kept
        });
        notices.sort_unstable();

        let rejected_before = self.rejected.len();
        self.rejected.retain(|path| !may_watch(path.as_str()));
        let paths = self.notices.iter().map(|(path, _)| path).chain(&self.rejected);
        self.bytes = paths.map(|path| path.as_str().len()).sum();

        // After an overflow, the dropped paths are unknown, so assume that the client may watch one
        // of them.
        (notices, self.rejected.len() < rejected_before || self.has_overflowed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.notices.is_empty() && self.rejected.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withheld_notifications_are_delivered_once_when_permitted() {
        let path = |text: &str| ZnodePath::parse(text).unwrap();
        let mut withheld = Withheld::default();
        for _ in 0..2 {
            withheld.record(&path("/a"), Some(EventType::NodeChildrenChanged));
        }
        withheld.record(&path("/b"), Some(EventType::NodeDeleted));
        withheld.record(&path("/c"), None);

        assert_eq!(withheld.take(|_| false), (Vec::new(), false));
        let notices = vec![(path("/a"), EventType::NodeChildrenChanged)];
        assert_eq!(withheld.take(|path| path == "/a"), (notices, false));
        assert!(withheld.take(|path| path == "/c").1, "it has no watch there");
        assert_eq!(withheld.take(|_| true).0.len(), 1);
        assert!(withheld.is_empty());

        for number in 0..=NOTICES_KEPT_MIN {
            assert!(!withheld.take(|_| false).1, "{number}");
            withheld.record(&path(&format!("/{number}")), None);
        }
        assert!(withheld.take(|_| false).1, "it may follow the one that was not stored");
    }
}
