//! Identifies the service that a client requests, and locates its registrations in the tree.

use roost_core::policy::Kind;
use roost_core::registry::{
    Category, DUBBO_APPLICATION, Instance, LayoutKind, List, TEXTBOOK_LAYOUT, mapping_path,
    parse_mapping,
};
use roost_core::tree::Tree;
use roost_core::types::{Code, ZnodePath};
use roost_core::watch::{ServiceName, Watched};

use super::delta::is_layout_policy;
use crate::services::ServiceError;

/// A service, with optional filters on its instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Selection {
    /// Empty for the default namespace.
    pub(crate) namespace: String,
    pub(crate) service: String,
    /// Selects only the instances in this layout or framework.
    pub(crate) layout: Option<String>,
    /// Selects only the instances in this group.
    pub(crate) group: Option<String>,
    /// Selects only the instances with this label.
    pub(crate) label: Option<(String, String)>,
    /// Selects only the instances that run in this site.
    pub(crate) omits_failover: bool,
    /// The Dubbo applications whose instances also provide the service. Filled in by `resolve`.
    pub(crate) applications: Vec<String>,
}

/// Returns whether a client can read a service without any permission on `list`. The consumers of
/// the textbook layout were not part of a service before version 0.8.0, and often protect their own
/// folder.
pub(super) fn is_optional(list: &List<'_>) -> bool {
    list.category == Category::Consumer && matches!(list.layout, LayoutKind::Custom(_))
}

impl Selection {
    /// Creates a selection of all instances of a service.
    pub(crate) fn new(namespace: &str, service: &str) -> Selection {
        let namespace = namespace.to_owned();
        let service = service.to_owned();
        Selection { namespace, service, ..Selection::default() }
    }

    /// Fills in the applications that provide this interface, according to Dubbo's mapping in
    /// `tree`.
    pub(crate) fn resolve(mut self, tree: &Tree) -> Selection {
        let mapping = mapping_path(&self.namespace, &self.service).ok();
        let mapping = mapping.filter(|_| self.accepts_layout(LayoutKind::Curator));
        let znode = mapping.and_then(|mapping| tree.get(mapping.as_str()));

        self.applications =
            znode.and_then(|znode| znode.data()).map_or_else(Vec::new, |data| parse_mapping(data));
        self.applications.retain(|name| *name != self.service);
        self
    }

    /// Returns the watches needed to observe the selected instances. Call `resolve` first.
    pub(crate) fn watches(&self) -> Vec<Watched> {
        self.watched_names().map(Watched::Service).collect()
    }

    /// Iterates over the names of the service and its applications. Call `resolve` first.
    pub(crate) fn watched_names(&self) -> impl Iterator<Item = ServiceName> {
        let names = [&self.service].into_iter().chain(&self.applications);
        names.map(|name| ServiceName::new(&self.namespace, name))
    }

    /// Returns the error for a service that does not exist.
    pub(crate) fn not_found_error(&self) -> ServiceError {
        let mut message = format!("there is no service {:?}", self.service);
        if !self.namespace.is_empty() {
            message += &format!(" in namespace {:?}", self.namespace);
        }
        ServiceError::with_message(Code::NoNode, message)
    }

    /// Checks that the selected layout exists. It must be built in, defined by a `layout` policy,
    /// or a framework that uses Curator's layout.
    pub(crate) fn check_layout(&self, tree: &Tree) -> Result<(), ServiceError> {
        let is_known = |name: &String| {
            LayoutKind::BUILT_IN.iter().any(|layout| layout.name() == name)
                || is_curator_framework(name)
                || name == TEXTBOOK_LAYOUT
                || tree.policies().get(Kind::Layout, name).is_some()
        };

        match &self.layout {
            Some(name) if !is_known(name) => {
                let known = LayoutKind::BUILT_IN.map(|layout| layout.name()).join(", ");
                Err(ServiceError::bad_arguments(format!(
                    "layout is {name:?}: expected {known}, {TEXTBOOK_LAYOUT}, spring, {DUBBO_APPLICATION} or the name of a layout policy"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the service's lists, followed by those of its applications.
    pub(crate) fn lists<'a>(&self, tree: &'a Tree) -> Vec<(&'a ZnodePath, List<'a>)> {
        let names = [&self.service].into_iter().chain(&self.applications);
        let paths = names.flat_map(|name| tree.services().lists(&self.namespace, name).iter());
        let lists = paths.filter_map(|path| Some((path, tree.layouts().list_at(path.as_str())?)));

        let is_wanted = |(_, list): &(&ZnodePath, List<'_>)| match list.category {
            Category::Mapping => {
                list.service == self.service && self.accepts_layout(LayoutKind::Curator)
            }
            _ if list.service == self.service => self.accepts_layout(list.layout),
            _ => self.includes_list(list),
        };
        lists.filter(is_wanted).collect()
    }

    /// Returns the lists on which a client needs permission to read the service.
    pub(crate) fn required_lists<'a>(&self, tree: &'a Tree) -> Vec<(&'a ZnodePath, List<'a>)> {
        let mut lists = self.lists(tree);
        if !lists.iter().all(|(_, list)| is_optional(list)) {
            lists.retain(|(_, list)| !is_optional(list));
        }
        lists
    }

    /// Returns whether `list` contains instances of the service.
    pub(crate) fn includes_list(&self, list: &List<'_>) -> bool {
        let is_of_application = || {
            list.layout == LayoutKind::Curator
                && self.applications.iter().any(|name| *name == list.service)
        };

        list.category.is_instances()
            && list.namespace == self.namespace
            && (list.service == self.service || is_of_application())
            && self.accepts_layout(list.layout)
    }

    /// Returns whether a change to the znode at `path` can change which instances belong to the
    /// service.
    pub(crate) fn membership_depends_on(&self, path: &ZnodePath) -> bool {
        let is_mapping = || {
            let mapping = mapping_path(&self.namespace, &self.service);
            mapping.is_ok_and(|mapping| mapping == *path)
        };
        is_layout_policy(path) || (path.name() == self.service && is_mapping())
    }

    /// Returns whether the service has a list in a custom layout.
    pub(crate) fn has_custom_layout(&self, tree: &Tree) -> bool {
        let lists = self.lists(tree);
        lists.iter().any(|(_, list)| matches!(list.layout, LayoutKind::Custom(_)))
    }

    /// Returns whether lists in `layout` can contain selected instances.
    fn accepts_layout(&self, layout: LayoutKind<'_>) -> bool {
        self.layout.as_ref().is_none_or(|name| {
            let is_curator = matches!(layout, LayoutKind::Curator);
            name == layout.name() || (is_curator && is_curator_framework(name))
        })
    }

    /// Returns whether `instance` passes the filters.
    pub(crate) fn matches(&self, instance: &Instance) -> bool {
        // The lists have already been filtered by layout. Frameworks that share Curator's layout
        // can only be told apart by the entry itself.
        let framework = |name: &String| !is_curator_framework(name) || *name == instance.layout;
        self.layout.as_ref().is_none_or(framework)
            && (!self.omits_failover || instance.site.is_none())
            && self.group.as_ref().is_none_or(|group| instance.group.as_ref() == Some(group))
            && self
                .label
                .as_ref()
                .is_none_or(|(key, value)| instance.metadata.get(key) == Some(value))
    }
}

/// Parses a label filter of the form `key=value`.
pub(crate) fn parse_label(text: &str) -> Result<(String, String), ServiceError> {
    let pair = text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
    pair.ok_or_else(|| {
        ServiceError::bad_arguments(format!("label is {text:?}: expected key=value"))
    })
}

/// Returns whether `instance` belongs to a Dubbo application, which provides interfaces.
pub(crate) fn is_dubbo_application(instance: &Instance) -> bool {
    instance.layout == DUBBO_APPLICATION
}

/// Returns whether `name` is a framework that uses Curator's layout.
fn is_curator_framework(name: &str) -> bool {
    matches!(name, "spring" | DUBBO_APPLICATION)
}
