//! Warns about the names in a policy or a grant that match nothing, and suggests the nearest ones.
//!
//! Such a name is no error, because a service or a user may be added later. A warning never reveals
//! a name that the caller could not look up.

use std::collections::BTreeSet;

use serde_json::Value;

use roost_core::access::{Access, Right};
use roost_core::limits::POLICY_TEST_ZNODES_MAX;
use roost_core::policy::{self, Pattern, PolicySpec, Reach};
use roost_core::registry::ServicePattern;
use roost_core::tree::{Tree, permits};
use roost_core::types::{AclId, Perms, key_pattern};

use super::PolicyDraft;
use crate::services::discovery::view::is_browsable;

/// The maximum number of users and groups that one response warns about.
const CLIENT_WARNINGS_MAX: usize = 5;
/// The maximum number of typing errors in a name for which another one is suggested.
const TYPOS_MAX: usize = 2;

/// A name that matches nothing.
struct Unmatched {
    name: String,
    /// What the name should match, such as `service`.
    noun: &'static str,
    nearest: Option<String>,
}

impl Unmatched {
    fn warning(self) -> String {
        // The quotes make stray spaces visible.
        let Unmatched { name, noun, nearest } = self;
        match nearest {
            Some(nearest) => format!("{name:?} matches no {noun}: did you mean {nearest}?"),
            None => format!("{name:?} matches no {noun} yet"),
        }
    }
}

/// Returns the warnings for a grant on `pattern`.
pub(crate) fn grant_warnings(
    tree: &Tree,
    authority: &[AclId],
    pattern: &Pattern,
    grantees: &[String],
) -> Vec<String> {
    let clients = find_clients(tree, authority, grantees.iter().map(|who| who.trim()));
    let unmatched = find_pattern(tree, authority, pattern, false).into_iter().chain(clients);
    unmatched.map(Unmatched::warning).collect()
}

/// Returns the warnings for a policy.
pub(super) fn policy_warnings(
    tree: &Tree,
    authority: &[AclId],
    draft: &PolicyDraft,
) -> Vec<String> {
    let pattern = &draft.policy.pattern;
    let is_admission = matches!(draft.policy.terms, PolicySpec::Admission(_));
    let mut unmatched = Vec::from_iter(find_pattern(tree, authority, pattern, is_admission));

    // The previews of these kinds already say that nothing matches.
    if matches!(
        draft.policy.terms,
        PolicySpec::Overrides(_) | PolicySpec::Export(_) | PolicySpec::Failover(_)
    ) {
        unmatched.retain(|name| name.nearest.is_some());
    }

    if is_admission && tree.access().covers(authority, pattern, Right::Operate) {
        let fields: Value = serde_json::from_slice(&draft.data).unwrap_or_default();
        let rules = ["allow", "deny"].into_iter().filter_map(|side| fields[side].as_array());
        let clients = rules.flatten().filter_map(|rule| rule["who"].as_array()).flatten();
        unmatched.extend(find_clients(tree, authority, clients.filter_map(Value::as_str)));
    }
    unmatched.into_iter().map(Unmatched::warning).collect()
}

/// Returns the warning for a `user:NAME` or a `group:NAME` that matches no user.
pub(crate) fn client_warning(tree: &Tree, authority: &[AclId], who: &str) -> Option<String> {
    find_clients(tree, authority, [who].into_iter()).pop().map(Unmatched::warning)
}

fn find_clients<'a>(
    tree: &Tree,
    authority: &[AclId],
    clients: impl Iterator<Item = &'a str>,
) -> Vec<Unmatched> {
    let known = users_and_groups(tree.access());
    let named = clients.filter_map(|who| who.split_once(':'));
    let unknown = named.filter(|who| matches!(who.0, "user" | "group") && !known.contains(who));
    let may_list_users = tree.may(authority, "/", Right::Administer);

    let mut unmatched = Vec::new();
    for (scheme, name) in BTreeSet::from_iter(unknown).into_iter().take(CLIENT_WARNINGS_MAX) {
        let similar = known.iter().filter_map(|(other_scheme, other)| {
            let rank = (count_typos(name, other)?, *other_scheme != scheme);
            Some((rank, format!("{other_scheme}:{other}")))
        });
        let nearest = similar.min().filter(|_| may_list_users).map(|(_, who)| who);
        unmatched.push(Unmatched { name: format!("{scheme}:{name}"), noun: "user", nearest });
    }
    unmatched
}

fn users_and_groups(access: &Access) -> BTreeSet<(&str, &str)> {
    let mut names = BTreeSet::new();
    for (name, user) in access.users() {
        names.insert(("user", name));
        names.extend(user.groups.iter().map(|group| ("group", group.as_str())));
    }
    names
}

fn find_pattern(
    tree: &Tree,
    authority: &[AclId],
    pattern: &Pattern,
    ignores_case: bool,
) -> Option<Unmatched> {
    if !tree.access().covers(authority, pattern, Right::Read) {
        return None;
    }
    let Some(services) = pattern.services() else { return find_path(tree, authority, pattern) };

    // `service:*` cannot be misspelt.
    if services.name.is_none() && services.namespace.as_deref().is_none_or(str::is_empty) {
        return None;
    }

    let lists = if ignores_case {
        tree.instance_lists_in_any_case(services)
    } else {
        tree.instance_lists_of(services)
    };

    // In an open cluster, everyone may steer, so only the ACLs can keep names private.
    let access = tree.access();
    let is_trusted =
        access.are_logins_required() && access.covers(authority, pattern, Right::Steer);
    if lists.iter().any(|list| is_trusted || tree.is_discoverable(list, authority)) {
        return None;
    }

    // A service without a list of instances, such as a mapped Dubbo interface, finds itself here.
    let nearest = nearest_service(tree, authority, services);
    let name = pattern.to_string();
    (nearest.as_ref() != Some(&name)).then_some(Unmatched { name, noun: "service", nearest })
}

/// Returns the pattern that is most like `wanted` and matches a service.
fn nearest_service(tree: &Tree, authority: &[AclId], wanted: &ServicePattern) -> Option<String> {
    let services = tree.services().all_after(None).take(POLICY_TEST_ZNODES_MAX);
    let similar = services.filter_map(|(namespace, name, lists)| {
        // A service that only runs in another site is no misspelling.
        let is_copy_wanted = wanted.namespace.as_deref().is_some_and(|it| it.contains('@'));
        let namespace = if is_copy_wanted { namespace } else { namespace.split('@').next()? };

        let (name_typos, name) = match wanted.name.as_deref() {
            Some(wanted) => (count_typos(wanted, name)?, name),
            None => (0, "*"),
        };
        let (namespace_typos, namespace) = match wanted.namespace.as_deref() {
            None => (0, "*"),
            // These are the names that Kubernetes, Consul and Nacos give the default namespace.
            Some("default" | "public") if namespace.is_empty() => (1, namespace),
            // The namespace may have been forgotten.
            Some("") if !namespace.is_empty() => (TYPOS_MAX + 1, namespace),
            Some(wanted) => (count_typos(wanted, namespace)?, namespace),
        };

        let separator = if namespace.is_empty() { "" } else { "/" };
        let rank = (name_typos + namespace_typos, !wanted.matches(namespace, name));
        let pattern = format!("service{separator}{namespace}:{name}");
        (pattern.parse::<Pattern>().is_ok() && is_browsable(tree, authority, lists))
            .then_some((rank, pattern))
    });
    similar.min().map(|(_, pattern)| pattern)
}

/// Follows a path pattern down the tree, and reports it if one of its names is missing.
fn find_path(tree: &Tree, authority: &[AclId], pattern: &Pattern) -> Option<Unmatched> {
    // A pattern for a whole layout can wait for its first service.
    let named_part = pattern.as_str().trim_end_matches(['*', '/']);
    if named_part.rfind('/') == Some(0) && tree.layouts().contains_path(named_part) {
        return None;
    }

    let mut folders = vec!["/".to_owned()];
    for (index, segment) in named_part.split('/').enumerate().skip(1) {
        if folders.len() == POLICY_TEST_ZNODES_MAX
            || !folders.iter().all(|folder| is_listable(tree, authority, folder))
        {
            return None;
        }

        let znodes = folders.iter().filter_map(|folder| tree.get(folder));
        let children = znodes.flat_map(|znode| znode.children()).take(POLICY_TEST_ZNODES_MAX);
        if segment == "*" {
            folders = children.map(ToString::to_string).collect();
            continue;
        }

        let paths = folders.iter().map(|it| format!("{}/{segment}", it.trim_end_matches('/')));
        let exists =
            |path: &String| tree.get(path).is_some() && !tree.hides_record(path, authority);
        let found: Vec<String> = paths.filter(exists).collect();
        if found.is_empty() {
            let similar = children.filter_map(|child| {
                let typos = count_typos(segment, child.name())?;
                tree.is_discoverable(child, authority).then_some((typos, child.name()))
            });
            let nearest = similar.min().map(|(_, name)| with_segment(pattern, index, name));
            let name = with_segment(pattern, index, segment);
            return Some(Unmatched { name, noun: "path", nearest });
        }

        drop(children);
        folders = found;
    }
    None
}

fn is_listable(tree: &Tree, authority: &[AclId], folder: &str) -> bool {
    tree.get(folder).is_some_and(|znode| permits(znode.acl(), authority, Perms::READ))
        && policy::may_subscribe(tree.policies(), folder, Reach::Children, authority)
}

/// Formats `pattern` as people write it, with `name` in place of the segment at `index`.
fn with_segment(pattern: &Pattern, index: usize, name: &str) -> String {
    let mut segments: Vec<&str> = pattern.as_str().split('/').collect();
    segments[index] = name;

    let text = segments.join("/");
    key_pattern(&text).unwrap_or(text)
}

/// Returns how many typing errors turn `name` into `typed`, or `None` if they are different names.
/// Case and surrounding spaces do not count, and every error takes three characters.
fn count_typos(typed: &str, name: &str) -> Option<usize> {
    let typed = typed.trim();
    if typed.len().abs_diff(name.len()) > TYPOS_MAX * size_of::<char>() {
        return None;
    }

    let typed: Vec<char> = typed.to_lowercase().chars().collect();
    let name: Vec<char> = name.to_lowercase().chars().collect();
    (0..=TYPOS_MAX.min(name.len() / 3)).find(|edits| is_within_edits(&typed, &name, *edits))
}

/// Returns whether `edits` insertions, deletions, replacements or swaps can turn `a` into `b`.
fn is_within_edits(a: &[char], b: &[char], edits: usize) -> bool {
    let common = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    let (a, b) = (&a[common..], &b[common..]);
    if a.is_empty() || b.is_empty() || edits == 0 {
        return a.len().max(b.len()) <= edits;
    }

    let is_swap = a.get(1) == b.first() && b.get(1) == a.first();
    let mut skips = [(1, 0), (0, 1), (1, 1)].into_iter().chain(is_swap.then_some((2, 2)));
    skips.any(|(in_a, in_b)| is_within_edits(&a[in_a..], &b[in_b..], edits - 1))
}
