//! Classifies each incoming request as pending work, without consulting the tree's contents.

use std::sync::atomic::Ordering::Relaxed;

use roost_cluster::node::Channel;
use roost_core::access::USER_SCHEME;
use roost_core::identity::{credentials_text, is_super, prove};
use roost_core::jute::{Auth, Ops, ReadOp, Request, Response, SetWatches2, WriteOp, errors};
use roost_core::types::{AclId, Code, Op};

use super::ZkServer;
use super::limits::ZK_IDENTITIES_MAX;
use super::pending::{ClaimedIdentity, PendingWork};
use super::reads::watched;
use super::rearm::Rearm;
use super::writes::{self, Shape};

/// Converts `request` to the work that is needed before it can be answered.
pub(super) fn task(server: &ZkServer, channel: &mut Channel, request: Request) -> PendingWork {
    let write = |parsed: Result<(Op, Shape), Code>| match parsed {
        Ok((op, shape)) => PendingWork::Write { op: Some(Box::new(op)), shape },
        Err(code) => known(server, Err(code.number())),
    };

    match request {
        // Clients may not send a `check` outside a multi, or the server-internal `deleteContainer`.
        Request::Write(WriteOp::Check(_)) | Request::DeleteContainer(_) => {
            PendingWork::Last(Code::Unimplemented.number(), Response::Empty)
        }
        Request::Write(body) => write(writes::op(body)),
        Request::SetAcl(body) => write(writes::set_acl(body).map(|op| (op, Shape::Stat))),
        Request::Multi(Ops(body)) => {
            let count = body.len();
            match writes::multi(body) {
                Ok((op, shape)) => PendingWork::Write { op: Some(Box::new(op)), shape },
                Err((index, code)) => known(server, Ok(Response::failed_multi(count, index, code))),
            }
        }
        Request::CloseSession => {
            let op = Op::CloseSession { session: channel.session(), unless_moved_from: None };
            PendingWork::Write { op: Some(Box::new(op)), shape: Shape::Close }
        }
        Request::Sync(path) => PendingWork::Sync { path, is_passed: false },
        Request::SetWatches(one_shot) => {
            let (persistent, persistent_recursive) = Default::default();
            let body = SetWatches2 { one_shot, persistent, persistent_recursive };
            task(server, channel, Request::SetWatches2(body))
        }
        Request::SetWatches2(body) => {
            // Permissions and policies may prevent the client from restoring a watch.
            let is_admitted = |path: &str, mode| channel.admit_watch_again(path, mode);
            PendingWork::Rearm(Box::new(Rearm::new(body, is_admitted)))
        }
        Request::Auth(auth) => authenticate(server, channel, &auth),
        Request::Reconfig(body) if server.section.reconfig => {
            PendingWork::Reconfig { wanted: Box::new(body), outcome: None }
        }
        Request::Reconfig(_) => known(server, Err(errors::RECONFIG_DISABLED)),
        request => {
            server.node.monitoring().note_request(address_of(channel), || name_of(&request));
            match watched(&request).map(|(path, mode)| channel.admit_watch(path, mode)) {
                Some(Err(_)) => known(server, Err(Code::NoAuth.number())),
                _ => PendingWork::Read(Box::new(request)),
            }
        }
    }
}

/// Describes a read request for the log.
fn name_of(request: &Request) -> String {
    match request {
        Request::Exists(body) => format!("exists {}", body.path),
        Request::GetChildren2(body) | Request::Read(ReadOp::GetChildren(body)) => {
            format!("getChildren {}", body.path)
        }
        Request::Read(ReadOp::GetData(body)) => format!("getData {}", body.path),
        other => format!("ZooKeeper's request {}", other.opcode()),
    }
}

/// Returns the work for a request whose reply is already known.
pub(super) fn known(server: &ZkServer, outcome: Result<Response, i32>) -> PendingWork {
    PendingWork::Known { outcome, at: server.node.local().zxid() }
}

/// Handles an auth packet. The identities that it proves apply to all later replies, including
/// those to requests that are already pending.
fn authenticate(server: &ZkServer, channel: &mut Channel, auth: &Auth) -> PendingWork {
    let super_digest = server.node.access().super_digest();
    let proved = prove(&auth.scheme, auth.auth.as_deref().unwrap_or_default(), super_digest);
    let identities = match proved {
        Ok(identities) => identities,
        Err(code) => return refused(server, code),
    };

    let new = identities.iter().filter(|id| !channel.authority().contains(id)).count();
    if channel.authority().len() + new > ZK_IDENTITIES_MAX {
        return refused(server, Code::AuthFailed);
    }

    // The superuser's identity is granted only after the throttling of password guesses.
    let credentials = password_to_verify(server, auth);
    if let Some((name, _)) = &credentials
        && is_super(&identities)
    {
        let name = name.clone();
        let proved = Some((identities, Response::Empty));
        return PendingWork::Login(Box::new(ClaimedIdentity::Checked { name, proved }));
    }

    for id in identities {
        channel.prove(id);
    }
    match credentials {
        Some((name, password)) => {
            PendingWork::Login(Box::new(ClaimedIdentity::Password(name, password)))
        }
        None => known(server, Ok(Response::Empty)),
    }
}

/// Returns the name and password if they may belong to a user or to the superuser, in which case
/// guesses must be throttled. Other digest credentials merely yield an identity for ACLs.
fn password_to_verify(server: &ZkServer, auth: &Auth) -> Option<(String, String)> {
    let text = credentials_text(auth.auth.as_deref().filter(|_| auth.scheme == "digest")?);
    let (name, password) = text.split_once(':').unwrap_or((&text, ""));

    let root = server.node.local();
    let access = root.access();
    let is_super = server.node.access().super_digest().is_some_and(|digest| digest.is_of(name));
    let may_be_user = is_super || access.are_logins_required() || access.user(name).is_some();
    may_be_user.then(|| (name.to_owned(), password.to_owned()))
}

/// Returns the work that follows a credential check. A wrong password is an error only if
/// authentication is required.
pub(super) fn logged_in(
    server: &ZkServer,
    channel: &mut Channel,
    identity: ClaimedIdentity,
    is_valid: bool,
) -> PendingWork {
    match identity {
        ClaimedIdentity::Password(name, _) if is_valid => {
            channel.prove(AclId { scheme: USER_SCHEME.to_owned(), id: name });
        }
        ClaimedIdentity::Password(..) if server.node.local().access().are_logins_required() => {
            return refused(server, Code::AuthFailed);
        }
        ClaimedIdentity::Password(..) => {}
        ClaimedIdentity::Checked { proved: Some((proved, reply)), .. } => {
            for id in proved {
                channel.prove(id);
            }
            return known(server, Ok(reply));
        }
        ClaimedIdentity::Checked { proved: None, .. } => {
            let reason = "SASL: the password is wrong, or the user may not use SASL";
            server.node.access().login_failed(address_of(channel), reason);
            server.meters.auth_failed.fetch_add(1, Relaxed);
            // Without a token in the body, ZooKeeper's Java client cannot parse the error and
            // retries forever.
            return PendingWork::Last(Code::AuthFailed.number(), Response::Token(None));
        }
    }
    known(server, Ok(Response::Empty))
}

/// Returns the client's IP address, from its `ip` identity.
pub(super) fn address_of(channel: &Channel) -> &str {
    channel.authority().iter().find(|id| id.scheme == "ip").map_or("", |address| &address.id)
}

fn refused(server: &ZkServer, code: Code) -> PendingWork {
    server.meters.auth_failed.fetch_add(1, Relaxed);
    PendingWork::Last(code.number(), Response::Empty)
}
