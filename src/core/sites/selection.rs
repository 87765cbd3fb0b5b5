//! Decides which `export` and `failover` policies apply to a list of instances.
//!
//! A pattern selects a list by matching either the list or the folder of its service, so that
//! `/services/web` means the same as `/services/web/providers`.

use crate::policy::{ExportPolicy, Kind, Mode, NamedPolicy, Pattern, PolicySpec, by_precedence};
use crate::registry::LayoutKind;
use crate::tree::Tree;
use crate::types::Feature;

/// Returns the paths by which a pattern can select `list`.
fn selectors<'p>(tree: &Tree, list: &'p str) -> impl Iterator<Item = &'p str> + use<'p> {
    // Any member can answer an export request, so all of them must read a pattern in the same way.
    let parsed = tree.layouts().list_at(list).filter(|_| tree.has(Feature::ServicePatterns));

    let service = parsed.zip(list.rsplit_once('/')).and_then(|(parsed, (folder, _))| {
        let is_service = match parsed.layout {
            LayoutKind::Roost | LayoutKind::Dubbo | LayoutKind::Motan => true,
            LayoutKind::Custom(_) => folder.rsplit('/').next() == Some(&*parsed.service),
            _ => false,
        };
        is_service.then_some(folder)
    });
    std::iter::once(list).chain(service)
}

/// Returns whether `pattern` selects `list`.
pub(super) fn selects(tree: &Tree, pattern: &Pattern, list: &str) -> bool {
    selectors(tree, list).any(|path| pattern.matches_in(tree.layouts(), path))
}

/// Returns the policy of `kind` that takes precedence for `list`.
pub(super) fn effective_policy<'a>(
    tree: &'a Tree,
    kind: Kind,
    list: &str,
) -> Option<NamedPolicy<'a>> {
    let policies = selectors(tree, list).filter_map(|path| tree.policies().effective(kind, path));
    policies.max_by(by_precedence)
}

/// Returns the policies that export `list` to `site`.
pub(super) fn export_policies<'a>(tree: &'a Tree, list: &str, site: &str) -> Vec<&'a ExportPolicy> {
    let effective = effective_policy(tree, Kind::Export, list);
    if effective.is_none_or(|(_, policy)| policy.mode != Mode::Enforce) {
        return Vec::new();
    }

    let policies = selectors(tree, list).flat_map(|it| tree.policies().matching(Kind::Export, it));
    let exports = policies.filter_map(|(_, policy)| match &policy.terms {
        PolicySpec::Export(export) if policy.mode == Mode::Enforce => Some(export),
        _ => None,
    });
    exports.filter(|export| export.includes(site)).collect()
}
