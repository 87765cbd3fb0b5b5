//! Dubbo's rules that change the parameters of providers: the children of `configurators`.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use super::Instance;
use super::url::{address, decoded, dubbo};
use crate::registry::edition::Edition;
use crate::types::{ensure, map_of, normal_host};

/// Parameters that say when a rule applies. The rule adds all others to the providers that it selects.
const CONDITIONS: [&str; 14] = [
    "application",
    "category",
    "check",
    "compatible_config",
    "configVersion",
    "dynamic",
    "enabled",
    "group",
    "interface",
    "priority",
    "providerAddresses",
    "roost",
    "side",
    "version",
];
/// The parameter for a status that Dubbo does not know.
pub const RULE_STATUS: &str = "roost.status";
/// The host of rules for all.
const ANY_HOST: &str = "0.0.0.0";

/// Returns whether a parameter is not a label: it says when a rule applies, or is the weight or the status.
pub fn is_of_rule(name: &str) -> bool {
    CONDITIONS.contains(&name) || ["weight", "disabled", RULE_STATUS].contains(&name)
}

/// Characters that would end a parameter in Dubbo's URLs, which cannot escape them.
const SEPARATORS: [(&str, &str); 3] = [("&", "%26"), (";", "%3B"), ("=", "%3D")];

/// Returns a text as a parameter of a rule that the registry writes. Dubbo decodes the whole URL once.
pub fn parameter(text: &str) -> String {
    SEPARATORS.iter().fold(text.to_owned(), |text, (plain, coded)| text.replace(plain, coded))
}

/// Returns the text of a parameter of a rule that the registry wrote.
fn parameter_text(text: &str) -> String {
    SEPARATORS.iter().fold(text.to_owned(), |text, (plain, coded)| text.replace(coded, plain))
}

/// A rule of Dubbo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DubboRule {
    edition: Edition,
    /// The host of the providers that it selects; `None` for all.
    host: Option<String>,
    /// Their port; `None` for any.
    port: Option<u16>,
    /// The group and the version of the providers, which may be none.
    group: Option<String>,
    version: Option<String>,
    conditions: BTreeMap<String, String>,
    /// Addresses of the providers, in Dubbo's notation; empty for all.
    addresses: Vec<String>,
    /// Of two rules for one host, the one with the greater priority is applied last.
    priority: i32,
    weight: Option<u32>,
    disabled: Option<bool>,
    status: Option<String>,
    labels: BTreeMap<String, String>,
}

impl DubboRule {
    /// Returns whether it changes nothing that the registry shows of an instance.
    pub fn is_empty(&self) -> bool {
        self.weight.is_none()
            && self.disabled.is_none()
            && self.status.is_none()
            && self.labels.is_empty()
    }

    /// Returns whether it selects the Dubbo provider with this name. Cost: very little for a provider at another address.
    pub fn selects(&self, name: &str) -> bool {
        address_in(name).is_some_and(|(host, port)| self.is_at(&host, port))
            && dubbo(self.edition, name).is_ok_and(|instance| self.is_of(&instance))
    }

    fn is_of(&self, instance: &Instance) -> bool {
        let has = |(key, value): (&String, &String)| instance.metadata.get(key) == Some(value);
        self.requires(&self.group, instance.group.as_ref())
            && self.requires(&self.version, instance.release.as_ref())
            && self.conditions.iter().all(has)
            && (self.addresses.is_empty() || self.names_address_of(instance))
    }

    /// Returns whether a group or a version is the wanted one. In the first edition, none and `*` stand for any.
    fn requires(&self, wanted: &Option<String>, found: Option<&String>) -> bool {
        let is_any = self.edition == Edition::First && wanted.as_ref().is_none_or(|it| it == "*");
        is_any || found.filter(|it| !it.is_empty()) == wanted.as_ref()
    }

    fn names_address_of(&self, instance: &Instance) -> bool {
        let Instance { host, port, .. } = instance;
        let forms = [
            host.clone(),
            instance.addr(),
            ANY_HOST.to_owned(),
            format!("{ANY_HOST}:*"),
            format!("{ANY_HOST}:{port}"),
        ];
        self.addresses.iter().any(|address| forms.contains(address))
    }

    fn is_at(&self, host: &str, port: Option<u16>) -> bool {
        self.host.as_ref().is_none_or(|its| its == host)
            && self.port.is_none_or(|its| Some(its) == port)
    }

    fn apply(&self, instance: &mut Instance) {
        instance.weight = self.weight.unwrap_or(instance.weight);
        match self.disabled {
            Some(true) => instance.status = "out_of_service".to_owned(),
            Some(false) if instance.status == "out_of_service" => instance.status = "up".to_owned(),
            _ => {}
        }
        if let Some(status) = &self.status {
            instance.status.clone_from(status);
        }
        let labels = self.labels.iter().map(|(key, value)| (key.clone(), value.clone()));
        instance.metadata.extend(labels);
    }
}

/// Returns host and port of the URL that a name is. Decodes only its beginning, because a rule is compared with every provider.
fn address_in(name: &str) -> Option<(String, Option<u16>)> {
    let mut bytes = percent_decode_str(name);
    let mut scheme = Vec::new();
    while !scheme.ends_with(b"://") {
        scheme.push(bytes.next()?);
    }
    let authority: Vec<u8> = bytes.take_while(|byte| !matches!(byte, b'/' | b'?')).collect();
    address(&String::from_utf8_lossy(&authority))
}

/// The rules of a Dubbo service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DubboRules {
    /// By the host that they select. Rules for all hosts come first.
    by_host: BTreeMap<Option<String>, Vec<DubboRule>>,
}

impl DubboRules {
    /// Returns these rules without the ones that change no visible field.
    pub fn new(rules: impl IntoIterator<Item = DubboRule>) -> DubboRules {
        let mut by_host: BTreeMap<_, Vec<DubboRule>> = BTreeMap::new();
        for rule in rules.into_iter().filter(|rule| !rule.is_empty()) {
            by_host.entry(rule.host.clone()).or_default().push(rule);
        }
        by_host.values_mut().for_each(|rules| rules.sort_by_key(|rule| rule.priority));
        DubboRules { by_host }
    }

    /// Returns whether there are none.
    pub fn is_empty(&self) -> bool {
        self.by_host.is_empty()
    }

    /// Applies the rules that select an instance in the order of Dubbo's consumers: by host, then by priority.
    pub fn apply(&self, instance: &mut Instance) {
        let (host, port) = (normal_host(&instance.host), Some(instance.port));
        for key in [None, Some(host.clone())] {
            let rules = self.by_host.get(&key).into_iter().flatten();
            for rule in rules.filter(|rule| rule.is_at(&host, port)) {
                if rule.is_of(instance) {
                    rule.apply(instance);
                }
            }
        }
    }
}

/// Reads the name of a configurator. Error: why it is not one.
pub fn rule(name: &str) -> Result<DubboRule, String> {
    rule_by(Edition::Present, name)
}

/// Like [`rule`], by this edition.
///
/// Consumers apply the rules, and the registry shows the result. So a rule only for some consumers, or only for the providers
/// themselves, changes nothing here.
pub fn rule_by(edition: Edition, name: &str) -> Result<DubboRule, String> {
    let mut url = decoded(edition, name)?;
    if edition != Edition::First && url.parameters.contains_key("roost") {
        let parameters = std::mem::take(&mut url.parameters).into_iter();
        url.parameters =
            map_of(parameters.map(|(key, value)| (parameter_text(&key), parameter_text(&value))));
    }
    ensure!(url.scheme == "override", "it is a {}:// URL, not a configurator", url.scheme);
    let param = |name: &str| url.parameters.get(name);
    let given = |name: &str| param(name).filter(|it| !it.is_empty() && *it != "*");
    let host = (url.host != ANY_HOST).then_some(&url.host);
    let port = url.port.filter(|port| *port != 0);
    let is_off = param("enabled").is_some_and(|enabled| enabled == "false");
    // Without a port, and in rules of Dubbo 2.7 and later, the host is that of a consumer.
    let is_for_one_consumer =
        host.is_some() && (port.is_none() || given("configVersion").is_some());
    let is_elsewhere =
        || is_for_one_consumer || given("side").is_some_and(|side| side != "consumer");
    let holds =
        !is_off && given("application").is_none() && (edition == Edition::First || !is_elsewhere());
    let changed = |name: &str| param(name).filter(|_| holds);
    let labels =
        url.parameters.iter().filter(|(key, _)| holds && !is_of_rule(key) && !key.starts_with('~'));
    let conditions = url.parameters.iter().filter(|(_, value)| *value != "*");
    let conditions = conditions
        .filter_map(|(key, value)| Some((key.strip_prefix('~')?.to_owned(), value.clone())));
    let addresses = given("providerAddresses").into_iter().flat_map(|all| all.split(','));
    let is_present = edition != Edition::First;
    Ok(DubboRule {
        edition,
        group: param("group").filter(|it| !it.is_empty()).cloned(),
        version: param("version").filter(|it| !it.is_empty()).cloned(),
        conditions: map_of(conditions.filter(|_| is_present)),
        addresses: addresses.filter(|_| is_present).map(|it| it.trim().to_owned()).collect(),
        priority: param("priority").and_then(|it| it.parse().ok()).unwrap_or_default(),
        weight: changed("weight").and_then(|weight| weight.parse().ok()),
        disabled: changed("disabled").map(|disabled| disabled == "true"),
        status: changed(RULE_STATUS).cloned(),
        labels: map_of(labels.map(|(key, value)| (key.clone(), value.clone()))),
        host: host.cloned(),
        port,
    })
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use serde_json::json;

    use super::*;

    fn coded(text: &str) -> String {
        utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
    }

    fn provider(url: &str) -> Instance {
        dubbo(Edition::Present, &coded(&format!("dubbo://{url}"))).unwrap()
    }

    /// Returns whether a rule changes what is shown of a provider, by each edition.
    fn changes(url: &str, provider: &str) -> (bool, bool) {
        let by = |edition| {
            let rule = rule_by(edition, &coded(&format!("override://{url}"))).unwrap();
            let (name, before) = (coded(&format!("dubbo://{provider}")), self::provider(provider));
            let mut after = before.clone();
            DubboRules::new([rule.clone()]).apply(&mut after);
            assert_eq!(after != before, !rule.is_empty() && rule.selects(&name), "{url}");
            after != before
        };
        (by(Edition::First), by(Edition::Present))
    }

    #[test]
    fn a_rule_selects_the_providers_that_it_selects_in_dubbo() {
        let plain = "10.0.0.1:20880/S";
        let (red, second) = ("10.0.0.1:20880/S?group=red", "10.0.0.1:20880/S?version=2");
        let (always, never, no_more) = ((true, true), (false, false), (true, false));
        for (rule, provider, expected) in [
            ("0.0.0.0/S?weight=5", plain, always),
            ("10.0.0.1:20880/S?weight=5", plain, always),
            ("10.0.0.1:20881/S?weight=5", plain, never),
            // The version and the group have to be the same, also if one of them has none.
            ("0.0.0.0/S?weight=5", second, no_more),
            ("0.0.0.0/S?weight=5", red, no_more),
            ("0.0.0.0/S?weight=5&version=*", second, no_more),
            ("0.0.0.0/S?weight=5&version=2", second, always),
            ("0.0.0.0/S?weight=5&version=2", plain, never),
            ("0.0.0.0/S?weight=5&group=red", red, always),
            ("0.0.0.0/S?weight=5&version=", plain, always),
            // A host without a port is a consumer.
            ("10.0.0.1/S?weight=5", plain, no_more),
            ("10.0.0.1:20880/S?weight=5&configVersion=v2.7", plain, no_more),
            ("0.0.0.0/S?weight=5&side=provider", plain, no_more),
            // Further conditions.
            ("0.0.0.0/S?weight=5&~zone=b", plain, no_more),
            ("0.0.0.0/S?weight=5&~zone=b", "10.0.0.1:20880/S?zone=b", always),
            ("0.0.0.0/S?weight=5&providerAddresses=10.0.0.2:20880", plain, no_more),
            ("0.0.0.0/S?weight=5&providerAddresses=10.0.0.2,0.0.0.0:20880", plain, always),
        ] {
            assert_eq!(changes(rule, provider), expected, "{rule} and {provider}");
        }
    }

    #[test]
    fn a_rule_of_the_registry_says_any_text() {
        let (key, value) = ("a=b", "100% of x&y; 'z' %3D");
        let text = format!("override://0.0.0.0/S?{}={}&roost=o", parameter(key), parameter(value));
        let mut shown = provider("10.0.0.1:1/S");
        DubboRules::new([rule(&coded(&text)).unwrap()]).apply(&mut shown);
        assert_eq!(shown.metadata[key], "100% of x&y; 'z' =", "an escape of a separator is that");
        assert!(text.contains("100% of x%26y"), "Dubbo shows all but separators as they are");
    }

    #[test]
    fn the_values_of_a_rule_are_encoded_once() {
        let name = coded("override://0.0.0.0/S?motto=100%25 a=b");
        let mut shown = provider("10.0.0.1:1/S");
        DubboRules::new([rule(&name).unwrap()]).apply(&mut shown);
        assert_eq!(shown.metadata["motto"], "100%25 a=b");
    }

    #[test]
    fn a_rule_changes_only_the_instances_that_it_selects() {
        let named = |host: &str| provider(&format!("{host}:20880/S"));
        let all = rule("override%3A%2F%2F0.0.0.0%2FS%3Fweight%3D0").unwrap();
        let one = rule("override%3A%2F%2F10.0.0.1%3A20880%2FS%3Fdisabled%3Dtrue").unwrap();
        let other = rule("override%3A%2F%2F10.0.0.1%3A1%2FS%3Fdisabled%3Dtrue").unwrap();
        let off = rule("override%3A%2F%2F0.0.0.0%2FS%3Fweight%3D0%26enabled%3Dfalse").unwrap();
        let after = |rules: &[&DubboRule], host| {
            let mut instance = named(host);
            DubboRules::new(rules.iter().copied().cloned()).apply(&mut instance);
            (instance.weight, instance.status)
        };
        assert!(one.selects("dubbo%3A%2F%2Fu%4010.0.0.1%3A20880%2FS") && !off.selects("x"));
        assert!(
            !one.selects("dubbo%3A%2F%2F10.0.0.1%3A1%2FS")
                && !one.selects("override%3A%2F%2F10.0.0.1%3A20880")
        );
        assert!(off.is_empty() && !one.is_empty());
        assert_eq!(after(&[&all, &one], "10.0.0.1"), (0, "out_of_service".to_owned()));
        assert_eq!(after(&[&all, &one], "10.0.0.2"), (0, "up".to_owned()));
        assert_eq!(after(&[&other, &off], "10.0.0.1"), (100, "up".to_owned()));
        assert!(rule("route%3A%2F%2F0.0.0.0%2FS").is_err() && rule("x").is_err());

        // By host and then by priority, whatever their order; of another group, or for some consumers alone, none.
        let of = |query: &str| {
            rule(&format!("override%3A%2F%2F10.0.0.1%3A20880%2FS%3F{query}")).unwrap()
        };
        let (high, low) = (of("weight%3D5%26priority%3D2"), of("weight%3D6%26priority%3D1"));
        assert_eq!(after(&[&high, &low, &all], "10.0.0.1").0, 5);
        let (other, some) = (of("group%3Dg%26weight%3D1"), of("application%3Da%26weight%3D1"));
        assert_eq!(after(&[&other, &some], "10.0.0.1").0, 100);
        assert!(!other.selects("dubbo%3A%2F%2F10.0.0.1%3A1%2FS") && some.is_empty());
        let own = named("10.0.0.1");
        let mut shown = own.clone();
        let status =
            of("roost.status%3Ddraining%26zone%3Db%26category%3Dconfigurators%26side%3Dconsumer");
        DubboRules::new([status]).apply(&mut shown);
        assert_eq!((shown.status.as_str(), shown.metadata["zone"].as_str()), ("draining", "b"));
        let hidden = own.hidden_by(&shown);
        let expected = [("/metadata/zone", json!(null)), ("/status", json!("up"))];
        assert_eq!(hidden, expected.map(|(key, value)| (key.to_owned(), value)).into());
    }
}
