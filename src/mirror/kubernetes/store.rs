//! Reads and writes the copies in roost.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;

use roost_client::client::model::{Create, Provider};
use roost_client::client::{Client, Error, ReadOptions};
use roost_core::registry::{Instance, MIRROR_CLUSTER};

use super::planner::{CopyOutcome, CopyRequest, StoredCopy};
use crate::mirror::registry::{CONCURRENCY, MARK};

/// The number of copies to request per page. Small pages keep the watch from waiting for the
/// parser.
const PAGE_COPIES: &str = "1000";
/// The minimum timeout for a page, which holds whole services however large they are.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A page of `GET /v1/search`.
#[derive(Deserialize)]
struct SearchPage {
    instances: Vec<SearchHit>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct SearchHit {
    namespace: String,
    #[serde(flatten)]
    instance: Provider,
}

/// The copies of one Kubernetes cluster's endpoints.
#[derive(Debug)]
pub(crate) struct CopyStore {
    client: Client,
    pub(super) cluster: String,
}

impl CopyStore {
    /// Refers to the copies that are marked with the name `cluster`.
    pub(crate) fn new(client: &Client, cluster: &str) -> CopyStore {
        let client = client.with_reads(ReadOptions::Linearizable);
        CopyStore { client, cluster: cluster.to_owned() }
    }

    /// Returns all copies that the client may read, in all namespaces, by path.
    pub(super) async fn find_all(&self) -> Result<BTreeMap<String, StoredCopy>, Error> {
        let text = format!("{MIRROR_CLUSTER}={}", self.cluster);
        let client = self.client.with_timeout(self.client.timeout().max(PAGE_TIMEOUT));
        let mut copies = BTreeMap::new();
        let mut after = None;

        loop {
            let query = [
                ("text", Some(text.as_str())),
                ("limit", Some(PAGE_COPIES)),
                ("after", after.as_deref()),
            ];
            let page: SearchPage = client.ask("/v1/search", &query).await?;

            for SearchHit { namespace, instance } in page.instances {
                // A linked site may export its own copies of the same cluster.
                let is_imported = instance.site.is_some() || namespace.starts_with('@');
                let is_persistent = instance.layout == "roost" && instance.session.is_none();
                if is_persistent
                    && !is_imported
                    && let Some(copy) = self.recognize(&instance.metadata, instance.version)
                {
                    copies.insert(instance.path, copy);
                }
            }

            after = page.next;
            if after.is_none() {
                return Ok(copies);
            }
        }
    }

    /// Deletes all copies, and returns how many there were.
    pub(crate) async fn delete_all(&self) -> Result<usize, Error> {
        let delete = async |path: String| match self.client.delete(&path, None).await {
            Err(err) if err.is("no_node") => Ok(0),
            result => result.map(|_| 1),
        };

        let paths = stream::iter(self.find_all().await?.into_keys());
        let deletions = paths.map(&delete).buffer_unordered(CONCURRENCY);
        deletions.try_fold(0, async |total, deleted| Ok(total + deleted)).await
    }

    /// Sends one request for the copy at `path`.
    pub(super) async fn send(&self, path: &str, request: CopyRequest) -> CopyOutcome {
        let result = match request {
            CopyRequest::Read => self.read(path).await,
            CopyRequest::Write { data, mark, version } => {
                let withdrawn_version = version.filter(|_| !wants_traffic(&data));
                match (self.write(path, data, version).await, withdrawn_version) {
                    (Ok(version), _) => {
                        Ok(CopyOutcome::Changed(Some(StoredCopy { mark, version })))
                    }
                    // An admission rule, for example, must not keep a terminating pod in service.
                    (Err(err), Some(version))
                        if matches!(classify(&err), CopyOutcome::Rejected(_)) =>
                    {
                        self.delete(path, version).await
                    }
                    (Err(err), _) => Err(err),
                }
            }
            CopyRequest::Delete { version } => self.delete(path, version).await,
        };
        result.unwrap_or_else(|err| classify(&err))
    }

    async fn read(&self, path: &str) -> Result<CopyOutcome, Error> {
        let znode = match self.client.get(path, ReadOptions::Linearizable).await {
            Err(err) if err.is("no_node") => return Ok(CopyOutcome::Found(None)),
            result => result?,
        };

        let instance = serde_json::from_slice::<Instance>(&znode.payload.0.unwrap_or_default());
        let copy = instance
            .ok()
            .filter(|_| znode.stat.ephemeral_owner.is_none())
            .and_then(|instance| self.recognize(&instance.metadata, znode.stat.version));
        Ok(match copy {
            Some(copy) => CopyOutcome::Found(Some(copy)),
            None => CopyOutcome::Foreign,
        })
    }

    /// Creates or replaces a copy, and returns its new version.
    async fn write(&self, path: &str, data: Vec<u8>, version: Option<i32>) -> Result<i32, Error> {
        if version.is_some() {
            return Ok(self.client.set(path, data, version).await?.stat.version);
        }

        let create = Create { path: path.to_owned(), data, parents: true, ..Create::default() };
        Ok(self.client.create(&create).await?.stat.version)
    }

    async fn delete(&self, path: &str, version: i32) -> Result<CopyOutcome, Error> {
        self.client.delete(path, Some(version)).await.map(|_| CopyOutcome::Changed(None))
    }

    /// Returns the copy that an instance with `metadata` is, if it belongs to this cluster.
    fn recognize(&self, metadata: &BTreeMap<String, String>, version: i32) -> Option<StoredCopy> {
        if metadata.get(MIRROR_CLUSTER) != Some(&self.cluster) {
            return None;
        }
        Some(StoredCopy { mark: metadata.get(MARK)?.clone(), version })
    }
}

/// Returns whether the copy with `data` would receive traffic.
fn wants_traffic(data: &[u8]) -> bool {
    serde_json::from_slice::<Instance>(data).is_ok_and(|instance| instance.wants_traffic())
}

fn classify(err: &Error) -> CopyOutcome {
    if ["node_exists", "bad_version", "no_node"].contains(&err.code()) {
        return CopyOutcome::Conflict;
    }

    // A request that fails on its own must not hold up the others, least of all the removals.
    let is_about_this_copy = err.is("quota_exceeded")
        || err.status().is_some_and(|status| status < 500 && ![401, 408, 429].contains(&status));
    if is_about_this_copy {
        CopyOutcome::Rejected(err.to_string())
    } else {
        CopyOutcome::Failed(err.to_string())
    }
}
