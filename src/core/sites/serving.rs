//! Reads instances as local consumers see them, or would if this site were not evacuated.
//!
//! The exporter and the failover planner must both look past the evacuation. Otherwise a site that
//! has no alternative would lose the service, and two evacuated sites would send their traffic to
//! each other.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::Value;

use super::choice::HostPort;
use super::failover::RemoteInstance;
use crate::policy::{Kind, Overrides};
use crate::registry::{
    CheckStatus, DUBBO_APPLICATION, DubboRules, EffectiveInstance, EntryRole, Health, Instance,
    LayoutKind, List, StatusSource, StoredEntry, effective, parse_instance, parse_rule,
};
use crate::system::EVACUATION_OVERRIDE;
use crate::tree::{Tree, Znode};
use crate::types::{Data, IMPORTED_LEASE, ZnodePath, bare_host, normalize_host};

/// An instance of this site.
pub(super) struct LocalInstance {
    pub(super) shown: EffectiveInstance,
    /// The registration, with all overrides except the evacuation.
    pub(super) data: Option<Data>,
    pub(super) health: Health,
}

/// The group and the version of an instance.
type Variant = (Option<String>, Option<String>);

/// An instance list of this site.
pub(super) struct LocalList<'a> {
    tree: &'a Tree,
    path: &'a str,
    pub(super) list: List<'a>,
    rules: DubboRules,
    /// The results of [`LocalList::has_working_peer`] so far.
    working_variants: RefCell<BTreeMap<Variant, bool>>,
}

impl<'a> LocalList<'a> {
    /// Returns `None` unless `path` is an instance list.
    pub(super) fn new(tree: &'a Tree, path: &'a str) -> Option<LocalList<'a>> {
        let list = tree.layouts().list_at(path).filter(|list| list.category.is_instances())?;

        let service = path.rsplit_once('/').filter(|_| list.layout.has_rules());
        let rules = service.and_then(|(service, _)| tree.get(&format!("{service}/configurators")));
        let rules = rules.into_iter().flat_map(|rules| rules.children());
        let rules = rules.filter(|rule| !rule.name().ends_with(EVACUATION_OVERRIDE));
        let rules = DubboRules::new(rules.filter_map(|rule| parse_rule(rule.name()).ok()));

        Some(LocalList { tree, path, list, rules, working_variants: RefCell::default() })
    }

    /// Returns the child at `path` if other sites may have it: a local instance that receives
    /// traffic. An importer that understands health also gets those that would if they were not
    /// failing. If the clients of the list's layout cannot see an instance's health, it gets an
    /// unhealthy instance only as a last resort.
    pub(super) fn exportable(
        &self,
        path: &ZnodePath,
        znode: &Znode,
        with_health: bool,
    ) -> Option<LocalInstance> {
        self.instance(path, znode).filter(|LocalInstance { shown, health, .. }| {
            let instance = &shown.instance;
            if with_health && self.list.layout == LayoutKind::Roost {
                return instance.wants_traffic() || shown.status_by == StatusSource::Checks;
            }

            let is_last_resort =
                || with_health && *health == Health::Unhealthy && !self.has_working_peer(instance);
            instance.wants_traffic() && (*health <= Health::Suspect || is_last_resort())
        })
    }

    /// Returns whether the list has a healthy or suspect instance with the group and the version of
    /// `instance`.
    fn has_working_peer(&self, instance: &Instance) -> bool {
        let is_working_peer = |peer: LocalInstance| {
            let shown = peer.shown.instance;
            peer.health <= Health::Suspect
                && shown.wants_traffic()
                && (shown.group == instance.group && shown.release == instance.release)
        };
        let search = || {
            let paths = self.tree.get(self.path).into_iter().flat_map(|list| list.children());
            let mut peers =
                paths.filter_map(|path| self.instance(path, self.tree.get(path.as_str())?));
            peers.any(is_working_peer)
        };

        let variant = (instance.group.clone(), instance.release.clone());
        *self.working_variants.borrow_mut().entry(variant).or_insert_with(search)
    }

    /// Returns the child at `path` if it is a local instance.
    pub(super) fn instance(&self, path: &ZnodePath, znode: &Znode) -> Option<LocalInstance> {
        let tree = self.tree;
        if znode.site().is_some() || !tree.is_instance(path, znode) {
            return None;
        }

        let (health, _) = tree.health(path, znode.stat().czxid);
        let patched = tree.patched(path);
        let evacuated = patched.by.iter().filter(|(_, by)| *by == EVACUATION_OVERRIDE);
        let evacuated: Vec<&String> = evacuated.map(|(pointer, _)| pointer).collect();

        // Data that is never overridden, such as the value of an etcd key, needs no repair.
        let mut data = znode.data().cloned();
        if !evacuated.is_empty() && !tree.keeps_own_data(path) {
            let mut record = tree.effect_record(path)?;
            record.patched.before.retain(|pointer, _| evacuated.contains(&pointer));

            let mut json = tree.parse_for_editing(znode.bytes()?)?;
            json.restore(&record);
            data = Some(json.to_data());
        }

        let mut shown = if evacuated.is_empty() {
            tree.effective_instance(&self.list, path, data.as_deref(), health).ok()?
        } else {
            let mut registered = parse_instance(&self.list, path.name(), data.as_deref()).ok()?;
            if tree.keeps_own_data(path) {
                self.apply_overrides(&znode.entry(path), &mut registered);
            }
            effective(path.name(), registered, &BTreeMap::new(), health)
        };
        self.rules.apply(&mut shown.instance);

        Some(LocalInstance { shown, data, health })
    }

    /// Returns what consumers would see of a copy if it were a failover instance in this list.
    /// Returns `None` if its own site would not even use it as a last resort.
    pub(super) fn preview(&self, remote: &RemoteInstance) -> Option<EffectiveInstance> {
        let RemoteInstance { path, data, instance, health, .. } = remote;
        let mut shown = effective(path.name(), instance.clone(), &BTreeMap::new(), *health);
        let is_critical =
            shown.checked.as_ref().is_some_and(|it| it.worst_status() == CheckStatus::Critical);
        if *health == Health::Gone || (is_critical && !shown.instance.wants_traffic()) {
            return None;
        }

        let entry = StoredEntry {
            path: path.as_str(),
            data: data.as_deref(),
            owner: IMPORTED_LEASE,
            is_conditional: false,
        };
        self.rules.apply(&mut shown.instance);
        self.apply_overrides(&entry, &mut shown.instance);
        Some(shown)
    }

    /// Applies the overrides that select `entry`, whether or not their effects have been written.
    fn apply_overrides(&self, entry: &StoredEntry<'_>, instance: &mut Instance) {
        if self.tree.policies().has_none(Kind::Overrides) {
            return;
        }

        for (_, overrides) in self.tree.selecting_overrides(entry, EntryRole::Instance) {
            if instance.layout == DUBBO_APPLICATION
                || can_override(self.tree, &self.list, entry.path, entry.data, &overrides)
            {
                instance.weight = overrides.weight.unwrap_or(instance.weight);
                instance.metadata.extend(overrides.labels);
                if let Some(status) = overrides.status {
                    instance.status = status;
                }
            }
        }
    }
}

/// Returns whether a registration with `data` at `path` in `list` can express `overrides`.
pub(super) fn can_override(
    tree: &Tree,
    list: &List<'_>,
    path: &str,
    data: Option<&[u8]>,
    overrides: &Overrides,
) -> bool {
    let has_fields =
        |json: Value| overrides.patch_for(&json).is_some() || tree.is_plain_curator(path, &json);
    list.layout.has_rules()
        || matches!(list.layout, LayoutKind::Roost | LayoutKind::Etcd)
        || serde_json::from_slice(data.unwrap_or_default()).is_ok_and(has_fields)
}

pub(super) fn children<'a>(
    tree: &'a Tree,
    list: &ZnodePath,
) -> impl Iterator<Item = (&'a ZnodePath, &'a Znode)> + use<'a> {
    let paths = tree.get(list.as_str()).into_iter().flat_map(|list| list.children());
    paths.filter_map(move |path| Some((path, &**tree.get(path.as_str())?)))
}

pub(super) fn host_port(instance: &Instance) -> HostPort {
    (normalize_host(bare_host(&instance.host)), instance.port)
}
