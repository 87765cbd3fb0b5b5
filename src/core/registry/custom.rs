//! Layouts that policies describe: where the entries of a service are, and how to read them.

use super::parse::{Reading, ValueSource};
use super::place::{
    Category, DIRECTORIES, LayoutKind, List, PROVIDERS, ROOTS, decoded, instance_lists, list_at,
    list_of_keys, namespaced,
};
use crate::limits::PARENT_PATH_BYTES_MAX;
use crate::types::{Data, Event, PathError, Stat, ZnodePath, Zxid};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Roots that a custom layout cannot have, because they are in use.
const TAKEN: [&str; 7] =
    ["ns", "dubbo", "motan", "microservices", "serverset", "roost", "zookeeper"];
/// The root of roost's and Curator's layouts. Custom layouts can use folders in it.
const SERVICES: &str = "services";

/// The directory with Dubbo's rules, beside the one with the providers.
const CONFIGURATORS: &str = "configurators";

/// One element of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Element {
    Name(Arc<str>),
    Any,
    Service,
    Namespace,
    Group,
}

/// The paths of entries: `/our/{namespace}/{service}/nodes/{id}`. `*` matches any one element. The last element is `{id}`, with
/// an optional prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    root: Arc<str>,
    elements: Vec<Element>,
    /// The prefix of the names of entries.
    begins: Arc<str>,
}

impl Template {
    /// Parses a template. Error: the reason, as a sentence for people.
    pub fn parse(text: &str) -> Result<Template, String> {
        ZnodePath::parse(text).map_err(|why| why.reason)?;
        // Only the last name of a path can be longer. Nodes of version 0.1 refuse such a template.
        if text.len() > PARENT_PATH_BYTES_MAX {
            let len = text.len();
            return Err(format!("it is {len} bytes long, the limit is {PARENT_PATH_BYTES_MAX}"));
        }
        let mut elements: Vec<&str> = text[1..].split('/').collect();
        let last = elements.pop().unwrap_or_default();
        let begins = last.strip_suffix("{id}").filter(|begins| !begins.contains(['{', '}', '*']));
        let begins = begins.ok_or("it does not end with {id}, the name of an entry")?;
        let element = |text: &&str| match *text {
            "{service}" => Ok(Element::Service),
            "{namespace}" => Ok(Element::Namespace),
            "{group}" => Ok(Element::Group),
            "*" => Ok(Element::Any),
            name if name.contains(['{', '}', '*']) => Err(format!(
                "{name:?} is not one of {{service}}, {{namespace}}, {{group}}, *, and a plain name"
            )),
            name => Ok(Element::Name(Arc::from(name))),
        };
        let elements = elements.iter().map(element).collect::<Result<Vec<Element>, String>>()?;
        for (element, name) in [
            (Element::Service, "{service}"),
            (Element::Namespace, "{namespace}"),
            (Element::Group, "{group}"),
        ] {
            match elements.iter().filter(|other| **other == element).count() {
                0 if element == Element::Service => return Err(format!("it has no {name}")),
                0 | 1 => {}
                _ => return Err(format!("it has {name} more than once")),
            }
        }
        match elements.first() {
            Some(Element::Name(root)) if TAKEN.contains(&&**root) => {
                Err(format!("/{root} has a layout already"))
            }
            Some(Element::Name(root)) if **root == *SERVICES && elements.len() < 3 => {
                let why = "/services/NAME/ID has a layout already: it needs a folder, such as \
                    /services/FOLDER/{service}/{id}";
                Err(why.to_owned())
            }
            Some(Element::Name(root)) => {
                Ok(Template { root: Arc::clone(root), elements, begins: Arc::from(begins) })
            }
            _ => Err("it does not begin with a name".to_owned()),
        }
    }

    /// Returns it as a pattern of paths, with `*` for variable elements.
    pub fn pattern(&self) -> String {
        let names = self.elements.iter().map(|element| match element {
            Element::Name(name) => &**name,
            _ => "*",
        });
        names.chain(["*"]).flat_map(|name| ["/", name]).collect()
    }

    /// Returns whether its services are in folders of `/services`, which the first version did not support.
    pub fn is_in_services(&self) -> bool {
        *self.root == *SERVICES
    }

    /// Returns whether the namespace is part of the template. Otherwise the layout is the same in each namespace.
    fn has_namespace(&self) -> bool {
        self.elements.contains(&Element::Namespace)
    }
}

/// A layout, its name, and how its entries are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CustomLayout {
    /// The name of the policy; empty in the policy itself.
    pub name: Arc<str>,
    /// Where its entries are.
    pub template: Template,
    /// How entries are read.
    pub reading: Reading,
}

impl CustomLayout {
    /// Returns whether a child of a list is an entry, by its name.
    pub(super) fn is_entry(&self, name: &str) -> bool {
        name.starts_with(&*self.template.begins)
    }

    /// Returns whether its entries are Dubbo providers at another path. Then Dubbo's rules are beside their list.
    pub(super) fn has_rules(&self) -> bool {
        let Template { elements, begins, .. } = &self.template;
        let is_providers = matches!(elements.last(), Some(Element::Name(it)) if **it == *PROVIDERS);
        is_providers && begins.is_empty() && self.reading == Reading::Url(ValueSource::Name)
    }

    /// Returns the list at a path. `below` is the namespace whose prefix was removed.
    fn list_at<'a>(&'a self, below: &'a str, path: &'a str) -> Option<List<'a>> {
        if self.template.is_in_services()
            && path.split('/').nth(3).is_some_and(|name| DIRECTORIES.contains(&name))
        {
            // It belongs to a service of roost's own layout.
            return None;
        }
        let (mut namespace, mut service, mut group) = (below, "", None);
        let mut category = Category::Provider;
        let mut names = path.split('/').skip(1);
        let mut elements = self.template.elements.iter().peekable();
        while let Some(element) = elements.next() {
            let name = names.next()?;
            let is_last = elements.peek().is_none();
            let is_rules = || is_last && name == CONFIGURATORS && self.has_rules();
            match element {
                Element::Any => {}
                Element::Name(wanted) if **wanted == *name => {}
                Element::Name(_) if is_rules() => category = Category::Configurator,
                Element::Name(_) => return None,
                Element::Service => service = name,
                Element::Namespace if !below.is_empty() => return None,
                Element::Namespace => namespace = name,
                Element::Group => group = Some(name),
            }
        }
        if names.next().is_some() {
            return None;
        }
        Some(List {
            layout: LayoutKind::Custom(self),
            category,
            namespace,
            service: decoded(service),
            group,
        })
    }

    /// Returns the path of the list of a service, if it follows from the name and the namespace.
    fn list_of(&self, namespace: &str, service: &str) -> Option<Result<ZnodePath, PathError>> {
        let Template { elements, .. } = &self.template;
        let is_open = elements.iter().any(|it| matches!(it, Element::Any | Element::Group));
        let has_namespace = self.template.has_namespace();
        if is_open || service.contains('/') || has_namespace && namespace.is_empty() {
            return None;
        }
        let names = elements.iter().map(|element| match element {
            Element::Name(name) => &**name,
            Element::Namespace => namespace,
            _ => service,
        });
        let path: String = names.flat_map(|name| ["/", name]).collect();
        let below = if has_namespace { "" } else { namespace };
        Some(ZnodePath::parse(&path).and_then(|path| namespaced(below, &path)))
    }
}

/// All layouts, including the built-in ones. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layouts {
    custom: Arc<BTreeMap<Arc<str>, Vec<Arc<CustomLayout>>>>,
    /// The zxid of the latest change of a custom layout; 0 without one.
    changed: Zxid,
    /// Whether the registrations of etcd's clients are services.
    pub has_keys: bool,
}

impl Layouts {
    /// Returns these layouts with the built-in ones. The first one that matches a list has it. `changed` is the zxid of the latest change.
    pub fn new(custom: impl IntoIterator<Item = Arc<CustomLayout>>, changed: Zxid) -> Layouts {
        let mut by_root: BTreeMap<Arc<str>, Vec<Arc<CustomLayout>>> = BTreeMap::new();
        for layout in custom {
            by_root.entry(Arc::clone(&layout.template.root)).or_default().push(layout);
        }
        let changed = if by_root.is_empty() { Zxid(0) } else { changed };
        Layouts { custom: Arc::new(by_root), changed, has_keys: false }
    }

    /// Returns the same layouts, with or without that of [`LayoutKind::Etcd`].
    pub fn with_keys(self, has_keys: bool) -> Layouts {
        Layouts { has_keys, ..self }
    }

    /// Returns since when the entries of a list are read in the present way. One custom layout can take a list from another.
    pub fn read_since(&self, layout: LayoutKind<'_>) -> Zxid {
        match layout {
            LayoutKind::Custom(_) => self.changed,
            _ => Zxid(0),
        }
    }

    /// Returns the list at a path, by the path alone. Cost: O(length) for each layout with its root.
    pub fn list_at<'a>(&'a self, path: &'a str) -> Option<List<'a>> {
        if let Some(list) = list_at(path) {
            return (!self.is_folder(path, &list)).then_some(list);
        }
        let keys = || list_of_keys(path).filter(|_| self.has_keys);
        self.custom_list_at(path).or_else(keys)
    }

    fn custom_list_at<'a>(&'a self, path: &'a str) -> Option<List<'a>> {
        if self.custom.is_empty() {
            return None;
        }
        let (below, path) = match path.strip_prefix("/ns/") {
            None => ("", path),
            Some(rest) => rest.split_at(rest.find('/')?),
        };
        let (root, _) = path.strip_prefix('/')?.split_once('/')?;
        self.custom.get(root)?.iter().find_map(|layout| layout.list_at(below, path))
    }

    /// Returns whether this apparent service of Curator is a folder of services.
    fn is_folder(&self, path: &str, list: &List<'_>) -> bool {
        list.layout == LayoutKind::Curator
            && self.custom.get(SERVICES).is_some_and(|layouts| {
                let name = path.rsplit('/').next().unwrap_or_default();
                let folders = layouts.iter().map(|layout| layout.template.elements.get(1));
                folders.flatten().any(|it| matches!(it, Element::Name(it) if **it == *name))
            })
    }

    /// Returns the list of an entry, and the path of that list.
    pub fn entry_at<'a>(&'a self, path: &'a ZnodePath) -> Option<(List<'a>, &'a str)> {
        let parent = path.parent_str()?;
        let list = self.list_at(parent)?;
        list.layout.is_entry(path.name()).then_some((list, parent))
    }

    /// Returns the list that the znode of an event is or was an entry of.
    pub fn list_of<'a>(&'a self, event: &'a Event) -> Option<List<'a>> {
        let (list, _) = self.entry_at(&event.path)?;
        let has = |data: &Option<Data>, stat: &Stat| {
            let name = event.path.name();
            list.layout.contains(
                name,
                data.as_deref(),
                stat.ephemeral_owner,
                event.is_conditional(),
            )
        };
        let was_one = || event.former.as_deref().is_some_and(|(data, stat)| has(data, stat));
        (has(&event.data, &event.stat) || was_one()).then_some(list)
    }

    /// Returns the lists of instances that a service of this name can have, as far as their paths follow from it. Error: no layout has such
    /// names.
    pub fn instance_lists(
        &self,
        namespace: &str,
        service: &str,
    ) -> Result<Vec<ZnodePath>, PathError> {
        let mut lists = instance_lists(namespace, service)?;
        for layout in self.custom.values().flatten() {
            lists.extend(layout.list_of(namespace, service).transpose()?);
        }
        Ok(lists)
    }

    /// Returns whether a path is at or below the root of a layout, in any namespace.
    pub fn has(&self, path: &str) -> bool {
        let path = match path.strip_prefix("/ns/") {
            None => path,
            Some(rest) => rest.find('/').map_or("", |at| &rest[at..]),
        };
        let root = path.split('/').nth(1).unwrap_or_default();
        let is_built_in = || ROOTS.iter().any(|known| known[1..] == *root);
        root != "ns" && (is_built_in() || self.custom.contains_key(root))
    }

    /// Yields the roots of custom layouts in the default namespace.
    pub fn custom_roots(&self) -> impl Iterator<Item = String> {
        self.custom.keys().map(|root| format!("/{root}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layouts(templates: &[&str]) -> Layouts {
        let layout = |text: &&str| {
            let template = Template::parse(text).unwrap();
            let reading = Reading::Address(ValueSource::Data);
            Arc::new(CustomLayout { name: Arc::from(*text), template, reading })
        };
        Layouts::new(templates.iter().map(layout), Zxid(1))
    }

    #[test]
    fn a_list_is_recognised_by_the_captures_of_its_template() {
        let flat = "/our/{service}/n-{id}";
        let deep = "/our/*/{group}/{service}/live/{id}";
        let named = "/tenants/{namespace}/{service}/{id}";
        let all = layouts(&[flat, deep, named]);
        let at = |path: &str| {
            all.list_at(path).map(|list| {
                let layout = list.layout.name().to_owned();
                let group = list.group.map(str::to_owned);
                (layout, list.namespace.to_owned(), list.service.into_owned(), group)
            })
        };
        let found = |layout: &str, namespace: &str, service: &str, group: Option<&str>| {
            let group = group.map(str::to_owned);
            Some((layout.to_owned(), namespace.to_owned(), service.to_owned(), group))
        };
        assert_eq!(at("/our/web"), found(flat, "", "web", None));
        assert_eq!(at("/our/a%2Fb"), found(flat, "", "a/b", None));
        assert_eq!(at("/ns/red/our/web"), found(flat, "red", "web", None));
        assert_eq!(at("/our/x/g/web/live"), found(deep, "", "web", Some("g")));
        assert_eq!(at("/tenants/red/web"), found(named, "red", "web", None));
        assert_eq!(at("/dubbo/x/providers"), found("dubbo", "", "x", None), "as built in");
        for path in ["/our", "/our/x/g/web/dead", "/other/web", "/ns/red/tenants/blue/web", "/ns"] {
            assert_eq!(at(path), None, "{path}");
        }
        let entry = |path: &str| {
            let path = ZnodePath::parse(path).unwrap();
            all.entry_at(&path).map(|(_, list)| list.to_owned())
        };
        assert_eq!(entry("/our/web/n-1").as_deref(), Some("/our/web"));
        assert_eq!(entry("/our/web/leader"), None);
        assert_eq!(entry("/dubbo/x/providers/y").as_deref(), Some("/dubbo/x/providers"));
    }

    #[test]
    fn services_can_be_in_folders_beside_those_that_are_not() {
        let all = layouts(&["/services/prod/{service}/{id}", "/services/{group}/x/{service}/{id}"]);
        let at = |path: &str| {
            let list = all.list_at(path)?;
            Some((list.layout.name().to_owned(), list.service.into_owned()))
        };
        let found = |layout: &str, service: &str| Some((layout.to_owned(), service.to_owned()));
        assert_eq!(at("/services/prod/web"), found("/services/prod/{service}/{id}", "web"));
        assert_eq!(at("/services/a/x/web"), found("/services/{group}/x/{service}/{id}", "web"));
        assert_eq!(at("/services/prod"), None, "a folder is no service");
        assert_eq!(at("/services/web"), found("curator", "web"));
        assert_eq!(at("/services/prod/providers"), found("roost", "prod"));
        assert_eq!(at("/services/prod/metadata"), None);
        assert_eq!(layouts(&[]).list_at("/services/prod").unwrap().service, "prod");
    }

    #[test]
    fn rules_are_beside_providers_that_are_written_as_dubbo_does() {
        let category = |text: &str, reading: Reading, path: &str| {
            let template = Template::parse(text).unwrap();
            let layout = CustomLayout { name: Arc::from("rpc"), template, reading };
            let all = Layouts::new([Arc::new(layout)], Zxid(0));
            all.list_at(path).map(|list| (list.category, list.service.into_owned()))
        };
        let url = || Reading::Url(ValueSource::Name);
        let (at, rules) = ("/rpc/{service}/providers/{id}", "/rpc/web/configurators");
        let web = |category: Category| Some((category, "web".to_owned()));
        assert_eq!(category(at, url(), "/rpc/web/providers"), web(Category::Provider));
        assert_eq!(category(at, url(), rules), web(Category::Configurator));
        let below = format!("/ns/red{rules}");
        assert_eq!(category(at, url(), &below), web(Category::Configurator));
        assert_eq!(category(at, url(), "/rpc/web/routers"), None);
        assert_eq!(category(at, Reading::Url(ValueSource::Data), rules), None);
        assert_eq!(category("/rpc/{service}/live/{id}", url(), rules), None);
    }

    #[test]
    fn the_lists_that_a_name_says_are_lists_of_that_name() {
        let all = layouts(&[
            "/our/{service}/{id}",
            "/by/{namespace}/{service}/{id}",
            "/a/*/{service}/{id}",
        ]);
        let custom = |namespace: &str| -> Vec<String> {
            let lists = all.instance_lists(namespace, "web").unwrap();
            for path in &lists {
                let list = all.list_at(path.as_str()).unwrap();
                assert_eq!((list.namespace, &*list.service), (namespace, "web"), "{path}");
            }
            lists[5..].iter().map(ToString::to_string).collect()
        };
        assert_eq!(custom(""), ["/our/web"]);
        assert_eq!(custom("red"), ["/by/red/web", "/ns/red/our/web"]);
        assert!(all.instance_lists("", "..").is_err());
    }

    #[test]
    fn what_is_no_template_is_refused_with_what_is_wrong() {
        for (text, word) in [
            ("our/{service}/{id}", "/"),
            ("/our/{service}", "{id}"),
            ("/our/{id}/{service}", "{id}"),
            ("/our/{service}/{id}x", "{id}"),
            ("/our/{id}", "{service}"),
            ("/our/{service}/{service}/{id}", "more than once"),
            ("/our/{colour}/{service}/{id}", "colour"),
            ("/our/x*/{service}/{id}", "x*"),
            ("/{service}/{id}", "begin"),
            ("/services/{service}/{id}", "folder"),
            ("/ns/{namespace}/{service}/{id}", "/ns"),
        ] {
            let why = Template::parse(text).unwrap_err();
            assert!(why.contains(word), "{text}: {why}");
        }
        let template = Template::parse("/our/*/{group}/{service}/n-{id}").unwrap();
        assert_eq!(template.pattern(), "/our/*/*/*/*");
    }
}
