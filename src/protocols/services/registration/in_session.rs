//! Registration and deregistration of instances and consumers in the caller's own session. Each
//! registration is an ephemeral znode of that session.

use serde::Deserialize;
use serde_json::{Value, json};

use roost_cluster::node::Node;
use roost_core::access::Right;
use roost_core::api::{Registration, validate_host};
use roost_core::identity::superuser;
use roost_core::limits::{DATA_BYTES_MAX, MULTI_OPS_MAX};
use roost_core::move_optional_fields;
use roost_core::registry::{
    Consumer, Instance, STATUS_DEFAULT, STATUSES, WEIGHT_DEFAULT, native_directory,
};
use roost_core::tree::{Tree, permits};
use roost_core::types::{
    Code, CreateMode, Data, Error, Failure, Feature, Op, Password, PathError, Perms, Reply,
    SessionId, Txn, ZnodePath, Zxid,
};

use crate::services::auth::verify_session_token;
use crate::services::{Caller, ServiceError, write};

/// How many times a client should retry within the timeout of the session that holds its
/// registration.
const RETRIES_PER_TIMEOUT: u64 = 5;
/// The maximum number of attempts to record the new original values of an overridden registration.
const RECORD_ATTEMPTS_MAX: usize = 4;
/// The minimum retry delay suggested to a client, in ms.
const RETRY_AFTER_MS_MIN: u64 = 200;

/// A registration to create, or to update if the session already owns it.
pub(crate) struct NewRegistration {
    pub(crate) service: String,
    pub(crate) id: String,
    parent: ZnodePath,
    pub(crate) path: ZnodePath,
    pub(crate) data: Data,
    /// A session whose registration this one may replace.
    takes_over: Option<SessionId>,
    /// If set, the registration must not replace any existing one, even one of the same session.
    must_be_new: bool,
}

impl NewRegistration {
    /// Fails if `data` is too large.
    fn new(service: String, path: ZnodePath, data: &[u8]) -> Result<NewRegistration, ServiceError> {
        if data.len() > DATA_BYTES_MAX {
            let limit = DATA_BYTES_MAX as u64;
            return Err(Error::TooLarge { what: "the registration size in bytes", limit }.into());
        }

        let parent = path.parent().ok_or_else(|| ServiceError::from_code(Code::BadArguments))?;
        let id = path.name().to_owned();
        let data = Data::new(data);
        Ok(NewRegistration {
            service,
            id,
            parent,
            path,
            data,
            takes_over: None,
            must_be_new: false,
        })
    }

    /// Builds the registration of an instance. Fails with a message that names the invalid field.
    pub(crate) async fn for_provider(
        node: &Node,
        mut request: Registration,
    ) -> Result<NewRegistration, ServiceError> {
        let takes_over = match request.takes_over.take().filter(|token| !token.is_empty()) {
            // If that session has ended, there is nothing left to take over.
            Some(token) => verify_session_token(node, &token, "takes_over").await?.ok(),
            None => None,
        };
        Ok(NewRegistration { takes_over, ..NewRegistration::from_request(request)? })
    }

    /// Builds the registration of a consumer. Fails if the path is invalid or the metadata is too
    /// large.
    pub(crate) fn for_consumer(
        service: String,
        path: ZnodePath,
        consumer: &Consumer,
    ) -> Result<NewRegistration, ServiceError> {
        NewRegistration::new(service, path, &consumer.to_data())
    }

    /// Sets whether the registration must be new. If so, it does not even replace one of the same
    /// session.
    pub(crate) fn require_new(self, is_new: bool) -> NewRegistration {
        NewRegistration { must_be_new: is_new, ..self }
    }

    /// Validates a registration request and fills in its defaults.
    fn from_request(wanted: Registration) -> Result<NewRegistration, ServiceError> {
        let Registration { service, namespace, id, host, port, weight, metadata, status, .. } =
            wanted;
        let service =
            service.ok_or_else(|| ServiceError::bad_arguments("missing field service"))?;
        let host = validate_host(&host)
            .map_err(|reason| ServiceError::bad_arguments(format!("host {host:?} {reason}")))?;

        if port == 0 {
            return Err(ServiceError::bad_arguments("port is 0: it must be between 1 and 65535"));
        }

        let id = id.unwrap_or_else(|| format!("{host}:{port}"));
        let mut instance = Instance {
            weight: weight.unwrap_or(WEIGHT_DEFAULT),
            metadata,
            status: status.as_deref().map_or(Ok(STATUS_DEFAULT), parse_status)?.to_owned(),
            ..Instance::new("roost", &host, port)
                .map_err(|err| ServiceError::bad_arguments(err.to_string()))?
        };
        move_optional_fields!(wanted => instance);

        let list = native_directory(&namespace.unwrap_or_default(), &service, "providers")?;
        let path = list.child(&id)?;
        NewRegistration::new(service, path, &instance.to_data(wanted.more))
    }

    /// Returns the ops that create or update the registration, given the state in `tree`.
    fn ops(&self, tree: &Tree, session: SessionId) -> Vec<Op> {
        let data = Some(self.data.clone());
        let create = |data| tree.create_op(&self.path, data, CreateMode::Ephemeral);
        let existing = tree.get(self.path.as_str());

        match existing.and_then(|znode| Some((znode.ephemeral_owner()?, znode.stat().czxid))) {
            _ if self.must_be_new => vec![create(data)],
            // The tree verifies again that the session still owns the znode.
            Some((owner, _)) if owner == session => {
                let (data, _) = tree.with_patches(&self.path, &self.data);
                vec![Op::SetOwn { path: self.path.clone(), data: Some(data) }]
            }
            // The owner of an ephemeral znode never changes, so the znode with this `czxid` still
            // belongs to the old session. If it has been deleted or recreated since, it is not
            // replaced.
            Some((owner, czxid)) if self.takes_over == Some(owner) => {
                let candidates = vec![(self.path.clone(), czxid)];
                vec![Op::Deregister { candidates }, create(data)]
            }
            // If another session owns the znode, the tree rejects this op, unless that session is
            // unresponsive and it is the same instance.
            _ => vec![create(data)],
        }
    }

    /// Returns the error to report if an existing znode prevents `session` from registering.
    fn conflict_error(&self, tree: &Tree, session: SessionId) -> Option<ServiceError> {
        let owner = tree.get(self.path.as_str())?.ephemeral_owner();
        if self.must_be_new {
            return Some(ServiceError::from_code(Code::NodeExists));
        }
        if owner == Some(session) || owner.is_some() && owner == self.takes_over {
            return None;
        }

        let Some(owner) = owner else {
            let message = format!("{} is registered without a session: delete it first", self.path);
            return Some(ServiceError::with_message(Code::NodeExists, message));
        };

        let timeout_ms = tree.session(owner).map_or(0, |record| u64::from(record.timeout_ms()));
        let message = format!(
            "{} is registered by session {owner}. If that is an earlier run of the same \
                 application at the same address, retry: it is replaced after {timeout_ms} ms \
                 without a heartbeat. To replace it immediately, pass its token in takes_over, \
                 or deregister it with ?force=true",
            self.path
        );
        let retry_after_ms = (timeout_ms / RETRIES_PER_TIMEOUT).max(RETRY_AFTER_MS_MIN);
        Some(ServiceError::with_message(Code::NodeExists, message).retry_after(retry_after_ms))
    }
}

/// Normalizes the spelling of a status. Fails if the status is unknown.
fn parse_status(text: &str) -> Result<&'static str, ServiceError> {
    let name = text.trim().to_ascii_lowercase().replace(['-', ' '], "_");
    STATUSES.into_iter().find(|known| *known == name).ok_or_else(|| {
        ServiceError::bad_arguments(format!(
            "status is {text:?}: expected {}. Use out_of_service to stop traffic to an instance",
            STATUSES.join(", ")
        ))
    })
}

/// Builds the error for registrations that an ACL or a tombstone has rejected.
fn blocked_error(tree: &Tree, caller: &Caller, entries: &[NewRegistration]) -> ServiceError {
    for (index, NewRegistration { path, data, .. }) in entries.iter().enumerate() {
        if let Some(tombstone) = tree.tombstone_of(path, Some(data), true, &caller.authority) {
            let message = format!(
                "{path} was deregistered and is blocked from registering again: wait for the \
                     block {tombstone} to expire, or delete it"
            );
            let err = ServiceError::with_message(Code::NoAuth, message);
            return if entries.len() > 1 { err.with_index(index) } else { err };
        }
    }

    ServiceError::from_code(Code::NoAuth)
}

/// Records the new values of registrations that are currently overridden. Consumers keep seeing the
/// overrides, and see these values once the overrides end.
async fn record_original_values(
    node: &Node,
    caller: &Caller,
    entries: &[NewRegistration],
) -> Result<(), ServiceError> {
    let tree = node.local();
    let is_owned = |entry: &&NewRegistration| {
        let owner = tree.get(entry.path.as_str()).and_then(|znode| znode.ephemeral_owner());
        owner == Some(caller.session)
    };

    for NewRegistration { path, data, .. } in entries.iter().filter(is_owned) {
        // Retry, because the leader may be changing the effect record concurrently.
        for _ in 0..RECORD_ATTEMPTS_MAX {
            let (_, Some(update)) = node.local().with_patches(path, data) else { break };
            let session = caller.session;
            let authority = &caller.authority;
            node.access().permit_at(session, authority, path.as_str(), Right::Register)?;
            // The registry writes the record itself, so the client needs no permission on it.
            node.submit(Txn::new(SessionId::NONE, vec![superuser()], update)).await?;
        }
    }
    Ok(())
}

/// The result of `register_all`.
pub(crate) struct RegistrationResult {
    /// The new session, if the request opened one.
    pub(crate) session: Option<SessionId>,
    /// For each registration, whether it was newly created, and its incarnation.
    pub(crate) entries: Vec<(bool, u64)>,
    pub(crate) zxid: Zxid,
}

/// Atomically creates or updates all `entries`. They belong to the caller's session, or to the
/// session that the op `opening` opens in the same transaction.
pub(crate) async fn register_all(
    node: &Node,
    caller: &Caller,
    entries: &[NewRegistration],
    opening: Option<Op>,
) -> Result<RegistrationResult, ServiceError> {
    let session = match &opening {
        None => caller.require_session()?,
        Some(_) => SessionId::NONE,
    };
    record_original_values(node, caller, entries).await?;

    let plan = |tree: &Tree| {
        let mut ops: Vec<Op> = opening.iter().cloned().collect();
        ops.extend(tree.create_missing_list_ops(entries.iter().map(|entry| &entry.parent)));
        ops.extend(entries.iter().flat_map(|entry| entry.ops(tree, session)));
        if ops.len() > MULTI_OPS_MAX {
            let message =
                format!("the request needs {} znodes: the limit is {MULTI_OPS_MAX}", ops.len());
            return Err(ServiceError::bad_arguments(message));
        }
        Ok(write::combine_ops(ops))
    };
    let settle = |failure: &Failure, tree: &Tree| {
        settle_registration(failure, tree, caller, session, entries)
    };
    let (reply, zxid) = write::submit_planned(node, caller, plan, settle).await?;

    let mut replies = match reply {
        Reply::Multi(replies) => replies,
        reply => vec![reply],
    };

    // Taking over a registration adds a `Deregister` op. Drop its reply, so that each entry has
    // exactly one.
    replies.retain(|reply| !matches!(reply, Reply::Deregistered { .. }));
    let session = match replies.first() {
        Some(Reply::Session { session, .. }) => Some(*session),
        _ => None,
    };

    // The replies for the parents come first, and their number depends on which attempt succeeded.
    let first = replies
        .len()
        .checked_sub(entries.len())
        .ok_or_else(|| write::idempotency_key_mismatch(zxid))?;
    let outcomes = replies[first..].iter().map(|reply| match reply {
        Reply::Created { stat, .. } => Ok((true, stat.czxid.0)),
        Reply::DataSet { stat } => Ok((false, stat.czxid.0)),
        _ => Err(write::idempotency_key_mismatch(zxid)),
    });
    Ok(RegistrationResult { session, entries: outcomes.collect::<Result<_, _>>()?, zxid })
}

/// The `settle` function for `register_all`. Returns the error for the client, or `None` if a new
/// plan may succeed.
fn settle_registration(
    failure: &Failure,
    tree: &Tree,
    caller: &Caller,
    session: SessionId,
    entries: &[NewRegistration],
) -> Option<ServiceError> {
    match failure.code {
        Code::NoNode => return None,
        Code::NodeExists | Code::NoAuth => {}
        code => return Some(ServiceError::from_code(code)),
    }

    for (index, entry) in entries.iter().enumerate() {
        // Do not reveal who holds a registration to a client that may not register there.
        let may_create = tree
            .get(entry.parent.as_str())
            .is_some_and(|parent| permits(parent.acl(), &caller.authority, Perms::CREATE));
        if may_create && let Some(err) = entry.conflict_error(tree, session) {
            return Some(if entries.len() > 1 { err.with_index(index) } else { err });
        }
    }

    // No other session holds the registrations. Either they are blocked, or another request of this
    // session was faster, in which case a new plan may succeed.
    if failure.code == Code::NoAuth { Some(blocked_error(tree, caller, entries)) } else { None }
}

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

/// Registers `entry` in the caller's session, opening one if the caller has none. Returns the
/// incarnation and the zxid.
pub(crate) async fn register_in_session(
    node: &Node,
    caller: &mut Caller,
    entry: &NewRegistration,
    secret: Option<Password>,
    timeout_ms: u32,
) -> Result<(u64, Zxid), ServiceError> {
    // This has an effect only if the session was restored from a backup.
    node.sessions().resume(caller.session, timeout_ms).await?;
    let mut opening = caller.session.is_none().then(|| Op::OpenSession {
        timeout_ms,
        password: secret.unwrap_or_else(|| node.sessions().new_password()),
        owner: None,
    });

    // Older nodes cannot open a session inside a multi, so open it in a separate transaction.
    let mut is_opened = false;
    if !node.local().has(Feature::SessionInMulti)
        && let Some(op) = opening.take()
    {
        // `for_next_request` drops the idempotency key. Keep it, so that a retry gets the same
        // session.
        let idempotency_key = caller.idempotency_key.clone();
        let opener = Caller { idempotency_key, ..caller.for_next_request() };
        caller.session = match write::submit(node, opener, op).await? {
            (Reply::Session { session, .. }, _) => session,
            (_, zxid) => return Err(write::idempotency_key_mismatch(zxid)),
        };
        is_opened = true;
    }

    let registered = register_all(node, caller, std::slice::from_ref(entry), opening).await;

    // A session that was opened separately is not rolled back with the failed registration.
    if is_opened && registered.is_err() {
        discard_session(node, caller).await;
        caller.session = SessionId::NONE;
    }

    let RegistrationResult { session, entries, zxid } = registered?;
    caller.session = session.unwrap_or(caller.session);
    node.access().record_client(caller.session, &caller.authority);
    let (_, incarnation) = entries.first().ok_or_else(|| write::idempotency_key_mismatch(zxid))?;
    Ok((*incarnation, zxid))
}

/// Closes a session that was opened for a rejected registration. If that fails, the session expires
/// on its own.
async fn discard_session(node: &Node, caller: &Caller) {
    let op = Op::CloseSession { session: caller.session, unless_moved_from: None };
    let request = Txn { idempotency_key: None, ..caller.request(0, op) };
    if let Err(error) = node.submit(request).await {
        tracing::debug!(%error, "cannot close the session of a rejected registration");
    }
}

/// Returns the incarnation and the current zxid if `session` has already registered `entry` with
/// identical data, in which case no write is needed.
pub(crate) fn unchanged_incarnation(
    tree: &Tree,
    session: SessionId,
    entry: &NewRegistration,
) -> Option<(u64, Zxid)> {
    let znode = tree.get(entry.path.as_str())?;
    if znode.ephemeral_owner() != Some(session) {
        return None;
    }

    let wanted: Value = serde_json::from_slice(&entry.data).ok()?;
    (tree.registered(&entry.path)? == wanted).then(|| (znode.stat().czxid.0, tree.zxid()))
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
