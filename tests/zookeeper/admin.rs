use std::collections::BTreeSet;

use roost::interface::Commands;
use roost::jute::{Ops, Request};
use roost::zk::Section;
use serde_json::{Value, json};

use crate::client::{Client, children, cluster, create, get, open_server, section, set};
use crate::words::send_word;

/// Each command of ZooKeeper's AdminServer with its aliases, and the fields of its response in
/// ZooKeeper 3.8.0.
const COMMANDS: [(&[&str], &[&str]); 23] = [
    (
        &["configuration", "conf", "config"],
        &[
            "client_port",
            "data_dir",
            "data_log_dir",
            "tick_time",
            "max_client_cnxns",
            "min_session_timeout",
            "max_session_timeout",
            "server_id",
            "client_port_listen_backlog",
        ],
    ),
    (&["connection_stat_reset", "crst"], &[]),
    (&["connections", "cons"], &["connections", "secure_connections"]),
    (&["dirs"], &["datadir_size", "logdir_size"]),
    (&["dump"], &["expiry_time_to_session_ids", "session_id_to_ephemeral_paths"]),
    (
        &["environment", "env", "envi"],
        &["zookeeper.version", "host.name", "os.name", "os.arch", "os.version", "user.dir"],
    ),
    (&["hash"], &["digests"]),
    (&["initial_configuration", "icfg"], &["initial_configuration"]),
    (&["is_read_only", "isro"], &["read_only"]),
    (&["last_snapshot", "lsnp"], &["zxid", "timestamp"]),
    (&["leader", "lead"], &["is_leader", "leader_id", "leader_ip"]),
    (&["observers", "obsr"], &["synced_observers", "observers"]),
    (&["ruok"], &[]),
    (
        &["server_stats", "srvr"],
        &[
            "version",
            "read_only",
            "server_stats",
            "client_response",
            "proposal_stats",
            "node_count",
        ],
    ),
    (&["stat_reset", "srst"], &[]),
    (
        &["stats", "stat"],
        &[
            "version",
            "read_only",
            "server_stats",
            "client_response",
            "proposal_stats",
            "node_count",
            "connections",
            "secure_connections",
        ],
    ),
    (
        &["system_properties", "sysp"],
        &["zookeeper.version", "host.name", "os.name", "os.arch", "os.version", "user.dir"],
    ),
    (&["voting_view"], &["current_config"]),
    (&["watch_summary", "wchs"], &["num_connections", "num_paths", "num_total_watches"]),
    (&["watches", "wchc"], &["session_id_to_watched_paths"]),
    (&["watches_by_path", "wchp"], &["path_to_session_ids"]),
    (
        &["zabstate"],
        &[
            "myid",
            "is_leader",
            "quorum_address",
            "election_address",
            "client_address",
            "voting",
            "last_zxid",
            "zab_epoch",
            "zab_counter",
            "zabstate",
        ],
    ),
    // This has the same fields as `mntr`, which another test checks.
    (&["monitor", "mntr"], &[]),
];

fn keys(value: &Value) -> BTreeSet<&str> {
    value.as_object().unwrap().keys().map(String::as_str).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_and_alias_responds_with_the_fields_of_zookeeper() {
    let (cluster, _) = cluster(3).await;
    let leader = cluster.leader().await;
    // The admin commands do not depend on which four-letter words the client port allows.
    let (_, server) = open_server(&cluster, leader, Section { words: vec![], ..section() }).await;

    for (names, fields) in COMMANDS {
        for name in names {
            let response = server.command(name, &[]);
            assert_eq!(
                (&response["command"], &response["error"]),
                (&json!(names[0]), &Value::Null)
            );
            if names[0] != "monitor" {
                let expected = fields.iter().copied().chain(["command", "error"]).collect();
                assert_eq!(keys(&response), expected, "{name}");
            }
        }
    }

    let all = server.command("", &[]);
    let listed: BTreeSet<&str> =
        all["commands"].as_array().unwrap().iter().map(|name| name.as_str().unwrap()).collect();
    assert_eq!(listed, COMMANDS.iter().flat_map(|(names, _)| names.iter().copied()).collect());

    for unknown in ["nonsense", "CONF", "gtmk"] {
        let expected =
            json!({ "command": unknown, "error": format!("Unknown command: {unknown}") });
        assert_eq!(server.command(unknown, &[]), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_responses_reflect_the_server_state() {
    let (cluster, _) = cluster(3).await;
    let leader = cluster.leader().await;
    let (address, server) = open_server(&cluster, leader, section()).await;
    let mut client = Client::new(address).await;
    client.call(create("/w", 1)).await.unwrap();
    client.call(get("/w", true)).await.unwrap();
    client.call(children("/", true)).await.unwrap();
    let session = client.session.0;

    assert_eq!(server.command("conf", &[])["client_port"], address.port());
    let icfg = server.command("icfg", &[]);
    let text = icfg["initial_configuration"].as_str().unwrap();
    assert!(text.contains(&format!("clientPort={}\n", address.port())), "{text}");

    let connections = server.command("cons", &[]);
    let connection = &connections["connections"][0];
    assert_eq!(
        (&connection["session_id"], &connection["last_operation"]),
        (&json!(session), &json!("GETC"))
    );
    assert_eq!((&connection["last_cxid"], &connection["packets_received"]), (&json!(3), &json!(3)));
    assert_eq!(connection["last_zxid"], json!(cluster.node(leader).local().zxid().0));
    assert_eq!(connection["session_timeout"], json!(client.timeout_ms));

    let dump = server.command("dump", &[]);
    assert_eq!(dump["session_id_to_ephemeral_paths"], json!({ session.to_string(): ["/w"] }));
    let due: Vec<&Value> =
        dump["expiry_time_to_session_ids"].as_object().unwrap().values().collect();
    assert_eq!(due, [&json!([session])]);

    let watches = server.command("wchc", &[]);
    assert_eq!(watches["session_id_to_watched_paths"], json!({ session.to_string(): ["/", "/w"] }));
    let watches = server.command("wchp", &[]);
    assert_eq!(watches["path_to_session_ids"], json!({ "/": [session], "/w": [session] }));
    assert_eq!(server.command("wchs", &[])["num_total_watches"], 2);

    let stats = server.command("srvr", &[]);
    assert_eq!(stats["server_stats"]["server_state"], "leader");
    assert!(stats["client_response"]["max_buffer_size"].as_i64() > Some(16), "{stats}");
    assert!(stats["proposal_stats"]["last_buffer_size"].as_i64() > Some(0), "{stats}");

    let view = server.command("voting_view", &[]);
    assert_eq!(keys(&view["current_config"]), BTreeSet::from(["1", "2", "3"]));
    let state = server.command("zabstate", &[]);
    assert_eq!((&state["zabstate"], &state["is_leader"]), (&json!("broadcast"), &json!(true)));
    assert_eq!(server.command("lead", &[])["leader_id"], leader);
    assert_eq!(
        server.command("mntr", &[])["znode_count"],
        server.command("srvr", &[])["node_count"]
    );
    let none_yet = json!({ "zxid": "ffffffffffffffff", "timestamp": -1 });
    assert_eq!(server.command("lsnp", &[])["zxid"], none_yet["zxid"]);

    server.command("crst", &[]);
    assert_eq!(server.command("cons", &[])["connections"][0]["packets_received"], 0);
    assert!(server.command("srvr", &[])["server_stats"]["packets_received"].as_u64() >= Some(3));
    client.call(set("/w", "x")).await.unwrap();
    server.command("srst", &[]);
    assert_eq!(server.command("srvr", &[])["server_stats"]["packets_received"], 0);
    assert_eq!(server.command("cons", &[])["connections"][0]["packets_received"], 1);
    client.call(Request::CloseSession).await.unwrap();
}

/// The metrics that Grafana dashboard 10465 and the alerts in ZooKeeper's manual use, except those
/// about the JVM, plus others that people commonly alert on.
const DASHBOARD_METRICS: [&str; 61] = [
    "approximate_data_size",
    "auth_failed_count",
    "avg_latency",
    "bytes_received_count",
    "connection_drop_count",
    "connection_drop_probability",
    "connection_rejected",
    "election_time_count",
    "election_time_sum",
    "ephemerals_count",
    "fsynctime_count",
    "fsynctime_sum",
    "global_sessions",
    "last_client_response_size",
    "last_proposal_size",
    "leader_unavailable_time_count",
    "leader_unavailable_time_sum",
    "leader_uptime",
    "learners",
    "local_sessions",
    "looking_count",
    "max_client_response_size",
    "max_file_descriptor_count",
    "max_latency",
    "max_proposal_size",
    "min_client_response_size",
    "min_latency",
    "min_proposal_size",
    "node_changed_watch_count_sum",
    "node_children_watch_count_sum",
    "node_created_watch_count_sum",
    "node_deleted_watch_count_sum",
    "non_mtls_local_conn_count",
    "non_mtls_remote_conn_count",
    "num_alive_connections",
    "open_file_descriptor_count",
    "outstanding_requests",
    "outstanding_tls_handshake",
    "packets_received",
    "packets_sent",
    "pending_syncs",
    "proposal_count",
    "proposal_latency_count",
    "proposal_latency_sum",
    "quorum_size",
    "readlatency_count",
    "readlatency_sum",
    "sessionless_connections_expired",
    "snapshottime_count",
    "snapshottime_sum",
    "stale_sessions_expired",
    "synced_followers",
    "synced_non_voting_followers",
    "synced_observers",
    "unrecoverable_error_count",
    "updatelatency_count",
    "updatelatency_sum",
    "uptime",
    "watch_count",
    "watched_paths",
    "znode_count",
];

#[tokio::test(flavor = "multi_thread")]
async fn metrics_have_the_names_that_dashboards_and_alerts_use() {
    let (cluster, _) = cluster(3).await;
    let leader = cluster.leader().await;
    let (address, server) = open_server(&cluster, leader, section()).await;
    let mut client = Client::new(address).await;
    client.call(create("/m", 0)).await.unwrap();
    client.call(get("/m", true)).await.unwrap();
    client.call(set("/m", "x")).await.unwrap();

    let gauges = server.gauges();
    let value = |name: &str| {
        let found: Vec<f64> =
            gauges.iter().filter(|gauge| gauge.0 == name).map(|gauge| gauge.1).collect();
        assert_eq!(found.len(), 1, "{name} must appear exactly once");
        found[0]
    };

    for name in DASHBOARD_METRICS {
        assert!(value(name).is_finite());
    }
    for (name, min) in [
        ("readlatency_count", 1.0),
        ("updatelatency_count", 2.0),
        ("fsynctime_count", 2.0),
        ("election_time_count", 1.0),
        ("proposal_latency_count", 2.0),
        ("last_proposal_size", 1.0),
        ("last_client_response_size", 16.0),
        ("node_changed_watch_count_sum", 1.0),
        ("non_mtls_local_conn_count", 1.0),
        ("bytes_received_count", 24.0),
    ] {
        assert!(value(name) >= min, "{name}: {}", value(name));
    }

    let mntr = send_word(address, "mntr").await;
    let mntr_names: BTreeSet<&str> = mntr
        .lines()
        .filter_map(|line| line.strip_prefix("zk_")?.split_once('\t'))
        .map(|(name, _)| name)
        .collect();
    for name in DASHBOARD_METRICS {
        // `mntr` names summaries with a `sum_` or `cnt_` prefix instead of a suffix.
        let name = match (
            name.strip_suffix("_sum"),
            name.strip_suffix("time_count"),
            name.strip_suffix("latency_count"),
        ) {
            (Some(base), ..) => format!("sum_{base}"),
            (_, Some(base), _) => format!("cnt_{base}time"),
            (.., Some(base)) => format!("cnt_{base}latency"),
            _ => name.to_owned(),
        };
        assert!(mntr_names.contains(name.as_str()), "{name} is not in {mntr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_max_list_size_covers_multi_reads() {
    let (cluster, _) = cluster(1).await;
    let (address, server) = open_server(&cluster, 1, section()).await;
    let mut client = Client::new(address).await;
    let longest = || {
        let gauges = server.gauges();
        gauges.iter().find(|gauge| gauge.0 == "max_list_response_size").unwrap().1 as usize
    };

    client.call(get("/", false)).await.unwrap();
    assert_eq!(longest(), 0, "data is not a list");

    let Request::Read(list) = children("/", false) else { unreachable!("it reads") };
    for count in [1, 10, 100] {
        let several = Request::MultiRead(Ops(vec![list.clone(); count]));
        client.call(several).await.unwrap();
        assert!(longest() > count * "zookeeper".len(), "{count} lists: {}", longest());
    }
}
