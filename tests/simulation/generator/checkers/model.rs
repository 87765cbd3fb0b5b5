//! What a user reads in one state of the tree.
//!
//! This walks the tree afresh for every question. It shares the parsers of the layouts and the
//! matching of grants with the server, but none of the code that delivers or caches responses.

use std::collections::BTreeMap;

use roost::types::{AclId, Perms, SessionId, ZnodePath};
use roost::watch::WatchKind;
use roost_core::access::Right;
use roost_core::registry::{DubboRules, Health, Instance, List, OWN_DIRECTORIES, parse_rule};
use roost_core::tree::{Tree, Znode, permits};

use crate::generator::instances::Layout;

/// What a consumer follows.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    /// Znodes over HTTP.
    Znodes(WatchKind, String),
    /// The native folder of a service, and its instances in other layouts as if they were there.
    Providers(&'static str),
    Service(&'static str, Filter),
    /// A znode, its list of children and their data, over ZooKeeper. The list has the key `PATH/`.
    Folder(String),
}

/// Selects some instances of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filter {
    None,
    Zone(&'static str),
    Group(&'static str),
    Layout(&'static str),
    Healthy,
}

/// What a consumer knows about a znode or an instance. What it is not told has the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) created: u64,
    pub(crate) modified: u64,
    pub(crate) text: String,
}

/// Items by their paths.
pub(crate) type View = BTreeMap<String, Item>;

/// The text of an instance that the user may not read, or that nobody can parse.
pub(crate) const UNPARSABLE: &str = "unparsable";

pub(crate) fn describe_instance(status: &str, weight: u64, health: &str, zone: &str) -> String {
    format!("{status}, weight {weight}, {health}, zone {zone:?}")
}

/// Whether a user may follow a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    Allowed,
    /// The user lacks a permission that does not affect the view, so a node may serve or refuse it.
    Either,
    Denied,
}

/// One user in one state.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) tree: &'a Tree,
    pub(super) authority: &'a [AclId],
}

impl<'a> Reader<'a> {
    pub(super) fn access(self, scope: &Scope) -> Access {
        match scope {
            Scope::Znodes(kind, path) => self.access_to_znodes(*kind, path),
            Scope::Providers(service) => {
                self.access_to_znodes(WatchKind::ChildrenData, &Layout::Native.list(service))
            }
            Scope::Service(service, filter) => self.access_to_service(service, *filter),
            // ZooKeeper checks each request by itself, so a part of the folder may be readable.
            Scope::Folder(path) => {
                self.access_to_znodes(WatchKind::Subtree, path).min(Access::Either)
            }
        }
    }

    pub(super) fn view(self, scope: &Scope) -> View {
        match scope {
            Scope::Znodes(kind, path) => self.znodes(*kind, path),
            Scope::Providers(service) => self.providers(service),
            Scope::Service(service, filter) => self.service(service, *filter),
            Scope::Folder(path) => self.folder(path),
        }
    }

    fn acl_permits(self, znode: &Znode) -> bool {
        permits(znode.acl(), self.authority, Perms::READ)
    }

    pub(super) fn is_hidden(self, path: &str) -> bool {
        self.tree.get(path).is_some_and(|znode| !self.acl_permits(znode))
    }

    fn may_follow(self, path: &str) -> bool {
        self.tree.may(self.authority, path, Right::Follow) && !self.is_hidden(path)
    }

    fn access_to_znodes(self, kind: WatchKind, path: &str) -> Access {
        let access = self.tree.access();
        let covers_descendants = match kind {
            WatchKind::Data | WatchKind::Children => true,
            WatchKind::ChildrenData => self.may_follow(&format!("{path}/*")),
            WatchKind::Subtree => {
                !access.are_logins_required()
                    || access.may_below(self.authority, path, Right::Follow)
            }
        };
        if covers_descendants && self.may_follow(path) { Access::Allowed } else { Access::Denied }
    }

    /// A partial list would look like an outage, so every list with instances must be readable.
    fn access_to_service(self, service: &str, filter: Filter) -> Access {
        let mut access = match self.may_follow(&Layout::Curator.list(service)) {
            true => Access::Allowed,
            false => Access::Either,
        };

        for path in self.tree.services().lists("", service).iter() {
            let list = self.tree.layouts().list_at(path.as_str()).expect("it is a list");
            if filter.accepts_list(&list) && !self.may_follow(path.as_str()) {
                let is_needed = list.category.is_instances() && self.tree.holds_instances(path);
                access = access.max(if is_needed { Access::Denied } else { Access::Either });
            }
        }
        access
    }

    fn children(self, path: &str) -> impl Iterator<Item = (&'a ZnodePath, &'a Znode)> + use<'a> {
        let children = self.tree.get(path).into_iter().flat_map(|parent| parent.children());
        children.map(move |child| (child, &**self.tree.get(child.as_str()).expect("it exists")))
    }

    fn znodes(self, kind: WatchKind, path: &str) -> View {
        let Some(root) = self.tree.get(path) else { return View::new() };
        let item = |znode: &Znode| {
            let stat = znode.stat();
            match kind {
                WatchKind::Children => Item { created: stat.czxid.0, ..Item::default() },
                _ => Item {
                    created: stat.czxid.0,
                    modified: stat.mzxid.0,
                    text: text(znode.bytes()),
                },
            }
        };

        // A watch on children says only whether their folder exists.
        let (own, below): (Item, Vec<_>) = match kind {
            WatchKind::Data => (item(root), Vec::new()),
            WatchKind::Children | WatchKind::ChildrenData => {
                (Item::default(), self.children(path).collect())
            }
            WatchKind::Subtree => {
                let descendants = self.tree.descendants(path);
                (item(root), descendants.map(|(path, znode)| (path, &**znode)).collect())
            }
        };

        let mut view = View::from([(path.to_owned(), own)]);
        for (path, znode) in below {
            if self.acl_permits(znode) && !self.tree.is_unlisted_for(path, SessionId::NONE) {
                view.insert(path.to_string(), item(znode));
            }
        }
        view
    }

    fn providers(self, service: &str) -> View {
        let native = Layout::Native.list(service);
        let mut view = self.znodes(WatchKind::ChildrenData, &native);
        view.remove(&native);

        for (list, path, znode) in self.entries(service) {
            let folder = path.parent_str().expect("an entry is in a list");
            let is_listed = folder != native
                && self.access_to_znodes(WatchKind::ChildrenData, folder) == Access::Allowed
                && self.instance(&list, path, znode, Health::Healthy).is_some();
            if is_listed {
                let item = Item { created: znode.stat().czxid.0, ..Item::default() };
                view.insert(path.to_string(), item);
            }
        }
        view
    }

    /// Returns the registrations of a service in all layouts.
    fn entries(self, service: &str) -> Vec<(List<'a>, &'a ZnodePath, &'a Znode)> {
        let mut entries = Vec::new();
        for layout in Layout::ALL {
            for (path, znode) in self.children(&layout.list(service)) {
                let list = path.parent_str().and_then(|list| self.tree.layouts().list_at(list));
                let list = list.filter(|list| self.tree.is_entry(list.layout, path.name(), znode));
                entries.extend(list.map(|list| (list, path, znode)));
            }
        }
        entries
    }

    /// Returns a registration with the operators' changes, if the user can make sense of it.
    fn instance(
        self,
        list: &List<'_>,
        path: &ZnodePath,
        znode: &Znode,
        health: Health,
    ) -> Option<Instance> {
        if !self.acl_permits(znode) || !self.tree.may(self.authority, path.as_str(), Right::Read) {
            return None;
        }

        let effective = self.tree.effective_instance(list, path, znode.bytes(), health);
        let mut instance = effective.ok()?.instance;
        if list.layout.has_rules() {
            let rules = self.children(&format!("/dubbo/{}/configurators", list.service));
            DubboRules::new(rules.filter_map(|(rule, _)| parse_rule(rule.name()).ok()))
                .apply(&mut instance);
        }
        Some(instance)
    }

    fn service(self, service: &str, filter: Filter) -> View {
        let mut view = View::new();
        let mut unhealthy = Vec::new();
        let mut has_healthy = false;

        for (list, path, znode) in self.entries(service) {
            let stat = znode.stat();
            let (health, health_since) = self.tree.entry_health(path, list.layout, stat.czxid);
            if health == Health::Gone || !filter.accepts_list(&list) {
                continue;
            }
            // A hidden list is tolerated while all its entries are invalid, and those stay hidden.
            if self.is_hidden(path.parent_str().expect("an entry is in a list")) {
                continue;
            }

            let text = match self.instance(&list, path, znode, health) {
                None => UNPARSABLE.to_owned(),
                Some(instance) if !filter.accepts(&instance) => continue,
                Some(Instance { status, weight, metadata, .. }) => {
                    match health {
                        Health::Unhealthy => unhealthy.push(path.as_str()),
                        _ => has_healthy = true,
                    }
                    let zone = metadata.get("zone").map_or("", String::as_str);
                    describe_instance(&status, weight.into(), health.name(), zone)
                }
            };
            let modified = stat.mzxid.max(health_since).0;
            view.insert(path.to_string(), Item { created: stat.czxid.0, modified, text });
        }

        if filter == Filter::Healthy && has_healthy {
            view.retain(|path, _| !unhealthy.contains(&path.as_str()));
        }
        view
    }

    /// ZooKeeper clients do not see the stored tree, but one that includes the Curator view.
    fn folder(self, path: &str) -> View {
        let find = |path: &str| self.tree.session_view(path, SessionId::NONE, self.authority, true);
        let item = |path: &str| match find(path).map(|znode| znode.read()) {
            Ok((data, stat)) => {
                Item { created: stat.czxid.0, modified: 0, text: text(data.as_deref()) }
            }
            Err(_) => Item::default(),
        };

        let mut view = View::from([(path.to_owned(), item(path))]);
        if let Ok(folder) = find(path) {
            let mut names = Vec::new();
            folder.each_name(|name| names.push(name.to_owned()));
            for child in names.iter().map(|name| format!("{path}/{name}")) {
                view.insert(child.clone(), item(&child));
            }
            view.insert(format!("{path}/"), Item::list(names));
        }
        view
    }
}

impl Item {
    /// Leaves out the directories of a service. They come and go with its Curator view, but only
    /// its instances have events then.
    pub(crate) fn list(mut names: Vec<String>) -> Item {
        names.retain(|name| !OWN_DIRECTORIES.contains(&name.as_str()));
        names.sort();
        Item { text: names.join(" "), ..Item::default() }
    }
}

impl Filter {
    fn accepts_list(self, list: &List<'_>) -> bool {
        !matches!(self, Filter::Layout(name) if name != list.layout.name())
    }

    fn accepts(self, instance: &Instance) -> bool {
        match self {
            Filter::Zone(zone) => instance.metadata.get("zone").is_some_and(|own| own == zone),
            Filter::Group(group) => instance.group.as_deref() == Some(group),
            Filter::None | Filter::Layout(_) | Filter::Healthy => true,
        }
    }
}

pub(crate) fn text(data: Option<&[u8]>) -> String {
    String::from_utf8_lossy(data.unwrap_or_default()).into_owned()
}
