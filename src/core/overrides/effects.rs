//! Plans the changes that overrides and drains make to the tree.
//!
//! [`plan`] is a pure function of the tree that finds whatever is missing or obsolete. The next run
//! therefore repairs the effects of a leader change, a lost proposal or a provider that registers
//! again.
//!
//! - If an instance is JSON of roost or Spring Cloud, an etcd key or a textbook provider, the tree
//!   applies the override itself whenever the instance is written. When an override is set or
//!   removed, the plan contains an [`Op::ApplyOverrides`] for each instance that is out of date.
//!   Older members do not know that op, so below [`Feature::OverridesInWrites`] the plan contains
//!   the writes themselves.
//! - A Dubbo provider (`<root>/<interface>/providers/<url>`, possibly within a namespace) is
//!   encoded in its znode's name, which cannot be changed. It gets an `override://…` znode under
//!   `configurators`, which its consumers watch ([`Configurators`]). That znode stays while the
//!   provider is away. The same rules go to the config center, where consumers read them since
//!   Dubbo 3 ([`config_center`]).
//!
//! An instance with a [`Drain`] is shown as draining and with weight 0 until it is gone. This takes
//! precedence over all policies. Since Dubbo 2.7, providers read `configurators` too. They ignore
//! the rule of a drain, but another rule can make them replace their registration with one that has
//! changed parameters. That still counts as the draining instance ([`locate_instance`]).
//!
//! Each effect is recorded in the same transaction, along with the previous value ([`Effect`]).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use serde_json::Value;

use super::config_center;
use super::configurators::{
    Configurators, RuleListsByApplication, is_same_provider, may_have_rules,
};
use super::drain;
use super::index::InstanceIndex;
use super::selected::{Selected, overridable_claim, select_instances, set_at};
use crate::codec;
use crate::limits::{DRAIN_RULES_BYTES_MAX, EFFECTS_PER_LOOK_MAX, OBSERVED_MAX};
use crate::policy::{Kind, Mode, Overrides, policy_path};
use crate::registry::LayoutKind;
use crate::system::{DRAINS, Drain, EFFECTS, EVACUATION_OVERRIDE, Effect, OverridePatch};
use crate::tree::{Tree, Znode};
use crate::types::{CreateMode, Data, Feature, Op, SessionId, ZnodePath};

/// Returns the op that applies a patch to an instance.
type PatchPlanner = fn(&Tree, &ZnodePath, &OverridePatch) -> Option<Op>;

/// The state that the overrides and drains call for.
#[derive(Default)]
struct DesiredState {
    patches: BTreeMap<ZnodePath, OverridePatch>,
    configurators: Configurators,
    /// The names of the drains whose process still runs. Their configurators stay even if the
    /// registration is gone, because a Dubbo provider usually has further registrations.
    ///
    /// They also stay if another drain has the same rule, because a Dubbo 3 consumer pauses for 5 s
    /// on each change, and would read the rules in the config center that much later.
    running_drains: HashSet<String>,
    /// The paths of the drains whose instance has left, by the name of the drain.
    ended_drains: HashMap<String, Vec<ZnodePath>>,
    /// The instances that need no planning, because the tree has [applied](is_applied) their drain.
    settled: HashSet<ZnodePath>,
}

/// Returns whether there are any overrides, drains or effects.
pub fn is_needed(tree: &Tree) -> bool {
    let has_any =
        |path| tree.get(path).is_some_and(|parent: &Arc<Znode>| parent.num_children() > 0);
    !tree.policies().has_none(Kind::Overrides)
        || has_any(EFFECTS)
        || has_any(DRAINS)
        || tree.has_withdrawals()
        || config_center::is_used(tree)
}

/// Returns mutually independent ops that bring the tree in line with its overrides. Anything beyond
/// the limits is left for the next run. Cost: O(znodes under the overrides' patterns), with an
/// upper bound.
pub fn plan(tree: &Tree) -> Vec<Op> {
    plan_with_index(tree, &mut InstanceIndex::default())
}

/// Like [`plan`], with an `index` that is kept between runs. An override of a single instance then
/// costs the same in a service of any size.
pub fn plan_with_index(tree: &Tree, index: &mut InstanceIndex) -> Vec<Op> {
    plan_with(tree, index, patch_op)
}

/// Like [`plan`], but with the writes that each op leads to, so that they can be shown to an
/// operator.
pub fn preview(tree: &Tree) -> Vec<Op> {
    plan_with(tree, &mut InstanceIndex::default(), patch_writes)
}

fn plan_with(tree: &Tree, index: &mut InstanceIndex, patch_op: PatchPlanner) -> Vec<Op> {
    let wanted = desired_state(tree, index);
    let desired = wanted.configurators.desired_znodes();
    let creations = desired.iter().filter_map(|(path, by)| create_configurator_op(tree, path, by));

    // Remove obsolete effects last, so that clients always see either the old effect or the new
    // one.
    let removals = effect_records(tree).filter_map(|(path, target, effect)| match effect {
        Effect::Patched(_) if wanted.patches.contains_key(&target) => None,
        Effect::Patched(_) if wanted.settled.contains(&target) => None,
        Effect::Patched(_) => patch_op(tree, &target, &OverridePatch::default()),
        Effect::Made { .. } if desired.contains_key(&target) => None,
        Effect::Made { policy, .. } if wanted.is_drain_running(tree, &policy) => None,
        Effect::Made { .. } if wanted.configurators.has_overrides_for(&target) => {
            Some(delete_existing(tree, [path, &target]))
        }
        Effect::Made { policy, set_at } => {
            delete_configurator_op(tree, path, &target, &policy, set_at)
        }
    });

    let ops = wanted
        .patch_ops(tree, patch_op)
        .chain(creations)
        .chain(removals)
        .chain(drain::cleanup_ops(tree));
    ops.take(EFFECTS_PER_LOOK_MAX).collect()
}

/// An instance that an override in `observe` mode would change. The zxids of the override and of
/// the instance distinguish it from earlier ones with the same name and path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Observed {
    /// The name of the override.
    pub policy: String,
    set_at: u64,
    /// The path of the instance.
    pub path: ZnodePath,
    czxid: u64,
}

/// Returns the changes that each override in `observe` mode would make on its own. Costs the same
/// as [`plan`].
pub fn observed(tree: &Tree) -> BTreeSet<Observed> {
    observed_with_index(tree, &mut InstanceIndex::default())
}

/// Like [`observed`], with an `index` that is kept between runs.
pub fn observed_with_index(tree: &Tree, index: &mut InstanceIndex) -> BTreeSet<Observed> {
    let mut offered = RuleListsByApplication::new();
    let would_change = |selection: &Selected<'_>| {
        let mut wanted = DesiredState::default();
        // Share the cache of application interfaces, so that they are not read again for each
        // instance.
        wanted.configurators.offered = std::mem::take(&mut offered);
        wanted.add(tree, selection, false);
        offered = std::mem::take(&mut wanted.configurators.offered);
        !wanted.patches.is_empty() || !wanted.configurators.is_empty()
    };

    let observed = select_instances(tree, Mode::Observe, index).into_iter().filter(would_change);
    let observed = observed.map(|Selected { by: (policy, set_at), path, znode, .. }| Observed {
        policy: policy.to_owned(),
        set_at,
        path: path.clone(),
        czxid: znode.stat().czxid.0,
    });
    observed.take(OBSERVED_MAX).collect()
}

/// Collects the effects of all enforced overrides, followed by those of an evacuation and of all
/// drains.
fn desired_state(tree: &Tree, index: &mut InstanceIndex) -> DesiredState {
    let mut wanted = DesiredState::default();
    let mut stopped = HashSet::new();
    for selection in select_instances(tree, Mode::Enforce, index) {
        wanted.add(tree, &selection, false);
        if selection.overrides.stops_traffic() {
            stopped.insert(selection.path);
        }
    }

    for list in tree.withdrawn_lists() {
        wanted.add_evacuation(tree, &list, &stopped);
    }

    for record in tree.get(DRAINS).into_iter().flat_map(|parent| parent.children()) {
        let drain = tree.get(record.as_str()).and_then(|record| Drain::read(record.data()?));
        if let Some((drain, path)) = drain.zip(Drain::target_path(record))
            && !drain::has_successor(tree, &path, &drain)
        {
            if !wanted.patches.contains_key(&path) && is_applied(tree, &path, &drain) {
                wanted.running_drains.insert(drain.name());
                wanted.settled.insert(path);
            } else {
                wanted.add_drain(tree, &path, &drain);
            }
        }
    }
    wanted
}

/// Returns whether the tree has applied `drain`, and nothing else, to a native instance at `path`
/// that needs no rules for Dubbo.
///
/// The tree does so whenever the instance or the drain is written. The leader would otherwise
/// repeat that work for thousands of drains in each run.
fn is_applied(tree: &Tree, path: &ZnodePath, drain: &Drain) -> bool {
    let Some(znode) = tree.get(path.as_str()) else { return false };
    let Some((list, _)) = tree.layouts().entry_at(path) else { return false };
    if !tree.has(Feature::OverridesInWrites)
        || list.layout != LayoutKind::Roost
        || !drain.applies_to(path, znode.stat().czxid, znode.ephemeral_owner())
    {
        return false;
    }

    let (by, name) = (tree.patched(path).by, drain.name());
    let instance = tree.layouts().parse_instance(&list, path.name(), znode.bytes());
    !by.is_empty()
        && by.values().all(|author| *author == name)
        && instance.is_ok_and(|instance| !may_have_rules(path, &instance.metadata))
}

impl DesiredState {
    /// Adds an override of one instance. It takes precedence over those added earlier.
    fn add(&mut self, tree: &Tree, selection: &Selected<'_>, is_drain: bool) {
        let Selected { path, znode, claimed, overrides, by } = selection;
        self.configurators.add(tree, path, claimed, overrides, *by, is_drain);

        let json = if tree.keeps_own_data(path) { tree.translated(path) } else { json_of(znode) };
        let Some(json) = json else { return };
        if let Some(values) = overrides.patch_for(&json) {
            self.patches.entry((*path).clone()).or_default().add(by.0, values);
        } else if (overrides.status.is_some() || overrides.weight.is_some())
            && tree.is_plain_curator(path.as_str(), &json)
        {
            self.patches.entry((*path).clone()).or_default().add_for_curator(by.0, overrides);
        }
    }

    /// Adds the overrides that select the instance at `path`.
    fn add_overrides_of(&mut self, tree: &Tree, path: &ZnodePath) {
        let Some(znode) = tree.get(path.as_str()) else { return };
        let Some(claimed) = overridable_claim(tree, path, znode) else { return };

        let entry = znode.entry(path);
        for (name, overrides) in &tree.selecting_overrides(&entry, tree.role(&entry)) {
            let claimed = claimed.clone();
            let by = (name.as_str(), set_at(tree, name));
            self.add(tree, &Selected { path, znode, claimed, overrides, by }, false);
        }
    }

    fn patch_ops(&self, tree: &Tree, patch_op: PatchPlanner) -> impl Iterator<Item = Op> {
        self.patches.iter().filter_map(move |(path, patch)| patch_op(tree, path, patch))
    }

    /// Takes the local instances of `list` out of service, except those that overrides have already
    /// `stopped` and those that are exempt.
    fn add_evacuation(&mut self, tree: &Tree, list: &ZnodePath, stopped: &HashSet<&ZnodePath>) {
        let overrides = &Overrides::evacuating();
        let paths = tree.get(list.as_str()).into_iter().flat_map(|list| list.children());

        for path in paths.filter(|path| tree.evacuation_applies(path, stopped.contains(path))) {
            if let Some(znode) = tree.get(path.as_str())
                && let Some(claimed) = tree.instance_claim(path, znode).map(Arc::new)
            {
                let by = (EVACUATION_OVERRIDE, 0);
                self.add(tree, &Selected { path, znode, claimed, overrides, by }, false);
            }
        }
    }

    /// Adds the effects of a drain, unless the instance has left.
    fn add_drain(&mut self, tree: &Tree, path: &ZnodePath, drain: &Drain) {
        let overrides = Overrides::draining();
        let name = drain.name();
        let by = (name.as_str(), 0);

        match locate_instance(tree, path, drain) {
            InstanceLocation::At(path, znode) => {
                let Some(claimed) = overridable_claim(tree, &path, znode) else { return };
                let selection = Selected { path: &path, znode, claimed, overrides: &overrides, by };
                self.add(tree, &selection, true);
                self.running_drains.insert(drain.name());
            }
            InstanceLocation::Away => {
                let Some(claimed) = tree.layouts().claim(path.as_str(), None) else { return };
                self.configurators.add(tree, path, &claimed, &overrides, by, true);
            }
            InstanceLocation::Left => {
                self.ended_drains.entry(drain.name()).or_default().push(path.clone());
            }
        }
    }

    /// Returns whether the process of the drain `name` still runs.
    fn is_drain_running(&self, tree: &Tree, name: &str) -> bool {
        let mut left = self.ended_drains.get(name).into_iter().flatten();
        self.running_drains.contains(name)
            || left.any(|path| drain::drained_session(tree, path).is_some())
    }
}

/// Where the instance of a drain is now.
pub enum InstanceLocation<'a> {
    /// The instance is registered at this path.
    At(ZnodePath, &'a Znode),
    /// A Dubbo provider that has removed its registration, and may be about to create another one.
    Away,
    /// The instance is gone for good.
    Left,
}

/// Locates the instance of a drain that started at `path`.
///
/// A Dubbo provider may have a different URL by now. In that case, it is the registration with the
/// same session, address, group and version.
pub fn locate_instance<'a>(
    tree: &'a Tree,
    path: &ZnodePath,
    drain: &Drain,
) -> InstanceLocation<'a> {
    let existing = tree.get(path.as_str());
    if let Some(znode) = existing
        && (tree.is_drained_by(drain, path, znode.stat().czxid, znode.ephemeral_owner())
            || tree.is_drained_run(path, znode.bytes()))
    {
        return InstanceLocation::At(path.clone(), znode);
    }

    let session = drain.session.parse::<SessionId>().ok();
    let session = session.filter(|session| tree.session(*session).is_some());
    // Only Dubbo providers change their path.
    let Some(session) = session.filter(|_| is_same_provider(path, path)) else {
        return InstanceLocation::Left;
    };

    let mut candidates = tree.ephemerals(session).filter(|other| is_same_provider(path, other));
    match candidates.find_map(|other| Some((other.clone(), tree.get(other.as_str())?))) {
        Some((path, znode)) => InstanceLocation::At(path, znode),
        // A different process has registered at the path.
        None if existing.is_some() => InstanceLocation::Left,
        None => InstanceLocation::Away,
    }
}

/// Returns the ops that make a drain visible to consumers, or `None` if the instance offers no way
/// to do so.
pub fn drain_ops(tree: &Tree, path: &ZnodePath, drain: &Drain) -> Option<Vec<Op>> {
    let mut wanted = DesiredState::default();
    wanted.add_drain(tree, path, drain);
    if wanted.patches.is_empty() && wanted.configurators.desired_znodes().is_empty() {
        return None;
    }

    // Apply the drain on top of the overrides that already select the instance.
    if !tree.policies().has_none(Kind::Overrides) {
        wanted = DesiredState::default();
        wanted.add_overrides_of(tree, path);
        wanted.add_drain(tree, path, drain);
    }

    // Create only the drain's own configurators. The next run corrects those of the overrides.
    let mut desired = wanted.configurators.desired_znodes();
    desired.retain(|_, (by, _)| *by == drain.name());
    let creations = desired.iter().filter_map(|(path, by)| create_configurator_op(tree, path, by));

    // If the rules are too large for this transaction, the leader writes them a moment later.
    let mut config_center_ops = config_center::plan_additions(tree, desired.keys().collect());
    if config_center_ops.iter().map(|op| codec::encode(op).len()).sum::<usize>()
        > DRAIN_RULES_BYTES_MAX
    {
        config_center_ops.clear();
    }

    // With this feature, writing the drain's record is enough to change the registration.
    if tree.has(Feature::OverridesInWrites) {
        wanted.patches.clear();
    }

    let ops =
        wanted.patch_ops(tree, patch_writes).chain(creations).chain(config_center_ops).flat_map(
            |op| match op {
                Op::Multi(ops) => ops,
                op => vec![op],
            },
        );
    Some(dedup_creates(ops.collect()))
}

/// Removes ops that would create a parent that an earlier op already creates.
pub fn dedup_creates(ops: Vec<Op>) -> Vec<Op> {
    let mut created = HashSet::new();
    let mut is_new = |op: &Op| match op {
        Op::Create { parent, name, .. } => created.insert((parent.clone(), name.clone())),
        _ => true,
    };

    let ops = ops.into_iter().filter_map(|op| match op {
        Op::Multi(ops) => Some(Op::Multi(ops.into_iter().filter(&mut is_new).collect())),
        op => is_new(&op).then_some(op),
    });
    ops.collect()
}

fn json_of(znode: &Znode) -> Option<Value> {
    serde_json::from_slice(znode.data()?).ok()
}

/// Returns the op that makes an instance show exactly the values in `wanted`, or `None` if it
/// already does.
fn patch_op(tree: &Tree, target: &ZnodePath, wanted: &OverridePatch) -> Option<Op> {
    // This comparison is cheap, while the tree compares an instance with every override.
    let writes = patch_writes(tree, target, wanted)?;
    if !tree.has(Feature::OverridesInWrites) {
        return Some(writes);
    }

    tree.has_outdated_overrides(target).then(|| Op::ApplyOverrides { path: target.clone() })
}

/// Returns the writes that update an instance's data and its effect record, or `None` if both are
/// up to date.
fn patch_writes(tree: &Tree, target: &ZnodePath, wanted: &OverridePatch) -> Option<Op> {
    let record_path = Effect::record_path(target).ok()?;
    let record = tree.get(record_path.as_str());
    let (Some(instance), Some(own)) =
        (tree.get(target.as_str()), tree.registered_for_editing(target))
    else {
        return record.map(|_| Op::Delete { path: record_path, version: None });
    };
    let overlay = wanted.clone().apply(own);

    // Update the effect record.
    let mut ops = match &overlay.record {
        _ if overlay.matches_record(tree.effect_record(target).as_ref()) => Vec::new(),
        Some(record) => tree.put_ops(&record_path, record.data.clone()),
        None => vec![Op::Delete { path: record_path, version: None }],
    };

    // Update the instance. One that keeps its own data is still rewritten whenever its record
    // changes.
    let version = Some(instance.stat().version);
    if tree.keeps_own_data(target) {
        if !ops.is_empty() {
            ops.push(Op::SetData { path: target.clone(), data: instance.data().cloned(), version });
        }
    } else if tree.differs_from(target, &overlay.json) {
        let data = Some(overlay.json.to_data());
        ops.push(Op::SetData { path: target.clone(), data, version });
    }

    if ops.is_empty() {
        return None;
    }
    Some(Op::Multi(ops))
}

/// Returns the op that creates the configurator `target` along with its effect record, or `None` if
/// it already exists.
fn create_configurator_op(tree: &Tree, target: &ZnodePath, by: &(String, u64)) -> Option<Op> {
    if tree.get(target.as_str()).is_some() {
        return None;
    }

    let record = Effect::record_path(target).ok()?;
    let effect = Effect::Made { policy: by.0.clone(), set_at: by.1 };
    let mut ops = tree.put_ops(&record, Data::new(&effect.to_data()));
    ops.extend(tree.create_ops(target, None, CreateMode::Persistent));
    Some(Op::Multi(ops))
}

/// Returns the op that deletes a configurator that no override needs any more. Returns `None` if
/// its override is still in force and the provider is merely away.
fn delete_configurator_op(
    tree: &Tree,
    record: &ZnodePath,
    target: &ZnodePath,
    policy: &str,
    set_at: u64,
) -> Option<Op> {
    let is_enforced = tree
        .policies()
        .get(Kind::Overrides, policy)
        .is_some_and(|current| current.mode == Mode::Enforce);
    let znode = tree.get(&policy_path(Kind::Overrides, policy));
    if is_enforced && znode.is_some_and(|znode| znode.stat().mzxid.0 == set_at) {
        return None;
    }
    Some(delete_existing(tree, [record, target]))
}

/// Returns the op that deletes whichever of `paths` exist.
fn delete_existing(tree: &Tree, paths: [&ZnodePath; 2]) -> Op {
    let existing = paths.into_iter().filter(|path| tree.get(path.as_str()).is_some());
    Op::Multi(existing.map(|path| Op::Delete { path: path.clone(), version: None }).collect())
}

/// Yields each effect record as its own path, the path of its target, and the effect.
pub(super) fn effect_records(tree: &Tree) -> impl Iterator<Item = (&ZnodePath, ZnodePath, Effect)> {
    let records = tree.get(EFFECTS).into_iter().flat_map(|parent| parent.children());
    records.filter_map(|path| {
        let effect = Effect::read(tree.get(path.as_str())?.data()?)?;
        Some((path, Effect::target_path(path)?, effect))
    })
}

#[cfg(test)]
mod tests;
