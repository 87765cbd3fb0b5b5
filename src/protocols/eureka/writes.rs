//! Registrations, heartbeats, cancellations and overrides.

use axum::extract::Request;

use roost_cluster::node::{Consistency, Node};
use roost_core::registry::{STATUS_DEFAULT, to_native_path};
use roost_core::tree::Tree;
use roost_core::types::{Code, Op, SessionId, ZnodePath, Zxid};

use super::format::parse_instance;
use super::instance::{
    is_starting, parse_last_dirty, parse_registration, parse_run_id, reports_unavailable,
    service_name, stored_last_dirty, znode_name,
};
use super::limits::EUREKA_BODY_BYTES_MAX;
use super::request::EurekaOperation;
use super::{EurekaServer, increment};
use crate::http_server::{BodyBudget, read_body};
use crate::services::admin::{StatusChange, has_overrides, instance_overrides};
use crate::services::registration::{provider_path, register_in_order, renew_drained, set_run_id};
use crate::services::{self, Caller, ServiceError, write};

/// The reason of the status overrides that Eureka clients set.
const OVERRIDE_REASON: &str = "set by a client of Eureka";

/// What a heartbeat says about the client's own copy of its instance.
#[derive(Clone, Copy)]
pub(super) struct Heartbeat<'a> {
    /// The time of the client's last change, from `lastDirtyTimestamp`.
    dirty: Option<u64>,
    /// The client's status, or an empty string if it has not sent one.
    status: &'a str,
}

impl Heartbeat<'_> {
    pub(super) fn from_query(query: &str) -> Heartbeat<'_> {
        let field = |prefix| query.split('&').find_map(|field| field.strip_prefix(prefix));
        Heartbeat {
            dirty: field("lastDirtyTimestamp=").and_then(|ms| ms.parse().ok()),
            status: field("status=").unwrap_or_default(),
        }
    }

    /// Returns whether the client that registered `data` as `STARTING` has come up within the same
    /// millisecond, so that its timestamp does not reveal the change.
    ///
    /// Any other status is ignored, as in Eureka. A script may send a fixed one without a
    /// timestamp, and a heartbeat can arrive after a later registration.
    fn completes_startup(self, data: &[u8]) -> bool {
        self.status.eq_ignore_ascii_case("UP")
            && self.dirty.is_some()
            && is_starting(data)
            && stored_last_dirty(data) == Some(self.dirty)
    }

    /// Returns the op that marks the instance at `path` as up, if this heartbeat completes its
    /// startup and no override decides its status.
    fn startup_op(self, tree: &Tree, path: &ZnodePath) -> Option<Op> {
        let data = tree.get(path.as_str())?.bytes()?;
        if !self.completes_startup(data) || tree.patched(path).shown.contains_key("/status") {
            return None;
        }

        let mut registered = tree.registered(path)?;
        *registered.get_mut("status")? = STATUS_DEFAULT.into();
        tree.update_registered_op(path, &registered)
    }
}

/// Finds the path of the Eureka instance `id` in `app`. `dirty` is the client's
/// `lastDirtyTimestamp`.
///
/// Fails like [`services::find`], and also with `no_node` if the client has changed the instance
/// since registering it.
async fn find(
    node: &Node,
    caller: &Caller,
    (app, id): (&str, &str),
    dirty: Option<u64>,
    sets_status: Option<bool>,
) -> Result<ZnodePath, ServiceError> {
    let is_match = |data: &[u8]| is_current(data, dirty);
    let result =
        services::find(node, caller, (&service_name(app), id), sets_status, is_match).await;
    let message = || format!("instance {id} of {app} is not registered: register it");
    result.map_err(|err| err.with_message_for(Code::NoNode, message))
}

/// Returns whether `data` is a Eureka registration that is at least as recent as the client's
/// `dirty` timestamp.
fn is_current(data: &[u8], dirty: Option<u64>) -> bool {
    stored_last_dirty(data).is_some_and(|stored| dirty <= stored || stored.is_none())
}

/// Returns whether the client changed its instance after it had sent the registration `new`.
fn is_newer(stored: &[u8], new: &[u8]) -> bool {
    let [stored, new] = [stored, new].map(|data| stored_last_dirty(data).flatten());
    stored.zip(new).is_some_and(|(stored, new)| stored > new)
}

pub(super) async fn register(
    server: &EurekaServer,
    caller: &Caller,
    app: &str,
    mut request: Request,
) -> Result<(), ServiceError> {
    // Keep the body's memory reserved until the instance is registered.
    let budget = BodyBudget::new(request.extensions().get());
    request.extensions_mut().insert(budget.clone());
    let label = "the registration size in bytes";
    let body = read_body(request, &server.bodies, label, EUREKA_BODY_BYTES_MAX).await?;
    budget.reserve_json(&server.node, &body).await?;

    let fields = parse_instance(&body).map_err(ServiceError::bad_request)?;
    let (mut registration, timeout_ms) =
        parse_registration(app, &fields).map_err(ServiceError::bad_arguments)?;
    if let Some(run_id) = parse_run_id(&fields, server.node.wall_ms()) {
        set_run_id(&mut registration, &run_id);
    }

    // The catalog only knows the changes since it was built. Build it before many instances
    // register, or their clients would have to fetch full lists.
    if !server.catalogue.is_used() {
        drop(server.catalogue.all(&caller.authority, "").await);
    }

    let change = match registration.status.as_deref() {
        _ if reports_unavailable(&fields) => StatusChange::Pause,
        Some(STATUS_DEFAULT) => StatusChange::End,
        _ => StatusChange::Resume,
    };
    let path = register_in_order(&server.node, caller, registration, timeout_ms, is_newer).await?;
    update_up_override(&server.node, caller, &path, change, parse_last_dirty(&fields)).await?;

    increment(&server.registrations);
    Ok(())
}

/// Applies `change` to the `UP` override that a Eureka client has set for an instance, after its
/// registration with the timestamp `dirty`.
///
/// As in Eureka, the override gives way while the instance says that it cannot serve requests, and
/// applies again if it returns to `OUT_OF_SERVICE`. An instance that recovers as `UP` no longer
/// needs it.
async fn update_up_override(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
    change: StatusChange,
    dirty: Option<u64>,
) -> Result<(), ServiceError> {
    // The override may have been set through another node.
    if change == StatusChange::Pause {
        node.read(Consistency::Linearizable, Zxid(0)).await?;
    }

    let tree = node.local();
    if !has_overrides(&tree) {
        return Ok(());
    }

    // A registration that a newer one has overtaken changes nothing.
    let is_current = |data: &[u8]| stored_last_dirty(data) == Some(dirty);
    let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
    let overrides = instance_overrides(&tree, path, data);
    overrides.change_up_override(node, caller, path, (change, OVERRIDE_REASON), is_current).await
}

/// Returns the instance's session if the caller may renew it. This is the fast path that nearly all
/// heartbeats take.
fn renewable_session(
    tree: &Tree,
    caller: &Caller,
    (app, id): (&str, &str),
    heartbeat: Heartbeat<'_>,
) -> Option<SessionId> {
    let (_, path) = to_native_path(&format!("/services/{}/{id}", service_name(app)))?;
    let data = tree.get(&path)?.data()?;
    let is_current = is_current(data, heartbeat.dirty) && !heartbeat.completes_startup(data);
    services::renewable(tree, caller, &path).filter(|_| is_current)
}

/// Handles a heartbeat.
///
/// Fails with `no_node` if the instance does not exist or the client has changed it since
/// registering it, and with another error if this node cannot tell.
pub(super) async fn renew(
    node: &Node,
    caller: &Caller,
    (app, id): (&str, &str),
    heartbeat: Heartbeat<'_>,
) -> Result<(), ServiceError> {
    let name = znode_name(id);
    let instance = (app, &*name);
    if let Some(session) = renewable_session(&node.local(), caller, instance, heartbeat)
        && node.check_ready().is_ok()
    {
        node.sessions().touch_soon(session, &caller.authority);
        return Ok(());
    }

    // This node may not have the instance yet, or the ID may be spelled differently. The slow path
    // is boxed, so that the futures of other heartbeats stay small.
    let found = Box::pin(find(node, caller, instance, heartbeat.dirty, None)).await;
    if found.is_err()
        && let Ok(path) = provider_path(&node.local(), "", &service_name(instance.0), instance.1)
        && renew_drained(node, caller, &path)
    {
        return Ok(());
    }

    let path = found?;
    if !Box::pin(services::renew(node, caller, &path)).await? {
        let message = "the instance is no longer registered: register it again";
        return Err(ServiceError::with_message(Code::NoNode, message));
    }

    let tree = node.local();
    if let Some(op) = heartbeat.startup_op(&tree, &path)
        && let Some(session) = tree.own_session(path.as_str())
    {
        // Writing in the instance's session keeps the op away from a successor at the same path.
        let owner = Caller { session, ..caller.on_behalf().planned_at(&tree) };

        // The lease is renewed even if this fails, and the next heartbeat tries again.
        drop(Box::pin(write::submit(node, owner, op)).await);
    }
    Ok(())
}

/// Cancels an instance, or overrides its status or metadata. `params` are the query parameters.
pub(super) async fn modify(
    node: &Node,
    caller: &Caller,
    operation: &EurekaOperation,
    params: Vec<(String, String)>,
) -> Result<(), ServiceError> {
    let (EurekaOperation::Cancel(app, id)
    | EurekaOperation::SetStatus(app, id)
    | EurekaOperation::ClearStatus(app, id)
    | EurekaOperation::SetMetadata(app, id)) = operation
    else {
        return Ok(());
    };

    // The required permission depends on whether the request sets a status, clears one, or does
    // neither.
    let sets_status = match operation {
        EurekaOperation::SetStatus(..) => Some(true),
        EurekaOperation::ClearStatus(..) => Some(false),
        _ => None,
    };
    let path = find(node, caller, (app, &*znode_name(id)), None, sets_status).await?;

    let value =
        params.iter().find(|(key, _)| key == "value").map_or("", |(_, value)| value.as_str());
    let status = match (operation, value.to_ascii_uppercase().as_str()) {
        (EurekaOperation::Cancel(..), _) => return services::remove(node, caller, &[path]).await,
        (EurekaOperation::SetMetadata(..), _) => {
            let metadata = params.into_iter().collect();
            return services::set_values(node, caller, &path, None, metadata).await;
        }

        // Setting the status to `UNKNOWN` also removes the override.
        (EurekaOperation::ClearStatus(..), _) | (_, "UNKNOWN") => None,
        (_, "UP") => Some("up"),
        (_, "STARTING") => Some("starting"),
        (_, "OUT_OF_SERVICE" | "DOWN") => Some("out_of_service"),
        _ => {
            let message = format!(
                "value is {value:?}: expected UP, DOWN, STARTING, OUT_OF_SERVICE or UNKNOWN"
            );
            return Err(ServiceError::bad_arguments(message));
        }
    };

    // The override that this request undoes may have been set through another node.
    node.read(Consistency::Linearizable, Zxid(0)).await?;
    if status == Some("up") && put_back_in_service(node, caller, &path).await {
        return Ok(());
    }

    let status = status.map(|status| (status, OVERRIDE_REASON));
    services::set_status(node, caller, &path, status).await
}

/// Makes an instance `UP` without an override, and returns whether that was possible.
///
/// Deployment scripts undo `OUT_OF_SERVICE` by setting `UP`, and never delete that override. It
/// would hide the status that the instance reports through any other protocol.
async fn put_back_in_service(node: &Node, caller: &Caller, path: &ZnodePath) -> bool {
    let tree = node.local();
    if tree.registered(path).is_none_or(|registered| registered["status"] != STATUS_DEFAULT) {
        return false;
    }

    let patched = tree.patched(path);
    let Some(name) = patched.by.get("/status") else { return true };
    let is_from_eureka = services::has_override_reason(&tree, name, OVERRIDE_REASON);
    is_from_eureka && services::set_status(node, caller, path, None).await.is_ok()
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing;
    use roost_core::tree::looked_up;

    use super::*;

    #[test]
    fn fast_path_heartbeat_reads_only_its_own_instance() {
        let (mut tree, session) = testing::with_session();
        let eureka = r#"{\"hostName\":\"h1\",\"dataCenter\":\"MyOwn\",\"lastDirtyTimestamp\":5}"#;
        let metadata = format!(r#"{{"eureka-instance":"{eureka}"}}"#);
        let data = format!(r#"{{"host":"10.0.0.7","port":80,"metadata":{metadata}}}"#);
        testing::put(&mut tree, session, "/services/shop/providers/i", &data);

        let caller = Caller::new(Vec::new());
        let renew = |app, id, dirty| {
            let heartbeat = Heartbeat { dirty: Some(dirty), status: "UP" };
            looked_up::during(|| renewable_session(&tree, &caller, (app, id), heartbeat))
        };
        assert_eq!(renew("SHOP", "i", 5), (Some(session), 2));

        // The instance has changed since, does not exist, or the ID is not an instance's.
        for (app, id, dirty) in [("SHOP", "i", 6), ("SHOP", "j", 5), ("SHOP", "providers/i", 5)] {
            assert_eq!(renew(app, id, dirty).0, None, "{app} {id} {dirty}");
        }
    }
}
