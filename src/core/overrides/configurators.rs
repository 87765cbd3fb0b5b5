//! Expresses overrides and drains of Dubbo providers as the `override://` rules that Dubbo
//! consumers read.
//!
//! A consumer applies the rules for a host in order of `priority`, and rules of equal priority in
//! no particular order. The rules for overrides therefore have a higher priority than handwritten
//! ones, and drains have the highest. If several overrides set the same parameter of a provider,
//! only the one that takes precedence gets a rule for it.
//!
//! A rule that stops traffic sets `disabled=true`, because several load balancers ignore a weight
//! of 0.
//!
//! Every rule has `side=consumer`. A provider that applied it would register a changed URL, and
//! would register once more when the rule is removed. Each time, its consumers can lose it.

use std::collections::{BTreeMap, HashMap};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::policy::Overrides;
use crate::registry::{
    Claim, Layouts, RULE_STATUS, addr, escape_parameter, is_reserved_parameter, namespaced,
    parse_mapping,
};
use crate::tree::Tree;
use crate::types::{Feature, ZnodePath, map_of};

/// The characters that Java's `URLEncoder` escapes.
const URL_ESCAPED: AsciiSet = NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'*').remove(b'_');
/// The wildcard that matches any group or version.
pub(super) const ANY: &str = "*";
/// The priority of the rules for overrides. Dubbo's default priority is 0.
const OVERRIDE_PRIORITY: u32 = 1_000_000;
const OUT_OF_SERVICE: &str = "out_of_service";
const DRAIN_PRIORITY: u32 = OVERRIDE_PRIORITY + 1;

/// The providers that a rule selects, by rule list, address, group and version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RuleTarget {
    list: String,
    host: String,
    port: u16,
    group: Option<String>,
    version: Option<String>,
}

impl RuleTarget {
    /// Yields a target for each address in `claimed` that has a port.
    fn from_claim(list: &str, claimed: &Claim) -> impl Iterator<Item = RuleTarget> {
        let label = |key: &str| claimed.labels.get(key).cloned();
        let list = list.to_owned();
        let group = label("group");
        let version = label("version");
        claimed.addresses.iter().filter_map(move |(host, port)| {
            let list = list.clone();
            let group = group.clone();
            let version = version.clone();
            Some(RuleTarget { list, host: host.clone(), port: (*port)?, group, version })
        })
    }
}

/// What one override or drain sets for a provider.
struct Setting {
    /// The name of the override.
    by: String,
    set_at: u64,
    priority: u32,
    /// The Dubbo URL parameters to set.
    values: BTreeMap<String, String>,
}

/// The rule lists of the interfaces that each Dubbo application provides, keyed by namespace and
/// then by application.
pub(super) type RuleListsByApplication = HashMap<String, HashMap<String, Vec<String>>>;

/// Collects the overrides of Dubbo providers, and derives the configurator znodes for them.
#[derive(Default)]
pub(super) struct Configurators {
    /// The overrides of each provider, in increasing order of precedence.
    settings: BTreeMap<RuleTarget, Vec<Setting>>,
    pub(super) offered: RuleListsByApplication,
    /// Whether [`Feature::ConsumerRules`] is active. Before that, only the rules that stop traffic
    /// are restricted to consumers.
    has_consumer_rules: bool,
}

impl Configurators {
    pub(super) fn is_empty(&self) -> bool {
        self.settings.is_empty()
    }

    /// Adds an override of the instance at `path`, if that is a Dubbo provider. It takes precedence
    /// over those added earlier. `by` is the override's name and the time at which it was set.
    pub(super) fn add(
        &mut self,
        tree: &Tree,
        path: &ZnodePath,
        claimed: &Claim,
        overrides: &Overrides,
        by: (&str, u64),
        is_drain: bool,
    ) {
        let (name, set_at) = by;
        self.has_consumer_rules = tree.has(Feature::ConsumerRules);

        // A Dubbo provider has the rule list of its own interface. An instance of a Dubbo
        // application has one for each interface that it provides.
        let (lists, is_application) = match rule_list_path(path) {
            Some(list) => (vec![list], false),
            None => (self.application_rule_lists(tree, path, claimed), true),
        };

        let mut targets = Vec::new();
        for list in &lists {
            for mut target in RuleTarget::from_claim(list, claimed) {
                if is_application {
                    // An application provides all versions and groups of the interface.
                    target.group = Some(ANY.to_owned());
                    target.version = Some(ANY.to_owned());
                }
                targets.push(target);
            }
            if is_application && is_drain {
                targets.extend(interface_targets(tree, list, claimed));
            }
        }

        for target in targets {
            let settings = self.settings.entry(target).or_default();
            if settings.iter().any(|setting| setting.by == name) {
                continue;
            }
            let priority = if is_drain { DRAIN_PRIORITY } else { OVERRIDE_PRIORITY };
            let values = url_parameters(overrides);
            settings.push(Setting { by: name.to_owned(), set_at, priority, values });
        }
    }

    /// Returns the rule lists of the interfaces that the instance at `path` provides, if it belongs
    /// to a Dubbo application.
    fn application_rule_lists(
        &mut self,
        tree: &Tree,
        path: &ZnodePath,
        claimed: &Claim,
    ) -> Vec<String> {
        let instances = path.parent_str().filter(|_| is_application(&claimed.labels));
        let Some(list) = instances.and_then(|parent| tree.layouts().list_at(parent)) else {
            return Vec::new();
        };

        let offered = self.offered.entry(list.namespace.to_owned());
        let offered = offered.or_insert_with(|| rule_lists_by_application(tree, list.namespace));
        offered.get(&*list.service).cloned().unwrap_or_default()
    }

    /// Returns the configurator znodes that should exist, each with the name of its override and
    /// the time at which that was set.
    pub(super) fn desired_znodes(&self) -> BTreeMap<ZnodePath, (String, u64)> {
        let mut desired = BTreeMap::new();
        for (target, settings) in &self.settings {
            for (setting, mut values) in settings.iter().zip(effective_values(settings)) {
                if values.is_empty() {
                    continue;
                }

                if self.has_consumer_rules {
                    values.insert("side".to_owned(), "consumer".to_owned());
                }
                if let Some(path) = rule_path(target, setting, &values) {
                    desired.insert(path, (setting.by.clone(), setting.set_at));
                }
            }
        }
        desired
    }

    /// Returns whether any override applies to the provider that `configurator` selects. If not,
    /// the configurator is obsolete.
    pub(super) fn has_overrides_for(&self, configurator: &ZnodePath) -> bool {
        let list = configurator.parent_str().unwrap_or_default();
        let claimed = Layouts::default().read_claim(configurator.as_str(), None);
        RuleTarget::from_claim(list, &claimed).any(|target| self.settings.contains_key(&target))
    }
}

/// Returns whether an instance with these `labels` belongs to a Dubbo application.
fn is_application(labels: &BTreeMap<String, String>) -> bool {
    labels.keys().any(|key| key.starts_with("dubbo."))
}

/// Returns whether an override of the instance at `path`, which has `labels`, can lead to rules.
pub(super) fn may_have_rules(path: &ZnodePath, labels: &BTreeMap<String, String>) -> bool {
    is_application(labels) || rule_list_path(path).is_some()
}

/// Returns the path of the rule list for the Dubbo provider at `path`, or `None` for any other
/// instance.
fn rule_list_path(path: &ZnodePath) -> Option<String> {
    let service =
        path.parent_str()?.strip_suffix("/providers").filter(|prefix| !prefix.is_empty())?;
    let is_url = percent_decode_str(path.name()).decode_utf8_lossy().contains("://");
    // Consumers that use etcd do not look for rules.
    let reads_rules = is_url && path.key().is_none();
    reads_rules.then(|| format!("{service}/configurators"))
}

/// Returns the targets for the providers that an application instance has also registered by
/// interface, next to the rule list `list`. Consumers that discover by interface ignore rules with
/// wildcards. Cost: O(providers).
fn interface_targets(tree: &Tree, list: &str, application: &Claim) -> Vec<RuleTarget> {
    let providers = list.strip_suffix("configurators").map(|parent| format!("{parent}providers"));
    let Some(providers) = providers.and_then(|providers| tree.get(&providers)) else {
        return Vec::new();
    };

    let mut targets = Vec::new();
    for own in RuleTarget::from_claim(list, application) {
        // Compare the names first, because parsing them is much slower.
        let authority = format!("://{}/", addr(&own.host, own.port));
        let authority = utf8_percent_encode(&authority, &URL_ESCAPED).to_string();

        for path in providers.children().filter(|path| path.name().contains(&authority)) {
            let claimed = Layouts::default().read_claim(path.as_str(), None);
            targets.extend(RuleTarget::from_claim(list, &claimed));
        }
    }
    targets
}

/// Returns the rule lists of the interfaces that each application in `namespace` provides. This
/// inverts Dubbo's mapping from interfaces to applications. Cost: O(interfaces).
fn rule_lists_by_application(tree: &Tree, namespace: &str) -> HashMap<String, Vec<String>> {
    let mappings = ZnodePath::parse("/dubbo/mapping");
    let mappings = mappings.and_then(|parent| namespaced(namespace, &parent));
    let mappings = mappings.ok().and_then(|parent| tree.get(parent.as_str()));

    let mut offered = HashMap::<String, Vec<String>>::new();
    for mapping in mappings.into_iter().flat_map(|parent| parent.children()) {
        let applications =
            tree.get(mapping.as_str()).and_then(|znode| Some(parse_mapping(znode.data()?)));
        let rules = format!("{}/configurators", mapping.as_str().replacen("/mapping/", "/", 1));
        for application in applications.into_iter().flatten() {
            offered.entry(application).or_default().push(rules.clone());
        }
    }
    offered
}

/// Returns whether two paths register the same Dubbo provider: same list, address, group and
/// version.
pub fn is_same_provider(path: &ZnodePath, other: &ZnodePath) -> bool {
    let target = |path: &ZnodePath| -> Option<Vec<RuleTarget>> {
        let claimed = Layouts::default().claim(path.as_str(), None)?;
        Some(RuleTarget::from_claim(&rule_list_path(path)?, &claimed).collect())
    };
    path.parent_str() == other.parent_str()
        && target(path).is_some_and(|found| target(other) == Some(found))
}

/// Translates `overrides` into Dubbo URL parameters.
fn url_parameters(overrides: &Overrides) -> BTreeMap<String, String> {
    let labels = overrides.labels.iter().filter(|(key, _)| !is_reserved_parameter(key));
    let mut values: BTreeMap<String, String> =
        map_of(labels.map(|(key, value)| (key.clone(), value.clone())));

    if let Some(status) = &overrides.status {
        values.insert("disabled".to_owned(), "false".to_owned());
        values.insert(RULE_STATUS.to_owned(), status.clone());
    }

    values.extend(overrides.weight.map(|weight| ("weight".to_owned(), weight.to_string())));
    values
}

/// Returns, for each of `settings`, the values that no later one replaces.
///
/// An instance that is draining or out of service is disabled and gets weight 0. For a draining
/// instance only, a positive weight from the same or a later override wins instead.
fn effective_values(settings: &[Setting]) -> Vec<BTreeMap<String, String>> {
    let last_setter =
        |key: &str| settings.iter().rposition(|setting| setting.values.contains_key(key));
    let is_stopped =
        |index: &usize| match settings[*index].values.get(RULE_STATUS).map(String::as_str) {
            Some(OUT_OF_SERVICE) => true,
            Some("draining") => last_setter("weight").is_none_or(|weight_index| {
                weight_index < *index || settings[weight_index].values["weight"] == "0"
            }),
            _ => false,
        };
    let stopped_by = last_setter(RULE_STATUS).filter(is_stopped);

    let effective = |(index, setting): (usize, &Setting)| {
        let is_last = |key: &str| {
            last_setter(key) == Some(index) && (key != "weight" || stopped_by.is_none())
        };
        let values = setting.values.iter().filter(|(key, _)| is_last(key));
        let mut values: BTreeMap<String, String> =
            map_of(values.map(|(key, value)| (key.clone(), value.clone())));
        if stopped_by == Some(index) {
            for (key, value) in [("disabled", "true"), ("side", "consumer"), ("weight", "0")] {
                values.insert(key.to_owned(), value.to_owned());
            }
        }
        values
    };
    settings.iter().enumerate().map(effective).collect()
}

/// Returns the path of the znode that encodes a rule, or `None` if its name would be too long.
fn rule_path(
    target: &RuleTarget,
    setting: &Setting,
    values: &BTreeMap<String, String>,
) -> Option<ZnodePath> {
    let mut query =
        format!("category=configurators&dynamic=false&enabled=true&priority={}", setting.priority);
    let mut append = |key: &str, value: &str| {
        query.push_str(&format!("&{}={}", escape_parameter(key), escape_parameter(value)));
    };
    for (key, value) in values {
        append(key, value);
    }
    // A consumer only applies rules that match its group and version.
    for (key, value) in [("group", &target.group), ("version", &target.version)] {
        if let Some(value) = value {
            append(key, value);
        }
    }
    append("roost", &setting.by);

    let address = addr(&target.host, target.port);

    // The list's path ends in `<interface>/configurators`.
    let interface = target.list.split('/').nth_back(1)?;
    let service = percent_decode_str(interface).decode_utf8_lossy();
    let url = format!("override://{address}/{service}?{query}");
    let url = utf8_percent_encode(&url, &URL_ESCAPED);
    ZnodePath::parse(&format!("{}/{url}", target.list)).ok()
}
