use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::AuditLine;
use roost_core::types::key_label;

use crate::http::request::read;
use crate::http::{HttpResult, QueryRequest, ServiceError, answer};
use crate::services::audit::{is_by_people, may_read};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct AuditParams {
    /// Return only entries after this sequence number. To get the next page, pass `next` from the
    /// previous response.
    #[serde(default)]
    after: u64,
    /// Return the newest entries first.
    #[serde(default)]
    latest: bool,
    /// Return only entries before this sequence number. Requires `latest`. To get the next page,
    /// pass `next` from the previous response.
    before: Option<u64>,
    /// Return only actions by people, and denied requests. This omits routine registrations by
    /// providers, the summaries of high-volume writers, and changes that roost makes by itself.
    #[serde(default)]
    people: bool,
    /// Return only successful actions, omitting denied and failed ones.
    #[serde(default)]
    done: bool,
    /// Return only entries that contain all of these words, ignoring case. Searches the path,
    /// key name, action, result, client, reason, policy and rule.
    #[serde(default)]
    text: String,
    /// The maximum number of entries, from 1 to 10000. Default: 10000.
    limit: Option<usize>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Audit {
    /// The audit log entries, oldest first. With `latest`, newest first.
    lines: Vec<LineBody>,
    /// The cursor for the next page. Pass it as `after`, or as `before` if `latest` is set.
    next: u64,
    /// The zxid of the responding node's state.
    zxid: u64,
}

/// An audit log entry: an action that was performed or denied.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AuditLine)]
pub(crate) struct LineBody {
    /// The entry's sequence number on this node. It changes when the node restarts or catches up.
    seq: u64,
    /// The zxid of the transaction. For a denial, the zxid of the state against which the request
    /// was checked.
    zxid: u64,
    /// The leader's time, in ms since the Unix epoch. For a denial, the node's own time.
    at_ms: u64,
    /// The node that received the request.
    node: u64,
    /// The client's verified identities: `ip:…`, `sasl:USER`, `digest:NAME`, `x509:…` or `super`.
    /// If the list is empty or contains only `super`, the cluster itself made the change.
    who: Vec<String>,
    /// The client's session.
    session: Option<String>,
    /// The action. Changes are `create`, `set`, `set_acl`, `delete`, `expire` (a TTL ran out) and
    /// `deregister` (of another client's instance). Providers acting on instances that may be their
    /// own are logged as `register`, `update` and `leave`. Denials are `login`, `write`,
    /// `subscribe`, or the name of the missing permission. `disconnect` and `override` show what a
    /// policy with `mode: observe` would have done. `bulk` summarizes the changes of a high-volume
    /// writer. Membership changes are `init`, `init_from_backup`, `add_member`, `promote_member`,
    /// `demote_member`, `set_addresses`, `remove_member` and `transfer_leadership`. `set_mode` is a
    /// change of the cluster's mode, `purge` is a purge of past values, and `raise_zxid` is a
    /// mirror that continues the zxids of its source.
    op: &'static str,
    /// The path of the znode. For a change to a member, `/zookeeper/config/server.ID`.
    path: String,
    /// The author of the change, taken from the request or the znode.
    set_by: Option<String>,
    /// The reason for the change, taken from the request (`--reason`) or the znode.
    reason: Option<String>,
    /// The policy, user, token or grant that was set or removed. Author, reason and secrets are
    /// omitted. For a membership change, the member's new addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    policy: Option<Map<String, Value>>,
    /// `ok`, an error code, `denied`, or `observed`. `requested` if a node was asked to remove
    /// itself, which it cannot record afterwards.
    result: &'static str,
    /// The rule that denied or observed the request, as `policy/rule`. For authentication and
    /// permission failures, `access`.
    rule: Option<String>,
    /// The rule's explanation.
    why: Option<String>,
    /// The number of further changes in the same transaction that were not logged individually
    /// because there were too many. For `bulk`, the number of changes since the previous summary.
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<u64>,
}

/// Returns the recent entries of this node's audit log.
///
/// The log records changes to values, policies, users and members, registrations, changes to what
/// other clients own, and denied requests.
#[utoipa::path(get, path = "/v1/audit", tag = "policies", params(AuditParams),
    responses((status = 200, description = "One page of the audit log", body = Audit)))]
pub(crate) async fn get_audit(
    QueryRequest { server, caller, params }: QueryRequest<AuditParams>,
) -> HttpResult {
    let limit = read::page_limit(params.limit)?;
    server.node().monitoring().wait_for_histories().await;
    let tree = server.node().local();
    if params.before.is_some() && !params.latest {
        return Err(ServiceError::bad_arguments("before requires latest=true"));
    }

    let mut found = server.node().access().audit_after(params.after, usize::MAX);
    let mut next = params.after;
    if params.latest {
        found.retain(|line| params.before.is_none_or(|before| line.seq < before));
        found.reverse();
        next = params.before.unwrap_or(0);
    }

    // Apply the filters before paging, so that only matches count towards the limit.
    let text = params.text.to_lowercase();
    let words: Vec<&str> = text.split_whitespace().collect();
    // A filtered query must also drop the entries that the client may not read. Otherwise `next`
    // would reveal whether those entries contain the search words.
    let is_shown = |line: &AuditLine| may_read(&tree, &caller.authority, line);
    let is_filtered = params.people || params.done || !words.is_empty();
    let is_done = |line: &AuditLine| ["ok", "requested"].contains(&line.result);
    let is_wanted = |line: &AuditLine| {
        (!params.people || is_by_people(line)) && (!params.done || is_done(line))
    };
    if is_filtered {
        found.retain(|line| is_wanted(line) && contains_all_words(line, &words) && is_shown(line));
    }

    let (lines, _) = read::collect_page(found.iter(), limit, |line| {
        next = line.seq;
        let body = is_shown(line).then(|| to_line_body(line));
        (body, line.path.len())
    });
    let lines = lines.into_iter().flatten().collect();
    answer::ok(tree.zxid(), &Audit { lines, next, zxid: tree.zxid().0 })
}

/// Returns whether the entry contains all `words`, which must be lowercase.
fn contains_all_words(line: &AuditLine, words: &[&str]) -> bool {
    let key = key_label(&line.path);
    let optional = [&key, &line.session, &line.set_by, &line.reason, &line.rule, &line.why];
    let mut text = format!("{} {} {} {}", line.path, line.op, line.result, line.who.join(" "));
    for part in optional.into_iter().flatten() {
        text += &format!(" {part}");
    }
    for (name, value) in line.policy.iter().flatten() {
        text += &match value {
            Value::String(value) => format!(" {name}={value}"),
            value => format!(" {name}={value}"),
        };
    }

    let text = text.to_lowercase();
    words.iter().all(|word| text.contains(word))
}

fn to_line_body(line: &AuditLine) -> LineBody {
    let line = line.clone();
    LineBody {
        seq: line.seq,
        zxid: line.zxid,
        at_ms: line.at_ms,
        node: line.node,
        who: line.who,
        session: line.session,
        op: line.op,
        path: line.path,
        set_by: line.set_by,
        reason: line.reason,
        policy: line.policy,
        result: line.result,
        rule: line.rule,
        why: line.why,
        more: Some(line.more).filter(|more| *more > 0),
    }
}
