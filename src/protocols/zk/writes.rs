//! Converts write requests to ops, and their results to replies.

use roost_core::identity::acl_from_zk_client;
use roost_core::jute::{Create, CreateTtl, OpResult, Ops, PathStat, Raise, Response, WriteOp};
use roost_core::limits::TTL_MS_MAX;
use roost_core::types::{Code, CreateMode, Failure, Op, Reply, Stat, ZnodePath, Zxid};

/// The form of the reply that a write expects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReplyKind {
    Path,
    PathStat,
    Stat,
    Empty,
    /// The results of a multi. Each flag says whether that op's result includes the new znode's
    /// stat.
    Multi(Vec<bool>),
    /// An empty reply, after which the connection is closed.
    Close,
}

/// Converts a write request to an op. Fails if it is invalid regardless of the state, so that it
/// never reaches the log.
pub(super) fn to_op(request: WriteOp) -> Result<(Op, ReplyKind), Code> {
    let shape = reply_kind(&request);
    let op = match request {
        WriteOp::Create(create) | WriteOp::Create2(create) => {
            let mode = match create.flags {
                // As in ZooKeeper, the container flag (4) creates an ordinary znode with these
                // opcodes.
                0 | 4 => CreateMode::Persistent,
                1 => CreateMode::Ephemeral,
                2 => CreateMode::PersistentSequential,
                3 => CreateMode::EphemeralSequential,
                _ => return Err(Code::BadArguments),
            };
            to_create_op(create, mode)?
        }
        WriteOp::CreateContainer(create) if create.flags == 4 => {
            to_create_op(create, CreateMode::Container)?
        }
        WriteOp::CreateContainer(_) => return Err(Code::BadArguments),
        WriteOp::CreateTtl(CreateTtl { create, ttl_ms }) => {
            let ttl_ms = u64::try_from(ttl_ms).map_err(|_| Code::BadArguments)?;
            let mode = match create.flags {
                5 => CreateMode::Ttl(ttl_ms),
                6 => CreateMode::TtlSequential(ttl_ms),
                _ => return Err(Code::BadArguments),
            };
            if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
                return Err(Code::BadArguments);
            }
            to_create_op(create, mode)?
        }
        WriteOp::Delete(body) => {
            let path = parse_path(&body.path)?;
            if path.is_root() {
                return Err(Code::BadArguments);
            }
            Op::Delete { path, version: expected_version(body.version) }
        }
        WriteOp::SetData(body) if body.path == Raise::PATH => {
            to_raise_op(body.data.as_deref().unwrap_or_default())?
        }
        WriteOp::SetData(body) => {
            let version = expected_version(body.version);
            Op::SetData { path: parse_path(&body.path)?, data: body.data, version }
        }
        WriteOp::Check(body) => {
            Op::Check { path: parse_path(&body.path)?, version: expected_version(body.version) }
        }
    };
    Ok((op, shape))
}

fn reply_kind(request: &WriteOp) -> ReplyKind {
    match request {
        WriteOp::Create(_) => ReplyKind::Path,
        WriteOp::Create2(_) | WriteOp::CreateContainer(_) | WriteOp::CreateTtl(_) => {
            ReplyKind::PathStat
        }
        WriteOp::SetData(_) => ReplyKind::Stat,
        WriteOp::Delete(_) | WriteOp::Check(_) => ReplyKind::Empty,
    }
}

/// Converts the requests of a multi to one op. Fails with the index of the invalid request and its
/// error.
pub(super) fn to_multi_op(requests: Vec<WriteOp>) -> Result<(Op, ReplyKind), (usize, Code)> {
    let mut ops = Vec::with_capacity(requests.len());
    let mut with_stat = Vec::with_capacity(requests.len());
    for (index, mut request) in requests.into_iter().enumerate() {
        // Within a multi, ZooKeeper goes by the container flag alone.
        if let WriteOp::Create(create) | WriteOp::Create2(create) = &request
            && create.flags == 4
        {
            request = WriteOp::CreateContainer(create.clone());
        }

        let (op, shape) = to_op(request).map_err(|code| (index, code))?;
        ops.push(op);
        with_stat.push(shape == ReplyKind::PathStat);
    }
    Ok((Op::Multi(ops), ReplyKind::Multi(with_stat)))
}

/// Converts a `setACL` request to an op.
pub(super) fn to_set_acl_op(request: roost_core::jute::SetAcl) -> Result<Op, Code> {
    let acl = acl_from_zk_client(request.acl);
    let aversion = expected_version(request.version);
    Ok(Op::SetAcl { path: parse_path(&request.path)?, acl, aversion })
}

fn to_create_op(create: Create, mode: CreateMode) -> Result<Op, Code> {
    let (parent, name) = if mode.is_sequential() {
        ZnodePath::parse_sequential(&create.path).map_err(|_| Code::BadArguments)?
    } else {
        let path = parse_path(&create.path)?;
        let parent = path.parent().ok_or(Code::NodeExists)?;
        (parent, path.name().to_owned())
    };
    Ok(Op::Create { parent, name, data: create.data, acl: acl_from_zk_client(create.acl), mode })
}

fn to_raise_op(data: &[u8]) -> Result<Op, Code> {
    Ok(match Raise::parse(data).ok_or(Code::BadArguments)? {
        Raise::Zxid { to } => Op::RaiseZxid { to: Zxid(to) },
        Raise::Version { path, to } => Op::RaiseVersion { path: parse_path(&path)?, to },
        Raise::Counter { path, to } => Op::RaiseCounter { path: parse_path(&path)?, next: to },
    })
}

fn parse_path(text: &str) -> Result<ZnodePath, Code> {
    ZnodePath::parse(text).map_err(|_| Code::BadArguments)
}

/// Converts an expected version, in which -1 matches any.
fn expected_version(number: i32) -> Option<i32> {
    (number != -1).then_some(number)
}

/// Converts the result of a write to its reply. An error is the ZooKeeper error code.
pub(super) fn to_response(
    shape: &ReplyKind,
    result: Result<Reply, Failure>,
) -> Result<Response, i32> {
    match (shape, result) {
        (ReplyKind::Multi(with_stat), Ok(Reply::Multi(replies))) => {
            // Skip the results of any ops that the channel prepended.
            let added = replies.len().saturating_sub(with_stat.len());
            let results = replies.into_iter().skip(added).zip(with_stat);
            let results = results.map(|(reply, with_stat)| to_op_result(reply, *with_stat));
            Ok(Response::Results(Ops(results.collect())))
        }
        (ReplyKind::Multi(with_stat), Err(failure)) => {
            let last = with_stat.len().saturating_sub(1);
            let index = (failure.multi_index.unwrap_or(0) as usize).min(last);
            Ok(Response::failed_multi(with_stat.len(), index, failure.code))
        }
        (_, Err(failure)) => Err(failure.code.number()),
        (ReplyKind::Path, Ok(Reply::Created { path, .. })) => Ok(Response::Path(path.to_string())),
        (ReplyKind::PathStat, Ok(Reply::Created { path, stat })) => {
            Ok(Response::Created(PathStat { path: path.to_string(), stat }))
        }
        (ReplyKind::Stat, Ok(Reply::DataSet { stat } | Reply::AclSet { stat })) => {
            Ok(Response::Stat(stat))
        }
        // A `Raise` has the form of a `setData`, but no znode whose stat it could return.
        (ReplyKind::Stat, Ok(Reply::Checked)) => Ok(Response::Stat(Stat::default())),
        (_, Ok(_)) => Ok(Response::Empty),
    }
}

fn to_op_result(reply: Reply, with_stat: bool) -> OpResult {
    match reply {
        Reply::Created { path, stat } if with_stat => {
            OpResult::Created2(PathStat { path: path.to_string(), stat })
        }
        Reply::Created { path, .. } => OpResult::Created(path.to_string()),
        Reply::DataSet { stat } | Reply::AclSet { stat } => OpResult::DataSet(stat),
        Reply::Checked => OpResult::Checked,
        Reply::Deleted
        | Reply::Multi(_)
        | Reply::Session { .. }
        | Reply::Removed { .. }
        | Reply::Deregistered { .. }
        | Reply::Held { .. }
        | Reply::ConsulKeys(_)
        | Reply::Keys(_) => OpResult::Deleted,
    }
}
