//! Drains instances: they get no new traffic, their consumers are notified, and then they are removed. Warns if a service gets no traffic
//! then, and ends drains before their deadline.

use std::slice;
use std::time::Duration;

use futures::future::join_all;

use super::deregister::selected_by;
use super::harm::{harm, unserved};
use crate::access::Right;
use crate::api::{Deregistration, Drain, DrainMany, DrainedMany, NotDrained};
use crate::identity::called;
use crate::limits::{DRAIN_MS_MAX, POLL_ANSWERED_MS_MAX, POLL_WAIT_MS_MAX, REASON_BYTES_MAX};
use crate::node::{self, Consistency, DrainProgress, Draining, Leaving, Node, drain_of, on_behalf};
use crate::services::{Caller, ServiceError, write};
use crate::tree::Tree;
use crate::types::{Code, Op, ZnodePath, Zxid};

/// How often the progress is checked.
const ASK_INTERVAL: Duration = Duration::from_millis(50);

/// Drains an instance: it is shown as `draining` with the weight 0, and removed at the deadline. Returns how many subscribers have been
/// notified when all have been, or when the client wants to wait no longer.
pub(crate) async fn drain(
    node: &Node,
    caller: &Caller,
    path: ZnodePath,
    body: Drain,
) -> Result<(Draining, DrainProgress), ServiceError> {
    let deadline_ms = body.deadline_ms;
    let until_deadline = deadline_ms.clamp(1, POLL_WAIT_MS_MAX);
    let wait_ms = within("wait_ms", body.wait_ms.unwrap_or(until_deadline), POLL_WAIT_MS_MAX)?;
    let wait_ms = match body.wait.to_ascii_lowercase().as_str() {
        "all_subscribers" => wait_ms.min(deadline_ms),
        "none" => 0,
        _ => {
            let why = format!("wait is {:?}: expected all_subscribers or none", body.wait);
            return Err(ServiceError::bad_request(why));
        }
    };
    let draining = announce(node, caller, path, deadline_ms, body.reason).await?;
    let progress = notified(node, &draining, wait_ms).await;
    Ok((draining, progress))
}

/// Announces that an instance leaves, as [`drain`] does, and does not ask who knows.
pub(super) async fn announce(
    node: &Node,
    caller: &Caller,
    path: ZnodePath,
    deadline_ms: u64,
    reason: Option<String>,
) -> Result<Draining, ServiceError> {
    let deadline_ms = within("deadline_ms", deadline_ms, DRAIN_MS_MAX)?;
    let reason = reason.unwrap_or_else(|| "leaving".to_owned());
    if reason.len() > REASON_BYTES_MAX {
        let why = format!("reason has {} bytes: at most {REASON_BYTES_MAX}", reason.len());
        return Err(ServiceError::bad_arguments(why));
    }
    let leaving = Leaving {
        path,
        session: caller.session,
        authority: caller.authority.clone(),
        deadline_ms,
        set_by: called(&caller.authority),
        reason,
    };
    let path = &leaving.path;
    let why = |code| match code {
        Code::NoNode => format!("nothing is registered at {path}"),
        Code::Unimplemented => format!(
            "{path} cannot be drained, because its layout has no status for it: remove it with POST /v1/deregister (roost \
             deregister --instance), and let the instance serve until its consumers have stopped calling it"
        ),
        Code::BadArguments => format!("{path} is not the registration of an instance"),
        code => code.to_string(),
    };
    let draining = node.instances().drain(&leaving).await?;
    draining.map_err(|code| match code {
        Code::NoAuth => not_permitted(&node.local(), caller, path),
        code => ServiceError::because(code, why(code)),
    })
}

/// Returns how many subscribers have been notified of a drain when all have been, or after this time.
pub(crate) async fn notified(node: &Node, draining: &Draining, wait_ms: u64) -> DrainProgress {
    let until_us = node.now_micros() + wait_ms.min(POLL_ANSWERED_MS_MAX) * 1_000;
    loop {
        let told = node.instances().drain_progress(draining).await;
        let is_over = told.lagging == 0 && told.unknown.is_empty();
        let left_us = until_us.saturating_sub(node.now_micros());
        if is_over || left_us == 0 {
            return told;
        }
        tokio::time::sleep(ASK_INTERVAL.min(Duration::from_micros(left_us))).await;
    }
}

fn within(name: &str, value: u64, max: u64) -> Result<u64, ServiceError> {
    if (1..=max).contains(&value) {
        return Ok(value);
    }
    Err(ServiceError::bad_arguments(format!("{name} is {value}: it must be 1 to {max}")))
}

/// How many drains are announced at the same time.
const AT_ONCE: usize = 16;

/// Drains all selected instances separately, because some layouts cannot show that an instance is leaving.
/// `namespace` applies to `body.services`.
pub(crate) async fn drain_many(
    node: &Node,
    caller: Caller,
    namespace: &str,
    body: DrainMany,
) -> Result<DrainedMany, ServiceError> {
    let DrainMany { instances, ip, selector, services, pattern, deadline_ms, reason, dry_run } =
        body;
    let wishes = [instances.is_some(), ip.is_some(), selector.is_some()];
    if wishes.iter().filter(|is_there| **is_there).count() != 1 {
        return Err(ServiceError::bad_arguments("write exactly one of instances, ip and selector"));
    }
    let paths = match instances {
        Some(paths) => {
            paths.iter().map(|path| ZnodePath::parse(path)).collect::<Result<Vec<_>, _>>()?
        }
        None => {
            // The same registrations as for a deregistration.
            let selection =
                Deregistration { ip, selector, services, pattern, ..Deregistration::default() };
            selected_by(node, &caller, namespace, selection).await?
        }
    };
    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    // A dry run must not reveal more than the request itself.
    let (paths, denied): (Vec<_>, Vec<_>) =
        paths.into_iter().partition(|path| may_drain(&tree, &caller, path));
    if paths.is_empty()
        && let Some(path) = denied.first()
    {
        return Err(not_permitted(&tree, &caller, path));
    }
    let not_drained = |path: &ZnodePath, why: ServiceError| {
        let (path, message) = (path.to_string(), why.into_message());
        NotDrained { path, message }
    };
    let refused = denied.iter().map(|path| not_drained(path, not_permitted(&tree, &caller, path)));
    let mut done = DrainedMany {
        instances: Vec::new(),
        refused: refused.collect(),
        unserved: unserved(&harm(&tree, &paths).harmed),
        dry_run,
        zxid: tree.zxid().0,
    };
    if dry_run {
        done.instances = paths.iter().map(ZnodePath::to_string).collect();
        return Ok(done);
    }
    for some in paths.chunks(AT_ONCE) {
        let drains = some
            .iter()
            .map(|path| announce(node, &caller, path.clone(), deadline_ms, reason.clone()));
        for (path, drained) in some.iter().zip(join_all(drains).await) {
            match drained {
                Ok(draining) => {
                    done.zxid = done.zxid.max(draining.zxid.0);
                    done.instances.push(path.to_string());
                }
                Err(failed) => done.refused.push(not_drained(path, failed)),
            }
        }
    }
    Ok(done)
}

/// Returns whether the caller may drain the instance at a path: it belongs to the caller's session, or the caller may steer it.
fn may_drain(tree: &Tree, caller: &Caller, path: &ZnodePath) -> bool {
    let owner = tree.get(path.as_str()).and_then(|znode| znode.ephemeral_owner());
    owner.is_some_and(|owner| owner == caller.session)
        || node::may_drain(tree, &caller.authority, path)
}

fn not_permitted(tree: &Tree, caller: &Caller, path: &ZnodePath) -> ServiceError {
    ServiceError::not_permitted(tree, &caller.authority, path.as_str(), Right::Steer)
}

/// Returns a warning if the service of the instance at this path has no other one with traffic.
pub(crate) fn drain_warning(tree: &Tree, path: &ZnodePath) -> Option<String> {
    let service = unserved(&harm(tree, slice::from_ref(path)).harmed).pop()?;
    Some(no_traffic(&service))
}

/// Returns the warning about a service of [`unserved`].
pub(crate) fn no_traffic(service: &str) -> String {
    format!("no other instance of {service} gets traffic")
}

/// Ends a drain before its deadline. The instance stays registered, and within a second it gets traffic again. Errors: `no_node` if it is
/// not draining, `no_auth` if the caller may not drain it.
pub(crate) async fn end_drain(
    node: &Node,
    mut caller: Caller,
    path: &ZnodePath,
) -> Result<Zxid, ServiceError> {
    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    if !may_drain(&tree, &caller, path) {
        return Err(not_permitted(&tree, &caller, path));
    }
    let why = || format!("{path} is not draining");
    let (note, _) =
        drain_of(&tree, path).ok_or_else(|| ServiceError::because(Code::NoNode, why()))?;
    // The permission to drain does not include writing the notes. The leader reverts the changes of the drain.
    caller.authority.push(on_behalf());
    let ended = write::submit(node, caller, Op::Delete { path: note, version: None }).await;
    ended.map(|(_, zxid)| zxid).map_err(|failed| failed.explained(Code::NoNode, why))
}
