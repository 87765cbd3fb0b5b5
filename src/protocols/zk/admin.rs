//! The commands of ZooKeeper's AdminServer: the output of the four-letter words as JSON, with
//! ZooKeeper's field names.
//!
//! As in ZooKeeper, the allowlist of four-letter words (`zk.words`) does not apply here.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use serde::Serialize;
use serde_json::{Map, Value, json};

use roost_core::types::{AclId, MemberStatus, SessionId, map_of};

use super::measures;
use super::meters::{ConnectionStats, LatencySummary, MessageSizes, PacketCounts};
use super::report::{self, DirSizes, NOT_SERVING};
use super::{ConnectionsByOrigin, ZkServer};

/// Produces a command's output for a client with the given identities.
type CommandHandler<T> = fn(&ZkServer, &[AclId]) -> T;

/// A command's names, its text handler if it is also a four-letter word, and its JSON handler.
type Command = (&'static [&'static str], Option<CommandHandler<String>>, CommandHandler<Value>);

pub(super) static COMMANDS: [Command; 23] = [
    (&["configuration", "conf", "config"], Some(report::conf), configuration),
    (&["connection_stat_reset", "crst"], Some(report::crst), |server, _| {
        server.metrics.reset_connections();
        json!({})
    }),
    (&["connections", "cons"], Some(report::cons), |server, _| {
        let stats = server.metrics.connection_stats();
        let connections: Vec<Value> =
            stats.iter().map(|stats| full_connection(server, stats)).collect();
        json!({ "connections": connections, "secure_connections": [] })
    }),
    (&["dirs"], Some(report::dirs), |server, _| {
        let DirSizes { snapshots, log } = report::dir_bytes(server);
        json!({ "datadir_size": snapshots, "logdir_size": log })
    }),
    (&["dump"], Some(report::dump), dump),
    // In ZooKeeper, `system_properties` lists more than this. Here both commands are the same.
    (&["environment", "env", "envi"], Some(report::envi), environment),
    (&["hash"], Some(report::hash), |server, _| {
        let tree = server.node.local();
        json!({ "digests": [{ "zxid": tree.zxid().0, "digest": tree.digest().0 }] })
    }),
    (
        &["initial_configuration", "icfg"],
        None,
        |server, _| json!({ "initial_configuration": report::settings(server) }),
    ),
    (&["is_read_only", "isro"], Some(|_, _| "rw".to_owned()), |_, _| json!({ "read_only": false })),
    (&["last_snapshot", "lsnp"], None, last_snapshot),
    (&["leader", "lead"], None, leader),
    (&["monitor", "mntr"], Some(measures::mntr), monitor),
    (&["observers", "obsr"], None, observers),
    (&["ruok"], Some(|_, _| "imok".to_owned()), |_, _| json!({})),
    (&["server_stats", "srvr"], Some(report::srvr), server_stats),
    (&["stat_reset", "srst"], Some(report::srst), |server, _| {
        server.metrics.reset();
        json!({})
    }),
    (&["stats", "stat"], Some(report::stat), |server, authority| {
        let mut stats = server_stats(server, authority);
        stats["connections"] =
            server.metrics.connection_stats().iter().map(|conn| brief_connection(conn)).collect();
        stats["secure_connections"] = json!([]);
        stats
    }),
    (&["system_properties", "sysp"], None, environment),
    (&["voting_view"], None, voting_view),
    (&["watch_summary", "wchs"], Some(report::wchs), |server, _| {
        let (connections, paths, watches) = server.node.watching().watch_counts();
        json!({ "num_connections": connections, "num_paths": paths, "num_total_watches": watches })
    }),
    (&["watches", "wchc"], Some(report::wchc), |server, authority| {
        let watched = report::watches_by_session(server, authority).into_iter();
        json!({ "session_id_to_watched_paths": by_session(watched) })
    }),
    (
        &["watches_by_path", "wchp"],
        Some(report::wchp),
        |server, authority| json!({ "path_to_session_ids": report::watches_by_path(server, authority) }),
    ),
    (&["zabstate"], None, zabstate),
];

/// All names of the commands that modify state.
pub(super) const MUTATING_COMMANDS: [&str; 4] =
    ["connection_stat_reset", "crst", "stat_reset", "srst"];

/// The commands from which monitors conclude that a node is serving. They fail while it is not
/// ready. The others keep working, because they help to diagnose an outage.
const HEALTH_COMMANDS: [&str; 7] =
    ["is_read_only", "leader", "monitor", "observers", "ruok", "server_stats", "stats"];

/// Runs the command called `name`, which may be an alias, for a client with `authority`. An empty
/// `name` lists all names. As in ZooKeeper, a command that fails gets a normal response with an
/// `error` field, so a liveness probe that only checks the HTTP status still passes.
pub(super) fn run_command(server: &ZkServer, name: &str, authority: &[AclId]) -> Value {
    if name.is_empty() {
        let names = COMMANDS.iter().flat_map(|(names, ..)| names.iter());
        return json!({ "commands": names.collect::<Vec<_>>() });
    }

    let Some((names, _, handler)) = COMMANDS.iter().find(|(names, ..)| names.contains(&name))
    else {
        return json!({ "command": name, "error": format!("Unknown command: {name}") });
    };
    if HEALTH_COMMANDS.contains(&names[0]) && server.node.check_ready().is_err() {
        return json!({ "command": names[0], "error": NOT_SERVING });
    }

    let mut response = handler(server, authority);
    response["command"] = json!(names[0]);
    response["error"] = Value::Null;
    response
}

fn by_session(paths: impl Iterator<Item = (SessionId, Vec<String>)>) -> Value {
    Value::Object(map_of(paths.map(|(session, paths)| (session.0.to_string(), paths.into()))))
}

/// Converts a metric value to JSON, as an integer if it has no fractional part.
fn json_number(value: f64) -> Value {
    if value.fract() == 0.0 { json!(value as i64) } else { json!(value) }
}

fn environment(server: &ZkServer, authority: &[AclId]) -> Value {
    let text = report::envi(server, authority);
    let fields = text.lines().filter_map(|line| line.split_once('='));
    Value::Object(map_of(fields.map(|(name, value)| (name.to_owned(), value.into()))))
}

fn configuration(server: &ZkServer, _: &[AclId]) -> Value {
    let common = &server.common;
    json!({
        "client_port": server.address.port(),
        "data_dir": common.data_dir,
        "data_log_dir": common.data_dir,
        "tick_time": common.tick_ms,
        "max_client_cnxns": server.section.connections_per_address_max,
        "min_session_timeout": server.session_timeout_ms_min(),
        "max_session_timeout": common.timeouts_ms.1,
        "server_id": server.node.id(),
        "client_port_listen_backlog": -1,
    })
}

/// Returns the brief form of a connection's statistics.
fn brief_connection(stats: &ConnectionStats) -> Value {
    let PacketCounts { received, sent } = stats.packets();
    json!({
        "remote_socket_address": stats.peer.to_string(),
        "interest_ops": 1,
        "outstanding_requests": stats.queued(),
        "packets_received": received,
        "packets_sent": sent,
    })
}

fn full_connection(server: &ZkServer, stats: &ConnectionStats) -> Value {
    let mut fields = brief_connection(stats);
    if !stats.session().is_none() {
        let LatencySummary { min, avg, max } = stats.latency.lock().summary_ms();
        fields["session_id"] = json!(stats.session().0);
        fields["last_operation"] = json!(report::opcode_name(stats.last_op.load(Relaxed)));
        fields["established"] = json!(stats.established_ms.load(Relaxed));
        fields["session_timeout"] = json!(stats.timeout_ms.load(Relaxed));
        fields["last_cxid"] = json!(stats.last_xid.load(Relaxed));
        fields["last_zxid"] = json!(stats.last_zxid.load(Relaxed));
        fields["last_response_time"] = json!(report::last_reply_ms(server, stats));
        fields["last_latency"] = json!(stats.last_latency_us.load(Relaxed) / 1_000);
        fields["min_latency"] = json!(min);
        fields["avg_latency"] = json!(avg.round() as u64);
        fields["max_latency"] = json!(max);
    }
    fields
}

/// Renders the last, minimum and maximum size under ZooKeeper's names, or -1 if there are none.
fn buffer_stats<T: Serialize>(sizes: Option<MessageSizes<T>>) -> Value {
    let [last, min, max] = match sizes {
        Some(MessageSizes { last, min, max }) => [json!(last), json!(min), json!(max)],
        None => [-1, -1, -1].map(Value::from),
    };
    json!({ "last_buffer_size": last, "min_buffer_size": min, "max_buffer_size": max })
}

fn server_stats(server: &ZkServer, _: &[AclId]) -> Value {
    let tree = server.node.local();
    let PacketCounts { received, sent } = server.metrics.packets();
    let LatencySummary { min, avg, max } = server.metrics.latency.lock().summary_ms();
    let DirSizes { snapshots: snapshot_bytes, log: log_bytes } = report::dir_bytes(server);
    let ConnectionsByOrigin { local, remote } = server.connections_by_origin();
    let responses = buffer_stats(*server.metrics.responses.lock());

    let mut stats = json!({
        "version": report::VERSION,
        "read_only": false,
        "server_stats": {
            "packets_sent": sent,
            "packets_received": received,
            "min_latency": min,
            "avg_latency": avg,
            "max_latency": max,
            "client_response_stats": responses.clone(),
            "data_dir_size": snapshot_bytes,
            "log_dir_size": log_bytes,
            "provider_null": false,
            "num_alive_client_connections": local + remote,
            "outstanding_requests": server.node.monitoring().writes_waiting(),
            "server_state": report::mode(server),
            "last_processed_zxid": tree.zxid().0,
            "auth_failed_count": server.metrics.auth_failed.load(Relaxed),
            "non_mtlsremote_conn_count": remote,
            "non_mtlslocal_conn_count": local,
            "uptime": server.uptime_ms(),
        },
        "client_response": responses,
        "node_count": tree.znode_count(),
    });

    if let Some((last, min, max)) = server.node.monitoring().stats().leading_proposal_bytes() {
        stats["proposal_stats"] = buffer_stats(Some(MessageSizes { last, min, max }));
    }
    stats
}

fn dump(server: &ZkServer, authority: &[AclId]) -> Value {
    let tree = server.node.local();
    let ephemerals = tree.sessions().map(|(id, session)| {
        let paths = session.ephemerals().filter(|path| report::is_visible(&tree, path, authority));
        (id, paths.map(ToString::to_string).collect::<Vec<String>>())
    });
    let paths = by_session(ephemerals.filter(|(_, paths)| !paths.is_empty()));

    let mut deadlines: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for (due_ms, session) in server.node.sessions().deadlines() {
        deadlines.entry(due_ms.to_string()).or_default().push(session.0);
    }
    json!({ "expiry_time_to_session_ids": deadlines, "session_id_to_ephemeral_paths": paths })
}

fn last_snapshot(server: &ZkServer, _: &[AclId]) -> Value {
    let newest = server.node.monitoring().stats().last_snapshot;
    let (zxid, at_s) =
        newest.map_or((-1, -1), |(zxid, at_ms)| (zxid.0 as i64, at_ms as i64 / 1_000));
    json!({ "zxid": format!("{zxid:x}"), "timestamp": at_s })
}

fn leader(server: &ZkServer, _: &[AclId]) -> Value {
    let status = server.node.cluster().local_status();
    let members = status.members.iter();
    let leader = members.map(|entry| &entry.member).find(|entry| Some(entry.node) == status.leader);
    let host = leader.and_then(|entry| entry.peer_addr.rsplit_once(':'));
    json!({
        "is_leader": status.leader == Some(status.node),
        "leader_id": status.leader,
        "leader_ip": host.map(|(host, _)| host),
    })
}

fn monitor(server: &ZkServer, _: &[AclId]) -> Value {
    let gauges = measures::for_mntr(server).into_iter();
    let mut fields = Value::Object(map_of(gauges.map(|(name, value)| (name, json_number(value)))));
    fields["version"] = json!(report::VERSION);
    fields["server_state"] = json!(report::mode(server));
    fields
}

/// Lists the non-voting members that are in sync. As in ZooKeeper, only the leader reports them.
fn observers(server: &ZkServer, _: &[AclId]) -> Value {
    let status = server.node.cluster().local_status();
    let synced = server.node.synced_members().unwrap_or_default();
    let learners: Vec<Value> = status
        .members
        .iter()
        .filter(|entry| !entry.voter && synced.contains(&entry.member.node))
        .map(|entry| json!({ "sid": entry.member.node, "remote_socket_address": entry.member.peer_addr }))
        .collect();
    json!({ "synced_observers": learners.len(), "observers": learners })
}

/// Lists the voters. A member's HTTP address stands in for ZooKeeper's election address.
fn voting_view(server: &ZkServer, _: &[AclId]) -> Value {
    let status = server.node.cluster().local_status();
    let render = |entry: &MemberStatus| {
        let member = &entry.member;
        let view = json!({
            "server_addresses": [member.peer_addr],
            "election_addresses": [member.http_addr],
            "client_address": member.zk_addr.as_deref().unwrap_or_default(),
            "learner_type": "participant",
        });
        (member.node.to_string(), view)
    };

    let voters = status.members.iter().filter(|entry| entry.voter).map(render);
    json!({ "current_config": map_of::<_, _, Map<_, _>>(voters) })
}

fn zabstate(server: &ZkServer, _: &[AclId]) -> Value {
    let status = server.node.cluster().local_status();
    let zxid = server.node.local().zxid().0;
    let this_node = status.members.iter().find(|entry| entry.member.node == status.node);
    let addresses = |address: &str| json!({ "all_addresses": [address], "one": address });
    let state = match status.leader {
        Some(_) if server.node.check_ready().is_ok() => "broadcast",
        _ => "election",
    };

    json!({
        "myid": status.node,
        "is_leader": server.node.cluster().reachable_leader() == Some(status.node),
        "quorum_address": this_node.map(|entry| addresses(&entry.member.peer_addr)),
        "election_address": this_node.map(|entry| addresses(&entry.member.http_addr)),
        "client_address": this_node.and_then(|entry| entry.member.zk_addr.clone()).unwrap_or_default(),
        "voting": this_node.is_some_and(|entry| entry.voter),
        "last_zxid": format!("0x{zxid:x}"),
        "zab_epoch": zxid >> 32,
        "zab_counter": zxid & 0xffff_ffff,
        "zabstate": state,
    })
}
