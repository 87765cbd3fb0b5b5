//! Where frameworks keep their instances: which znode is a list of a service, and which of its children are entries.

use std::borrow::Cow;
use std::collections::BTreeSet;

use percent_encoding::percent_decode_str;
use xxhash_rust::xxh3::Xxh3;

use super::custom::CustomLayout;
use super::parse::is_registration;
use super::role::is_key_instance;
use crate::limits::MAPPED_APPLICATIONS_MAX;
use crate::types::{KEYS, PathError, SessionId, ZnodePath};

/// The roots of the built-in layouts.
pub const ROOTS: [&str; 6] =
    ["/services", "/ns", "/dubbo", "/motan", "/microservices", "/serverset"];
/// Children of `/services/<name>` that are directories of roost's own layout, not instances.
pub const DIRECTORIES: [&str; 3] = [PROVIDERS, "consumers", "metadata"];
/// The one with the providers.
pub(super) const PROVIDERS: &str = "providers";
/// The prefix of the names of a serverset's entries.
const MEMBER: &str = "member_";
/// Folders for services in the keys of etcd's clients, which are not part of the names.
const KEY_FOLDERS: [&str; 5] =
    ["service/", "services/", "microservices/", "kitex/registry-etcd/", "micro/registry/"];

/// How a framework arranges a service in the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutKind<'a> {
    /// `/services/<name>/{providers,consumers}/<id>`: roost's own.
    Roost,
    /// `/dubbo/<interface>/{providers,consumers,configurators,routers}/<url>`: Dubbo by interface.
    Dubbo,
    /// `/services/<name>/<id>`: Curator, and frameworks that use it: Spring Cloud Zookeeper, Dubbo by application.
    Curator,
    /// `/motan/<group>/<name>/{server,unavailableServer,client}/<address>`.
    Motan,
    /// `/microservices/<name>/<id>`.
    Kratos,
    /// `/serverset/<path>/member_<number>`; the path is the name.
    Serverset,
    /// `/etcd/<path>/=<id>`: the keys of etcd's clients that are registrations. A directory without any is no list.
    Etcd,
    /// A layout that a policy describes.
    Custom(&'a CustomLayout),
}

impl<'a> LayoutKind<'a> {
    /// The built-in layouts, in the order of [`LayoutKind::rank`].
    pub const BUILT_IN: [LayoutKind<'static>; 7] = [
        LayoutKind::Roost,
        LayoutKind::Dubbo,
        LayoutKind::Curator,
        LayoutKind::Motan,
        LayoutKind::Kratos,
        LayoutKind::Serverset,
        LayoutKind::Etcd,
    ];

    /// Returns its name in queries and answers.
    pub fn name(self) -> &'a str {
        match self {
            LayoutKind::Roost => "roost",
            LayoutKind::Dubbo => "dubbo",
            LayoutKind::Curator => "curator",
            LayoutKind::Motan => "motan",
            LayoutKind::Kratos => "kratos",
            LayoutKind::Serverset => "serverset",
            LayoutKind::Etcd => "etcd",
            LayoutKind::Custom(layout) => &layout.name,
        }
    }

    /// Returns the order of layouts if an instance is registered in several. The first one is shown.
    pub fn rank(self) -> (usize, &'a str) {
        let built_in = LayoutKind::BUILT_IN.iter().position(|layout| *layout == self);
        (built_in.unwrap_or(LayoutKind::BUILT_IN.len()), self.name())
    }

    /// Returns whether Dubbo's rules beside a list of this layout apply to its instances.
    pub fn has_rules(self) -> bool {
        match self {
            LayoutKind::Dubbo => true,
            LayoutKind::Custom(layout) => layout.has_rules(),
            _ => false,
        }
    }

    /// Returns whether the name of a child of a list is that of an entry.
    pub fn is_entry(self, name: &str) -> bool {
        match self {
            LayoutKind::Curator => !DIRECTORIES.contains(&name),
            LayoutKind::Serverset => name.starts_with(MEMBER),
            LayoutKind::Etcd => name.starts_with('='),
            LayoutKind::Custom(layout) => layout.is_entry(name),
            _ => true,
        }
    }

    /// Like [`LayoutKind::contains`], for a child that no conditional transaction has created.
    pub fn has(self, name: &str, data: Option<&[u8]>, is_leased: bool) -> bool {
        self.is_entry(name)
            && (self != LayoutKind::Etcd || is_registration(name, data, is_leased, false))
    }

    /// Returns whether a child of a list is one of its entries. Unlike [`LayoutKind::is_entry`],
    /// this looks at the child itself, because etcd clients keep locks beside their registrations.
    pub fn contains(
        self,
        name: &str,
        data: Option<&[u8]>,
        owner: SessionId,
        is_conditional: bool,
    ) -> bool {
        let may_be_lock = self == LayoutKind::Etcd || is_conditional;

        self.is_entry(name)
            && (!may_be_lock || is_key_instance(self, name, data, owner, is_conditional))
    }
}

/// What the entries of a list are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Category {
    /// Instances that accept requests.
    Provider,
    /// Instances that are registered and do not accept requests yet.
    Unavailable,
    /// Consumers.
    Consumer,
    /// Dubbo's rules that change the weight, status and parameters of instances.
    Configurator,
    /// Dubbo's rules about which consumers call which instances.
    Router,
    /// No entries: the data of the znode name the applications that offer the service.
    Mapping,
}

impl Category {
    /// Returns whether its entries are instances.
    pub fn is_instances(self) -> bool {
        matches!(self, Category::Provider | Category::Unavailable)
    }
}

/// A znode whose children are entries of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List<'a> {
    /// The layout.
    pub layout: LayoutKind<'a>,
    /// What the entries are.
    pub category: Category,
    /// The namespace. Its layouts begin at `/ns/<namespace>`. Empty for the default namespace, whose layouts begin at the root.
    pub namespace: &'a str,
    /// Name of the service, decoded.
    pub service: Cow<'a, str>,
    /// The group, where the layout has it in the path.
    pub group: Option<&'a str>,
}

/// Returns the list at a path in a built-in layout, by the path alone. Cost: O(length), and very little for a path in none.
pub(super) fn list_at(path: &str) -> Option<List<'_>> {
    let (namespace, path) = match path.strip_prefix("/ns/") {
        None => ("", path),
        Some(rest) => rest.split_at(rest.find('/')?),
    };
    let (root, rest) = path.strip_prefix('/')?.split_once('/')?;
    let mut group = None;
    let mut elements = rest.split('/');
    let (layout, service, category) = match root {
        "services" => {
            let service = elements.next()?;
            match elements.next() {
                None => (LayoutKind::Curator, service, Category::Provider),
                Some("providers") => (LayoutKind::Roost, service, Category::Provider),
                Some("consumers") => (LayoutKind::Roost, service, Category::Consumer),
                Some(_) => return None,
            }
        }
        "dubbo" => match (elements.next()?, elements.next()?) {
            ("mapping", service) => (LayoutKind::Dubbo, service, Category::Mapping),
            (service, "providers") => (LayoutKind::Dubbo, service, Category::Provider),
            (service, "consumers") => (LayoutKind::Dubbo, service, Category::Consumer),
            (service, "configurators") => (LayoutKind::Dubbo, service, Category::Configurator),
            (service, "routers") => (LayoutKind::Dubbo, service, Category::Router),
            _ => return None,
        },
        "motan" => {
            group = elements.next();
            let service = elements.next()?;
            let category = match elements.next()? {
                "server" => Category::Provider,
                "unavailableServer" => Category::Unavailable,
                "client" => Category::Consumer,
                _ => return None,
            };
            (LayoutKind::Motan, service, category)
        }
        "microservices" => (LayoutKind::Kratos, elements.next()?, Category::Provider),
        "serverset" => {
            let is_entry = elements.next_back().is_some_and(|name| name.starts_with(MEMBER));
            // Whatever its depth, all of the path is the name.
            let _ = elements.by_ref().count();
            (LayoutKind::Serverset, (!is_entry).then_some(rest)?, Category::Provider)
        }
        _ => return None,
    };
    if elements.next().is_some() {
        return None;
    }
    Some(List { layout, category, namespace, service: decoded(service), group })
}

/// Returns the list that a directory of etcd's keys is if it has registrations.
pub(super) fn list_of_keys(path: &str) -> Option<List<'_>> {
    let below = path.strip_prefix(KEYS)?.strip_prefix('/')?;
    // `^` stands for what comes before a slash at the beginning.
    let below = below.strip_prefix("^/").unwrap_or(below);
    let interface = below.strip_prefix("dubbo/").and_then(|rest| rest.strip_suffix("/providers"));
    let folder = || KEY_FOLDERS.iter().find_map(|folder| below.strip_prefix(folder));
    let service = interface.or_else(folder).unwrap_or(below);
    let is_directory = !below.split('/').any(|part| part.starts_with('='));
    (is_directory && !service.contains('^')).then(|| List {
        layout: LayoutKind::Etcd,
        category: Category::Provider,
        namespace: "",
        service: decoded(service),
        group: None,
    })
}

/// Returns the decoded name of a service, or the name as it is if the result is not UTF-8.
pub(super) fn decoded(service: &str) -> Cow<'_, str> {
    percent_decode_str(service).decode_utf8().unwrap_or(Cow::Borrowed(service))
}

/// Returns the applications that the data of a mapping contain, each once.
pub fn mapped(data: &[u8]) -> Vec<String> {
    let text = std::str::from_utf8(data).unwrap_or_default();
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
    let names: BTreeSet<&str> = names.take(MAPPED_APPLICATIONS_MAX).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// Returns whether the metadata of a revision of a Dubbo application name a service. `None` if they are none. They can be large and are
/// asked for each instance, so it does not parse them.
pub fn offers(metadata: &[u8], service: &str) -> Option<bool> {
    let text = std::str::from_utf8(metadata).ok()?;
    text.contains("\"services\"").then_some(())?;
    // As a name, or in `group/name:version:protocol`.
    let is_whole = |(at, _): (usize, &str)| {
        text[..at].ends_with(['"', '/']) && text[at + service.len()..].starts_with(['"', ':'])
    };
    Some(!service.is_empty() && text.match_indices(service).any(is_whole))
}

/// Returns a directory of a service in roost's own layout: `providers`, `consumers` or `metadata`. Error: a name is not valid in a path.
pub fn own_directory(
    namespace: &str,
    service: &str,
    directory: &str,
) -> Result<ZnodePath, PathError> {
    let service = ZnodePath::parse("/services")?.child(service)?;
    namespaced(namespace, &service.child(directory)?)
}

/// Returns a path of the default namespace, whose name is empty, as it is in another one. Error: the name is not valid in a path.
pub fn namespaced(namespace: &str, path: &ZnodePath) -> Result<ZnodePath, PathError> {
    match namespace {
        "" => Ok(path.clone()),
        name => ZnodePath::parse(&format!("{}{path}", ZnodePath::parse("/ns")?.child(name)?)),
    }
}

/// Returns the path of the metadata of a revision of a Dubbo application. Error: a name is not valid in a path.
pub fn revision_path(
    namespace: &str,
    application: &str,
    revision: &str,
) -> Result<ZnodePath, PathError> {
    let metadata = ZnodePath::parse("/dubbo/metadata")?;
    namespaced(namespace, &metadata.child(application)?.child(revision)?)
}

/// Returns the path of the znode with the applications that offer an interface. Error: the name is not valid in a path.
pub fn mapping_path(namespace: &str, service: &str) -> Result<ZnodePath, PathError> {
    namespaced(namespace, &ZnodePath::parse("/dubbo/mapping")?.child(service)?)
}

/// Returns the lists of instances that a service of this name may have in the built-in layouts.
pub(super) fn instance_lists(namespace: &str, service: &str) -> Result<Vec<ZnodePath>, PathError> {
    let at = |path: String| namespaced(namespace, &ZnodePath::parse(&path)?);
    let mut lists = vec![at(format!("/serverset/{service}"))?];
    if !service.contains('/') {
        lists.push(at(format!("/services/{service}/providers"))?);
        lists.push(at(format!("/services/{service}"))?);
        lists.push(at(format!("/dubbo/{service}/providers"))?);
        lists.push(at(format!("/microservices/{service}"))?);
    }
    Ok(lists)
}

/// Returns the part of an entry in the sign of its list: a hash of its name and of the zxids of its creation and last change. The
/// sign is the wrapping sum of all parts. So it does not depend on the order, and can be updated for one entry.
pub fn sign(id: &str, created: u64, modified: u64) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(id.as_bytes());
    hash.update(&[0]);
    hash.update(&created.to_le_bytes());
    hash.update(&modified.to_le_bytes());
    hash.digest()
}

#[cfg(test)]
mod tests {
    use super::super::custom::Layouts;
    use super::*;

    #[test]
    fn a_list_is_recognised_by_its_path_in_every_namespace() {
        use Category::{Configurator, Consumer, Mapping, Provider, Router, Unavailable};
        use LayoutKind::{Curator, Dubbo, Kratos, Motan, Roost, Serverset};
        for (path, layout, category, service, group) in [
            ("/services/web/providers", Roost, Provider, "web", None),
            ("/services/web/consumers", Roost, Consumer, "web", None),
            ("/services/app", Curator, Provider, "app", None),
            ("/dubbo/org.Demo/providers", Dubbo, Provider, "org.Demo", None),
            ("/dubbo/a%2Fb/consumers", Dubbo, Consumer, "a/b", None),
            ("/dubbo/org.Demo/configurators", Dubbo, Configurator, "org.Demo", None),
            ("/dubbo/org.Demo/routers", Dubbo, Router, "org.Demo", None),
            ("/dubbo/mapping/org.Demo", Dubbo, Mapping, "org.Demo", None),
            ("/motan/g/s/server", Motan, Provider, "s", Some("g")),
            ("/motan/g/s/unavailableServer", Motan, Unavailable, "s", Some("g")),
            ("/motan/g/s/client", Motan, Consumer, "s", Some("g")),
            ("/microservices/k", Kratos, Provider, "k", None),
            ("/serverset/role/env/job", Serverset, Provider, "role/env/job", None),
        ] {
            let list = List { layout, category, namespace: "", service: service.into(), group };
            assert_eq!(list_at(path), Some(list.clone()), "{path}");
            let below = format!("/ns/red{path}");
            assert_eq!(list_at(&below), Some(List { namespace: "red", ..list }), "{below}");
        }
    }

    #[test]
    fn services_of_etcds_clients_have_the_names_that_other_clients_ask_for() {
        for (directory, service) in [
            ("user.rpc", Some("user.rpc")),
            ("service/interactive", Some("interactive")),
            ("^/services/shop", Some("shop")),
            ("^/microservices/user", Some("user")),
            ("^/dubbo/org.Demo/providers", Some("org.Demo")),
            ("prod/shop/v1", Some("prod/shop/v1")),
            ("service", Some("service")),
            ("a/=b", None),
            ("a/^/b", None),
            ("^", None),
        ] {
            let path = format!("/etcd/{directory}");
            let list = list_of_keys(&path);
            assert_eq!(list.as_ref().map(|list| &*list.service), service, "{directory}");
        }
        assert_eq!(list_of_keys("/etcd"), None);
        assert_eq!(list_of_keys("/etcdx/a"), None);
    }

    #[test]
    fn what_no_layout_has_is_only_a_tree() {
        for path in [
            "/",
            "/services",
            "/services/web/metadata",
            "/services/web/providers/a",
            "/dubbo/mapping",
            "/dubbo/mapping/x/y",
            "/dubbo/metadata/app/1",
            "/dubbo/org.Demo",
            "/motan/g/command",
            "/microservices/k/id",
            "/serverset/a/member_01",
            "/servicesx/web/providers",
            "/ns",
            "/ns/services",
            "/ns/red/blue/services/web",
            "/config/a/b",
        ] {
            assert_eq!(list_at(path), None, "{path}");
        }
    }

    #[test]
    fn a_directory_is_no_instance_of_the_service_that_it_belongs_to() {
        let entry = |path: &str| {
            let path = ZnodePath::parse(path).unwrap();
            let layouts = Layouts::default();
            let found = layouts.entry_at(&path);
            found.map(|(list, parent)| (list.layout.name().to_owned(), parent.to_owned()))
        };
        let at = |layout: LayoutKind<'_>, parent: &str| {
            Some((layout.name().to_owned(), parent.to_owned()))
        };
        assert_eq!(entry("/services/web/i"), at(LayoutKind::Curator, "/services/web"));
        assert_eq!(entry("/services/web/metadata"), None);
        assert_eq!(
            entry("/services/web/providers/providers"),
            at(LayoutKind::Roost, "/services/web/providers")
        );
        assert_eq!(entry("/serverset/a/member_7"), at(LayoutKind::Serverset, "/serverset/a"));
        assert_eq!(entry("/serverset/a/b"), None);
    }

    #[test]
    fn a_mapping_names_applications_each_once() {
        assert_eq!(mapped(b"shop, pay,,shop"), ["pay", "shop"]);
        assert_eq!(mapped(b""), [""; 0]);
        assert_eq!(mapped(b"\xff"), [""; 0]);
        assert_eq!(mapped("a,".repeat(9_999).as_bytes()), ["a"]);
        assert_eq!(mapping_path("red", "x").unwrap().as_str(), "/ns/red/dubbo/mapping/x");
    }

    #[test]
    fn the_lists_that_a_name_may_have_are_lists_of_that_name() {
        for namespace in ["", "red"] {
            let lists = instance_lists(namespace, "web").unwrap();
            assert_eq!(lists.len(), 5);
            for path in lists {
                let list = list_at(path.as_str()).unwrap();
                assert_eq!((list.namespace, &*list.service), (namespace, "web"), "{path}");
                assert!(list.category.is_instances());
            }
        }
        assert_eq!(instance_lists("", "a/b").unwrap().len(), 1);
        for (namespace, service) in [("a/b", "web"), ("", ""), ("", "a//b"), ("", "..")] {
            assert!(instance_lists(namespace, service).is_err(), "{namespace:?} {service:?}");
        }
    }

    #[test]
    fn a_revision_says_what_it_offers() {
        let metadata = br#"{"app":"shop","revision":"r1","services":{"red/org.Pay:1.0:dubbo":{"name":"org.Pay",
            "group":"red","params":{"timeout":"3000"}},"org.Refund:tri":{"path":"org.Refund"}}}"#;
        for (service, expected) in [
            ("org.Pay", true),
            ("org.Refund", true),
            ("org.Pa", false),
            ("Pay", false),
            ("", false),
        ] {
            assert_eq!(offers(metadata, service), Some(expected), "{service}");
        }
        assert_eq!(offers(br#"{"services":{}}"#, "org.Pay"), Some(false));
        assert_eq!((offers(b"org.Pay", "org.Pay"), offers(b"\xff", "org.Pay")), (None, None));
    }

    #[test]
    fn a_service_lies_where_its_own_layout_says() {
        let path = |namespace, service| own_directory(namespace, service, "consumers");
        assert_eq!(path("", "a.b:1").unwrap().as_str(), "/services/a.b:1/consumers");
        assert_eq!(path("x", "web").unwrap().as_str(), "/ns/x/services/web/consumers");
        for bad in ["", "a/b", ".", "..", "a\0"] {
            assert!(path("", bad).is_err(), "{bad:?}");
        }
    }
}
