//! The transaction that creates or updates registrations: its validated input, its ops, and the
//! meaning of its replies and failures. [`register_all`] runs it.

use roost_cluster::node::Node;
use roost_core::access::Right;
use roost_core::api::{Registration, validate_host};
use roost_core::identity::superuser;
use roost_core::limits::{DATA_BYTES_MAX, MULTI_OPS_MAX};
use roost_core::move_optional_fields;
use roost_core::registry::{
    Consumer, Instance, Protocol, STATUS_DEFAULT, STATUSES, WEIGHT_DEFAULT, native_directory,
};
use roost_core::tree::{Tree, permits};
use roost_core::types::{
    Code, CreateMode, Data, Error, Failure, Op, Perms, Reply, SessionId, Txn, ZnodePath, Zxid,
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

/// Decides from their data whether a stored registration is more recent than a new one.
pub(crate) type IsNewer = fn(stored: &[u8], new: &[u8]) -> bool;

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
    /// Set if the client's requests can overtake each other. A more recent registration is then
    /// never replaced, and the write fails with `bad_version`.
    pub(super) is_newer: Option<IsNewer>,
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
            is_newer: None,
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

        // Consul also registers workers that accept no connections.
        let protocol = Protocol::detect(id.as_deref().unwrap_or_default(), &metadata);
        if port == 0 && protocol != Protocol::Consul {
            return Err(ServiceError::bad_arguments("port is 0: it must be between 1 and 65535"));
        }

        let id = id.unwrap_or_else(|| format!("{host}:{port}"));
        let mut instance = Instance {
            weight: weight.unwrap_or(WEIGHT_DEFAULT),
            metadata,
            status: status.as_deref().map_or(Ok(STATUS_DEFAULT), parse_status)?.to_owned(),
            ..Instance::with_optional_port("roost", &host, port)
                .map_err(|err| ServiceError::bad_arguments(err.to_string()))?
        };
        move_optional_fields!(wanted => instance);

        let list = native_directory(&namespace.unwrap_or_default(), &service, "providers")?;
        let path = list.child(&id)?;
        NewRegistration::new(service, path, &instance.to_data(wanted.more))
    }

    /// Returns whether `tree` has a more recent registration of the same instance.
    pub(super) fn is_outdated(&self, tree: &Tree) -> bool {
        let stored = tree.get(self.path.as_str()).and_then(|znode| znode.bytes());
        self.is_newer.zip(stored).is_some_and(|(is_newer, stored)| is_newer(stored, &self.data))
    }

    /// Returns the op that fails if the registration has changed since [`Self::is_outdated`] was
    /// asked about `tree`.
    fn guard(&self, tree: &Tree) -> Option<Op> {
        let znode = tree.get(self.path.as_str()).filter(|_| self.is_newer.is_some())?;
        Some(Op::Check { path: self.path.clone(), version: Some(znode.stat().version) })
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

/// The result of `register_all`.
pub(crate) struct RegistrationResult {
    /// The new session, if the request opened one.
    pub(crate) session: Option<SessionId>,
    /// The outcome for each registration, in the order of the request.
    pub(crate) entries: Vec<EntryOutcome>,
    pub(crate) zxid: Zxid,
}

/// What `register_all` did with one registration.
#[derive(Clone, Copy)]
pub(crate) struct EntryOutcome {
    /// Whether the registration was created, rather than updated.
    pub(crate) is_created: bool,
    pub(crate) incarnation: u64,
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

    let plan = |tree: &Tree| plan_registration(tree, session, entries, opening.as_ref());
    let settle = |failure: &Failure, tree: &Tree| {
        settle_registration(failure, tree, caller, session, entries)
    };
    let (reply, zxid) = write::submit_planned(node, caller, plan, settle).await?;

    parse_reply(reply, zxid, entries.len())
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

/// Builds the op that opens the session, creates the missing lists, and writes the `entries`.
fn plan_registration(
    tree: &Tree,
    session: SessionId,
    entries: &[NewRegistration],
    opening: Option<&Op>,
) -> Result<Op, ServiceError> {
    if entries.iter().any(|entry| entry.is_outdated(tree)) {
        return Err(ServiceError::from_code(Code::BadVersion));
    }

    let mut ops: Vec<Op> = opening.into_iter().cloned().collect();
    ops.extend(entries.iter().filter_map(|entry| entry.guard(tree)));
    ops.extend(tree.create_missing_list_ops(entries.iter().map(|entry| &entry.parent)));
    ops.extend(entries.iter().flat_map(|entry| entry.ops(tree, session)));

    if ops.len() > MULTI_OPS_MAX {
        let message =
            format!("the request needs {} znodes: the limit is {MULTI_OPS_MAX}", ops.len());
        return Err(ServiceError::bad_arguments(message));
    }
    Ok(write::combine_ops(ops))
}

/// Extracts the result from the reply to a transaction with `entry_count` registrations.
fn parse_reply(
    reply: Reply,
    zxid: Zxid,
    entry_count: usize,
) -> Result<RegistrationResult, ServiceError> {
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
        .checked_sub(entry_count)
        .ok_or_else(|| write::idempotency_key_mismatch(zxid))?;
    let outcomes = replies[first..].iter().map(|reply| match reply {
        Reply::Created { stat, .. } => {
            Ok(EntryOutcome { is_created: true, incarnation: stat.czxid.0 })
        }
        Reply::DataSet { stat } => {
            Ok(EntryOutcome { is_created: false, incarnation: stat.czxid.0 })
        }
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
        Code::NoNode | Code::BadVersion => return None,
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
