use std::sync::Arc;

use crate::limits::{BEGINNING_BYTES_MAX, FILTER_BYTES};
use crate::types::{KeyRange, PathError, ZnodePath, table};

table! {
    /// Which events a subscriber receives for a path.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum WatchKind {
        /// The znode itself is created or deleted, or its data changes.
        Data = "data",
        /// A direct child is created or deleted. Also includes the creation and deletion of the
        /// znode itself, to distinguish an empty list from a missing one.
        Children = "children",
        /// Like [`WatchKind::Children`], plus changes to the data of direct children. This suits
        /// the instances of a service, for example.
        ChildrenData = "children_data",
        /// The znode or one of its descendants is created or deleted, or its data changes.
        Subtree = "subtree",
    }

    /// Returns the name that requests use for this kind.
    pub fn name(self) -> &'static str;
}

/// A watched path and the kind of events to report for it. The znode need not exist.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Filter {
    /// The watched path.
    pub path: ZnodePath,
    /// The events to report.
    pub kind: WatchKind,
}

/// The lowercased name of a service. Some clients ignore case, so a change to `Web` must also reach
/// the subscribers of `web`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceName {
    /// The namespace, which is empty for the default namespace.
    pub namespace: Arc<str>,
    name: Arc<str>,
}

impl ServiceName {
    /// Creates the name for the service `name` in `namespace`.
    pub fn new(namespace: &str, name: &str) -> ServiceName {
        ServiceName { namespace: Arc::from(namespace), name: Arc::from(name.to_lowercase()) }
    }
}

/// The service that an event affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AffectedService {
    /// The name of the service.
    pub service: ServiceName,
    /// Whether the event is about one of the service's lists, as opposed to an instance.
    pub is_list: bool,
}

/// What a subscriber watches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Watched {
    /// Znodes, regardless of what they represent.
    Znodes(Filter),
    /// The instances of a service in all layouts.
    Service(ServiceName),
    /// The instances of all services of a namespace.
    Services(Arc<str>),
    /// The names of the services in a namespace, which change when lists are created or deleted.
    Names(Arc<str>),
    /// All znodes whose paths start with the given prefix.
    Beginning(Arc<str>),
}

impl Watched {
    /// Returns what to watch in order to see all changes to the keys in `range`. The result may
    /// also match other keys. Fails if a key is too long.
    pub fn keys(range: &KeyRange) -> Result<Vec<Watched>, PathError> {
        let is_short = |[directory, last]: &[String; 2]| {
            directory.len().max(last.len()) <= BEGINNING_BYTES_MAX
        };
        if let Some(prefixes) = range.path_prefixes().filter(is_short) {
            return Ok(prefixes.map(|prefix| Watched::Beginning(prefix.into())).into());
        }

        let kind = if range.end.is_empty() { WatchKind::Data } else { WatchKind::Subtree };
        Ok(vec![Filter { path: range.subtree_root()?, kind }.into()])
    }

    /// Returns how much this counts towards the limit on watched paths: one slot, plus one for
    /// every [`FILTER_BYTES`] of its names.
    pub fn slots(&self) -> usize {
        let bytes = match self {
            Watched::Znodes(filter) => filter.path.as_str().len(),
            Watched::Service(service) => service.namespace.len() + service.name.len(),
            Watched::Services(text) | Watched::Names(text) | Watched::Beginning(text) => text.len(),
        };
        1 + bytes / FILTER_BYTES
    }
}

impl From<Filter> for Watched {
    fn from(filter: Filter) -> Watched {
        Watched::Znodes(filter)
    }
}
