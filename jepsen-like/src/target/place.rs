//! Where a node runs: its directory, addresses and process environment.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ::roost::client::Client;
use ::roost::client::model::Member;

/// The directory and addresses of a node.
#[derive(Clone, Debug)]
pub struct Placement {
    /// The node's number, starting at 1.
    pub node: u8,
    /// The node's member id. This equals `node` until the node rejoins as a new member.
    pub id: u64,
    /// The directory for the node's files.
    pub dir: PathBuf,
    /// The address that the node listens on.
    pub host: Ipv4Addr,
    /// The port for the workload's clients.
    pub client: u16,
    /// The port of the HTTP API. This equals `client` unless the clients use another protocol.
    pub http: u16,
    /// The ports for ZooKeeper and etcd clients, if the node serves them in addition to HTTP
    /// clients.
    pub zk_and_etcd: Option<[u16; 2]>,
    /// The port for peers. A system with a single port uses `client` instead.
    pub peer: u16,
    /// The address at which peers reach this node, usually a proxy.
    pub peer_addr: String,
    /// The addresses at which this node reaches its peers, by node number.
    pub others: BTreeMap<u8, String>,
    /// For systems whose nodes reach each other by host name: every node's number, peer port and
    /// election port.
    pub named: Vec<(u8, u16, u16)>,
    /// The address of the message bus, for a system that replicates over one.
    pub bus: Option<String>,
}

impl Placement {
    /// Returns the placement of `node` under the cluster directory `dir`, without any ports
    /// assigned.
    pub fn new(dir: &Path, node: u8) -> Placement {
        Placement {
            node,
            id: u64::from(node),
            dir: dir.join(format!("n{node}")),
            host: Ipv4Addr::LOCALHOST,
            client: 0,
            http: 0,
            zk_and_etcd: None,
            peer: 0,
            peer_addr: String::new(),
            others: BTreeMap::new(),
            named: Vec::new(),
            bus: None,
        }
    }

    /// Returns the file that receives the node's output.
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Describes the node as a cluster member for roost's HTTP API.
    pub fn member(&self) -> Member {
        Member {
            node: self.id,
            peer_addr: self.peer_addr.clone(),
            http_addr: self.addr(),
            zk_addr: None,
        }
    }

    /// Returns a client that bypasses all network faults, with a short timeout and no retries.
    pub fn observer(&self) -> Result<Client, String> {
        let client = Client::new(vec![self.addr()]).map_err(|err| err.to_string())?;
        Ok(client.with_timeout(Duration::from_millis(500)).impatient())
    }

    /// Returns the address of the node's HTTP API, which bypasses all network faults.
    pub fn addr(&self) -> String {
        format!("{}:{}", self.host, self.http)
    }
}

/// The environment in which a node's process is started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeEnv {
    /// Additional environment variables.
    pub variables: Vec<(String, String)>,
    /// A command prefix, such as `nsenter`, that runs the node's command in its namespace.
    pub prefix: Vec<String>,
    /// The node's own address, at which peers reach it directly. If `None`, the node is on the
    /// loopback interface, behind proxies.
    pub host: Option<Ipv4Addr>,
    /// A named pipe that receives the node's standard error instead of its log file.
    pub stderr: Option<PathBuf>,
}

impl NodeEnv {
    /// Returns `command` with this environment's prefix and variables applied.
    pub(super) fn wrap(&self, command: Command) -> Command {
        let mut wrapped = match &self.prefix[..] {
            [] => command,
            [program, arguments @ ..] => {
                let mut wrapped = Command::new(program);
                wrapped.args(arguments).arg(command.get_program()).args(command.get_args());
                for (name, value) in command.get_envs() {
                    match value {
                        Some(value) => wrapped.env(name, value),
                        None => wrapped.env_remove(name),
                    };
                }
                wrapped
            }
        };

        wrapped.envs(self.variables.iter().map(|(name, value)| (name, value)));
        wrapped
    }
}
