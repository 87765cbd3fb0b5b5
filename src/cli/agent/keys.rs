//! The template functions `key` and `keys`, and the task that keeps their values up to date.
//!
//! Rendering cannot wait for the network. A function therefore only records what it wants, and the
//! template is rendered again once that has been loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use minijinja::value::{Kwargs, Value};
use minijinja::{Environment, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use roost_client::client::model::{KeyInfo, KeyName, KeyStore, WatchEvent};
use roost_client::client::{Client, Error, KeyFilter, StreamUpdate, WatchFilter, WatchKind};
use roost_client::sdk::Registry;

/// The minimum time between two loads, so that keys that change constantly cause little load.
const RELOAD_PAUSE: Duration = Duration::from_millis(200);
/// The time between two loads while the registry is unavailable or refuses the watch.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a load, or the first message of a watch, may take before the keys count as stale. A
/// node sends that message within 1.5 s.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(4);

/// One call of a template function.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyRead {
    name: KeyName,
    is_prefix: bool,
}

impl KeyRead {
    /// Returns the watch that reports changes to the result, or `None` if the name is not valid.
    fn watch_filter(&self) -> Option<WatchFilter> {
        let (kind, path) = if self.is_prefix {
            (WatchKind::Subtree, self.name.subtree_root())
        } else {
            (WatchKind::Data, self.name.path())
        };
        Some(WatchFilter { kind, path: path.ok()?.to_string() })
    }
}

/// The values that a [`KeyRead`] has found, by key, or the reason why it has failed.
type KeyReadResult = Result<BTreeMap<String, String>, String>;
/// The results of all reads that have been loaded.
pub(super) type LoadedKeys = Arc<BTreeMap<KeyRead, KeyReadResult>>;

/// The keys that a template reads.
#[derive(Default)]
pub(super) struct TemplateKeys {
    wanted: watch::Sender<BTreeSet<KeyRead>>,
    pub(super) loaded: watch::Sender<LoadedKeys>,
    /// The reason why the loaded keys may be out of date, if there is one.
    pub(super) failure: watch::Sender<Option<String>>,
}

impl TemplateKeys {
    /// Starts one rendering. `namespace` is the default for Nacos entries.
    pub(super) fn functions(&self, namespace: &str) -> Arc<KeyFunctions> {
        Arc::new(KeyFunctions {
            namespace: namespace.to_owned(),
            loaded: self.loaded.borrow().clone(),
            used: Mutex::default(),
        })
    }

    /// Follows the keys that a rendering has used. If it `is_complete`, stops following all others.
    pub(super) fn follow_used(&self, functions: &KeyFunctions, is_complete: bool) {
        let mut used = functions.used.lock().clone();
        self.wanted.send_if_modified(|wanted| {
            if !is_complete {
                used.extend(wanted.iter().cloned());
            }
            let is_new = *wanted != used;
            *wanted = used;
            is_new
        });
    }

    /// Loads the wanted keys whenever they or their values change. `registry` supplies the
    /// addresses of the nodes. Never returns.
    pub(super) async fn keep_loaded(self: Arc<Self>, mut client: Client, registry: Registry) {
        let mut wanted = self.wanted.subscribe();
        loop {
            self.stale_if_slow(registry.learn_members()).await;
            client = client.with_fallbacks(&registry.client());

            let reads = wanted.borrow_and_update().clone();
            let (results, since) = match self.stale_if_slow(load_all(&client, &reads)).await {
                Ok(loaded) => loaded,
                Err(error) => {
                    self.failure.send_replace(Some(error.message().to_owned()));
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
            };

            self.failure.send_replace(None);
            let has_failed_reads = results.values().any(Result::is_err);
            self.loaded.send_if_modified(|loaded| {
                let is_new = **loaded != results;
                *loaded = Arc::new(results);
                is_new
            });

            tokio::select! {
                _ = wanted.changed() => {}
                () = self.wait_for_change(&client, &reads, since) => {}
                // The cause of a failed read can be outside the watched paths.
                () = sleep(POLL_INTERVAL), if has_failed_reads => {}
            }
        }
    }

    /// Waits for `request`, and marks the loaded keys as stale if that takes too long. The client
    /// silently moves on from a node that hangs, but changes are missed in the meantime.
    async fn stale_if_slow<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = std::pin::pin!(request);
        if let Ok(response) = timeout(CONFIRMATION_TIMEOUT, &mut request).await {
            return response;
        }

        if !self.loaded.borrow().is_empty() {
            self.failure.send_replace(Some("the registry does not respond".into()));
        }
        request.await
    }

    /// Returns whether performing `reads` again gives the loaded results.
    async fn is_up_to_date(&self, client: &Client, reads: &BTreeSet<KeyRead>) -> bool {
        let again = self.stale_if_slow(load_all(client, reads)).await;
        again.is_ok_and(|(results, _)| **self.loaded.borrow() == results)
    }

    /// Waits until the result of one of `reads` may have changed after the zxid `since`.
    async fn wait_for_change(&self, client: &Client, reads: &BTreeSet<KeyRead>, since: u64) {
        let filters: Vec<WatchFilter> = reads.iter().filter_map(KeyRead::watch_filter).collect();
        if filters.is_empty() {
            return std::future::pending().await;
        }

        let mut stream = client.watch(&filters, Some(since));

        // A stream only reports that it is stale once it has been connected.
        let mut update = self.stale_if_slow(stream.next_update()).await;

        // For the same reason, it cannot know which cluster `since` came from. The address may have
        // begun to lead to another one after the load.
        let is_quiet = matches!(update, Ok(StreamUpdate::Event(WatchEvent::Progress { .. })));
        if is_quiet && !self.is_up_to_date(client, reads).await {
            return;
        }

        loop {
            match update {
                Ok(StreamUpdate::Event(WatchEvent::Progress { .. })) if stream.is_stale() => {}
                Ok(StreamUpdate::Stale { .. }) => {
                    self.failure.send_replace(Some("no node with a quorum confirms them".into()));
                }
                Ok(StreamUpdate::Current | StreamUpdate::Event(WatchEvent::Progress { .. })) => {
                    self.failure.send_replace(None);
                }
                Ok(_) => return sleep(RELOAD_PAUSE).await,
                Err(_) => return sleep(POLL_INTERVAL).await,
            }
            update = stream.next_update().await;
        }
    }
}

/// Performs all reads. Also returns a zxid that none of the results is older than. Fails if the
/// registry is unavailable.
async fn load_all(
    client: &Client,
    reads: &BTreeSet<KeyRead>,
) -> Result<(BTreeMap<KeyRead, KeyReadResult>, u64), Error> {
    let mut results = BTreeMap::new();
    if reads.is_empty() {
        return Ok((results, 0));
    }

    let version: serde_json::Value =
        client.ask("/v1/version", &[("consistency", Some("stale"))]).await?;
    for read in reads {
        let found = if read.is_prefix {
            client.complete_keys(&KeyFilter::values_under(&read.name)).await.map(|list| list.keys)
        } else {
            client.key(&read.name).await.map(|key| vec![key.info])
        };

        let result = match found {
            Ok(keys) => keys.into_iter().map(text_entry).collect(),
            Err(error) if error.is("no_node") => Ok(BTreeMap::new()),
            Err(error) if matches!(error.status(), Some(400..=404)) => Err(error.to_string()),
            Err(error) => return Err(error),
        };
        results.insert(read.clone(), result);
    }
    Ok((results, version["zxid"].as_u64().unwrap_or(0)))
}

/// Returns a key with its value. Fails for a binary value, which a template would corrupt.
fn text_entry(info: KeyInfo) -> Result<(String, String), String> {
    match String::from_utf8(info.value.and_then(|value| value.0).unwrap_or_default()) {
        Ok(value) => Ok((info.key, value)),
        Err(_) => Err(format!("the value of {:?} is not UTF-8 text", info.key)),
    }
}

/// The state of the template functions during one rendering.
#[derive(Default)]
pub(super) struct KeyFunctions {
    namespace: String,
    loaded: LoadedKeys,
    used: Mutex<BTreeSet<KeyRead>>,
}

impl KeyFunctions {
    pub(super) fn add_to(self: &Arc<Self>, environment: &mut Environment<'_>) {
        let functions = self.clone();
        environment
            .add_function("key", move |key: String, options: Kwargs| functions.key(&key, &options));

        let functions = self.clone();
        environment.add_function("keys", move |prefix: String, options: Kwargs| {
            functions.keys(&prefix, &options)
        });
    }

    /// Returns whether the template has asked for keys that have not been loaded yet.
    pub(super) fn is_waiting(&self) -> bool {
        self.used.lock().iter().any(|read| !self.loaded.contains_key(read))
    }

    fn key(&self, key: &str, options: &Kwargs) -> Result<Value, minijinja::Error> {
        let default: Option<Value> = options.get("default")?;
        let name = self.name(key, options)?;
        let missing = format!("{name} does not exist: create it, or pass default=\"...\"");

        let Some(values) = self.read(KeyRead { name, is_prefix: false })? else {
            return Ok(Value::from(""));
        };
        values.get(key).map(Value::from).or(default).ok_or_else(|| failure(missing))
    }

    fn keys(&self, prefix: &str, options: &Kwargs) -> Result<Value, minijinja::Error> {
        let values = self.read(KeyRead { name: self.name(prefix, options)?, is_prefix: true })?;
        let relative = values.into_iter().flatten().filter_map(|(key, value)| {
            Some((Value::from(key.strip_prefix(prefix)?), Value::from(value)))
        });
        Ok(relative.collect())
    }

    /// Builds the name of a key from the arguments of a function. Fails for unknown arguments.
    fn name(&self, key: &str, options: &Kwargs) -> Result<KeyName, minijinja::Error> {
        let store: Option<&str> = options.get("store")?;
        let namespace: Option<&str> = options.get("namespace")?;
        options.assert_all_used()?;

        let store = match store {
            Some(store) => store.parse::<KeyStore>().map_err(failure)?,
            None if namespace.is_some() => KeyStore::Nacos,
            None => KeyStore::Consul,
        };
        let default = if store == KeyStore::Nacos { self.namespace.as_str() } else { "" };
        let name = KeyName::new(store, namespace.unwrap_or(default), key.as_bytes());
        name.map_err(|err| failure(err.reason))
    }

    /// Returns the values that `read` has found, or `None` if it has not been loaded yet. Rendering
    /// then goes on with a placeholder, so that one attempt discovers as many reads as possible.
    fn read(&self, read: KeyRead) -> Result<Option<&BTreeMap<String, String>>, minijinja::Error> {
        let result = self.loaded.get(&read).map(Result::as_ref).transpose();
        self.used.lock().insert(read);
        result.map_err(|reason| failure(reason.clone()))
    }
}

fn failure(reason: String) -> minijinja::Error {
    minijinja::Error::new(ErrorKind::InvalidOperation, reason)
}
