//! Answers reads: pure functions of the tree and the client's identity.

use super::limits::ZK_MULTI_READ_BYTES_MAX;
use crate::access::Right;
use crate::jute::{
    AclStat, ClientInfo, DataStat, Jute, OpResult, Ops, PathWatch, ReadOp, Request, Response,
    Writer, errors,
};
use crate::limits::MULTI_OPS_MAX;
use crate::node::{Channel, OwnWatches};
use crate::tree::{ClientView, Tree, permits};
use crate::types::{Acl, AclId, Code, Perms, SessionId, ZnodePath};
use crate::watch::WatchMode;

/// The approximate size of a name in a list, bytes.
const NAME_BYTES: usize = 64;
/// The approximate size of a reply without data, bytes.
const REPLY_BYTES: usize = 96;

/// The client of a read.
#[derive(Clone, Copy)]
pub(super) struct Asker<'a> {
    pub(super) session: SessionId,
    pub(super) authority: &'a [AclId],
    /// See [`Tree::shown`].
    pub(super) curator_by_default: bool,
}

impl<'a> Asker<'a> {
    pub(super) fn of(line: &'a Channel) -> Asker<'a> {
        let curator_by_default = line.curator_by_default();
        Asker { session: line.session(), authority: line.authority(), curator_by_default }
    }

    /// Returns what it sees at a path.
    pub(super) fn sees<'t>(&self, tree: &'t Tree, path: &str) -> Result<ClientView<'t>, Code> {
        tree.session_view(path, self.session, self.authority, self.curator_by_default)
    }
}

pub(super) enum ReadResult<'a> {
    Response(Response),
    /// The names of the children, and the stat if the client wants it. They are written without a copy.
    Children {
        znode: ClientView<'a>,
        with_stat: bool,
    },
}

impl From<Response> for ReadResult<'_> {
    fn from(response: Response) -> Self {
        ReadResult::Response(response)
    }
}

impl ReadResult<'_> {
    /// Returns whether this has a list of names, which can be long.
    pub(super) fn is_list(&self) -> bool {
        let is_list = |result: &OpResult| matches!(result, OpResult::Children(_));
        match self {
            ReadResult::Children { .. } | ReadResult::Response(Response::Names(_)) => true,
            ReadResult::Response(Response::Results(Ops(results))) => results.iter().any(is_list),
            ReadResult::Response(_) => false,
        }
    }

    pub(super) fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            ReadResult::Response(response) => response.encode(writer),
            ReadResult::Children { znode, with_stat } => {
                writer.length(znode.num_children());
                znode.each_name(|name| writer.bytes(Some(name.as_bytes())));
                if *with_stat {
                    znode.stat().write(writer);
                }
            }
        }
    }
}

/// Returns the answer to a read, or the number of its refusal.
pub(super) fn answer<'a>(
    tree: &'a Tree,
    asker: Asker<'_>,
    request: &Request,
) -> Result<ReadResult<'a>, i32> {
    let response = match request {
        Request::Exists(wanted) => {
            // Clients ask for the parents of znodes that they may read or register.
            let is_on_the_way =
                || tree.access().leads_to(asker.authority, &wanted.path, Right::Read);
            match asker.sees(tree, &wanted.path) {
                Err(Code::NoAuth) if is_on_the_way() => {
                    let znode = tree.get(&wanted.path).ok_or(Code::NoNode.number())?;
                    match permits(znode.acl(), asker.authority, Perms::READ) {
                        true => Response::Stat(znode.stat()),
                        false => return Err(Code::NoAuth.number()),
                    }
                }
                found => Response::Stat(found.map_err(Code::number)?.stat()),
            }
        }
        Request::Read(ReadOp::GetData(wanted)) => {
            let found = asker.sees(tree, &wanted.path).map_err(Code::number)?;
            let (data, stat) = found.read();
            Response::Data(DataStat { data, stat })
        }
        Request::Read(ReadOp::GetChildren(PathWatch { path, .. })) => {
            let znode = asker.sees(tree, path).map_err(Code::number)?;
            return Ok(ReadResult::Children { znode, with_stat: false });
        }
        Request::GetChildren2(PathWatch { path, .. }) => {
            let znode = asker.sees(tree, path).map_err(Code::number)?;
            return Ok(ReadResult::Children { znode, with_stat: true });
        }
        Request::GetAcl(path) => {
            let visible = tree.visible_acl(path, asker.authority).map_err(Code::number)?;
            let (mut acl, znode) = visible;
            if acl.is_empty() {
                acl.push(Acl::everyone(Perms::ALL));
            }
            Response::Acl(AclStat { acl, stat: znode.stat() })
        }
        Request::MultiRead(Ops(ops)) => Response::Results(Ops(items(tree, asker, ops)?)),
        Request::GetEphemerals(prefix) => {
            let own = tree.ephemerals(asker.session).map(ZnodePath::as_str);
            let wanted = own.filter(|path| path.starts_with(prefix.as_str()));
            Response::Names(wanted.map(str::to_owned).collect())
        }
        Request::GetAllChildrenNumber(path) => {
            tree.readable(path, asker.authority).map_err(Code::number)?;
            // Unlike ZooKeeper's number, this one leaves out znodes that the client may not list.
            let count = tree.found_count(path, asker.authority);
            Response::Number(i32::try_from(count).unwrap_or(i32::MAX))
        }
        Request::WhoAmI => Response::Identities(asker.authority.iter().map(client_info).collect()),
        _ => return Err(errors::SYSTEM_ERROR),
    };
    Ok(ReadResult::Response(response))
}

/// Estimates the bytes of the answer to a read. Cost: O(1).
pub(super) fn size(tree: &Tree, session: SessionId, request: &Request) -> usize {
    let data = |path: &str| tree.get(path).map_or(0, |it| it.data_len());
    let names = |path: &str| tree.names_max(path) * NAME_BYTES;
    let found = match request {
        Request::Read(ReadOp::GetData(wanted)) => data(&wanted.path),
        Request::Read(ReadOp::GetChildren(wanted)) | Request::GetChildren2(wanted) => {
            names(&wanted.path)
        }
        Request::GetEphemerals(_) => {
            tree.session(session).map_or(0, |it| it.num_ephemerals()) * NAME_BYTES
        }
        // Checking each of its reads would take too long here.
        Request::MultiRead(_) => ZK_MULTI_READ_BYTES_MAX,
        _ => 0,
    };
    REPLY_BYTES + found
}

pub(super) fn get_data(path: &str) -> Request {
    Request::Read(ReadOp::GetData(PathWatch { path: path.to_owned(), watch: false }))
}

/// Returns the results of the reads of a multiRead. Error: there are too many, or the results are too large, because a request of
/// 1 MiB could ask for a large znode ten thousand times.
fn items(tree: &Tree, asker: Asker<'_>, ops: &[ReadOp]) -> Result<Vec<OpResult>, i32> {
    if ops.len() > MULTI_OPS_MAX {
        return Err(Code::BadArguments.number());
    }
    let mut items = Vec::with_capacity(ops.len());
    let mut bytes = 0;
    for op in ops {
        if bytes > ZK_MULTI_READ_BYTES_MAX {
            return Err(Code::BadArguments.number());
        }
        let item = item(tree, asker, op);
        bytes += match &item {
            OpResult::Data(found) => found.data.as_ref().map_or(0, |data| data.len()),
            OpResult::Children(names) => names.iter().map(String::len).sum(),
            _ => 0,
        };
        items.push(item);
    }
    Ok(items)
}

fn item(tree: &Tree, asker: Asker<'_>, op: &ReadOp) -> OpResult {
    let (ReadOp::GetData(wanted) | ReadOp::GetChildren(wanted)) = op;
    let found = asker.sees(tree, &wanted.path).map(|znode| match op {
        ReadOp::GetData(_) => {
            let (data, stat) = znode.read();
            OpResult::Data(DataStat { data, stat })
        }
        ReadOp::GetChildren(_) => {
            let mut names = Vec::with_capacity(znode.num_children());
            znode.each_name(|name| names.push(name.to_owned()));
            OpResult::Children(names)
        }
    });
    found.unwrap_or_else(|code| OpResult::Failed(code.number()))
}

/// Returns an identity without secrets: for a digest only the user.
fn client_info(who: &AclId) -> ClientInfo {
    let user = match who.scheme.as_str() {
        "digest" => who.id.split(':').next().unwrap_or_default(),
        _ => &who.id,
    };
    ClientInfo { scheme: who.scheme.clone(), user: user.to_owned() }
}

/// Returns the path that a request wants to watch, and how.
pub(super) fn watched(request: &Request) -> Option<(&str, WatchMode)> {
    match request {
        Request::Exists(wanted) | Request::Read(ReadOp::GetData(wanted)) if wanted.watch => {
            Some((&wanted.path, WatchMode::Data))
        }
        Request::GetChildren2(wanted) | Request::Read(ReadOp::GetChildren(wanted))
            if wanted.watch =>
        {
            Some((&wanted.path, WatchMode::Child))
        }
        Request::AddWatch(wanted) => Some((&wanted.path, added(wanted.mode)?)),
        _ => None,
    }
}

/// Returns the kind of a new watch. Source: ZooKeeper `AddWatchMode`.
fn added(mode: i32) -> Option<WatchMode> {
    match mode {
        0 => Some(WatchMode::Persistent),
        1 => Some(WatchMode::Recursive),
        _ => None,
    }
}

/// Sets the watch that a read asks for, in the same state as the read. A refused read sets no watch, but `exists` also watches
/// missing znodes. Error: the node has its maximum of watches.
pub(super) fn set_watch(
    tree: &Tree,
    asker: Asker<'_>,
    request: &Request,
    watches: &mut OwnWatches<'_>,
) -> Result<(), i32> {
    let Some((path, mode)) = watched(request) else { return Ok(()) };
    let is_wanted = match asker.sees(tree, path) {
        Ok(_) => true,
        Err(Code::NoNode) => matches!(request, Request::Exists(_)),
        Err(_) => false,
    };
    // A znode with an invalid path can never exist.
    match ZnodePath::parse(path) {
        Ok(path) if is_wanted => watches.add(&path, mode).map_err(|_| errors::SYSTEM_ERROR),
        _ => Ok(()),
    }
}

/// Carries out a request that only concerns watches. `None` for other requests.
pub(super) fn change_watches(
    request: &Request,
    watches: &mut OwnWatches<'_>,
) -> Option<Result<Response, i32>> {
    match request {
        Request::AddWatch(wanted) => {
            let Some(mode) = added(wanted.mode) else {
                return Some(Err(Code::MarshallingError.number()));
            };
            let Ok(path) = ZnodePath::parse(&wanted.path) else {
                return Some(Err(Code::BadArguments.number()));
            };
            let added = watches.add(&path, mode).map_err(|_| errors::SYSTEM_ERROR);
            Some(added.map(|()| Response::Number(errors::OK)))
        }
        Request::CheckWatches(wanted) => Some(
            modes(wanted.kind)
                .and_then(|modes| found(modes.iter().any(|mode| watches.has(&wanted.path, *mode)))),
        ),
        Request::RemoveWatches(wanted) => Some(modes(wanted.kind).and_then(|modes| {
            let removed = modes.iter().filter(|mode| watches.remove(&wanted.path, **mode));
            found(removed.count() > 0)
        })),
        _ => None,
    }
}

fn found(any: bool) -> Result<Response, i32> {
    if any { Ok(Response::Empty) } else { Err(errors::NO_WATCHER) }
}

/// Returns what a client means by a kind of watcher. Source: ZooKeeper `Watcher.WatcherType`.
fn modes(kind: i32) -> Result<&'static [WatchMode], i32> {
    match kind {
        1 => Ok(&[WatchMode::Child]),
        2 => Ok(&[WatchMode::Data]),
        3 => Ok(&crate::watch::WATCH_MODES),
        4 => Ok(&[WatchMode::Persistent]),
        5 => Ok(&[WatchMode::Recursive]),
        _ => Err(Code::MarshallingError.number()),
    }
}
