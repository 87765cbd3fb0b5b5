//! Tests SDK providers and consumers against real nodes, including node crashes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use roost::client::model::{ChangeKind, Create, Deregistration, Mode, Registration, WatchEvent};
use roost::client::{Client, WatchFilter, WatchKind};
use roost::sdk::{
    Discovery, DiskCache, Instance, LookupError, PoolOptions, Registrar, RegistrarOptions,
    RegistrationState, Registry, ServicePool, ServiceProvider, SessionStore, ShutdownOptions,
    Subscription, SubscriptionOptions, sign,
};
use roost_net::testing::PollDeadline;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{Cluster, EXPIRING_SESSION_MS, Process, create_log, eventually};

const TIMEOUT: Duration = Duration::from_secs(60);

fn registry(name: &str, cluster: &Cluster) -> Registry {
    Registry::new(name, &cluster.endpoints_from(0)).unwrap()
}

fn service(name: &str, port: u16) -> ServiceProvider {
    let registration =
        Registration { host: "127.0.0.1".to_owned(), port, ..Registration::default() };
    ServiceProvider { name: name.to_owned(), registration }
}

fn short_ttl() -> RegistrarOptions {
    let ttl = Duration::from_millis(EXPIRING_SESSION_MS);
    RegistrarOptions { ttl, ..RegistrarOptions::default() }
}

fn ids(subscription: &Subscription, service: &str) -> Vec<String> {
    let found = subscription.providers(service);
    found.map_or_else(
        |_| Vec::new(),
        |found| found.instances.iter().map(|instance| instance.id.clone()).collect(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provider_recovers_from_an_outage_longer_than_its_ttl_without_duplicates() {
    let mut cluster = Cluster::start(1).await;
    let registrar =
        Registrar::start(&[registry("a", &cluster)], vec![service("web", 9001)], &short_ttl());
    registrar.registered(TIMEOUT).await.unwrap();
    let before = cluster.client_from(0).service("web").await.unwrap().providers;

    cluster.nodes[0].kill9();
    // The registration is reported as lost after a whole TTL without a renewal.
    let mut states = registrar.states();
    let lost = states.wait_for(|all| matches!(all[0].1, RegistrationState::Lost(_)));
    tokio::time::timeout(TIMEOUT, lost).await.unwrap().unwrap();

    cluster.nodes[0].spawn();
    cluster.nodes[0].wait_until_ready().await;
    registrar.registered(TIMEOUT).await.unwrap();
    let client = cluster.client_from(0);
    let after = client.service("web").await.unwrap().providers;
    assert_eq!((after.len(), &after[0].id), (1, &before[0].id));

    // Withdrawing still works, and closes the session, after someone else has removed the
    // registration.
    let session = after[0].session.clone().unwrap();
    let force = client.deregister("web", &after[0].id, true).await;
    assert!(force.is_ok());
    let left = registrar.withdraw().await;
    assert!(left[0].error.is_none(), "{left:?}");
    assert!(client.session(&session).await.is_err(), "the session no longer exists");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_provider_notices_and_registers_again_afterwards() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let registrar =
        Registrar::start(&[registry("a", &cluster)], vec![service("web", 9001)], &short_ttl());
    registrar.registered(TIMEOUT).await.unwrap();

    let ip = Some("127.0.0.1:9001".to_owned());
    let request = Deregistration { ip, block_ms: Some(600_000), ..Deregistration::default() };
    let response = client.deregister_all(&request).await.unwrap();
    assert_eq!((response.removed.len(), response.tombstones.len()), (1, 1));

    let mut states = registrar.states();
    let lost = states.wait_for(|all| matches!(&all[0].1, RegistrationState::Lost(_)));
    tokio::time::timeout(TIMEOUT, lost).await.unwrap().unwrap();

    client.delete(&response.tombstones[0], None).await.unwrap();
    let back = states.wait_for(|all| matches!(&all[0].1, RegistrationState::Registered { .. }));
    tokio::time::timeout(TIMEOUT, back).await.unwrap().unwrap();
    assert_eq!(client.service("web").await.unwrap().providers.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provider_that_restarts_after_a_crash_replaces_its_registration_without_a_gap() {
    let cluster = Cluster::start(1).await;
    // The TTL is far longer than this test, so nothing expires.
    let run = || {
        let sessions = SessionStore::open(&cluster.dir.path().join("sessions")).unwrap();
        let options =
            RegistrarOptions { ttl: TIMEOUT * 5, sessions, ..RegistrarOptions::default() };
        let services = vec![service("web", 9001), service("api", 9002)];
        Registrar::start(&[registry("a", &cluster)], services, &options)
    };

    let client = cluster.client_from(0);
    let path = "/services/web/providers".to_owned();
    let filter = WatchFilter { kind: WatchKind::ChildrenData, path };

    let first = run();
    first.registered(TIMEOUT).await.unwrap();
    let before = client.service("web").await.unwrap().providers;
    let mut watch = client.watch(&[filter], None);
    assert!(matches!(watch.next().await, Ok(WatchEvent::Snapshot(_))));
    drop(first);

    let second = run();
    second.registered(TIMEOUT).await.unwrap();
    let after = client.service("web").await.unwrap();
    assert_eq!((after.providers.len(), &after.providers[0].id), (1, &before[0].id));
    assert!(after.providers[0].session != before[0].session);
    assert!(after.providers[0].czxid > before[0].czxid, "it is a different process");

    let deadline = PollDeadline::start();
    loop {
        deadline.check();
        match watch.next().await.unwrap() {
            WatchEvent::Change(change) => {
                let kinds: Vec<ChangeKind> = change.changes.iter().map(|item| item.kind).collect();
                assert_eq!(kinds, [ChangeKind::Deleted, ChangeKind::Created], "at once");
                break;
            }
            event => assert!(matches!(event, WatchEvent::Progress { .. }), "{event:?}"),
        }
    }

    // The other provider was replaced in the same way, so the crashed run's session has no znodes
    // left.
    let session = client.session(&before[0].session.clone().unwrap()).await.unwrap();
    assert!(session.ephemerals.is_empty(), "{session:?}");

    second.withdraw().await;
    assert!(client.service("web").await.unwrap().providers.is_empty());
}

/// Set in the child process that acts as the provider in the test below.
const PROVIDER_OF: &str = "ROOST_TEST_PROVIDER_OF";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_provider_that_nobody_registers_ends_and_says_why() {
    if let Ok(seed) = std::env::var(PROVIDER_OF) {
        let registry = Registry::new("a", &[seed]).unwrap();
        let exit_if_cannot_register = Some(Duration::from_millis(300));
        let options = RegistrarOptions { exit_if_cannot_register, ..RegistrarOptions::default() };
        let registrar = Registrar::start(&[registry], vec![service("web", 9001)], &options);
        registrar.registered(TIMEOUT).await.unwrap();
        println!("it was registered");
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let name = "sdk::a_new_provider_that_nobody_registers_ends_and_says_why";
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    // Nothing listens on port 1 of this loopback address.
    command.args(["--exact", name, "--nocapture"]).env(PROVIDER_OF, "127.255.255.254:1");
    let mut provider = Process::spawn(command, &create_log(dir.path(), "provider.log"));

    assert_eq!(provider.wait_for_exit().await.code(), Some(1), "{}", provider.output());
    let expected =
        "roost: exiting because this process could not register within 300 ms: unreachable: ";
    assert!(provider.output().contains(expected), "{}", provider.output());
    assert!(
        !provider.output().contains("test result"),
        "the process exited on its own: {}",
        provider.output()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_of_every_layout_can_be_discovered_and_called() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let dubbo = "dubbo%3A%2F%2F10.0.0.1%3A20880%2FPay%3Fweight%3D7%26side%3Dprovider";
    let spring = |status: &str| {
        format!(
            r#"{{"id":"5c8a","address":"10.0.0.2","port":8080,"payload":{{"@class":"org.springframework.cloud.zookeeper.discovery.ZookeeperInstance",
               "metadata":{{"instance_status":"{status}"}}}}}}"#
        )
    };
    let all = [
        ("Pay", "dubbo", format!("/dubbo/Pay/providers/{dubbo}"), String::new()),
        ("shop", "spring", "/services/shop/5c8a".to_owned(), spring("UP")),
        (
            "k",
            "kratos",
            "/microservices/k/k1".to_owned(),
            r#"{"id":"k1","endpoints":["grpc://10.0.0.3:9000"]}"#.to_owned(),
        ),
        (
            "role/job",
            "serverset",
            "/serverset/role/job/member_0000000001".to_owned(),
            r#"{"serviceEndpoint":{"host":"10.0.0.4","port":1},"status":"ALIVE"}"#.to_owned(),
        ),
        (
            "web",
            "roost",
            "/services/web/providers/w".to_owned(),
            r#"{"host":"10.0.0.5","port":1}"#.to_owned(),
        ),
        // The path contains a group that a client cannot guess. The client finds the instance
        // through the list's checksum.
        (
            "s",
            "motan",
            "/motan/g/s/server/10.0.0.6:8002".to_owned(),
            "motan://10.0.0.6:8002/s?weight=3".to_owned(),
        ),
    ];

    let services: Vec<String> = all.iter().map(|(name, ..)| (*name).to_owned()).collect();
    let options = SubscriptionOptions {
        discovery: Discovery::Eager { wait: TIMEOUT, fail_fast: true },
        compare: Duration::from_millis(500),
        guard: Duration::ZERO,
        ..SubscriptionOptions::default()
    };
    let subscription =
        Subscription::start(&[registry("a", &cluster)], &services, options).await.unwrap();
    for name in &services {
        assert_eq!(subscription.providers(name), Err(LookupError::Empty { service: name.clone() }));
    }

    let create = async |path: &str, data: &str| {
        let path = path.to_owned();
        let data = data.as_bytes().to_vec();
        client.create(&Create { path, data, parents: true, ..Create::default() }).await.unwrap();
    };
    for (_, _, path, data) in &all {
        create(path, data).await;
    }

    for (name, layout, path, _) in &all {
        let instance = eventually("its instance", async || {
            Some(subscription.providers(name).ok()?.instances[0].clone())
        })
        .await;
        assert_eq!((instance.layout.as_str(), &instance.path), (*layout, path));
        let weight = match *layout {
            "dubbo" => 7,
            "motan" => 3,
            _ => 100,
        };
        assert_eq!(instance.weight, weight, "{name}");
    }

    // An entry that is not an instance receives no requests, and does not make the client reload
    // the list repeatedly.
    create("/services/shop/broken", "10.0.0.1:80").await;
    let shop = ServicePool::new(&subscription, "shop", PoolOptions::default());
    assert_eq!(shop.pick().unwrap().addr(), "10.0.0.2:8080");
    client.set("/services/shop/5c8a", spring("OUT_OF_SERVICE").into_bytes(), None).await.unwrap();
    eventually("nobody", async || {
        matches!(shop.pick(), Err(LookupError::NoneWanted { .. })).then_some(())
    })
    .await;

    for (name, _, path, _) in &all {
        client.delete(path, None).await.unwrap();
        eventually("an empty list", async || {
            matches!(subscription.providers(name), Err(LookupError::Empty { .. })).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_starts_from_its_disk_cache_during_an_outage_and_reports_it_as_stale() {
    let mut cluster = Cluster::start(1).await;
    let registrar = Registrar::start(
        &[registry("a", &cluster)],
        vec![service("web", 9001)],
        &RegistrarOptions::default(),
    );
    registrar.registered(TIMEOUT).await.unwrap();

    let dir = cluster.dir.path().join("cache");
    let options = SubscriptionOptions {
        cache_dir: Some(dir.clone()),
        discovery: Discovery::Eager { wait: TIMEOUT, fail_fast: true },
        ..SubscriptionOptions::default()
    };
    let services = ["web".to_owned()];
    let first =
        Subscription::start(&[registry("a", &cluster)], &services, options.clone()).await.unwrap();
    assert!(!first.providers("web").unwrap().is_stale);

    let cache = DiskCache::open(&dir).unwrap();
    eventually("the list is cached on disk", async || cache.load("a", "web")).await;
    drop(first);
    cluster.nodes[0].kill9();

    let second = Subscription::start(&[registry("a", &cluster)], &services, options).await.unwrap();
    assert!(second.providers("web").unwrap().is_stale);
    assert_eq!(ids(&second, "web"), ["127.0.0.1:9001"]);
    let unknown = second.discover("new", Duration::from_millis(100)).await.unwrap_err();
    assert!(matches!(unknown, LookupError::NoKnownProviders { .. }), "{unknown}");

    cluster.nodes[0].spawn();
    cluster.nodes[0].wait_until_ready().await;
    eventually("confirmation from the registry", async || {
        (!second.providers("web").unwrap().is_stale).then_some(())
    })
    .await;
    eventually("a response", async || {
        (second.providers("new") == Err(LookupError::Empty { service: "new".to_owned() }))
            .then_some(())
    })
    .await;
    registrar.withdraw().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_services_load_at_startup_and_dead_providers_block_no_other_calls() {
    let cluster = Cluster::start(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let live = listener.local_addr().unwrap().port();
    let accepting = tokio::spawn(async move {
        loop {
            let _ = listener.accept().await;
        }
    });

    let name = |index: usize| format!("s{index:03}");
    let all: Vec<String> = (0..205).map(name).collect();
    // Nothing listens on port 1, so the first ten providers are dead.
    let services = all
        .iter()
        .enumerate()
        .map(|(index, name)| service(name, if index < 10 { 1 } else { live }));
    let registrar = Registrar::start(
        &[registry("a", &cluster)],
        services.collect(),
        &RegistrarOptions::default(),
    );
    registrar.registered(TIMEOUT).await.unwrap();

    let options = SubscriptionOptions {
        discovery: Discovery::Eager { wait: TIMEOUT, fail_fast: true },
        ..SubscriptionOptions::default()
    };
    let subscription =
        Subscription::start(&[registry("a", &cluster)], &all, options).await.unwrap();

    let mut calls = tokio::task::JoinSet::new();
    for name in &all {
        let pool = ServicePool::new(&subscription, name, PoolOptions::default());
        let name = name.clone();
        calls.spawn(async move {
            let pool = pool.with_attempts(2);
            let called = pool
                .request(|picked| async move { TcpStream::connect(picked.addr()).await.map(drop) });
            (name, called.await.is_ok())
        });
    }

    let failed: BTreeSet<String> = calls
        .join_all()
        .await
        .into_iter()
        .filter(|(_, is_ok)| !is_ok)
        .map(|(name, _)| name)
        .collect();
    assert_eq!(failed, all[..10].iter().cloned().collect());

    registrar.withdraw().await;
    accepting.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provider_that_leaves_disappears_and_the_last_unresponsive_one_stays_in_the_list() {
    let cluster = Cluster::start(1).await;
    let services = ["polite".to_owned(), "rude".to_owned()];
    let options = SubscriptionOptions {
        discovery: Discovery::Eager { wait: TIMEOUT, fail_fast: true },
        ..SubscriptionOptions::default()
    };
    let subscription =
        Subscription::start(&[registry("a", &cluster)], &services, options).await.unwrap();
    assert_eq!(
        subscription.providers("polite"),
        Err(LookupError::Empty { service: "polite".to_owned() })
    );

    let start = |name| {
        Registrar::start(&[registry("a", &cluster)], vec![service(name, 9001)], &short_ttl())
    };
    let polite = start("polite");
    let rude = start("rude");
    for name in &services {
        eventually("the instance is listed", async || {
            (ids(&subscription, name).len() == 1).then_some(())
        })
        .await;
    }

    let options =
        ShutdownOptions { drain: Duration::from_secs(5), grace: Duration::from_millis(200) };
    let leaving = tokio::spawn(polite.shutdown(options));
    eventually("an empty list", async || subscription.providers("polite").err()).await;
    assert!(leaving.await.unwrap()[0].error.is_none());

    drop(rude);
    let client = cluster.client_from(0);
    eventually("its expiry", async || {
        client.service("rude").await.unwrap().providers.is_empty().then_some(())
    })
    .await;
    let kept = eventually("the guard", async || {
        subscription.providers("rude").ok().filter(|providers| providers.is_guarded)
    })
    .await;
    assert_eq!(kept.instances[0].id, "127.0.0.1:9001");

    let back = start("rude");
    eventually("its return", async || {
        subscription.providers("rude").ok().filter(|providers| !providers.is_guarded)
    })
    .await;
    back.withdraw().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_two_registries_a_provider_is_listed_once_and_survives_the_loss_of_either() {
    let mut near = Cluster::start(1).await;
    let far = Cluster::start(1).await;
    let both = [registry("near", &near), registry("far", &far)];
    let registrar =
        Registrar::start(&both, vec![service("web", 9001)], &RegistrarOptions::default());
    registrar.registered(TIMEOUT).await.unwrap();
    let only_far =
        Registrar::start(&both[1..], vec![service("web", 9002)], &RegistrarOptions::default());
    only_far.registered(TIMEOUT).await.unwrap();

    let subscription =
        Subscription::start(&both, &["web".to_owned()], SubscriptionOptions::default())
            .await
            .unwrap();
    eventually("both", async || {
        (ids(&subscription, "web") == ["127.0.0.1:9001", "127.0.0.1:9002"]).then_some(())
    })
    .await;

    near.nodes[0].kill9();
    let mut states = registrar.states();
    let alarm = states.wait_for(|all| all[0].1.is_alarm());
    tokio::time::timeout(TIMEOUT, alarm).await.unwrap().unwrap();
    assert!(matches!(registrar.states().borrow()[1].1, RegistrationState::Registered { .. }));
    let found = subscription.providers("web").unwrap();
    assert!(found.instances.len() == 2 && !found.is_stale, "the other registry confirms it");

    only_far.withdraw().await;
    eventually("the change", async || {
        (ids(&subscription, "web") == ["127.0.0.1:9001"]).then_some(())
    })
    .await;
}

/// The service in the test below.
const PAY: &str = "com.a.Pay";

/// Registers a provider the way Dubbo does, without any roost-specific data. Returns its session
/// token.
async fn register_dubbo(client: &Client, port: u16) -> String {
    let session = client.open_session(600_000).await.unwrap().token;
    let url = format!("dubbo%3A%2F%2F10.0.0.5%3A{port}%2F{PAY}%3Fside%3Dprovider%26zone%3Da");
    let path = format!("/dubbo/{PAY}/providers/{url}");
    let create = Create { path, mode: Mode::Ephemeral, parents: true, ..Create::default() };
    client.with_session(&session).create(&create).await.unwrap();
    session
}

/// A consumer that uses only the SDK.
struct Consumer {
    client: Client,
    subscription: Subscription,
    pool: ServicePool,
}

impl Consumer {
    fn instance_at(&self, port: u16) -> Option<Arc<Instance>> {
        let found = self.subscription.providers(PAY).ok()?;
        found.instances.iter().find(|instance| instance.port == port).cloned()
    }

    /// Sets or replaces the test's override.
    async fn set_override(&self, mut policy: Value) {
        policy["reason"] = json!("a test");
        policy["pattern"] = json!(format!("/dubbo/{PAY}/providers/*"));
        self.client.set_policy("overrides", "o", &policy).await.unwrap();
    }

    /// Waits until the instance at `port` satisfies `predicate`, and asserts that exactly the ports
    /// in `called` receive requests. Then waits until the list's checksum matches the registry's.
    async fn expect_instance(
        &self,
        what: &str,
        port: u16,
        predicate: impl Fn(&Instance) -> bool,
        called: &[u16],
    ) {
        eventually(what, async || self.instance_at(port).filter(|instance| predicate(instance)))
            .await;

        let picks = || (0..20).map(|_| self.pool.pick().map(|picked| picked.instance.port));
        match picks().collect::<Result<BTreeSet<u16>, _>>() {
            Ok(ports) => assert_eq!(ports, called.iter().copied().collect(), "{what}"),
            Err(LookupError::NoneWanted { .. }) => assert!(called.is_empty(), "{what}"),
            Err(other) => panic!("{what}: {other}"),
        }

        eventually("the checksums match", async || {
            let versions = self.client.versions(&[PAY.to_owned()]).await.unwrap().versions;
            let found = self.subscription.providers(PAY).unwrap();
            let sign = sign(found.instances.iter().map(|instance| &**instance));
            (versions[PAY].sign == format!("{sign:016x}")).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dubbo_provider_follows_its_override_and_reverts_when_that_is_removed() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let session = register_dubbo(&client, 1).await;
    register_dubbo(&client, 2).await;

    let options = SubscriptionOptions {
        discovery: Discovery::Eager { wait: TIMEOUT, fail_fast: true },
        ..SubscriptionOptions::default()
    };
    let services = [PAY.to_owned()];
    let subscription =
        Subscription::start(&[registry("a", &cluster)], &services, options).await.unwrap();
    let pool = ServicePool::new(&subscription, PAY, PoolOptions::default());
    let consumer = Consumer { client: client.clone(), subscription, pool };

    let zone = |instance: &Instance| instance.metadata.get("zone").cloned().unwrap_or_default();
    let is_unmodified = |instance: &Instance| {
        (instance.weight, instance.status.as_str(), zone(instance).as_str()) == (100, "up", "a")
    };
    consumer.expect_instance("both", 2, is_unmodified, &[1, 2]).await;
    consumer.expect_instance("both", 1, is_unmodified, &[1, 2]).await;

    consumer.set_override(json!({"instance": "10.0.0.5:1", "weight": 0})).await;
    consumer.expect_instance("no weight", 1, |instance| instance.weight == 0, &[2]).await;

    // The override still applies when the provider registers again: no list ever shows its original
    // weight.
    let before = consumer.instance_at(1).unwrap().incarnation;
    let mut changes = consumer.subscription.changes();
    client.close_session(&session).await.unwrap();
    let session = register_dubbo(&client, 1).await;
    let restarted = async {
        loop {
            changes.changed().await.unwrap();
            let Some(instance) = consumer.instance_at(1) else { continue };
            assert_eq!(instance.weight, 0, "{instance:?}");
            if instance.incarnation != before {
                break;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, restarted).await.expect("the consumer sees the restart");
    consumer
        .expect_instance("no weight after a restart", 1, |instance| instance.weight == 0, &[2])
        .await;

    consumer.set_override(json!({"status": "out_of_service"})).await;
    let is_out =
        |instance: &Instance| (instance.weight, instance.status.as_str()) == (0, "out_of_service");
    eventually("the other one", async || {
        consumer.instance_at(2).filter(|instance| is_out(instance))
    })
    .await;
    consumer.expect_instance("both are out", 1, is_out, &[]).await;

    consumer.set_override(json!({"ip": "10.0.0.5:1", "labels": {"zone": "b"}})).await;
    eventually("the other one", async || {
        consumer.instance_at(2).filter(|instance| is_unmodified(instance))
    })
    .await;
    let is_labelled = |instance: &Instance| zone(instance) == "b" && instance.status == "up";
    consumer.expect_instance("a label", 1, is_labelled, &[1, 2]).await;

    client.remove_policy("overrides", "o", None).await.unwrap();
    consumer.expect_instance("its own word", 1, is_unmodified, &[1, 2]).await;

    let before = consumer.instance_at(1).unwrap().incarnation;
    client.close_session(&session).await.unwrap();
    register_dubbo(&client, 1).await;
    let is_new = |instance: &Instance| instance.incarnation != before && is_unmodified(instance);
    consumer.expect_instance("its own word after a restart", 1, is_new, &[1, 2]).await;
}
