//! The arguments of `run` and `render`.

use std::path::PathBuf;
use std::time::Duration;

use super::super::parse;
use super::super::service::{InstanceArgs, NamespaceArgs};
use super::check::{CheckArg, Threshold};

#[derive(Debug, clap::Args)]
pub struct RunArgs {
    /// Name of the service.
    #[arg(long)]
    pub service: String,
    #[command(flatten)]
    pub of: NamespaceArgs,
    #[command(flatten)]
    pub instance: InstanceArgs,
    /// Time in milliseconds after which the registration expires if roost cannot deregister it.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1_000..=600_000))]
    pub timeout_ms: u64,
    /// Only keep the command registered while this health check passes. Without a check, it is
    /// registered before it is ready. tcp://HOST:PORT must accept a connection,
    /// http://HOST:PORT/PATH must return 2xx without a redirect, grpc://HOST:PORT[/SERVICE] must
    /// report SERVING, and cmd:COMMAND must exit with status 0 in a shell. To check the instance's
    /// own address, write only tcp, http, grpc, or an HTTP path such as /health.
    #[arg(long, value_name = "CHECK")]
    pub check: Option<CheckArg>,
    /// Interval between health checks.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "2s")]
    pub check_interval: Duration,
    /// Timeout for each health check.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "1s")]
    pub check_timeout: Duration,
    /// Register once K of the last N checks have passed. The count resets whenever the state
    /// changes.
    #[arg(long, value_name = "K/N", default_value = "1/1")]
    pub check_pass: Threshold,
    /// Deregister once K of the last N checks have failed.
    #[arg(long, value_name = "K/N", default_value = "3/3")]
    pub check_fail: Threshold,
    /// Terminate the command if it is not registered within this long after it starts, or after its
    /// check first passes.
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    pub exit_if_cannot_register: Option<Duration>,
    /// On SIGTERM or SIGINT, wait at most this long for consumers to be notified of the drain.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "5s")]
    pub drain_timeout: Duration,
    /// Then wait this much longer before signalling the command, for requests that are already on
    /// their way. If any consumers poll, add their polling interval.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "1s")]
    pub drain_grace: Duration,
    /// Directory in which to persist the session, so that a restarted command immediately takes
    /// over its previous registration. Several commands can share one directory.
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Command to run, with its arguments.
    #[arg(last = true, required = true)]
    pub command: Vec<std::ffi::OsString>,
}

#[derive(Debug, clap::Args)]
pub struct RenderArgs {
    /// Template file.
    pub template: PathBuf,
    #[command(flatten)]
    pub of: NamespaceArgs,
    /// Output file.
    #[arg(long, short, value_name = "FILE")]
    pub output: PathBuf,
    /// Shell command to run after the file changes. If it fails, it is retried every 10 seconds,
    /// except with --once. If it runs for more than a minute, it is killed together with its child
    /// processes.
    #[arg(long, value_name = "COMMAND")]
    pub exec: Option<String>,
    /// Wait for this long without changes before writing the file. A change that takes an instance
    /// out of traffic is written without this wait. While instances keep leaving, the interval
    /// between updates grows to this time, but to no more than 2s.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "1s")]
    pub wait_min: Duration,
    /// Write the file at most this long after a change, even if changes keep arriving.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "10s")]
    pub wait_max: Duration,
    /// Directory in which to cache instance lists, so that the command can start while the registry
    /// is unavailable.
    #[arg(long, value_name = "DIR")]
    pub cache: Option<PathBuf>,
    /// Wait for a quorum. By default, if no node has one, the file is written from the newest
    /// instance lists that a node has.
    #[arg(long, conflicts_with = "stale")]
    pub no_stale: bool,
    /// Write the file once and exit. Exits with status 3 if the registry does not respond.
    #[arg(long)]
    pub once: bool,
}
