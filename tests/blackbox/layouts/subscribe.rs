//! `/v1/services/NAME/subscribe` and `roost watch NAME` follow the instances of every layout.

use std::collections::BTreeMap;

use roost::client::Watch;
use roost::client::model::{ChangeKind, Payload, WatchEvent};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::table::{Exception, Table, in_both_modes, send};
use super::ways::Way;
use crate::harness::{Process, WAIT_TIMEOUT, create_log};

const CANNOT_DRAIN: Exception = Exception {
    applies: |row| matches!(row.way(), Way::Motan | Way::Kratos | Way::Serverset | Way::Custom),
    reason: "the format cannot tell its own clients about a drain",
};

/// A client that knows only the native format, and reads only the first watch of a snapshot.
struct Subscriber {
    watch: Watch,
    /// The data of each instance, by its path.
    instances: BTreeMap<String, Value>,
}

impl Subscriber {
    async fn start(table: &Table, service: &str) -> Subscriber {
        let watch = table.cluster.client_from(0).watch_registrations(service, None);
        let mut subscriber = Subscriber { watch, instances: BTreeMap::new() };
        subscriber.apply_next().await;
        subscriber
    }

    async fn apply_next(&mut self) {
        let parse = |payload: &Payload| -> Value {
            serde_json::from_slice(payload.0.as_deref().unwrap()).unwrap()
        };

        match self.watch.next().await.unwrap() {
            WatchEvent::Snapshot(snapshot) => {
                let znodes = snapshot.watches[0].znodes.iter();
                self.instances = znodes.map(|it| (it.path.clone(), parse(&it.payload))).collect();
            }
            WatchEvent::Change(txn) => {
                for change in txn.changes.iter().filter(|it| !it.path.ends_with("/providers")) {
                    let previous = match change.kind {
                        ChangeKind::Deleted => self.instances.remove(&change.path),
                        _ => self.instances.insert(change.path.clone(), parse(&change.payload)),
                    };
                    assert_eq!(previous.is_none(), change.kind == ChangeKind::Created, "{txn:?}");
                }
            }
            WatchEvent::Reset(_) | WatchEvent::Progress { .. } => {}
        }
    }

    /// Applies events until there are `total` instances, of which `up` receive traffic.
    async fn reach(&mut self, total: usize, up: usize) {
        let is_up = |instance: &&Value| instance["status"] == "up";
        let following = async {
            while (self.instances.len(), self.instances.values().filter(is_up).count())
                != (total, up)
            {
                self.apply_next().await;
            }
        };
        let result = timeout(WAIT_TIMEOUT, following).await;
        assert!(result.is_ok(), "expected {up} of {total} to be up: {:?}", self.instances);
    }
}

#[tokio::test]
async fn a_subscriber_sees_every_instance_register_drain_and_leave() {
    in_both_modes(async |table| {
        let rows = table.rows("web");
        table
            .check("subscribe", &rows, [Ok(()), Ok(())], &[CANNOT_DRAIN], async |row| {
                let mut subscriber = Subscriber::start(table, row.service()).await;
                for instance in row.instances() {
                    table.register(instance, None).await.unwrap();
                }
                let count = row.instances().count();
                subscriber.reach(count, count).await;

                let host = &row.instance.host;
                let own =
                    subscriber.instances.iter().find(|(_, data)| data["host"] == host.as_str());
                let body =
                    json!({"instance": own.unwrap().0, "wait": "none", "deadline_ms": 300_000});
                let drained = send(table.request("http", "POST /v1/drain", None).json(&body)).await;
                if drained.is_ok() {
                    subscriber.reach(count, count - 1).await;
                }
                assert_eq!(
                    Subscriber::start(table, row.service()).await.instances,
                    subscriber.instances
                );

                let path =
                    body["instance"].as_str().unwrap().replace('%', "%25").replace('#', "%23");
                send(table.request("http", &format!("DELETE /v1/znodes{path}"), None))
                    .await
                    .unwrap();
                subscriber.reach(count - 1, count - 1).await;
                drained.map(drop)
            })
            .await;
    })
    .await;
}

#[tokio::test]
async fn roost_watch_prints_only_the_instances_that_the_client_may_read() {
    let table = Table::start(true).await;
    let log = create_log(table.cluster.dir.path(), "watch.log");
    let mut watch = Process::roost(&["watch", "orders"], &table.shell.endpoints, &log);
    watch.wait_for_output("waiting for instances").await;

    let layout = r#"{"pattern":"/mesh/{service}/{id}","read":"address_data"}"#;
    for (line, expected) in [
        ("create --parents /services/orders/config one", ""),
        ("set /services/orders/config two", ""),
        ("create --parents /service/orders/provider/leader 127.0.0.1:1", ""),
        ("create /service/orders/provider/a starting", ""),
        ("set /service/orders/provider/a 127.0.0.1:2", r#"+ /service/orders/provider/a {"host""#),
        ("set /service/orders/provider/a stopping", "- /service/orders/provider/a"),
        ("create --parents /mesh/orders/b 127.0.0.1:3", ""),
        (&*format!("policy set layout mesh '{layout}' --reason test"), "+ /mesh/orders/b"),
        ("setacl /mesh/orders world:anyone:c", "- /mesh/orders/b"),
        ("create /mesh/orders/private 127.0.0.1:4", ""),
        ("create /service/orders/provider/c 127.0.0.1:5", "+ /service/orders/provider/c"),
    ] {
        let output = table.shell.run(line).await;
        assert_eq!(output.code, 0, "{line}: {output:?}");
        watch.wait_for_output(expected).await;
    }

    let output = watch.output();
    assert_eq!(output.lines().filter(|line| !line.starts_with("roost:")).count(), 5, "{output}");
}
