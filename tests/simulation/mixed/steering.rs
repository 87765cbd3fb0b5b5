//! Rounds in which an operator and one instance take random turns. After each turn, consumers check
//! whether the instance receives traffic.

use rand::Rng;
use rand::seq::IndexedRandom;
use roost::types::{CreateMode, KeyQuery, Op, SessionId};
use roost_jepsen::check::steering::{Round, STALE_READS_MAX, Step, View};
use serde_json::{Value, json};

use super::client::{Client, RequestError, is_etcd, join, prefix_range, put_op, query_keys};
use crate::ops::{create_op, set_data_op};

/// How many rounds run at the same time.
pub(super) const LANES: u32 = 2;
const TURNS: usize = 8;
/// Sessions in rounds send no heartbeats, so this is longer than a run.
const TIMEOUT_MS: u32 = 60_000;
/// Some turns happen before the deadline of a drain, and some after it.
const DRAIN_DEADLINE_MS: u64 = 400;
/// While waiting for an override, the pause after each read grows by this much, to 25 s in total.
/// Planning overrides can take 2 s here, and after two such runs the leader pauses for ten times as
/// long.
const READ_BACKOFF_MS: u64 = 20;

/// The framework whose paths and data an instance uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// Spring Cloud Zookeeper.
    Spring,
    /// The `endpoints` package of etcd's Go client.
    Endpoints,
    GoZero,
}

impl Layout {
    pub(super) fn directory(self, service: &str) -> String {
        match self {
            Layout::Spring => format!("/services/{service}"),
            Layout::Endpoints | Layout::GoZero => format!("/etcd/service/{service}"),
        }
    }

    /// Returns the data of a registration. The etcd layouts have no status, and ignore `is_up`.
    pub(super) fn value(
        self,
        service: &str,
        id: &str,
        host: &str,
        port: u16,
        is_up: bool,
    ) -> String {
        match self {
            Layout::Spring => {
                let payload = json!({
                    "@class": "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance",
                    "metadata": { "instance_status": if is_up { "UP" } else { "OUT_OF_SERVICE" } },
                });
                let instance = json!({
                    "name": service,
                    "id": id,
                    "address": host,
                    "port": port,
                    "payload": payload,
                });
                instance.to_string()
            }
            Layout::Endpoints => format!(r#"{{"Op":0,"Addr":"{host}:{port}","Metadata":null}}"#),
            Layout::GoZero => format!("{host}:{port}"),
        }
    }
}

/// Runs rounds until the workload ends. Each has its own service and host.
pub(super) async fn run(mut client: Client, lane: u32) {
    for number in 1..=u8::MAX {
        if client.is_over() {
            return;
        }

        let layouts = [Layout::Spring, Layout::Endpoints, Layout::GoZero];
        let layout = *layouts.choose(&mut client.random).expect("there are layouts");
        let service = format!("steered-{lane}-{number}");
        let mut player = RoundRunner {
            client: &mut client,
            layout,
            directory: layout.directory(&service),
            service,
            host: format!("10.2.{lane}.{number}"),
            session: SessionId::NONE,
            is_up: true,
            is_drained: false,
            is_overridden: false,
            steps: Vec::new(),
        };
        let abandoned = player.run().await.err().map(|err| format!("{err:?}"));

        let RoundRunner { service, steps, .. } = player;
        let round = Round { name: format!("{service} ({layout:?})"), steps, abandoned };
        client.history.borrow_mut().rounds.push(round);
        client.pause(50..200).await;
    }
}

struct RoundRunner<'a> {
    client: &'a mut Client,
    layout: Layout,
    service: String,
    directory: String,
    host: String,
    session: SessionId,
    is_up: bool,
    is_drained: bool,
    is_overridden: bool,
    steps: Vec<Step>,
}

impl RoundRunner<'_> {
    async fn run(&mut self) -> Result<(), RequestError> {
        if self.layout == Layout::Spring {
            self.client.write(create_op(&self.directory, b"", CreateMode::Persistent)).await?;
        }
        self.restart().await?;

        for _ in 0..TURNS {
            self.read_all().await?;
            if self.client.is_over() {
                return Ok(());
            }
            self.take_turn().await?;
        }
        self.read_all().await
    }

    async fn take_turn(&mut self) -> Result<(), RequestError> {
        match self.client.random.random_range(0..6) {
            0 => self.restart().await?,
            // The znode of a drained instance may be gone, so there may be nothing to update.
            1 if !self.is_drained || is_etcd(&self.directory) => self.update().await?,
            2 if !self.is_drained => {
                self.client.drain(&self.host, DRAIN_DEADLINE_MS).await.and_then(expect_complete)?;
                self.is_drained = true;
                self.steps.push(Step::Drained);
            }
            3 => self.toggle_override().await?,
            4 if !self.is_drained => {
                self.client.deregister(&self.host).await?;
                self.steps.push(Step::Deregistered);
                self.read_all().await?;

                self.client.undo(&self.directory).await.and_then(expect_restored)?;
                self.steps.push(Step::Undone);
            }
            _ => self.client.pause(100..600).await,
        }
        Ok(())
    }

    /// Registers the same path in a new session. An etcd client does not wait for the old lease.
    async fn restart(&mut self) -> Result<(), RequestError> {
        let is_lease = is_etcd(&self.directory);
        if !is_lease && !self.session.is_none() {
            self.client.close(self.session).await?;
        }

        self.session = self.client.open(is_lease, TIMEOUT_MS).await?;
        self.is_drained = false;
        self.is_up = true;
        let op = put_op(&self.path(), &self.value(), self.session);
        self.register(op).await
    }

    /// Writes the registration again in the same session, possibly with another status.
    async fn update(&mut self) -> Result<(), RequestError> {
        if is_etcd(&self.directory) {
            return self.register(put_op(&self.path(), &self.value(), self.session)).await;
        }
        self.is_up = self.client.random.random_bool(0.5);
        self.register(set_data_op(&self.path(), self.value().as_bytes(), None)).await
    }

    async fn register(&mut self, op: Op) -> Result<(), RequestError> {
        self.client.write_in(self.session, op).await?;
        self.steps.push(Step::Registered { session: self.session.to_string(), is_up: self.is_up });
        Ok(())
    }

    /// Sets or removes the override, and waits until the leader has applied the change.
    async fn toggle_override(&mut self) -> Result<(), RequestError> {
        if self.is_overridden {
            self.client.remove_override(&self.host).await?;
            self.steps.push(Step::OverrideRemoved);
        } else {
            self.client.set_override(&self.host, 600).await?;
            self.steps.push(Step::OverrideSet);
        }
        self.is_overridden = !self.is_overridden;

        let expected = self.is_up && !self.is_drained && !self.is_overridden;
        for view in self.views() {
            for attempt in 1..=STALE_READS_MAX as u64 + 1 {
                if self.read(view).await? == expected {
                    break;
                }
                self.client.handle.sleep_ms(attempt * READ_BACKOFF_MS).await;
            }
        }
        Ok(())
    }

    fn path(&self) -> String {
        join(&self.directory, "1")
    }

    fn value(&self) -> String {
        self.layout.value(&self.service, "1", &self.host, 8080, self.is_up)
    }

    fn views(&self) -> [View; 2] {
        [if is_etcd(&self.directory) { View::EtcdPrefix } else { View::ZooKeeper }, View::Http]
    }

    async fn read_all(&mut self) -> Result<(), RequestError> {
        for view in self.views() {
            self.read(view).await?;
        }
        Ok(())
    }

    /// Records and returns whether `view` shows the instance as receiving traffic.
    async fn read(&mut self, view: View) -> Result<bool, RequestError> {
        let has_traffic = match view {
            View::Http => {
                let line = format!("GET /v1/services/{}", self.service);
                let (status, service) = self.client.http(&line, Value::Null).await?;
                if status != 200 && status != 404 {
                    return Err(RequestError::Unknown(service.to_string()));
                }
                let instance = &service["providers"][0];
                instance["status"] == "up" && instance["weight"] != 0
            }
            View::ZooKeeper => {
                let tree = self.client.read().await?;
                let data = tree.get(&self.path()).and_then(|znode| znode.bytes());
                let instance: Value =
                    serde_json::from_slice(data.unwrap_or_default()).unwrap_or_default();
                instance["payload"]["metadata"]["instance_status"] == "UP"
            }
            View::EtcdPrefix | View::EtcdResolver => {
                let tree = self.client.read().await?;
                !query_keys(&tree, KeyQuery::new(prefix_range(&self.directory))).is_empty()
            }
        };

        self.steps.push(Step::Read { view, has_traffic });
        Ok(has_traffic)
    }
}

/// Fails if a command reports that it skipped something, for example after a timeout.
fn expect_complete(response: Value) -> Result<Value, RequestError> {
    if response["refused"].get(0).is_some() {
        return Err(RequestError::Unknown(response.to_string()));
    }
    Ok(response)
}

/// Like `expect_complete`, but also fails if the undo restored nothing, as happens on a node that
/// missed the latest deletion.
fn expect_restored(response: Value) -> Result<Value, RequestError> {
    if response["restored"].get(0).is_none() {
        return Err(RequestError::Unknown(response.to_string()));
    }
    expect_complete(response)
}
