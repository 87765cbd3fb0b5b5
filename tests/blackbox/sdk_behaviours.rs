//! Runs `clients/behaviours.json`, the table that all three libraries are tested against.

use std::collections::{BTreeMap, VecDeque};
use std::fs;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use roost::api::{Create, MultiOp};
use roost::client::{Error, ReadOptions};
use roost::sdk::{ChildChange, FollowedChildren, FollowedValue, Registry, ValueSource};

use crate::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};

#[derive(Deserialize)]
struct Row {
    name: String,
    #[serde(default)]
    except: BTreeMap<String, String>,
    steps: Vec<Step>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Step {
    #[serde(rename = "do")]
    action: String,
    path: String,
    data: String,
    version: Option<i32>,
    recursive: bool,
    #[serde(rename = "as", alias = "of")]
    follower: String,
    kind: String,
    count: Option<usize>,
    expect: Value,
    error: Option<String>,
}

enum Source {
    Value(Box<FollowedValue>),
    /// Also has the prefix that turns the name of a child into its path.
    Children(Box<FollowedChildren>, String),
}

/// A subscription, and what it has returned in the table's notation.
struct Follower {
    source: Source,
    state: Value,
    events: VecDeque<String>,
}

impl Follower {
    async fn advance(&mut self, root: &str) -> Result<(), Error> {
        let (children, prefix) = match &mut self.source {
            Source::Value(value) => {
                self.state = json!(value.next().await?.as_deref().map(text));
                return Ok(());
            }
            Source::Children(children, prefix) => (children, prefix),
        };

        let relative = |name: &str| name.strip_prefix(root).unwrap_or(name).to_owned();
        for change in children.next().await? {
            let (kind, child) = match change {
                ChildChange::Created(child) => ("created", child),
                ChildChange::Changed(child) => ("changed", child),
                ChildChange::Deleted(child) => ("deleted", child),
            };
            self.events.push_back(format!("{kind} {prefix}{}", relative(&child.name)));
        }

        let all = children.children().values();
        self.state = all.map(|child| (relative(&child.name), text(&child.data))).collect();
        Ok(())
    }
}

fn text(data: &[u8]) -> String {
    String::from_utf8_lossy(data).into_owned()
}

/// The state of one row.
struct Runner<'a> {
    node: &'a Node,
    registry: Registry,
    root: String,
    followers: BTreeMap<String, Follower>,
}

impl Runner<'_> {
    async fn run(&mut self, step: &Step) -> Result<(), Error> {
        let tree = self.registry.tree();
        let path = format!("{}{}", self.root, step.path);
        let data = step.data.clone().into_bytes();
        let version = step.version;

        match step.action.as_str() {
            "create" => {
                tree.create(&Create { path, data, parents: true, ..Create::default() }).await?;
            }
            "set" => _ = tree.set(&path, data, version).await?,
            "delete" if step.recursive => tree.delete_recursive(&path, version).await?,
            "delete" => _ = tree.delete(&path, version).await?,
            "check" => _ = tree.multi(&[MultiOp::Check { path, version }]).await?,
            "deny" => {
                _ = tree.set_acl(&path, &["world:anyone:cdwa".parse().unwrap()], None).await?
            }
            "exists" => {
                let znode = tree.exists(&path, ReadOptions::Linearizable).await?;
                let data = znode.map(|znode| text(&znode.payload.0.unwrap_or_default()));
                assert_eq!(json!(data), step.expect);
            }

            "follow" => {
                for index in 0..step.count.unwrap_or(1) {
                    let suffix = step.count.map_or(String::new(), |_| index.to_string());
                    let follower = self.follow(&step.kind, &(step.path.clone() + &suffix)).await?;
                    self.followers.insert(step.follower.clone() + &suffix, follower);
                }
            }
            "state" => {
                let follower = self.followers.get_mut(&step.follower).unwrap();
                while follower.state != step.expect {
                    follower.advance(&self.root).await?;
                }
            }
            "events" => {
                let follower = self.followers.get_mut(&step.follower).unwrap();
                for expected in step.expect.as_array().unwrap() {
                    while follower.events.is_empty() {
                        follower.advance(&self.root).await?;
                    }
                    assert_eq!(json!(follower.events.pop_front()), *expected);
                }
            }
            "unfollow" => drop(self.followers.remove(&step.follower).unwrap()),
            "streams" => wait_for_streams(self.node, step.expect.as_u64().unwrap()).await,
            other => panic!("unknown step: {other}"),
        }
        Ok(())
    }

    async fn follow(&self, kind: &str, relative: &str) -> Result<Follower, Error> {
        let Runner { registry, root, .. } = self;
        let path = format!("{root}{relative}");
        let source = match kind {
            "value" => Source::Value(registry.follow(ValueSource::Znode(path)).into()),
            "tree" => Source::Children(registry.follow_tree(&path).shared().into(), String::new()),
            _ => Source::Children(
                registry.follow_children(&path).shared().into(),
                format!("{relative}/"),
            ),
        };

        let mut follower = Follower { source, state: Value::Null, events: VecDeque::new() };
        follower.advance(root).await?;
        Ok(follower)
    }
}

async fn wait_for_streams(node: &Node, count: u64) {
    let expected = format!("roost_subscriptions {count}.0");
    eventually(&expected, async || {
        let page = reqwest::get(node.url("/metrics")).await.unwrap().text().await.unwrap();
        page.lines().any(|line| line == expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_sdk_behaves_as_the_table_of_all_libraries_says() {
    let table = fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/behaviours.json")).unwrap();
    let mut rows: Vec<Row> = serde_json::from_slice(&table).unwrap();
    rows.retain(|row| !row.except.contains_key("rust"));
    let cluster = Cluster::start(1).await;

    for (index, row) in rows.iter().enumerate() {
        let registry = Registry::at(&cluster.endpoints()).unwrap();
        let root = format!("/row{index}");
        registry.tree().create(&Create { path: root.clone(), ..Create::default() }).await.unwrap();

        let node = &cluster.nodes[0];
        let mut runner = Runner { node, registry, root, followers: BTreeMap::new() };
        for step in &row.steps {
            println!("{}: {step:?}", row.name);
            let outcome = timeout(WAIT_TIMEOUT, runner.run(step)).await.unwrap();
            assert_eq!(
                outcome.as_ref().err().map(Error::code),
                step.error.as_deref(),
                "{outcome:?}"
            );
        }
    }
}
