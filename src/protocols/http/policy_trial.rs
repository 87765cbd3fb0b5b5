//! Checks policies, and finds out what they would do. Nothing is changed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::override_trial::{OverrideChange, changes};
use super::policies::{PolicyDraft, examine, prepare_drafts};
use super::protection::ProtectedService;
use super::{HttpResult, HttpServer, Sent, ServiceError, answer, watch};
use crate::access::Right;
use crate::api::HarmedService;
use crate::blocking::work_on;
use crate::identity::{of_address, superuser};
use crate::limits::POLICY_TEST_ZNODES_MAX;
use crate::node;
use crate::policy::{
    self, Denial, Kind, Mode, Notify, Pattern, Policies, Policy, Proposed, Reach, Removal, Terms,
    Verdict, path_of,
};
use crate::registry::{self, CustomLayout, Instance, Layouts};
use crate::tree::{ProtectionState, Tree};
use crate::types::{AclId, CreateMode, Data, Feature, Op, SessionId, Txn, ZnodePath};

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct PolicyTest {
    /// The kind of policy.
    kind: String,
    /// The name of the policy. Default: `test`.
    name: Option<String>,
    /// The policy to test. Without it, only the present policies are checked.
    #[schema(value_type = Option<Object>)]
    policy: Option<Map<String, Value>>,
    /// A write: would the `admission` policies allow it?
    write: Option<ProposedWrite>,
    /// A subscription: would the `admission` policies allow it?
    follow: Option<ProposedSubscription>,
}

/// A write to check.
#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct ProposedWrite {
    /// The path of the znode.
    path: String,
    /// The data as text.
    data: Option<String>,
    /// The IP address of the client. Default: that of the caller.
    #[schema(value_type = Option<String>)]
    address: Option<IpAddr>,
}

/// A subscription to check.
#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct ProposedSubscription {
    /// The path to follow.
    path: String,
    /// `data`, `children`, `children_data` (default) or `subtree`.
    kind: Option<String>,
    /// The IP address of the client. Default: that of the caller.
    #[schema(value_type = Option<String>)]
    address: Option<IpAddr>,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct PolicyTested {
    /// How many znodes the pattern matches. Only znodes that the caller may see count.
    #[serde(skip_serializing_if = "Option::is_none")]
    matches: Option<usize>,
    /// Whether there may be more znodes, which were not counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<bool>,
    /// Some of these znodes.
    examples: Vec<String>,
    /// For `overrides`: the number of registered instances that it selects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) instances: Option<usize>,
    /// For `overrides` that take traffic away: the services of which no other instance gets any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) unserved: Vec<String>,
    /// For `overrides` that take traffic away, and `admission`: the services that would lose living instances.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) harmed: Vec<HarmedService>,
    /// For `overrides`: what would change. The list may be incomplete.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changes: Vec<OverrideChange>,
    /// For `disconnect`: the sessions to which the policy would apply. The list may be incomplete.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sessions: Vec<SessionGrace>,
    /// For `removal`: the state of some services under this policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    services: Option<Vec<ProtectedService>>,
    /// For `layout`: how existing registrations and the `write` would be read. The list may be incomplete.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    entries: Vec<LayoutEntry>,
    /// For `notify`: how notifications would be spread.
    #[serde(skip_serializing_if = "Option::is_none")]
    spread: Option<Spread>,
    /// Possible problems, although the policy is valid.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) warnings: Vec<String>,
    /// Why the write or subscription would be denied; null if it would be allowed.
    denied: Option<DenialBody>,
    /// How many policies, networks and rules the write was compared with.
    #[serde(skip_serializing_if = "Option::is_none")]
    compared: Option<usize>,
    /// The state that was read.
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Denial)]
pub(crate) struct DenialBody {
    /// The policy and, after a slash, its rule.
    rule: String,
    /// The explanation.
    why: String,
    /// Whether the request would be refused. Otherwise it would only be logged.
    enforced: bool,
}

/// Checks a policy and shows what it would do, without setting it. Or checks whether the present policies allow a write or a
/// subscription.
#[utoipa::path(post, path = "/v1/policies/test", tag = "policies", request_body = PolicyTest,
    responses((status = 200, description = "The result of the test", body = PolicyTested)))]
pub(crate) async fn test_policy(Sent { server, caller, body }: Sent<PolicyTest>) -> HttpResult {
    if body.write.is_some() || body.follow.is_some() {
        // The answer names rules.
        let (rules, access) = (policy::folder_of(Kind::Admission), server.node().access());
        access.permit_at(caller.session, &caller.authority, &rules, Right::Read)?;
    }
    let kind = Kind::parse(&body.kind)?;
    let name = body.name.as_deref().unwrap_or("test");
    let drafts = match body.policy {
        Some(fields) => prepare_drafts(&server, &caller, (kind, name), fields).await?,
        None => Vec::new(),
    };
    let mut answer =
        work_on(POLICY_TEST_ZNODES_MAX, || examine(&server, &caller.authority, &drafts));
    let view = server.latest().await?;
    let tree = &view.tree;
    let readable = ReadableTree { tree, authority: &caller.authority };
    let mut policies: Policies = tree.policies().clone();
    for PolicyDraft { name, policy, data, .. } in drafts {
        let name = name.as_str();
        let (matches, more, examples) = matched(&readable, &policy.pattern);
        *answer.matches.get_or_insert(0) += matches;
        *answer.more.get_or_insert(false) |= more;
        answer.examples.extend(examples);
        let set = (&policy, &data);
        let Policy { pattern, mode, terms, .. } = &policy;
        match terms {
            Terms::Overrides(_) => answer.changes.extend(changes(&readable, name, set)?),
            Terms::Disconnect { .. } => {
                answer.sessions = graces(&readable, &with_policy(tree, (kind, name), set)?)
            }
            Terms::Removal(removal) => {
                let services = states(&readable, (name, *mode), removal, &answer.examples);
                answer.services = Some(services);
            }
            Terms::Notify(notify) => answer.spread = spread(&server, &readable, (pattern, notify)),
            Terms::Layout(layout) => {
                let write = body.write.as_ref().map(|it| (it.path.as_str(), it.data.as_deref()));
                answer.entries = entries(&readable, name, (pattern, layout), write)?;
            }
            Terms::Admission(_) | Terms::Probe(_) | Terms::Curator => {}
        }
        policies.set(kind, name, policy);
    }
    answer.zxid = tree.zxid().0;
    if let Some(write) = &body.write {
        let verdict = weigh(&policies, &caller.authority, write)?;
        (answer.denied, answer.compared) =
            (verdict.denial.map(denial_body), Some(verdict.compared));
    }
    if let Some(follow) = &body.follow {
        let denied = follow_denied(&policies, &caller.authority, follow)?.map(denial_body);
        answer.denied = answer.denied.or(denied);
    }
    answer::ok(tree.zxid(), &answer)
}

/// Returns the identities that a client would have at another IP address.
fn from(authority: &[AclId], address: Option<IpAddr>) -> Vec<AclId> {
    let mut authority = authority.to_vec();
    if let Some(address) = address {
        authority.retain(|id| id.scheme != "ip");
        authority.push(of_address(address));
    }
    authority
}

fn weigh(
    policies: &Policies,
    authority: &[AclId],
    write: &ProposedWrite,
) -> Result<Verdict, ServiceError> {
    let path = ZnodePath::parse(&write.path)?;
    let authority = from(authority, write.address);
    let data = write.data.as_ref().map(|text| text.as_bytes());
    let is_ephemeral = data.is_some_and(|data| !data.is_empty());
    let proposed = Proposed { path: path.as_str(), data, is_ephemeral, authority: &authority };
    Ok(policy::weighed(policies, &proposed))
}

fn follow_denied(
    policies: &Policies,
    authority: &[AclId],
    follow: &ProposedSubscription,
) -> Result<Option<Denial>, ServiceError> {
    let path = ZnodePath::parse(&follow.path)?;
    let kind = watch::kind(follow.kind.as_deref().unwrap_or("children_data"))?;
    let authority = from(authority, follow.address);
    let (path, reach) = (path.as_str(), node::reach_of(kind));
    Ok(policy::following_denial(policies, path, reach, &authority))
}

fn denial_body(denial: Denial) -> DenialBody {
    DenialBody { rule: denial.rule, why: denial.why, enforced: denial.is_enforced }
}

const EXAMPLES_MAX: usize = 10;
pub(super) const CONCERNED_MAX: usize = 100;

/// How a registration would be read in a layout.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LayoutEntry {
    /// The path of the registration.
    path: String,
    /// The service; null if the path does not match the layout.
    service: Option<String>,
    /// The namespace.
    namespace: Option<String>,
    /// The group within the service.
    group: Option<String>,
    /// `host:port`; null if the registration cannot be read.
    address: Option<String>,
    /// The weight.
    weight: Option<u32>,
    /// The status.
    status: Option<String>,
    /// The metadata.
    metadata: BTreeMap<String, String>,
    /// Why the registration cannot be read.
    reason: Option<String>,
}

/// How notifications would be spread over time.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Spread {
    /// The number of waves until all clients are notified.
    waves: u64,
    /// The time that all waves take, in ms.
    round_ms: u64,
    /// The ZooKeeper connections of this node that watch a matching path.
    connections: usize,
    /// The streams and polls of this node that watch a matching path.
    subscriptions: usize,
}

/// How long a session would live after its client has closed the connection.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SessionGrace {
    /// The id of the session.
    session: String,
    /// The time in ms.
    grace_ms: u32,
}

/// What a client may see of the tree, according to access control lists and the policies about following.
pub(super) struct ReadableTree<'a> {
    pub(super) tree: &'a Tree,
    pub(super) authority: &'a [AclId],
}

impl ReadableTree<'_> {
    /// Returns whether the client may list the children of a znode.
    fn of_children(&self, parent: &str) -> bool {
        self.tree.readable(parent, self.authority).is_ok()
            && self.may_follow(parent, Reach::Children)
    }

    /// Returns whether the client may learn that a znode exists.
    fn of_name(&self, path: &str) -> bool {
        path.rsplit_once('/').is_none_or(|(parent, _)| match parent {
            "" => self.of_children("/"),
            parent => self.of_children(parent),
        })
    }

    /// Returns whether the client may read a znode.
    pub(super) fn of_data(&self, path: &str) -> bool {
        self.of_name(path)
            && self.tree.readable(path, self.authority).is_ok()
            && self.may_follow(path, Reach::Znode)
    }

    /// Returns whether the client may learn about a znode that would be created. A Dubbo rule contains the address of a provider, so
    /// the client must be allowed to list the providers.
    pub(super) fn of_created(&self, path: &ZnodePath) -> bool {
        match path.as_str().rsplit_once("/configurators") {
            Some((service, _)) => self.of_children(&format!("{service}/providers")),
            None => self.of_name(path.as_str()),
        }
    }

    fn may_follow(&self, path: &str, reach: Reach) -> bool {
        policy::may_follow(self.tree.policies(), path, reach, self.authority)
    }
}

/// Returns how many znodes a pattern matches that the client may see, whether there may be more, and some examples.
fn matched(readable: &ReadableTree<'_>, pattern: &Pattern) -> (usize, bool, Vec<String>) {
    let tree = readable.tree;
    let mut all = tree.subtree(&pattern.prefix).map(|(path, _)| path.to_string());
    let (mut count, mut examples) = (0, Vec::new());
    for path in all.by_ref().take(POLICY_TEST_ZNODES_MAX) {
        if !pattern.matches(&path) || !readable.of_name(&path) {
            continue;
        }
        count += 1;
        if examples.len() < EXAMPLES_MAX {
            examples.push(path);
        }
    }
    (count, all.next().is_some(), examples)
}

/// Returns the state as it would be with a policy. A policy in the mode `observe` is enforced in it.
pub(super) fn with_policy(
    tree: &Tree,
    (kind, name): (Kind, &str),
    (policy, data): (&Policy, &Data),
) -> Result<Tree, ServiceError> {
    let path = ZnodePath::parse(&path_of(kind, name))?;
    let mut data = data.clone();
    if policy.mode == Mode::Observe {
        let mut fields: Map<String, Value> = serde_json::from_slice(&data)
            .map_err(|why| ServiceError::bad_arguments(why.to_string()))?;
        fields.remove("mode");
        data = Data::new(Value::Object(fields).to_string().as_bytes());
    }
    // A limited lifetime is allowed for every policy.
    let ops = tree.replace_ops(&path, data, CreateMode::Ttl(1));
    let txn = Txn::new(SessionId::NONE, vec![superuser()], Op::Multi(ops));
    let mut tried = tree.clone();
    tried.apply(tree.time(), &txn);
    Ok(tried)
}

/// Returns the sessions to which a `disconnect` policy applies. The client must be able to read one of their registrations.
fn graces(readable: &ReadableTree<'_>, tried: &Tree) -> Vec<SessionGrace> {
    let sessions = tried.sessions().take(POLICY_TEST_ZNODES_MAX);
    let sessions = sessions
        .filter(|(_, session)| session.ephemerals().any(|path| readable.of_data(path.as_str())));
    let graces = sessions.filter_map(|(session, _)| {
        let grace_ms = node::grace_ms(tried, session)?;
        Some(SessionGrace { session: session.to_string(), grace_ms })
    });
    graces.take(CONCERNED_MAX).collect()
}

/// Returns the state of services under a `removal` policy. The client must be able to list their instances.
fn states(
    readable: &ReadableTree<'_>,
    (policy, mode): (&str, Mode),
    removal: &Removal,
    services: &[String],
) -> Vec<ProtectedService> {
    let tree = readable.tree;
    let standing = |service: &String| {
        let (present, lost) = tree.providers(service, tree.cluster_ms());
        let budget = removal.budget(present.saturating_add(lost), tree.has(Feature::DeadPrograms));
        let standing = ProtectionState { service, policy, removal, mode, present, lost, budget };
        ProtectedService::new(&standing)
    };
    services.iter().filter(|service| readable.of_children(service)).map(standing).collect()
}

/// Returns how registrations would be read in a layout: the first existing ones that the client may see, and a new one with this
/// path and data.
fn entries(
    readable: &ReadableTree<'_>,
    name: &str,
    (pattern, layout): (&Pattern, &CustomLayout),
    write: Option<(&str, Option<&str>)>,
) -> Result<Vec<LayoutEntry>, ServiceError> {
    let layout = CustomLayout { name: Arc::from(name), ..layout.clone() };
    let tree = readable.tree;
    let layouts = Layouts::new([Arc::new(layout)], tree.zxid());
    let below = tree.descendants(&pattern.prefix).take(POLICY_TEST_ZNODES_MAX);
    let there =
        below.filter(|(path, _)| pattern.matches(path.as_str()) && readable.of_data(path.as_str()));
    let there = there.map(|(path, znode)| read_entry(&layouts, path, znode.bytes()));
    let mut entries: Vec<LayoutEntry> = there.take(CONCERNED_MAX).collect();
    if let Some((path, data)) = write {
        let path = ZnodePath::parse(path)?;
        entries.push(read_entry(&layouts, &path, data.map(str::as_bytes)));
    }
    Ok(entries)
}

fn read_entry(layouts: &Layouts, path: &ZnodePath, data: Option<&[u8]>) -> LayoutEntry {
    let list = layouts.entry_at(path).map(|(list, _)| list);
    let read =
        list.as_ref().ok_or_else(|| "its path does not match the pattern of the layout".to_owned());
    let read = read.and_then(|list| registry::instance(list, path.name(), data));
    let (instance, reason) = match read {
        Ok(instance) => (Some(instance), None),
        Err(reason) => (None, Some(reason)),
    };
    LayoutEntry {
        path: path.to_string(),
        service: list.as_ref().map(|list| list.service.to_string()),
        namespace: list.as_ref().map(|list| list.namespace.to_owned()),
        group: instance.as_ref().and_then(|it| it.group.clone()),
        address: instance.as_ref().map(Instance::addr),
        weight: instance.as_ref().map(|it| it.weight),
        status: instance.as_ref().map(|it| it.status.clone()),
        metadata: instance.map(|it| it.metadata).unwrap_or_default(),
        reason,
    }
}

/// Returns how a `notify` policy would spread notifications on this node. `None` if the client may not read all that it concerns.
fn spread(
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
    use super::*;
    use crate::node::testing::{put, with_session};

    #[test]
    fn what_other_overrides_still_have_to_do_is_not_among_the_changes_of_a_new_one() {
        let (mut tree, session) = with_session();
        for id in ["a", "b"] {
            let data = format!(
                r#"{{"name":"app","id":"{id}","address":"10.0.0.5","port":8080,"payload":{{
                "@class":"org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","metadata":{{}}}}}}"#
            );
            put(&mut tree, session, &format!("/services/app/{id}"), &data);
        }
        let of = |id: &str| {
            format!(
                r#"{{"set_by":"a","reason":"b","pattern":"/services/app/{id}","status":"out_of_service"}}"#
            )
        };
        let present = path_of(Kind::Overrides, "present");
        put(&mut tree, SessionId::NONE, &present, &of("a"));
        assert!(!node::planned_effects(&tree).is_empty(), "it has not been done yet");
        let data = of("b");
        let policy = Policy::parse(Kind::Overrides, data.as_bytes()).unwrap();
        let data = Data::new(data.as_bytes());
        let readable = ReadableTree { tree: &tree, authority: &[] };
        let changed = changes(&readable, "new", (&policy, &data)).unwrap();
        let paths: Vec<&str> = changed.iter().map(|change| change.path.as_str()).collect();
        assert_eq!(paths, ["/services/app/b"]);
    }
}
