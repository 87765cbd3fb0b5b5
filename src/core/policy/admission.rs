use std::collections::BTreeSet;
use std::sync::Arc;

use super::index::{Matches, Reach};
use super::rule::{Rule, RuleAction, Rules, Side};
use super::{FieldError, Fields, Kind, Mode, NamedPolicy, Policies, PolicySpec};
use crate::identity::{is_super, may_subscribe_to_all};
use crate::registry::{Category, LayoutKind, Layouts, ServicePattern, is_etcd_path};
use crate::types::AclId;

/// Controls which clients may register, what they may register, and who may subscribe, on the paths
/// that the policy's pattern matches. If there are allow rules, a client that matches none of them
/// is denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    register: AccessLists,
    subscribe: AccessLists,
}

/// The allow and deny rules for one kind of request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct AccessLists {
    /// `None` allows every request that is not denied. An empty list allows none.
    allow: Option<Rules>,
    deny: Rules,
}

/// A write that is subject to admission control.
#[derive(Clone, Copy, Debug)]
pub struct WriteRequest<'a> {
    /// The target path. For a sequential znode, whose number is not yet known, this is a path that
    /// it could be given.
    pub path: &'a str,
    /// The data to write.
    pub data: Option<&'a [u8]>,
    /// Whether the znode belongs to a session.
    pub is_ephemeral: bool,
    /// The client's authenticated identities, including its address.
    pub authority: &'a [AclId],
}

/// The reason that an admission policy denies a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The name of the policy, followed by a slash and the rule ID if a deny rule matched.
    pub rule: String,
    /// A human-readable explanation.
    pub why: String,
    /// Whether to reject the request. False if the policy is in `observe` mode.
    pub is_enforced: bool,
}

/// An admission decision, along with the cost of reaching it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The reason that the request is denied, or `None` if it is allowed.
    pub denial: Option<Denial>,
    /// The number of policies, networks and rules that were compared.
    pub compared: usize,
}

impl Admission {
    pub(super) fn parse(fields: &mut Fields) -> Result<Admission, FieldError> {
        let mut admission =
            Admission { register: AccessLists::default(), subscribe: AccessLists::default() };

        let has_allow = fields.has("allow");
        let allow = parse_rules(fields, "allow")?;
        if has_allow && allow.is_empty() {
            // An explicitly empty allow list denies all registrations.
            admission.register.allow = Some(Rules::default());
        }
        for (what, rule) in allow {
            admission.lists_mut(what).allow.get_or_insert_default().push(rule);
        }

        let deny = parse_rules(fields, "deny")?;
        if !has_allow && deny.is_empty() {
            return Err(fields.error("allow", "at least one rule in allow or deny is required"));
        }
        for (what, rule) in deny {
            admission.lists_mut(what).deny.push(rule);
        }

        Ok(admission)
    }

    fn lists_mut(&mut self, what: RuleAction) -> &mut AccessLists {
        match what {
            RuleAction::Register => &mut self.register,
            RuleAction::Subscribe => &mut self.subscribe,
        }
    }

    /// Returns whether any rule refers to a group.
    pub(super) fn has_groups(&self) -> bool {
        let lists = [&self.register, &self.subscribe].into_iter();
        lists.flat_map(|lists| lists.allow.iter().chain([&lists.deny])).any(Rules::has_groups)
    }

    /// Returns whether the policy has subscription rules.
    pub(super) fn has_subscribe_rules(&self) -> bool {
        self.subscribe != AccessLists::default()
    }
}

/// Parses the rule list in the field `name`. Rule IDs default to `NAME-INDEX`.
fn parse_rules(fields: &mut Fields, name: &str) -> Result<Vec<(RuleAction, Rule)>, FieldError> {
    let rules = fields.take_objects(name)?.into_iter().enumerate();
    rules.map(|(index, fields)| Rule::parse(format!("{name}-{index}"), fields)).collect()
}

/// Rejects duplicate rule IDs in a new admission policy.
pub(super) fn lint(fields: &mut Fields) -> Result<(), FieldError> {
    let mut seen = BTreeSet::new();
    for name in ["allow", "deny"] {
        for (index, mut rule) in fields.take_objects(name)?.into_iter().enumerate() {
            let id = rule.take_string("id")?.unwrap_or_else(|| format!("{name}-{index}"));
            if let Some(duplicate) = seen.replace(id) {
                return Err(
                    rule.error("id", format!("{duplicate:?} is already the id of another rule"))
                );
            }
        }
    }
    Ok(())
}

/// A function that returns the reason that a rule does not match the request, or `None` if it
/// matches.
type MismatchFn<'a> = dyn FnMut(&Rule, Side) -> Option<String> + 'a;

impl AccessLists {
    /// Returns the reason that the request is denied, along with the ID of the deny rule if one
    /// matched. Returns `None` if the request is allowed.
    ///
    /// `mismatch` is called for each rule that applies to the client.
    fn find_denial(
        &self,
        authority: &[AclId],
        compared: &mut usize,
        mismatch: &mut MismatchFn<'_>,
    ) -> Option<(Option<&str>, String)> {
        for rule in self.deny.for_client(authority, compared) {
            *compared += 1;
            if mismatch(rule, Side::Deny).is_none() {
                return Some((Some(&rule.id), "it matches a deny rule".to_owned()));
            }
        }

        let mut last_mismatch = None;
        for rule in self.allow.as_ref()?.for_client(authority, compared) {
            *compared += 1;
            match mismatch(rule, Side::Allow) {
                None => return None,
                // Remember the mismatch, so that the error tells the client how to satisfy this
                // rule.
                Some(reason) => last_mismatch = Some(format!("rule {}: {reason}", rule.id)),
            }
        }
        Some((
            None,
            last_mismatch.unwrap_or_else(|| "no rule allows it for this client".to_owned()),
        ))
    }
}

/// Evaluates the matching policies. The first enforced denial wins, followed by the first observed
/// one.
fn evaluate(
    policies: &Policies,
    matches: Matches<'_>,
    lists: fn(&Admission) -> &AccessLists,
    authority: &[AclId],
    mismatch: &mut MismatchFn<'_>,
) -> Verdict {
    let mut verdict = Verdict { denial: None, compared: matches.steps };
    if matches.policies.is_empty() {
        return verdict;
    }

    let authority = &*policies.with_groups(authority);
    for (name, policy) in matches.policies {
        let PolicySpec::Admission(admission) = &policy.terms else { continue };
        if policy.mode == Mode::Off {
            continue;
        }

        let denied = lists(admission).find_denial(authority, &mut verdict.compared, mismatch);
        let Some((rule, why)) = denied else { continue };
        let rule = rule.map_or_else(|| name.to_string(), |rule| format!("{name}/{rule}"));
        let is_enforced = policy.mode == Mode::Enforce;
        let denial = Denial { rule, why, is_enforced };

        if is_enforced {
            verdict.denial = Some(denial);
            break;
        }
        verdict.denial.get_or_insert(denial);
    }
    verdict
}

/// Evaluates the admission policies for a write. Every policy that matches the path must allow it.
///
/// The superuser is exempt. So are the registry's own znodes, which are protected by permissions
/// instead, so that a faulty policy can always be corrected.
pub fn evaluate_write(policies: &Policies, proposed: &WriteRequest<'_>) -> Verdict {
    let WriteRequest { path, data, is_ephemeral, authority } = *proposed;
    let is_system = path == "/roost" || path.starts_with("/roost/");
    if policies.has_none(Kind::Admission) || is_super(authority) || is_system {
        return Verdict::default();
    }

    let mut matches = policies.find(Kind::Admission, path);
    let layouts = policies.layouts();
    let is_registration = || {
        layouts.contains_path(path)
            || is_ephemeral && layouts.claim(path, data).is_some()
            || registers_instance(layouts, proposed)
    };

    // A catch-all pattern such as `/**` only applies to registrations. To restrict other znodes, a
    // pattern must start with a literal segment.
    matches.policies.retain(|(_, policy)| policy.pattern.prefix.len() > 1 || is_registration());

    // A name covers only what adds instances, so that other teams can still register as consumers.
    // A Dubbo mapping adds those of an application.
    let mut named = policies.owning(path);
    named.extend(policies.owning_vips(path, data));
    let is_mapping = !named.is_empty()
        && layouts.list_at(path).is_some_and(|list| list.category == Category::Mapping);
    let mut by_name = Matches::default();
    if is_mapping {
        by_name.policies = named;
    } else if !named.is_empty() && registers_instance(layouts, proposed) {
        matches.policies.extend(named);
    }

    // Empty persistent znodes are typically the parents of registrations.
    let is_parent = !is_ephemeral && data.is_none_or(<[u8]>::is_empty);
    let mut cached_claim = None;
    let mut mismatch = |rule: &Rule, side: Side| {
        if !rule.has_registration_conditions() {
            return None;
        }

        let claim = cached_claim.get_or_insert_with(|| layouts.read_claim(path, data));
        if !is_parent || !claim.addresses.is_empty() {
            rule.mismatch(side, authority, claim)
        } else {
            mismatch_without_instance(rule, side)
        }
    };

    let lists: fn(&Admission) -> &AccessLists = |admission| &admission.register;
    let verdict = evaluate(policies, matches, lists, authority, &mut mismatch);
    let of_mapping = evaluate(policies, by_name, lists, authority, &mut mismatch_without_instance);

    let denials = verdict.denial.into_iter().chain(of_mapping.denial);
    Verdict {
        denial: denials.min_by_key(|denial| !denial.is_enforced),
        compared: verdict.compared + of_mapping.compared,
    }
}

/// The [`MismatchFn`] for a znode that has no hosts or labels, so that only the client counts.
fn mismatch_without_instance(rule: &Rule, side: Side) -> Option<String> {
    (side == Side::Deny && rule.has_registration_conditions())
        .then(|| "a parent znode does not register an instance".to_owned())
}

/// Returns whether a write puts an entry into a list of instances.
fn registers_instance(layouts: &Layouts, proposed: &WriteRequest<'_>) -> bool {
    let WriteRequest { path, data, is_ephemeral, .. } = *proposed;
    let Some((parent, name)) = path.rsplit_once('/') else { return false };
    let Some(list) = layouts.list_at(parent) else { return false };

    // A client can read formats that roost cannot, so an entry needs no recognizable address,
    // except where applications also keep their settings.
    let may_be_setting =
        is_etcd_path(path) || (list.layout == LayoutKind::Curator && !is_ephemeral);

    list.category.is_instances()
        && list.layout.contains_unconditional(name, data, is_ephemeral)
        && (!may_be_setting || layouts.claim(path, data).is_some())
}

/// Returns the reason that a write is denied, or `None` if it is allowed. See `evaluate_write`.
pub fn write_denial(policies: &Policies, proposed: &WriteRequest<'_>) -> Option<Denial> {
    evaluate_write(policies, proposed).denial
}

/// Returns the reason that a client may not subscribe to `path` with the given `reach`, or `None`
/// if it may.
///
/// Every policy that covers a path whose changes the client would receive must allow the
/// subscription. The superuser is exempt. The cost is the same as for `evaluate_write`, plus
/// O(policies in the subtree) for a subtree.
pub fn subscribe_denial(
    policies: &Policies,
    path: &str,
    reach: Reach,
    authority: &[AclId],
) -> Option<Denial> {
    if policies.has_no_subscribe_rules() {
        return None;
    }
    evaluate_subscription(policies, policies.find_subscribe_policies(path, reach), authority)
}

fn evaluate_subscription(
    policies: &Policies,
    matches: Matches<'_>,
    authority: &[AclId],
) -> Option<Denial> {
    if may_subscribe_to_all(authority) {
        return None;
    }
    evaluate(policies, matches, |admission| &admission.subscribe, authority, &mut |_, _| None)
        .denial
}

/// Returns the reason that a policy that names the service of `list` denies a subscription to it.
pub(crate) fn subscribe_denial_by_name(
    policies: &Policies,
    list: &str,
    authority: &[AclId],
) -> Option<Denial> {
    let mut matches = policies.find_subscribe_policies(list, Reach::Entries);
    matches.policies.retain(|(_, policy)| policy.pattern.services().is_some());
    evaluate_subscription(policies, matches, authority)
}

/// Returns whether the enforced policies with path patterns allow a subscription to `list`.
pub(crate) fn may_subscribe_by_path(policies: &Policies, list: &str, authority: &[AclId]) -> bool {
    let mut matches = policies.find_subscribe_policies(list, Reach::Entries);
    matches.policies.retain(|(_, policy)| policy.pattern.services().is_none());
    evaluate_subscription(policies, matches, authority).is_none_or(|denial| !denial.is_enforced)
}

/// Returns the services to which a policy that names them denies a client subscriptions, along
/// with their copies from other sites.
pub(crate) fn services_denied_to(policies: &Policies, authority: &[AclId]) -> Vec<ServicePattern> {
    let mut denied = Vec::new();
    for named in policies.subscribe_index.services.iter() {
        let Some(services) = named.1.pattern.services() else { continue };
        let matches = Matches { policies: vec![named], steps: 0 };
        if evaluate_subscription(policies, matches, authority).is_none() {
            continue;
        }

        denied.push(services.clone());
        let Some(namespace) = &services.namespace else { continue };
        denied.extend(policies.linked_sites.iter().map(|site| ServicePattern {
            namespace: Some(Arc::from(format!("{namespace}@{site}"))),
            name: services.name.clone(),
        }));
    }
    denied
}

/// Returns whether the enforced policies allow a client to subscribe to `path`.
pub fn may_subscribe(policies: &Policies, path: &str, reach: Reach, authority: &[AclId]) -> bool {
    subscribe_denial(policies, path, reach, authority).is_none_or(|denial| !denial.is_enforced)
}

/// Iterates over the names of the enforced policies that deny a client subscriptions to their
/// paths. Clients that are denied by the same policies may subscribe to the same paths.
pub fn policies_denying_subscribe<'a>(
    policies: &'a Policies,
    authority: &[AclId],
) -> impl Iterator<Item = &'a Arc<str>> {
    let is_exempt = policies.has_no_subscribe_rules() || may_subscribe_to_all(authority);
    let candidates =
        (!is_exempt).then(|| policies.find_subscribe_policies("/", Reach::Subtree).policies);

    let denies = move |(_, policy): &NamedPolicy<'_>| match &policy.terms {
        PolicySpec::Admission(admission) if policy.mode == Mode::Enforce => {
            let identities = policies.with_groups(authority);
            admission.subscribe.find_denial(&identities, &mut 0, &mut |_, _| None).is_some()
        }
        _ => false,
    };
    candidates.into_iter().flatten().filter(denies).map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::super::{Kind, Policies, Policy, Reach};
    use super::{
        Denial, WriteRequest, evaluate_write, policies_denying_subscribe, subscribe_denial,
        write_denial,
    };
    use crate::types::AclId;

    fn policies(rules: &[(&str, &str)]) -> Policies {
        let mut policies = Policies::default();
        for (name, rest) in rules {
            let json = format!(r#"{{"set_by":"a","reason":"b",{rest}}}"#);
            let policy = Policy::parse(Kind::Admission, json.as_bytes()).unwrap();
            policies.set(Kind::Admission, name, policy);
        }
        policies
    }

    fn id(scheme: &str, id: &str) -> AclId {
        AclId::new(scheme, id)
    }

    fn try_register(
        policies: &Policies,
        path: &str,
        data: &str,
        authority: &[AclId],
    ) -> Option<Denial> {
        let data = Some(data.as_bytes());
        write_denial(policies, &WriteRequest { path, data, is_ephemeral: true, authority })
    }

    const PATH: &str = "/services/web/providers/a";

    #[test]
    fn allow_list_denies_unlisted_clients() {
        let rules =
            r#""pattern":"/services/*/providers/**","allow":[{"who":["10.0.0.0/8","digest:u:h"]}]"#;
        let policies = policies(&[("prod", rules)]);
        let from = |text| try_register(&policies, PATH, "", &[id("ip", text)]);

        assert_eq!(from("10.1.2.3"), None);
        let denied = from("192.168.0.1").unwrap();
        assert_eq!((denied.rule.as_str(), denied.is_enforced), ("prod", true));
        assert_eq!(
            try_register(&policies, PATH, "", &[id("ip", "192.168.0.1"), id("digest", "u:h")]),
            None
        );
        assert_eq!(try_register(&policies, PATH, "", &[id("super", "")]), None);
        assert_eq!(try_register(&policies, "/locks/a", "", &[]), None);
    }

    #[test]
    fn registration_must_match_the_rules_hosts_and_labels() {
        let rules = r#""pattern":"/dubbo/*/providers/*","allow":[{"id":"prod-only","who":["anyone"],
            "host":["peer","10.7.0.0/16"],"labels":{"env":"prod"}}]"#;
        let policies = policies(&[("dubbo", rules)]);
        let peer = [id("ip", "10.0.0.1")];
        let register = |host: &str, env: &str| {
            let url = format!(
                "/dubbo/com.a.B/providers/dubbo%3A%2F%2F{host}%3A1%2Fcom.a.B%3Fenv%3D{env}"
            );
            try_register(&policies, &url, "10.0.0.1", &peer)
        };

        assert_eq!(register("10.0.0.1", "prod"), None);
        assert_eq!(register("10.7.1.1", "prod"), None);
        for (host, env, word) in [
            ("10.0.0.2", "prod", "10.0.0.2"),
            ("10.0.0.1", "test", "env"),
            ("name", "prod", "name"),
        ] {
            let denied = register(host, env).unwrap();
            assert!(denied.why.contains(word) && denied.why.contains("prod-only"), "{denied:?}");
        }

        let opaque = try_register(&policies, "/dubbo/com.a.B/providers/x", "", &peer).unwrap();
        assert!(opaque.why.contains("no recognizable host"), "{opaque:?}");

        let path = "/dubbo/com.a.B/providers/x";
        let parent = WriteRequest { path, data: None, is_ephemeral: false, authority: &peer };
        assert_eq!(
            write_denial(&policies, &parent),
            None,
            "a parent znode does not register an instance"
        );
    }

    #[test]
    fn conditional_deny_rule_does_not_affect_parent_znodes() {
        let data = br#"{"host":"10.9.0.1","port":1,"metadata":{"env":"test"}}"#;
        for (rest, denies_folders) in [
            (r#""host":["10.9.0.0/16"]"#, false),
            (r#""labels":{"env":"test"}"#, false),
            (r#""host":["10.9.0.0/16"],"labels":{"env":"test"}"#, false),
            (r#""id":"all""#, true),
        ] {
            let rules = format!(r#""pattern":"/**","deny":[{{"who":["anyone"],{rest}}}]"#);
            let policies = policies(&[("lab", &rules)]);

            let proposed = |is_ephemeral, data| WriteRequest {
                path: PATH,
                data,
                is_ephemeral,
                authority: &[],
            };
            let is_denied = |proposed| write_denial(&policies, &proposed).is_some();
            assert_eq!(is_denied(proposed(false, None)), denies_folders, "{rest}");
            assert!(is_denied(proposed(true, Some(&data[..]))), "{rest}");
            // A persistent znode with an address in its data is also a registration.
            assert!(is_denied(proposed(false, Some(&data[..]))), "{rest}");
        }
    }

    #[test]
    fn catch_all_policy_applies_only_to_registrations() {
        let deny =
            |pattern: &str| format!(r#""pattern":"{pattern}","deny":[{{"who":["anyone"]}}]"#);
        let everything = policies(&[("all", &deny("/**"))]);
        let config = policies(&[("all", &deny("/config/**"))]);
        let data = Some(&br#"{"host":"10.9.0.1","port":1}"#[..]);

        for (path, is_ephemeral, is_denied) in [
            (PATH, true, true),
            ("/dubbo/com.a.B/providers", false, true),
            ("/ns/test/services/web", false, true),
            ("/apps/web/a", true, true),
            ("/config/db", false, false),
            ("/ns/test/config/db", false, false),
            ("/roost/policies/admission/all", false, false),
        ] {
            let proposed = WriteRequest { path, data, is_ephemeral, authority: &[] };
            assert_eq!(write_denial(&everything, &proposed).is_some(), is_denied, "{path}");
        }

        let path = "/config/db";
        let named = WriteRequest { path, data, is_ephemeral: false, authority: &[] };
        assert!(write_denial(&config, &named).is_some(), "the pattern matches it");
    }

    #[test]
    fn denied_host_cannot_be_bypassed_by_adding_another_endpoint() {
        let rules = r#""pattern":"/**","deny":[{"id":"lab","who":["anyone"],"host":["10.9.0.0/16"]},
            {"id":"self","who":["10.8.0.1"],"host":["peer"]}]"#;
        let policies = policies(&[("all", rules)]);
        let registers = |data: &str| {
            let denied = try_register(&policies, PATH, data, &[id("ip", "10.8.0.1")]);
            denied.map(|denial| denial.rule)
        };
        let both = |first, second| {
            format!(
                r#"{{"serviceEndpoint":{{"host":"{first}","port":1}},
                    "additionalEndpoints":{{"admin":{{"host":"{second}","port":2}}}},"status":"ALIVE"}}"#
            )
        };

        for data in [both("10.9.0.1", "10.7.0.1"), both("10.7.0.1", "10.9.0.1")] {
            assert_eq!(registers(&data).as_deref(), Some("all/lab"), "{data}");
        }
        assert_eq!(registers(&both("10.7.0.1", "10.8.0.1")).as_deref(), Some("all/self"));
        assert_eq!(registers(&both("10.7.0.1", "10.7.0.2")), None);
    }

    #[test]
    fn deny_rules_take_precedence_and_are_named_in_the_denial() {
        let rules = r#""pattern":"/**","allow":[{"who":["anyone"]}],
            "deny":[{"id":"lab","who":["10.9.0.0/16"]},{"who":["anyone"],"labels":{"env":"test"}}]"#;
        let policies = policies(&[("all", rules)]);
        let from = |text, data| {
            try_register(&policies, PATH, data, &[id("ip", text)]).map(|denial| denial.rule)
        };

        assert_eq!(from("10.9.1.1", "{}").as_deref(), Some("all/lab"));
        assert_eq!(from("10.8.1.1", "{}"), None);
        let test = r#"{"metadata":{"env":"test"}}"#;
        assert_eq!(from("10.8.1.1", test).as_deref(), Some("all/deny-1"));
    }

    #[test]
    fn enforced_denial_wins_over_observed_and_disabled_policies_are_ignored() {
        let deny = |mode: &str| {
            format!(r#""mode":"{mode}","pattern":"/**","deny":[{{"who":["anyone"]}}]"#)
        };
        let observe = deny("observe");
        let enforce = deny("enforce");
        let off = deny("off");

        let observed = try_register(&policies(&[("a", &observe)]), PATH, "", &[]).unwrap();
        assert!(!observed.is_enforced);
        let both =
            try_register(&policies(&[("a", &observe), ("b", &enforce)]), PATH, "", &[]).unwrap();
        assert_eq!((both.rule.as_str(), both.is_enforced), ("b/deny-0", true));
        assert_eq!(try_register(&policies(&[("a", &off)]), PATH, "", &[]), None);
    }

    #[test]
    fn invalid_rules_are_rejected_with_their_field_path() {
        for (rest, field) in [
            (r#""deny":[]"#, "allow"),
            (r#""allow":[{"who":[]}]"#, "allow[0].who"),
            (r#""allow":[{"who":["anyone"]},{"who":["10.0.0.0/33"]}]"#, "allow[1].who"),
            (r#""allow":[{"who":["digest:u"]}]"#, "allow[0].who"),
            (r#""allow":[{"who":["anyone"],"host":["self"]}]"#, "allow[0].host"),
            (r#""allow":[{"who":["anyone"],"env":"x"}]"#, "allow[0].env"),
            (r#""deny":[{"who":["anyone"],"labels":{"a":1}}]"#, "deny[0].labels"),
            (r#""deny":[{"who":["anyone"],"what":"read"}]"#, "deny[0].what"),
            (r#""allow":[{"who":["anyone"],"what":"subscribe","host":["peer"]}]"#, "allow[0].host"),
        ] {
            let json = format!(r#"{{"set_by":"a","reason":"b","pattern":"/**",{rest}}}"#);
            let err = Policy::parse(Kind::Admission, json.as_bytes()).unwrap_err();
            assert_eq!(err.field, field, "{rest}");
        }
    }

    fn try_subscribe(policies: &Policies, path: &str, reach: Reach, from: &str) -> Option<Denial> {
        subscribe_denial(policies, path, reach, &[id("ip", from)])
    }

    #[test]
    fn register_and_subscribe_rules_are_independent() {
        let rules = r#""pattern":"/services/*/providers/*","allow":[{"who":["10.0.0.0/8"]},
            {"what":"subscribe","who":["10.1.0.0/16"]}],"deny":[{"id":"lab","what":"subscribe","who":["10.1.9.9"]}]"#;
        let both = policies(&[("prod", rules)]);
        let list = "/services/web/providers";
        let denied =
            |from| try_subscribe(&both, list, Reach::Children, from).map(|denial| denial.rule);

        assert_eq!(denied("10.1.0.1"), None);
        assert_eq!(denied("10.2.0.1").as_deref(), Some("prod"));
        assert_eq!(denied("10.1.9.9").as_deref(), Some("prod/lab"));

        for (from, names) in [("10.1.0.1", vec![]), ("10.2.0.1", vec!["prod"])] {
            let authority = [id("ip", from)];
            let denying = policies_denying_subscribe(&both, &authority).map(|name| &**name);
            assert_eq!(denying.collect::<Vec<_>>(), names);
        }

        assert_eq!(try_register(&both, PATH, "", &[id("ip", "10.2.0.1")]), None, "it may register");
        assert!(try_register(&both, PATH, "", &[id("ip", "11.0.0.1")]).is_some());

        assert_eq!(try_subscribe(&both, "/services/web", Reach::Children, "10.2.0.1"), None);
        let subtree = try_subscribe(&both, "/services", Reach::Subtree, "10.2.0.1");
        assert!(subtree.is_some(), "watching the whole tree includes watching the subtree");
        let superuser = [id("super", "")];
        assert_eq!(subscribe_denial(&both, list, Reach::Entries, &superuser), None);

        // A policy with rules for only one action does not restrict the other.
        let allowing =
            |rule: &str| policies(&[("a", &format!(r#""pattern":"/**","allow":[{rule}]"#))]);
        let registering = allowing(r#"{"who":["10.0.0.1"]}"#);
        assert_eq!(try_subscribe(&registering, list, Reach::Subtree, "10.9.9.9"), None);
        let subscribing = allowing(r#"{"what":"subscribe","who":["10.0.0.1"]}"#);
        assert_eq!(try_register(&subscribing, PATH, "", &[id("ip", "10.9.9.9")]), None);
        assert!(
            try_register(&allowing(""), PATH, "", &[id("ip", "10.9.9.9")]).is_some(),
            "an empty list"
        );
    }

    /// Counts the comparisons needed for two writes from 10.3.7.7: one to the service `svc-7`, and
    /// one to a service without its own policy.
    fn count_comparisons(policies: &Policies) -> [usize; 2] {
        ["/services/svc-7/providers/a", "/services/other/providers/a"].map(|path| {
            let authority = [id("ip", "10.3.7.7"), id("digest", "u:h")];
            let data = Some(&br#"{"host":"10.3.7.7","port":1}"#[..]);
            evaluate_write(
                policies,
                &WriteRequest { path, data, is_ephemeral: true, authority: &authority },
            )
            .compared
        })
    }

    #[test]
    fn ten_thousand_rules_are_not_compared_one_by_one() {
        let allow = r#""allow":[{"who":["10.0.0.0/8"],"host":["peer"]}]"#;
        let per_service = |count: u32, pattern: &dyn Fn(u32) -> String| {
            let mut policies = policies(&[]);
            for index in 0..count {
                let pattern = pattern(index);
                let json =
                    format!(r#"{{"set_by":"a","reason":"b","pattern":"{pattern}",{allow}}}"#);
                let policy = Policy::parse(Kind::Admission, json.as_bytes()).unwrap();
                policies.set(Kind::Admission, &format!("p{index}"), policy);
            }
            policies
        };

        // The cost must not grow, whether the service name is in the pattern's literal prefix or
        // after a wildcard.
        let literal: fn(u32) -> String = |index| format!("/services/svc-{index}/providers/*");
        let after_wildcard: fn(u32) -> String = |index| format!("/*/svc-{index}/**");
        for pattern in [literal, after_wildcard] {
            let few = count_comparisons(&per_service(10, &pattern));
            assert_eq!(count_comparisons(&per_service(10_000, &pattern)), few);
            assert!(few[0] <= 8 && few[1] <= 4, "{few:?}");
        }

        // The same holds for a single policy with one rule per client.
        let per_client = |count: u32| {
            let rules: Vec<String> = (0..count)
                .map(|index| format!(r#"{{"who":["10.{}.{}.7"]}}"#, index / 250, index % 250))
                .collect();
            let rest = format!(r#""pattern":"/services/**","allow":[{}]"#, rules.join(","));
            policies(&[("all", &rest)])
        };

        let few = count_comparisons(&per_client(800));
        let many = count_comparisons(&per_client(2_500));
        assert_eq!(many, few);
        assert!(many[0] <= 8, "{many:?}");
    }
}
