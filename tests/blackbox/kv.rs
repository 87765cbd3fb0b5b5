//! Tests `roost kv`, and the templates of `roost render` that read keys.

use std::fs;

use roost::client::model::{KeyName, KeyStore};

use crate::harness::{Cluster, Process, Shell, create_log, eventually};
use crate::terminal::run_on_terminal;

/// The output of `consul kv export` for a binary value with flags, and for an empty folder.
const EXPORT: &str = "[
\t{
\t\t\"key\": \"app/binary\",
\t\t\"flags\": 18446744073709551615,
\t\t\"value\": \"AP8NCg==\"
\t},
\t{
\t\t\"key\": \"app/folder/\",
\t\t\"flags\": 0,
\t\t\"value\": \"\"
\t}
]
";

/// Starts a node, and waits until its feature level includes Consul's keys.
async fn start() -> (Cluster, Shell) {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let name = KeyName::new(KeyStore::Consul, "", b"app/port").unwrap();
    eventually("a Consul key is written", async || {
        client.put_key(&name, b"80".to_vec(), &Default::default()).await.ok()
    })
    .await;

    let shell = Shell { endpoints: cluster.endpoints() };
    (cluster, shell)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_written_listed_exported_and_deleted() {
    let (cluster, shell) = start().await;

    shell.ok("kv put --store etcd /db 'a\r\n1.10'").await;
    assert_eq!(shell.ok("kv get --store etcd /db").await, "a\r\n1.10");
    shell.fails(4, "kv get /db", &["--store etcd"]).await;
    shell.fails(5, "kv put app/port 81 --revision 0", &["already exists"]).await;
    assert_eq!(shell.json("kv ls --search 1.10").await["keys"][0]["key"], "/db");
    assert_eq!(shell.ok("kv rm -r app/").await, "Deleted 1 key\n");

    let file = cluster.dir.path().join("keys.json");
    fs::write(&file, EXPORT).unwrap();
    assert_eq!(shell.ok(&format!("kv import {}", file.display())).await, "Imported 2 keys\n");
    assert_eq!(shell.ok("kv export").await, EXPORT);

    let invisible = shell.run("create /etcd/db text").await;
    assert!(invisible.err.contains("etcd clients cannot read it"), "{invisible:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_names_keys_only_on_a_terminal() {
    let (cluster, shell) = start().await;
    let search = "search --below consul:app/ port";
    assert_eq!(shell.ok(search).await, "/consul/kv/app/=port\n");

    let (code, shown) = run_on_terminal(&cluster.endpoints(), search, "").await;
    assert_eq!((code, shown.trim()), (0, "consul:app/port"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_template_follows_its_keys() {
    let (cluster, shell) = start().await;
    let dir = cluster.dir.path();
    let [template, output] =
        ["app.j2", "app.conf"].map(|name| dir.join(name).display().to_string());

    fs::write(&template, "{{ key('app/missing') }}").unwrap();
    let once = shell.run(&format!("render {template} -o {output} --once --timeout 1m")).await;
    assert!(once.code == 1 && once.err.contains("does not exist"), "{once:?}");

    let text = "{{ key('app/port')|int + 1 }} {{ key('G/' ~ key('app/port'), store='nacos', default='-') }}\
        {% for name, value in keys('/flags/', store='etcd')|items %} {{ name }}={{ value }}{% endfor %}";
    fs::write(&template, text).unwrap();
    let args = ["render", &template, "-o", &output, "--wait-min", "10ms"];
    let _render = Process::roost(&args, &shell.endpoints, &create_log(dir, "render"));

    for (command, expected) in [
        ("kv ls", "81 -"),
        ("kv put --store nacos G/90 found", "81 -"),
        ("kv put app/port 90", "91 found"),
        ("kv put --store etcd /flags/fast on", "91 found fast=on"),
        ("kv rm --store nacos G/90", "91 - fast=on"),
    ] {
        shell.ok(command).await;
        eventually(expected, async || {
            fs::read_to_string(&output).ok().filter(|text| text == expected)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_keeps_its_result_but_is_warned_about_a_likely_mistake() {
    let (_cluster, shell) = start().await;
    let assert_warns = async |line: &str, advice: &str| {
        let outcome = shell.run(line).await;
        assert!(outcome.code == 0 && outcome.err.contains(advice), "{line}: {outcome:?}");
    };

    for value in ["@conf.json", "-"] {
        assert_warns(&format!("kv put app/port {value}"), "--file").await;
        assert_eq!(shell.ok("kv get app/port").await, value);
    }
    assert_warns("session open --timeout 600s", "--ttl 600s").await;
    assert_warns("kv rm -r --force ''", "to undo this, run `roost undo").await;

    shell.ok("kv put --force app/schedule @daily").await;
    assert_eq!(shell.ok("kv rm --all --force").await, "Deleted 1 key\n");
    assert_eq!(shell.json("session open --ttl 1m").await["timeout_ms"], 60_000);

    shell.ok("create --ttl 2h /note text --reason 'für 100%'").await;
    assert_eq!(shell.json("audit /note").await["lines"][0]["reason"], "für 100%");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_path_of_a_znode_leads_to_the_commands_for_znodes() {
    let (_cluster, shell) = start().await;
    shell.ok("create -p /config/x 1").await;

    shell.fails(4, "kv get /config/x", &["`roost get /config/x`"]).await;
    shell.fails(1, "kv put /config/x 2", &["`roost set /config/x VALUE`"]).await;
    shell.fails(4, "kv rm /config/x", &["`roost rm /config/x`"]).await;
    shell.fails(4, "kv undo /config/x", &["`roost undo /config/x`"]).await;
    assert!(shell.run("kv ls /config").await.err.contains("`roost ls /config`"));
    assert!(!shell.run("kv get app/missing").await.err.contains("znode"));
}
