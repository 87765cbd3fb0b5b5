use std::collections::BTreeSet;

pub use crate::client::model::Instance;
use roost_core::registry::{self, DUBBO_APPLICATION, Layouts};

use crate::client::model::{Opaque, ServiceDelta};

/// Returns whether `instance`, which appears in the list of `service`, really provides that
/// service. The list of a Dubbo interface includes every registration of the applications behind
/// it, but only their Dubbo registrations provide the interface.
fn provides_service(instance: &Instance, service: &str) -> bool {
    let parent = instance.path.rsplit_once('/').map_or("", |(parent, _)| parent);
    let layouts = Layouts::default();
    let list = layouts.list_at(parent);
    list.is_none_or(|list| list.service == service) || instance.layout == DUBBO_APPLICATION
}

/// The registrations of a service as listed by a registry, in any layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries {
    /// The registrations that describe an instance.
    pub instances: Vec<Instance>,
    /// Registrations that are not instances of the service, but count towards the list's checksum.
    /// Each is a path and its contribution to the checksum.
    pub opaque: Vec<(String, u64)>,
}

impl From<Vec<Instance>> for Entries {
    fn from(instances: Vec<Instance>) -> Entries {
        Entries { instances, opaque: Vec::new() }
    }
}

impl Entries {
    /// Splits `delta` into the added or changed entries, the paths of all removed entries, and the
    /// paths of those that deregistered deliberately instead of expiring.
    pub(super) fn from_delta(delta: ServiceDelta) -> (Entries, Vec<String>, Vec<String>) {
        let (instances, others): (Vec<Instance>, Vec<Instance>) = delta
            .upsert
            .into_iter()
            .partition(|instance| provides_service(instance, &delta.service));

        let mut opaque = Vec::new();
        for Opaque { path, id, incarnation, modified, .. } in delta.unparsable {
            opaque.push((path, registry::entry_checksum(&id, incarnation, modified)));
        }
        for instance in others {
            let checksum = sign([&instance]);
            opaque.push((instance.path, checksum));
        }
        let entries = Entries { instances, opaque };

        let deregistered = delta.silent.map_or_else(Vec::new, |silent| {
            let silent = BTreeSet::from_iter(silent);
            delta.remove.iter().filter(|path| !silent.contains(*path)).cloned().collect()
        });
        (entries, delta.remove, deregistered)
    }
}

/// Returns the paths of the entries in `delta` whose access control list denies reading them. Nodes
/// only say so in the reason, whose wording therefore must not change.
pub(super) fn hidden_paths(delta: &ServiceDelta) -> Vec<String> {
    let entries = delta.unparsable.iter();
    let hidden = entries.filter(|entry| entry.reason.starts_with("you may not read it"));
    hidden.map(|entry| entry.path.clone()).collect()
}

/// Returns an order-independent checksum of the instances and their versions: the sum of one hash
/// per instance.
pub fn sign<'a>(instances: impl IntoIterator<Item = &'a Instance>) -> u64 {
    let hash = |instance: &Instance| {
        registry::entry_checksum(&instance.id, instance.incarnation, instance.modified)
    };
    instances.into_iter().fold(0, |sum: u64, instance| sum.wrapping_add(hash(instance)))
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::{Entries, Instance, registry, sign};
    use crate::client::model::ServiceDelta;

    /// Returns an instance that is up on port 80, with `id` as its znode path.
    pub(crate) fn instance(id: &str, modified: u64) -> Instance {
        Instance {
            id: id.to_owned(),
            path: id.to_owned(),
            layout: "roost".to_owned(),
            incarnation: 1,
            modified,
            ..Instance::fixed(&format!("host-{id}"), 80)
        }
    }

    #[test]
    fn checksum_depends_on_the_set_but_not_on_its_order() {
        let a = instance("a", 1);
        let b = instance("b", 2);
        assert_eq!(sign([&a, &b]), sign([&b, &a]));
        assert_ne!(sign([&a, &b]), sign([&a]));
        assert_ne!(sign([&a, &b]), sign([&a, &instance("b", 3)]));
        assert_ne!(sign([&a]), sign([&Instance { incarnation: 2, ..a.clone() }]));
        assert_eq!(sign([]), 0);
    }

    #[test]
    fn only_dubbo_registrations_of_an_application_provide_its_interface() {
        let registration = |path: &str, layout: &str| {
            json!({"id": path.rsplit('/').next(), "host": "h", "port": 1, "weight": 1, "status": "up",
                "path": path, "layout": layout, "incarnation": 1, "modified": 2})
        };
        let delta = json!({"service": "org.Pay", "namespace": "red", "to": 3, "full": true, "remove": [],
        "unparsable": [{"id": "u", "reason": "r", "path": "/ns/red/services/shop/u", "incarnation": 1, "modified": 2}],
        "upsert": [
            registration("/ns/red/dubbo/org.Pay/providers/a", "dubbo"),
            registration("/ns/red/services/org.Pay/b", "spring"),
            registration("/ns/red/services/shop/c", "dubbo_application"),
            registration("/ns/red/services/shop/d", "spring"),
            registration("/mesh/org.Pay/e", "mesh"),
        ]});
        let delta: ServiceDelta = serde_json::from_value(delta).unwrap();

        let (entries, ..) = Entries::from_delta(delta);
        let ids: Vec<&str> =
            entries.instances.iter().map(|instance| instance.id.as_str()).collect();
        assert_eq!(ids, ["a", "b", "c", "e"]);

        let opaque: Vec<(&str, u64)> =
            entries.opaque.iter().map(|(path, sign)| (path.as_str(), *sign)).collect();
        let expected = ["u", "d"].map(|id| registry::entry_checksum(id, 1, 2));
        assert_eq!(
            opaque,
            [("/ns/red/services/shop/u", expected[0]), ("/ns/red/services/shop/d", expected[1])],
            "they are included in the checksum"
        );
    }
}
