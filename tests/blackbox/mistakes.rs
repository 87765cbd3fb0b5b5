//! Tests common operator mistakes on a secured cluster, and how each is repaired, while clients of
//! every kind are connected. No live provider may disappear, and roost must report the cause of
//! each problem.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use parking_lot::Mutex;
use roost::client::model::{ChangeKind, Registration, WatchEvent};
use roost::client::{Client, WatchFilter, WatchKind};
use roost::sdk::{Registrar, RegistrarOptions, Registry, ServiceProvider};
use serde_json::Value;

use crate::harness::{
    Cluster, CommandOutput, Node, Ports, Process, Shell, UNTIL_PARENT_EXITS, create_log,
    eventually, roost, roost_with,
};
use crate::tls::certificates;
use crate::zookeeper::ZooKeeper;

/// The clients' session timeout, which is longer than any mistake here takes to repair.
const TTL: Duration = Duration::from_secs(20);
/// The heartbeat interval of the unauthenticated client.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const LEGACY: &str = "/services/legacy/providers/zookeeper";

fn zk_port(id: u64, ports: &Ports) -> u16 {
    ports.get(10 + u16::try_from(id).unwrap())
}

/// Installs the certificate and key called `name` from the directory `certs` on a node.
fn install_certificate(node_dir: &Path, certs: &str, name: &str) {
    for kind in ["crt", "key"] {
        let new = node_dir.join(format!("new.{kind}"));
        fs::copy(format!("{certs}/{name}.{kind}"), &new).unwrap();
        fs::rename(new, node_dir.join(format!("node.{kind}"))).unwrap();
    }
}

fn configure_secured(node: &mut Node, ports: &Ports, certs: &str) {
    fs::create_dir_all(&node.dir).unwrap();
    install_certificate(&node.dir, certs, "127.0.0.1");
    let dir = node.dir.display();
    let port = zk_port(node.id, ports);
    node.more = format!(
        "[tls]\ncertificate = \"{dir}/node.crt\"\nkey = \"{dir}/node.key\"\n[zk]\nlisten = \"127.0.0.1:{port}\"\n"
    );
}

/// An operator who runs commands with the environment variables in `env`.
struct Operator {
    endpoints: String,
    env: Vec<(&'static str, String)>,
}

impl Operator {
    async fn run(&self, line: &str) -> CommandOutput {
        let words = shlex::split(line).unwrap();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let env: Vec<(&str, &str)> =
            self.env.iter().map(|(name, value)| (*name, &**value)).collect();
        roost_with(&self.endpoints, &env, &words).await
    }

    async fn ok(&self, line: &str) -> String {
        let result = self.run(line).await;
        assert_eq!(result.code, 0, "{line}: {result:?}");
        result.out
    }

    /// Returns the `roost doctor` finding with the given `code`, if there is one.
    async fn finding(&self, code: &str) -> Option<Value> {
        let result = self.run("--json doctor").await;
        let checkup: Value =
            serde_json::from_str(&result.out).unwrap_or_else(|_| panic!("{result:?}"));
        let findings = checkup["findings"].as_array().expect("a list");
        findings.iter().find(|finding| finding["code"] == code).cloned()
    }

    async fn wait_for_finding(&self, code: &str) -> Value {
        eventually(code, async || self.finding(code).await).await
    }
}

fn assert_mentions(finding: &Value, texts: &[&str]) {
    let json = finding.to_string();
    for text in texts {
        assert!(json.contains(text), "{text:?} is missing: {json}");
    }
}

/// Records the path of every provider that disappears, from a consumer's point of view.
pub(crate) fn watch_losses(client: Client) -> Arc<Mutex<Vec<String>>> {
    let lost = Arc::new(Mutex::new(Vec::new()));
    let recorded = lost.clone();

    tokio::spawn(async move {
        let filter = WatchFilter { kind: WatchKind::Subtree, path: "/services".to_owned() };
        let mut watch = client.watch(&[filter], None);
        loop {
            if let Ok(WatchEvent::Change(change)) = watch.next().await {
                let deleted =
                    change.changes.iter().filter(|znode| znode.kind == ChangeKind::Deleted);
                recorded.lock().extend(deleted.map(|znode| znode.path.clone()));
            }
        }
    });

    lost
}

/// The service and port of each provider that uses one of roost's own clients.
type Expected = Vec<(&'static str, u16)>;

/// Waits until all providers are listed.
async fn wait_for_providers(client: &Client, expected: &Expected) {
    eventually("the instances are listed", async || {
        for (name, port) in expected {
            let service = client.service(name).await.ok()?;
            if !service.providers.iter().any(|provider| provider.port == *port) {
                return None;
            }
        }
        Some(())
    })
    .await;
}

/// Returns the commands that start providers in other languages, with their services and ports.
fn foreign_providers() -> Vec<(&'static str, u16, Command)> {
    let clients = concat!(env!("CARGO_MANIFEST_DIR"), "/clients");
    let ttl_s = TTL.as_secs();

    let mut python = Command::new("python3");
    python.env("PYTHONPATH", format!("{clients}/python/src")).arg("-c").arg(format!(
        "import roost, signal\nroost.register('python', host='10.0.0.3', port=9003, ttl={ttl_s}).start()\nsignal.pause()"
    ));

    let mut javascript = Command::new("node");
    javascript.args(["--input-type=module", "--eval"]).arg(format!(
        "import {{ register }} from {:?}; await register('javascript', {{ host: '10.0.0.4', port: 9004, ttl: {ttl_s}000 }}); \
         setTimeout(() => {{}}, 600000)",
        format!("{clients}/javascript/roost.js")
    ));

    vec![("python", 9003, python), ("javascript", 9004, javascript)]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python and Node.js"]
async fn every_operator_mistake_is_reported_and_loses_no_live_provider() {
    let (_dir, certs) = certificates().await;
    let plain = Shell { endpoints: String::new() };
    plain.ok(&format!("cert node --dir {certs} elsewhere.example")).await;
    let mut cluster =
        Cluster::start_with(1..=3, |node, ports| configure_secured(node, ports, &certs)).await;
    let endpoints = cluster.endpoints();
    let open = Shell { endpoints: endpoints.clone() };
    let [admin_file, apps_file] =
        ["admin", "apps"].map(|name| cluster.dir.path().join(name).display().to_string());

    // Start clients of every kind. The ZooKeeper client has no credentials.
    fs::write(&admin_file, open.ok("access user admin").await).unwrap();
    fs::write(&apps_file, open.ok("access user apps").await).unwrap();
    open.ok("access grant administer '/**' --to user:admin").await;
    open.ok("access grant register '/services/**' --to user:apps").await;

    let registry = Registry::new("a", &cluster.endpoints_from(1)).unwrap();
    let registry = registry.with_login_file(apps_file.as_ref()).unwrap();
    let registration = Registration { host: "10.0.0.1".into(), port: 9001, ..Default::default() };
    let service = ServiceProvider { name: "web".to_owned(), registration };
    let options = RegistrarOptions { ttl: TTL, ..RegistrarOptions::default() };
    let _sdk = Registrar::start(&[registry], vec![service], &options);

    let ttl_ms = TTL.as_millis().to_string();
    let run = ["run", "--auth-file", &apps_file, "--service", "api", "--addr", "10.0.0.2:9002"];
    let run = [&run[..], &["--timeout-ms", &ttl_ms, "--"], &UNTIL_PARENT_EXITS].concat();
    let _run = Process::roost(&run, &endpoints, &create_log(cluster.dir.path(), "run.log"));

    let mut expected: Expected = vec![("web", 9001), ("api", 9002)];
    let mut others = Vec::new();
    for (name, port, mut provider_command) in foreign_providers() {
        provider_command.env("ROOST_ENDPOINTS", &endpoints).env("ROOST_AUTH_FILE", &apps_file);
        others.push(Process::spawn(provider_command, &create_log(cluster.dir.path(), name)));
        expected.push((name, port));
    }

    let servers: Vec<u16> = (1..=3).map(|id| zk_port(id, &cluster.ports)).collect();
    let mut legacy = ZooKeeper::connect(servers, TTL.as_millis() as i32).await;
    open.ok("create -p /services/legacy/providers").await;
    legacy.create(LEGACY, true).await;
    let session = legacy.session().to_string();
    legacy.may_expire = true;
    tokio::spawn(async move {
        // ZooKeeper clients send periodic heartbeats.
        let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);
        loop {
            heartbeats.tick().await;
            legacy.version(LEGACY).await;
        }
    });

    let client = cluster.client_from(0).with_login_file(admin_file.as_ref()).unwrap();
    wait_for_providers(&client, &expected).await;
    let lost = watch_losses(client.clone());

    let as_user =
        |name, value: String| Operator { endpoints: endpoints.clone(), env: vec![(name, value)] };
    let admin = as_user("ROOST_AUTH_FILE", admin_file.clone());
    // An operator who can read a node's data directory, but has no other credentials.
    let owner = as_user("ROOST_DATA_DIR", cluster.nodes[0].data_dir().display().to_string());

    // Mistake: requiring authentication while a provider has no credentials.
    let result = admin.run("--require-force access require").await;
    assert_eq!(result.code, 1, "{result:?}");
    for text in ["127.0.0.1", &session, LEGACY, "--force"] {
        assert!(result.err.contains(text), "{text:?} is missing: {result:?}");
    }
    let grant = admin.ok("access grant register '/services/**' --to anyone").await;
    admin.ok("access require").await;
    assert!(admin.ok("access clients").await.contains(&session));

    // Mistake: revoking the grant that this provider depends on too early.
    let result = admin.run(&format!("--require-force access revoke {}", grant.trim())).await;
    assert!(
        result.code == 1 && result.err.contains(&session) && result.err.contains("--force"),
        "{result:?}"
    );

    // Mistake: replacing a password before the applications have the new one. `roost doctor` must
    // blame the password, not the network.
    let result = admin.run("--require-force access user apps --new-password").await;
    assert!(result.code == 1 && result.err.contains("(apps)"), "{result:?}");
    assert!(result.err.contains("--keep-old") && result.err.contains("--force"), "{result:?}");
    let renewed = admin.ok("access user apps --new-password --force").await;
    assert_mentions(
        &owner.wait_for_finding("refused_clients").await,
        &["127.0.0.1", "wrong password for", "apps"],
    );
    fs::write(&apps_file, renewed).unwrap();

    // On the machine that has the data, backing up the secured cluster needs no credentials.
    let backup = cluster.dir.path().join("nightly").display().to_string();
    let result = owner.run(&format!("backup {backup}")).await;
    assert_eq!(result.code, 0, "{result:?}");
    let result = owner.run("create /not-by-this x").await;
    assert_eq!(result.code, 1, "access is read-only: {result:?}");

    // Elsewhere, a copy of a credential file is enough, but each file only serves its own purpose.
    let [reading, saving] = ["credential", "backup-credential"].map(|name| {
        let copy = cluster.nodes[0].data_dir().join(name).display().to_string();
        as_user("ROOST_AUTH_FILE", copy)
    });
    saving.ok(&format!("backup {backup}")).await;
    for (user, command, reason) in [
        (&reading, format!("backup {backup}"), "backup-credential"),
        (&reading, "create /not-by-this x".to_owned(), "is read-only"),
        (&saving, "ls /".to_owned(), "may only make and restore backups"),
    ] {
        let result = user.run(&command).await;
        assert!(result.code == 1 && result.err.contains(reason), "{result:?}");
    }

    // Mistake: installing a certificate for the wrong name. The node keeps using the one that its
    // clients accept.
    install_certificate(&cluster.nodes[0].dir, &certs, "elsewhere.example");
    assert_mentions(
        &owner.wait_for_finding("certificate_files").await,
        &["node 1", "is not valid for 127.0.0.1"],
    );
    let config = cluster.nodes[0].dir.join("node.toml").display().to_string();
    let result = roost("", &["serve", "--check", "--config", &config]).await;
    result.assert_one_line_error(1, &["tls.certificate", "is not valid for 127.0.0.1"]);

    let secure = format!("https://{}", cluster.nodes[0].endpoint());
    let ca = format!("{certs}/ca.crt");
    let result = roost(&secure, &["--ca", &ca, "--auth-file", &admin_file, "ls", "/"]).await;
    assert_eq!(result.code, 0, "{result:?}");

    install_certificate(&cluster.nodes[0].dir, &certs, "127.0.0.1");
    let is_solved = async || owner.finding("certificate_files").await.is_none().then_some(());
    eventually("the right certificate is accepted", is_solved).await;

    // The new certificate comes from a different CA. Only the operator can know whether that is
    // intended, so the node waits for SIGHUP.
    let other = format!("{certs}/other");
    for line in ["ca", "node 127.0.0.1"] {
        plain.ok(&format!("cert {line} --dir {other}")).await;
    }

    let other_ca = format!("{other}/ca.crt");
    let read = ["--ca", &other_ca, "--auth-file", &admin_file, "ls", "/"];
    assert_eq!(roost(&secure, &read).await.code, 3, "the client does not trust the node's CA");
    assert_mentions(&owner.wait_for_finding("refused_clients").await, &["does not trust the CA"]);

    install_certificate(&cluster.nodes[0].dir, &other, "127.0.0.1");
    assert_mentions(
        &owner.wait_for_finding("certificate_files").await,
        &["a different CA", "SIGHUP"],
    );
    cluster.nodes[0].process().signal(Signal::SIGHUP);
    eventually("the new CA is in use", async || {
        (roost(&secure, &read).await.code == 0).then_some(())
    })
    .await;

    // `--check` catches an invalid configuration before a restart would fail on it.
    let node = &cluster.nodes[0];
    let wrong = node.config().replace("127.0.0.1:", "roost-1:");
    let file = cluster.dir.path().join("wrong.toml").display().to_string();
    fs::write(&file, wrong).unwrap();
    let check = async |file: &str| roost("", &["serve", "--check", "--config", file]).await;
    check(&file).await.assert_one_line_error(1, &["http.listen", "is not a valid listen address"]);
    fs::write(&file, node.config()).unwrap();
    let result = check(&file).await;
    assert!(result.code == 0 && result.out.contains("node 1 can restart with this"), "{result:?}");

    // Two nodes hang, so the cluster has no leader. Nothing expires, and all clients continue
    // afterwards.
    for node in &mut cluster.nodes[1..] {
        node.process().signal(Signal::SIGSTOP);
    }
    cluster.nodes[0].process().wait_for_output("this node has no leader").await;
    for node in &mut cluster.nodes[1..] {
        node.process().signal(Signal::SIGCONT);
    }
    cluster.wait_until_all_ready().await;
    wait_for_providers(&client, &expected).await;
    assert_eq!(*lost.lock(), [""; 0], "live instances have disappeared");

    // Two disks are lost. The empty nodes point to the node that still has the data, before an
    // operator can create a new registry by mistake.
    for node in &mut cluster.nodes[..2] {
        node.kill9();
        fs::remove_dir_all(node.data_dir()).unwrap();
        node.spawn();
    }
    for node in &mut cluster.nodes[..2] {
        node.wait_until_up().await;
    }

    let empty = Shell { endpoints: cluster.nodes[0].endpoint() };
    eventually("the warning", async || {
        empty.run("status").await.out.contains("node 3 still has the data").then_some(())
    })
    .await;
    let member =
        |node: &Node| format!("--member {}=127.0.0.1:{},{}", node.id, node.peer, node.endpoint());
    let init = format!("init {} {}", member(&cluster.nodes[0]), member(&cluster.nodes[1]));
    empty.fails(1, &init, &["node 3 still has the data", "roost backup --offline"]).await;

    // Follow the repair that the message describes.
    let survivor = &mut cluster.nodes[2];
    survivor.stop().await;
    let data_dir = survivor.data_dir().display().to_string();
    let saved = cluster.dir.path().join("saved").display().to_string();
    let result = roost("", &["backup", "--offline", &data_dir, &saved]).await;
    assert_eq!(result.code, 0, "{result:?}");
    fs::remove_dir_all(data_dir).unwrap();
    survivor.spawn();
    survivor.wait_until_up().await;
    let result = roost(&endpoints, &["restore", &saved]).await;
    assert_eq!(result.code, 0, "{result:?}");
    wait_for_providers(&client, &expected).await;
}
