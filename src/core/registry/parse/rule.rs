//! Dubbo's configurator rules, which change the parameters of providers. They are the children of a
//! service's `configurators` znode.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use super::Instance;
use super::url::{parse_authority, parse_dubbo, parse_znode_name};
use crate::registry::edition::Edition;
use crate::registry::error::EntryError;
use crate::types::{map_of, normalize_host};

/// The parameters that determine when a rule applies. All other parameters are added to the
/// providers that the rule selects.
const CONDITION_PARAMETERS: [&str; 14] = [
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
/// The parameter that carries a status for which Dubbo has no equivalent.
pub const RULE_STATUS: &str = "roost.status";
/// The host of a rule that applies to all providers.
const ANY_HOST: &str = "0.0.0.0";

/// Returns whether the parameter `name` is a condition, the weight or the status, as opposed to a
/// label.
pub fn is_reserved_parameter(name: &str) -> bool {
    CONDITION_PARAMETERS.contains(&name) || ["weight", "disabled", RULE_STATUS].contains(&name)
}

/// The characters that would terminate a parameter in a Dubbo URL, which has no way to escape them,
/// and the replacements that roost uses.
const SEPARATORS: [(&str, &str); 3] = [("&", "%26"), (";", "%3B"), ("=", "%3D")];

/// Escapes `text` for use as a parameter in a rule that the registry writes. Only separators are
/// escaped, because Dubbo decodes the URL as a whole exactly once.
pub fn escape_parameter(text: &str) -> String {
    SEPARATORS.iter().fold(text.to_owned(), |text, (plain, escaped)| text.replace(plain, escaped))
}

/// Reverses `escape_parameter`.
fn unescape_parameter(text: &str) -> String {
    SEPARATORS.iter().fold(text.to_owned(), |text, (plain, escaped)| text.replace(escaped, plain))
}

/// A parsed Dubbo configurator rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DubboRule {
    edition: Edition,
    /// The host of the selected providers, or `None` for any host.
    host: Option<String>,
    /// The port of the selected providers, or `None` for any port.
    port: Option<u16>,
    /// The group of the selected providers. As with `version`, `None` selects providers that have
    /// none.
    group: Option<String>,
    version: Option<String>,

    /// The parameters that a provider must have, written as `~key=value` in the rule.
    conditions: BTreeMap<String, String>,
    /// The addresses of the selected providers, in Dubbo's notation. Empty for all providers.
    addresses: Vec<String>,
    /// Among the rules for the same host, the one with the highest priority is applied last.
    priority: i32,
    weight: Option<u32>,
    disabled: Option<bool>,
    status: Option<String>,
    labels: BTreeMap<String, String>,
}

impl DubboRule {
    /// Returns whether the rule changes none of the instance fields that the registry exposes.
    pub fn is_empty(&self) -> bool {
        self.weight.is_none()
            && self.disabled.is_none()
            && self.status.is_none()
            && self.labels.is_empty()
    }

    /// Returns whether the rule selects the Dubbo provider whose znode is called `name`. This is
    /// cheap for providers at other addresses.
    pub fn selects(&self, name: &str) -> bool {
        peek_address(name).is_some_and(|(host, port)| self.matches_address(&host, port))
            && parse_dubbo(self.edition, name)
                .is_ok_and(|instance| self.matches_conditions(&instance))
    }

    /// Returns whether `instance` meets the rule's conditions, apart from its host and port.
    fn matches_conditions(&self, instance: &Instance) -> bool {
        let has_parameter =
            |(key, value): (&String, &String)| instance.metadata.get(key) == Some(value);
        self.matches_value(&self.group, instance.group.as_ref())
            && self.matches_value(&self.version, instance.release.as_ref())
            && self.conditions.iter().all(has_parameter)
            && (self.addresses.is_empty() || self.lists_address(instance))
    }

    /// Returns whether a provider's group or version is the `expected` one. In the first edition, a
    /// missing value and `*` match anything.
    fn matches_value(&self, expected: &Option<String>, actual: Option<&String>) -> bool {
        let is_any =
            self.edition == Edition::First && expected.as_ref().is_none_or(|value| value == "*");
        is_any || actual.filter(|value| !value.is_empty()) == expected.as_ref()
    }

    fn lists_address(&self, instance: &Instance) -> bool {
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

    fn matches_address(&self, host: &str, port: Option<u16>) -> bool {
        self.host.as_ref().is_none_or(|expected| expected == host)
            && self.port.is_none_or(|expected| Some(expected) == port)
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

/// Extracts the host and port from the URL-encoded znode `name`. Only the start of the name is
/// decoded, because each rule is compared with every provider.
fn peek_address(name: &str) -> Option<(String, Option<u16>)> {
    let mut bytes = percent_decode_str(name);
    let mut scheme = Vec::new();
    while !scheme.ends_with(b"://") {
        scheme.push(bytes.next()?);
    }

    let authority: Vec<u8> = bytes.take_while(|byte| !matches!(byte, b'/' | b'?')).collect();
    parse_authority(&String::from_utf8_lossy(&authority))
}

/// The configurator rules of a Dubbo service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DubboRules {
    /// The rules, keyed by the host that they select. Rules for all hosts sort first.
    by_host: BTreeMap<Option<String>, Vec<DubboRule>>,
}

impl DubboRules {
    /// Indexes `rules`, dropping those that do not change any visible field.
    pub fn new(rules: impl IntoIterator<Item = DubboRule>) -> DubboRules {
        let mut by_host: BTreeMap<_, Vec<DubboRule>> = BTreeMap::new();
        for rule in rules.into_iter().filter(|rule| !rule.is_empty()) {
            by_host.entry(rule.host.clone()).or_default().push(rule);
        }

        for rules in by_host.values_mut() {
            rules.sort_by_key(|rule| rule.priority);
        }
        DubboRules { by_host }
    }

    /// Returns whether there are no rules.
    pub fn is_empty(&self) -> bool {
        self.by_host.is_empty()
    }

    /// Applies the rules that select `instance`, in the same order as Dubbo's consumers do: by
    /// host, then by priority.
    pub fn apply(&self, instance: &mut Instance) {
        let host = normalize_host(&instance.host);
        let port = Some(instance.port);
        for key in [None, Some(host.clone())] {
            let rules = self.by_host.get(&key).into_iter().flatten();
            for rule in rules.filter(|rule| rule.matches_address(&host, port)) {
                if rule.matches_conditions(instance) {
                    rule.apply(instance);
                }
            }
        }
    }
}

/// Parses the znode name of a configurator.
pub fn parse_rule(name: &str) -> Result<DubboRule, EntryError> {
    parse_rule_with_edition(Edition::Present, name)
}

/// Like `parse_rule`, but parses according to `edition`.
///
/// Consumers apply the rules, and the registry shows the result. A rule that applies only to some
/// consumers, or only to the providers themselves, therefore changes nothing here.
pub fn parse_rule_with_edition(edition: Edition, name: &str) -> Result<DubboRule, EntryError> {
    let mut url = parse_znode_name(edition, name)?;

    // Rules written by the registry have a `roost` parameter, and their separators are escaped.
    if edition != Edition::First && url.parameters.contains_key("roost") {
        let parameters = std::mem::take(&mut url.parameters).into_iter();
        url.parameters = map_of(
            parameters.map(|(key, value)| (unescape_parameter(&key), unescape_parameter(&value))),
        );
    }
    if url.scheme != "override" {
        return Err(EntryError::NotAConfigurator(url.scheme));
    }

    let param = |name: &str| url.parameters.get(name);
    let given = |name: &str| param(name).filter(|text| !text.is_empty() && *text != "*");
    let host = (url.host != ANY_HOST).then_some(&url.host);
    let port = url.port.filter(|port| *port != 0);
    let is_disabled = param("enabled").is_some_and(|enabled| enabled == "false");

    // If the rule has no port, or comes from Dubbo 2.7 or later, its host identifies a consumer.
    let is_for_one_consumer =
        host.is_some() && (port.is_none() || given("configVersion").is_some());
    let is_out_of_scope =
        || is_for_one_consumer || given("side").is_some_and(|side| side != "consumer");

    // The first edition applies a rule regardless of its scope.
    let applies = !is_disabled
        && given("application").is_none()
        && (edition == Edition::First || !is_out_of_scope());
    let change = |name: &str| param(name).filter(|_| applies);

    // A parameter written as `~key=value` is a condition on the provider. Any other parameter that
    // is not reserved sets a label.
    let labels = url
        .parameters
        .iter()
        .filter(|(key, _)| applies && !is_reserved_parameter(key) && !key.starts_with('~'));
    let conditions = url.parameters.iter().filter(|(_, value)| *value != "*");
    let conditions = conditions
        .filter_map(|(key, value)| Some((key.strip_prefix('~')?.to_owned(), value.clone())));
    let addresses = given("providerAddresses").into_iter().flat_map(|list| list.split(','));
    let has_conditions = edition != Edition::First;

    Ok(DubboRule {
        edition,
        group: param("group").filter(|text| !text.is_empty()).cloned(),
        version: param("version").filter(|text| !text.is_empty()).cloned(),
        conditions: map_of(conditions.filter(|_| has_conditions)),
        addresses: addresses
            .filter(|_| has_conditions)
            .map(|text| text.trim().to_owned())
            .collect(),
        priority: param("priority").and_then(|text| text.parse().ok()).unwrap_or_default(),
        weight: change("weight").and_then(|weight| weight.parse().ok()),
        disabled: change("disabled").map(|disabled| disabled == "true"),
        status: change(RULE_STATUS).cloned(),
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

    fn encode(text: &str) -> String {
        utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
    }

    fn provider(url: &str) -> Instance {
        parse_dubbo(Edition::Present, &encode(&format!("dubbo://{url}"))).unwrap()
    }

    /// Returns whether a rule changes how a provider is shown, in the first and in the current
    /// edition.
    fn changes(url: &str, provider: &str) -> (bool, bool) {
        let changes_in = |edition| {
            let rule =
                parse_rule_with_edition(edition, &encode(&format!("override://{url}"))).unwrap();
            let name = encode(&format!("dubbo://{provider}"));
            let before = self::provider(provider);
            let mut after = before.clone();
            DubboRules::new([rule.clone()]).apply(&mut after);
            assert_eq!(after != before, !rule.is_empty() && rule.selects(&name), "{url}");
            after != before
        };
        (changes_in(Edition::First), changes_in(Edition::Present))
    }

    #[test]
    fn rule_selects_the_same_providers_as_in_dubbo() {
        let plain = "10.0.0.1:20880/S";
        let red = "10.0.0.1:20880/S?group=red";
        let second = "10.0.0.1:20880/S?version=2";
        let always = (true, true);
        let never = (false, false);
        let first_edition_only = (true, false);

        for (rule, provider, expected) in [
            ("0.0.0.0/S?weight=5", plain, always),
            ("10.0.0.1:20880/S?weight=5", plain, always),
            ("10.0.0.1:20881/S?weight=5", plain, never),
            // The version and the group must be equal, even if one side has none.
            ("0.0.0.0/S?weight=5", second, first_edition_only),
            ("0.0.0.0/S?weight=5", red, first_edition_only),
            ("0.0.0.0/S?weight=5&version=*", second, first_edition_only),
            ("0.0.0.0/S?weight=5&version=2", second, always),
            ("0.0.0.0/S?weight=5&version=2", plain, never),
            ("0.0.0.0/S?weight=5&group=red", red, always),
            ("0.0.0.0/S?weight=5&version=", plain, always),
            // A host without a port identifies a consumer.
            ("10.0.0.1/S?weight=5", plain, first_edition_only),
            ("10.0.0.1:20880/S?weight=5&configVersion=v2.7", plain, first_edition_only),
            ("0.0.0.0/S?weight=5&side=provider", plain, first_edition_only),
            // Additional conditions.
            ("0.0.0.0/S?weight=5&~zone=b", plain, first_edition_only),
            ("0.0.0.0/S?weight=5&~zone=b", "10.0.0.1:20880/S?zone=b", always),
            ("0.0.0.0/S?weight=5&providerAddresses=10.0.0.2:20880", plain, first_edition_only),
            ("0.0.0.0/S?weight=5&providerAddresses=10.0.0.2,0.0.0.0:20880", plain, always),
        ] {
            assert_eq!(changes(rule, provider), expected, "{rule} and {provider}");
        }
    }

    #[test]
    fn rule_written_by_the_registry_can_contain_any_text() {
        let key = "a=b";
        let value = "100% of x&y; 'z' %3D";
        let text = format!(
            "override://0.0.0.0/S?{}={}&roost=o",
            escape_parameter(key),
            escape_parameter(value)
        );
        let mut shown = provider("10.0.0.1:1/S");
        DubboRules::new([parse_rule(&encode(&text)).unwrap()]).apply(&mut shown);

        assert_eq!(shown.metadata[key], "100% of x&y; 'z' =", "an escaped separator is decoded");
        assert!(
            text.contains("100% of x%26y"),
            "Dubbo shows everything except separators verbatim"
        );
    }

    #[test]
    fn the_values_of_a_rule_are_encoded_once() {
        let name = encode("override://0.0.0.0/S?motto=100%25 a=b");
        let mut shown = provider("10.0.0.1:1/S");
        DubboRules::new([parse_rule(&name).unwrap()]).apply(&mut shown);
        assert_eq!(shown.metadata["motto"], "100%25 a=b");
    }

    #[test]
    fn a_rule_changes_only_the_instances_that_it_selects() {
        let named = |host: &str| provider(&format!("{host}:20880/S"));
        let all = parse_rule("override%3A%2F%2F0.0.0.0%2FS%3Fweight%3D0").unwrap();
        let one = parse_rule("override%3A%2F%2F10.0.0.1%3A20880%2FS%3Fdisabled%3Dtrue").unwrap();
        let other = parse_rule("override%3A%2F%2F10.0.0.1%3A1%2FS%3Fdisabled%3Dtrue").unwrap();
        let off =
            parse_rule("override%3A%2F%2F0.0.0.0%2FS%3Fweight%3D0%26enabled%3Dfalse").unwrap();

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
        assert!(parse_rule("route%3A%2F%2F0.0.0.0%2FS").is_err() && parse_rule("x").is_err());

        // Rules are applied by host and then by priority, regardless of their order. Rules for
        // another group, or only for some consumers, are ignored.
        let with_query = |query: &str| {
            parse_rule(&format!("override%3A%2F%2F10.0.0.1%3A20880%2FS%3F{query}")).unwrap()
        };
        let high = with_query("weight%3D5%26priority%3D2");
        let low = with_query("weight%3D6%26priority%3D1");
        assert_eq!(after(&[&high, &low, &all], "10.0.0.1").0, 5);
        let other = with_query("group%3Dg%26weight%3D1");
        let some = with_query("application%3Da%26weight%3D1");
        assert_eq!(after(&[&other, &some], "10.0.0.1").0, 100);
        assert!(!other.selects("dubbo%3A%2F%2F10.0.0.1%3A1%2FS") && some.is_empty());

        let original = named("10.0.0.1");
        let mut shown = original.clone();
        let status = with_query(
            "roost.status%3Ddraining%26zone%3Db%26category%3Dconfigurators%26side%3Dconsumer",
        );
        DubboRules::new([status]).apply(&mut shown);
        assert_eq!((shown.status.as_str(), shown.metadata["zone"].as_str()), ("draining", "b"));
        let hidden = original.original_values(&shown);
        let expected = [("/metadata/zone", json!(null)), ("/status", json!("up"))];
        assert_eq!(hidden, expected.map(|(key, value)| (key.to_owned(), value)).into());
    }
}
