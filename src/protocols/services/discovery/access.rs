//! Detects changes of permissions that affect what a subscriber sees. No event in its
//! subscription reports them.

use roost_cluster::node::{may_subscribe, reach_of};
use roost_core::access::Right;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Code, Zxid};
use roost_core::watch::WatchKind;

use super::selection::Selection;
use super::view::ServiceView;

/// Returns whether a client's grants and the admission policies allow a watch on `path`. A denial
/// is not recorded in the audit log.
pub(crate) fn may_watch(tree: &Tree, authority: &[AclId], path: &str, kind: WatchKind) -> bool {
    let reach = reach_of(kind);
    may_subscribe(tree.access(), authority, path, reach)
        && tree.subscribe_denial(path, reach, authority).is_none_or(|denial| !denial.is_enforced)
}

/// How much of a service a client may subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServiceAccess {
    /// A grant, a policy or the access control list of one of its lists denies the subscription.
    Denied,
    /// The client's grants may not cover all instances. The value changes with those grants.
    Partial(u64),
    /// The client's grants cover every instance.
    Full,
}

impl ServiceAccess {
    pub(crate) fn new(tree: &Tree, authority: &[AclId], selection: &Selection) -> ServiceAccess {
        match ServiceView::for_subscriber(tree, authority, selection.clone()) {
            Ok(view) => ServiceAccess::from_view(&view, authority),
            Err(err) if err.has_code(Code::NoNode) => ServiceAccess::Full,
            Err(_) => ServiceAccess::Denied,
        }
    }

    /// Returns the access of a client that has obtained `view` as a subscriber.
    pub(super) fn from_view(view: &ServiceView<'_>, authority: &[AclId]) -> ServiceAccess {
        let tree = view.tree;
        if !tree.access().are_logins_required() {
            return ServiceAccess::Full;
        }

        let lists = view.selection.required_lists(tree);
        if lists.iter().all(|(list, _)| view.grants().cover_entries(list, Right::Read)) {
            return ServiceAccess::Full;
        }
        ServiceAccess::Partial(tree.rules_fingerprint(authority))
    }
}

/// Returns whether a change to an access control list after `since` has hidden one of the lists or
/// registrations of a service from a client, or revealed one.
pub(crate) fn has_readability_changed(
    tree: &Tree,
    authority: &[AclId],
    selection: &Selection,
    since: Zxid,
) -> bool {
    if tree.last_permission_change() <= since {
        return false;
    }

    let lists = selection.clone().resolve(tree).lists(tree);
    tree.has_readability_changed(since, authority, |path| {
        lists.iter().any(|(list, _)| *list == path || path.parent_str() == Some(list.as_str()))
    })
}

/// Returns whether a client that has a service's list as of `since` needs the complete list,
/// because a delta would not reflect its new permissions. Its earlier grants are unknown, so any
/// change of the rules counts.
pub(crate) fn needs_full_list(
    tree: &Tree,
    authority: &[AclId],
    selection: &Selection,
    since: Zxid,
) -> bool {
    tree.last_rule_change() > since || has_readability_changed(tree, authority, selection, since)
}
