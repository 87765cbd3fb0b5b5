//! Tests TLS end to end, as operators enable it and as clients see it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use serde_json::Value;
use tokio::io::AsyncReadExt;

use roost::client::{Client, TlsFiles};

use crate::harness::{Cluster, Node, Ports, Shell, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_created_once_and_their_keys_are_secret() {
    let shell = Shell { endpoints: String::new() };
    let dir = tempfile::tempdir().unwrap();
    let certs = dir.path().join("certs");
    let dir_flag = format!("--dir {}", certs.display());

    shell
        .fails(1, &format!("cert node {dir_flag} a"), &["ca.crt does not exist", "roost cert ca"])
        .await;
    shell.ok(&format!("cert ca {dir_flag}")).await;
    let issued: Value = shell.json(&format!("cert node {dir_flag} roost-1 127.0.0.1")).await;
    assert!(issued["expires"].as_str().unwrap().ends_with(" GMT"), "{issued}");
    assert_eq!(issued["key"], certs.join("roost-1.key").display().to_string());
    shell.ok(&format!("cert client {dir_flag} ann")).await;

    let mode = |name: &str| fs::metadata(certs.join(name)).unwrap().permissions().mode() & 0o777;
    for name in ["ca", "roost-1", "ann"] {
        assert_eq!(mode(&format!("{name}.key")), 0o600, "{name}");
    }

    let before = fs::read(certs.join("ca.key")).unwrap();
    shell.fails(1, &format!("cert ca {dir_flag}"), &["ca.key already exists", "--dir"]).await;
    assert_eq!(fs::read(certs.join("ca.key")).unwrap(), before);

    // If the certificate already exists, no new key is left behind.
    fs::remove_file(certs.join("ann.key")).unwrap();
    shell.fails(1, &format!("cert client {dir_flag} ann"), &["ann.crt already exists"]).await;
    assert!(!certs.join("ann.key").exists());
}

/// Creates a directory with a CA, a certificate for the nodes on this machine, and a client
/// certificate. Also returns its path.
pub(crate) async fn certificates() -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display().to_string();
    let shell = Shell { endpoints: String::new() };
    for line in ["ca", "node 127.0.0.1", "client ann"] {
        shell.ok(&format!("cert {line} --dir {path}")).await;
    }
    (dir, path)
}

/// Returns a `[tls]` configuration section, followed by `keys`.
pub(crate) fn sections(certs: &str, keys: &str) -> String {
    format!(
        "[tls]\ncertificate = \"{certs}/127.0.0.1.crt\"\nkey = \"{certs}/127.0.0.1.key\"\nca = \"{certs}/ca.crt\"\n{keys}"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_with_and_without_tls_use_one_port_until_tls_is_required() {
    let (_dir, certs) = certificates().await;
    let zk = |port: u16, more: &str| format!("[zk]\nlisten = \"127.0.0.1:{port}\"\n{more}");
    let plan = |node: &mut Node, ports: &Ports| node.more = sections(&certs, &zk(ports.get(2), ""));
    let mut cluster = Cluster::start_with(1..=1, plan).await;

    let plain = cluster.endpoints();
    let secure = format!("https://{}", cluster.endpoints());
    let plain_shell = Shell { endpoints: plain };
    let shell = Shell { endpoints: secure };
    let ca = format!("--ca {certs}/ca.crt");
    plain_shell.ok("create /a x").await;
    assert_eq!(shell.ok(&format!("{ca} get /a")).await, "x\n");
    shell.ok(&format!("{ca} status")).await;

    plain_shell.ok(&format!("cert ca --dir {certs}/other")).await;
    let other = format!("--ca {certs}/other/ca.crt get /a");
    shell.fails(3, &other, &["unknown authority", "ROOST_CA"]).await;
    shell.fails(2, "--ca /none get /a", &["/none", "No such file"]).await;

    let url = cluster.nodes[0].url("/v1/znodes/b");
    let post = async |origin: &str| {
        let request = reqwest::Client::new().post(&url).header("Origin", origin);
        request.send().await.unwrap().status().as_u16()
    };
    assert_eq!(post("https://example.com").await, 403);
    assert_eq!(post("http://localhost:3000").await, 201);

    let port = cluster.ports.get(2);
    let node = &mut cluster.nodes[0];
    node.stop().await;
    let required = zk(port, "tls = \"required\"\n");
    node.more = sections(&certs, &format!("client_certificate_required = true\n{required}"));
    node.http_keys = "tls = \"required\"\n".to_owned();
    node.spawn();

    let ann = format!("{ca} --cert {certs}/ann.crt --key {certs}/ann.key");
    eventually("a leader", async || {
        (shell.run(&format!("{ann} get /a")).await.code == 0).then_some(())
    })
    .await;
    shell.fails(3, &format!("{ca} get /a"), &["requires a client certificate"]).await;
    plain_shell.fails(1, "get /a", &["requires TLS", "https://"]).await;
    node.process().wait_for_output("tls.client_certificate_required is set").await;
    node.process().wait_for_output("the client is not using TLS").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs openssl: scripts/install-test-tools.sh"]
async fn an_unsupported_client_certificate_is_rejected_with_its_cause() {
    let (_dir, certs) = certificates().await;
    let openssl = |line: &str| {
        let mut command = Command::new("openssl");
        command.args(line.split(' ')).current_dir(&certs).stdin(Stdio::null()).output().unwrap()
    };

    fs::write(format!("{certs}/v3.ext"), "basicConstraints=CA:FALSE").unwrap();
    for (name, curve, options) in [("old", "P-256", ""), ("large", "P-521", " -extfile v3.ext")] {
        let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:{curve} -keyout {name}.key");
        openssl(&format!("req -nodes {key} -subj /CN={name} -out {name}.csr"));
        let issuer = "-CA ca.crt -CAkey ca.key -set_serial 1";
        openssl(&format!("x509 -req -in {name}.csr {issuer} -out {name}.crt{options}"));
    }

    // From version 3.2 on, OpenSSL no longer creates version 1 certificates.
    let mut cases = vec![("large", "such as P-521")];
    if String::from_utf8_lossy(&openssl("x509 -text -in old.crt").stdout).contains("Version: 1") {
        cases.push(("old", "X.509 version 1"));
    }

    // Each cause is logged only once in a while, so each TLS version gets a node of its own.
    for version in ["-tls1_2", "-tls1_3"] {
        let plan = |node: &mut Node, _: &Ports| {
            node.more = sections(&certs, "client_certificate_required = true\n");
        };
        let mut cluster = Cluster::start_with(1..=1, plan).await;
        let address = cluster.endpoints();
        let shell = Shell { endpoints: format!("https://{address}") };

        for (name, cause) in &cases {
            let identity = format!("-cert {name}.crt -key {name}.key");
            openssl(&format!("s_client -connect {address} {version} {identity} -ign_eof"));
            cluster.nodes[0].process().wait_for_output(cause).await;

            let identity = format!("--cert {certs}/{name}.crt --key {certs}/{name}.key");
            shell.fails(2, &format!("--ca {certs}/ca.crt {identity} ls /"), &[cause]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts three nodes several times"]
async fn peer_tls_is_enabled_by_a_rolling_restart() {
    let (_dir, certs) = certificates().await;
    let mut cluster = Cluster::start(3).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    for mode in ["optional", "required"] {
        for index in 0..3 {
            let node = &mut cluster.nodes[index];
            node.stop().await;
            node.peer_keys = format!("tls = \"{mode}\"\n");
            node.more = sections(&certs, "");
            node.spawn();
            node.wait_until_ready().await;
            shell.ok(&format!("create /{mode}-{index}")).await;
        }
    }

    cluster.wait_for_agreement().await;
    let swapped = format!("address --node 3 --peer {}", cluster.nodes[0].endpoint());
    shell.fails(1, &swapped, &["node 3", "peer.listen"]).await;

    // A node without a certificate is rejected.
    let node = &mut cluster.nodes[2];
    node.stop().await;
    (node.peer_keys, node.more) = (String::new(), String::new());
    node.spawn();
    cluster.nodes[0].process().wait_for_output("port=\"peer\"").await;
    shell.ok("create /last").await;
}

#[tokio::test]
async fn only_the_handshake_of_a_heartbeat_or_a_close_asks_for_priority() {
    let (dir, _) = certificates().await;
    let files = TlsFiles { ca: Some(dir.path().join("ca.crt")), ..TlsFiles::default() };

    for (request, has_priority) in [("open", false), ("renew", true), ("close", true)] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("https://{}", listener.local_addr().unwrap());
        let client = Client::new(vec![endpoint]).unwrap().with_tls(files.clone());
        let call = async {
            match request {
                "open" => client.open_session(5_000).await.err(),
                "renew" => client.renew_session("0x1.s").await.err(),
                _ => client.close_session("0x1.s").await.err(),
            }
        };

        let mut hello = [0; 4_096];
        let receive = async { listener.accept().await.unwrap().0.read(&mut hello).await.unwrap() };
        let length = tokio::select! {
            error = call => panic!("{error:?}"),
            length = receive => length,
        };
        let hello = String::from_utf8_lossy(&hello[..length]);
        assert_eq!(hello.contains("\x08http/1.1\rroost-session"), has_priority, "{request}");
    }
}
