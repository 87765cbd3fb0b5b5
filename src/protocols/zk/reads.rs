//! Serves reads, as pure functions of the tree and the client's identities.

use roost_cluster::blocking::SMALL_MAX;
use roost_cluster::node::{Channel, ChannelWatches};
use roost_core::access::Right;
use roost_core::jute::{
    AclStat, ClientInfo, DataStat, Jute, OpResult, Ops, PathWatch, ReadOp, Request, Response,
    Writer, errors,
};
use roost_core::tree::{ClientView, Tree, is_unlisted_without_owner, permits};
use roost_core::types::{Acl, AclId, Code, Data, Perms, SessionId, ZnodePath};
use roost_core::watch::WatchMode;

use super::Section;
use super::limits::ZK_MULTI_READ_BYTES_MAX;
use super::reconfig::{CONFIG_PATH, without_client_addresses};

/// The estimated size of a name in a list.
const NAME_BYTES: usize = 64;
/// The estimated size of a reply, apart from its data.
const REPLY_BYTES: usize = 96;
/// A read that visits more names than this takes about a millisecond or longer.
const QUICK_READ_NAMES_MAX: usize = 10_000;
/// Copying this many bytes of data takes about as long as visiting one name.
const COPIED_BYTES_PER_NAME: usize = 1 << 10;

/// The error that a client reports when its connection has ended. It also accepts it in a reply.
const CONNECTION_LOSS: i32 = -4;

/// The session and identities on whose behalf a read runs.
#[derive(Clone, Copy)]
pub(super) struct Requester<'a> {
    pub(super) session: SessionId,
    pub(super) authority: &'a [AclId],
    /// See [`Tree::client_view`].
    pub(super) curator_by_default: bool,
    /// The value of `zk.publish_addresses` on this node.
    publishes_addresses: bool,
}

impl<'a> Requester<'a> {
    pub(super) fn new(channel: &'a Channel, section: &Section) -> Requester<'a> {
        Requester {
            session: channel.session(),
            authority: channel.authority(),
            curator_by_default: channel.curator_by_default(),
            publishes_addresses: section.publish_addresses,
        }
    }

    /// Returns the data and the stat of `znode`, which is at `path`.
    fn read(&self, path: &str, znode: &ClientView<'_>) -> DataStat {
        let (mut data, mut stat) = znode.read();

        // The tree can have addresses from a backup, or from a leader with another configuration.
        // One look at them is enough to redirect a Curator client for good.
        if !self.publishes_addresses && path == CONFIG_PATH {
            let text = without_client_addresses(data.as_deref().unwrap_or_default());
            stat.data_length = text.len() as u32;
            data = Some(Data::new(text.as_bytes()));
        }
        DataStat { data, stat }
    }

    /// Returns the znode at `path` as this client sees it.
    pub(super) fn view<'t>(&self, tree: &'t Tree, path: &str) -> Result<ClientView<'t>, Code> {
        tree.session_view(path, self.session, self.authority, self.curator_by_default)
    }
}

/// The body of a reply, which may borrow from the tree.
pub(super) enum ReadResult<'a> {
    Response(Response),
    /// The names of a znode's children, and its stat if requested. They are encoded straight from
    /// the tree.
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
    /// Returns whether the body contains a list of names, which can be long.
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

/// Executes a read. An error is the ZooKeeper error code.
pub(super) fn execute<'a>(
    tree: &'a Tree,
    requester: Requester<'_>,
    request: &Request,
) -> Result<ReadResult<'a>, i32> {
    let response = match request {
        Request::Exists(body) => {
            // Clients check the existence of the ancestors of the znodes that they may read or
            // register, so allow that.
            let is_ancestor =
                || tree.access().may_traverse(requester.authority, &body.path, Right::Read);
            match requester.view(tree, &body.path) {
                Err(Code::NoAuth) if is_ancestor() => {
                    let znode = tree.get(&body.path).ok_or(Code::NoNode.number())?;
                    if permits(znode.acl(), requester.authority, Perms::READ) {
                        Response::Stat(znode.stat())
                    } else {
                        return Err(Code::NoAuth.number());
                    }
                }
                result => Response::Stat(result.map_err(Code::number)?.stat()),
            }
        }
        Request::Read(ReadOp::GetData(body)) => {
            let result = requester.view(tree, &body.path).map_err(Code::number)?;
            Response::Data(requester.read(&body.path, &result))
        }
        Request::Read(ReadOp::GetChildren(PathWatch { path, .. })) => {
            let znode = requester.view(tree, path).map_err(Code::number)?;
            return Ok(ReadResult::Children { znode, with_stat: false });
        }
        Request::GetChildren2(PathWatch { path, .. }) => {
            let znode = requester.view(tree, path).map_err(Code::number)?;
            return Ok(ReadResult::Children { znode, with_stat: true });
        }
        Request::GetAcl(path) => {
            let visible = tree.visible_acl(path, requester.authority).map_err(Code::number)?;
            let (mut acl, znode) = visible;
            if acl.is_empty() {
                acl.push(Acl::everyone(Perms::ALL));
            }
            Response::Acl(AclStat { acl, stat: znode.stat() })
        }
        Request::MultiRead(Ops(ops)) => Response::Results(Ops(multi_read(tree, requester, ops)?)),
        Request::GetEphemerals(prefix) => {
            let ephemerals = tree.ephemerals(requester.session).map(ZnodePath::as_str);
            let matching = ephemerals.filter(|path| path.starts_with(prefix.as_str()));
            Response::Names(matching.map(str::to_owned).collect())
        }
        Request::GetAllChildrenNumber(path) => {
            tree.readable(path, requester.authority).map_err(Code::number)?;
            // Unlike in ZooKeeper, the count omits znodes that the client may not list.
            let count = tree.count_discoverable(path, requester.authority);
            Response::Number(i32::try_from(count).unwrap_or(i32::MAX))
        }
        Request::WhoAmI => {
            Response::Identities(requester.authority.iter().map(client_info).collect())
        }
        _ => return Err(errors::SYSTEM_ERROR),
    };
    Ok(ReadResult::Response(response))
}

/// Estimates the size of the reply to a read, in constant time.
pub(super) fn estimate_reply_size(tree: &Tree, session: SessionId, request: &Request) -> usize {
    let data = |path: &str| tree.get(path).map_or(0, |znode| znode.data_len());
    let names = |path: &str| tree.names_max(path) * NAME_BYTES;

    let payload = match request {
        Request::Read(ReadOp::GetData(body)) => data(&body.path),
        Request::Read(ReadOp::GetChildren(body)) | Request::GetChildren2(body) => names(&body.path),
        Request::GetEphemerals(_) => {
            tree.session(session).map_or(0, |record| record.num_ephemerals()) * NAME_BYTES
        }
        // Assume the worst, because checking each read would take too long here.
        Request::MultiRead(_) => ZK_MULTI_READ_BYTES_MAX,
        _ => 0,
    };
    REPLY_BYTES + payload
}

/// Returns whether a read can take so long that it must wait for its client's turn.
pub(super) fn is_long(tree: &Tree, session: SessionId, request: &Request) -> bool {
    let names = match request {
        Request::Read(ReadOp::GetChildren(body)) | Request::GetChildren2(body) => {
            tree.names_max(&body.path)
        }
        Request::GetEphemerals(_) => {
            tree.session(session).map_or(0, |record| record.num_ephemerals())
        }
        // The size of the subtree is unknown until it has been counted.
        Request::GetAllChildrenNumber(_) => tree.znode_count(),
        Request::MultiRead(Ops(ops)) if ops.len() > SMALL_MAX => return true,
        Request::MultiRead(Ops(ops)) => {
            let names = ops.iter().map(|op| match op {
                ReadOp::GetChildren(body) => tree.names_max(&body.path),
                ReadOp::GetData(body) => {
                    tree.get(&body.path).map_or(0, |znode| znode.data_len() / COPIED_BYTES_PER_NAME)
                }
            });
            names.sum()
        }
        _ => 0,
    };
    names > QUICK_READ_NAMES_MAX
}

pub(super) fn get_data_request(path: &str) -> Request {
    Request::Read(ReadOp::GetData(PathWatch { path: path.to_owned(), watch: false }))
}

/// Executes the reads of a `multiRead`. Fails if the results are too large: a 1 MiB request could
/// otherwise read a large znode ten thousand times.
///
/// ZooKeeper would send such a reply, and its client would close the connection because of the
/// size. Applications such as Pulsar only split their batch after that error.
fn multi_read(tree: &Tree, requester: Requester<'_>, ops: &[ReadOp]) -> Result<Vec<OpResult>, i32> {
    let mut results = Vec::with_capacity(ops.len());
    let mut bytes = 0;
    for op in ops {
        if bytes > ZK_MULTI_READ_BYTES_MAX {
            return Err(CONNECTION_LOSS);
        }

        let result = read_op(tree, requester, op);
        bytes += match &result {
            OpResult::Data(read) => read.data.as_ref().map_or(0, |data| data.len()),
            OpResult::Children(names) => names.iter().map(String::len).sum(),
            _ => 0,
        };
        results.push(result);
    }
    Ok(results)
}

fn read_op(tree: &Tree, requester: Requester<'_>, op: &ReadOp) -> OpResult {
    let (ReadOp::GetData(body) | ReadOp::GetChildren(body)) = op;
    let result = requester.view(tree, &body.path).map(|znode| match op {
        ReadOp::GetData(_) => OpResult::Data(requester.read(&body.path, &znode)),
        ReadOp::GetChildren(_) => {
            let mut names = Vec::with_capacity(znode.num_children());
            znode.each_name(|name| names.push(name.to_owned()));
            OpResult::Children(names)
        }
    });
    result.unwrap_or_else(|code| OpResult::Failed(code.number()))
}

/// Describes an identity for `whoAmI`. Of a digest, only the user name is revealed.
fn client_info(id: &AclId) -> ClientInfo {
    let user = match id.scheme.as_str() {
        "digest" => id.id.split(':').next().unwrap_or_default(),
        _ => &id.id,
    };
    ClientInfo { scheme: id.scheme.clone(), user: user.to_owned() }
}

/// Returns the path and mode of the watch that `request` asks for, if any.
pub(super) fn requested_watch(request: &Request) -> Option<(&str, WatchMode)> {
    match request {
        Request::Exists(body) | Request::Read(ReadOp::GetData(body)) if body.watch => {
            Some((&body.path, WatchMode::Data))
        }
        Request::GetChildren2(body) | Request::Read(ReadOp::GetChildren(body)) if body.watch => {
            Some((&body.path, WatchMode::Child))
        }
        Request::AddWatch(body) => Some((&body.path, parse_add_watch_mode(body.mode)?)),
        _ => None,
    }
}

/// Returns whether `request` sets, checks or removes a watch.
pub(super) fn involves_watches(request: &Request) -> bool {
    matches!(request, Request::AddWatch(_) | Request::CheckWatches(_) | Request::RemoveWatches(_))
        || requested_watch(request).is_some()
}

/// If `request` reads the data of a hidden provider that no session owns, returns its path.
pub(super) fn hidden_target(
    tree: &Tree,
    session: SessionId,
    request: &Request,
) -> Option<ZnodePath> {
    match request {
        Request::Read(ReadOp::GetData(body))
            if is_unlisted_without_owner(tree, &body.path, session) =>
        {
            ZnodePath::parse(&body.path).ok()
        }
        _ => None,
    }
}

/// Fails with `NoNode` if `request` would put a hidden provider into the client's cache.
///
/// A recursive watch does not report what it has missed. After a reconnect, `CuratorCache`
/// therefore reads each znode that it knows, and keeps those that it finds, listed or not.
pub(super) fn check_cacheable(
    tree: &Tree,
    requester: Requester<'_>,
    request: &Request,
    watches: &ChannelWatches<'_>,
) -> Result<(), i32> {
    let Some(path) = hidden_target(tree, requester.session, request) else { return Ok(()) };
    requester.view(tree, path.as_str()).map_err(Code::number)?;

    let is_cached =
        path.self_and_ancestors().skip(1).any(|list| watches.has(list, WatchMode::Recursive));
    if is_cached { Err(Code::NoNode.number()) } else { Ok(()) }
}

/// Parses the mode of an `addWatch` request. See ZooKeeper's `AddWatchMode`.
fn parse_add_watch_mode(mode: i32) -> Option<WatchMode> {
    match mode {
        0 => Some(WatchMode::Persistent),
        1 => Some(WatchMode::Recursive),
        _ => None,
    }
}

/// Sets the watch that a read asks for, in the same state as the read. A failed read sets no watch,
/// except that `exists` also watches a missing znode. Fails if the node has reached its limit of
/// watches.
pub(super) fn set_watch(
    tree: &Tree,
    requester: Requester<'_>,
    request: &Request,
    watches: &mut ChannelWatches<'_>,
) -> Result<(), i32> {
    let Some((path, mode)) = requested_watch(request) else { return Ok(()) };
    let should_watch = match requester.view(tree, path) {
        Ok(_) => true,
        Err(Code::NoNode) => matches!(request, Request::Exists(_)),
        Err(_) => false,
    };

    // A znode with an invalid path can never exist.
    match ZnodePath::parse(path) {
        Ok(path) if should_watch => watches.add(&path, mode).map_err(|_| errors::SYSTEM_ERROR),
        _ => Ok(()),
    }
}

/// Executes `addWatch`, `checkWatches` or `removeWatches`. Returns `None` for any other request.
pub(super) fn handle_watch_request(
    request: &Request,
    watches: &mut ChannelWatches<'_>,
) -> Option<Result<Response, i32>> {
    match request {
        Request::AddWatch(body) => {
            let Some(mode) = parse_add_watch_mode(body.mode) else {
                return Some(Err(Code::MarshallingError.number()));
            };
            let Ok(path) = ZnodePath::parse(&body.path) else {
                return Some(Err(Code::BadArguments.number()));
            };

            let result = watches.add(&path, mode).map_err(|_| errors::SYSTEM_ERROR);

            // Unlike the other watch requests, `addWatch` has a reply body, which holds an error
            // code.
            Some(result.map(|()| Response::Number(errors::OK)))
        }
        Request::CheckWatches(body) => Some(watcher_modes(body.kind).and_then(|modes| {
            let exists = modes.iter().any(|mode| watches.has(&body.path, *mode));
            ok_or_no_watcher(exists)
        })),
        Request::RemoveWatches(body) => Some(watcher_modes(body.kind).and_then(|modes| {
            let mut has_removed = false;
            for mode in modes {
                has_removed |= watches.remove(&body.path, *mode);
            }
            ok_or_no_watcher(has_removed)
        })),
        _ => None,
    }
}

fn ok_or_no_watcher(has_watcher: bool) -> Result<Response, i32> {
    if has_watcher { Ok(Response::Empty) } else { Err(errors::NO_WATCHER) }
}

/// Returns the watch modes that a watcher type covers. See ZooKeeper's `Watcher.WatcherType`.
fn watcher_modes(kind: i32) -> Result<&'static [WatchMode], i32> {
    match kind {
        1 => Ok(&[WatchMode::Child]),
        2 => Ok(&[WatchMode::Data]),
        3 => Ok(&roost_core::watch::WATCH_MODES),
        4 => Ok(&[WatchMode::Persistent]),
        5 => Ok(&[WatchMode::Recursive]),
        _ => Err(Code::MarshallingError.number()),
    }
}
