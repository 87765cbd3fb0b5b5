//! The addresses at which the clients of each protocol reach the nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use crate::client::{EtcdClient, HttpClient, TargetClient, ZkClient};
use crate::target::{Cluster, Placement};
use crate::workload::Clients;

/// Longer than in other workloads, because this one has many more clients on the same machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The request timeout in rounds, which are abandoned after a single failure.
const ROUND_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// How a client talks to roost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    ZooKeeper,
    Etcd,
    /// Like `Etcd`, but watches do not request previous values, which is the default of etcd's
    /// client libraries.
    EtcdWithoutPrevKv,
}

/// The addresses of a cluster whose nodes serve all three protocols.
pub struct Endpoints {
    /// The `roost` binary.
    pub(super) program: PathBuf,
    /// The working directory of the `roost` command, which contains the backups.
    pub(super) work_dir: TempDir,
    /// The data directory of each node.
    pub(super) data_dirs: Vec<PathBuf>,
    /// The nodes, for observers that bypass network faults.
    pub(super) places: Vec<Placement>,
    /// The proxies, by site and node.
    proxies: BTreeMap<(u8, u8), Proxies>,
}

struct Proxies {
    http: String,
    zk: String,
    etcd: String,
}

impl Endpoints {
    /// Collects the addresses of a cluster. Fails if its nodes do not serve all three protocols.
    pub fn new(cluster: &Cluster) -> Result<Endpoints, String> {
        let unsupported = || format!("{} does not support all protocols", cluster.system().name());

        let mut proxies = BTreeMap::new();
        for site in 1..=cluster.nodes() {
            for node in 1..=cluster.nodes() {
                let [zk, etcd] = cluster.zk_and_etcd(site, node).ok_or_else(unsupported)?;
                let http = cluster.client_addr(site, node);
                proxies.insert((site, node), Proxies { http, zk, etcd });
            }
        }

        let program = cluster.system().operator_program().ok_or_else(unsupported)?;
        let program = std::path::absolute(program).map_err(|err| err.to_string())?;
        let work_dir = TempDir::new()
            .map_err(|err| format!("cannot create a directory for backups: {err}"))?;

        let places = cluster.places().to_vec();
        let data_dirs = places.iter().map(|place| cluster.system().data_dir(place)).collect();
        Ok(Endpoints { program, work_dir, data_dirs, places, proxies })
    }

    /// Returns clients from `site` to all nodes, starting with the site's own node.
    pub(super) fn clients(&self, protocol: Protocol, site: u8) -> Result<Clients, String> {
        let nodes = self.places.len() as u8;

        let mut all = Vec::new();
        for offset in 0..nodes {
            let node = (site - 1 + offset) % nodes + 1;
            all.push(self.connect(protocol, site, node, REQUEST_TIMEOUT)?);
        }
        Ok(Clients { all, current: 0 })
    }

    /// Returns a client for a round, which uses only the node of its site.
    pub(super) fn client(
        &self,
        protocol: Protocol,
        site: u8,
    ) -> Result<Arc<dyn TargetClient>, String> {
        self.connect(protocol, site, site, ROUND_REQUEST_TIMEOUT)
    }

    /// Returns the HTTP address of a site's own node.
    pub(super) fn http_address(&self, site: u8) -> &str {
        &self.proxies[&(site, site)].http
    }

    fn connect(
        &self,
        protocol: Protocol,
        site: u8,
        node: u8,
        timeout: Duration,
    ) -> Result<Arc<dyn TargetClient>, String> {
        let Proxies { http, zk, etcd } = &self.proxies[&(site, node)];
        Ok(match protocol {
            Protocol::Http => Arc::new(HttpClient::new(node, http, timeout)?),
            Protocol::ZooKeeper => Arc::new(ZkClient::new(node, zk, timeout)),
            Protocol::Etcd => Arc::new(EtcdClient::new(node, etcd, timeout)?),
            Protocol::EtcdWithoutPrevKv => {
                Arc::new(EtcdClient::new(node, etcd, timeout)?.without_prev_kv())
            }
        })
    }
}
