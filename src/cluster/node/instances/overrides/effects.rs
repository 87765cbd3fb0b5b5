//! What overrides and drains change in the tree. [`plan`] is a function of the tree alone, and finds whatever is missing or left over. So a
//! change of leader, a lost proposal or a provider that registers again is corrected by the next run:
//!
//! - If an instance is JSON of roost or Spring Cloud, or an etcd key, the tree applies the override
//!   itself whenever the instance is written. When an override is set or removed, the plan contains
//!   an [`Op::ApplyOverrides`] for each instance that is out of date. Older members do not know that
//!   op, so below [`Feature::OverridesInWrites`] the plan contains the writes themselves.
//! - A Dubbo provider (`<root>/<interface>/providers/<url>`, also below a namespace) is a name, which cannot change. It gets a
//!   znode `override://…` below `configurators`, which its consumers watch ([`Configurators`]). That stays while the provider
//!   is away. The same rules are in the configuration centre, where consumers since Dubbo 3 read them ([`config_center`]).
//!
//! An instance with a [`Drain`] is shown as draining and without weight until it has gone. This comes after all policies.
//! Providers since Dubbo 2.7 read `configurators` too: they remove their registration and create one with the changed
//! parameters. That is still the instance that is leaving ([`whereabouts`]).
//!
//! Each effect is recorded in the same transaction, with the former value ([`Effect`]).

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use serde_json::Value;

use super::config_center;
use super::configurators::{Configurators, Offered, is_same_provider};
use super::drain;
use super::selected::{Selected, claimed, overrides, selected, set_at};
use crate::codec;
use crate::limits::{DRAIN_RULES_BYTES_MAX, EFFECTS_PER_LOOK_MAX, OBSERVED_MAX};
use crate::policy::{Kind, Mode, Overrides, path_of};
use crate::traffic::{DRAINS, Drain, EFFECTS, Effect, Patched, put_at};
use crate::tree::{Tree, Znode};
use crate::types::{CreateMode, Data, Feature, Op, SessionId, ZnodePath};

/// Values by JSON pointer.
type Patch = BTreeMap<String, Value>;

/// Returns the op that gives an instance these values, which come from these overrides.
type PatchPlanner = fn(&Tree, &ZnodePath, &Patch, &BTreeMap<String, String>) -> Option<Op>;

#[derive(Default)]
struct WantedValues {
    /// With the override that determines each value.
    patches: BTreeMap<ZnodePath, (Patch, BTreeMap<String, String>)>,
    configurators: Configurators,
}

/// Returns whether there are any overrides, drains or effects.
pub(crate) fn is_needed(tree: &Tree) -> bool {
    let has_any = |path| tree.get(path).is_some_and(|all: &Arc<Znode>| all.num_children() > 0);
    !tree.policies().has_none(Kind::Overrides)
        || has_any(EFFECTS)
        || has_any(DRAINS)
        || config_center::is_used(tree)
}

/// Returns the ops that make the tree show the effects of its overrides, each independent of the others. What exceeds the limits
/// is left for the next run. Cost: O(znodes below the patterns of overrides), bounded.
pub(crate) fn plan(tree: &Tree) -> Vec<Op> {
    plan_with(tree, patch_op)
}

/// Like [`plan`], but with the writes that each op leads to, so that they can be shown to an
/// operator.
pub fn preview(tree: &Tree) -> Vec<Op> {
    plan_with(tree, patch_writes)
}

fn plan_with(tree: &Tree, patch_op: PatchPlanner) -> Vec<Op> {
    let wanted = wanted(tree);
    let made = wanted.configurators.made();
    let make = made.iter().filter_map(|(path, by)| make_op(tree, path, by));
    // Old effects are removed last, so that clients always see one or the other.
    let left = notes(tree).filter_map(|(path, target, effect)| match effect {
        Effect::Patched(_) if wanted.patches.contains_key(&target) => None,
        Effect::Patched(_) => patch_op(tree, &target, &Patch::new(), &BTreeMap::new()),
        Effect::Made { .. } if made.contains_key(&target) => None,
        Effect::Made { .. } if wanted.configurators.concern(&target) => {
            Some(gone(tree, [path, &target]))
        }
        Effect::Made { policy, set_at } => unmake_op(tree, path, &target, &policy, set_at),
    });
    let ops = wanted.patch_ops(tree, patch_op).chain(make).chain(left).chain(drain::finished(tree));
    ops.take(EFFECTS_PER_LOOK_MAX).collect()
}

/// A change that an override in `observe` mode would make: the override, its zxid, the znode and its creation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Observed {
    pub(crate) policy: String,
    set_at: u64,
    pub(crate) path: ZnodePath,
    czxid: u64,
}

/// Returns the changes that overrides in `observe` mode would make, each by itself. Cost: like [`plan`].
pub(crate) fn observed(tree: &Tree) -> BTreeSet<Observed> {
    let mut offered = Offered::new();
    let would_change = |one: &Selected<'_>| {
        let mut wanted = WantedValues::default();
        // The interfaces of applications are read once, not for each instance.
        wanted.configurators.offered = std::mem::take(&mut offered);
        wanted.add(tree, one, false);
        offered = std::mem::take(&mut wanted.configurators.offered);
        !wanted.patches.is_empty() || !wanted.configurators.is_empty()
    };
    let observed = selected(tree, Mode::Observe).into_iter().filter(would_change);
    let observed = observed.map(|Selected { by: (policy, set_at), path, znode, .. }| Observed {
        policy: policy.to_owned(),
        set_at,
        path: path.clone(),
        czxid: znode.stat().czxid.0,
    });
    observed.take(OBSERVED_MAX).collect()
}

fn wanted(tree: &Tree) -> WantedValues {
    let mut wanted = WantedValues::default();
    for one in selected(tree, Mode::Enforce) {
        wanted.add(tree, &one, false);
    }
    for note in tree.get(DRAINS).into_iter().flat_map(|all| all.children()) {
        let drain = tree.get(note.as_str()).and_then(|note| Drain::read(note.data()?));
        if let Some((drain, path)) = drain.zip(Drain::target_of(note)) {
            wanted.add_drain(tree, &path, &drain);
        }
    }
    wanted
}

impl WantedValues {
    /// Adds an override of an instance. It takes precedence over earlier ones.
    fn add(&mut self, tree: &Tree, one: &Selected<'_>, is_drain: bool) {
        let Selected { path, znode, claimed, overrides, by } = one;
        self.configurators.add(tree, path, claimed, overrides, *by, is_drain);
        let json = if path.key().is_some() { tree.registered(path) } else { json_of(znode) };
        if let Some(patch) = json.and_then(|json| overrides.patch_for(&json)) {
            let shown = patch.keys().map(|pointer| (pointer.clone(), by.0.to_owned()));
            let (wanted, by) = self.patches.entry((*path).clone()).or_default();
            by.extend(shown);
            wanted.extend(patch);
        }
    }

    fn patch_ops(&self, tree: &Tree, patch_op: PatchPlanner) -> impl Iterator<Item = Op> {
        self.patches.iter().filter_map(move |(path, (patch, by))| patch_op(tree, path, patch, by))
    }

    /// Adds the effects of a drain, until the instance has left.
    fn add_drain(&mut self, tree: &Tree, path: &ZnodePath, drain: &Drain) {
        let overrides = Overrides::draining();
        let name = drain.name();
        let by = (name.as_str(), 0);
        match whereabouts(tree, path, drain) {
            Whereabouts::At(path, znode) => {
                let Some(claimed) = claimed(tree, &path, znode) else { return };
                let one = Selected { path: &path, znode, claimed, overrides: &overrides, by };
                self.add(tree, &one, true);
            }
            Whereabouts::Away => {
                let Some(claimed) = tree.layouts().claim(path.as_str(), None) else { return };
                self.configurators.add(tree, path, &claimed, &overrides, by, true);
            }
            Whereabouts::Left => {}
        }
    }
}

pub(crate) enum Whereabouts<'a> {
    At(ZnodePath, &'a Znode),
    /// A Dubbo provider that has removed its registration, and may be about to create another one.
    Away,
    Left,
}

/// Returns the instance of a drain. A Dubbo provider may have another URL than when the drain began, at `path`: then it is the
/// registration of the same session with the same address, group and version.
pub(crate) fn whereabouts<'a>(tree: &'a Tree, path: &ZnodePath, drain: &Drain) -> Whereabouts<'a> {
    let present = tree.get(path.as_str());
    if let Some(znode) = present
        && drain.applies_to(path, znode.stat().czxid, znode.ephemeral_owner())
    {
        return Whereabouts::At(path.clone(), znode);
    }
    let session = drain.session.parse::<SessionId>().ok();
    let session = session.filter(|session| tree.session(*session).is_some());
    // Instances of other frameworks keep their names.
    let Some(session) = session.filter(|_| is_same_provider(path, path)) else {
        return Whereabouts::Left;
    };
    let mut same = tree.ephemerals(session).filter(|other| is_same_provider(path, other));
    match same.find_map(|other| Some((other.clone(), tree.get(other.as_str())?))) {
        Some((path, znode)) => Whereabouts::At(path, znode),
        // Another process has the path now.
        None if present.is_some() => Whereabouts::Left,
        None => Whereabouts::Away,
    }
}

/// Returns the ops that show that an instance is leaving. `None` if that is impossible.
pub(crate) fn of_drain(tree: &Tree, path: &ZnodePath, drain: &Drain) -> Option<Vec<Op>> {
    let mut wanted = WantedValues::default();
    wanted.add_drain(tree, path, drain);
    if wanted.patches.is_empty() && wanted.configurators.made().is_empty() {
        return None;
    }
    let mut wanted = WantedValues::default();
    let instance = tree.get(path.as_str()).and_then(|it| Some((it, claimed(tree, path, it)?)));
    if let Some((znode, claimed)) = instance {
        for (name, policy, overrides) in overrides(tree, Mode::Enforce) {
            if policy.pattern.matches(path.as_str())
                && overrides.target.selects(path.as_str(), &claimed)
            {
                let (claimed, by) = (claimed.clone(), (name, set_at(tree, name)));
                wanted.add(tree, &Selected { path, znode, claimed, overrides, by }, false);
            }
        }
    }
    wanted.add_drain(tree, path, drain);
    // Overrides stay as they are for the moment, and the next run corrects them.
    let mut made = wanted.configurators.made();
    made.retain(|_, (by, _)| *by == drain.name());
    let make = made.iter().filter_map(|(path, by)| make_op(tree, path, by));
    // If the rules are too large for this transaction, the leader writes them a moment later.
    let mut center = config_center::adding(tree, made.keys().collect());
    if center.iter().map(|op| codec::encode(op).len()).sum::<usize>() > DRAIN_RULES_BYTES_MAX {
        center.clear();
    }

    // From that feature on, writing the drain's note is enough to change the registration.
    if tree.has(Feature::OverridesInWrites) {
        wanted.patches.clear();
    }
    let ops =
        wanted.patch_ops(tree, patch_writes).chain(make).chain(center).flat_map(|op| match op {
            Op::Multi(ops) => ops,
            op => vec![op],
        });
    Some(each_once(ops.collect()))
}

/// Leaves out ops that create a parent that an earlier one creates.
pub(crate) fn each_once(ops: Vec<Op>) -> Vec<Op> {
    let mut made = HashSet::new();
    let mut is_new = |op: &Op| match op {
        Op::Create { parent, name, .. } => made.insert((parent.clone(), name.clone())),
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

/// Returns the op that makes an instance show exactly the values in `wanted`, or `None` if it already
/// does.
fn patch_op(
    tree: &Tree,
    target: &ZnodePath,
    wanted: &Patch,
    by: &BTreeMap<String, String>,
) -> Option<Op> {
    // This comparison is cheap, while the tree compares an instance with every override.
    let writes = patch_writes(tree, target, wanted, by)?;
    if !tree.has(Feature::OverridesInWrites) {
        return Some(writes);
    }

    tree.has_outdated_overrides(target).then(|| Op::ApplyOverrides { path: target.clone() })
}

/// Returns the writes that change the data of an instance and its note, or `None` if both are up to
/// date.
fn patch_writes(
    tree: &Tree,
    target: &ZnodePath,
    wanted: &Patch,
    by: &BTreeMap<String, String>,
) -> Option<Op> {
    let note = Effect::note_of(target).ok()?;
    let noted = tree.get(note.as_str());
    let (present, json) = (tree.get(target.as_str()), tree.registered(target));
    let (Some(present), Some(mut json)) = (present, json) else {
        return noted.map(|_| Op::Delete { path: note, version: None });
    };
    let mut before = Patch::new();
    for (pointer, value) in wanted {
        before.insert(pointer.clone(), json.pointer(pointer).cloned().unwrap_or_default());
        put_at(&mut json, pointer, value.clone());
    }
    let mut ops = Vec::new();
    let effect = Effect::Patched(Patched { shown: wanted.clone(), before, by: by.clone() });
    match (noted.is_some(), wanted.is_empty()) {
        (true, true) => ops.push(Op::Delete { path: note, version: None }),
        (false, true) => {}
        (_, false) if noted.and_then(|it| Effect::read(it.data()?)).as_ref() == Some(&effect) => {}
        (_, false) => ops.extend(tree.put_ops(&note, Data::new(&effect.to_data()))),
    }
    let data = match target.key() {
        Some(_) => (!ops.is_empty()).then(|| present.data().cloned()),
        None => (Some(&json) != json_of(present).as_ref())
            .then(|| Some(Data::new(json.to_string().as_bytes()))),
    };
    if let Some(data) = data {
        let version = Some(present.stat().version);
        ops.push(Op::SetData { path: target.clone(), data, version });
    }
    (!ops.is_empty()).then_some(Op::Multi(ops))
}

/// Returns the op that creates a znode with a note about it. `None` if it exists.
fn make_op(tree: &Tree, target: &ZnodePath, by: &(String, u64)) -> Option<Op> {
    if tree.get(target.as_str()).is_some() {
        return None;
    }
    let note = Effect::note_of(target).ok()?;
    let effect = Effect::Made { policy: by.0.clone(), set_at: by.1 };
    let mut ops = tree.put_ops(&note, Data::new(&effect.to_data()));
    ops.extend(tree.create_ops(target, None, CreateMode::Persistent));
    Some(Op::Multi(ops))
}

/// Returns the op that deletes a znode that no override needs. `None` if its override is valid and only the provider is away.
fn unmake_op(
    tree: &Tree,
    note: &ZnodePath,
    target: &ZnodePath,
    policy: &str,
    set_at: u64,
) -> Option<Op> {
    let holds =
        tree.policies().get(Kind::Overrides, policy).is_some_and(|it| it.mode == Mode::Enforce);
    let znode = tree.get(&path_of(Kind::Overrides, policy));
    if holds && znode.is_some_and(|znode| znode.stat().mzxid.0 == set_at) {
        return None;
    }
    Some(gone(tree, [note, target]))
}

/// Returns the op that deletes those of these znodes that exist.
fn gone(tree: &Tree, paths: [&ZnodePath; 2]) -> Op {
    let present = paths.into_iter().filter(|path| tree.get(path.as_str()).is_some());
    Op::Multi(present.map(|path| Op::Delete { path: path.clone(), version: None }).collect())
}

/// Yields the notes: their path, the path of their znode, and the effect.
pub(crate) fn notes(tree: &Tree) -> impl Iterator<Item = (&ZnodePath, ZnodePath, Effect)> {
    let all = tree.get(EFFECTS).into_iter().flat_map(|all| all.children());
    all.filter_map(|path| {
        let effect = Effect::read(tree.get(path.as_str())?.data()?)?;
        Some((path, Effect::target_of(path)?, effect))
    })
}

#[cfg(test)]
#[path = "effects_test.rs"]
mod effects_test;
