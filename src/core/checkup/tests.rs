use super::*;
use crate::system::LastBackup;
use crate::types::{
    Acl, AclId, CreateMode, Data, Op, Origin, Outcome, Perms, SessionId, Txn, TxnTime, ZnodePath,
};

const NOW_MS: u64 = 1_800_000_000_000;

fn facts(gauges: &[(&str, f64)]) -> Facts {
    let gauges = gauges.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
    let settings = [("raft.snapshot_log_bytes".to_owned(), (64 << 20).to_string())].into();
    Facts { version: "1".to_owned(), gauges, settings, ..Facts::default() }
}

fn member(node: NodeId, facts: Facts) -> CheckedMember {
    CheckedMember {
        node,
        is_voter: true,
        lag: Some(0),
        answer: FactsResponse::Facts(Box::new(facts), 0),
    }
}

fn three_members() -> Vec<CheckedMember> {
    (1..=3).map(|node| member(node, facts(&[]))).collect()
}

fn run_checkup(tree: &Tree, members: Vec<CheckedMember>) -> Vec<Finding> {
    examine(&Cluster { tree, authority: &[], now_ms: NOW_MS, obstacle: None, members })
}

/// Returns the only finding with `code`. Panics if there is not exactly one.
fn single_finding(findings: &[Finding], code: &str) -> Finding {
    let mut all = findings.iter().filter(|finding| finding.code == code);
    let first = all.next().unwrap_or_else(|| panic!("no {code} in {findings:#?}"));
    assert!(all.next().is_none(), "{findings:#?}");
    first.clone()
}

#[test]
fn healthy_cluster_only_reports_missing_setup() {
    let codes: Vec<String> = run_checkup(&Tree::new(), three_members())
        .into_iter()
        .map(|finding| finding.code)
        .collect();
    assert_eq!(codes, ["open", "backup"]);
}

#[test]
fn copies_of_pods_are_reported_unless_a_mirror_has_confirmed_them_recently() {
    let findings = |id: Option<&str>, record: &str, age_ms: u64| {
        let mut copy = serde_json::json!({ "host": "10.0.0.1", "port": 80 });
        copy["metadata"]["roost-mirror-cluster"] = "east".into();
        if let Some(id) = id {
            copy["metadata"]["roost-mirror-cluster-id"] = id.into();
        }

        let folders = [
            "/roost",
            "/roost/mirrors",
            record,
            "/services",
            "/services/web",
            "/services/web/providers",
        ];
        let mut znodes = folders.map(|path| (path, Vec::new())).to_vec();
        znodes.push(("/services/web/providers/a-80", copy.to_string().into_bytes()));
        let tree = &tree(&znodes);

        let now_ms = tree.get(record).unwrap().stat().mtime_ms + age_ms;
        let cluster = Cluster { tree, authority: &[], now_ms, obstacle: None, members: Vec::new() };
        mirrors::examine(&cluster).into_iter().map(|finding| finding.code).collect::<Vec<_>>()
    };

    assert!(findings(Some("1"), "/roost/mirrors/east@1", 50_000).is_empty());
    assert_eq!(findings(Some("1"), "/roost/mirrors/east@1", 70_000), ["mirror_stale"]);
    assert_eq!(findings(None, "/roost/mirrors/east@", 70_000), ["mirror_stale"]);
    assert_eq!(findings(None, "/roost/mirrors/west@", 70_000), ["mirror_unknown"]);
}

#[test]
fn old_backup_is_reported_and_recent_one_is_not() {
    let hour_ms = 3_600_000;
    let last = |age_ms: u64| {
        let record = LastBackup { at_ms: NOW_MS - age_ms, zxid: 1, plain: false };
        tree(&[("/roost", Vec::new()), ("/roost/backup", record.to_data())])
    };

    let old = single_finding(&run_checkup(&last(72 * hour_ms), three_members()), "backup");
    assert_eq!(
        (old.urgency, old.message.as_str()),
        (Urgency::Warning, "the last backup is 72 hours old")
    );

    let recent = run_checkup(&last(25 * hour_ms), three_members());
    assert!(recent.iter().all(|finding| finding.code != "backup"), "{recent:?}");
}

#[test]
fn each_problem_of_a_node_is_found_and_names_the_node() {
    let day_s = 86_400.0;
    let expires = |days: f64| NOW_MS as f64 / 1e3 + days * day_s;
    type Gauges<'a> = &'a [(&'a str, f64)];
    let cases: [(Gauges<'_>, &str, Urgency, &str); 12] = [
        (
            &[("roost_state_bytes", 80.0), ("roost_state_max_bytes", 100.0)],
            "state_size",
            Urgency::Warning,
            "80 % on node 2",
        ),
        (
            &[
                ("roost_disk_size_bytes", 1e9),
                ("roost_disk_free_bytes", 240e6),
                ("roost_data_bytes", 100e6),
            ],
            "disk_room",
            Urgency::Warning,
            "node 2 has 229 MiB left and may need 319 MiB",
        ),
        (
            &[("roost_disk_size_bytes", 100.0), ("roost_disk_free_bytes", 15.0)],
            "disk",
            Urgency::Warning,
            "disk space in use: 85 % on node 2",
        ),
        (
            &[("process_open_fds", 99.0), ("roost_client_fds_max", 100.0)],
            "descriptors",
            Urgency::Critical,
            "99 %",
        ),
        (
            &[("process_resident_memory_bytes", 8.0), ("roost_memory_max_bytes", 10.0)],
            "memory",
            Urgency::Warning,
            "80 %",
        ),
        (
            &[("roost_sessions", 900_000.0), ("roost_sessions_max", 1_000_000.0)],
            "sessions",
            Urgency::Warning,
            "90 %",
        ),
        (
            &[("roost_tls_certificate_expires_seconds", expires(9.5))],
            "certificate",
            Urgency::Warning,
            "node 2 in 10 days",
        ),
        (
            &[("roost_tls_certificate_expires_seconds", expires(2.0))],
            "certificate",
            Urgency::Critical,
            "node 2 in 2 days",
        ),
        (
            &[("roost_tls_certificate_expires_seconds", expires(-1.0))],
            "certificate",
            Urgency::Critical,
            "node 2 (already expired)",
        ),
        (
            &[("roost_tls_files_unusable", 1.0)],
            "certificate_files",
            Urgency::Critical,
            "node 2 (see its log for the reason)",
        ),
        (
            &[("roost_log_commit_recent_seconds", 0.08)],
            "slow_disk",
            Urgency::Warning,
            "80 ms on node 2",
        ),
        (
            &[("roost_arrivals_busy_percent", 35.0)],
            "overloaded",
            Urgency::Warning,
            "35 % on node 2",
        ),
    ];

    for (gauges, code, urgency, text) in cases {
        let mut members = three_members();
        members[1] = member(2, facts(gauges));
        let finding = single_finding(&run_checkup(&Tree::new(), members), code);
        assert_eq!((finding.urgency, &finding.nodes[..]), (urgency, &[2][..]), "{finding:?}");
        assert!(finding.message.contains(text), "{finding:?}");
    }
}

#[test]
fn certificate_problems_are_reported_with_the_reason() {
    let mut members = three_members();
    let flaws = vec!["its certificate lacks roost-1".to_owned()];
    let refused_files = Some("the new certificate has expired".to_owned());
    let issued_by =
        |authority: &str| Certificate { authority: authority.to_owned(), ..Default::default() };
    let certificates = [
        Certificate { flaws, ..issued_by("aa") },
        Certificate { refused_files, ..issued_by("aa") },
        issued_by("bb"),
    ];

    for (member, certificate) in members.iter_mut().zip(certificates) {
        let unusable = f64::from(u8::from(certificate.refused_files.is_some()));
        let facts = facts(&[("roost_tls_files_unusable", unusable)]);
        let facts = Facts { certificate: Some(certificate), ..facts };
        member.answer = FactsResponse::Facts(Box::new(facts), 0);
    }

    let findings = run_checkup(&Tree::new(), members);
    for (code, text) in [
        ("certificate_names", "node 1 (its certificate lacks roost-1)"),
        ("certificate_files", "node 2 (the new certificate has expired)"),
        ("certificate_authorities", "aa on nodes 1 and 2 and bb on node 3"),
    ] {
        let finding = single_finding(&findings, code);
        assert!(finding.message.contains(text), "{finding:?}");
    }
}

#[test]
fn rejected_clients_are_reported_but_not_blamed_for_lost_providers() {
    let tree = tree(&[
        ("/services", Vec::new()),
        ("/services/web", Vec::new()),
        ("/services/web/providers", Vec::new()),
    ]);
    let lost = LostProviders { providers: 2, last_ms: NOW_MS };
    let lost = || [("/services/web/providers".to_owned(), lost)].into();
    let refused = |times| RejectedClient {
        address: "10.0.0.5".to_owned(),
        why: "the password is wrong".to_owned(),
        times,
        last_ms: NOW_MS - 120_000,
    };

    let mut members = three_members();
    for (member, times) in members.iter_mut().zip([3, 4]) {
        let facts = Facts { lost: lost(), refused: vec![refused(times)], ..facts(&[]) };
        member.answer = FactsResponse::Facts(Box::new(facts), 0);
    }

    let findings = run_checkup(&tree, members);
    let message = "clients are being rejected: 10.0.0.5 (the password is wrong; 7 times, most recently 2 min ago)";
    assert_eq!(single_finding(&findings, "refused_clients").message, message);
    let remedy = single_finding(&findings, "no_providers").remedy;
    assert!(remedy.starts_with("check the hosts"), "{remedy}");
}

#[test]
fn a_learner_is_not_blamed_for_the_loss_of_the_quorum() {
    for is_voter in [true, false] {
        let mut members = three_members();
        let answer = FactsResponse::Nothing("its certificate has expired".to_owned());
        members.push(CheckedMember { node: 4, is_voter, lag: None, answer });

        let obstacle = Some("there is no leader".to_owned());
        let tree = &Tree::new();
        let cluster = Cluster { tree, authority: &[], now_ms: NOW_MS, obstacle, members };
        let remedy = single_finding(&examine(&cluster), "no_writes").remedy;
        assert_eq!(remedy.contains("certificate"), is_voter, "{remedy}");
    }
}

#[test]
fn a_member_that_is_catching_up_is_named_as_the_cause() {
    let mut progress = CatchUp::new(3, Some(5 << 20));
    (progress.duration_ms, progress.is_gaining) = (9_000, Some(true));

    // The transfer delays the leader's request for the member's facts until it times out.
    let state = crate::api::DigestAnswer { zxid: 1, digest: String::new(), applied: None, node: 1 };
    let status = NodeStatus { catching_up: vec![progress.clone()], ..NodeStatus::new(state, 0) };
    let mut members = three_members();
    members[0] = member(1, Facts { status: Some(status), ..facts(&[]) });
    members[1].answer = FactsResponse::Nothing("connection refused".to_owned());
    members[2].answer = FactsResponse::Nothing("the request timed out".to_owned());

    let obstacle = Some(CatchUp::describe_wait(&[&progress]));
    let tree = &Tree::new();
    let mut findings =
        examine(&Cluster { tree, authority: &[], now_ms: NOW_MS, obstacle, members });
    adapt_to_kubernetes(&mut findings, "default");

    let lag = single_finding(&findings, "catching_up");
    assert_eq!(lag.message, "node 3 is catching up, with 5.0 MiB to go, and is gaining");
    assert!(single_finding(&findings, "no_writes").remedy.starts_with("wait: writes resume"));
    assert_eq!(single_finding(&findings, "node_down").nodes, [2]);
}

#[test]
fn a_silent_voter_that_is_not_gaining_is_critical() {
    let mut progress = CatchUp::new(3, Some(5 << 20));
    (progress.duration_ms, progress.is_gaining) = (9_000, Some(false));

    let state = crate::api::DigestAnswer { zxid: 1, digest: String::new(), applied: None, node: 1 };
    let status = NodeStatus { catching_up: vec![progress], ..NodeStatus::new(state, 0) };
    let mut members = three_members();
    members[0] = member(1, Facts { status: Some(status), ..facts(&[]) });
    members[2].answer = FactsResponse::Nothing("the request timed out".to_owned());

    let findings = run_checkup(&Tree::new(), members);
    let down = single_finding(&findings, "node_down");
    assert_eq!(down.urgency, Urgency::Critical);
    assert_eq!(down.nodes, [3]);
    assert_eq!(single_finding(&findings, "catching_up").nodes, [3]);
}

#[test]
fn members_are_compared_with_each_other() {
    let mut members = three_members();
    let set = |value: &str| [("sessions.tick_ms".to_owned(), value.to_owned())].into();
    let reports = [("200", "1", 40), ("200", "2", -20), ("100", "1", -90_000)];
    for (member, (tick_ms, version, ahead_ms)) in members.iter_mut().zip(reports) {
        let facts = Facts { settings: set(tick_ms), version: version.to_owned(), ..facts(&[]) };
        member.answer = FactsResponse::Facts(Box::new(facts), ahead_ms);
    }
    members[0].lag = Some(50_000);

    let findings = run_checkup(&Tree::new(), members);
    let settings = single_finding(&findings, "settings");
    assert_eq!(
        settings.message,
        "sessions.tick_ms differs: 100 on node 3 and 200 on nodes 1 and 2"
    );

    let versions = single_finding(&findings, "versions").message;
    assert_eq!(versions, "the nodes run different versions: 1 on nodes 1 and 3 and 2 on node 2");

    let clocks = single_finding(&findings, "clocks");
    assert_eq!(
        (clocks.message.as_str(), &clocks.nodes[..]),
        ("system clocks are out of sync: node 3 is 89 s behind", &[3][..])
    );
    assert_eq!(single_finding(&findings, "lag").nodes, [1]);
}

#[test]
fn a_copy_of_a_node_is_reported_once_with_its_address() {
    let mut members = three_members();
    for (member, ago_ms) in members.iter_mut().zip([60_000, 180_000]) {
        let address = format!("10.0.0.{}", ago_ms / 60_000);
        let refused =
            RejectedClient { address, last_ms: NOW_MS - ago_ms, ..RejectedClient::default() };
        let facts = Facts { copies: [(2, refused)].into(), ..facts(&[]) };
        member.answer = FactsResponse::Facts(Box::new(facts), 0);
    }

    let copy = single_finding(&run_checkup(&Tree::new(), members), "copy");
    assert_eq!((copy.urgency, &copy.nodes[..]), (Urgency::Warning, &[2][..]));
    assert!(
        copy.message.contains("copy of node 2 was started at 10.0.0.1 (1 min ago)"),
        "{copy:?}"
    );
}

#[test]
fn unreachable_node_is_critical_if_the_next_failure_loses_the_quorum() {
    for (voters, urgency) in [(3, Urgency::Critical), (5, Urgency::Warning)] {
        let mut members: Vec<CheckedMember> =
            (1..=voters).map(|node| member(node, facts(&[]))).collect();
        members[1].answer = FactsResponse::Nothing("unreachable: no route".to_owned());
        let finding = single_finding(&run_checkup(&Tree::new(), members), "node_down");
        assert_eq!((finding.urgency, &finding.nodes[..]), (urgency, &[2][..]), "{finding:?}");
        assert!(finding.message.contains("no route"), "{finding:?}");
    }

    let mut members = three_members();
    members[1].answer = FactsResponse::Older;
    assert!(
        single_finding(&run_checkup(&Tree::new(), members), "versions")
            .message
            .contains("older version on node 2")
    );

    let two = run_checkup(&Tree::new(), three_members().split_off(1));
    assert!(single_finding(&two, "voters").message.contains("2 voters"));
}

#[test]
fn a_transfer_is_suggested_only_if_another_leader_would_be_much_faster() {
    // Node 1 leads. The round trips are those between nodes 1 and 2, 1 and 3, and 2 and 3.
    let suggestion = |[first_ms, second_ms, between_ms]: [u64; 3]| {
        let with_links = |node, is_leader, links: [(NodeId, u64); 2]| {
            let facts = facts(&[("roost_raft_is_leader", is_leader)]);
            member(node, Facts { link_round_trips_ms: links.into(), ..facts })
        };
        let members = vec![
            with_links(1, 1.0, [(2, first_ms), (3, second_ms)]),
            with_links(2, 0.0, [(1, first_ms), (3, between_ms)]),
            with_links(3, 0.0, [(1, second_ms), (2, between_ms)]),
        ];
        run_checkup(&Tree::new(), members).into_iter().find(|it| it.code == "slow_leader")
    };

    assert!(suggestion([300, 300, 1]).unwrap().remedy.starts_with("run `roost transfer --to 2`"));
    assert_eq!(suggestion([30, 30, 1]), None, "the difference is too small to matter");
    assert_eq!(suggestion([300, 300, 300]), None, "all links are slow");
    assert_eq!(suggestion([1, 300, 300]), None, "only a follower is far away");
}

#[test]
fn a_slow_network_is_reported_with_the_settings_that_tolerate_it() {
    let found = |round_trip_ms: u64, election_ms: u64| {
        let timing = [
            ("raft.heartbeat_ms", 100),
            ("raft.election_ms_min", election_ms),
            ("raft.election_ms_max", 2 * election_ms),
        ];
        let settings = timing.map(|(key, ms)| (key.to_owned(), ms.to_string())).into();
        let round_trips_ms = [(2, round_trip_ms), (3, 1)].into();
        let mut members = three_members();
        members[0] = member(1, Facts { settings, round_trips_ms, ..facts(&[]) });

        let obstacle = Some("there is no leader".to_owned());
        examine(&Cluster { tree: &Tree::new(), authority: &[], now_ms: NOW_MS, obstacle, members })
    };

    let findings = found(450, 400);
    let slow = single_finding(&findings, "slow_network");
    assert!(slow.message.ends_with("it takes longer: 450 ms to node 2"), "{slow:?}");
    assert!(slow.remedy.contains("election_ms_min = 700 and raft.election_ms_max = 1400"));
    assert!(!single_finding(&findings, "no_writes").remedy.contains("start the nodes"));

    let too_slow = single_finding(&found(1_050, 400), "slow_network");
    assert!(too_slow.remedy.starts_with("shorten the round trip"), "{too_slow:?}");

    for findings in [found(300, 400), found(450, 700)] {
        assert!(findings.iter().all(|finding| finding.code != "slow_network"), "{findings:?}");
    }
}

#[test]
fn a_cluster_without_writes_gets_the_advice_for_its_cause() {
    let found = |obstacle: &str, members: Vec<CheckedMember>| {
        let tree = Tree::new();
        let obstacle = Some(obstacle.to_owned());
        examine(&Cluster { tree: &tree, authority: &[], now_ms: NOW_MS, obstacle, members })
    };

    let mut members = three_members();
    for member in &mut members[1..] {
        member.answer = FactsResponse::Nothing("unreachable: no route".to_owned());
    }

    let findings = found("there is no leader", members);
    assert!(single_finding(&findings, "no_writes").remedy.contains("start the nodes"));
    let mut down = findings.iter().filter(|finding| finding.code == "node_down");
    assert!(down.all(|finding| !finding.message.contains("If one more")), "{findings:?}");

    let findings = found("this node belongs to no cluster yet: run `roost status`", Vec::new());
    assert!(
        findings.len() == 1 && findings[0].remedy.contains("steps in the message"),
        "{findings:?}"
    );
}

fn apply(tree: &mut Tree, seq: u64, op: Op) {
    let origin = Origin { node: 1, incarnation: 1, seq };
    let txn = Txn { origin, ..Txn::new(SessionId::NONE, Vec::new(), op) };
    let outcome = tree.apply(TxnTime::default(), &txn);
    assert!(matches!(&outcome, Outcome::Applied(applied) if applied.result.is_ok()), "{outcome:?}");
}

/// Builds a tree that contains `znodes`.
fn tree(znodes: &[(&str, Vec<u8>)]) -> Tree {
    let mut tree = Tree::new();
    for (seq, (path, data)) in (1..).zip(znodes) {
        let path = ZnodePath::parse(path).unwrap();
        let parent = path.parent().unwrap();
        let name = path.name().to_owned();
        let data = Some(Data::new(data));
        let mode = CreateMode::Persistent;
        apply(&mut tree, seq, Op::Create { parent, name, data, acl: Vec::new(), mode });
    }
    tree
}

#[test]
fn services_that_lost_providers_are_named_and_those_without_any_come_first() {
    let empty = Vec::new;
    let tree = tree(&[
        ("/services", empty()),
        ("/services/web", empty()),
        ("/services/web/providers", empty()),
    ]);

    let mut members = three_members();
    for (member, providers) in members.iter_mut().zip([2, 5, 0]) {
        let lost = LostProviders { providers, last_ms: NOW_MS - 12 * 60_000 };
        let lost = [("/services/web/providers".to_owned(), lost)].into();
        member.answer = FactsResponse::Facts(Box::new(Facts { lost, ..facts(&[]) }), 0);
    }

    let findings = run_checkup(&tree, members);
    let finding = &findings[0];
    assert_eq!(
        (finding.code.as_str(), &finding.services[..]),
        ("no_providers", &["web".to_owned()][..])
    );
    let message = "services whose last instance expired: web (5 expired, most recently 12 min ago; 0 remaining)";
    assert_eq!(finding.message, message, "the node with the highest count is reported");
}

#[test]
fn a_znode_is_not_large_under_a_raised_limit() {
    let tree = tree(&[("/large", vec![0; 900_000])]).with_all_features();
    let mut members = three_members();
    for member in &mut members {
        if let FactsResponse::Facts(facts, _) = &mut member.answer {
            facts.settings.insert("zk.frame_bytes_max".to_owned(), "4000000".to_owned());
        }
    }

    single_finding(&run_checkup(&tree, three_members()), "large_znode");
    assert!(run_checkup(&tree, members).iter().all(|finding| finding.code != "large_znode"));
}

#[test]
fn large_znodes_are_found() {
    let mut tree = tree(&[
        ("/small", vec![0; 800_000]),
        ("/large", vec![0; 900_000]),
        ("/closed", Vec::new()),
        ("/closed/large", vec![0; 900_000]),
    ]);

    let id = AclId::new("digest", "ann:x");
    let acl = vec![Acl { perms: Perms::ALL, id }];
    let path = ZnodePath::parse("/closed").unwrap();
    apply(&mut tree, 5, Op::SetAcl { path, acl, aversion: None });

    let message = single_finding(&run_checkup(&tree, three_members()), "large_znode").message;
    assert!(
        message.ends_with(": /large"),
        "a user who may not list /closed learns nothing: {message}"
    );
}

#[test]
fn remedies_on_kubernetes_need_no_shell_on_a_machine() {
    let mut members = three_members();
    members[0] = member(1, facts(&[("process_open_fds", 99.0), ("roost_client_fds_max", 100.0)]));
    members[1].answer = FactsResponse::Nothing("connection refused".to_owned());
    let mut findings = run_checkup(&Tree::new(), members);

    let before = format!("{findings:?}");
    adapt_to_kubernetes(&mut findings, "shop");
    let after = format!("{findings:?}");

    for word in ["sudo", "journalctl", "systemd"] {
        assert!(before.contains(word) && !after.contains(word), "{word}: {after}");
    }
    assert!(single_finding(&findings, "node_down").remedy.contains("kubectl -n shop logs"));
}

#[test]
fn restricted_service_is_reported_while_dns_or_xds_exposes_it() {
    let instance = br#"{"host":"10.0.0.1","port":80}"#.to_vec();
    let mut tree = tree(&[
        ("/services", Vec::new()),
        ("/services/pay", Vec::new()),
        ("/services/pay/providers", Vec::new()),
        ("/services/pay/providers/a", instance),
        ("/roost", Vec::new()),
        ("/roost/policies", Vec::new()),
        ("/roost/policies/admission", Vec::new()),
    ]);
    let message = |tree: &Tree, protocol: &str, networks: &str| {
        let mut facts = facts(&[]);
        facts.settings.insert(format!("{protocol}.listen"), "set".to_owned());
        facts.settings.insert(format!("{protocol}.networks"), networks.to_owned());
        let mut findings = run_checkup(tree, vec![member(1, facts)]).into_iter();
        findings.find(|finding| finding.code == "exposed_services").map(|finding| finding.message)
    };
    assert_eq!(message(&tree, "dns", "10.0.0.0/8"), None);

    let path = ZnodePath::parse("/services/pay/providers/a").unwrap();
    let acl = vec![Acl { perms: Perms::ALL, id: AclId::new("ip", "10.0.0.1") }];
    apply(&mut tree, 8, Op::SetAcl { path, acl, aversion: None });
    assert!(message(&tree, "dns", "10.0.0.0/8").unwrap().ends_with("with DNS: pay"));
    assert!(message(&tree, "xds", "10.0.0.0/8").unwrap().ends_with("with xDS: pay"));
    assert_eq!(message(&tree, "xds", "none"), None);
    assert_eq!(message(&tree, "consul", "10.0.0.0/8"), None);

    let policy = br#"{"set_by":"a","reason":"b","pattern":"/services/pay/**",
        "allow":[{"what":"subscribe","who":["10.0.0.1"]}]}"#;
    let path = ZnodePath::parse("/roost/policies/admission/pay").unwrap();
    let create = tree.create_op(&path, Some(Data::new(policy)), CreateMode::Persistent);
    apply(&mut tree, 9, create);
    assert_eq!(message(&tree, "dns", "10.0.0.0/8"), None);
}
