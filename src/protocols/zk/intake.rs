//! Classifies each incoming request as pending work, without reading any znode.

use std::sync::atomic::Ordering::Relaxed;

use roost_cluster::node::Channel;
use roost_core::access::{Right, USER_SCHEME};
use roost_core::identity::{auth_packet_identities, decode_credentials, is_super};
use roost_core::jute::{Auth, Ops, ReadOp, Request, Response, SetWatches2, WriteOp, errors};
use roost_core::limits::DATA_BYTES_MAX;
use roost_core::types::{AclId, Code, Failure, Feature, Op};

use super::ZkServer;
use super::limits::ZK_IDENTITIES_MAX;
use super::pending::{ClaimedIdentity, PendingWork};
use super::reads::requested_watch;
use super::rearm::WatchRestorer;
use super::writes::{self, ReplyKind};

/// Converts `request` to the work that is needed before it can be answered.
pub(super) fn classify(server: &ZkServer, channel: &mut Channel, request: Request) -> PendingWork {
    let write = |parsed: Result<(Op, ReplyKind), Code>| match parsed {
        Ok((op, shape)) => checked_write(server, channel, op, shape),
        Err(code) => ready_reply(server, Err(code.number())),
    };

    match request {
        // Clients may not send a `check` outside a multi, or the server-internal `deleteContainer`.
        Request::Write(WriteOp::Check(_)) | Request::DeleteContainer(_) => {
            PendingWork::Fatal(Code::Unimplemented.number(), Response::Empty)
        }
        Request::Write(body) => write(writes::to_op(body)),
        Request::SetAcl(body) => write(writes::to_set_acl_op(body).map(|op| (op, ReplyKind::Stat))),
        Request::Multi(Ops(body)) => {
            let count = body.len();
            match writes::to_multi_op(body) {
                Ok((op, shape)) => checked_write(server, channel, op, shape),
                Err((index, code)) => {
                    ready_reply(server, Ok(Response::failed_multi(count, index, code)))
                }
            }
        }
        Request::CloseSession => {
            let op = Op::CloseSession { session: channel.session(), unless_moved_from: None };
            PendingWork::Write { op: Some(Box::new(op)), shape: ReplyKind::Close }
        }
        Request::Sync(path) => PendingWork::Sync { path },
        // `setWatches` is the same as `setWatches2` without any persistent watches.
        Request::SetWatches(one_shot) => {
            let (persistent, persistent_recursive) = Default::default();
            let body = SetWatches2 { one_shot, persistent, persistent_recursive };
            classify(server, channel, Request::SetWatches2(body))
        }
        Request::SetWatches2(body) => {
            // Permissions and policies may prevent the client from restoring a watch.
            let is_admitted = |path: &str, mode| channel.admit_restored_watch(path, mode);
            PendingWork::Rearm(Box::new(WatchRestorer::new(body, is_admitted)))
        }
        Request::Auth(auth) => authenticate(server, channel, &auth),
        Request::Reconfig(body) if server.section.reconfig => {
            PendingWork::Reconfig { request: Box::new(body), outcome: None }
        }
        Request::Reconfig(_) => ready_reply(server, Err(errors::RECONFIG_DISABLED)),
        // Everything else is a read. It is rejected if it would set a watch that the client may not
        // have.
        request => {
            server.node.monitoring().record_request(client_address(channel), || describe(&request));
            match requested_watch(&request).map(|(path, mode)| channel.admit_watch(path, mode)) {
                Some(Err(_)) => ready_reply(server, Err(Code::NoAuth.number())),
                _ => PendingWork::Read(Box::new(request)),
            }
        }
    }
}

/// Returns the work for a write, or its rejection if it must not reach the log.
fn checked_write(server: &ZkServer, channel: &Channel, op: Op, shape: ReplyKind) -> PendingWork {
    for (index, part) in op.parts().iter().enumerate() {
        if let Err(code) = check_op(server, channel, part) {
            let failure = Failure { code, multi_index: Some(index as u32) };
            return ready_reply(server, writes::to_response(&shape, Err(failure)));
        }
    }
    PendingWork::Write { op: Some(Box::new(op)), shape }
}

/// Checks what depends on the cluster's feature level: large data, and the requests of a mirror.
fn check_op(server: &ZkServer, channel: &Channel, op: &Op) -> Result<(), Code> {
    let (parent, data) = match op {
        Op::Create { parent, data: Some(data), .. } if data.len() > DATA_BYTES_MAX => {
            (parent.as_str(), data)
        }
        Op::SetData { path, data: Some(data), .. } if data.len() > DATA_BYTES_MAX => {
            (path.parent_str().unwrap_or("/"), data)
        }
        Op::RaiseZxid { .. } | Op::RaiseVersion { .. } | Op::RaiseCounter { .. } => {
            return check_raise(server, channel);
        }
        _ => return Ok(()),
    };

    let result = server.node.local().check_data_size(parent, Some(data));
    result.inspect_err(|_| server.warnings.data_too_large(server, parent, data.len()))
}

fn check_raise(server: &ZkServer, channel: &Channel) -> Result<(), Code> {
    // An older member could not decode the op, so respond as that member would.
    if !server.node.local().has(Feature::MigratedTokens) {
        return Err(Code::NoNode);
    }

    let access = server.node.access();
    let permitted = access.permit_at(channel.session(), channel.authority(), "/", Right::Operate);
    permitted.map_err(|_| Code::NoAuth)
}

/// Describes a read request for operators.
pub(super) fn describe(request: &Request) -> String {
    match request {
        Request::Exists(body) => format!("exists {}", body.path),
        Request::GetChildren2(body) | Request::Read(ReadOp::GetChildren(body)) => {
            format!("getChildren {}", body.path)
        }
        Request::Read(ReadOp::GetData(body)) => format!("getData {}", body.path),
        other => format!("ZooKeeper request {}", other.opcode()),
    }
}

/// Returns the work for a request whose reply is already known.
pub(super) fn ready_reply(server: &ZkServer, outcome: Result<Response, i32>) -> PendingWork {
    PendingWork::Ready { outcome, at: server.node.local().zxid() }
}

/// Handles an auth packet. An identity that needs no verification applies to all later replies,
/// including those to requests that are already pending.
fn authenticate(server: &ZkServer, channel: &mut Channel, auth: &Auth) -> PendingWork {
    // The TLS handshake has already established this identity.
    if auth.scheme == "x509" && channel.authority().iter().any(|id| id.scheme == "x509") {
        return ready_reply(server, Ok(Response::Empty));
    }

    let super_digest = server.node.access().super_digest();
    let proved = auth_packet_identities(
        &auth.scheme,
        auth.auth.as_deref().unwrap_or_default(),
        super_digest,
    );
    let identities = match proved {
        Ok(identities) => identities,
        Err(code) => return fail_auth(server, code),
    };

    let new = identities.iter().filter(|id| !channel.authority().contains(id)).count();
    if channel.authority().len() + new > ZK_IDENTITIES_MAX {
        return fail_auth(server, Code::AuthFailed);
    }

    let Some((name, password)) = password_to_verify(server, auth) else {
        return grant_identities(server, channel, identities, Response::Empty);
    };

    // Grant nothing until the request has passed the throttle on password guesses.
    let claimed = if is_super(&identities) {
        ClaimedIdentity::Checked { name, proved: Some((identities, Response::Empty)) }
    } else if is_acl_only(server, channel, &name, &identities) {
        ClaimedIdentity::AclOnly { name, password, identities }
    } else {
        ClaimedIdentity::Password { name, password, identities }
    };
    PendingWork::Authenticate(Box::new(claimed))
}

/// Returns the name and password if they may belong to a user or to the superuser, in which case
/// guesses must be throttled. Other digest credentials merely yield an identity for ACLs.
fn password_to_verify(server: &ZkServer, auth: &Auth) -> Option<(String, String)> {
    let text = decode_credentials(auth.auth.as_deref().filter(|_| auth.scheme == "digest")?);
    let (name, password) = text.split_once(':').unwrap_or((&text, ""));

    let may_be_user =
        server.node.local().access().are_logins_required() || is_login_name(server, name);
    may_be_user.then(|| (name.to_owned(), password.to_owned()))
}

/// Returns whether a client may add these credentials as an identity for ACLs, although they are
/// not a login.
///
/// The password of a removed user still matches the ACLs that it created, so it has to be a valid
/// login. Administrators are exempt, because they can create that user again.
fn is_acl_only(server: &ZkServer, channel: &Channel, name: &str, identities: &[AclId]) -> bool {
    let root = server.node.local();
    let authority = channel.authority();
    if !root.access().is_authenticated(authority) || is_login_name(server, name) {
        return false;
    }

    root.may(authority, "/", Right::Administer)
        || !identities.iter().any(|digest| root.has_acl_of_login(name, digest))
}

/// Returns whether `name` is that of a user or of the superuser.
fn is_login_name(server: &ZkServer, name: &str) -> bool {
    server.node.local().access().user(name).is_some()
        || server.node.access().super_digest().is_some_and(|digest| digest.has_name(name))
}

/// Returns the work that follows a credential check. A wrong password is an error only if
/// authentication is required.
pub(super) fn finish_auth(
    server: &ZkServer,
    channel: &mut Channel,
    identity: ClaimedIdentity,
    is_valid: bool,
) -> PendingWork {
    match identity {
        ClaimedIdentity::Password { name, mut identities, .. } if is_valid => {
            identities.push(AclId { scheme: USER_SCHEME.to_owned(), id: name });
            grant_identities(server, channel, identities, Response::Empty)
        }
        ClaimedIdentity::Password { .. } if server.node.local().access().are_logins_required() => {
            fail_auth(server, Code::AuthFailed)
        }
        ClaimedIdentity::Password { identities, .. }
        | ClaimedIdentity::AclOnly { identities, .. } => {
            grant_identities(server, channel, identities, Response::Empty)
        }
        ClaimedIdentity::Checked { proved: Some((identities, reply)), .. } => {
            grant_identities(server, channel, identities, reply)
        }
        ClaimedIdentity::Checked { proved: None, .. } => {
            let reason = "SASL: the password is wrong, or the user may not use SASL";
            server.node.access().login_failed(client_address(channel), reason);
            server.metrics.auth_failed.fetch_add(1, Relaxed);
            // Without a token in the body, ZooKeeper's Java client cannot parse the error and
            // retries forever.
            PendingWork::Fatal(Code::AuthFailed.number(), Response::Token(None))
        }
    }
}

/// Adds `identities` to the connection, and returns the work that sends `reply`.
fn grant_identities(
    server: &ZkServer,
    channel: &mut Channel,
    identities: Vec<AclId>,
    reply: Response,
) -> PendingWork {
    for id in identities {
        channel.add_identity(id);
    }
    ready_reply(server, Ok(reply))
}

/// Returns the client's IP address, from its `ip` identity.
pub(super) fn client_address(channel: &Channel) -> &str {
    channel.authority().iter().find(|id| id.scheme == "ip").map_or("", |address| &address.id)
}

fn fail_auth(server: &ZkServer, code: Code) -> PendingWork {
    server.metrics.auth_failed.fetch_add(1, Relaxed);
    PendingWork::Fatal(code.number(), Response::Empty)
}
