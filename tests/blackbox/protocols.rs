//! A single-node cluster with the ZooKeeper, etcd, Consul and Nacos listeners enabled.

use roost::client::ReadOptions;

use crate::etcd::Etcd;
use crate::harness::{Cluster, Shell, roost_with};
use crate::zookeeper::ZooKeeper;

const ZK_PORT_INDEX: u16 = 10;
const ETCD_PORT_INDEX: u16 = 20;
const CONSUL_PORT_INDEX: u16 = 30;
const NACOS_PORT_INDEX: u16 = 40;
const SESSION_TIMEOUT_MS: i32 = 60_000;

pub(crate) struct TestNode {
    pub(crate) cluster: Cluster,
    pub(crate) shell: Shell,
    pub(crate) etcd: Etcd,
}

impl TestNode {
    pub(crate) async fn start() -> TestNode {
        TestNode::start_with("").await
    }

    /// Like `start`, with additional configuration `sections`.
    pub(crate) async fn start_with(sections: &str) -> TestNode {
        let cluster = Cluster::start_with(1..=1, |node, ports| {
            node.more += sections;
            for (protocol, index) in [
                ("zk", ZK_PORT_INDEX),
                ("etcd", ETCD_PORT_INDEX),
                ("consul", CONSUL_PORT_INDEX),
                ("nacos", NACOS_PORT_INDEX),
            ] {
                node.more +=
                    &format!("[{protocol}]\nlisten = \"127.0.0.1:{}\"\n", ports.get(index));
            }
        })
        .await;

        let shell = Shell { endpoints: cluster.endpoints() };
        let etcd = Etcd { port: cluster.ports.get(ETCD_PORT_INDEX) };
        TestNode { cluster, shell, etcd }
    }

    pub(crate) fn zookeeper_port(&self) -> u16 {
        self.cluster.ports.get(ZK_PORT_INDEX)
    }

    pub(crate) fn consul_port(&self) -> u16 {
        self.cluster.ports.get(CONSUL_PORT_INDEX)
    }

    /// Opens a new ZooKeeper session.
    pub(crate) async fn connect(&self) -> ZooKeeper {
        ZooKeeper::connect(vec![self.zookeeper_port()], SESSION_TIMEOUT_MS).await
    }

    /// Sends a request such as `PUT /v1/kv/a` to the Consul API, and returns the status and body.
    pub(crate) async fn consul(&self, request_line: &str, body: &str) -> (u16, String) {
        self.send(CONSUL_PORT_INDEX, request_line, body).await
    }

    /// Like `consul`, for the Nacos API.
    pub(crate) async fn nacos(&self, request_line: &str) -> (u16, String) {
        self.send(NACOS_PORT_INDEX, request_line, "").await
    }

    /// Creates a Consul session without a TTL or a lock delay, and returns its id.
    pub(crate) async fn consul_session(&self) -> String {
        let (_, body) = self.consul("PUT /v1/session/create", r#"{"LockDelay":0}"#).await;
        let created: serde_json::Value = serde_json::from_str(&body).unwrap();
        created["ID"].as_str().unwrap().to_owned()
    }

    async fn send(&self, port_index: u16, request_line: &str, body: &str) -> (u16, String) {
        let (method, path) = request_line.split_once(' ').unwrap();
        let url = format!("http://127.0.0.1:{}{path}", self.cluster.ports.get(port_index));

        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let request = http.request(method.parse().unwrap(), url).body(body.to_owned());
        let response = request.send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }

    pub(crate) async fn exists(&self, path: &str) -> bool {
        match self.cluster.client_from(0).get(path, ReadOptions::Linearizable).await {
            Ok(_) => true,
            Err(error) if error.is("no_node") => false,
            Err(error) => panic!("{path}: {error}"),
        }
    }

    /// Makes a backup and returns its path.
    pub(crate) async fn back_up(&self) -> String {
        let file = self.cluster.dir.path().join("backup").display().to_string();
        let data_dir = self.cluster.nodes[0].data_dir().display().to_string();

        let env = [("ROOST_DATA_DIR", data_dir.as_str())];
        let result = roost_with(&self.shell.endpoints, &env, &["backup", &file]).await;
        assert_eq!(result.code, 0, "{result:?}");
        file
    }
}
