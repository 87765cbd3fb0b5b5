//! Mixes writes through all protocols with ACL changes, deletions, undo and restore.
//!
//! Every value is unique, so a value in a response identifies the write that it came from. A
//! restricted znode admits only 127.0.0.1, and the *stranger* reads from 127.0.0.2.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{Rng, SeedableRng};
use roost_net::testing::sample_or_full;
use serde_json::{Value, json};

use crate::etcd::{NO_LEASE, encode};
use crate::harness::{from_env, seed};
use crate::protocols::TestNode;
use crate::zookeeper::{EPHEMERAL, ZooKeeper};

/// One folder is a prefix of the other, as plain text.
const FOLDERS: [&str; 2] = ["a", "ab"];
const NAMES: [&str; 2] = ["x", "y"];
const ROOTS: [&str; 4] = ["/consul/kv", "/etcd", "/nacos", "/app"];

/// A znode with data.
#[derive(Clone, Debug, PartialEq)]
struct Stored {
    data: String,
    mzxid: u64,
}

/// The znodes that have data, by path.
type State = BTreeMap<String, Stored>;

struct Run {
    node: TestNode,
    random: StdRng,
    owner: reqwest::Client,
    stranger: reqwest::Client,
    zookeeper: ZooKeeper,
    sessions: [String; 2],
    lease: String,
    backup: String,
    values_written: u64,
    /// Every value that each znode has had.
    versions: BTreeMap<String, BTreeSet<String>>,
    /// The values that a plain read denied to the stranger when it last had the chance.
    secrets: BTreeSet<String>,
}

fn is_under(root: &str, path: &str) -> bool {
    path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn select(state: &State, is_wanted: impl Fn(&str) -> bool) -> Vec<(&String, &Stored)> {
    state.iter().filter(|(path, _)| is_wanted(path)).collect()
}

impl Run {
    async fn start() -> Run {
        let node = TestNode::start().await;
        let client_at = |last: u8| {
            let address = IpAddr::V4(Ipv4Addr::new(127, 0, 0, last));
            reqwest::Client::builder().no_proxy().local_address(address).build().unwrap()
        };

        Run {
            random: StdRng::seed_from_u64(seed()),
            owner: client_at(1),
            stranger: client_at(2),
            zookeeper: node.connect().await,
            sessions: [node.consul_session().await, node.consul_session().await],
            lease: node.etcd.grant().await,
            backup: String::new(),
            values_written: 0,
            versions: BTreeMap::new(),
            secrets: BTreeSet::new(),
            node,
        }
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices.choose(&mut self.random).unwrap()
    }

    fn url(&self, path: &str) -> String {
        self.node.cluster.nodes[0].url(path)
    }

    async fn read(&self, client: &reqwest::Client, path: &str) -> String {
        client.get(self.url(path)).send().await.unwrap().text().await.unwrap()
    }

    /// Returns what `client` can read now.
    async fn state(&self, client: &reqwest::Client) -> State {
        let watches = ROOTS.map(|root| format!("watch=subtree:{root}")).join("&");
        let body = self.read(client, &format!("/v1/poll?{watches}")).await;
        let poll: Value = serde_json::from_str(&body).unwrap();

        let mut state = State::new();
        let watches = poll["snapshot"]["watches"].as_array().unwrap_or_else(|| panic!("{poll}"));
        for znode in watches.iter().flat_map(|watch| watch["znodes"].as_array().unwrap()) {
            if let Some(data) = znode["data"].as_str().filter(|data| !data.is_empty()) {
                let mzxid = znode["stat"]["mzxid"].as_u64().unwrap();
                let path = znode["path"].as_str().unwrap().to_owned();
                state.insert(path, Stored { data: data.to_owned(), mzxid });
            }
        }
        state
    }

    /// Writes a new value to a random key of a random protocol. Odd values have their number as an
    /// attribute.
    async fn write(&mut self) {
        self.values_written += 1;
        let number = self.values_written;
        let value = format!("value-{number:06}");
        let attribute = if number % 2 == 1 { number.to_string() } else { String::new() };
        let (folder, name) = (self.pick(&FOLDERS), self.pick(&NAMES));
        let node = &self.node;

        match self.random.random_range(0..8) {
            0 | 1 => {
                let flags = number * (number % 2);
                let request = format!("PUT /v1/kv/{folder}/{name}?flags={flags}");
                assert_eq!(node.consul(&request, &value).await.0, 200);
            }
            2 => node.etcd.put(&format!("{folder}/{name}"), &value, NO_LEASE).await,
            3 => {
                let entry =
                    format!("group={folder}&dataId={name}&content={value}&desc={attribute}");
                assert_eq!(node.nacos(&format!("POST /nacos/v1/cs/configs?{entry}")).await.0, 200);
            }
            4 => {
                let url = self.url(&format!("/v1/znodes/app/{folder}/{name}"));
                self.owner.post(format!("{url}?parents=true")).send().await.unwrap();
                self.owner.put(url).body(value).send().await.unwrap().error_for_status().unwrap();
            }
            5 | 6 => {
                // The lock changes hands, if the other session has it.
                self.sessions.reverse();
                for (verb, session) in ["release", "acquire"].iter().zip(&self.sessions) {
                    node.consul(&format!("PUT /v1/kv/{folder}/lock?{verb}={session}"), &value)
                        .await;
                }
            }
            _ => {
                node.etcd.put_if_absent(&format!("{folder}/lock"), &value, &self.lease).await;

                let lock = format!("/app/{folder}/lock");
                if node.exists(&format!("/app/{folder}")).await
                    && !self.zookeeper.delete(&lock).await
                {
                    self.zookeeper.create_with(&lock, "holder", EPHEMERAL).await;
                }
            }
        }
    }

    /// Deletes a key or a folder, and returns the path that it named.
    async fn delete(&mut self) -> String {
        let (folder, name) = (self.pick(&FOLDERS), self.pick(&NAMES));
        let root = self.pick(&ROOTS);
        let node = &self.node;

        match self.random.random_range(0..5) {
            0 => {
                node.consul(&format!("DELETE /v1/kv/{folder}/{name}"), "").await;
                format!("/consul/kv/{folder}/={name}")
            }
            1 => {
                node.consul(&format!("DELETE /v1/kv/{folder}/?recurse"), "").await;
                format!("/consul/kv/{folder}")
            }
            2 => {
                node.etcd.delete_directory(folder).await;
                format!("/etcd/{folder}")
            }
            3 => {
                node.nacos(&format!("DELETE /nacos/v1/cs/configs?group={folder}&dataId={name}"))
                    .await;
                format!("/nacos/{folder}/{name}")
            }
            _ => {
                node.shell.run(&format!("rm -r {root}/{folder}")).await;
                format!("{root}/{folder}")
            }
        }
    }

    /// Returns the path of a key that has existed at some time, or of its folder.
    fn known_path(&mut self) -> String {
        let keys = self.versions.keys();
        let path = keys.choose(&mut self.random).unwrap();
        let (folder, _) = path.rsplit_once('/').unwrap();
        if self.random.random_bool(0.5) { path.clone() } else { folder.to_owned() }
    }

    async fn change_acl(&mut self) {
        let path = self.known_path();
        let is_open = self.random.random_bool(0.25);
        let (scheme, id) = if is_open { ("world", "anyone") } else { ("ip", "127.0.0.1") };

        let acl = json!({"acl": [{"scheme": scheme, "id": id, "perms": "cdrwa"}]});
        let request = self.owner.put(self.url(&format!("/v1/acl{path}"))).json(&acl);
        if request.send().await.unwrap().status().is_success() && is_open {
            for value in self.versions.get(&path).into_iter().flatten() {
                self.secrets.remove(value);
            }
        }
    }

    /// Notes the current values, and checks that each key has the attributes of its value.
    async fn observe(&mut self) -> State {
        let state = self.state(&self.owner).await;
        let public = self.state(&self.stranger).await;

        // The ZooKeeper client sends no heartbeats of its own.
        self.zookeeper.version("/").await;

        for (path, Stored { data, .. }) in &state {
            let Some(number) = data.strip_prefix("value-") else { continue };
            let versions = self.versions.entry(path.clone()).or_default();
            versions.insert(data.clone());
            if public.contains_key(path) {
                self.secrets.remove(data);
            } else {
                self.secrets.extend(versions.iter().cloned());
            }

            let has_attributes = is_under("/consul", path) || is_under("/nacos", path);
            if has_attributes && !path.ends_with("lock") {
                let details = state.get(&format!("{path}/details"));
                let details: Value =
                    details.map_or(Value::Null, |znode| serde_json::from_str(&znode.data).unwrap());
                let desc = details["desc"].as_str().map(|text| text.parse().unwrap());
                let attribute = desc.or(details["flags"].as_u64()).unwrap_or(0);

                let number: u64 = number.parse().unwrap();
                assert_eq!(attribute, number * (number % 2), "{path} is {data} with {details}");
            }
        }
        state
    }

    /// Checks that no read of the past gives the stranger a value that a plain read denies.
    async fn check_past_reads(&mut self, state: &State) {
        let latest = state.values().map(|znode| znode.mzxid).max().unwrap_or(1);
        let since = self.random.random_range(1..=latest);
        let root = self.pick(&ROOTS);
        let key = format!("{}/{}", self.pick(&FOLDERS), self.pick(&NAMES));

        let url = format!("http://127.0.0.1:{}/v3/kv/range", self.node.etcd.port);
        let range = self.stranger.post(url).json(&json!({"key": encode(&key), "revision": since}));
        let responses = [
            range.send().await.unwrap().text().await.unwrap(),
            self.read(&self.stranger, "/v1/edits?limit=10000").await,
            self.read(&self.stranger, &format!("/v1/poll?watch=subtree:{root}&since={since}"))
                .await,
        ];

        for response in responses {
            let is_revealed =
                |value: &&String| response.contains(*value) || response.contains(&encode(value));
            assert_eq!(self.secrets.iter().find(is_revealed), None, "{response}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_undos_and_restores_keep_to_their_path_and_leave_locks_and_secrets_alone() {
    let mut run = Run::start().await;
    for _ in 0..24 {
        run.write().await;
        run.observe().await;
    }
    run.backup = run.node.back_up().await;

    let mut before = run.observe().await;
    let mut repairs = 0;
    for step in 0..from_env("ROOST_OPS", sample_or_full(30, 100)) {
        // The path that the step names, and the command that undoes or restores it.
        let mut named = None;
        let mut command = None;
        match run.random.random_range(0..10) {
            0..3 => run.write().await,
            3 => run.change_acl().await,
            4 | 5 => named = Some(run.delete().await),
            choice => {
                let path = run.known_path();
                let restore = format!("restore {} --path {path} --force", run.backup);
                command = Some(match choice {
                    6 => restore,
                    7 => format!("{restore} --overwrite"),
                    _ => format!("undo {path}"),
                });
                named = Some(path);
            }
        }

        let mut outcome = None;
        if let Some(command) = &command {
            outcome = Some(run.node.shell.run(command).await);
        }
        let after = run.observe().await;
        let context = format!("step {step}: {named:?} {command:?} {outcome:?}");

        if let Some(named) = &named {
            let is_outside = |path: &str| !is_under(named, path);
            assert_eq!(select(&after, is_outside), select(&before, is_outside), "{context}");
        }
        if let (Some(command), Some(outcome)) = (&command, &outcome) {
            // An undo can give a ZooKeeper lock back to the client that still believes to hold it.
            let is_lock = |path: &str| {
                let is_returned = command.starts_with("undo")
                    && is_under("/app", path)
                    && !before.contains_key(path);
                path.contains("lock") && !is_returned
            };
            assert_eq!(select(&after, is_lock), select(&before, is_lock), "{context}");
            assert!(outcome.code == 0 || after == before, "only a part was applied in {context}");
            repairs += u32::from(after != before);
        }

        run.check_past_reads(&after).await;
        before = after;
    }
    assert!(repairs > 0, "no undo or restore has changed anything");
}
