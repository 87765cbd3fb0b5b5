//! The output of the four-letter words, in the formats that kazoo, Telegraf, `zkServer.sh` and
//! dashboards parse.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use roost_cluster::blocking;
use roost_core::jute::opcodes;
use roost_core::tree::Tree;
use roost_core::types::{AclId, SessionId, ZnodePath};

use super::ZkServer;
use super::meters::{ConnectionStats, LatencySummary, PacketCounts};
use super::reconfig::CONFIG_PATH;

/// The ZooKeeper release whose behaviour clients can expect, followed by roost's version. The date
/// is fixed so that builds are reproducible.
pub(super) const VERSION: &str =
    concat!("3.9.3-roost-", env!("CARGO_PKG_VERSION"), ", built on 1970-01-01 00:00 UTC");

/// What ZooKeeper reports in place of its state while it has no quorum, or is catching up.
pub(super) const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests";

/// Formats a session ID as ZooKeeper does, without leading zeros.
pub(super) fn format_session_id(session: SessionId) -> String {
    format!("0x{:x}", session.0)
}

/// Formats a mean as ZooKeeper does, with at most four decimal places.
pub(super) fn format_mean(value: f64) -> String {
    format!("{:?}", (value * 1e4).round() / 1e4)
}

/// Returns this node's role in ZooKeeper's terms.
pub(super) fn mode(server: &ZkServer) -> &'static str {
    let status = server.node.cluster().local_status();
    match status.state {
        _ if status.members.len() < 2 => "standalone",
        "leader" => "leader",
        "learner" => "observer",
        _ => "follower",
    }
}

/// Returns the lines that `srvr` and `stat` share.
fn summary(server: &ZkServer) -> String {
    let tree = server.node.local();
    let PacketCounts { received, sent } = server.metrics.packets();
    let LatencySummary { min, avg, max } = server.metrics.latency.lock().summary_ms();

    let mut text = format!("Latency min/avg/max: {min}/{}/{max}\n", format_mean(avg));
    let _ = write!(
        text,
        "Received: {received}\nSent: {sent}\nConnections: {}\nOutstanding: {}\nZxid: 0x{:x}\nMode: {}\n\
         Node count: {}\n",
        server.metrics.connection_stats().len(),
        server.node.monitoring().writes_waiting(),
        tree.zxid().0,
        mode(server),
        tree.znode_count(),
    );

    if let Some((last, min, max)) = server.node.monitoring().stats().leading_proposal_bytes() {
        let _ = writeln!(text, "Proposal sizes last/min/max: {last}/{min}/{max}");
    }
    text
}

pub(super) fn crst(server: &ZkServer, _: &[AclId]) -> String {
    server.metrics.reset_connections();
    "Connection stats reset.\n".to_owned()
}

pub(super) fn srst(server: &ZkServer, _: &[AclId]) -> String {
    server.metrics.reset();
    "Server stats reset.\n".to_owned()
}

pub(super) fn srvr(server: &ZkServer, _: &[AclId]) -> String {
    format!("Zookeeper version: {VERSION}\n{}", summary(server))
}

pub(super) fn stat(server: &ZkServer, _: &[AclId]) -> String {
    let mut text = format!("Zookeeper version: {VERSION}\nClients:\n");
    for stats in server.metrics.connection_stats() {
        let _ = writeln!(text, "{})", brief_connection(&stats));
    }
    text + "\n" + &summary(server)
}

/// Returns the brief form of a connection's line, without the closing parenthesis.
fn brief_connection(stats: &ConnectionStats) -> String {
    let PacketCounts { received, sent } = stats.packets();
    format!(" /{}[1](queued={},recved={received},sent={sent}", stats.peer, stats.queued())
}

pub(super) fn cons(server: &ZkServer, _: &[AclId]) -> String {
    let mut text = String::new();
    for stats in server.metrics.connection_stats() {
        text += &brief_connection(&stats);
        if !stats.session().is_none() {
            let LatencySummary { min, avg, max } = stats.latency.lock().summary_ms();
            let established_ms = stats.established_ms.load(Relaxed);
            let _ = write!(
                text,
                ",sid={},lop={},est={established_ms},to={},lcxid=0x{:x},lzxid=0x{:x},lresp={},\
                 llat={},minlat={min},avglat={},maxlat={max}",
                format_session_id(stats.session()),
                opcode_name(stats.last_op.load(Relaxed)),
                stats.timeout_ms.load(Relaxed),
                stats.last_xid.load(Relaxed),
                stats.last_zxid.load(Relaxed),
                last_reply_ms(server, &stats),
                stats.last_latency_us.load(Relaxed) / 1_000,
                avg.round() as u64,
            );
        }
        text += ")\n";
    }
    text + "\n"
}

/// Returns when the last reply was written, in milliseconds since the Unix epoch, or 0 before the
/// first one.
pub(super) fn last_reply_ms(server: &ZkServer, stats: &ConnectionStats) -> u64 {
    match stats.last_reply_us.load(Relaxed) {
        0 => 0,
        at_us => {
            let ago_us = server.node.now_micros().saturating_sub(at_us);
            server.node.wall_ms().saturating_sub(ago_us / 1_000)
        }
    }
}

/// Returns ZooKeeper's abbreviation for an opcode. See its `Request.op2String`.
pub(super) fn opcode_name(opcode: i32) -> &'static str {
    match opcode {
        opcodes::PING => "PING",
        opcodes::CREATE | opcodes::CREATE2 => "CREA",
        opcodes::CREATE_CONTAINER => "CRTC",
        opcodes::CREATE_TTL => "CRTT",
        opcodes::DELETE => "DELE",
        opcodes::SET_DATA => "SETD",
        opcodes::GET_DATA => "GETD",
        opcodes::GET_CHILDREN | opcodes::GET_CHILDREN2 => "GETC",
        opcodes::GET_ALL_CHILDREN_NUMBER => "GETACN",
        opcodes::EXISTS => "EXIS",
        opcodes::SET_ACL => "SETA",
        opcodes::GET_ACL => "GETA",
        opcodes::SYNC => "SYNC",
        opcodes::MULTI => "MULT",
        opcodes::MULTI_READ => "MLTR",
        opcodes::CHECK => "CHEC",
        opcodes::CHECK_WATCHES => "CHKW",
        opcodes::REMOVE_WATCHES => "REMW",
        opcodes::ADD_WATCH => "ADDW",
        opcodes::SET_WATCHES => "SETW",
        opcodes::SET_WATCHES2 => "STW2",
        opcodes::GET_EPHEMERALS => "GETE",
        opcodes::WHO_AM_I => "HOMI",
        opcodes::RECONFIG => "RECO",
        opcodes::CLOSE_SESSION => "CLOS",
        _ => "NA",
    }
}

pub(super) fn conf(server: &ZkServer, _: &[AclId]) -> String {
    let mut text = settings(server);

    // Append the membership exactly as clients read it from the configuration znode.
    let tree = server.node.local();
    let members = tree.get(CONFIG_PATH).and_then(|znode| znode.data());
    if let Some(members) = members.filter(|members| !members.is_empty()) {
        text += "membership: \n";
        text += &String::from_utf8_lossy(members);
    }
    text
}

/// Returns the node's settings in the format of `zoo.cfg`.
pub(super) fn settings(server: &ZkServer) -> String {
    let common = &server.common;
    format!(
        "clientPort={}\nsecureClientPort=-1\ndataDir={}\ndataLogDir={}\ntickTime={}\nmaxClientCnxns={}\n\
         minSessionTimeout={}\nmaxSessionTimeout={}\nclientPortListenBacklog=-1\nserverId={}\n",
        server.address.port(),
        common.data_dir,
        common.data_dir,
        common.tick_ms,
        server.section.connections_per_address_max,
        server.session_timeout_ms_min(),
        common.timeouts_ms.1,
        server.node.id(),
    )
}

/// The disk space that a node uses, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct DirSizes {
    pub(super) snapshots: u64,
    pub(super) log: u64,
}

/// Lets one request at a time measure the data directory. If the disk hangs, the others get the
/// last result instead of tying up a thread each.
#[derive(Default)]
pub(super) struct DirSizeCache {
    measuring: Mutex<()>,
    latest: Mutex<DirSizes>,
}

/// Returns the total size of the snapshot files and of the log files. This visits every file.
pub(super) fn dir_bytes(server: &ZkServer) -> DirSizes {
    let cache = &server.dir_sizes;
    if let Some(_measuring) = cache.measuring.try_lock() {
        let dir = Path::new(&server.common.data_dir);
        let measure = |name| blocking::in_place(|| file_bytes(&dir.join(name)));
        let sizes = DirSizes { snapshots: measure("snap"), log: measure("raft") };
        *cache.latest.lock() = sizes;
    }
    *cache.latest.lock()
}

pub(super) fn dirs(server: &ZkServer, _: &[AclId]) -> String {
    let DirSizes { snapshots, log } = dir_bytes(server);
    format!("datadir_size: {snapshots}\nlogdir_size: {log}\n")
}

/// Returns the total size of the files under `dir`, ignoring any that cannot be read.
fn file_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => file_bytes(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    bytes.sum()
}

pub(super) fn hash(server: &ZkServer, _: &[AclId]) -> String {
    let tree = server.node.local();
    format!("{:x}: {}\n", tree.zxid().0, tree.digest().0)
}

pub(super) fn envi(_: &ZkServer, _: &[AclId]) -> String {
    let dir = std::env::current_dir().map(|dir| dir.display().to_string()).unwrap_or_default();
    format!(
        "Environment:\nzookeeper.version={VERSION}\nhost.name={}\nos.name={}\nos.arch={}\nos.version={}\n\
         user.dir={dir}\n",
        roost_net::process::host_name(),
        std::env::consts::OS,
        std::env::consts::ARCH,
        roost_net::process::kernel_release(),
    )
}

/// Returns whether a client with `authority` may learn of a `path` that other clients use. The
/// znode need not exist.
pub(super) fn is_visible(tree: &Tree, path: &ZnodePath, authority: &[AclId]) -> bool {
    tree.is_discoverable(path, authority) && tree.discloses(path, authority)
}

pub(super) fn dump(server: &ZkServer, authority: &[AclId]) -> String {
    let tree = server.node.local();
    let mut text = format!("SessionTracker dump:\nGlobal Sessions({}):\n", tree.session_count());
    for (id, session) in tree.sessions() {
        let _ = writeln!(text, "{}\t{}ms", format_session_id(id), session.timeout_ms());
    }

    let with_ephemerals = || tree.sessions().filter(|(_, session)| session.num_ephemerals() > 0);
    let count = with_ephemerals().count();
    let _ = write!(text, "ephemeral nodes dump:\nSessions with Ephemerals ({count}):\n");
    text += &format_lists(with_ephemerals().map(|(id, session)| {
        let visible = session.ephemerals().filter(|path| is_visible(&tree, path, authority));
        (format_session_id(id) + ":", visible.map(ToString::to_string).collect())
    }));

    let connections = server.metrics.connection_stats();
    let _ = write!(text, "Connections dump:\nConnections Sets (1)/({}):\n", connections.len());
    for stats in connections {
        let _ = writeln!(
            text,
            "\tip: /{} sessionId: {}",
            stats.peer,
            format_session_id(stats.session())
        );
    }
    text
}

pub(super) fn wchs(server: &ZkServer, _: &[AclId]) -> String {
    let (connections, paths, watches) = server.node.watching().watch_counts();
    format!("{connections} connections watching {paths} paths\nTotal watches:{watches}\n")
}

/// Returns each session's watched paths, limited to those that a client with `authority` may see.
pub(super) fn watches_by_session(
    server: &ZkServer,
    authority: &[AclId],
) -> Vec<(SessionId, Vec<String>)> {
    let tree = server.node.local();
    let may_see = |path: &String| {
        ZnodePath::parse(path).is_ok_and(|path| is_visible(&tree, &path, authority))
    };
    let sessions =
        server.node.watching().watched_paths().into_iter().map(|(session, mut paths)| {
            paths.retain(may_see);
            (session, paths)
        });
    sessions.filter(|(_, paths)| !paths.is_empty()).collect()
}

pub(super) fn wchc(server: &ZkServer, authority: &[AclId]) -> String {
    let watched = watches_by_session(server, authority).into_iter();
    format_lists(watched.map(|(session, paths)| (format_session_id(session), paths))) + "\n"
}

/// Formats each list as a heading followed by its indented entries.
fn format_lists(lists: impl Iterator<Item = (String, Vec<String>)>) -> String {
    let mut text = String::new();
    for (heading, entries) in lists {
        let _ = writeln!(text, "{heading}");
        for entry in entries {
            let _ = writeln!(text, "\t{entry}");
        }
    }
    text
}

/// Returns the sessions that watch each path, limited to the paths that a client with `authority`
/// may see.
pub(super) fn watches_by_path(
    server: &ZkServer,
    authority: &[AclId],
) -> BTreeMap<String, Vec<u64>> {
    let mut by_path: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for (session, paths) in watches_by_session(server, authority) {
        for path in paths {
            by_path.entry(path).or_default().push(session.0);
        }
    }
    by_path
}

pub(super) fn wchp(server: &ZkServer, authority: &[AclId]) -> String {
    let watchers = watches_by_path(server, authority).into_iter();
    let format_id = |session: u64| format_session_id(SessionId(session));
    format_lists(
        watchers.map(|(path, sessions)| (path, sessions.into_iter().map(format_id).collect())),
    ) + "\n"
}

#[cfg(test)]
mod tests {
    use roost_core::types::SessionId;

    use super::{format_mean, format_session_id};

    #[test]
    fn numbers_look_as_java_prints_them() {
        assert_eq!((format_mean(0.0).as_str(), format_mean(1.408_83).as_str()), ("0.0", "1.4088"));
        assert_eq!(format_session_id(SessionId(0x0100_0000_0000_0002)), "0x100000000000002");
    }
}
