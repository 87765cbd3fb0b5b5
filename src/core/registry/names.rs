//! Names the service that a path belongs to, for patterns such as `service:web`.
//!
//! Policies can add layouts at any time, so a name is never expanded into paths. Each path is
//! resolved to a name instead, by [`Layouts::service_of`].

use std::sync::Arc;

use super::custom::{Layouts, split_off_namespace};
use super::place::{Category, LayoutKind, List, decode_service_name};
use crate::types::{is_below_keys, is_consul_path};

/// The services that a pattern such as `service:web` or `service/prod:*` selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePattern {
    /// The namespace, which is empty for the default one, or `None` for all namespaces.
    pub namespace: Option<Arc<str>>,
    /// The name of the service, or `None` for all services.
    pub name: Option<Arc<str>>,
}

impl ServicePattern {
    /// Returns whether the service `name` in `namespace` is selected.
    pub fn matches(&self, namespace: &str, name: &str) -> bool {
        self.matches_namespace(namespace) && self.matches_name(name)
    }

    /// Returns whether this pattern selects every service that `other` selects.
    pub fn includes(&self, other: &ServicePattern) -> bool {
        (self.namespace.is_none() || self.namespace == other.namespace)
            && (self.name.is_none() || self.name == other.name)
    }

    pub(crate) fn matches_namespace(&self, namespace: &str) -> bool {
        self.namespace.as_deref().is_none_or(|own| own == namespace)
    }

    fn matches_name(&self, name: &str) -> bool {
        self.name.as_deref().is_none_or(|own| own == name)
    }

    /// Returns whether a path segment is the percent-encoded name of a selected service.
    pub(super) fn matches_segment(&self, segment: &str) -> bool {
        self.matches_name(&decode_service_name(segment))
    }

    /// Returns whether `path` is the folder in which Curator lists the names of all services of a
    /// namespace, and all of those are selected.
    pub(crate) fn matches_catalog(&self, path: &str) -> bool {
        let Some((namespace, "/services")) = split_off_namespace(path) else { return false };
        self.name.is_none() && self.matches_namespace(namespace)
    }
}

/// Returns whether `path` is an etcd key or a directory of keys, including another site's copies.
///
/// By its path, each of these belongs to a service. Only the value of a key shows whether it is a
/// registration, or something like a password or a lock.
pub fn is_etcd_path(path: &str) -> bool {
    split_off_namespace(path).is_some_and(|(_, within)| is_below_keys(within))
}

impl Layouts {
    /// Returns the nearest list at or above `path`, which names the service that `path` belongs to.
    /// It judges by the path alone, so see [`is_etcd_path`].
    ///
    /// The tree calls this function while it applies transactions, so any change to its result
    /// requires a new feature level.
    pub fn service_of<'a>(&'a self, path: &'a str) -> Option<List<'a>> {
        if self.rules_out(path) || is_consul_path(path) {
            return None;
        }

        let ancestors = path.rmatch_indices('/').map(|(index, _)| &path[..index]);
        let levels = if is_etcd_path(path) { 1 } else { usize::MAX };
        self.list_at(path).or_else(|| ancestors.take(levels).find_map(|it| self.list_at(it)))
    }

    /// Returns whether `path` and everything that can be under it belong to `services`.
    pub(crate) fn is_subtree_of(&self, services: &ServicePattern, path: &str) -> bool {
        if services.matches_catalog(path) {
            return !self.leads_to_custom_list(&ALL_SERVICES, path);
        }
        let Some(list) = self.service_of(path) else { return false };

        // The folders under a serverset are services of their own.
        let has_nested_services = list.layout == LayoutKind::Serverset && services.name.is_some();

        services.matches(list.namespace, &list.service)
            && !is_etcd_path(path)
            && !has_nested_services
            && !self.leads_to_custom_list(&ALL_SERVICES, path)
    }

    /// Returns whether `path` is a list that can have entries, or a parent of a possible list.
    pub(crate) fn is_on_way_to_list(&self, path: &str) -> bool {
        match self.list_at(path) {
            Some(list) => list.category != Category::Mapping,
            None => self.leads_to(&ALL_SERVICES, path),
        }
    }

    /// Returns whether services of any name can have a list under `path`, as under `/dubbo`.
    pub(crate) fn is_shared_parent(&self, path: &str) -> bool {
        // No pattern can name the service `*`, so it stands for somebody else's.
        self.leads_to(&ServicePattern { namespace: None, name: Some(Arc::from("*")) }, path)
    }

    /// Like [`Layouts::leads_to`], but `path` may spell the name of the service in another case.
    pub(crate) fn leads_to_in_any_case(&self, services: &ServicePattern, path: &str) -> bool {
        if self.leads_to(services, path) {
            return true;
        }
        let Some(name) = services.name.as_deref().filter(|_| self.leads_to(&ALL_SERVICES, path))
        else {
            return false;
        };
        let name = name.to_lowercase();

        // The name of a serverset has several segments, of which `path` may have the first few.
        let folders =
            path.split_once("/serverset/").map(|(_, rest)| decode_service_name(rest) + "/");
        let folders = folders.filter(|folders| name.starts_with(&folders.to_lowercase()));
        let segments = path.split('/').map(decode_service_name);

        segments.filter(|segment| segment.to_lowercase() == name).chain(folders).any(|spelling| {
            let name = Some(Arc::from(&*spelling));
            self.leads_to(&ServicePattern { name, ..services.clone() }, path)
        })
    }

    /// Returns whether one of `services` can have a list under `path`. Directories of etcd keys do
    /// not count, because clients neither create nor traverse them.
    pub(crate) fn leads_to(&self, services: &ServicePattern, path: &str) -> bool {
        match path {
            "/" => return true,
            "/ns" => return services.namespace.as_deref() != Some(""),
            _ if is_etcd_path(path) || is_consul_path(path) => return false,
            _ => {}
        }
        let Some((namespace, within)) = split_off_namespace(path) else {
            return services.matches_namespace(&path["/ns/".len()..]);
        };

        let segments: Vec<&str> = within.split('/').skip(1).collect();
        let leads_to_built_in = match segments[..] {
            ["services" | "dubbo" | "motan" | "microservices" | "serverset"] => true,
            ["dubbo", "mapping"] | ["motan", _] => true,
            ["dubbo", name] | ["motan", _, name] => services.matches_segment(name),
            ["serverset", ..] => {
                let folder = segments[1..].join("/") + "/";
                let folder = decode_service_name(&folder);
                services.name.as_deref().is_none_or(|name| name.starts_with(&*folder))
            }
            _ => false,
        };

        (leads_to_built_in && services.matches_namespace(namespace))
            || self.leads_to_custom_list(services, path)
    }
}

const ALL_SERVICES: ServicePattern = ServicePattern { namespace: None, name: None };
