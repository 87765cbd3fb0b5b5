//! The frame of the table: a node with all protocols, its rows, and the comparison of cells.

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::net::{Ipv4Addr, TcpListener};

use futures::{StreamExt, stream};
use reqwest::RequestBuilder;
use roost::zk_client::Connection;
use serde_json::Value;

use super::ways::{CUSTOM_LAYOUT, Instance, Way};
use crate::harness::{Cluster, Shell};

/// The listeners other than HTTP. Their ports follow the node's own two.
const LISTENERS: [&str; 7] = ["zk", "etcd", "consul", "eureka", "nacos", "xds", "dns"];
/// The port of all instances, which differ in their loopback addresses.
const INSTANCE_PORT_INDEX: u16 = 50;
/// The timeout of a session that must outlive the test.
pub(super) const LONG_TIMEOUT_MS: u64 = 600_000;
/// How many rows are worked on at the same time.
const CONCURRENT_ROWS: usize = 6;

/// One service, with the instance under test.
pub(super) struct Row {
    pub(super) is_strict: bool,
    pub(super) instance: Instance,
    /// The native instance of the same service, unless the row's instance is alone.
    pub(super) neighbor: Option<Instance>,
}

impl Row {
    pub(super) fn service(&self) -> &str {
        &self.instance.service
    }

    pub(super) fn way(&self) -> Way {
        self.instance.way
    }

    /// Returns the row's instance, followed by its neighbor.
    pub(super) fn instances(&self) -> impl Iterator<Item = &Instance> {
        [&self.instance].into_iter().chain(&self.neighbor)
    }
}

/// Cells of a column that do not give the result of a native instance.
pub(super) struct Exception {
    pub(super) applies: fn(&Row) -> bool,
    pub(super) reason: &'static str,
}

/// A single-node cluster with all listeners.
pub(super) struct Table {
    pub(super) is_strict: bool,
    pub(super) cluster: Cluster,
    pub(super) shell: Shell,
    pub(super) http: reqwest::Client,
    /// The connections of the ZooKeeper clients that have registered.
    pub(super) connections: RefCell<Vec<Connection>>,
    instance_count: Cell<u16>,
    wrong_cells: RefCell<Vec<String>>,
}

/// Runs `columns` on a strict and on a protective cluster, and then reports all wrong cells.
pub(super) async fn in_both_modes(columns: impl AsyncFn(&Table)) {
    let run = async |is_strict| {
        let table = Table::start(is_strict).await;
        columns(&table).await;
        table.wrong_cells.take()
    };

    let (strict, protective) = tokio::join!(Box::pin(run(true)), Box::pin(run(false)));
    let wrong = [strict, protective].concat();
    assert!(wrong.is_empty(), "{} cells are wrong:\n{}", wrong.len(), wrong.join("\n"));
}

/// Calls `work` with each of `rows`, several at a time, and returns the results in order.
pub(super) async fn map_rows<T>(rows: &[Row], work: impl AsyncFn(&Row) -> T) -> Vec<T> {
    stream::iter(rows).map(|row| work(row)).buffered(CONCURRENT_ROWS).collect().await
}

impl Table {
    pub(super) async fn start(is_strict: bool) -> Table {
        let mut cluster = Cluster::configure(1..=1, |node, ports| {
            for (name, index) in LISTENERS.iter().zip(2..) {
                node.more += &format!("[{name}]\nlisten = \"127.0.0.1:{}\"\n", ports.get(index));
            }
        });
        let flags: &[&str] = if is_strict { &["--strict"] } else { &[] };
        cluster.bootstrap_with(flags).await;

        let shell = Shell { endpoints: cluster.endpoints() };
        shell.ok(&format!("policy set layout pools '{CUSTOM_LAYOUT}' --reason test")).await;
        Table {
            is_strict,
            cluster,
            shell,
            // A pooled connection could be reused just as the node closes it for being idle.
            http: reqwest::Client::builder().no_proxy().pool_max_idle_per_host(0).build().unwrap(),
            connections: RefCell::default(),
            instance_count: Cell::new(0),
            wrong_cells: RefCell::default(),
        }
    }

    /// Returns two rows for each way, without registering anything. The names of their services
    /// start with `prefix`, so that a test can have several sets of rows.
    pub(super) fn rows(&self, prefix: &str) -> Vec<Row> {
        let mut rows = Vec::new();
        for way in Way::ALL {
            for (company, has_neighbor) in [("alone", false), ("beside", true)] {
                let service = format!("{prefix}-{way:?}-{company}").to_lowercase();
                rows.push(Row {
                    is_strict: self.is_strict,
                    instance: self.instance(way, &service),
                    neighbor: has_neighbor.then(|| self.instance(Way::Native, &service)),
                });
            }
        }
        rows
    }

    /// Like [`Table::rows`], but also registers all instances.
    pub(super) async fn registered_rows(&self, prefix: &str) -> Vec<Row> {
        let rows = self.rows(prefix);
        map_rows(&rows, async |row| {
            for instance in row.instances() {
                let result = self.register(instance, None).await;
                result.unwrap_or_else(|error| panic!("{}: {error}", row.service()));
            }
        })
        .await;
        rows
    }

    /// Returns an unregistered instance, which listens on a loopback address of its own.
    pub(super) fn instance(&self, way: Way, service: &str) -> Instance {
        // No host is a prefix of another, so a test can search any response for it.
        let number = self.instance_count.replace(self.instance_count.get() + 1);
        let [high, low] = number.to_be_bytes();
        let host = Ipv4Addr::new(127, 77 + high, low, 1);
        let port = self.cluster.ports.get(INSTANCE_PORT_INDEX);

        Instance {
            way,
            service: service.to_owned(),
            host: host.to_string(),
            port,
            timeout_ms: LONG_TIMEOUT_MS,
            listener: Some(TcpListener::bind((host, port)).unwrap()),
        }
    }

    /// Checks one column. `cell` must return `alone` or `beside`, which are the results for a
    /// native instance without and with a neighbor. Where an exception applies, it must not.
    pub(super) async fn check<T: Debug + PartialEq>(
        &self,
        column: &str,
        rows: &[Row],
        [alone, beside]: [T; 2],
        exceptions: &[Exception],
        cell: impl AsyncFn(&Row) -> T,
    ) {
        for (row, actual) in rows.iter().zip(map_rows(rows, cell).await) {
            let expected = if row.neighbor.is_some() { &beside } else { &alone };
            let problem = match exceptions.iter().find(|exception| (exception.applies)(row)) {
                None if actual != *expected => format!("{actual:?} instead of {expected:?}"),
                Some(exception) if actual == *expected => {
                    format!("the exception is not needed: {}", exception.reason)
                }
                _ => continue,
            };
            self.report(column, row, &problem);
        }
    }

    /// Records a wrong cell. The test continues, and fails at its end.
    pub(super) fn report(&self, column: &str, row: &Row, problem: &str) {
        let mode = if row.is_strict { "strict" } else { "protective" };
        let line = format!("{column}, {}, {mode}: {problem}", row.service());
        self.wrong_cells.borrow_mut().push(line);
    }

    /// Returns the port of `listener`, which is `http` or the name of a protocol's section.
    pub(super) fn port(&self, listener: &str) -> u16 {
        match LISTENERS.iter().zip(2..).find(|(name, _)| **name == listener) {
            Some((_, index)) => self.cluster.ports.get(index),
            None => self.cluster.nodes[0].http,
        }
    }

    /// Builds a request such as `GET /v1/services`. `login` is `NAME:PASSWORD`.
    pub(super) fn request(
        &self,
        listener: &str,
        line: &str,
        login: Option<&str>,
    ) -> RequestBuilder {
        let (method, path) = line.split_once(' ').unwrap();
        let url = format!("http://127.0.0.1:{}{path}", self.port(listener));

        let request = self.http.request(method.parse().unwrap(), url);
        match login.and_then(|login| login.split_once(':')) {
            Some((name, password)) => request.basic_auth(name, Some(password)),
            None => request,
        }
    }
}

/// Sends `request`, and returns the body. Fails with the status and the body of an error.
pub(super) async fn send(request: RequestBuilder) -> Result<String, String> {
    let response = request.send().await.unwrap();
    let status = response.status();
    let body = response.text().await.unwrap();
    if status.is_success() { Ok(body) } else { Err(format!("{status} {body}")) }
}

/// Like [`send`], for a response in JSON.
pub(super) async fn send_for_json(request: RequestBuilder) -> Result<Value, String> {
    Ok(serde_json::from_str(&send(request).await?).unwrap())
}
