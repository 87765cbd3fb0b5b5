//! Reads and sets policies. The submodules add dry runs, overrides, removal protection and the
//! cluster's mode.

pub(crate) mod blocks;
pub(crate) mod mode;
pub(crate) mod override_trial;
pub(crate) mod overrides;
pub(crate) mod policy_trial;
pub(crate) mod protection;
pub(crate) mod service_override;
pub(crate) mod unmatched;

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::blocking::work_on;
use roost_core::access::Right;
use roost_core::api::{Done, HarmedService, PolicySet};
use roost_core::checkup::shell_word;
use roost_core::identity::{address_identity, client_display_name, superuser};
use roost_core::limits::{POLICY_TEST_ZNODES_MAX, TTL_MS_MAX};
use roost_core::policy::{self, FieldError, Kind, Mode, Policy, PolicySpec, WriteRequest};
use roost_core::registry::{self, LayoutKind, ServicePattern, TEXTBOOK_LAYOUT};
use roost_core::sites;
use roost_core::tree::{Lifetime, Tree, Znode};
use roost_core::types::{
    AclId, Code, CreateMode, Data, Error, Feature, Op, ZnodePath, display_path,
};

use super::request::{fields, read};
use super::{
    BodyRequest, Caller, HttpResult, HttpServer, IfMatch, IfNoneMatch, PathParam, QueryRequest,
    ReadParams, ReadRequest, RemoveParams, ServiceError, answer, error,
};
use crate::services::admin::{self, Simulation, no_traffic_warning};
use crate::services::write;
use policy_trial::{PolicyTested, ReadableTree};
use service_override::{expand, find_additional_parts};

impl From<FieldError> for ServiceError {
    fn from(err: FieldError) -> ServiceError {
        ServiceError::bad_arguments(err.to_string())
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PoliciesParams {
    /// Return only policies of this kind.
    kind: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PolicyEntry {
    /// The policy kind.
    #[schema(value_type = String)]
    kind: &'static str,
    /// The policy name.
    name: String,
    /// Whether the policy is built in. Built-in policies have no znode.
    built_in: bool,
    /// The policy's fields, as stored in its znode.
    policy: Value,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Policies {
    /// The policies, sorted by kind and name.
    policies: Vec<PolicyEntry>,
    /// The number of policies that the caller may not read.
    hidden: usize,
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Policy)]
pub(crate) struct PolicyBody {
    #[serde(flatten)]
    entry: PolicyEntry,
    zxid: u64,
}

/// Returns the JSON form of a policy, or `None` if it does not exist or the caller may not read it.
fn policy_entry(tree: &Tree, authority: &[AclId], kind: Kind, name: &str) -> Option<PolicyEntry> {
    let stored = tree.policies().get(kind, name)?;
    let data = if stored.is_built_in {
        policy::built_in_data(kind, name)?.into_bytes()
    } else {
        tree.readable(&policy::policy_path(kind, name), authority).ok()?.data()?.to_vec()
    };

    let policy = serde_json::from_slice(&data).ok()?;
    Some(PolicyEntry {
        kind: kind.name(),
        name: name.to_owned(),
        built_in: stored.is_built_in,
        policy,
    })
}

fn no_such_policy(kind: Kind, name: &str) -> String {
    format!("policy {}/{name} does not exist", kind.name())
}

/// Lists the policies, including the built-in ones.
#[utoipa::path(get, path = "/v1/policies", tag = "policies", params(PoliciesParams, ReadParams),
    responses((status = 200, description = "The policies", body = Policies)))]
pub(crate) async fn list_policies(
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<PoliciesParams>,
) -> HttpResult {
    let kind_filter = params.kind.as_deref().map(Kind::parse).transpose()?;
    let view = fresh.view(&server).await?;
    let zxid = view.tree.zxid();

    let matching = view
        .tree
        .policies()
        .iter()
        .filter(|(kind, _)| kind_filter.is_none_or(|kind_filter| kind_filter == *kind));
    let entries: Vec<Option<PolicyEntry>> = matching
        .map(|(kind, (name, _))| policy_entry(&view.tree, &caller.authority, kind, name))
        .collect();
    let hidden = entries.iter().filter(|entry| entry.is_none()).count();
    let policies = entries.into_iter().flatten().collect();
    read::respond(&view, &Policies { policies, hidden, zxid: zxid.0 })
}

/// Returns a policy.
#[utoipa::path(get, path = "/v1/policies/{kind}/{name}", tag = "policies", params(ReadParams),
    responses((status = 200, description = "The policy", body = PolicyBody)))]
pub(crate) async fn get_policy(
    PathParam((kind, name)): PathParam<(String, String)>,
    ReadRequest { server, caller, consistency: fresh, .. }: ReadRequest,
) -> HttpResult {
    let kind = Kind::parse(&kind)?;
    let view = fresh.view(&server).await?;
    let zxid = view.tree.zxid();

    let entry = policy_entry(&view.tree, &caller.authority, kind, &name).ok_or_else(|| {
        // Those who manage such policies would also learn that one is missing by removing it.
        let path = policy::policy_path(kind, &name);
        let is_known_missing = view.tree.get(&path).is_none()
            && view.tree.access().may_anywhere(&caller.authority, Right::for_policy(kind));

        let err = read::get_readable(&view, &path, &caller).err().filter(|_| !is_known_missing);
        let err = err.unwrap_or_else(|| ServiceError::from_code(Code::NoNode).with_zxid(zxid));
        err.with_message_for(Code::NoNode, || no_such_policy(kind, &name))
    })?;
    read::respond(&view, &PolicyBody { entry, zxid: zxid.0 })
}

/// A validated policy that a client wants to set, with the server-side fields filled in.
pub(super) struct PolicyDraft {
    pub(super) name: String,
    pub(super) policy: Policy,
    pub(super) data: Data,
    ttl_ms: Option<u64>,
}

impl PolicyDraft {
    fn path(&self, kind: Kind) -> Result<ZnodePath, ServiceError> {
        Ok(ZnodePath::parse(&policy::policy_path(kind, &self.name))?)
    }

    /// Returns the ops that store the policy at `path`. With `create_only`, they fail if it exists.
    fn plan(&self, tree: &Tree, path: &ZnodePath, create_only: bool) -> Vec<Op> {
        let data = self.data.clone();
        let mode = self.ttl_ms.map_or(CreateMode::Persistent, CreateMode::Ttl);
        if create_only {
            return tree.create_ops(path, Some(data), mode);
        }

        // A znode's TTL is fixed, so changing it means replacing the znode.
        let current_ttl_ms = tree.get(path.as_str()).map(|znode| match znode.lifetime() {
            Lifetime::Ttl { ttl_ms, .. } => Some(ttl_ms),
            _ => None,
        });
        if current_ttl_ms == Some(self.ttl_ms) {
            tree.put_ops(path, data)
        } else {
            tree.replace_ops(path, data, mode)
        }
    }
}

/// Previews the effect of a policy on the registered instances that the client may see, and
/// collects warnings. Only an override can consist of several `drafts`.
pub(super) fn preview_effect(
    server: &HttpServer,
    authority: &[AclId],
    drafts: &[PolicyDraft],
) -> PolicyTested {
    let mut effect = PolicyTested::default();
    let Some(PolicyDraft { name, policy, .. }) = drafts.first() else { return effect };
    let tree = server.node().local();
    let is_enforced = policy.mode == Mode::Enforce;

    match &policy.terms {
        PolicySpec::Overrides(overrides) => {
            let removes_traffic = is_enforced && overrides.stops_traffic();
            effect = preview_override_effect(server, authority, drafts, removes_traffic);
        }
        PolicySpec::Admission(_) if is_enforced => {
            let rejected =
                instances_rejected_by(&ReadableTree { tree: &tree, authority }, name, policy);
            effect.harmed =
                simulate(&tree, Kind::Admission, drafts).impact(authority, rejected).harmed;
            let warning = |service: &HarmedService| {
                format!(
                    "the policy would reject currently registered instances, based on their \
                         addresses: {service}"
                )
            };
            effect.warnings.extend(effect.harmed.iter().map(warning));
        }
        PolicySpec::Probe(probing) if !server.node().instances().may_probe(&probing.networks) => {
            effect.warnings.push(format!(
                "networks: these networks are not probed while node {} is the leader, \
                     because [probe] networks in its configuration does not include them",
                server.node().id()
            ));
        }
        PolicySpec::Removal(_) | PolicySpec::Liveness | PolicySpec::Folders
            if policy.pattern.services().is_none() =>
        {
            let readable = ReadableTree { tree: &tree, authority };
            effect.warnings.extend(wrong_level_warning(&readable, policy));
        }
        _ => {}
    }

    effect.warnings.extend(sites::policy_mistakes(&tree, policy, authority));
    if drafts.len() == 1 {
        effect.warnings.extend(unmatched::policy_warnings(&tree, authority, &drafts[0]));
        effect.warnings.extend(partial_pattern_warning(&tree, authority, policy));
    }

    let kind = match &policy.terms {
        PolicySpec::Export(_) => Kind::Export,
        PolicySpec::Failover(_) => Kind::Failover,
        _ => return effect,
    };
    let impact = simulate(&tree, kind, drafts).impact(authority, Vec::new());
    effect.unserved = impact.unserved();
    effect.harmed = impact.harmed;
    effect
}

/// Returns a warning if a policy's path pattern covers only some of a service's instances.
fn partial_pattern_warning(tree: &Tree, authority: &[AclId], policy: &Policy) -> Option<String> {
    let mut missed = tree.missed_by_policy(policy).into_iter();
    let list = missed.find(|list| tree.is_discoverable(list.path, authority))?;
    Some(format!(
        "{} does not cover the instances in {}: to cover that service in every layout, write {}",
        policy.pattern,
        display_path(list.path.as_str()),
        list.service
    ))
}

/// Returns a warning if `drafts` replace a stored policy that has another effect.
pub(super) fn replacement_warning(
    tree: &Tree,
    authority: &[AclId],
    kind: Kind,
    drafts: &[PolicyDraft],
) -> Option<String> {
    let PolicyDraft { name, policy: new, .. } = drafts.first()?;
    let path = policy::policy_path(kind, name);
    let old =
        tree.policies().get(kind, name).filter(|_| tree.readable(&path, authority).is_ok())?;
    if old.pattern == new.pattern && old.mode == new.mode && old.terms == new.terms {
        return None;
    }

    Some(format!(
        "this replaces the {} policy {name} on {}, set by {}: to get it back, run `roost undo {}`",
        kind.name(),
        old.pattern,
        old.set_by.escape_debug(),
        shell_word(&path)
    ))
}

/// Stores `drafts` in a copy of `tree`.
fn simulate(tree: &Tree, kind: Kind, drafts: &[PolicyDraft]) -> Simulation {
    let plans = drafts.iter().filter_map(|it| Some(it.plan(tree, &it.path(kind).ok()?, false)));
    Simulation::with_policies(tree, plans.flatten().collect())
}

/// Returns a warning if a policy's pattern only matches a service at the wrong level. For example,
/// `/services/web` does not match the parent of the instances, which is `/services/web/providers`.
fn wrong_level_warning(readable: &ReadableTree<'_>, policy: &Policy) -> Option<String> {
    let Policy { pattern, terms, .. } = policy;
    let mut expected = None;

    for (path, znode) in readable.tree.subtree(&pattern.prefix).take(POLICY_TEST_ZNODES_MAX) {
        let Some((list, _)) = readable.tree.layouts().entry_at(path) else { continue };
        let Some(parent) = path.parent() else { continue };
        let Some(grandparent) = parent.parent() else { continue };
        let is_instance = list.category.is_instances() && znode.ephemeral_owner().is_some();
        if !is_instance || !readable.may_read(path.as_str()) {
            continue;
        }

        let is_native = list.layout == LayoutKind::Roost;
        let target = match terms {
            PolicySpec::Folders if is_native => &grandparent,
            PolicySpec::Folders => continue,
            _ => &parent,
        };
        if pattern.matches(target.as_str()) {
            return None;
        }
        if [path, &parent, &grandparent].iter().any(|level| pattern.matches(level.as_str())) {
            expected.get_or_insert_with(|| target.clone());
        }
    }

    expected.map(|path| {
        format!(
            "the policy does not apply to these instances, because its pattern must match {path}"
        )
    })
}

fn preview_override_effect(
    server: &HttpServer,
    authority: &[AclId],
    drafts: &[PolicyDraft],
    removes_traffic: bool,
) -> PolicyTested {
    let tree = server.node().local();

    // A client that may steer traffic away from instances gets to see which ones are affected, even
    // if it may not list them.
    let may_steer = drafts
        .iter()
        .all(|draft| tree.access().covers(authority, &draft.policy.pattern, Right::Steer));

    // In an open cluster, everyone may steer, so only the ACLs can keep names private.
    let is_trusted = may_steer && tree.access().are_logins_required();
    let client = ReadableTree { tree: &tree, authority };
    let may_name = |path: &ZnodePath| {
        // The name of a Dubbo provider is its URL, which can contain a token.
        let list = path.parent_str().and_then(|parent| tree.layouts().list_at(parent));
        let is_url = list.is_some_and(|list| list.layout == LayoutKind::Dubbo);

        if admin::is_hidden(&tree, client.authority, path) {
            is_trusted && !is_url
        } else {
            is_trusted || client.may_read(path.as_str())
        }
    };

    let as_superuser = [superuser()];
    let authority: &[AclId] = if may_steer { &as_superuser } else { authority };

    let is_visible = |tree: &Tree, path: &str| ReadableTree { tree, authority }.may_read(path);
    let mut paths = Vec::new();
    for draft in drafts {
        paths.extend(server.node().instances().overridden(&draft.policy, is_visible));
    }

    let mut effect = PolicyTested::default();
    effect.instances = Some(paths.len());
    if paths.is_empty() {
        let warning = "the override matches no registered instance: GET /v1/services/{name} lists the \
             instances' paths";
        effect.warnings.push(warning.to_owned());
    }
    let is_fixed = |path: &ZnodePath| has_fixed_format(&tree, path, drafts);
    if let Some(path) = paths.iter().find(|path| is_fixed(path) && may_name(path)) {
        effect.warnings.push(format!(
            "the override cannot change {path}, because its layout has no status, weight or \
                 labels: use `roost deregister` instead"
        ));
    }

    if removes_traffic {
        let has_hidden_instances = !paths.iter().all(may_name);
        let mut impact = simulate(&tree, Kind::Overrides, drafts).impact(authority, paths);
        if has_hidden_instances && is_trusted {
            // The operator must still learn which services would be harmed.
            impact.harmed.iter_mut().for_each(|service| service.ids.clear());
        } else if has_hidden_instances {
            impact.hide_names(&tree, client.authority);
        }

        effect.unserved = impact.unserved();
        effect.harmed = impact.harmed;
    }
    effect.warnings.extend(effect.unserved.iter().map(|service| no_traffic_warning(service)));
    effect
}

/// Returns whether the instance at `path` uses a format that cannot express the override in
/// `drafts`.
fn has_fixed_format(tree: &Tree, path: &ZnodePath, drafts: &[PolicyDraft]) -> bool {
    if tree.is_textbook_provider(path) {
        return false;
    }

    let Some((list, _)) = tree.layouts().entry_at(path) else { return false };
    let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
    registry::parse_instance(&list, path.name(), data).is_ok_and(|instance| {
        match &*instance.layout {
            "curator" => !(tree.has(Feature::CuratorDrains) && drafts.iter().any(switches_traffic)),
            layout => matches!(layout, "motan" | "kratos" | "serverset" | TEXTBOOK_LAYOUT),
        }
    })
}

/// Returns whether `draft` is an override that turns traffic on or off, rather than shifting it.
fn switches_traffic(draft: &PolicyDraft) -> bool {
    let PolicySpec::Overrides(overrides) = &draft.policy.terms else { return false };
    overrides.status.is_some() || overrides.stops_traffic()
}

/// Returns the instances that a new admission policy would prevent from registering again. The
/// providers' credentials are not known, so they are judged by their IP addresses.
pub(super) fn instances_rejected_by(
    readable: &ReadableTree<'_>,
    name: &str,
    policy: &Policy,
) -> Vec<ZnodePath> {
    let tree = readable.tree;
    let mut policies = tree.policies().clone();
    policies.set(Kind::Admission, name, policy.clone());

    // An administrator must hear of the harm even if another policy hides the service.
    let sees_all = admin::may_know_all_services(tree, readable.authority);
    let rejected = admission_subjects(tree, policy).into_iter().filter(|path| {
        let path = path.as_str();
        (sees_all || readable.may_read(path))
            && tree.get(path).is_some_and(|znode| is_newly_denied(tree, &policies, path, znode))
    });
    rejected.cloned().collect()
}

/// Returns the znodes to which the `register` rules of an admission policy may apply.
fn admission_subjects<'a>(tree: &'a Tree, policy: &'a Policy) -> BTreeSet<&'a ZnodePath> {
    let pattern = &policy.pattern;
    let Some(services) = pattern.services() else {
        let paths = tree.pattern_candidates(pattern).take(POLICY_TEST_ZNODES_MAX);
        return paths.map(|(path, _)| path).filter(|path| pattern.matches(path.as_str())).collect();
    };

    let entries = |services: &ServicePattern| -> Vec<&'a ZnodePath> {
        let lists = tree.instance_lists_in_any_case(services).into_iter();
        let lists = lists.filter_map(|list| tree.get(list.as_str()));
        lists.flat_map(|list| list.children()).take(POLICY_TEST_ZNODES_MAX).collect()
    };
    let mut subjects = BTreeSet::from_iter(entries(services));

    // A Eureka instance of any application can have the name as a VIP address.
    if let Some(name) = services.name.as_deref().map(str::to_lowercase) {
        let others = entries(&ServicePattern { name: None, ..services.clone() });
        subjects.extend(others.into_iter().filter(|path| {
            let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
            String::from_utf8_lossy(data.unwrap_or_default()).to_lowercase().contains(&name)
        }));
    }
    subjects
}

/// Returns whether `new_policies` deny the registration at `path`, while the tree's current
/// policies allow it.
fn is_newly_denied(
    tree: &Tree,
    new_policies: &policy::Policies,
    path: &str,
    znode: &Znode,
) -> bool {
    let data = znode.bytes();
    let Some(claim) = tree.layouts().claim(path, data) else { return false };

    // Prefer the source address of the owning session to the registered host.
    let host = claim.addresses.first().and_then(|(host, _)| host.parse::<IpAddr>().ok());
    let source = znode.ephemeral_owner().and_then(|owner| tree.session(owner)?.source());
    let client: Vec<AclId> = source.or(host).map(address_identity).into_iter().collect();

    let proposed = WriteRequest { path, data, is_ephemeral: true, authority: &client };
    let denies = |policies: &policy::Policies| {
        policy::write_denial(policies, &proposed).is_some_and(|denial| denial.is_enforced)
    };
    denies(new_policies) && !denies(tree.policies())
}

const TTL_S_MAX: u64 = TTL_MS_MAX / 1000;

/// Validates and completes the policies that a request sets. An override for a service can expand
/// to several.
pub(super) async fn prepare_drafts(
    server: &HttpServer,
    caller: &Caller,
    (kind, name): (Kind, &str),
    fields: Map<String, Value>,
) -> Result<Vec<PolicyDraft>, ServiceError> {
    let mut drafts = Vec::new();
    for (name, fields) in expand(server, &caller.authority, kind, name, fields).await? {
        drafts.push(prepare_draft(server, caller, (kind, &name), fields)?);
    }
    Ok(drafts)
}

/// Validates a client's policy and fills in the server-side fields: `set_at_ms`, `set_by` if it is
/// missing, and `expires_at_ms` if the policy has a `ttl_s`.
fn prepare_draft(
    server: &HttpServer,
    caller: &Caller,
    (kind, name): (Kind, &str),
    mut fields: Map<String, Value>,
) -> Result<PolicyDraft, ServiceError> {
    // The policy name must be a valid znode name.
    ZnodePath::parse(policy::ROOT)?.child(name)?;

    let wall_ms = server.node().wall_ms();
    for reserved in ["set_at_ms", "expires_at_ms"] {
        if fields.contains_key(reserved) {
            return Err(FieldError::new(
                reserved,
                "this field is set by the node: use ttl_s instead",
            )
            .into());
        }
    }

    let ttl = fields.remove("ttl_s").unwrap_or_default();
    let ttl_ms = match fields::from_value::<Option<u64>>(ttl.clone()) {
        Ok(None) => None,
        Ok(Some(seconds @ 1..=TTL_S_MAX)) => Some(seconds * 1000),
        _ => {
            let message = format!("expected an integer from 1 to {TTL_S_MAX}, got {ttl}");
            return Err(FieldError::new("ttl_s", message).into());
        }
    };

    fields.entry("set_by").or_insert_with(|| Value::from(client_display_name(&caller.authority)));
    fields.insert("set_at_ms".to_owned(), Value::from(wall_ms));
    if let Some(ttl_ms) = ttl_ms {
        fields.insert("expires_at_ms".to_owned(), Value::from(wall_ms.saturating_add(ttl_ms)));
    }

    let (policy, data) = parse_leniently(kind, fields)?;
    policy::lint(kind, name, &data)?;
    policy::check_expiry(kind, &policy, ttl_ms.is_some())?;
    Ok(PolicyDraft { name: name.to_owned(), policy, data: Data::new(&data), ttl_ms })
}

/// Parses a policy, and returns it with the data for its znode. As in all requests, numbers may be
/// written as strings and keywords in any case: a field that fails to parse is normalized, and
/// parsing is retried.
fn parse_leniently(
    kind: Kind,
    mut fields: Map<String, Value>,
) -> Result<(Policy, Vec<u8>), FieldError> {
    loop {
        let data = serde_json::to_vec(&fields).expect("JSON that was parsed is JSON");
        let err = match Policy::parse(kind, &data) {
            Ok(policy) => return Ok((policy, data)),
            Err(err) => err,
        };

        let Some(field) = fields.get_mut(&err.field) else { return Err(err) };
        let Some(normalized) = normalize_value(field) else { return Err(err) };
        *field = normalized;
    }
}

/// Returns the canonical form of `value`, or `None` if it has no other form. For example, `"5"` and
/// `5.0` become `5`, and `Draining` becomes `draining`.
fn normalize_value(value: &Value) -> Option<Value> {
    match value {
        Value::String(text) => {
            let text = text.trim();
            let number = || text.parse::<u64>().ok().map(Value::from);
            let fraction =
                || text.parse::<f64>().ok().filter(|float| float.is_finite()).map(Value::from);
            let word = || Some(text.to_ascii_lowercase()).filter(|word| word != text);
            let bool = || text.parse::<bool>().ok().map(Value::from);
            number().or_else(fraction).or_else(bool).or_else(|| word().map(Value::from))
        }
        Value::Number(number) if !number.is_u64() => {
            let whole =
                number.as_f64().filter(|float| float.fract() == 0.0 && (0.0..1e15).contains(float));
            whole.map(|whole| Value::from(whole as u64))
        }
        _ => None,
    }
}

/// Creates or replaces a policy.
///
/// Set `ttl_s` to make it expire. The policy is in force on every node as of the zxid in the
/// response.
#[utoipa::path(put, path = "/v1/policies/{kind}/{name}", tag = "policies",
    params(("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if no policy with this name exists")),
    request_body(content = serde_json::Value, description = "The policy. docs/reference/POLICIES.md explains the fields. An override can specify `service` \
         and `namespace` instead of `pattern`"),
    responses((status = 200, description = "The policy is in effect", body = PolicySet)))]
pub(crate) async fn set_policy(
    PathParam((kind, name)): PathParam<(String, String)>,
    if_match: IfMatch,
    if_none_match: IfNoneMatch,
    BodyRequest { server, caller, body }: BodyRequest<Map<String, Value>>,
) -> HttpResult {
    if_match.ensure_absent("write the policy's znode with PUT /v1/znodes instead")?;
    let create_only = if_none_match.is_create_only()?;
    let kind = Kind::parse(&kind)?;
    let path = ZnodePath::parse(policy::ROOT)?.child(kind.name())?.child(&name)?;
    let drafts = prepare_drafts(&server, &caller, (kind, &name), body).await?;

    let mut paths = Vec::new();
    for draft in &drafts {
        let path = draft.path(kind)?;
        let set = Op::SetData { path: path.clone(), data: Some(draft.data.clone()), version: None };
        server.node().access().permit(caller.session, &caller.authority, &set)?;
        paths.push(path);
    }

    // The warnings must reflect what the client has just written through another node.
    let latest = server.latest().await?.tree;
    let mut effect =
        work_on(POLICY_TEST_ZNODES_MAX, || preview_effect(&server, &caller.authority, &drafts));
    effect.warnings.extend(replacement_warning(&latest, &caller.authority, kind, &drafts));

    let plan = |tree: &Tree| {
        let mut ops = Vec::new();
        for (draft, path) in drafts.iter().zip(&paths) {
            // Each part creates the missing parents, which must happen only once.
            let mut part_ops = draft.plan(tree, path, create_only);
            part_ops.retain(|op| !ops.contains(op));
            ops.append(&mut part_ops);
        }

        // Delete the parts of an earlier version that this one no longer has.
        for path in find_additional_parts(tree, kind, &name) {
            if !paths.contains(&path) {
                ops.push(Op::Delete { path, version: None });
            }
        }
        Ok(write::combine_ops(ops))
    };
    let settle = error::settle(create_only, &path);
    let response = PolicySet { warnings: effect.warnings, zxid: 0 };
    let caller = caller.with_response(&response);
    let (_, zxid) = write::submit_planned(server.node(), &caller, plan, settle).await?;
    answer::ok(zxid, &PolicySet { zxid: zxid.0, ..response })
}

/// Fails with `no_node` if a policy does not exist and the caller manages only some paths.
///
/// The permission to remove a policy depends on its pattern. A missing policy has none, so deleting
/// its znode would be denied with the advice to grant `operate` on the whole cluster.
async fn check_missing_policy(
    server: &HttpServer,
    caller: &Caller,
    kind: Kind,
    name: &str,
) -> Result<(), ServiceError> {
    if server.node().local().may(&caller.authority, "/", Right::Operate) {
        return Ok(());
    }

    let tree = server.latest().await?.tree;
    if tree.get(&policy::policy_path(kind, name)).is_some() {
        return Ok(());
    }

    server.node().access().permit_anywhere(&caller.authority, Right::for_policy(kind))?;
    Err(ServiceError::with_message(Code::NoNode, no_such_policy(kind, name)).with_zxid(tree.zxid()))
}

/// Removes a policy. If a built-in policy has the same name, it takes effect again.
#[utoipa::path(delete, path = "/v1/policies/{kind}/{name}", tag = "policies", params(RemoveParams),
    responses((status = 200, description = "The policy was removed", body = Done)))]
pub(crate) async fn remove_policy(
    PathParam((kind, name)): PathParam<(String, String)>,
    if_match: IfMatch,
    QueryRequest { server, caller, params }: QueryRequest<RemoveParams>,
) -> HttpResult {
    if_match.ensure_absent("delete the policy's znode with DELETE /v1/znodes instead")?;
    let kind = Kind::parse(&kind)?;
    if server.node().local().policies().get(kind, &name).is_some_and(|stored| stored.is_built_in) {
        let message = format!(
            "{name} is a built-in policy and cannot be removed: to disable it, set a policy \
                 of the same name with max_ratio 1, or with mode off for a limited time"
        );
        return Err(Error::Refused(message).into());
    }
    let path = ZnodePath::parse(&policy::policy_path(kind, &name))?;
    let caller = caller.with_reason(params.reason.as_deref())?.with_response(&Done { zxid: 0 });

    check_missing_policy(&server, &caller, kind, &name).await?;

    let mut paths = vec![path];
    if kind == Kind::Overrides {
        // An override for a whole service may be stored as several policies. Delete them together.
        paths.extend(find_additional_parts(&server.latest().await?.tree, kind, &name));
    }
    let ops = paths.into_iter().map(|path| Op::Delete { path, version: None }).collect();

    let result = write::submit(server.node(), caller, write::combine_ops(ops)).await;
    match result {
        Ok((_, zxid)) => answer::done(zxid),
        Err(err) => Err(err.with_message_for(Code::NoNode, || no_such_policy(kind, &name))),
    }
}
