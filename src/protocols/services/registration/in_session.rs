//! Registration and deregistration of instances and consumers in the caller's own session. Each
//! registration is an ephemeral znode of that session.

mod legacy;

use serde::Deserialize;
use serde_json::{Value, json};

use roost_cluster::node::Node;
use roost_core::api::{Registration, validate_host};
use roost_core::registry::native_directory;
use roost_core::tree::Tree;
use roost_core::types::{
    Code, Failure, Feature, Op, Password, PathError, Reply, SessionId, ZnodePath, Zxid,
};

use super::transaction::{NewRegistration, RegistrationResult, register_all};
use crate::services::{Caller, ServiceError, write};

/// Removes the registration at `path` and returns the zxid.
///
/// The registration must belong to the caller's session, unless `force` is set and the caller may
/// delete any znode there. Fails with `no_node` or `no_auth`.
pub(crate) async fn deregister(
    node: &Node,
    caller: Caller,
    path: ZnodePath,
    force: bool,
) -> Result<Zxid, ServiceError> {
    let op = if force {
        Op::Delete { path: path.clone(), version: None }
    } else {
        caller.require_session()?;
        Op::DeleteOwn { path: path.clone() }
    };

    let outcome = node.submit(caller.request(0, op)).await?;
    match outcome.result {
        Ok(Reply::Deleted) => Ok(outcome.zxid),
        Ok(_) => Err(write::idempotency_key_mismatch(outcome.zxid)),
        Err(failure) => Err(deregistration_error(&failure, &[path]).with_zxid(outcome.zxid)),
    }
}

/// Returns the path of an instance's registration.
///
/// A default ID contains the host in normalized form, but the client may spell it differently, such
/// as `[::1]`. The normalized ID is therefore tried as a fallback.
pub(crate) fn provider_path(
    tree: &Tree,
    namespace: &str,
    service: &str,
    id: &str,
) -> Result<ZnodePath, PathError> {
    let list = native_directory(namespace, service, "providers")?;
    let path = list.child(id)?;

    if tree.get(path.as_str()).is_none()
        && let Some((host, port)) = id.rsplit_once(':')
        && let Ok(host) = validate_host(host)
    {
        let normalized = list.child(&format!("{host}:{port}"))?;
        return Ok(if tree.get(normalized.as_str()).is_some() { normalized } else { path });
    }
    Ok(path)
}

/// Builds the error for a `failure` to delete the registrations at `paths`.
pub(crate) fn deregistration_error(failure: &Failure, paths: &[ZnodePath]) -> ServiceError {
    let index = failure.multi_index.map_or(0, |index| index as usize);
    let err = match (failure.code, paths.get(index)) {
        (Code::NoAuth, Some(path)) => {
            let message =
                format!("{path} does not belong to this session, or you may not delete it");
            ServiceError::with_message(Code::NoAuth, message)
        }
        (Code::NoNode, Some(path)) => {
            ServiceError::with_message(Code::NoNode, format!("nothing is registered at {path}"))
        }
        (code, _) => ServiceError::from_code(code),
    };

    match failure.multi_index {
        Some(index) => err.with_index(index as usize),
        None => err,
    }
}

/// The incarnation of a registration, and a zxid at which the registration exists.
pub(crate) struct IncarnationAt {
    pub(crate) incarnation: u64,
    pub(crate) zxid: Zxid,
}

/// Registers `entry` in the caller's session, opening one if the caller has none.
pub(crate) async fn register_in_session(
    node: &Node,
    caller: &mut Caller,
    entry: &NewRegistration,
    secret: Option<Password>,
    timeout_ms: u32,
) -> Result<IncarnationAt, ServiceError> {
    // This has an effect only if the session was restored from a backup.
    node.sessions().resume(caller.session, timeout_ms).await?;
    let opening = caller.session.is_none().then(|| Op::OpenSession {
        timeout_ms,
        password: secret.unwrap_or_else(|| node.sessions().new_password()),
        owner: None,
    });

    let entries = std::slice::from_ref(entry);
    let registered = match opening {
        Some(opening) if !node.local().has(Feature::SessionInMulti) => {
            legacy::open_and_register(node, caller, entries, opening).await
        }
        opening => register_all(node, caller, entries, opening).await,
    };

    let RegistrationResult { session, entries, zxid } = registered?;
    caller.session = session.unwrap_or(caller.session);
    node.access().record_client(caller.session, &caller.authority);
    let outcome = entries.first().ok_or_else(|| write::idempotency_key_mismatch(zxid))?;
    Ok(IncarnationAt { incarnation: outcome.incarnation, zxid })
}

/// Returns the incarnation and the current zxid if `session` has already registered `entry` with
/// identical data, in which case no write is needed.
pub(crate) fn unchanged_incarnation(
    tree: &Tree,
    session: SessionId,
    entry: &NewRegistration,
) -> Option<IncarnationAt> {
    let znode = tree.get(entry.path.as_str())?;
    if znode.ephemeral_owner() != Some(session) {
        return None;
    }

    let wanted: Value = serde_json::from_slice(&entry.data).ok()?;
    (tree.registered(&entry.path)? == wanted)
        .then(|| IncarnationAt { incarnation: znode.stat().czxid.0, zxid: tree.zxid() })
}

/// Returns the native-layout registration at `path`, as it was before overrides and drains were
/// applied. Returns `None` if there is none.
pub(crate) fn declared_registration(tree: &Tree, path: &ZnodePath) -> Option<Registration> {
    let data = tree.registered(path)?;
    let list = tree.layouts().list_at(path.parent_str()?)?;
    let mut registration = Registration::deserialize(&data).ok()?;

    // Preserve unknown fields, which a later version may have written during a rolling upgrade.
    let (known, Value::Object(mut more)) = (json!(registration), data) else { return None };
    more.retain(|name, _| known.get(name).is_none());
    registration.more = more;

    registration.service = Some(list.service.into_owned());
    registration.namespace = Some(list.namespace.to_owned());
    registration.id = Some(path.name().to_owned());
    Some(registration)
}

pub(crate) fn owner_of(tree: &Tree, path: &ZnodePath) -> Option<SessionId> {
    tree.get(path.as_str())?.ephemeral_owner()
}

/// Changes the timeout of the caller's session.
pub(crate) async fn set_timeout(
    node: &Node,
    caller: &Caller,
    timeout_ms: u32,
) -> Result<(), ServiceError> {
    node.sessions().resume(caller.session, timeout_ms).await?;
    let tree = node.local();
    let Some(record) = tree.session(caller.session) else {
        return Err(ServiceError::from_code(Code::SessionExpired).with_zxid(tree.zxid()));
    };

    let op = Op::AttachSession {
        session: caller.session,
        password: *record.password(),
        owner: record.owner(),
        timeout_ms,
    };
    write::submit(node, caller.for_next_request(), op).await.map(drop)
}

/// Closes the caller's session, which removes all of its registrations before this function
/// returns. Returns the number of removed znodes and the zxid.
pub(crate) async fn end_session(node: &Node, caller: Caller) -> Result<(u32, Zxid), ServiceError> {
    let timeout_ms = node.local().session(caller.session).map(|record| record.timeout_ms());
    node.sessions().resume(caller.session, timeout_ms.unwrap_or_default()).await?;

    let op = Op::CloseSession { session: caller.session, unless_moved_from: None };
    match write::submit(node, caller, op).await? {
        (Reply::Removed { znodes }, zxid) => Ok((znodes, zxid)),
        (_, zxid) => Err(write::idempotency_key_mismatch(zxid)),
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing;

    use super::*;
    use crate::services::registration;

    fn anonymous() -> Caller {
        Caller::new(Vec::new())
    }

    #[test]
    fn a_registration_keeps_the_fields_of_a_later_version() {
        let (mut tree, session) = testing::with_session();
        let path = ZnodePath::parse("/services/web/providers/a").unwrap();
        let data = r#"{"host":"10.0.0.7","port":80,"group":"red","priority":7}"#;
        testing::put(&mut tree, session, path.as_str(), data);

        let Registration { group, more, .. } = declared_registration(&tree, &path).unwrap();
        assert_eq!((group.as_deref(), json!(more)), (Some("red"), json!({"priority": 7})));
    }

    #[tokio::test]
    async fn after_a_restore_a_client_can_change_and_remove_its_registration() {
        let (mut tree, session) = testing::with_session();
        let data = r#"{"host":"10.0.0.7","port":80}"#;
        testing::put(&mut tree, session, "/services/web/providers/a", data);
        let tree = tree.restored(1 << 50, || [9; 16]);

        for is_changed in [true, false] {
            let node = Node::with_tree(tree.clone()).await;
            // The first write publishes the restored state.
            write::submit(&node, anonymous(), Op::NOOP).await.unwrap();
            let mut caller = Caller { session, ..anonymous() };

            if is_changed {
                let service = Some("web".to_owned());
                let id = Some("a".to_owned());
                let host = "10.0.0.7".to_owned();
                let wanted =
                    Registration { service, id, host, port: 81, ..Registration::default() };
                let entry = NewRegistration::for_provider(&node, wanted).await.unwrap();
                register_in_session(&node, &mut caller, &entry, None, 10_000).await.unwrap();
                assert!(unchanged_incarnation(&node.local(), session, &entry).is_some());
                set_timeout(&node, &caller, 20_000).await.unwrap();
            }

            assert_eq!(end_session(&node, caller).await.unwrap().0, 1);
            node.stop().await;
        }
    }

    #[tokio::test]
    async fn after_a_restore_a_heartbeat_makes_a_client_register_and_keep_its_own_timeout() {
        let (mut tree, session) = testing::with_session();
        let path = ZnodePath::parse("/services/web/providers/a").unwrap();
        testing::put(&mut tree, session, path.as_str(), r#"{"host":"10.0.0.7","port":80}"#);
        let node = Node::with_tree(tree.restored(1 << 50, || [9; 16])).await;
        write::submit(&node, anonymous(), Op::NOOP).await.unwrap();

        assert!(!registration::renew(&node, &anonymous(), &path).await.unwrap());

        let registration = declared_registration(&node.local(), &path).unwrap();
        registration::register(&node, &anonymous(), registration, 20_000).await.unwrap();
        assert_eq!(node.local().session(session).unwrap().timeout_ms(), 20_000);
        assert!(registration::renew(&node, &anonymous(), &path).await.unwrap());
        node.stop().await;
    }
}
