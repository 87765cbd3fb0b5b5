//! Finds the local instances that receive traffic, or would if this site were not evacuated.
//!
//! The exporter and the failover planner must both look past the evacuation. Otherwise a site that
//! has no alternative would lose the service, and two evacuated sites would send their traffic to
//! each other.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::registry::{DubboRules, Health, Instance, List, effective, parse_instance, parse_rule};
use crate::system::{EVACUATION_OVERRIDE, set_at_pointer};
use crate::tree::{Tree, Znode};
use crate::types::{Data, ZnodePath};

/// A local instance that receives traffic.
pub(super) struct ServingInstance {
    pub(super) instance: Instance,
    /// The registration, with all overrides except the evacuation.
    pub(super) data: Option<Data>,
    /// Whether the instance has stopped sending heartbeats.
    pub(super) is_suspect: bool,
}

/// An instance list of this site.
pub(super) struct LocalList<'a> {
    tree: &'a Tree,
    pub(super) list: List<'a>,
    rules: DubboRules,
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

        Some(LocalList { tree, list, rules })
    }

    /// Returns the child at `path` if it is a local instance that receives traffic.
    pub(super) fn serving(&self, path: &ZnodePath, znode: &Znode) -> Option<ServingInstance> {
        let tree = self.tree;
        if znode.site().is_some() || !tree.is_instance(path, znode) {
            return None;
        }

        let (health, _) = tree.health(path, znode.stat().czxid);
        if !matches!(health, Health::Healthy | Health::Suspect) {
            return None;
        }

        let patched = tree.patched(path);
        let evacuated = patched.by.iter().filter(|(_, by)| *by == EVACUATION_OVERRIDE);
        let evacuated: Vec<&String> = evacuated.map(|(pointer, _)| pointer).collect();

        // The value of an etcd key is never overridden, so it needs no repair.
        let mut data = znode.data().cloned();
        if !evacuated.is_empty() && path.key().is_none() {
            let mut json: Value = serde_json::from_slice(znode.bytes()?).ok()?;
            for pointer in &evacuated {
                let own = patched.before.get(*pointer).cloned().unwrap_or_default();
                set_at_pointer(&mut json, pointer, own);
            }
            data = Some(Data::new(json.to_string().as_bytes()));
        }

        let mut instance = if evacuated.is_empty() {
            tree.effective_instance(&self.list, path, data.as_deref(), health).ok()?.instance
        } else {
            let registered = parse_instance(&self.list, path.name(), data.as_deref()).ok()?;
            effective(path.name(), registered, &BTreeMap::new(), health).instance
        };
        self.rules.apply(&mut instance);

        if !instance.wants_traffic() {
            return None;
        }
        Some(ServingInstance { instance, data, is_suspect: health == Health::Suspect })
    }
}
