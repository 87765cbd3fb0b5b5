use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::index::{Matches, PatternIndex, PoliciesByName};
use super::rule::GROUP_SCHEME;
use super::{Kind, Mode, Policy, PolicySpec, Reach, Removal};
use crate::limits::LAYOUTS_MAX;
use crate::registry::{CustomLayout, Layouts, is_etcd_path};
use crate::types::{AclId, ClusterMode, Zxid};

/// A policy paired with its name.
pub type NamedPolicy<'a> = (&'a Arc<str>, &'a Policy);

/// The names and patterns of the built-in removal policies. They cover the provider lists of each
/// built-in layout, in all namespaces.
const BUILT_IN_REMOVAL_POLICIES: [(&str, &str); 13] = [
    ("default-services", "/services/*/providers"),
    ("default-dubbo", "/dubbo/*/providers"),
    ("default-curator", "/services/*"),
    ("default-motan", "/motan/*/*/server"),
    ("default-kratos", "/microservices/*"),
    ("default-serverset", "/serverset/**"),
    ("default-namespaces", "/ns/*/services/*/providers"),
    ("default-namespaces-dubbo", "/ns/*/dubbo/*/providers"),
    ("default-namespaces-curator", "/ns/*/services/*"),
    ("default-namespaces-motan", "/ns/*/motan/*/*/server"),
    ("default-namespaces-kratos", "/ns/*/microservices/*"),
    ("default-namespaces-serverset", "/ns/*/serverset/**"),
    (ETCD_POLICY_NAME, "/etcd/**"),
];
/// The name of the built-in removal policy for etcd clients. It takes effect once etcd
/// registrations are treated as services.
const ETCD_POLICY_NAME: &str = "default-etcd";

/// The policies of one kind, indexed by name and by pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KindIndex {
    by_name: PoliciesByName,
    by_pattern: PatternIndex,
}

/// All policies, including the built-in ones. Cloning is O(1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policies {
    /// One index per kind, in the order of [`Kind::ALL`].
    kinds: Arc<[KindIndex; Kind::ALL.len()]>,
    /// The admission policies that have subscription rules.
    pub(super) subscribe_index: PatternIndex,
    /// The layouts defined by `layout` policies, and the zxid at which they last changed.
    layouts: Layouts,
    /// The cluster's mode. Strict mode has no built-in policies.
    mode: ClusterMode,
    /// The sites whose copies are subject to the subscription rules for their original paths.
    pub(super) linked_sites: OrdSet<String>,
    /// The groups of each user that has any, as the identities that admission rules refer to.
    groups: OrdMap<String, Vec<AclId>>,
}

impl Default for Policies {
    /// Creates a set that contains only the built-in policies.
    fn default() -> Policies {
        let mut policies = Policies {
            kinds: Arc::default(),
            subscribe_index: PatternIndex::default(),
            layouts: Layouts::default(),
            mode: ClusterMode::default(),
            linked_sites: OrdSet::new(),
            groups: OrdMap::new(),
        };
        policies.set_mode(ClusterMode::default());
        policies
    }
}

impl Policies {
    /// Adds a policy, replacing any existing one with the same kind and name. Runs in O(log n).
    pub fn set(&mut self, kind: Kind, name: &str, policy: Policy) {
        self.unindex(kind, name);

        let (name, policy): (Arc<str>, _) = (Arc::from(name), Arc::new(policy));
        if policy.has_subscribe_rules() {
            self.subscribe_index.insert(&name, &policy);
        }

        let KindIndex { by_name, by_pattern } = &mut Arc::make_mut(&mut self.kinds)[kind as usize];
        by_pattern.insert(&name, &policy);
        by_name.insert(name, policy);
    }

    /// Removes a policy, and restores the built-in policy with the same kind and name if there is
    /// one. Runs in O(log n).
    pub fn remove(&mut self, kind: Kind, name: &str) {
        self.unindex(kind, name);
        if !self.mode.is_strict()
            && let Some(built_in) = built_in(kind, name)
        {
            self.set(kind, name, built_in);
        }
    }

    /// Installs or removes the built-in policies, as `mode` requires. An operator's policy of the
    /// same name stays.
    pub(crate) fn set_mode(&mut self, mode: ClusterMode) {
        self.mode = mode;

        for (name, _) in BUILT_IN_REMOVAL_POLICIES {
            let is_replaced =
                self.get(Kind::Removal, name).is_some_and(|policy| !policy.is_built_in);
            let is_active = name != ETCD_POLICY_NAME || self.layouts.has_keys;
            if is_active && !is_replaced {
                // Removing a policy installs the built-in one, if the mode has any.
                self.remove(Kind::Removal, name);
            }
        }
    }

    /// Removes a policy from all indexes, without restoring a built-in one.
    fn unindex(&mut self, kind: Kind, name: &str) {
        let KindIndex { by_name, by_pattern } = &mut Arc::make_mut(&mut self.kinds)[kind as usize];
        let Some(policy) = by_name.remove(name) else { return };

        by_pattern.remove(name, &policy.pattern);
        if policy.has_subscribe_rules() {
            self.subscribe_index.remove(name, &policy.pattern);
        }
    }

    fn kind_index(&self, kind: Kind) -> &KindIndex {
        &self.kinds[kind as usize]
    }

    /// Rebuilds the layouts from the `layout` policies, which last changed at zxid `changed`.
    /// `has_keys` is whether etcd registrations are treated as services.
    pub fn rebuild_layouts(&mut self, changed: Zxid, has_keys: bool) {
        let all = self.kind_index(Kind::Layout).by_name.iter();
        let layouts = all.filter_map(|(name, policy)| match &policy.terms {
            PolicySpec::Layout(layout) if policy.mode == Mode::Enforce => {
                Some(Arc::new(CustomLayout { name: Arc::clone(name), ..layout.clone() }))
            }
            _ => None,
        });

        let Layouts {
            has_copied_keys, has_textbook, has_textbook_details, has_third_edition, ..
        } = self.layouts;
        self.layouts = Layouts::new(layouts.take(LAYOUTS_MAX), changed).with_keys(has_keys);
        self.layouts.has_copied_keys = has_copied_keys;
        self.layouts.has_textbook = has_textbook;
        self.layouts.has_textbook_details = has_textbook_details;
        self.layouts.has_third_edition = has_third_edition;

        // Install the built-in etcd policy, unless an operator has replaced it.
        if has_keys && self.get(Kind::Removal, ETCD_POLICY_NAME).is_none() {
            self.remove(Kind::Removal, ETCD_POLICY_NAME);
        }
    }

    /// Treats the copies of other sites' etcd registrations as services from now on.
    pub fn enable_copied_keys(&mut self) {
        self.layouts.has_copied_keys = true;
    }

    /// Treats `/service/NAME/provider/HOST:PORT` as a layout from now on. With `has_details`,
    /// the data of providers and the list of consumers count too.
    pub(crate) fn enable_textbook_layout(&mut self, has_details: bool) {
        self.layouts.has_textbook = true;
        self.layouts.has_textbook_details = has_details;
    }

    /// Sets whether instances are recognized by the rules of version 0.6.
    pub(crate) fn set_third_edition(&mut self, is_active: bool) {
        self.layouts.has_third_edition = is_active;
    }

    /// Records the groups that `user` belongs to.
    pub(crate) fn set_groups<'a>(&mut self, user: &str, groups: impl Iterator<Item = &'a String>) {
        let groups: Vec<AclId> = groups.map(|it| AclId::new(GROUP_SCHEME, it.as_str())).collect();
        if groups.is_empty() {
            self.groups.remove(user);
        } else {
            self.groups.insert(user.to_owned(), groups);
        }
    }

    /// Returns a client's identities, followed by those of its groups.
    pub(super) fn with_groups<'a>(&self, authority: &'a [AclId]) -> Cow<'a, [AclId]> {
        let mut identities = Cow::Borrowed(authority);
        let users = authority.iter().filter(|id| id.scheme == "sasl");
        for groups in users.filter_map(|user| self.groups.get(&user.id)) {
            identities.to_mut().extend_from_slice(groups);
        }
        identities
    }

    /// Returns the layouts as of the last call to `rebuild_layouts`.
    pub fn layouts(&self) -> &Layouts {
        &self.layouts
    }

    /// Looks up a policy by kind and name.
    pub fn get(&self, kind: Kind, name: &str) -> Option<&Policy> {
        self.kind_index(kind).by_name.get(name).map(Arc::as_ref)
    }

    /// Iterates over all policies, ordered by kind and then by name.
    pub fn iter(&self) -> impl Iterator<Item = (Kind, NamedPolicy<'_>)> {
        Kind::ALL.into_iter().flat_map(move |kind| {
            let policies = self.kind_index(kind).by_name.iter();
            policies.map(move |(name, policy)| (kind, (name, policy.as_ref())))
        })
    }

    /// Returns whether there are no policies of `kind`.
    pub fn has_none(&self, kind: Kind) -> bool {
        self.kind_index(kind).by_name.is_empty()
    }

    /// Returns whether no policy restricts subscriptions.
    pub fn has_no_subscribe_rules(&self) -> bool {
        self.subscribe_index.is_empty()
    }

    /// Returns whether any policy that names a service restricts subscriptions.
    pub(crate) fn restricts_subscribing_by_name(&self) -> bool {
        self.subscribe_index.services.iter().next().is_some()
    }

    /// Iterates over the policies of `kind` whose pattern matches `path`. Runs in O(trie nodes that
    /// match the path).
    pub fn matching<'a>(&'a self, kind: Kind, path: &str) -> impl Iterator<Item = NamedPolicy<'a>> {
        self.find(kind, path).policies.into_iter()
    }

    pub(super) fn find<'a>(&'a self, kind: Kind, path: &str) -> Matches<'a> {
        let mut found = Matches::default();
        self.kind_index(kind).by_pattern.paths.find(path, Reach::Znode, &mut found);

        // Most kinds only ever act on instances. For the others, the caller adds the names once it
        // knows that the znode is a registration.
        let needs_registration = match kind {
            Kind::Admission | Kind::Disconnect => true,
            Kind::Notify => is_etcd_path(path),
            _ => false,
        };
        if !needs_registration {
            found.policies.extend(self.naming(kind, path));
        }
        found
    }

    /// Returns the policies of `kind` that name the service of `path`.
    pub(crate) fn naming(&self, kind: Kind, path: &str) -> Vec<NamedPolicy<'_>> {
        self.kind_index(kind).by_pattern.services.find(&self.layouts, path)
    }

    /// Returns the admission policies that name the service of `path`, in any case. Consul, DNS and
    /// Eureka clients that look up `web` can get the instances of `WEB`.
    pub(super) fn owning(&self, path: &str) -> Vec<NamedPolicy<'_>> {
        self.kind_index(Kind::Admission).by_pattern.services.find_ignoring_case(&self.layouts, path)
    }

    /// Returns the admission policies that name a VIP address of the instance at `path`. Eureka
    /// clients look services up by these addresses, whatever the name of the application.
    pub(super) fn owning_vips(&self, path: &str, data: Option<&[u8]>) -> Vec<NamedPolicy<'_>> {
        let index = &self.kind_index(Kind::Admission).by_pattern.services;
        if index.iter().next().is_none() {
            return Vec::new();
        }
        let Some(list) = self.layouts.service_of(path) else { return Vec::new() };

        let vips = self.layouts.read_claim(path, data).vip_addresses();
        let found = vips.iter().flat_map(|vip| index.find_by_name(list.namespace, vip));
        let mut found: Vec<_> = found.collect();
        found.sort_by_key(|(name, _)| *name);
        found.dedup_by_key(|(name, _)| *name);
        found
    }

    /// Finds the policies that decide whether a client may subscribe to `path`.
    pub(super) fn find_subscribe_policies<'a>(&'a self, path: &str, reach: Reach) -> Matches<'a> {
        let mut found = Matches::default();
        self.add_subscribe_policies(path, reach, &mut found);
        for original in self.original_paths(path, reach) {
            self.add_subscribe_policies(&original, reach, &mut found);
        }
        found
    }

    fn add_subscribe_policies<'a>(&'a self, path: &str, reach: Reach, found: &mut Matches<'a>) {
        let PatternIndex { paths, services } = &self.subscribe_index;
        paths.find(path, reach, found);

        // The readers of a service ask for the entries of its lists. Whether any other read of etcd
        // keys reveals a registration is for `Tree::subscribe_denial` to decide.
        if reach == Reach::Entries || !is_etcd_path(path) {
            found.policies.extend(services.find_ignoring_case(&self.layouts, path));
        }
        if reach == Reach::Subtree {
            found.policies.extend(services.iter().filter(|(_, policy)| {
                let named = policy.pattern.services();
                named.is_some_and(|named| self.layouts.leads_to_in_any_case(named, path))
            }));
        }
    }

    /// Returns the policy of `kind` that takes precedence at `path`, for kinds of which only one
    /// policy can apply.
    ///
    /// Temporary policies win over permanent ones, and custom policies over built-in ones. Ties go
    /// to the most specific pattern, and then to the first name.
    pub fn effective<'a>(&'a self, kind: Kind, path: &str) -> Option<NamedPolicy<'a>> {
        self.matching(kind, path).max_by(by_precedence)
    }

    /// Like [`Policies::effective`], for a `path` that is known to be a registration or its list.
    pub fn effective_in_service<'a>(&'a self, kind: Kind, path: &str) -> Option<NamedPolicy<'a>> {
        self.matching(kind, path).chain(self.naming(kind, path)).max_by(by_precedence)
    }

    /// Returns the kind-specific fields of the effective policy at `path`, if that policy is
    /// enforced.
    pub fn enforced(&self, kind: Kind, path: &str) -> Option<&PolicySpec> {
        let (_, policy) = self.effective(kind, path)?;
        (policy.mode == Mode::Enforce).then_some(&policy.terms)
    }

    /// Returns the name, fields and mode of the removal policy for the provider list at `parent`.
    /// Returns `None` if there is no such policy or it is turned off.
    pub fn removal<'a>(&'a self, parent: &str) -> Option<(&'a str, &'a Removal, Mode)> {
        let (name, policy) = self.effective(Kind::Removal, parent)?;
        match &policy.terms {
            PolicySpec::Removal(removal) if policy.mode != Mode::Off => {
                Some((name, removal, policy.mode))
            }
            _ => None,
        }
    }
}

/// Orders two policies so that the one that takes precedence is greater.
pub(crate) fn by_precedence(
    (a_name, a): &NamedPolicy<'_>,
    (b_name, b): &NamedPolicy<'_>,
) -> Ordering {
    let rank = |policy: &Policy| {
        (policy.expires_at_ms.is_some(), !policy.is_built_in, policy.pattern.specificity())
    };
    rank(a).cmp(&rank(b)).then_with(|| b_name.cmp(a_name))
}

/// Returns the JSON of a built-in policy, as it would be stored in a znode.
pub fn built_in_data(kind: Kind, name: &str) -> Option<String> {
    let (_, pattern) = BUILT_IN_REMOVAL_POLICIES
        .iter()
        .find(|(known, _)| kind == Kind::Removal && *known == name)?;
    Some(format!(
        r#"{{"set_by":"roost","reason":"built in","pattern":"{pattern}","max_ratio":0.2,"window_s":300,"max_hold_s":600}}"#
    ))
}

fn built_in(kind: Kind, name: &str) -> Option<Policy> {
    let data = built_in_data(kind, name)?;
    let policy = Policy::parse(kind, data.as_bytes()).expect("the built-in policies are valid");
    Some(Policy { is_built_in: true, ..policy })
}

#[cfg(test)]
mod tests {
    use super::super::Pattern;
    use crate::registry::{Category, Layouts};

    use super::{
        BUILT_IN_REMOVAL_POLICIES, ETCD_POLICY_NAME, Kind, Mode, Policies, Policy, PolicySpec,
        Removal, Zxid, built_in,
    };

    fn policy(pattern: &str, mode: Mode, expires_at_ms: Option<u64>) -> Policy {
        let any = built_in(Kind::Removal, BUILT_IN_REMOVAL_POLICIES[0].0).unwrap();
        let pattern = pattern.parse::<Pattern>().unwrap();
        Policy { is_built_in: false, pattern, mode, expires_at_ms, ..any }
    }

    fn effective_name<'a>(policies: &'a Policies, path: &'a str) -> Option<&'a str> {
        policies.effective(Kind::Removal, path).map(|(name, _)| &**name)
    }

    #[test]
    fn services_are_protected_by_default_and_custom_policies_take_precedence() {
        let path = "/services/web/providers";
        let mut policies = Policies::default();
        assert_eq!(effective_name(&policies, path), Some("default-services"));
        assert_eq!(effective_name(&policies, "/locks/a"), None);
        let built_in = built_in(Kind::Removal, BUILT_IN_REMOVAL_POLICIES[0].0).unwrap();
        assert_eq!(built_in.terms, PolicySpec::Removal(Removal::default()));

        policies.set(Kind::Removal, "all", policy("/**", Mode::Observe, None));
        assert_eq!(effective_name(&policies, path), Some("all"));
        policies.set(Kind::Removal, "web", policy("/services/web/**", Mode::Enforce, None));
        assert_eq!(effective_name(&policies, path), Some("web"));

        policies.set(Kind::Removal, "pause", policy("/**", Mode::Off, Some(1)));
        assert_eq!(
            effective_name(&policies, path),
            Some("pause"),
            "anything that expires on its own is an exception"
        );
        assert_eq!(policies.removal(path), None);

        for name in ["pause", "web", "all"] {
            policies.remove(Kind::Removal, name);
        }
        assert_eq!(policies, Policies::default());
    }

    #[test]
    fn each_layout_is_protected_by_default_in_every_namespace() {
        let policies = Policies::default();
        let layouts = Layouts::default();
        for (layout, list) in [
            ("services", "/services/web/providers"),
            ("dubbo", "/dubbo/com.a.B/providers"),
            ("curator", "/services/web"),
            ("motan", "/motan/group/web/server"),
            ("kratos", "/microservices/web"),
            ("serverset", "/serverset/role/env/job"),
        ] {
            assert_eq!(effective_name(&policies, list), Some(&*format!("default-{layout}")));

            let below = format!("/ns/red{list}");
            let expected = match layout {
                "services" => "default-namespaces".to_owned(),
                layout => format!("default-namespaces-{layout}"),
            };
            assert_eq!(effective_name(&policies, &below), Some(&*expected));

            for list in [list, &below] {
                let list = layouts.list_at(list).map(|list| list.category);
                assert_eq!(list, Some(Category::Provider), "{layout}");
            }
        }

        for path in ["/motan/group/web/client", "/dubbo/com.a.B/consumers", "/ns/red/locks/a"] {
            assert_eq!(effective_name(&policies, path), None, "{path}");
        }

        let mut policies = policies;
        let keys = "/etcd/service/web";
        assert_eq!(
            effective_name(&policies, keys),
            None,
            "earlier versions do not know these services"
        );
        policies.rebuild_layouts(Zxid(0), true);
        assert_eq!(effective_name(&policies, keys), Some(ETCD_POLICY_NAME));
    }

    #[test]
    fn built_in_policy_is_replaced_by_name_and_restored_on_removal() {
        let mut policies = Policies::default();
        let name = BUILT_IN_REMOVAL_POLICIES[0].0;
        policies.set(Kind::Removal, name, policy("/services/*/providers", Mode::Off, None));
        assert_eq!(policies.removal("/services/web/providers"), None);

        policies.remove(Kind::Removal, name);
        assert_eq!(policies, Policies::default());

        policies.remove(Kind::Admission, name);
        assert_eq!(policies, Policies::default());
    }
}
