//! The outline of a log, and the cases that random transactions would rarely reach.

use roost::limits::{
    DATA_BYTES_MAX, KEYS_PER_TXN_MAX, MULTI_OPS_MAX, PARENT_PATH_BYTES_MAX, RAISED_ZXID_MAX,
    SUSPECT_SERVICES_BYTES_MAX,
};
use roost::system::{Drain, Tombstone};
use roost::types::{
    ClusterMode, CompareTarget, ConsulOperation, ConsulVerb, CreateMode, Data, Feature,
    FeatureLevel, ImportChange, KeyCondition, KeyProjection, KeyQuery, KeyRange, KeyRequest,
    KeyTxn, Op, Owner, Relation, Reply, ReportedHealth, Requirement, SessionId, Silence, Zxid,
    escape_name, parse_acl,
};
use roost_core::system::DrainedClient;
use roost_core::tree::{Guard, response_suffix};

use super::generator::{Generator, HEALTH_REPORTS, Sample, path};
use super::samples::{
    CONSUL_NODES, CURATOR, DUBBO_RULES, NATIVE, POD_COPY, POLICIES, SETTINGS, TIES, ZNODES,
};

/// The number of random steps at each of the earlier levels, and at the level of the log.
const STEPS_PER_UPGRADE: usize = 100;
const STEPS: usize = 1_500;

/// Generates the log of a cluster that starts at level 0 and is upgraded step by step to `level`.
pub(super) fn generate(level: FeatureLevel, seed: u64) -> Generator {
    let mut log = Generator::new(seed);
    for at in ["/plain", "/roost/sites/links/far", "/roost/access/sites/far"] {
        log.put(&Sample::new((at, "{}"), 1));
    }

    // Only a cluster that is initialized at that feature's level gets the strict Curator view. The
    // logs of earlier releases cover the levels that this skips.
    let view_level = Feature::StrictCuratorView.level();
    let skipped = if level < view_level { 0..0 } else { Feature::Modes.level()..view_level };

    for next in (1..=level).filter(|next| !skipped.contains(next)) {
        (0..STEPS_PER_UPGRADE).for_each(|_| log.step());
        upgrade_with_keys_to_hide(&mut log, next);
    }
    (0..STEPS).for_each(|_| log.step());

    let mut scenarios: Vec<fn(&mut Generator)> =
        vec![every_sample, dubbo_rules, mass_expiry, long_names];
    if log.tree.has(Feature::Keys) {
        scenarios.extend([large_deletion, protected_key_folder, revived_key]);
    }
    if log.tree.has(Feature::Sites) {
        scenarios.extend([overridden_imports, evacuation, restored_consul_session]);
    }
    if log.tree.has(Feature::Modes) {
        scenarios.extend([
            strict_mode,
            revived_instances,
            tied_sessions,
            imported_health,
            exempt_instance,
            imports_under_quota,
            drained_run,
        ]);
    }
    if log.tree.has(Feature::TextbookDetails) {
        scenarios.extend([
            steered_textbook_providers,
            overridden_dubbo_provider,
            emptied_copies,
            replaced_failover_key,
            pod_copies,
        ]);
    }
    if log.tree.has(Feature::ExactConditions) {
        scenarios.extend([
            exact_conditions,
            blocked_addresses,
            providers_without_address,
            large_znodes,
            migrated_tokens,
        ]);
    }
    if log.tree.has(Feature::ServiceNames) {
        scenarios.extend([
            long_multi,
            kazoo_locks,
            strict_curator_view,
            policies_by_name,
            blocks_by_name,
            keys_by_name,
        ]);
    }
    if log.tree.has(Feature::Guards) {
        scenarios.extend([
            fenced_writes,
            planned_writes,
            stored_responses,
            steered_curator_instances,
            recreated_drained_znodes,
        ]);
    }
    if log.tree.has(Feature::DrainsAcrossReconnects) {
        scenarios.extend([drains_of_connected_sessions, claimed_keys]);
    }
    if log.tree.has(Feature::RestartsInSessions) {
        scenarios.extend([restarts_in_sessions, repaired_providers]);
    }
    for scenario in scenarios {
        reset(&mut log);
        scenario(&mut log);
    }
    log
}

/// Removes the sessions, registrations and settings, and lets all records expire.
fn reset(log: &mut Generator) {
    let sessions: Vec<SessionId> = log.tree.sessions().map(|(id, _)| id).collect();
    for session in sessions {
        log.close(session);
    }

    for (at, _) in ZNODES {
        log.delete(path(at).parent_str().unwrap());
    }
    for (at, _) in SETTINGS {
        log.delete(at);
    }
    log.delete("/roost/policies");
    log.delete("/roost/sites/withdrawn");
    if log.tree.mode().is_strict() {
        log.administer(Op::SetMode { mode: ClusterMode::Protective });
    }

    log.now_ms += 1_000_000;
    log.act_as_leader();
}

fn register_in_new_session(log: &mut Generator, sample: &Sample) -> SessionId {
    let session = log.open_for(sample);
    log.register(session, sample, false);
    session
}

fn register_dead(log: &mut Generator, sample: &Sample) -> SessionId {
    let session = register_in_new_session(log, sample);
    let instances = vec![(sample.path.clone(), log.tree.zxid(), None)];
    log.administer(Op::SetDead { instances, dead: true, term: 1 });
    session
}

fn upgrade_with_keys_to_hide(log: &mut Generator, level: FeatureLevel) {
    let sample = Sample::new(("/etcd/drained/=7#", "10.0.1.1:80"), level as u8);
    register_in_new_session(log, &sample);
    log.drain(&sample.path);
    log.act_as_leader();

    if log.tree.has(Feature::DeadPrograms) {
        let data = r#"{"Op":0,"Addr":"10.0.1.2:80"}"#;
        register_dead(log, &Sample::new(("/etcd/dead/=e#", data), level as u8));
    }

    if level == Feature::TextbookDetails.level() {
        // The new level reads the data of these providers, and hides the drained one.
        for template in [
            ("/service/old/provider/10.0.1.3:80", r#"{"weight":7}"#),
            ("/service/old/provider/a", "10.0.1.4:80"),
            ("/service/old/provider/10.0.1.5:80", ""),
        ] {
            register_in_new_session(log, &Sample::new(template, 1));
        }
        log.drain(&path("/service/old/provider/10.0.1.5:80"));
    }

    if level == Feature::ServiceNames.level() {
        // The tree ignores this policy until the new level loads it.
        register_in_new_session(log, &Sample::new(("/services/old/providers/i#", NATIVE), 1));
        override_weight(log, "service:old", 3);
    }

    if level == Feature::CuratorDrains.level() {
        // This drain has no effect until the new level.
        let sample = Sample::new(("/services/plain/i#", CURATOR), 7);
        register_in_new_session(log, &sample);
        log.drain(&sample.path);
    }

    let to = Requirement::for_level(level).unwrap();
    if level >= Feature::Modes.level() && !log.tree.has(Feature::Modes) {
        // This raises the level in the same way, and is the only op that enables the textbook
        // layout.
        log.administer(Op::Initialize { level: to.clone(), mode: ClusterMode::Protective });
    }
    log.administer(Op::RaiseLevel { to, term: 1 });

    let with_new_effects =
        [Feature::TextbookDetails, Feature::ServiceNames, Feature::CuratorDrains];
    if with_new_effects.map(Feature::level).contains(&level) {
        log.act_as_leader();
    }
}

/// Takes each sample through the rules that treat instances differently from other znodes.
fn every_sample(log: &mut Generator) {
    for policy in POLICIES {
        log.put(&Sample::policy(*policy, 1));
    }
    for setting in SETTINGS {
        log.put(&Sample::new(*setting, 1));
    }

    for template in ZNODES {
        let sample = Sample::new(*template, 4);
        let ways: &[bool] = if sample.path.key().is_some() { &[false, true] } else { &[false] };

        for is_conditional in ways {
            let session = log.open_for(&sample);
            log.register(session, &sample, *is_conditional);
            log.drain(&sample.path);
            log.expire(session, Silence::Answers);

            let successor = register_in_new_session(log, &sample);
            // A tombstone blocks this address and port.
            log.register(successor, &Sample::new(*template, 3), *is_conditional);
            log.close(session);
            log.close(successor);
        }
    }
}

fn dubbo_rules(log: &mut Generator) {
    for template in ZNODES.iter().filter(|(at, _)| at.starts_with("/dubbo/")) {
        register_in_new_session(log, &Sample::new(*template, 1));
    }

    for rule in DUBBO_RULES {
        let at = format!("/dubbo/Api/configurators/{}", escape_name(&format!("override://{rule}")));
        log.put(&Sample::new((&at, ""), 1));
        log.delete(&at);
    }
}

/// Expires all providers of small services, including instances that outlive their sessions.
fn mass_expiry(log: &mut Generator) {
    let retained = r#"{"host":"10.0.0.#","port":80,"removed_after_ms":2000}"#;
    let mut sessions = Vec::new();
    for template in [
        ("/services/web/providers/i#", NATIVE),
        ("/services/app/providers/i#", retained),
        ("/workers/w#", NATIVE),
    ] {
        for digit in 1..=6 {
            sessions.push(register_in_new_session(log, &Sample::new(template, digit)));
        }
    }

    // This policy turns existing znodes into instances.
    log.put(&Sample::policy(("removal/workers", r#""pattern":"/workers""#), 1));

    for pause_ms in [0, 3_000, 700_000] {
        log.now_ms += pause_ms;
        for session in &sessions {
            log.expire(*session, Silence::Silent);
        }
    }
}

/// Exceeds the limits for the path of a record, and for the services of a suspect session.
fn long_names(log: &mut Generator) {
    // The path fits, but that of its health record does not.
    let name = "n".repeat(PARENT_PATH_BYTES_MAX - 30);
    let sample = Sample::new((&format!("/services/web/providers/{name}"), NATIVE), 1);
    let session = register_in_new_session(log, &sample);
    log.expire(session, Silence::Answers);

    for index in 0..=SUSPECT_SERVICES_BYTES_MAX / name.len() {
        let at = format!("/services/{name}{index}/10.0.0.1:80");
        log.register(session, &Sample::new((&at, ""), 1), false);
    }
    log.expire(session, Silence::Answers);
}

/// Deletes a key in a transaction that has already read as many keys as it may.
fn large_deletion(log: &mut Generator) {
    const KEYS: usize = 800;
    for index in 0..KEYS {
        let sample = Sample::new((&format!("/etcd/many/={index}"), ""), 1);
        log.register(SessionId::NONE, &sample, false);
    }

    let all = KeyQuery::new(KeyRange::prefix(b"many/"));
    let count = KeyRequest::Range(KeyQuery { wanted: KeyProjection::Count, ..all });
    let mut then = vec![count; KEYS_PER_TXN_MAX / KEYS];
    then.push(KeyRequest::Delete { range: KeyRange::prefix(b"many/0"), wants_former: false });
    log.administer(Op::Keys(KeyTxn { conditions: Vec::new(), then, otherwise: Vec::new() }));
}

fn revived_key(log: &mut Generator) {
    let sample = Sample::new(("/etcd/shop/=75#", "10.0.0.#:80"), 1);
    let lease = register_dead(log, &sample);
    log.register(lease, &sample, false);
}

fn protected_key_folder(log: &mut Generator) {
    let lease = register_in_new_session(log, &Sample::new(("/etcd/secret/=key", ""), 1));
    let acl = parse_acl("digest:u:h:cdrwa").unwrap();
    log.administer(Op::SetAcl { path: path("/etcd/secret"), acl, aversion: None });

    log.close(lease);
    log.administer(Op::Reap { paths: vec![path("/etcd/secret")] });
}

/// Imports an overridden instance again, with other formatting and with the override's own value.
fn overridden_imports(log: &mut Generator) {
    log.put(&Sample::policy(("overrides/web", r#""pattern":"/services/**","weight":5"#), 1));
    for setting in SETTINGS {
        log.put(&Sample::new(*setting, 1));
    }

    for data in [
        r#"{"host":"10.0.0.1","port":80,"weight":7}"#,
        r#"{ "weight": 7, "port": 80, "host": "10.0.0.1" }"#,
        r#"{"host":"10.0.0.1","port":80,"weight":5}"#,
    ] {
        let path = path("/services/web/providers/i@far");
        log.import(ImportChange::Put { path, data: Some(Data::new(data.as_bytes())) });
    }
}

/// Withdraws a list in which one instance has an exemption record.
fn evacuation(log: &mut Generator) {
    for setting in SETTINGS {
        log.put(&Sample::new(*setting, 1));
    }

    let list = path("/services/web/providers");
    log.import(ImportChange::Withdraw { list: list.clone() });
    register_in_new_session(log, &Sample::new(("/services/web/providers/i#", NATIVE), 1));
    log.import(ImportChange::Reinstate { list });
    log.act_as_leader();
}

fn restored_consul_session(log: &mut Generator) {
    let Some(Reply::Session { session: lease, .. }) = log.open_consul_session("restored", None)
    else {
        panic!("the session is new");
    };

    let session = "restored".to_owned();
    let value = Data::new(b"holder");
    for verb in [
        ConsulVerb::Lock { value: value.clone(), flags: 0, session: session.clone() },
        ConsulVerb::CheckSession { session: session.clone() },
        ConsulVerb::Unlock { value, flags: 0, session },
    ] {
        log.administer(Op::ConsulKeys(vec![ConsulOperation { key: "leader".to_owned(), verb }]));
        log.attach(lease, 0);
    }
}

/// Expires providers in strict mode, first without policies and then with them.
fn strict_mode(log: &mut Generator) {
    // The cluster has a mode already, so this must change nothing.
    let level = Requirement::for_level(Feature::Modes.level()).unwrap();
    log.administer(Op::Initialize { level, mode: ClusterMode::Strict });

    log.administer(Op::SetMode { mode: ClusterMode::Strict });
    mass_expiry(log);
    every_sample(log);
}

/// Stops the probes of a dead instance, first by a policy and then by the mode.
fn revived_instances(log: &mut Generator) {
    register_dead(log, &Sample::new(("/services/web/providers/i#", NATIVE), 1));
    log.put(&Sample::policy(("liveness/off", r#""pattern":"/**","mode":"off""#), 1));
    log.delete("/roost/policies/liveness");

    register_dead(log, &Sample::new(("/services/web/providers/i#", NATIVE), 2));
    log.administer(Op::SetMode { mode: ClusterMode::Strict });
}

/// Breaks each kind of tie while its session holds a lock.
fn tied_sessions(log: &mut Generator) {
    let is_checked = |(at, _): &&(&str, &str)| at.ends_with("/web@h#");
    let instance = Sample::new(*ZNODES.iter().find(is_checked).unwrap(), 1);

    for (round, node) in CONSUL_NODES.iter().enumerate() {
        log.put(&Sample::new(CONSUL_NODES[0], 1));
        let provider = register_in_new_session(log, &instance);

        for (index, tie) in TIES.iter().enumerate() {
            let session = format!("tied-{round}-{index}");
            log.open_consul_session(&session, Some(*tie)).expect("the tie is intact");

            let key = format!("tied/{session}");
            let verb = ConsulVerb::Lock { value: Data::new(b"holder"), flags: 0, session };
            log.administer(Op::ConsulKeys(vec![ConsulOperation { key, verb }]));
        }

        log.put(&Sample::new(*node, 1));
        log.expire(provider, Silence::Answers);
        log.delete("/consul/nodes");
    }

    let key = "tied/".to_owned();
    log.administer(Op::ConsulKeys(vec![ConsulOperation { key, verb: ConsulVerb::DeleteTree }]));
}

/// Takes a copy, a failover instance and an imported etcd key through every state of health.
fn imported_health(log: &mut Generator) {
    for template in [
        ("/ns/@far/services/mail/providers/i#", NATIVE),
        ("/services/web/providers/i#@far", NATIVE),
        ("/etcd/shop/=75#", "10.0.0.#:80"),
    ] {
        let Sample { path, data } = Sample::new(template, 1);
        log.import(ImportChange::Put { path: path.clone(), data: Some(data) });

        for is_stale in [true, false] {
            log.import(ImportChange::SetStale { path: path.clone(), is_stale });
            for health in HEALTH_REPORTS {
                log.import(ImportChange::SetHealth { path: path.clone(), health });
            }
        }
        log.import(ImportChange::Remove { path });
    }
}

/// Returns one instance of a withdrawn list to service, and takes it out again.
fn exempt_instance(log: &mut Generator) {
    let samples = [1, 2].map(|digit| Sample::new(("/services/web/providers/i#", NATIVE), digit));
    for sample in &samples {
        register_in_new_session(log, sample);
    }

    let list = path("/services/web/providers");
    log.import(ImportChange::Withdraw { list: list.clone() });
    for is_exempt in [true, false, true] {
        log.import(ImportChange::SetExempt { path: samples[0].path.clone(), is_exempt });
        log.act_as_leader();
    }
    log.import(ImportChange::Reinstate { list });
    log.act_as_leader();
}

/// Registers local instances beside imported ones, until the quota of their service is exhausted.
fn imports_under_quota(log: &mut Generator) {
    for setting in SETTINGS.iter().filter(|(at, _)| at.starts_with("/zookeeper/quota/")) {
        log.put(&Sample::new(*setting, 1));
    }

    for index in 0..12 {
        let at = format!("/services/web/providers/i{index}");
        let Sample { path, data } = Sample::new((&format!("{at}@far"), NATIVE), 1);
        log.import(ImportChange::Put { path, data: Some(data) });
        register_in_new_session(log, &Sample::new((&at, NATIVE), 1));
    }
}

/// Registers a drained instance again in a new session, from the same run and then from another.
fn drained_run(log: &mut Generator) {
    let [first, second] = ["first", "second"].map(|run| {
        let data = format!(r#"{{"host":"10.0.0.#","port":80,"roost_run_id":"{run}"}}"#);
        Sample::new(("/services/web/providers/i#", &data), 1)
    });

    let mut session = register_in_new_session(log, &first);
    log.drain(&first.path);
    for sample in [&first, &second] {
        log.close(session);
        session = register_in_new_session(log, sample);
    }
}

/// Overrides the weight of all instances that match `pattern`.
fn override_weight(log: &mut Generator, pattern: &str, weight: u8) {
    let fields = format!(r#""pattern":"{pattern}","weight":#"#);
    log.put(&Sample::policy(("overrides/weight", &fields), weight));
    log.act_as_leader();
}

fn remove_overrides(log: &mut Generator) {
    log.delete("/roost/policies/overrides");
    log.act_as_leader();
}

/// Hides each kind of textbook provider and shows it again. While it is hidden, it changes the
/// format of its data, and registers in a new session.
fn steered_textbook_providers(log: &mut Generator) {
    for template in ZNODES.iter().filter(|(at, _)| at.starts_with("/service/")) {
        let sample = Sample::new(*template, 1);
        let session = register_in_new_session(log, &sample);
        for weight in [5, 0] {
            override_weight(log, "/service/**", weight);
        }

        for data in [NATIVE, "10.0.0.#:80", ""] {
            let Sample { path, data } = Sample::new((template.0, data), 1);
            log.submit(session, Op::SetData { path, data: Some(data), version: None });
        }
        log.close(session);

        let successor = register_in_new_session(log, &sample);
        remove_overrides(log);
        log.drain(&sample.path);
        log.close(successor);
    }
}

/// Lets the leader write the rules that give a Dubbo provider a weight and stop its traffic.
fn overridden_dubbo_provider(log: &mut Generator) {
    let provider = ZNODES.iter().find(|(at, _)| at.starts_with("/dubbo/Api/providers/")).unwrap();
    register_in_new_session(log, &Sample::new(*provider, 1));

    for weight in [5, 0] {
        override_weight(log, "/dubbo/**", weight);
    }
    remove_overrides(log);
}

/// Removes the last imported znode of a folder, while the site is linked and after an unlink.
fn emptied_copies(log: &mut Generator) {
    let secret = Sample::new(("/roost/access/sites/far", "{}"), 1);

    for template in [
        ("/ns/@far/services/last/providers/i#", NATIVE),
        ("/ns/@far/services/last/consumers/c#", ""),
        ("/ns/@far/etcd/last/=75#", "10.0.0.#:80"),
    ] {
        let Sample { path, data } = Sample::new(template, 1);
        for is_linked in [true, false] {
            log.import(ImportChange::Put { path: path.clone(), data: Some(data.clone()) });
            if !is_linked {
                log.delete(secret.path.as_str());
            }

            log.import(ImportChange::Remove { path: path.clone() });
            log.import(ImportChange::Remove { path: path.parent().unwrap() });
        }
        log.put(&secret);
    }
}

/// Puts an etcd key in place of a failover instance that has a health record.
fn replaced_failover_key(log: &mut Generator) {
    let sample = Sample::new(("/etcd/shop/=75#", "10.0.0.#:80"), 1);

    for is_conditional in [false, true] {
        let path = sample.path.clone();
        log.import(ImportChange::Put { path: path.clone(), data: Some(Data::new(b"10.0.1.1:80")) });
        log.import(ImportChange::SetHealth { path, health: ReportedHealth::Suspect });

        let lease = log.open_for(&sample);
        log.register(lease, &sample, is_conditional);
        log.close(lease);
    }
}

/// Writes an override's own value to persistent instances, and then registers them at a blocked
/// address. Only the copy of a pod keeps the value, and only that copy is refused.
fn pod_copies(log: &mut Generator) {
    for data in [POD_COPY, NATIVE] {
        let at = "/services/web/providers/pod#-80";
        log.register(SessionId::NONE, &Sample::new((at, data), 1), false);
        override_weight(log, "/services/**", 5);

        let changed = data.replace(r#""weight":100"#, r#""weight":5,"group":"a""#);
        log.put(&Sample::new((at, &changed), 1));
        remove_overrides(log);

        log.put(&Sample::new(("/roost/tombstones/ip=10.0.0.2@%2F**", ""), 1));
        log.register(SessionId::NONE, &Sample::new((at, data), 2), false);
        log.delete("/services/web/providers");
    }
}

fn set_data(sample: &Sample) -> Op {
    Op::SetData { path: sample.path.clone(), data: Some(sample.data.clone()), version: None }
}

/// Makes a write depend on a state of a znode that is then changed, deleted and recreated.
fn exact_conditions(log: &mut Generator) {
    let sample = Sample::new(("/exact", "#"), 1);
    log.put(&sample);
    let check = Op::CheckUnmodified { path: sample.path.clone(), mzxid: log.tree.zxid() };
    let write = Op::Multi(vec![check, set_data(&sample)]);

    assert!(log.submit(SessionId::NONE, write.clone()).is_some());
    log.submit(SessionId::NONE, write.clone());
    log.delete("/exact");
    log.submit(SessionId::NONE, write.clone());
    log.put(&sample);
    log.submit(SessionId::NONE, write);
}

/// Blocks an address. Each kind of znode then tries to move there, and to be created there without
/// a session.
fn blocked_addresses(log: &mut Generator) {
    let scope = "/**".parse().unwrap();
    let tombstone = Tombstone::Address { host: "10.0.0.2".to_owned(), port: None, scope };
    let tombstone = Sample { path: tombstone.path().unwrap(), data: Data::new(b"{}") };
    log.put(&tombstone);

    for template in ZNODES.iter() {
        let [allowed, blocked] = [1, 2].map(|digit| Sample::new(*template, digit));
        let session = register_in_new_session(log, &allowed);
        log.submit(session, set_data(&Sample { data: blocked.data.clone(), ..allowed }));
        log.register(SessionId::NONE, &blocked, false);
        log.close(session);
    }
    log.delete(tombstone.path.as_str());
}

/// Lets each kind of textbook provider remove its address while a drain or an override hides it.
fn providers_without_address(log: &mut Generator) {
    for template in ZNODES.iter().filter(|(at, _)| at.starts_with("/service/")) {
        for (digit, is_drained) in [(1, false), (2, true)] {
            let sample = Sample::new(*template, digit);
            let session = register_in_new_session(log, &sample);
            if is_drained {
                log.drain(&sample.path);
            } else {
                override_weight(log, "/service/**", 0);
            }

            log.submit(session, set_data(&Sample { data: Data::new(b"stopping"), ..sample }));
            log.act_as_leader();
            remove_overrides(log);
            log.close(session);
        }
    }
}

/// Exceeds the former limit on data, which still applies to the znodes that roost parses.
fn large_znodes(log: &mut Generator) {
    for at in ["/large", "/services/web/providers/large", "/roost/large"] {
        log.put(&Sample { path: path(at), data: Data::new(&vec![b'x'; DATA_BYTES_MAX + 1]) });
        log.delete(at);
    }
}

/// Raises the zxid and a version, and then tries lower and invalid values.
fn migrated_tokens(log: &mut Generator) {
    for to in [1 << 32, 7, RAISED_ZXID_MAX + 1] {
        log.administer(Op::RaiseZxid { to: Zxid(to) });
    }

    let sample = Sample::new(("/migrated", "#"), 1);
    log.put(&sample);
    for to in [500, 7, -1, -5] {
        let raise = Op::RaiseVersion { path: sample.path.clone(), to };
        log.submit(SessionId::NONE, Op::Multi(vec![set_data(&sample), raise.clone()]));
        log.submit(SessionId::NONE, raise);
    }
}

fn long_multi(log: &mut Generator) {
    let check = Op::Check { path: path("/"), version: None };
    assert!(log.submit(SessionId::NONE, Op::Multi(vec![check; MULTI_OPS_MAX + 1])).is_some());
}

/// Takes a lock in a container. Only kazoo's locks make the container persistent.
fn kazoo_locks(log: &mut Generator) {
    for (name, stays) in [("1f__lock__", true), ("1f__rlock__", true), ("_c_1f-lock-", false)] {
        let lock = Sample::new((&format!("/job/{name}"), ""), 1);
        let session = log.open_for(&lock);
        log.submit(session, log.tree.create_op(&path("/job"), None, CreateMode::Container));
        log.submit(session, log.tree.create_op(&lock.path, None, CreateMode::EphemeralSequential));

        log.close(session);
        log.act_as_leader();
        assert_eq!(log.tree.get("/job").is_some(), stays, "{name}");
        log.delete("/job");
    }
}

/// Registers in strict mode, in a directory that roost creates and in one that a client has
/// created.
fn strict_curator_view(log: &mut Generator) {
    log.administer(Op::SetMode { mode: ClusterMode::Strict });
    log.put(&Sample::new(("/services/manual/providers", ""), 1));

    for at in ["/services/generated/providers/i#", "/services/manual/providers/i#"] {
        let sample = Sample::new((at, NATIVE), 1);
        let session = register_in_new_session(log, &sample);
        log.drain(&sample.path);
        log.close(session);
    }
}

/// Overrides and protects each kind of znode with policies that name services.
fn policies_by_name(log: &mut Generator) {
    // Strict mode has no default policies that would protect the same instances.
    log.administer(Op::SetMode { mode: ClusterMode::Strict });
    let register = |template: &_| register_in_new_session(log, &Sample::new(*template, 1));
    let sessions: Vec<SessionId> = ZNODES.iter().map(register).collect();

    for (weight, pattern) in (0..).zip(["service:web", "service/dev:*", "service/*:*"]) {
        override_weight(log, pattern, weight);
    }
    remove_overrides(log);

    log.put(&Sample::policy(("removal/web", r#""pattern":"service:web","min_keep":#"#), 2));
    for session in sessions {
        log.expire(session, Silence::Silent);
    }
}

/// Blocks one address in a service by its name, and another in a folder and the service's other
/// layouts. Each kind of znode then tries to register at both.
fn blocks_by_name(log: &mut Generator) {
    let extension = r#"{"other_layouts":{"service":"service:web","except":["/services/web/*"]}}"#;
    for (digit, scope, data) in [(1, "service:web", "{}"), (2, "/dubbo/web/**", extension)] {
        let host = format!("10.0.0.{digit}");
        let tombstone = Tombstone::Address { host, port: None, scope: scope.parse().unwrap() };
        let tombstone =
            Sample { path: tombstone.path().unwrap(), data: Data::new(data.as_bytes()) };
        log.put(&tombstone);

        for template in ZNODES {
            let sample = Sample::new(*template, digit);
            let session = register_in_new_session(log, &sample);
            if sample.path.as_str().starts_with("/service/web/provider/10.") {
                assert!(log.tree.get(sample.path.as_str()).is_none(), "{template:?}");
            }
            log.close(session);
        }
        log.delete(tombstone.path.as_str());
    }
}

/// Writes etcd keys with a grant that names a service, and so covers only its registrations.
fn keys_by_name(log: &mut Generator) {
    const ENDPOINT: &str = r#"{"Op":0,"Addr":"10.0.0.1:80"}"#;

    let grant = r#"{"may":"write","pattern":"service:web","to":["group:web"]}"#;
    let records = [
        ("/etcd/web/=password", "secret"),
        ("/roost/access/users/ann", r#"{"groups":["web"]}"#),
        ("/roost/access/grants/web", grant),
        ("/roost/access/logins", r#"{"required":true}"#),
    ];
    for record in records {
        log.put(&Sample::new(record, 1));
    }

    for (key, value, is_allowed) in
        [("web/password", ENDPOINT, false), ("web/a", ENDPOINT, true), ("web/a", "setting", false)]
    {
        let [key, value] = [key, value].map(|text| Data::new(text.as_bytes()));
        let lease = Some(SessionId::NONE);
        let put = KeyRequest::Put { key, value: Some(value), lease, wants_former: false };
        assert_eq!(log.submit_as("ann", Op::Keys(KeyTxn::from_request(put))).is_some(), is_allowed);
    }

    for (at, _) in records {
        log.delete(at);
    }
}

/// Writes under a lock while it is held, after its release, and while a successor holds it.
fn fenced_writes(log: &mut Generator) {
    let target = Sample::new(("/fenced", "#"), 1);
    log.put(&target);
    let persistent = Guard::Fence { znode: "/fenced", czxid: log.tree.zxid() };
    assert!(!log.submit_guarded(persistent, None, set_data(&target)));

    let lock = Sample::new(("/fenced/a lock", ""), 1);
    let holder = register_in_new_session(log, &lock);
    let fence = Guard::Fence { znode: lock.path.as_str(), czxid: log.tree.zxid() };
    assert!(log.submit_guarded(fence, Some("held"), set_data(&target)));

    // A retry still gets the result of its original.
    log.close(holder);
    assert!(log.submit_guarded(fence, Some("held"), set_data(&target)));
    assert!(!log.submit_guarded(fence, Some("lost"), set_data(&target)));

    register_in_new_session(log, &lock);
    assert!(!log.submit_guarded(fence, None, set_data(&target)));
}

/// Submits each op that has a version, planned before and after its znode was recreated.
fn planned_writes(log: &mut Generator) {
    let sample = Sample::new(("/planned", "#"), 1);
    let acl = parse_acl("world:anyone:cdrwa").unwrap();

    for op in [
        Op::Delete { path: sample.path.clone(), version: Some(0) },
        Op::SetData { path: sample.path.clone(), data: None, version: Some(0) },
        Op::SetAcl { path: sample.path.clone(), acl, aversion: Some(0) },
        Op::Multi(vec![Op::Check { path: sample.path.clone(), version: Some(0) }]),
    ] {
        log.put(&sample);
        let before = Guard::PlannedAt(log.tree.zxid());
        log.delete("/planned");
        log.put(&sample);
        let after = Guard::PlannedAt(log.tree.zxid());

        assert!(!log.submit_guarded(before, None, op.clone()), "{op:?}");
        assert!(log.submit_guarded(after, None, op));
    }
}

/// Sends a late write of a request, which fails only once the request has stored its response.
fn stored_responses(log: &mut Generator) {
    const REQUEST: u64 = 7;
    let sent_after = Guard::SentAfter(log.tree.zxid());
    let failing = Op::Delete { path: path("/missing"), version: None };

    for (key, op, succeeds) in [("failed", failing, false), ("answered", Op::NOOP, true)] {
        let with_response = format!("{key}{}", response_suffix(REQUEST, "done"));
        assert_eq!(log.submit_guarded(sent_after, Some(&with_response), op), succeeds);

        assert_eq!(log.submit_guarded(sent_after, Some(key), Op::NOOP), succeeds);
        assert_eq!(log.submit_guarded(Guard::Unanswered(REQUEST), None, Op::NOOP), !succeeds);
    }
}

/// Takes plain Curator instances through each combination of a status and a weight. While they are
/// hidden, they rewrite their data and register in a new session.
fn steered_curator_instances(log: &mut Generator) {
    let disabled = CURATOR.replace('}', r#","enabled":false}"#);
    let dubbo_go = CURATOR.replace('}', r#","payload":{"metadata":{"dubbo.endpoints":"[]"}}}"#);

    for template in [
        ("/services/app/i#", CURATOR),
        ("/discovery/app/i#", CURATOR),
        ("/services/app/i#", disabled.as_str()),
        ("/services/app/i#", dubbo_go.as_str()),
    ] {
        let sample = Sample::new(template, 1);
        let session = register_in_new_session(log, &sample);
        for status in ["up", "out_of_service"] {
            let fields = format!(r#""pattern":"/*/app/*","status":"{status}""#);
            log.put(&Sample::policy(("overrides/status", &fields), 1));
            for weight in [0, 5] {
                override_weight(log, "/*/app/*", weight);
            }
        }

        log.submit(session, set_data(&sample));
        log.close(session);

        let successor = register_in_new_session(log, &sample);
        remove_overrides(log);
        log.drain(&sample.path);
        log.close(successor);
    }
}

/// Drains each kind of znode, which its own session then deletes and creates again.
fn recreated_drained_znodes(log: &mut Generator) {
    for template in ZNODES {
        let sample = Sample::new(*template, 4);
        let session = register_in_new_session(log, &sample);
        log.drain(&sample.path);

        log.submit(session, Op::Delete { path: sample.path.clone(), version: None });
        log.register(session, &sample, false);
        log.act_as_leader();
        log.close(session);
    }
}

/// Like [`recreated_drained_znodes`], in ZooKeeper sessions that do and do not reconnect first. The
/// drain records name the first connection, which levels before 12 must ignore.
fn drains_of_connected_sessions(log: &mut Generator) {
    let client = DrainedClient {
        connection: Owner { node: 1, generation: 1 },
        removed: None,
        has_deregistered: false,
    };

    for (template, node) in ZNODES.iter().flat_map(|template| [(template, 1), (template, 2)]) {
        let sample = Sample::new(*template, 5);
        let session = register_in_new_session(log, &sample);
        log.attach(session, 1);

        let drain = Drain {
            czxid: log.tree.get(sample.path.as_str()).unwrap().stat().czxid.0,
            session: session.to_string(),
            set_by: "test".to_owned(),
            reason: "test".to_owned(),
            expires_at_ms: 0,
            is_overdue: false,
        };
        let record = Drain::record_path(&sample.path).unwrap();
        let data = Data::new(&client.add_to(&drain.to_data()));
        log.administer(Op::Multi(log.tree.replace_ops(&record, data, CreateMode::Ttl(20_000))));

        log.attach(session, node);
        log.submit(session, Op::Delete { path: sample.path.clone(), version: None });
        log.register(session, &sample, false);
        log.act_as_leader();
        log.close(session);
    }
}

/// Lets an etcd candidate return to its key, and then sends the cleanups of both of its calls.
fn claimed_keys(log: &mut Generator) {
    let sample = Sample::new(("/etcd/claimed/=#a", ""), 1);
    let key = sample.path.key().unwrap();
    let range = KeyRange::single(key.clone());
    let claim = |log: &mut Generator, lease| {
        let value = Some(sample.data.clone());
        let put = KeyRequest::Put { key: key.clone(), value, lease, wants_former: false };
        let mut txn = KeyTxn::from_request(put);
        let than = CompareTarget::Created(0);
        txn.conditions.push(KeyCondition { range: range.clone(), relation: Relation::Equal, than });
        log.submit(SessionId::NONE, Op::Keys(txn));
        log.tree.zxid()
    };

    let leases = [log.open_for(&sample), log.open_for(&sample)];
    let created = claim(log, Some(leases[0]));
    let returned = claim(log, Some(leases[0]));
    // A call with another lease does not claim the key.
    claim(log, Some(leases[1]));

    for (since, succeeds) in [(created, false), (returned, true)] {
        let unclaimed = Guard::Unclaimed { znode: sample.path.as_str(), since };
        let delete = Op::Delete { path: sample.path.clone(), version: None };
        assert_eq!(log.submit_guarded(unclaimed, None, delete), succeeds);
    }
}

/// Removes a drained znode and registers it again in the same ZooKeeper session, with each of the
/// circumstances that decide whether the drain ends.
fn restarts_in_sessions(log: &mut Generator) {
    let client = DrainedClient {
        connection: Owner { node: 1, generation: 1 },
        removed: None,
        has_deregistered: false,
    };
    let curator = |started| {
        let data = CURATOR.replace('}', &format!(r#","registrationTimeUTC":{started}}}"#));
        Sample::new(("/services/app/i#", &data), 1)
    };
    let native = |digit| Sample::new(("/services/web/providers/i", NATIVE), digit);

    for (first, restarted) in [(curator(1), curator(2)), (native(1), native(2))] {
        for case in 0..32 {
            let [reconnects, restarts, deregisters, is_overdue, is_lasting] =
                [1, 2, 4, 8, 16].map(|bit| case & bit != 0);
            let session = register_in_new_session(log, &first);
            log.attach(session, 1);

            let drain = Drain {
                czxid: log.tree.get(first.path.as_str()).unwrap().stat().czxid.0,
                session: session.to_string(),
                set_by: "test".to_owned(),
                reason: "test".to_owned(),
                expires_at_ms: 0,
                is_overdue,
            };
            let record = Drain::record_path(&first.path).unwrap();
            let data = if is_lasting { drain.to_lasting_data() } else { drain.to_data() };
            let data = Data::new(&client.add_to(&data));
            log.administer(Op::Multi(log.tree.replace_ops(&record, data, CreateMode::Ttl(20_000))));

            if reconnects {
                log.attach(session, 2);
            }
            let deleter = if deregisters { session } else { SessionId::NONE };
            log.submit(deleter, Op::Delete { path: first.path.clone(), version: None });
            log.register(session, if restarts { &restarted } else { &first }, false);

            if deregisters && !is_overdue {
                let is_drained = log.tree.get(record.as_str()).is_some();
                let has_start_time = first.path.as_str().starts_with("/services/app/");
                let is_recognized =
                    reconnects || has_start_time && log.tree.has(Feature::RepeatedRegistrations);
                assert_eq!(is_drained, is_recognized && !restarts, "{}: {case}", first.path);
            }
            log.act_as_leader();
            log.close(session);
        }
    }
}

/// Gives an invalid provider valid data, in both modes. Its directories are created by roost or by
/// a client.
fn repaired_providers(log: &mut Generator) {
    for mode in [ClusterMode::Protective, ClusterMode::Strict] {
        log.administer(Op::SetMode { mode });
        log.put(&Sample::new(("/services/manual/providers", ""), 1));

        for at in ["/services/generated/providers/i#", "/services/manual/providers/i#"] {
            let session = register_in_new_session(log, &Sample::new((at, "{}"), 1));
            let (service, _) = at.split_once("/providers").unwrap();
            let pzxid = |log: &Generator| log.tree.get(service).unwrap().stat().pzxid;
            let before = pzxid(log);

            for data in [NATIVE, NATIVE, "{}", NATIVE] {
                log.put(&Sample::new((at, data), 1));
            }
            assert!(mode.is_strict() || pzxid(log) > before, "{at}");
            log.close(session);
        }
    }
}
