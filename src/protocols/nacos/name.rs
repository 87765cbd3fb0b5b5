//! Nacos service names, and their mapping to the registry.

use roost_core::registry::own_directory;
use roost_core::types::ZnodePath;

use super::fields::{ParameterError, Parameters, either, text};

/// The group of a service that specifies none.
pub(super) const GROUP: &str = "DEFAULT_GROUP";
/// The cluster of an instance that specifies none.
pub(super) const CLUSTER: &str = "DEFAULT";
/// The name that some clients use for the default namespace.
const NAMESPACE: &str = "public";
/// Separates the group from the service in a grouped name.
const SEPARATOR: &str = "@@";

/// A fully qualified service name: namespace, group and service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ServiceName {
    /// The parent znode of the service's instances.
    pub(super) list: ZnodePath,
    /// Empty for the default namespace.
    pub(super) namespace: String,
    pub(super) service: String,
    pub(super) group: String,
}

impl ServiceName {
    /// Builds a name. `service` may include the group, as in `GROUP@@shop`. Fails if the service
    /// name is missing, or is invalid in the registry.
    pub(super) fn new(
        namespace: &str,
        group: &str,
        service: &str,
    ) -> Result<ServiceName, ParameterError> {
        let (group, service) = match service.trim().split_once(SEPARATOR) {
            Some((group, service)) => (group, service),
            None => (group.trim(), service.trim()),
        };
        if service.is_empty() {
            return Err(ParameterError("serviceName is missing".to_owned()));
        }

        let namespace = registry_namespace(namespace).to_owned();
        Ok(ServiceName {
            list: own_directory(&namespace, service, "providers")?,
            namespace,
            service: service.to_owned(),
            group: if group.is_empty() { GROUP } else { group }.to_owned(),
        })
    }

    /// Reads the name from request parameters. Fails like [`ServiceName::new`].
    pub(super) fn read(fields: &Parameters) -> Result<ServiceName, ParameterError> {
        let namespace = either(fields, "namespaceId", "namespace");
        ServiceName::new(&namespace, &text(fields, "groupName"), &text(fields, "serviceName"))
    }

    /// Returns the grouped name, such as `GROUP@@shop`.
    pub(super) fn grouped(&self) -> String {
        grouped(&self.group, &self.service)
    }
}

/// Converts a Nacos namespace to the registry's name for it.
pub(super) fn registry_namespace(namespace: &str) -> &str {
    match namespace.trim() {
        NAMESPACE => "",
        namespace => namespace,
    }
}

pub(super) fn grouped(group: &str, service: &str) -> String {
    format!("{group}{SEPARATOR}{service}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_service_name_are_equal() {
        let name = |namespace, group, service| ServiceName::new(namespace, group, service).unwrap();
        let expected = name("", "", "shop");
        assert_eq!(expected, name("public", GROUP, "DEFAULT_GROUP@@shop"));
        assert_eq!(expected.grouped(), "DEFAULT_GROUP@@shop");

        let other = name("dev", "RED", "shop");
        assert_eq!(other, name("dev", "", "RED@@shop"));
        assert_eq!(other.list.as_str(), "/ns/dev/services/shop/providers");

        for (namespace, service) in [("", ""), ("", "a/b"), ("", "A@@"), ("..", "shop")] {
            assert!(ServiceName::new(namespace, "", service).is_err(), "{namespace:?} {service:?}");
        }
    }
}
