//! A node with all protocols, and data whose version is visible in each of them.
//!
//! Every write stores a *marker*: a loopback address that encodes the new version. An address is
//! the only thing that all protocols can report, and it can be found without parsing their formats.

use memchr::memmem;
use reqwest::{RequestBuilder, Response};
use roost::client::Client;
use roost::client::model::{Mode, MultiOp, Payload};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::etcd::{Etcd, NO_LEASE, encode};
use crate::harness::Cluster;

pub(super) const PROVIDERS: &str = "/services/web/providers";
pub(super) const NACOS_CONFIG: &str = "/nacos/v1/cs/configs?dataId=app&group=G";

/// The listeners other than HTTP. Their ports follow the node's own two.
const LISTENERS: [&str; 7] = ["zk", "etcd", "consul", "eureka", "nacos", "xds", "dns"];
/// The most instances in one transaction. It exceeds `SMALL_MAX`.
const BATCH_MAX: usize = 600;
const KEYS_PER_TXN: usize = 32;
const CONFIG_BYTES_MAX: usize = 1_000_000;

const MARKER_PREFIX: &str = "127.200.";
pub(super) const MARKER_BYTES: usize = "127.200.100.100".len();

/// Returns the marker of `version`. All markers have the same length.
fn marker(version: usize) -> String {
    format!("{MARKER_PREFIX}{}.{}", 100 + version / 100, 100 + version % 100)
}

/// Returns the highest version whose marker is in `bytes`.
pub(super) fn latest_version(bytes: &[u8]) -> Option<usize> {
    let parse = |start: usize| {
        let digits = bytes.get(start + MARKER_PREFIX.len()..start + MARKER_BYTES)?;
        let (high, low) = str::from_utf8(digits).ok()?.split_once('.')?;
        Some((high.parse::<usize>().ok()? - 100) * 100 + low.parse::<usize>().ok()? - 100)
    };
    memmem::find_iter(bytes, MARKER_PREFIX).filter_map(parse).max()
}

/// The amount of data besides the marker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    /// The number of instances, of keys, and of kilobytes in the configuration.
    pub(super) entries: usize,
    /// The size of each instance's metadata, and of each key's value.
    pub(super) padding_bytes: usize,
}

/// The data that a test writes and reads.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Subject {
    /// The service `web`. A write replaces one instance.
    Service,
    /// The same service. A write also changes up to [`BATCH_MAX`] other instances.
    ServiceInBatches,
    EtcdKeys,
    ConsulKeys,
    NacosConfig,
}

impl Subject {
    pub(super) fn without_batches(self) -> Subject {
        if self == Subject::ServiceInBatches { Subject::Service } else { self }
    }
}

#[derive(Default)]
struct Written {
    /// The version of the latest write to any subject.
    version: usize,
    /// The path of the instance that carries the service's marker.
    marked_instance: Option<String>,
    /// The subjects whose keys exist.
    prepared: Vec<Subject>,
}

pub(super) struct Fixture {
    pub(super) size: Size,
    pub(super) client: Client,
    http: reqwest::Client,
    /// Locked during each write, so that the versions are applied in order.
    written: Mutex<Written>,
    cluster: Cluster,
}

impl Fixture {
    /// Starts a node on which the service `web` has the given `size`.
    pub(super) async fn start(size: Size) -> Fixture {
        let mut cluster = Cluster::configure(1..=1, |node, ports| {
            for (name, index) in LISTENERS.iter().zip(2..) {
                node.more += &format!("[{name}]\nlisten = \"127.0.0.1:{}\"\n", ports.get(index));
            }
        });
        cluster.bootstrap_with(&["--strict"]).await;

        let client = cluster.client_from(0);
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let fixture = Fixture { size, client, http, written: Mutex::default(), cluster };

        let folders = ["/services", "/services/web", PROVIDERS];
        let folders = folders.map(|path| (path.to_owned(), Payload(None)));
        let ops: Vec<_> = folders.into_iter().chain(fixture.instances(0)).map(create).collect();
        for batch in ops.chunks(BATCH_MAX) {
            fixture.client.multi(batch).await.unwrap();
        }
        fixture
    }

    pub(super) fn port(&self, listener: &str) -> u16 {
        match LISTENERS.iter().zip(2..).find(|(name, _)| **name == listener) {
            Some((_, index)) => self.cluster.ports.get(index),
            None => self.cluster.nodes[0].http,
        }
    }

    pub(super) fn url(&self, listener: &str, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port(listener))
    }

    pub(super) fn get(&self, listener: &str, path: &str) -> RequestBuilder {
        self.http.get(self.url(listener, path))
    }

    pub(super) fn post(&self, listener: &str, path: &str) -> RequestBuilder {
        self.http.post(self.url(listener, path))
    }

    pub(super) fn nacos_form(&self, path: &str, form: String) -> RequestBuilder {
        let request = self.post("nacos", path).body(form);
        request.header("content-type", "application/x-www-form-urlencoded")
    }

    /// Creates the keys of `subject`, if it has any and they do not exist yet.
    pub(super) async fn prepare(&self, subject: Subject) {
        let prepared = &mut self.written.lock().await.prepared;
        if prepared.contains(&subject) {
            return;
        }
        prepared.push(subject);

        let value = encode(&"x".repeat(self.size.padding_bytes));
        let keys: Vec<_> = (0..self.size.entries).map(|number| format!("keys/{number}")).collect();
        for keys in keys.chunks(KEYS_PER_TXN) {
            if subject == Subject::EtcdKeys {
                let put = |key| json!({ "request_put": { "key": key, "value": value } });
                let puts: Value = keys.iter().map(|key| put(encode(key))).collect();
                self.etcd().call("kv/txn", json!({ "success": puts })).await;
            } else if subject == Subject::ConsulKeys {
                let set = |key| json!({ "KV": { "Verb": "set", "Key": key, "Value": value } });
                self.consul_txn(keys.iter().map(set).collect()).await;
            }
        }
    }

    /// Changes `subject`, and returns its new version.
    pub(super) async fn write(&self, subject: Subject) -> usize {
        let mut written = self.written.lock().await;
        written.version += 1;
        let marker = marker(written.version);

        match subject {
            Subject::Service | Subject::ServiceInBatches => {
                let changed = if subject == Subject::Service { 0 } else { BATCH_MAX };
                let set = |(path, payload)| MultiOp::Set { path, payload, version: None };
                let mut ops: Vec<_> =
                    self.instances(written.version).take(changed).map(set).collect();

                let (path, payload) = instance(&marker, json!({ "id": marker }));
                let previous = written.marked_instance.replace(path.clone());
                ops.extend(previous.map(|path| MultiOp::Delete { path, version: None }));
                ops.push(create((path, payload)));
                self.client.multi(&ops).await.unwrap();
            }
            Subject::EtcdKeys => self.etcd().put("keys/marker", &marker, NO_LEASE).await,
            Subject::ConsulKeys => {
                // Consul encodes values in Base64, so the marker has to be in the key.
                self.consul_txn(json!([
                    { "KV": { "Verb": "delete-tree", "Key": "keys/marker-" } },
                    { "KV": { "Verb": "set", "Key": format!("keys/marker-{marker}") } },
                ]))
                .await;
            }
            Subject::NacosConfig => {
                let padding = "x".repeat(CONFIG_BYTES_MAX.min(self.size.entries << 10));
                send(self.nacos_form(NACOS_CONFIG, format!("content={padding}{marker}"))).await;
            }
        }
        written.version
    }

    /// Returns the paths and the data of the instances that have no marker.
    fn instances(&self, version: usize) -> impl Iterator<Item = (String, Payload)> {
        let padding = format!("{version}{}", "x".repeat(self.size.padding_bytes));
        (0..self.size.entries).map(move |number| {
            let host = format!("127.1.{}.{}", number / 250, number % 250 + 1);
            instance(&host, json!({ "padding": padding }))
        })
    }

    fn etcd(&self) -> Etcd {
        Etcd { port: self.port("etcd") }
    }

    async fn consul_txn(&self, operations: Value) {
        send(self.http.put(self.url("consul", "/v1/txn")).json(&operations)).await;
    }
}

/// Returns the path and the data of an instance that is named after its `host`.
fn instance(host: &str, metadata: Value) -> (String, Payload) {
    let data = format!(r#"{{"host":"{host}","port":80,"metadata":{metadata}}}"#);
    (format!("{PROVIDERS}/{host}"), Payload(Some(data.into_bytes())))
}

fn create((path, payload): (String, Payload)) -> MultiOp {
    MultiOp::Create { path, payload, mode: Mode::Persistent, sequential: false, ttl_ms: None }
}

/// Sends a request that must succeed.
pub(super) async fn send(request: RequestBuilder) -> Response {
    let response = request.send().await.unwrap();
    let (url, status) = (response.url().clone(), response.status());
    assert!(status.is_success(), "{url}: {status} {:?}", response.text().await);
    response
}
