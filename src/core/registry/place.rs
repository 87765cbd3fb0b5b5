//! Where each framework stores its instances: which znodes are a service's lists, and which of
//! their children are entries.

use std::borrow::Cow;
use std::collections::BTreeSet;

use percent_encoding::percent_decode_str;
use xxhash_rust::xxh3::Xxh3;

use super::custom::CustomLayout;
use super::edition::Edition;
use super::parse::is_registration;
use super::role::is_key_instance;
use crate::limits::MAPPED_APPLICATIONS_MAX;
use crate::types::{KEYS, PathError, SessionId, ZnodePath};

/// The roots of the built-in layouts.
pub const ROOTS: [&str; 6] =
    ["/services", "/ns", "/dubbo", "/motan", "/microservices", "/serverset"];
/// The children of `/services/<name>` that are directories of the native layout rather than
/// instances.
pub const DIRECTORIES: [&str; 3] = [PROVIDERS, "consumers", "metadata"];
/// The directory that contains the providers.
pub(super) const PROVIDERS: &str = "providers";
/// The name prefix of serverset entries.
const MEMBER: &str = "member_";
/// Conventional etcd key prefixes that are not part of the service name.
const ETCD_SERVICE_PREFIXES: [&str; 5] =
    ["service/", "services/", "microservices/", "kitex/registry-etcd/", "micro/registry/"];

/// How a framework arranges a service in the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutKind<'a> {
    /// `/services/<name>/{providers,consumers}/<id>`: roost's native layout.
    Roost,
    /// `/dubbo/<interface>/{providers,consumers,configurators,routers}/<url>`: Dubbo's
    /// interface-level discovery.
    Dubbo,
    /// `/services/<name>/<id>`: Curator, and the frameworks built on it, such as Spring Cloud
    /// Zookeeper and Dubbo's application-level discovery.
    Curator,
    /// `/motan/<group>/<name>/{server,unavailableServer,client}/<address>`.
    Motan,
    /// `/microservices/<name>/<id>`.
    Kratos,
    /// `/serverset/<path>/member_<number>`, where the path is the service name.
    Serverset,
    /// `/etcd/<path>/=<id>`: etcd keys that are registrations. A directory without any
    /// registrations is not a list.
    Etcd,
    /// A layout defined by a policy.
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

    /// Returns the name of the layout, as used in queries and responses.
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

    /// Returns a sort key for layouts. If an instance is registered in several layouts, the one
    /// with the lowest key is shown.
    pub fn rank(self) -> (usize, &'a str) {
        let built_in = LayoutKind::BUILT_IN.iter().position(|layout| *layout == self);
        (built_in.unwrap_or(LayoutKind::BUILT_IN.len()), self.name())
    }

    /// Returns whether instances in this layout are subject to the Dubbo rules stored next to their
    /// list.
    pub fn has_rules(self) -> bool {
        match self {
            LayoutKind::Dubbo => true,
            LayoutKind::Custom(layout) => layout.has_rules(),
            _ => false,
        }
    }

    /// Returns whether a child of a list could be an entry, judging by its `name` alone.
    pub fn is_entry(self, name: &str) -> bool {
        match self {
            LayoutKind::Curator => !DIRECTORIES.contains(&name),
            LayoutKind::Serverset => name.starts_with(MEMBER),
            LayoutKind::Etcd => name.starts_with('='),
            LayoutKind::Custom(layout) => layout.is_entry(name),
            _ => true,
        }
    }

    /// Like [`LayoutKind::contains`], for a child that was not created by a conditional
    /// transaction.
    pub fn contains_unconditional(self, name: &str, data: Option<&[u8]>, is_leased: bool) -> bool {
        self.is_entry(name)
            && (self != LayoutKind::Etcd
                || is_registration(Edition::Present, name, data, is_leased, false))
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
        self.contains_in_edition(Edition::Present, name, data, owner, is_conditional)
    }

    /// Like [`LayoutKind::contains`], according to `edition`.
    pub(crate) fn contains_in_edition(
        self,
        edition: Edition,
        name: &str,
        data: Option<&[u8]>,
        owner: SessionId,
        is_conditional: bool,
    ) -> bool {
        let may_be_lock = self == LayoutKind::Etcd || is_conditional;

        self.is_entry(name)
            && (!may_be_lock || is_key_instance(edition, self, name, data, owner, is_conditional))
    }
}

/// The kind of entries that a list contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Category {
    /// Instances that accept requests.
    Provider,
    /// Instances that are registered but do not accept requests yet.
    Unavailable,
    /// Consumers.
    Consumer,
    /// Dubbo's rules that change the weight, status and parameters of instances.
    Configurator,
    /// Dubbo's rules about which consumers call which instances.
    Router,
    /// No entries. Instead, the znode's data lists the applications that provide the service.
    Mapping,
}

impl Category {
    /// Returns whether the entries are instances.
    pub fn is_instances(self) -> bool {
        matches!(self, Category::Provider | Category::Unavailable)
    }
}

/// A znode whose children are entries of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List<'a> {
    /// The layout that the list belongs to.
    pub layout: LayoutKind<'a>,
    /// The kind of entries in the list.
    pub category: Category,
    /// The namespace, whose layouts are rooted at `/ns/<namespace>`. Empty for the default
    /// namespace, whose layouts are rooted at `/`.
    pub namespace: &'a str,
    /// The percent-decoded service name.
    pub service: Cow<'a, str>,
    /// The group, for layouts that have one in the path.
    pub group: Option<&'a str>,
}

/// Identifies the list at `path` in a built-in layout, based on the path alone. Runs in O(length),
/// and returns early for paths outside of all layouts.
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
            if elements.next_back().is_some_and(|name| name.starts_with(MEMBER)) {
                // The path is an entry, not a list.
                return None;
            }
            // The entire remaining path is the service name, so consume all of its segments.
            let _ = elements.by_ref().count();
            (LayoutKind::Serverset, rest, Category::Provider)
        }
        _ => return None,
    };

    if elements.next().is_some() {
        return None;
    }
    Some(List { layout, category, namespace, service: decode_service_name(service), group })
}

/// Returns the list that the etcd key directory at `path` represents, assuming that it contains
/// registrations.
pub(super) fn etcd_list_at(path: &str) -> Option<List<'_>> {
    let relative = path.strip_prefix(KEYS)?.strip_prefix('/')?;
    // `^` encodes the empty segment before a key's leading slash.
    let relative = relative.strip_prefix("^/").unwrap_or(relative);

    let interface =
        relative.strip_prefix("dubbo/").and_then(|rest| rest.strip_suffix("/providers"));
    let folder = || ETCD_SERVICE_PREFIXES.iter().find_map(|folder| relative.strip_prefix(folder));
    let service = interface.or_else(folder).unwrap_or(relative);

    let is_directory = !relative.split('/').any(|part| part.starts_with('='));
    if !is_directory || service.contains('^') {
        return None;
    }

    Some(List {
        layout: LayoutKind::Etcd,
        category: Category::Provider,
        namespace: "",
        service: decode_service_name(service),
        group: None,
    })
}

/// Percent-decodes a service name. Returns it unchanged if the result is not valid UTF-8.
pub(super) fn decode_service_name(service: &str) -> Cow<'_, str> {
    if !service.contains('%') {
        return Cow::Borrowed(service);
    }
    percent_decode_str(service).decode_utf8().unwrap_or(Cow::Borrowed(service))
}

/// Parses the data of a Dubbo mapping znode into a sorted list of distinct application names.
pub fn parse_mapping(data: &[u8]) -> Vec<String> {
    let text = std::str::from_utf8(data).unwrap_or_default();
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
    let names: BTreeSet<&str> = names.take(MAPPED_APPLICATIONS_MAX).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// Returns whether the metadata of a Dubbo application revision lists `service`, or `None` if
/// `metadata` is not revision metadata.
///
/// The metadata can be large and is checked for each instance, so this searches the text instead of
/// parsing it.
pub fn revision_provides(metadata: &[u8], service: &str) -> Option<bool> {
    let text = std::str::from_utf8(metadata).ok()?;
    if !text.contains("\"services\"") {
        return None;
    }

    // The service appears either on its own or as part of `group/name:version:protocol`.
    let is_full_match = |(index, _): (usize, &str)| {
        text[..index].ends_with(['"', '/']) && text[index + service.len()..].starts_with(['"', ':'])
    };
    Some(!service.is_empty() && text.match_indices(service).any(is_full_match))
}

/// Returns the path of one of a service's directories in the native layout: `providers`,
/// `consumers` or `metadata`. Fails if a name is not valid in a path.
pub fn native_directory(
    namespace: &str,
    service: &str,
    directory: &str,
) -> Result<ZnodePath, PathError> {
    let service = ZnodePath::parse("/services")?.child(service)?;
    namespaced(namespace, &service.child(directory)?)
}

/// Moves `path` from the default namespace, whose name is empty, into `namespace`. Fails if the
/// name is not valid in a path.
pub fn namespaced(namespace: &str, path: &ZnodePath) -> Result<ZnodePath, PathError> {
    match namespace {
        "" => Ok(path.clone()),
        name => ZnodePath::parse(&format!("{}{path}", ZnodePath::parse("/ns")?.child(name)?)),
    }
}

/// Returns the path of the metadata of a Dubbo application revision. Fails if a name is not valid
/// in a path.
pub fn revision_path(
    namespace: &str,
    application: &str,
    revision: &str,
) -> Result<ZnodePath, PathError> {
    let metadata = ZnodePath::parse("/dubbo/metadata")?;
    namespaced(namespace, &metadata.child(application)?.child(revision)?)
}

/// Returns the path of the znode that lists the applications providing a Dubbo interface. Fails if
/// a name is not valid in a path.
pub fn mapping_path(namespace: &str, service: &str) -> Result<ZnodePath, PathError> {
    namespaced(namespace, &ZnodePath::parse("/dubbo/mapping")?.child(service)?)
}

/// Returns the paths of the instance lists that `service` can have in the built-in layouts.
pub(super) fn instance_lists(namespace: &str, service: &str) -> Result<Vec<ZnodePath>, PathError> {
    let parse = |path: String| namespaced(namespace, &ZnodePath::parse(&path)?);

    // Only serversets allow a slash in the service name.
    let mut lists = vec![parse(format!("/serverset/{service}"))?];
    if !service.contains('/') {
        lists.push(parse(format!("/services/{service}/providers"))?);
        lists.push(parse(format!("/services/{service}"))?);
        lists.push(parse(format!("/dubbo/{service}/providers"))?);
        lists.push(parse(format!("/microservices/{service}"))?);
    }
    Ok(lists)
}

/// Returns an entry's contribution to the checksum of its list: a hash of its name and of the zxids
/// that created and last modified it.
///
/// The checksum is the wrapping sum of all contributions, so it is independent of order and can be
/// updated incrementally.
pub fn entry_checksum(id: &str, created: u64, modified: u64) -> u64 {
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
    fn etcd_directories_map_to_conventional_service_names() {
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
            let list = etcd_list_at(&path);
            assert_eq!(list.as_ref().map(|list| &*list.service), service, "{directory}");
        }

        assert_eq!(etcd_list_at("/etcd"), None);
        assert_eq!(etcd_list_at("/etcdx/a"), None);
    }

    #[test]
    fn paths_outside_of_all_layouts_are_not_lists() {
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
    fn service_directories_are_not_instances() {
        let entry = |path: &str| {
            let path = ZnodePath::parse(path).unwrap();
            let layouts = Layouts::default();
            let found = layouts.entry_at(&path);
            found.map(|(list, parent)| (list.layout.name().to_owned(), parent.to_owned()))
        };
        let expected = |layout: LayoutKind<'_>, parent: &str| {
            Some((layout.name().to_owned(), parent.to_owned()))
        };

        assert_eq!(entry("/services/web/i"), expected(LayoutKind::Curator, "/services/web"));
        assert_eq!(entry("/services/web/metadata"), None);
        assert_eq!(
            entry("/services/web/providers/providers"),
            expected(LayoutKind::Roost, "/services/web/providers")
        );
        assert_eq!(entry("/serverset/a/member_7"), expected(LayoutKind::Serverset, "/serverset/a"));
        assert_eq!(entry("/serverset/a/b"), None);
    }

    #[test]
    fn mapping_lists_each_application_once() {
        assert_eq!(parse_mapping(b"shop, pay,,shop"), ["pay", "shop"]);
        assert_eq!(parse_mapping(b""), [""; 0]);
        assert_eq!(parse_mapping(b"\xff"), [""; 0]);
        assert_eq!(parse_mapping("a,".repeat(9_999).as_bytes()), ["a"]);
        assert_eq!(mapping_path("red", "x").unwrap().as_str(), "/ns/red/dubbo/mapping/x");
    }

    #[test]
    fn instance_lists_of_a_service_resolve_back_to_that_service() {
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
    fn revision_metadata_lists_its_services() {
        let metadata = br#"{"app":"shop","revision":"r1","services":{"red/org.Pay:1.0:dubbo":{"name":"org.Pay",
            "group":"red","params":{"timeout":"3000"}},"org.Refund:tri":{"path":"org.Refund"}}}"#;
        for (service, expected) in [
            ("org.Pay", true),
            ("org.Refund", true),
            ("org.Pa", false),
            ("Pay", false),
            ("", false),
        ] {
            assert_eq!(revision_provides(metadata, service), Some(expected), "{service}");
        }

        assert_eq!(revision_provides(br#"{"services":{}}"#, "org.Pay"), Some(false));
        assert_eq!(
            (revision_provides(b"org.Pay", "org.Pay"), revision_provides(b"\xff", "org.Pay")),
            (None, None)
        );
    }

    #[test]
    fn native_directory_builds_and_validates_the_path() {
        let path = |namespace, service| native_directory(namespace, service, "consumers");
        assert_eq!(path("", "a.b:1").unwrap().as_str(), "/services/a.b:1/consumers");
        assert_eq!(path("x", "web").unwrap().as_str(), "/ns/x/services/web/consumers");
        for bad in ["", "a/b", ".", "..", "a\0"] {
            assert!(path("", bad).is_err(), "{bad:?}");
        }
    }
}
