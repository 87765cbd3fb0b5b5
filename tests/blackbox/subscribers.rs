//! Tests that `roost render` and `roost watch` are either right, or say that they are not.

use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::harness::{Cluster, Node, Process, Shell, create_log, eventually};

const TEMPLATE: &str = "{% for p in service('web') %}{{ p.id }} {% endfor %}\
    {% for name in keys('deny/') %}deny:{{ name }} {% else %}allow{% endfor %}";

/// A running `roost render` of [`TEMPLATE`].
struct Render {
    process: Process,
    template: PathBuf,
    output: PathBuf,
}

impl Render {
    fn start(dir: &Path, endpoints: &str) -> Render {
        let template = dir.join("web.j2");
        let output = dir.join("web.conf");
        fs::write(&template, TEMPLATE).unwrap();

        let [source, file] = [&template, &output].map(|path| path.to_str().unwrap());
        let args = ["render", source, "-o", file, "--wait-min", "10ms"];
        let process = Process::roost(&args, endpoints, &create_log(dir, "render"));
        Render { process, template, output }
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }

    async fn wait_for_file(&self, expected: &str) {
        eventually(expected, async || (self.text() == expected).then_some(())).await;
    }
}

/// Registers the instance `id` of `web` without a session, and adds the key `deny/<id>`.
async fn add(shell: &Shell, id: &str) {
    let data = format!(r#"{{"host":"{id}.invalid","port":80}}"#);
    shell.ok(&format!("create -p /services/web/providers/{id} '{data}'")).await;
    shell.ok(&format!("kv put deny/{id} x")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits through the retry delays of `roost render`"]
async fn render_keeps_its_file_and_says_why_while_it_lacks_a_grant() {
    let cluster = Cluster::start(1).await;
    let anonymous = Shell { endpoints: cluster.endpoints() };
    add(&anonymous, "a").await;

    let credentials = anonymous.ok("access user admin").await;
    let admin = async |line: &str| {
        let output = anonymous.run(&format!("--auth {} {line}", credentials.trim())).await;
        assert_eq!(output.code, 0, "{line}: {output:?}");
    };
    let grant_keys = "access grant write 'consul:deny/**' --to anyone --name keys --force";
    let grant_web = "access grant write '/services/**' --to anyone --name web --force";
    for line in ["access grant administer '/**' --to user:admin", grant_keys, grant_web] {
        admin(line).await;
    }
    admin("access require --force").await;

    let mut render = Render::start(cluster.dir.path(), &cluster.endpoints());
    render.wait_for_file("a deny:a ").await;
    let once =
        format!("render {} -o {} --once", render.template.display(), render.output.display());

    admin("access revoke keys --force").await;
    render.process.wait_for_output("web.j2:1").await;
    let output = anonymous.run(&once).await;
    assert_eq!(output.code, 1, "{output:?}");
    assert_eq!(render.text(), "a deny:a ");

    admin(grant_keys).await;
    add(&anonymous, "b").await;
    render.wait_for_file("a b deny:a deny:b ").await;

    // Not even a change to the keys is written together with a list that may be outdated.
    admin("access revoke web --force").await;
    render.process.wait_for_output("cannot read the service web").await;
    admin("kv rm deny/a").await;
    let output = anonymous.run(&once).await;
    assert!(output.code == 3 && output.err.contains("cannot read the service web"), "{output:?}");
    assert_eq!(render.text(), "a b deny:a deny:b ");

    admin(grant_web).await;
    render.wait_for_file("a b deny:b ").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn render_with_one_address_moves_to_another_member_when_its_node_hangs() {
    let mut cluster = Cluster::start(3).await;
    let others = Shell { endpoints: cluster.endpoints_from(1)[..2].join(",") };
    add(&others, "a").await;

    let mut render = Render::start(cluster.dir.path(), &cluster.nodes[0].endpoint());
    render.wait_for_file("a deny:a ").await;

    cluster.nodes[0].process().signal(Signal::SIGSTOP);
    render.process.wait_for_output("instance lists may be stale").await;
    render.process.wait_for_output("keys may be stale").await;
    add(&others, "b").await;
    render.wait_for_file("a b deny:a deny:b ").await;
    render.process.wait_for_output("instance lists are current again").await;
    render.process.wait_for_output("keys are current again").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_start_over_when_their_address_leads_to_another_cluster() {
    let mut old = Cluster::start(1).await;
    add(&Shell { endpoints: old.endpoints() }, "a").await;

    // The new cluster has a higher zxid, but no change to the service above the old one's.
    let new = Cluster::start(1).await;
    let shell = Shell { endpoints: new.endpoints() };
    add(&shell, "b").await;
    for _ in 0..5 {
        shell.ok("kv put other x").await;
    }

    let render = Render::start(old.dir.path(), &old.endpoints());
    let args = ["watch", "--kind", "children", "/services/web/providers"];
    let mut watch = Process::roost(&args, &old.endpoints(), &create_log(old.dir.path(), "watch"));
    render.wait_for_file("a deny:a ").await;
    watch.wait_for_output("+ /services/web/providers/a").await;

    // A proxy takes over the old address. The new node keeps running, so it retains its history.
    old.nodes[0].kill9();
    let _proxy = forward(old.nodes[0].http, &new.nodes[0]).await;
    render.wait_for_file("b deny:b ").await;
    watch.wait_for_output("- /services/web/providers/a").await;
    watch.wait_for_output("+ /services/web/providers/b").await;
}

/// Forwards the connections to `port` to the HTTP port of `node`, until the result is dropped.
async fn forward(port: u16, node: &Node) -> JoinSet<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
    let target = ("127.0.0.1", node.http);

    let mut proxy = JoinSet::new();
    proxy.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            connections.spawn(async move {
                copy_bidirectional(&mut client, &mut TcpStream::connect(target).await?).await
            });
        }
    });
    proxy
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn render_does_not_mistake_what_an_acl_hides_for_an_empty_list() {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    add(&shell, "a").await;
    add(&shell, "b").await;
    let mut render = Render::start(cluster.dir.path(), &cluster.endpoints());
    render.wait_for_file("a b deny:a deny:b ").await;

    shell.ok("setacl /services/web/providers/a world:anyone:cdwa").await;
    render.process.wait_for_output("the list of the service web is incomplete").await;
    render.wait_for_file("b deny:a deny:b ").await;

    shell.ok("setacl /services/web/providers/b world:anyone:cdwa").await;
    render.process.wait_for_output("access control lists hide 2 of its instances").await;
    assert_eq!(render.text(), "b deny:a deny:b ");

    let template = cluster.dir.path().join("all.j2");
    fs::write(&template, "{{ services() }}").unwrap();
    shell.ok("setacl /services world:anyone:cdwa").await;
    let once = format!("render {} -o {} --once", template.display(), render.output.display());
    let output = shell.run(&format!("{once} --timeout 3s")).await;
    assert!(output.code != 0 && output.err.contains("cannot list the services"), "{output:?}");
}
