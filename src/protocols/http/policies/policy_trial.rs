//! Dry runs of policies: validates a policy and shows what it would do, without changing anything.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use roost_cluster::blocking::work_on;
use roost_cluster::node;
use roost_core::access::Right;
use roost_core::api::HarmedService;
use roost_core::identity::{address_identity, superuser};
use roost_core::limits::POLICY_TEST_ZNODES_MAX;
use roost_core::policy::{
    self, Denial, Kind, Mode, Notify, Pattern, Policies, Policy, PolicySpec, Reach, Removal,
    Verdict, WriteRequest, policy_path,
};
use roost_core::registry::{self, CustomLayout, Instance, Layouts};
use roost_core::tree::{ProtectionState, Tree};
use roost_core::types::{AclId, CreateMode, Data, Feature, Op, SessionId, Txn, ZnodePath};

use super::override_trial::{OverrideChange, preview_override};
use super::protection::ProtectedService;
use super::{PolicyDraft, prepare_drafts, preview_effect, replacement_warning};
use crate::http::{BodyRequest, HttpResult, HttpServer, ServiceError, answer, watch};

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct PolicyTest {
    /// The policy kind.
    kind: String,
    /// The policy name. Default: `test`.
    name: Option<String>,
    /// The policy to test. If omitted, `write` and `follow` are checked against the current
    /// policies only.
    #[schema(value_type = Option<Object>)]
    policy: Option<Map<String, Value>>,
    /// A write to check against the `admission` policies.
    write: Option<ProposedWrite>,
    /// A subscription to check against the `admission` policies.
    follow: Option<ProposedSubscription>,
}

/// A write to check.
#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct ProposedWrite {
    /// The path of the znode.
    path: String,
    /// The data, as a string.
    data: Option<String>,
    /// The client's IP address. Default: the caller's address.
    #[schema(value_type = Option<String>)]
    address: Option<IpAddr>,
}

/// A subscription to check.
#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct ProposedSubscription {
    /// The path to subscribe to.
    path: String,
    /// The kind of subscription: `data`, `children`, `children_data` (default) or `subtree`.
    kind: Option<String>,
    /// The client's IP address. Default: the caller's address.
    #[schema(value_type = Option<String>)]
    address: Option<IpAddr>,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct PolicyTested {
    /// The number of znodes that match the pattern, counting only those that the caller may see.
    #[serde(skip_serializing_if = "Option::is_none")]
    matches: Option<usize>,
    /// Whether the scan stopped early, so that there may be more matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<bool>,
    /// Examples of matching znodes.
    examples: Vec<String>,
    /// For `overrides`: the number of registered instances that the override selects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) instances: Option<usize>,
    /// For `overrides` that remove traffic: the services in which no instance would receive
    /// traffic.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unserved: Vec<String>,
    /// For `admission`, and for `overrides` that remove traffic: the services that would lose live
    /// instances.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) harmed: Vec<HarmedService>,
    /// For `overrides`: the changes that would be made. The list may be truncated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changes: Vec<OverrideChange>,
    /// For `disconnect`: the sessions that the policy would apply to. The list may be truncated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sessions: Vec<SessionGrace>,
    /// For `removal`: the protection state of the example services under this policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    services: Option<Vec<ProtectedService>>,
    /// For `layout`: how existing registrations, and the `write`, would be parsed. The list may be
    /// truncated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    entries: Vec<LayoutEntry>,
    /// For `notify`: how notifications would be spread over time.
    #[serde(skip_serializing_if = "Option::is_none")]
    spread: Option<Spread>,
    /// Warnings about a policy that is valid, but may not do what was intended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
    /// Why the write or subscription would be denied, or null if it would be allowed.
    denied: Option<DenialBody>,
    /// The number of policies, networks and rules that the write was checked against.
    #[serde(skip_serializing_if = "Option::is_none")]
    compared: Option<usize>,
    /// The zxid of the state that was tested.
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Denial)]
pub(crate) struct DenialBody {
    /// The rule that denies the request, as `policy/rule`.
    rule: String,
    /// The rule's explanation.
    why: String,
    /// Whether the request would be rejected. If false, it would only be logged.
    enforced: bool,
}

/// Tests a policy without setting it, or checks whether the current policies allow a write or a
/// subscription.
#[utoipa::path(post, path = "/v1/policies/test", tag = "policies", request_body = PolicyTest,
    responses((status = 200, description = "The test result", body = PolicyTested)))]
pub(crate) async fn test_policy(
    BodyRequest { server, caller, body }: BodyRequest<PolicyTest>,
) -> HttpResult {
    if body.write.is_some() || body.follow.is_some() {
        // The response reveals admission rules, so the caller must be allowed to read them.
        let rules = policy::kind_path(Kind::Admission);
        let access = server.node().access();
        access.permit_at(caller.session, &caller.authority, &rules, Right::Read)?;
    }

    let kind = Kind::parse(&body.kind)?;
    let name = body.name.as_deref().unwrap_or("test");
    let drafts = match body.policy {
        Some(fields) => prepare_drafts(&server, &caller, (kind, name), fields).await?,
        None => Vec::new(),
    };

    let view = server.latest().await?;
    let tree = &view.tree;
    let mut result =
        work_on(POLICY_TEST_ZNODES_MAX, || preview_effect(&server, &caller.authority, &drafts));
    if body.name.is_some() {
        result.warnings.extend(replacement_warning(tree, &caller.authority, kind, &drafts));
    }

    let readable = ReadableTree { tree, authority: &caller.authority };
    let mut policies: Policies = tree.policies().clone();

    for PolicyDraft { name, policy, data, .. } in drafts {
        let name = name.as_str();
        let matches = find_matches(&readable, kind, &policy.pattern);
        *result.matches.get_or_insert(0) += matches.count;
        *result.more.get_or_insert(false) |= matches.is_truncated;
        result.examples.extend(matches.examples);

        let draft = (&policy, &data);
        let Policy { pattern, mode, terms, .. } = &policy;
        match terms {
            PolicySpec::Overrides(_) => {
                result.changes.extend(preview_override(&readable, name, draft)?)
            }
            PolicySpec::Disconnect { .. } => {
                result.sessions = grace_periods(&readable, &with_policy(tree, (kind, name), draft)?)
            }
            PolicySpec::Removal(removal) => {
                let services =
                    protection_states(&readable, (name, *mode), removal, &result.examples);
                result.services = Some(services);
            }
            PolicySpec::Notify(notify) => {
                result.spread = preview_spread(&server, &readable, (pattern, notify))
            }
            PolicySpec::Layout(layout) => {
                let write =
                    body.write.as_ref().map(|write| (write.path.as_str(), write.data.as_deref()));
                result.entries = preview_layout(&readable, name, (pattern, layout), write)?;
            }
            PolicySpec::Admission(_)
            | PolicySpec::Probe(_)
            | PolicySpec::Curator
            | PolicySpec::Liveness
            | PolicySpec::Folders
            | PolicySpec::History { .. }
            | PolicySpec::Export(_)
            | PolicySpec::Failover(_) => {}
        }
        policies.set(kind, name, policy);
    }
    result.zxid = tree.zxid().0;

    // Check the proposed requests against the current policies plus the drafts.
    if let Some(write) = &body.write {
        let verdict = evaluate_write(&policies, &caller.authority, write)?;
        result.denied = verdict.denial.map(denial_body);
        result.compared = Some(verdict.compared);
    }
    if let Some(follow) = &body.follow {
        let denied = evaluate_subscription(&policies, &caller.authority, follow)?.map(denial_body);
        result.denied = result.denied.or(denied);
    }
    answer::ok(tree.zxid(), &result)
}

/// Returns the identities that the client would have if it connected from `address`.
fn authority_at(authority: &[AclId], address: Option<IpAddr>) -> Vec<AclId> {
    let mut authority = authority.to_vec();
    if let Some(address) = address {
        authority.retain(|id| id.scheme != "ip");
        authority.push(address_identity(address));
    }
    authority
}

fn evaluate_write(
    policies: &Policies,
    authority: &[AclId],
    write: &ProposedWrite,
) -> Result<Verdict, ServiceError> {
    let path = ZnodePath::parse(&write.path)?;
    let authority = authority_at(authority, write.address);
    let data = write.data.as_ref().map(|text| text.as_bytes());
    let is_ephemeral = data.is_some_and(|data| !data.is_empty());
    let proposed = WriteRequest { path: path.as_str(), data, is_ephemeral, authority: &authority };
    Ok(policy::evaluate_write(policies, &proposed))
}

fn evaluate_subscription(
    policies: &Policies,
    authority: &[AclId],
    follow: &ProposedSubscription,
) -> Result<Option<Denial>, ServiceError> {
    let path = ZnodePath::parse(&follow.path)?;
    let kind = watch::parse_kind(follow.kind.as_deref().unwrap_or("children_data"))?;
    let authority = authority_at(authority, follow.address);
    let path = path.as_str();
    let reach = node::reach_of(kind);
    Ok(policy::subscribe_denial(policies, path, reach, &authority))
}

fn denial_body(denial: Denial) -> DenialBody {
    DenialBody { rule: denial.rule, why: denial.why, enforced: denial.is_enforced }
}

const EXAMPLES_MAX: usize = 10;

/// The maximum length of each list in a test result.
pub(crate) const PREVIEW_ITEMS_MAX: usize = 100;

/// How a layout would parse a registration.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LayoutEntry {
    /// The path of the registration.
    path: String,
    /// The service name, or null if the path does not match the layout.
    service: Option<String>,
    /// The service's namespace.
    namespace: Option<String>,
    /// The group within the service.
    group: Option<String>,
    /// The instance's `host:port`, or null if the registration cannot be parsed.
    address: Option<String>,
    /// The instance's weight.
    weight: Option<u32>,
    /// The instance's status.
    status: Option<String>,
    /// The instance's metadata.
    metadata: BTreeMap<String, String>,
    /// Why the registration cannot be parsed.
    reason: Option<String>,
}

/// How notifications would be spread over time.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Spread {
    /// The number of waves needed to notify all clients.
    waves: u64,
    /// The total duration of all waves, in ms.
    round_ms: u64,
    /// The number of ZooKeeper connections on this node that watch a matching path.
    connections: usize,
    /// The number of streams and long polls on this node that watch a matching path.
    subscriptions: usize,
}

/// How long a session would survive after its client disconnects.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SessionGrace {
    /// The session ID.
    session: String,
    /// The grace period, in ms.
    grace_ms: u32,
}

/// Decides what a client may see of the tree, according to ACLs and the policies on subscriptions.
pub(crate) struct ReadableTree<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) authority: &'a [AclId],
}

impl ReadableTree<'_> {
    /// Returns whether the client may list the children of a znode.
    fn may_list(&self, parent: &str) -> bool {
        self.tree.readable(parent, self.authority).is_ok()
            && self.may_subscribe(parent, Reach::Children)
    }

    /// Returns whether the client may learn that a znode exists.
    fn may_see_name(&self, path: &str) -> bool {
        path.rsplit_once('/').is_none_or(|(parent, _)| match parent {
            "" => self.may_list("/"),
            parent => self.may_list(parent),
        })
    }

    /// Returns whether the client may read a znode.
    pub(crate) fn may_read(&self, path: &str) -> bool {
        self.may_see_name(path)
            && self.tree.readable(path, self.authority).is_ok()
            && self.may_subscribe(path, Reach::Znode)
    }

    /// Returns whether the client may see a znode that an override would create. A Dubbo rule
    /// contains a provider's address, so the client must be allowed to list the providers.
    pub(crate) fn may_see_created(&self, path: &ZnodePath) -> bool {
        match path.as_str().rsplit_once("/configurators") {
            Some((service, _)) => self.may_list(&format!("{service}/providers")),
            None => self.may_see_name(path.as_str()),
        }
    }

    fn may_subscribe(&self, path: &str, reach: Reach) -> bool {
        policy::may_subscribe(self.tree.policies(), path, reach, self.authority)
    }
}

/// The znodes that match a pattern.
struct PatternMatches {
    count: usize,
    /// Whether the scan stopped at its limit, so that there may be more matches.
    is_truncated: bool,
    examples: Vec<String>,
}

/// Finds the znodes that match `pattern` and that the client may see.
///
/// Of a service that is named, those are the instances or their lists, depending on the `kind`.
fn find_matches(readable: &ReadableTree<'_>, kind: Kind, pattern: &Pattern) -> PatternMatches {
    let tree = readable.tree;
    let patterns = spellings(tree, kind, pattern);
    let mut paths = tree.pattern_roots(&patterns).into_iter().flat_map(|root| tree.subtree(root));
    let mut count = 0;
    let mut examples = Vec::new();

    for (path, znode) in paths.by_ref().take(POLICY_TEST_ZNODES_MAX) {
        let is_subject = match kind {
            _ if pattern.services().is_none() => true,
            Kind::Admission | Kind::Disconnect | Kind::Overrides => tree.is_instance(path, znode),
            _ => tree.holds_instances(path),
        };

        let path = path.to_string();
        if !is_subject
            || !patterns.iter().any(|pattern| pattern.matches_in(tree.layouts(), &path))
            || !readable.may_see_name(&path)
        {
            continue;
        }
        count += 1;
        if examples.len() < EXAMPLES_MAX {
            examples.push(path);
        }
    }
    PatternMatches { count, is_truncated: paths.next().is_some(), examples }
}

/// Returns `pattern` and, for an admission policy, the services whose names differ only in case.
fn spellings(tree: &Tree, kind: Kind, pattern: &Pattern) -> Vec<Pattern> {
    let named = pattern.services().filter(|it| kind == Kind::Admission && it.name.is_some());
    let paths = named.into_iter().flat_map(|services| tree.instance_lists_in_any_case(services));

    let others = paths.filter(|path| !pattern.matches_in(tree.layouts(), path.as_str()));
    let lists = others.filter_map(|path| tree.layouts().list_at(path.as_str()));
    let patterns = lists.filter_map(|list| Pattern::for_service(list.namespace, &list.service));
    patterns.chain([pattern.clone()]).collect()
}

/// Returns a copy of `tree` in which the policy is set. A policy in `observe` mode is enforced in
/// the copy.
pub(crate) fn with_policy(
    tree: &Tree,
    (kind, name): (Kind, &str),
    (policy, data): (&Policy, &Data),
) -> Result<Tree, ServiceError> {
    let path = ZnodePath::parse(&policy_path(kind, name))?;
    let mut data = data.clone();
    if policy.mode == Mode::Observe {
        let mut fields: Map<String, Value> = serde_json::from_slice(&data)
            .map_err(|err| ServiceError::bad_arguments(err.to_string()))?;
        fields.remove("mode");
        data = Data::new(Value::Object(fields).to_string().as_bytes());
    }

    // Use a TTL, because that is valid for every kind of policy.
    let ops = tree.replace_ops(&path, data, CreateMode::Ttl(1));
    let txn = Txn::new(SessionId::NONE, vec![superuser()], Op::Multi(ops));
    let mut simulated = tree.clone();
    simulated.apply(tree.time(), &txn);
    Ok(simulated)
}

/// Returns the sessions that a `disconnect` policy applies to in the `simulated` tree. A session is
/// listed only if the client may read one of its registrations.
fn grace_periods(readable: &ReadableTree<'_>, simulated: &Tree) -> Vec<SessionGrace> {
    let sessions = simulated.sessions().take(POLICY_TEST_ZNODES_MAX);
    let sessions = sessions
        .filter(|(_, session)| session.ephemerals().any(|path| readable.may_read(path.as_str())));
    let graces = sessions.filter_map(|(session, _)| {
        let grace_ms = node::grace_ms(simulated, session)?;
        Some(SessionGrace { session: session.to_string(), grace_ms })
    });
    graces.take(PREVIEW_ITEMS_MAX).collect()
}

/// Returns the protection state of `services` under a `removal` policy, omitting those whose
/// instances the client may not list.
fn protection_states(
    readable: &ReadableTree<'_>,
    (policy, mode): (&str, Mode),
    removal: &Removal,
    services: &[String],
) -> Vec<ProtectedService> {
    let tree = readable.tree;
    let state_of = |service: &String| {
        let (present, lost) = tree.providers(service, tree.cluster_ms());
        let budget = removal.budget(present.saturating_add(lost), tree.has(Feature::DeadPrograms));
        let state = ProtectionState { service, policy, removal, mode, present, lost, budget };
        ProtectedService::new(&state)
    };
    services.iter().filter(|service| readable.may_list(service)).map(state_of).collect()
}

/// Shows how `layout` would parse the first existing registrations that the client may see, and a
/// new one with the path and data in `write`.
fn preview_layout(
    readable: &ReadableTree<'_>,
    name: &str,
    (pattern, layout): (&Pattern, &CustomLayout),
    write: Option<(&str, Option<&str>)>,
) -> Result<Vec<LayoutEntry>, ServiceError> {
    let layout = CustomLayout { name: Arc::from(name), ..layout.clone() };
    let tree = readable.tree;
    let layouts = Layouts::new([Arc::new(layout)], tree.zxid());

    let descendants = tree.descendants(&pattern.prefix).take(POLICY_TEST_ZNODES_MAX);
    let existing = descendants
        .filter(|(path, _)| pattern.matches(path.as_str()) && readable.may_read(path.as_str()));
    let existing = existing.map(|(path, znode)| parse_entry(&layouts, path, znode.bytes()));
    let mut entries: Vec<LayoutEntry> = existing.take(PREVIEW_ITEMS_MAX).collect();

    if let Some((path, data)) = write {
        let path = ZnodePath::parse(path)?;
        entries.push(parse_entry(&layouts, &path, data.map(str::as_bytes)));
    }
    Ok(entries)
}

fn parse_entry(layouts: &Layouts, path: &ZnodePath, data: Option<&[u8]>) -> LayoutEntry {
    let list = layouts.entry_at(path).map(|(list, _)| list);
    let parsed = match &list {
        Some(list) => {
            registry::parse_instance(list, path.name(), data).map_err(|err| err.to_string())
        }
        None => Err("its path does not match the layout's pattern".to_owned()),
    };
    let (instance, reason) = match parsed {
        Ok(instance) => (Some(instance), None),
        Err(reason) => (None, Some(reason)),
    };

    LayoutEntry {
        path: path.to_string(),
        service: list.as_ref().map(|list| list.service.to_string()),
        namespace: list.as_ref().map(|list| list.namespace.to_owned()),
        group: instance.as_ref().and_then(|instance| instance.group.clone()),
        address: instance.as_ref().map(Instance::addr),
        weight: instance.as_ref().map(|instance| instance.weight),
        status: instance.as_ref().map(|instance| instance.status.clone()),
        metadata: instance.map(|instance| instance.metadata).unwrap_or_default(),
        reason,
    }
}

/// Returns how a `notify` policy would spread notifications on this node, or `None` unless the
/// client may read everything that its pattern matches.
fn preview_spread(
    server: &HttpServer,
    readable: &ReadableTree<'_>,
    (pattern, notify): (&Pattern, &Notify),
) -> Option<Spread> {
    if !readable.tree.access().covers(readable.authority, pattern, Right::Read) {
        return None;
    }
    let (connections, subscriptions) = server.node().watching().listeners(pattern);
    let Notify { waves, interval_ms, .. } = *notify;
    Some(Spread { waves, round_ms: waves * interval_ms, connections, subscriptions })
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::{put, with_session};

    use super::*;

    #[test]
    fn preview_omits_pending_changes_of_other_overrides() {
        let (mut tree, session) = with_session();
        for id in ["a", "b"] {
            let data = format!(
                r#"{{"name":"app","id":"{id}","address":"10.0.0.5","port":8080,"payload":{{
                "@class":"org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","metadata":{{}}}}}}"#
            );
            put(&mut tree, session, &format!("/services/app/{id}"), &data);
        }

        let override_for = |id: &str| {
            format!(
                r#"{{"set_by":"a","reason":"b","pattern":"/services/app/{id}","status":"out_of_service"}}"#
            )
        };
        let existing = policy_path(Kind::Overrides, "present");
        put(&mut tree, SessionId::NONE, &existing, &override_for("a"));
        assert!(!node::planned_effects(&tree).is_empty(), "the effects have not been applied yet");

        let data = override_for("b");
        let policy = Policy::parse(Kind::Overrides, data.as_bytes()).unwrap();
        let data = Data::new(data.as_bytes());
        let readable = ReadableTree { tree: &tree, authority: &[] };
        let changed = preview_override(&readable, "new", (&policy, &data)).unwrap();

        let paths: Vec<&str> = changed.iter().map(|change| change.path.as_str()).collect();
        assert_eq!(paths, ["/services/app/b"]);
    }
}
