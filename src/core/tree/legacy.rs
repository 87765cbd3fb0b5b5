//! The rules of earlier feature levels that a later level has replaced.
//!
//! A node follows them during a rolling upgrade, and when it replays a log that a released version
//! wrote. They must match that version exactly, even where it was wrong. The logs in
//! `tests/released/` check this for the rules that change the state.
//!
//! A feature that only adds a rule needs nothing here, just a [`Tree::has`] check in that rule.

use serde_json::Value;

use super::Tree;
use crate::access::Grant;
use crate::policy::{Policy, PolicySpec};
use crate::registry::{Claim, Edition, StoredEntry};
use crate::system::{EFFECTS, Effect, InstanceJson};
use crate::types::{Data, Feature, KeyRange, Op, SessionId, ZnodePath};

/// Returns the rules for parsing registrations before [`Feature::RolesByOrigin`].
pub(super) fn edition(tree: &Tree) -> Edition {
    if tree.has(Feature::LocksAreNotInstances) {
        Edition::Third
    } else if tree.has(Feature::FrameworkReadings) {
        Edition::Second
    } else {
        Edition::First
    }
}

/// Returns whether older members cannot parse `policy`. A layout under the services root is invalid
/// before [`Feature::FrameworkReadings`], and names are before [`Feature::ServiceNames`].
pub(super) fn ignores_policy(tree: &Tree, policy: &Policy) -> bool {
    let is_in_services =
        matches!(&policy.terms, PolicySpec::Layout(layout) if layout.template.is_in_services());

    (is_in_services && !tree.has(Feature::FrameworkReadings))
        || (policy.uses_names() && !tree.has(Feature::ServiceNames))
}

/// Returns whether `data` is a grant that names a service before [`Feature::ServiceNames`].
pub(super) fn ignores_grant(tree: &Tree, data: &[u8]) -> bool {
    !tree.has(Feature::ServiceNames)
        && Grant::parse(data).is_ok_and(|grant| grant.pattern.services().is_some())
}

/// Returns whether the leader must leave a session alone because its instance outlives its
/// provider. Before [`Feature::DeadPrograms`], the tree cannot mark that instance as dead.
pub(super) fn postpones_expiry(tree: &Tree, session: SessionId) -> bool {
    !tree.has(Feature::DeadPrograms) && tree.retained_instance(session).is_some()
}

/// Returns the addresses of an instance before [`Feature::LocksAreNotInstances`], when every znode
/// with an address is an instance.
pub(super) fn claim(tree: &Tree, entry: &StoredEntry<'_>) -> Option<Claim> {
    tree.layouts().claim_with_edition(edition(tree), entry.path, entry.data)
}

/// [`Tree::must_end_on_time`] before [`Feature::LocksAreNotInstances`], when only leases can be
/// exempt from removal protection.
pub(super) fn must_end_on_time(tree: &Tree, id: SessionId) -> bool {
    let is_provider = |path: &ZnodePath| {
        tree.get(path.as_str()).is_some_and(|znode| tree.is_provider(path, znode))
    };
    id.is_lease() && !tree.ephemerals(id).all(is_provider)
}

/// Finds the hidden keys in `range` before [`Feature::HiddenKeys`], when only the override
/// records identify them.
pub(super) fn keys_hidden_by_overrides(tree: &Tree, range: &KeyRange) -> Vec<Data> {
    if tree.has(Feature::HiddenKeys) || !range.hides_instances() || !tree.has_effects() {
        return Vec::new();
    }

    let prefix = range.subtree_root().and_then(|root| Effect::record_path(&root));
    let (Some(records), Ok(prefix)) = (tree.get(EFFECTS), prefix) else { return Vec::new() };

    let records = records.children_after(prefix.as_str());
    let records = records.take_while(|record| record.as_str().starts_with(prefix.as_str()));
    let paths = records.filter_map(Effect::target_path);
    paths.filter(|path| tree.hides_key(range, path)).filter_map(|path| path.key()).collect()
}

/// [`Tree::with_patches`] before [`Feature::OverridesInWrites`], when the node that submits a write
/// has to preserve the operator's values. Returns `None` if `own` can be written as it is.
pub(super) fn apply_recorded_patch(
    tree: &Tree,
    path: &ZnodePath,
    own: &Data,
) -> Option<(Data, Option<Op>)> {
    if tree.has(Feature::OverridesInWrites) {
        return None;
    }

    let stored = tree.effect_record(path)?;
    let record_path = Effect::record_path(path).ok()?;
    let overlay = stored.patch().apply(parse_for_editing(own)?);

    let changed = overlay.record.as_ref().filter(|_| !overlay.matches_record(Some(&stored)));
    let record_op = changed.map(|record| {
        let version = tree.get(record_path.as_str()).map(|znode| znode.stat().version);
        Op::SetData { path: record_path, data: Some(record.data.clone()), version }
    });
    Some((overlay.json.to_data(), record_op))
}

/// Parses a registration before [`Feature::VerbatimJson`], when an override reformats all of it.
pub(super) fn parse_for_editing(data: &[u8]) -> Option<InstanceJson> {
    serde_json::from_slice(data).ok().map(InstanceJson::from_value)
}

/// Compares an imported registration with `data` before [`Feature::VerbatimJson`]. An override may
/// have reformatted the JSON, so equal bytes are not required.
pub(super) fn has_same_json(tree: &Tree, path: &ZnodePath, data: Option<&[u8]>) -> bool {
    let wanted = data.and_then(|data| serde_json::from_slice::<Value>(data).ok());
    wanted.is_some() && tree.registered(path) == wanted
}
