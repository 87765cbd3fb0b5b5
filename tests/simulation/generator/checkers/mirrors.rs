//! Judges all consumers with one rule: the view that a consumer has built from its events equals
//! what its user would read at the same zxid.

use roost::tree::Tree;
use roost::types::AclId;

use super::model::{Access, Reader, Scope, UNPARSABLE, View};
use super::{Checkers, States};
use crate::generator::moments::Moment;

/// A consumer's copy of one scope.
pub(crate) struct Mirror {
    pub(crate) consumer: String,
    pub(crate) authority: Vec<AclId>,
    pub(crate) scope: Scope,
    pub(crate) view: View,
    /// The zxid as of which the consumer has been told that its view is complete.
    pub(crate) position: Option<u64>,
    /// Whether the last thing that the consumer has heard is that it lacks a permission.
    pub(crate) is_refused: bool,
    /// When the consumer's current connection has delivered its first position.
    pub(crate) connected_us: Option<u64>,
    /// The cluster's zxid when the consumer last asked for the changes that it has missed.
    pub(crate) resumed_at: u64,
    /// Whether the consumer sometimes stops reading.
    pub(crate) is_slow: bool,
    /// The zxid of its latest receipt, if it sends any.
    pub(crate) receipt: Option<u64>,
}

impl Mirror {
    fn reader<'a>(&'a self, tree: &'a Tree) -> Reader<'a> {
        Reader { tree, authority: &self.authority }
    }

    pub(super) fn access(&self, tree: &Tree) -> Access {
        self.reader(tree).access(&self.scope)
    }

    pub(super) fn expected(&self, tree: &Tree) -> View {
        self.reader(tree).view(&self.scope)
    }

    /// Returns whether a node may keep the change to `path` at `zxid` from a consumer that resumes.
    /// It does if the path has a hidden znode by then, and reports only the earlier one's deletion.
    pub(crate) fn is_withheld(&self, states: &States, path: &str, zxid: u64) -> bool {
        let all = states.all();
        let mut later = all.range(zxid..).take_while(|(at, _)| **at <= self.resumed_at);
        matches!(self.scope, Scope::Znodes(..) | Scope::Providers(_))
            && later.any(|(_, state)| self.reader(&state.tree).is_hidden(path))
    }

    /// Describes how the view differs from what the user reads in `tree`, if it can read it.
    fn difference(&self, states: &States, tree: &Tree) -> Option<String> {
        // A ZooKeeper client drops what an event has outdated, and gets no events without a grant.
        let is_partial = matches!(self.scope, Scope::Folder(_));
        match self.access(tree) {
            Access::Denied => return None,
            Access::Either if is_partial => return None,
            _ => {}
        }

        let expected = self.expected(tree);
        let mut paths = self.view.keys().chain(expected.keys().filter(|_| !is_partial));
        let path = paths.find(|path| {
            self.view.get(*path) != expected.get(*path)
                && !(expected.contains_key(*path) && self.is_withheld(states, path, tree.zxid().0))
        })?;
        let (actual, expected) = (self.view.get(path), expected.get(path));
        let zxid = tree.zxid();
        Some(self.describe(&format!("has {path} as {actual:?} at zxid {zxid}, not {expected:?}")))
    }

    pub(super) fn describe(&self, problem: &str) -> String {
        format!("{}, which follows {:?}, {problem}", self.consumer, self.scope)
    }
}

impl Checkers {
    /// Records that a node has called the view of the mirror `index` complete as of `zxid`.
    pub(crate) fn advance_mirror(&mut self, index: usize, zxid: u64, now_us: u64) {
        let mirror = &mut self.mirrors[index];
        let previous = mirror.position.replace(zxid);
        let was_refused = std::mem::take(&mut mirror.is_refused);
        mirror.connected_us.get_or_insert(now_us);
        if previous > Some(zxid) {
            let problem = format!("goes back from zxid {previous:?} to {zxid}");
            return self.history.violation(mirror.describe(&problem));
        }

        // A node checks the permissions when it sends an event, which can be much later.
        let problem = if self.has_access_since(index, zxid, |access| access != Access::Denied) {
            self.mirrors[index].difference(&self.states, &self.states.at(zxid))
        } else {
            Some(self.mirrors[index].describe(&format!("is served without permission at {zxid}")))
        };
        if let Some(problem) = problem {
            self.history.violation(problem);
        }

        self.count("compared view");
        if let Some(previous) = previous.filter(|_| !was_refused) {
            self.count_moments_between(index, previous, zxid);
        }
    }

    /// Checks that a stream that promises every change has left out none before the one at `zxid`.
    pub(crate) fn check_no_gap(&mut self, index: usize, zxid: u64) {
        let mirror = &self.mirrors[index];
        let (Scope::Znodes(_, root), Some(position)) = (&mirror.scope, mirror.position) else {
            return;
        };

        let states = self.states.all();
        let skipped = states.range(position + 1..).take_while(|(at, _)| **at < zxid);
        let problem = skipped
            .filter(|(_, state)| {
                state.changed.iter().any(|path| path.self_and_ancestors().any(|own| own == root))
            })
            .find_map(|(_, state)| mirror.difference(&self.states, &state.tree));
        if let Some(problem) = problem {
            self.history.violation(format!("a stream has a gap: {problem}"));
        }
    }

    /// Checks that a delta up to `zxid` names a removed instance only if its user could have found
    /// that path in a list.
    pub(crate) fn check_removal(&mut self, index: usize, path: &str, zxid: u64) {
        let mirror = &self.mirrors[index];
        let (list, _) = path.rsplit_once('/').expect("an instance is in a list");
        let was_listed =
            |tree: &Tree| tree.get(path).is_some() && !mirror.reader(tree).is_hidden(list);

        let states = self.states.all();
        if !states.range(..=zxid).rev().any(|(_, state)| was_listed(&state.tree)) {
            let problem = format!("learns of {path} at zxid {zxid}, but could never read its list");
            self.history.violation(mirror.describe(&problem));
        }
    }

    /// Records that a node, whose state was at least at `zxid`, has refused to serve `indexes`.
    pub(crate) fn refuse_mirrors(&mut self, indexes: &[usize], zxid: u64) {
        self.record(Moment::Refusal);
        let lacks_permission =
            |index: &usize| self.has_access_since(*index, zxid, |access| access != Access::Allowed);
        if !indexes.iter().any(lacks_permission) {
            let problem = format!("is refused despite its permissions since zxid {zxid}");
            self.history.violation(self.mirrors[indexes[0]].describe(&problem));
        }

        for index in indexes {
            self.mirrors[*index].is_refused = true;
        }
    }

    fn has_access_since(&self, index: usize, zxid: u64, is_wanted: fn(Access) -> bool) -> bool {
        let states = self.states.all();
        states.range(zxid..).any(|(_, state)| is_wanted(self.mirrors[index].access(&state.tree)))
    }

    /// Returns whether there are changes that the mirror `index` has not received yet.
    pub(crate) fn has_missed_changes(&self, index: usize) -> bool {
        let mirror = &self.mirrors[index];
        mirror.position.is_some()
            && mirror.difference(&self.states, &self.states.latest()).is_some()
    }

    fn count_moments_between(&mut self, index: usize, from: u64, to: u64) {
        let states = self.states.clone();
        let (before, after) = (states.at(from), states.at(to));
        let mirror = &self.mirrors[index];

        let is_unreadable = |path: &str| after.readable(path, &mirror.authority).is_err();
        let has_hidden_instance =
            mirror.view.iter().any(|(path, item)| item.text == UNPARSABLE && is_unreadable(path));
        let has_new_permissions = after.last_permission_change() > before.zxid()
            && mirror.expected(&before).keys().chain(mirror.view.keys()).any(|path| {
                let may_read = |tree: &Tree| {
                    tree.get(path).map(|_| tree.readable(path, &mirror.authority).is_ok())
                };
                may_read(&before).zip(may_read(&after)).is_some_and(|(was, is)| was != is)
            });

        if has_hidden_instance {
            self.record(Moment::HiddenInstance);
        }
        if has_new_permissions {
            self.record(Moment::PermissionChange);
        }
    }

    /// Describes a consumer that has not caught up with `latest`.
    pub(crate) fn outdated_consumer(&self, latest: &Tree) -> Option<String> {
        self.mirrors.iter().find_map(|mirror| {
            // One service that a consumer may not read gets its whole request refused.
            let mut siblings = self.mirrors.iter().filter(|it| it.consumer == mirror.consumer);
            if mirror.is_refused {
                let is_due = siblings.all(|sibling| sibling.access(latest) == Access::Allowed);
                return is_due.then(|| mirror.describe("is still refused"));
            }

            match (mirror.access(latest), mirror.position) {
                (Access::Denied, _) => Some(mirror.describe("has not heard that it is denied")),
                (_, None) => Some(mirror.describe("has no view")),
                _ => mirror.difference(&self.states, latest),
            }
        })
    }
}
