//! Nacos service names, and their mapping to the registry.

use roost_core::registry::native_directory;
use roost_core::types::ZnodePath;

use super::fields::{ParameterError, Parameters, string_param, string_param_or};

/// The group of a service that specifies none.
pub(super) const DEFAULT_GROUP: &str = "DEFAULT_GROUP";
/// The cluster of an instance that specifies none.
pub(super) const DEFAULT_CLUSTER: &str = "DEFAULT";
/// The name that some clients use for the default namespace.
const DEFAULT_NAMESPACE: &str = roost_core::api::NACOS_DEFAULT_NAMESPACE;
/// Separates the group from the service in a grouped name.
const SEPARATOR: &str = "@@";

/// A fully qualified service name: namespace, group and service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ServiceName {
    /// The parent znode of the service's instances.
    pub(super) directory: ZnodePath,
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
            directory: native_directory(&namespace, service, "providers")?,
            namespace,
            service: service.to_owned(),
            group: if group.is_empty() { DEFAULT_GROUP } else { group }.to_owned(),
        })
    }

    /// Reads the name from request parameters. Fails like [`ServiceName::new`].
    pub(super) fn parse(fields: &Parameters) -> Result<ServiceName, ParameterError> {
        let namespace = string_param_or(fields, "namespaceId", "namespace");
        ServiceName::new(
            &namespace,
            &string_param(fields, "groupName"),
            &string_param(fields, "serviceName"),
        )
    }

    /// Returns the grouped name, such as `GROUP@@shop`.
    pub(super) fn grouped(&self) -> String {
        grouped_name(&self.group, &self.service)
    }
}

/// Converts a Nacos namespace to the registry's name for it.
pub(super) fn registry_namespace(namespace: &str) -> &str {
    match namespace.trim() {
        DEFAULT_NAMESPACE => "",
        namespace => namespace,
    }
}

pub(super) fn grouped_name(group: &str, service: &str) -> String {
    format!("{group}{SEPARATOR}{service}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_service_name_are_equal() {
        let name = |namespace, group, service| ServiceName::new(namespace, group, service).unwrap();
        let expected = name("", "", "shop");
        assert_eq!(expected, name("public", DEFAULT_GROUP, "DEFAULT_GROUP@@shop"));
        assert_eq!(expected.grouped(), "DEFAULT_GROUP@@shop");

        let other = name("dev", "RED", "shop");
        assert_eq!(other, name("dev", "", "RED@@shop"));
        assert_eq!(other.directory.as_str(), "/ns/dev/services/shop/providers");

        for (namespace, service) in [("", ""), ("", "a/b"), ("", "A@@"), ("..", "shop")] {
            assert!(ServiceName::new(namespace, "", service).is_err(), "{namespace:?} {service:?}");
        }
    }
}
