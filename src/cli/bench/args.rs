//! The arguments of `roost bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Subcommand, ValueEnum};

use crate::cli::parse;

#[derive(Debug, clap::Args)]
pub struct BenchArgs {
    /// The workload to run.
    #[command(subcommand)]
    pub load: BenchLoad,
}

/// The available workloads.
#[derive(Debug, Subcommand)]
pub enum BenchLoad {
    /// Benchmark writes to znodes.
    Write(LoadArgs),
    /// Benchmark reads of znodes.
    Read {
        #[command(flatten)]
        load: LoadArgs,
        /// Consistency level of the reads.
        #[arg(long, default_value = "linearizable", value_parser = ["linearizable", "sequential", "stale"])]
        consistency: String,
    },
    /// Benchmark a mix of reads and writes.
    Mixed {
        #[command(flatten)]
        load: LoadArgs,
        /// Percentage of requests that are reads.
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u8).range(0..=100))]
        read_percent: u8,
        /// Consistency level of the reads.
        #[arg(long, default_value = "linearizable", value_parser = ["linearizable", "sequential", "stale"])]
        consistency: String,
    },
    /// Open many sessions simultaneously, as after a restart of all clients.
    ///
    /// Each session creates one ephemeral znode. Unless you set `--timeout`, a request may take two
    /// minutes.
    Storm(StormArgs),
    /// Measure how quickly clients recover from a reconnect storm.
    ///
    /// Connects many clients, drops all their connections at the same moment, and measures how long
    /// they take to reconnect. Set `--endpoints` to the addresses of the protocol's listener, with
    /// https:// for TLS.
    Reconnect(ReconnectArgs),
    /// Measure how quickly consumers learn of a mass deployment.
    ///
    /// Starts providers and consumers, replaces every provider, and measures the time until each
    /// consumer lists exactly the new ones. Exits with status 1 if that does not happen. Set
    /// `--endpoints` to the addresses of the protocol's listener, or to ZooKeeper or etcd servers.
    Deploy(DeployArgs),
    /// Measure how long a change takes to reach all subscribers of a path.
    Fanout(FanoutArgs),
    /// Measure how snapshots of a large tree delay reads and writes.
    Pauses(PausesArgs),
}

#[derive(Clone, Debug, clap::Args)]
pub struct PausesArgs {
    /// Number of znodes in the tree.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub znodes: u32,
    /// Size of each znode's data, in bytes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=1_048_000))]
    pub size: u32,
    /// Number of connections that write continuously to grow the log.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub clients: u32,
    /// Stop after each node has taken this many snapshots.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub snapshots: u32,
}

/// The size and duration of a read or write workload.
#[derive(Clone, Debug, clap::Args)]
pub struct LoadArgs {
    /// Number of concurrent clients. Each has its own connection, and they are spread evenly over
    /// the endpoints.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub clients: u32,
    /// How long to measure.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "10s")]
    pub duration: Duration,
    /// How long to run the workload before measuring starts.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "1s")]
    pub warmup: Duration,
    /// Size of each znode's data, in bytes.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_048_000))]
    pub size: u32,
    /// Number of znodes to spread the requests over.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub keys: u32,
}

#[derive(Clone, Debug, clap::Args)]
pub struct StormArgs {
    /// Number of sessions to open.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub sessions: u32,
    /// Number of connections that the sessions share.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub clients: u32,
    /// Size of each ephemeral znode's data, in bytes.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_048_000))]
    pub size: u32,
    /// Session timeout, in milliseconds.
    #[arg(long, default_value_t = 120_000, value_parser = clap::value_parser!(u64).range(1_000..=600_000))]
    pub timeout_ms: u64,
}

/// The client protocols that can be simulated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    /// ZooKeeper sessions.
    Zookeeper,
    /// Apache Curator registrations. Clients come back as restarted processes and replace their old
    /// registrations.
    Curator,
    /// HTTP registrations that last as long as their request stays open.
    Http,
    /// Eureka registrations, which need no open connection.
    Eureka,
    /// Consul registrations, which need no open connection.
    Consul,
    /// gRPC clients that subscribe to a service.
    Xds,
    /// etcd leases, for comparison with etcd.
    #[value(hide = true)]
    Etcd,
}

#[derive(Clone, Debug, clap::Args)]
pub struct ReconnectArgs {
    /// Protocol that the clients use.
    #[arg(long, value_enum, default_value = "http")]
    pub protocol: Protocol,
    /// Number of clients, each with its own connection.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub clients: u32,
    /// Session timeout, in milliseconds.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1_000..=600_000))]
    pub timeout_ms: u32,
    /// How long a client waits for a server before trying the next one. Defaults to the session
    /// timeout divided by the number of servers. By default, etcd clients also wait up to 20 s for
    /// the server to accept their connection, as the Go client does.
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    pub patience: Option<Duration>,
    /// Maximum time to wait for all clients to connect.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "60s")]
    pub limit: Duration,
    /// Wait for a line on standard input before dropping the connections. Use this to synchronize
    /// several benchmark processes.
    #[arg(long)]
    pub step: bool,
}

/// The protocols in which a deployment can be simulated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DeployProtocol {
    /// The requests of roost's Python library.
    Http,
    /// The same with the timeouts and retries of version 0.9.0.
    #[value(name = "http-0.9")]
    OlderHttp,
    /// Ephemeral znodes and child watches. Consumers read only the names.
    Zookeeper,
    /// The same znodes. Consumers also read each instance's data, like Apache Curator.
    Curator,
    /// Keys with leases, and prefix watches.
    Etcd,
}

#[derive(Clone, Debug, clap::Args)]
pub struct DeployArgs {
    /// Protocol that the clients use.
    #[arg(long, value_enum, default_value = "http")]
    pub protocol: DeployProtocol,
    /// Number of providers in all services together.
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    pub providers: u32,
    /// Number of consumers.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    pub consumers: u32,
    /// Number of providers in each service. For one large service, set it to the value of
    /// `--providers`.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    pub service_size: u32,
    /// Number of services that each consumer watches, if there are that many.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub subscriptions: u32,
    /// Percentage of each service's providers that are replaced at the same time. A value below 100
    /// makes it a rolling deployment.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub batch_percent: u32,
    /// Drain each provider, and stop it a second later. ZooKeeper and etcd providers delete their
    /// registration instead of draining.
    #[arg(long)]
    pub drain: bool,
    /// Number of deployments, one after another and under the same consumers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=50))]
    pub deployments: u32,
    /// File with a NAME:PASSWORD on each line. The providers of the service bench-deploy-0 log in
    /// with the first, and so on. The consumers take turns.
    #[arg(long, value_name = "FILE")]
    pub logins: Option<PathBuf>,
    /// Session timeout, in milliseconds.
    #[arg(long, default_value_t = 15_000, value_parser = clap::value_parser!(u32).range(1_000..=600_000))]
    pub timeout_ms: u32,
    /// Number of loopback addresses that the clients connect from, if the servers are local.
    #[arg(long, default_value_t = 250, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    pub source_addresses: u32,
    /// Maximum time for each phase.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "120s")]
    pub limit: Duration,
    /// Wait for a line on standard input before each deployment, and before the verification. Use
    /// this to measure or restart the servers in between.
    #[arg(long)]
    pub step: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub struct FanoutArgs {
    /// Number of subscribers.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub watchers: u32,
    /// Number of changes to make, one at a time.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub changes: u32,
    /// Size of each change's data, in bytes.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_048_000))]
    pub size: u32,
}
