//! The command line, declared as clap types.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{BoolishValueParser, PossibleValuesParser};
use clap::{Arg, ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

use roost_client::sdk::Registry;
use roost_protocols::config::INTERFACES;

use super::access::AccessCommand;
use super::agent::args::{RenderArgs, RunArgs};
use super::agent::lock::LockArgs;
use super::agent::lock::guard::GuardArgs;
use super::backup::BackupArgs;
use super::bench::args::BenchArgs;
use super::cert::{CertCommand, TlsArgs};
use super::cluster::{AddressArgs, InitArgs, JoinArgs};
use super::dev::DevArgs;
use super::drain::DrainArgs;
use super::dump::DumpArgs;
use super::examples;
use super::guess;
use super::incidents::IncidentCommand;
use super::kv::KvCommand;
use super::manual::ManualArgs;
use super::mirror::MirrorArgs;
use super::mode::ModeArgs;
use super::output::CliError;
use super::parse;
use super::policy::{AuditArgs, PolicyCommand};
use super::prepare::PrepareArgs;
use super::prepare_secret::PrepareSecretArgs;
use super::protection::ProtectionCommand;
use super::prune::PruneArgs;
use super::reason;
use super::recover::RecoverArgs;
use super::restore::RestoreArgs;
use super::service::{InstanceArgs, NamespaceArgs};
use super::session::SessionCommand;
use super::site::SiteCommand;
use super::traffic::{DeregisterArgs, OverrideCommand};
use super::undo::UndoArgs;
use super::watch::WatchArgs;
use super::xds::XdsCommand;
use super::znode::{CreateArgs, GetArgs, LsArgs, RmArgs, SetAclArgs, SetArgs};

/// The worker threads of a command other than `serve`, and of a node on a single core. With two, a
/// slow request does not hold up all others.
const WORKER_THREADS: usize = 2;
/// The most client threads that a node starts by default. Its serial parts cannot keep more of them
/// busy, and a container on a large machine often has a low limit on tasks.
const DEFAULT_THREADS_MAX: usize = 16;

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  the cluster rejected the request (the error code is printed), or a local error occurred
  2  invalid usage
  3  the cluster is unreachable, timed out, or is not accepting writes (status)
  4  no such znode, service, policy or registration (no_node)
  5  version mismatch (bad_version)
  75 `roost lock`: another client holds the lock
  76 `roost lock`: the command was stopped, or its write was rejected, because the lock may be lost
  78 under systemd: `roost serve` cannot run with this configuration, or its node was removed
`roost run` and `roost lock` exit with the status of their command, or 128 + the signal that killed it.";

/// The command line of `roost`.
#[derive(Debug, Parser)]
#[command(name = "roost", version, about = "A service registry, replicated by Raft", after_help = EXIT_CODES)]
pub struct Args {
    /// Options that apply to every subcommand.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

impl Args {
    /// Builds the complete clap command tree.
    pub fn command_tree() -> clap::Command {
        reason::attach(Args::tree_without_reasons())
    }

    fn tree_without_reasons() -> clap::Command {
        // In `create`, `-e` means ephemeral, as in zkCli, so `--endpoint` cannot have a short form
        // there. An argument with the same id replaces the global one.
        let endpoint = Arg::new("endpoint")
            .long("endpoint")
            .visible_alias("endpoints")
            .value_name("URL")
            .value_delimiter(',')
            .action(ArgAction::Append)
            .help_heading(GLOBAL_OPTIONS_HEADING)
            .help("Addresses of one or more nodes (`-e` means --ephemeral here)");
        let tree = examples::attach(without_empty_variables(Args::command()));
        guess::with_groups(tree.mut_subcommand("create", |create| create.arg(endpoint)))
    }

    /// Parses the process's arguments. On a usage error or a request for help, prints a message and
    /// exits.
    pub fn from_command_line() -> Args {
        let words: Vec<OsString> = std::env::args_os().collect();
        let tree = Args::tree_without_reasons();
        if words.len() < 2 {
            println!("{}", guess::overview(&tree));
            std::process::exit(0);
        }

        if let Some(suggestion) = guess::suggest(&tree, &words[1..]) {
            let usage_error = CliError::Usage(format!("did you mean `{suggestion}`?"));
            usage_error.report(words.iter().any(|word| word == "--json"));
            std::process::exit(usage_error.exit_code().into());
        }

        Args::parse_words(tree, &words).unwrap_or_else(|err| {
            // The error quotes the argument that it rejects.
            if err.use_stderr() && err.to_string().contains(roost_net::text::NO_BREAK_SPACE) {
                eprintln!("roost: {}", roost_net::text::NO_BREAK_SPACE_HINT);
            }
            err.exit()
        })
    }

    /// Returns how many worker threads the command needs if the process may use `cores` cores.
    pub fn worker_threads(&self, cores: usize) -> usize {
        match &self.command {
            Command::Serve(serve) => {
                serve.threads.map_or(cores.clamp(WORKER_THREADS, DEFAULT_THREADS_MAX), usize::from)
            }
            _ => WORKER_THREADS,
        }
    }

    fn parse_words(tree: clap::Command, words: &[OsString]) -> Result<Args, clap::Error> {
        let (matches, reason) = reason::parse(tree, words)?;
        let mut args = Args::from_arg_matches(&matches)?;
        args.global.reason = reason;
        Ok(args)
    }
}

/// Makes `command` ignore empty environment variables. Scripts and container files write
/// `ROOST_CA=` to mean "not set".
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let has_empty_env = |arg: &Arg| {
        let value = arg.get_env().and_then(std::env::var_os);
        value.is_some_and(|value| value.is_empty())
    };
    let ignore_empty_env =
        |arg: Arg| if has_empty_env(&arg) { arg.env(None::<&'static str>) } else { arg };
    command.mut_args(ignore_empty_env).mut_subcommands(without_empty_variables)
}

/// The help heading for global options. Without it, clap would mix them with each command's own
/// options.
const GLOBAL_OPTIONS_HEADING: &str = "Options of all commands";

/// Options that apply to every subcommand.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = GLOBAL_OPTIONS_HEADING)]
pub struct GlobalArgs {
    /// Addresses of one or more cluster nodes, separated by commas.
    #[arg(
        short,
        long,
        visible_alias = "endpoints",
        global = true,
        env = Registry::ENDPOINTS,
        value_name = "URL",
        value_delimiter = ',',
        default_value = Registry::ENDPOINTS_DEFAULT
    )]
    pub endpoint: Vec<String>,
    /// Username and password, or a token. Prefer the ROOST_AUTH environment variable, because other
    /// users of this machine can see command-line arguments.
    #[arg(long, global = true, value_name = "NAME:PASSWORD")]
    pub auth: Option<String>,
    /// File that contains the username and password, or a token. Defaults to the ROOST_AUTH_FILE
    /// environment variable.
    #[arg(long, global = true, value_name = "FILE")]
    pub auth_file: Option<PathBuf>,
    #[command(flatten)]
    pub tls: TlsArgs,
    /// Print each result as one line of JSON. Errors go to stderr as {"code", "message"}.
    #[arg(long, global = true)]
    pub json: bool,
    /// Allow stale reads from a single node. Works without a quorum.
    #[arg(long, global = true)]
    pub stale: bool,
    /// Timeout for each request, including retries: an integer followed by ms, s, m, h or d, e.g.
    /// 500ms, 10s or 1m30s. Defaults to 10s, or 5m for `join`.
    #[arg(long, global = true, value_name = "TIME", value_parser = parse::duration)]
    pub timeout: Option<Duration>,
    /// Without a terminal, refuse a change that would harm live instances or delete a held lock,
    /// unless --force is given. By default, the change is made with a warning.
    #[arg(long, global = true, env = "ROOST_REQUIRE_FORCE", value_parser = BoolishValueParser::new())]
    pub require_force: bool,
    /// The `--reason` of a command that does not handle that option itself.
    #[arg(skip)]
    pub reason: Option<String>,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    #[command(flatten)]
    Verb(Verb),
    /// Run a command and keep it registered while it runs.
    ///
    /// When the command exits, it is deregistered immediately. If the registry is unavailable, the
    /// command keeps running and is registered as soon as possible. If roost itself is killed with
    /// SIGKILL, the command keeps running and its registration expires after --timeout-ms.
    ///
    /// On SIGTERM or SIGINT, roost first drains and deregisters the command (see --drain-timeout
    /// and --drain-grace), and then forwards the signal so that the command can finish its
    /// requests. A second signal skips the wait. If the command still accepts connections a minute
    /// later, it is registered again.
    ///
    /// roost leaves stdout to the command. With --json, roost writes its own messages to stderr as
    /// lines of {"event", "service", "id"}, plus "code" and "message" after a failure. The events
    /// are registered, failed, deregistered, left_behind (deregistration failed), not_drained (some
    /// consumers may not have been notified), address_refused (the command does not listen at its
    /// address), moved (the machine's address has changed), check_passes, check_fails and
    /// check_not_yet.
    Run(RunArgs),
    /// Render a template with service instances and keys, and keep the file up to date.
    ///
    /// Templates use Jinja syntax. `service("web")` lists the instances that accept traffic, and
    /// omits unhealthy ones unless all are unhealthy. `instances("web")` lists every instance.
    /// `services()` returns the names of all services that have instances, and a template can loop
    /// over up to 1,024 of them. An instance has the fields id, host, port, addr, weight, status,
    /// health and metadata. For a metadata key that is not an identifier, write
    /// `it.metadata["zone-id"]|default("")`. Lines that contain only tags produce no output.
    ///
    /// `key("app/port")` returns the value of a Consul key, and fails if the key is missing unless
    /// you pass `default="80"`. `keys("app/")` maps the rest of each key with that prefix to its
    /// value. Both accept `store="etcd"`, `store="nacos"` and `namespace="NAME"`.
    ///
    /// The file is first written once everything has been loaded. Updates replace the whole file
    /// and preserve its permissions. Changes in quick succession are batched: see --wait-min and
    /// --wait-max. If all instances stop sending heartbeats at the same time, they stay in the file
    /// for ten minutes, unless the cluster is in strict mode.
    ///
    /// While the registry is unavailable, the file is left unchanged. If the command starts while
    /// no node has a quorum, it uses the newest lists that a node has, unless the file may be
    /// newer.
    ///
    /// A drain waits until the file has been written and the --exec command has succeeded.
    Render(RenderArgs),
    /// Run a command while holding a lock, or show who holds the lock.
    ///
    /// roost waits for the lock, and starts the command with the fencing token in
    /// ROOST_LOCK_TOKEN. When the command exits, its remaining children get 10 s to finish. roost
    /// then stops them, reports their names, and releases the lock. Running a command needs Linux.
    ///
    /// The cluster applies the writes of `roost` commands under the lock only while the lock is
    /// held. They find it in ROOST_FENCE, which is a query string that also works with curl.
    ///
    /// If no heartbeat is confirmed for three quarters of the TTL, or if roost itself is killed,
    /// the command and all of its children get SIGTERM. Those that remain get SIGKILL before the
    /// lock can pass on.
    ///
    /// The exit status is that of the command, 75 if --wait ends without the lock, or 76 if the
    /// command was stopped because the lock may be lost.
    Lock(LockArgs),
    /// Run the command of `roost lock`, and stop it in time.
    #[command(hide = true)]
    LockGuard(GuardArgs),
    /// Start an interactive shell with history and completion.
    Shell,
    /// Benchmark a running cluster.
    Bench(BenchArgs),
    /// Start a local cluster for development.
    Dev(DevArgs),
    /// Run a cluster node.
    Serve(ServeArgs),
    /// Generate the configuration, certificates and secrets for a new cluster or a new node.
    ///
    /// Creates one directory per node and prints the next steps. The cluster requires TLS and
    /// authentication from the start. Run this on a trusted machine. Existing files are never
    /// overwritten.
    Prepare(PrepareArgs),
    /// Generate a cluster's secrets into a Kubernetes Secret. The Helm chart runs this in a Job.
    #[command(hide = true)]
    PrepareSecret(PrepareSecretArgs),
    /// Create TLS certificates.
    #[command(subcommand)]
    Cert(CertCommand),
    /// Set up service discovery for gRPC clients (xDS).
    #[command(subcommand)]
    Xds(XdsCommand),
    /// Print the log and the tree from a stopped node's data directory.
    ///
    /// Prints one line per transaction in the log (index, term, origin, session, op, zxid, result),
    /// followed by the tree. Entries after the last known commit are marked, because they may not
    /// be committed.
    Dump(DumpArgs),
    /// Back up the cluster's state to a file, or verify a backup.
    ///
    /// Backups contain secrets, so only the file's owner can read it. On a node's machine, no
    /// credentials are needed if you can read the node's data directory. Elsewhere, authenticate as
    /// the superuser or an administrator.
    ///
    /// The file only appears under its final name once it is complete and synced to disk. It may
    /// replace an older backup, but never any other kind of file, including one that another tool
    /// encrypted. The node reads its state at no more than 64 MiB per second, so the cluster keeps
    /// serving requests. The time and zxid of the last complete backup are stored in the znode
    /// /roost/backup, for `roost doctor` and alerts.
    Backup(BackupArgs),
    /// Start a new cluster from a backup, or restore one path into a running cluster.
    Restore(RestoreArgs),
    /// Start a new cluster from a surviving node, after a majority of the disks were lost.
    ///
    /// Run this on the machine of a node with automatic membership, whether it is running or not.
    /// The node keeps everything in its log, and becomes the only voter of a cluster with a new id,
    /// which the empty nodes then join. Writes that had not reached the node are lost.
    Recover(RecoverArgs),
    /// Mirror data between roost and ZooKeeper, etcd, Consul, Eureka, Nacos or Kubernetes.
    ///
    /// Copies a tree between ZooKeeper and roost, or service instances between roost and etcd,
    /// Consul, Eureka or Nacos, in either direction. With --kubernetes, it copies the endpoints of
    /// Kubernetes Services into roost.
    ///
    /// With --follow, the mirror prints its status every minute:
    /// `current: lag 0.2 s, 0 changes to copy` or `behind: …` (with --json: {"state", "lag_ms",
    /// "pending"}). It keeps running when servers on either side restart. It may coalesce several
    /// changes to one znode, and it copies the operations of a transaction one at a time. It only
    /// deletes its own copies, which it tracks under /zookeeper/roost-mirror. If more than half of
    /// them, and more than 10, would disappear at the same time, it stops and asks you to check the
    /// source.
    Mirror(MirrorArgs),
    /// Print a page of the manual, or export the manual as a website.
    Manual(ManualArgs),
    /// Print a shell completion script.
    Completions {
        /// Shell to generate the script for.
        shell: Shell,
    },
    /// Write the man pages to a directory.
    #[command(hide = true)]
    Man {
        /// Output directory. Created if missing.
        dir: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
pub struct ServeArgs {
    /// Path to the node's configuration file.
    #[arg(long, short, value_name = "FILE")]
    pub config: PathBuf,
    /// Validate the configuration, certificates, ports and data directory, then exit. Safe to use
    /// while the node is running.
    #[arg(long)]
    pub check: bool,
    /// Shut down when standard input is closed, for example because the parent process exited.
    #[arg(long)]
    pub stop_on_stdin_eof: bool,
    /// Number of threads that serve clients. Defaults to the number of cores that the process may
    /// use, from 2 to 16. The other thread pools are sized in proportion.
    #[arg(long, env = "ROOST_THREADS", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub threads: Option<u16>,
    /// Disable the listener that this configuration section defines.
    #[arg(long, value_name = "SECTION", value_parser = sections(), hide = true)]
    pub closed: Vec<String>,
    /// Listen for clients on all addresses, overriding the configuration.
    #[arg(long, hide = true)]
    pub everywhere: bool,
}

/// Accepts the names of the configuration sections for the protocols of other registries.
fn sections() -> PossibleValuesParser {
    INTERFACES.iter().map(|about| about.name).into()
}

/// Commands that are available both on the command line and in the shell.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List the children of a znode.
    Ls(LsArgs),
    /// Print the data of a znode.
    Get(GetArgs),
    /// Set the data of a znode.
    Set(SetArgs),
    /// Create a znode.
    Create(CreateArgs),
    /// Delete a znode.
    Rm(RmArgs),
    /// List recent deletions, overwritten values and policy changes, or undo one.
    ///
    /// The cluster remembers deletions and policy changes for 12 hours, up to 32 MiB. The list says
    /// how far back it goes. A + after the number of znodes means that only part of that deletion
    /// is remembered. A persistent sequential znode that is deleted on its own or within a session
    /// counts as a consumed queue message and is not remembered, unless it is a service instance.
    /// Sequential znodes that `roost rm -r` deletes in a batch are remembered.
    ///
    /// Znodes are restored with their data, lifetimes and ACLs, but their versions and zxids start
    /// over. A znode that has been recreated is left unchanged, whereas policies and overrides
    /// revert to their previous values. Instances are returned to their sessions. If a session has
    /// ended, its provider has to register again, except for Consul clients, which register only
    /// once. Undoing a deregistration also lifts its --block. You need the same permissions as for
    /// the original change.
    ///
    /// Overwritten values are remembered for 7 days, up to 16 MiB. The latest 20 are listed, with
    /// at most 3 for each path. A value is reverted only if it has not changed again, so undo later
    /// changes first.
    Undo(UndoArgs),
    /// Print the metadata (stat) of a znode.
    Stat {
        /// Path of the znode.
        #[arg(value_parser = parse::path)]
        path: String,
    },
    /// Print the access control list of a znode.
    Getacl(GetArgs),
    /// Replace the access control list of a znode.
    Setacl(SetAclArgs),
    /// Read and write Consul keys, etcd keys and Nacos entries.
    #[command(subcommand)]
    Kv(KvCommand),
    /// Watch for changes and print them as they happen.
    Watch(WatchArgs),
    /// Open, renew, close and list sessions.
    #[command(subcommand)]
    Session(SessionCommand),
    /// List services with their versions and each version's share of traffic.
    Services {
        #[command(flatten)]
        of: NamespaceArgs,
        /// Include services that have no instances and no consumers.
        #[arg(long, conflicts_with = "troubled")]
        all: bool,
        /// Show only services with problems, worst first. Covers all namespaces unless you specify
        /// one.
        #[arg(long)]
        troubled: bool,
    },
    /// Inspect a service, or register and deregister its instances.
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Remove registrations by id, address, session or metadata.
    Deregister(DeregisterArgs),
    /// Remove empty services and namespaces.
    ///
    /// The leader removes those that roost created once they have been empty for
    /// znodes.folder_retention_ms. This command removes them immediately. It also removes folders
    /// that were created before version 0.6.0, or by a client without any data, so check the list
    /// with --dry-run first. Folders with data, an ACL, a quota, a policy or a subscriber are kept.
    /// So are all namespaces while a ZooKeeper client is connected, as one could be its chroot.
    Prune(PruneArgs),
    /// Drain instances: stop their traffic now, and remove them at a deadline.
    ///
    /// Consumers immediately see the instance as draining, with weight 0. Stop its process when
    /// this command returns. Overrides do not cancel a drain, and neither does a reconnect of
    /// the same process. To change the deadline, drain the instance again. You need the
    /// instance's session, the `steer` permission, or permission to delete its registration.
    Drain(DrainArgs),
    /// Manage policies for protection, admission, probes, notifications and more.
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Manage users, tokens, permissions and authentication.
    #[command(subcommand)]
    Access(AccessCommand),
    /// Print the audit log. Use it to find out who changed something, or who was denied access.
    ///
    /// Prints recent administrative changes and denied requests from one node's audit log.
    Audit(AuditArgs),
    /// Override the status, weight or metadata of instances.
    #[command(subcommand)]
    Override(OverrideCommand),
    /// List or confirm the session expiries that removal protection is holding back.
    #[command(subcommand)]
    Protection(ProtectionCommand),
    /// Link this cluster with those of other sites, or evacuate a site.
    #[command(subcommand)]
    Site(SiteCommand),
    /// List the linked sites, with the age of their data and the active failovers.
    Sites,
    /// Show or change the cluster's mode: strict or protective.
    ///
    /// In strict mode, roost behaves like ZooKeeper: a timeout always removes an instance, and the
    /// tree only changes when a client or an operator asks for it. In protective mode, roost keeps
    /// instances that time out together, probes their ports, and hides the dead ones. Policies take
    /// precedence in both modes.
    Mode(ModeArgs),
    /// Create a new cluster.
    ///
    /// With --wait, the command is safe to run at every deployment. It succeeds without a change if
    /// the cluster exists, and fails if the record shows that the cluster has lost all its disks.
    Init(InitArgs),
    /// Add a node to the cluster. It becomes a voter once it has caught up.
    Join(JoinArgs),
    /// Update a member's addresses. It must already be reachable at the new ones.
    Address(AddressArgs),
    /// Remove a member from the cluster. Its id can never be reused.
    Leave {
        /// Id of the member to remove.
        #[arg(long)]
        node: u64,
        /// Skip the confirmation when live instances are connected to this node.
        #[arg(long)]
        force: bool,
    },
    /// Promote a learner to a voter.
    Promote {
        /// Id of the learner to promote.
        #[arg(long)]
        node: u64,
    },
    /// Transfer leadership to another member.
    Transfer {
        /// Id of the new leader.
        #[arg(long)]
        to: u64,
    },
    /// Show whether the cluster accepts writes, and the state of each member.
    Status,
    /// Diagnose the cluster and suggest fixes, most urgent problem first.
    ///
    /// Queries all nodes. Exits with status 1 if a problem is critical.
    Doctor,
    /// Show the clients that cause the most work. Use it when the cluster is slow.
    ///
    /// Covers the last ten seconds on all nodes. WORK is the time spent on a client's requests, as
    /// a percentage of one core.
    Top,
    /// Search services and instances by name, address, metadata (`zone=b`) or session.
    Search {
        /// Search the paths and data of the znodes under this path instead.
        #[arg(long, value_name = "PATH", value_parser = parse::path)]
        below: Option<String>,
        /// Search terms. All of them must match.
        #[arg(required = true)]
        words: Vec<String>,
    },
    /// Show which services are down, why, and what to do. Use it first in an outage.
    ///
    /// Problems with the same cause are grouped into one incident. The worst incident is listed
    /// first.
    Incidents {
        #[command(subcommand)]
        command: Option<IncidentCommand>,
    },
    /// Show why instances left in the last hour. Use it when an instance is missing.
    ///
    /// Lists only the instances that have not returned.
    Departures(ServiceFilter),
    /// Check whether it is safe to restart a node now, and what would remain.
    ///
    /// Exits with status 1 if restarting the node would stop writes. Without --node, checks every
    /// node.
    RestartCheck {
        /// Check only this node.
        #[arg(long)]
        node: Option<u64>,
    },
    /// Show when instances came and went. Use it to retrace a deployment or a past outage.
    ///
    /// Lists individual instances for the last hour, and counts for up to a week. The history comes
    /// from a single node's memory.
    History {
        #[command(flatten)]
        of: ServiceFilter,
        /// How far back to look, e.g. 10m or 3d. At most 7d. Defaults to one hour.
        #[arg(long, value_name = "TIME", value_parser = parse::history_period)]
        last: Option<Duration>,
    },
    /// Show your identity and permissions.
    Whoami {
        /// Show your permissions on this znode. Defaults to the whole cluster.
        #[arg(value_parser = parse::path)]
        path: Option<String>,
    },
}

/// Selects one service or all services.
#[derive(Debug, clap::Args)]
pub struct ServiceFilter {
    /// Name of a service. Defaults to all services.
    pub service: Option<String>,
    /// Namespace of the service.
    #[arg(long, short)]
    pub namespace: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// List the instances of a service.
    Get {
        /// Name of the service.
        name: String,
        #[command(flatten)]
        of: NamespaceArgs,
        /// List the instances that this linked site exports, from the local copy.
        #[arg(long, value_name = "NAME")]
        site: Option<String>,
    },
    /// List the clients that subscribe to a service, and whether they are up to date.
    Subscribers {
        /// Name of the service.
        name: String,
        #[command(flatten)]
        of: NamespaceArgs,
    },
    /// Register an instance.
    ///
    /// Without --session, the instance stays registered until you interrupt the command.
    Register(RegisterArgs),
    /// Deregister an instance.
    Deregister {
        /// Name of the service.
        name: String,
        /// Id of the instance.
        id: String,
        /// Token of the session that registered the instance, or @FILE to read it from a file.
        #[arg(long, value_name = "TOKEN", value_parser = parse::secret)]
        session: Option<String>,
        /// Deregister the instance even if another session owns it.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        of: NamespaceArgs,
    },
}

#[derive(Debug, clap::Args)]
pub struct RegisterArgs {
    /// Name of the service.
    pub name: String,
    #[command(flatten)]
    pub of: NamespaceArgs,
    #[command(flatten)]
    pub instance: InstanceArgs,
    /// Token of the session that will own the registration, or @FILE to read it from a file.
    #[arg(long, value_name = "TOKEN", value_parser = parse::secret)]
    pub session: Option<String>,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use roost_client::client::WatchKind;

    use super::{Args, Command, OsString, Verb, guess};

    impl Args {
        /// Parses `words`, the first of which is the program name.
        pub(crate) fn from_words<I: IntoIterator<Item = T>, T: Into<std::ffi::OsString> + Clone>(
            words: I,
        ) -> Result<Args, clap::Error> {
            let words: Vec<OsString> = words.into_iter().map(Into::into).collect();
            Args::parse_words(Args::tree_without_reasons(), &words)
        }
    }

    fn parse(line: &str) -> Result<Args, clap::Error> {
        Args::from_words(line.split(' '))
    }

    #[test]
    fn the_command_tree_is_consistent() {
        Args::command_tree().debug_assert();
    }

    #[test]
    fn only_a_node_uses_more_threads_on_more_cores() {
        assert_eq!(parse("roost status").unwrap().worker_threads(64), 2);

        let mut node = parse("roost serve --config node.toml --threads 3").unwrap();
        assert_eq!(node.worker_threads(64), 3);

        // Parsing a line without the option would pick up `ROOST_THREADS`, if the tests have it.
        let Command::Serve(serve) = &mut node.command else { unreachable!() };
        serve.threads = None;
        assert_eq!([1, 8, 192].map(|cores| node.worker_threads(cores)), [2, 8, 16]);
    }

    #[test]
    fn the_help_of_a_command_lists_its_own_options_first() {
        let mut tree = Args::command_tree();
        tree.build();
        for command in tree.get_subcommands_mut().filter(|subcommand| !subcommand.has_subcommands())
        {
            let help = command.render_help().to_string();
            let (own, shared) = help.split_once("Options of all commands:").unwrap_or((&help, ""));
            for name in ["--endpoint <", "--ca <", "--json", "--stale"] {
                assert!(!own.contains(name) && shared.contains(name), "{name}: {help}");
            }
        }
    }

    #[test]
    fn the_overview_lists_every_registry_that_can_be_mirrored() {
        let help = Args::command_tree().render_help().to_string();
        let line = help.lines().find(|line| line.starts_with("  mirror ")).unwrap();
        for name in ["ZooKeeper", "etcd", "Consul", "Eureka", "Nacos"] {
            assert!(line.contains(name), "{line}");
        }
    }

    #[test]
    fn each_default_is_a_valid_value() {
        fn check(command: &clap::Command) -> usize {
            let own = command.get_arguments().filter(|arg| !arg.get_default_values().is_empty());
            let checked = own.map(|argument| {
                // The arguments that this one requires are not part of the command.
                let independent =
                    argument.clone().requires(clap::builder::Resettable::<clap::Id>::Reset);
                let alone = clap::Command::new("alone").arg(independent);
                if let Err(err) = alone.try_get_matches_from(["alone"]) {
                    panic!("{} {}: {err}", command.get_name(), argument.get_id());
                }
            });
            checked.count() + command.get_subcommands().map(check).sum::<usize>()
        }

        assert!(check(&Args::command_tree()) > 30);
    }

    #[test]
    fn no_verb_shadows_a_global_argument() {
        fn check(command: &clap::Command, common: &[&str]) {
            for verb in command.get_subcommands() {
                let own = verb.get_arguments().map(|argument| argument.get_id().as_str());
                let twice: Vec<&str> = own.filter(|name| common.contains(name)).collect();
                assert!(twice.is_empty(), "{}: {twice:?}", verb.get_name());
                check(verb, common);
            }
        }

        // Skip `command_tree`, which shadows `--endpoint` on purpose.
        let tree = <Args as clap::CommandFactory>::command();
        let all = tree.get_arguments().filter(|argument| argument.is_global_set());
        let common: Vec<&str> = all.map(|argument| argument.get_id().as_str()).collect();
        assert!(common.contains(&"json"), "{common:?}");
        check(&tree, &common);
    }

    /// A minimal valid invocation of each verb.
    const LINES: &[&str] = &[
        "ls",
        "get /a",
        "set /a x",
        "create /a",
        "rm /a",
        "stat /a",
        "getacl /a",
        "setacl /a world:anyone:r",
        "site invite west --as east",
        "site link token",
        "site unlink east --reason closed",
        "site evacuate east --reason maintenance",
        "site resume east --reason done",
        "sites",
        "kv get a",
        "kv put a x",
        "kv ls",
        "kv rm a",
        "kv history a",
        "kv undo -r a/ --change 7 --dry-run",
        "kv purge a",
        "kv export",
        "kv import keys.json",
        "watch /a",
        "session open",
        "session renew token",
        "session close token",
        "session ls",
        "session show 0x1",
        "services",
        "service get web",
        "service subscribers web",
        "service register web --addr a:1",
        "service deregister web a:1",
        "deregister --ip 10.0.0.1",
        "drain /a",
        "policy ls",
        "policy get removal a",
        "policy set removal a {}",
        "policy test removal {}",
        "policy rm removal a",
        "access show",
        "access user ann --group web --password-file -",
        "access remove-user ann",
        "access token ann --ttl 1d",
        "access revoke-token 0123456789abcdef",
        "access grant read /** --to user:ann,group:web",
        "access revoke read",
        "access require --reason r",
        "access open",
        "access block 10.0.0.7 --ttl 1h --close-sessions --dry-run",
        "access blocks",
        "access unblock ann --reason r",
        "access test user:ann read /",
        "audit",
        "override set a --service web --reason r",
        "override ls",
        "override effects /services/web",
        "override rm a",
        "protection ls",
        "protection confirm --all --reason r",
        "init --member 1=a:1,b:2",
        "init --strict --member 1=a:1,b:2",
        "mode",
        "mode strict --dry-run",
        "join --node 2 --peer a:1 --http b:2",
        "address --node 2 --http b:2",
        "leave --node 2",
        "promote --node 2",
        "transfer --to 2",
        "status",
        "doctor",
        "top",
        "search --below /config colour",
        "incidents",
        "incidents acknowledge 1-0 --reason r",
        "incidents resolve 1-0 --reason r",
        "incidents retire web --reason r",
        "departures web",
        "restart-check --node 2",
        "history",
        "history --last 3d",
        "lock /locks/a",
        "lock /locks/a --wait 0 -- true",
        "lock-guard 3 100 1 -- true",
        "whoami",
        "run --service web --addr a:1 -- true",
        "render template -o file",
        "shell",
        "bench write",
        "bench read",
        "bench mixed",
        "bench storm",
        "bench reconnect",
        "bench deploy",
        "bench fanout",
        "bench pauses",
        "dev",
        "serve --config file",
        "serve --check --config file",
        "access clients",
        "access require --force",
        "access revoke read --force",
        "cert ca",
        "cert node roost-1",
        "cert client ann",
        "dump dir",
        "backup file",
        "backup --offline dir file",
        "backup --encrypt-to age1a --encrypt-to keys file",
        "backup verify --identity key file",
        "backup key file",
        "restore file",
        "restore file --wait --nodes 5",
        "init --wait --record file",
        "recover --force",
        "restore file --path /services/web --overwrite",
        "prepare roost-1 roost-2 roost-3",
        "prepare-secret roost --name roost.default.svc",
        "prune --dry-run",
        "undo",
        "undo /services/web",
        "restore --member 1=a:1,a:2 --member 2=b:1,b:2,b:3 -",
        "mirror --from a:1 --to b:1",
        "xds bootstrap roost.internal:18000",
        "completions bash",
        "man dir",
        "manual backup",
    ];

    #[test]
    fn every_verb_parses() {
        fn verbs(command: &clap::Command, before: &str, found: &mut BTreeSet<String>) {
            for verb in command.get_subcommands() {
                verbs(verb, &format!("{before} {}", verb.get_name()), found);
            }
            if !command.has_subcommands() {
                found.insert(before.to_owned());
            }
        }

        let mut uncovered = BTreeSet::new();
        verbs(&Args::command_tree(), "roost", &mut uncovered);

        for line in LINES {
            let line = format!("roost {line}");
            // Extracting the matches panics if two arguments with the same name have different
            // types.
            parse(&line).unwrap_or_else(|err| panic!("{line}: {err}"));
            let words: Vec<OsString> = line.split(' ').skip(1).map(OsString::from).collect();
            assert_eq!(guess::suggest(&Args::command_tree(), &words), None, "{line}");
            uncovered.retain(|verb| !format!("{line} ").starts_with(&format!("{verb} ")));
        }

        assert!(uncovered.is_empty(), "not in LINES: {uncovered:?}");
    }

    #[test]
    fn commands_recommended_by_a_checkup_parse() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/src/core/checkup");
        let mut count = 0;
        for file in std::fs::read_dir(dir).unwrap() {
            let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
            // Join string literals that continue on the next line.
            let lines = text.split("\\\n").map(str::trim_start).collect::<String>();
            let commands =
                lines.split('`').skip(1).step_by(2).filter(|quoted| quoted.starts_with("roost "));
            for command in commands.filter(|quoted| !quoted.contains(['{', '\n'])) {
                let words = shlex::split(command).unwrap();
                Args::from_words(words).unwrap_or_else(|err| panic!("{command}: {err}"));
                count += 1;
            }
        }

        assert!(count >= 4, "{count} commands were found");
    }

    #[test]
    fn commands_in_the_manual_parse() {
        let mut count = 0;
        let mut pending =
            vec![std::path::PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/docs"))];
        while let Some(path) = pending.pop() {
            if let Ok(entries) = std::fs::read_dir(&path) {
                pending.extend(entries.map(|entry| entry.unwrap().path()));
            }
            if path.extension().is_none_or(|extension| extension != "md") {
                continue;
            }

            let text = std::fs::read_to_string(&path).unwrap();
            let mut lines = text.lines();
            let mut is_shell = false;
            while let Some(line) = lines.next() {
                if line.starts_with("```") {
                    is_shell = line == "```sh";
                }
                let mut command = line.trim_start().to_owned();
                let is_code = is_shell || line.starts_with("    ");
                if !is_code || !command.starts_with("roost ") {
                    continue;
                }

                // A command may continue on the next line, after a backslash or inside quotes.
                let words = loop {
                    if let Some(head) = command.strip_suffix('\\') {
                        command = format!("{head}{}", lines.next().unwrap());
                        continue;
                    }
                    match shlex::split(&command) {
                        Some(words) => break words,
                        None => command = format!("{command}\n{}", lines.next().unwrap()),
                    }
                };

                // Ignore what the shell does with the command's result.
                let is_operator =
                    |word: &String| word.starts_with(['|', '&', '>']) || word.starts_with("2>");
                let words: Vec<String> =
                    words.into_iter().take_while(|word| !is_operator(word)).collect();

                // A bare `roost init` gets its members from the file that `roost prepare` writes.
                let is_prepared =
                    words == ["roost", "init"] || words == ["roost", "init", "--strict"];
                let members = is_prepared.then(|| "--member=1=a:1,a:2".to_owned());
                if let Err(err) = Args::from_words(words.into_iter().chain(members)) {
                    panic!("{}: {command}: {err}", path.display());
                }
                count += 1;
            }
        }

        assert!(count > 50, "{count} commands were found");
    }

    #[test]
    fn endpoints_can_be_repeated_or_joined_before_or_after_the_verb() {
        for line in [
            "roost -e a:1,b:2 ls /",
            "roost ls -e a:1 -e b:2 /",
            "roost --endpoint a:1,b:2 create -e /x",
            "roost create --endpoint a:1 --endpoint b:2 -e /x",
        ] {
            assert_eq!(parse(line).unwrap().global.endpoint, ["a:1", "b:2"], "{line}");
        }
    }

    #[test]
    fn create_takes_the_flags_of_zkcli() {
        let args = parse("roost create -s -e /x data").unwrap();
        let Command::Verb(Verb::Create(create)) = args.command else { panic!("not a create") };
        assert!(create.sequential && create.ephemeral && !create.container);
        assert_eq!((create.path.as_str(), create.data.as_str()), ("/x", "data"));
        assert!(parse("roost create -e -c /x").is_err(), "conflicting lifetimes");
        assert!(parse("roost create -c -t 5 /x").is_err(), "conflicting lifetimes");
    }

    #[test]
    fn run_passes_everything_after_two_dashes_to_the_child() {
        let line = "roost run --service web --addr [::1]:80 --meta a=b=c -- sh -c exit --json";
        let args = parse(line).unwrap();
        assert!(!args.global.json);

        let Command::Run(run) = args.command else { panic!("not a run") };
        assert_eq!(run.command, ["sh", "-c", "exit", "--json"]);
        assert_eq!(run.instance.addr, Some(("::1".to_owned(), 80)));
        assert_eq!(run.instance.meta, [("a".to_owned(), "b=c".to_owned())]);

        assert!(parse("roost run --service web --addr a:80").is_err(), "no command");
        assert!(parse("roost run --service web --port 80 -- true").is_ok());
        assert!(parse("roost run --service web -- true").is_err(), "no address");
    }

    #[test]
    fn watch_takes_hex_and_decimal_zxids() {
        for (since, expected) in [("17", 17), ("0x11", 17)] {
            let args =
                parse(&format!("roost watch /a --since {since} --kind children_data")).unwrap();
            let Command::Verb(Verb::Watch(watch)) = args.command else { panic!("not a watch") };
            assert_eq!((watch.since, watch.kind), (Some(expected), WatchKind::ChildrenData));
        }
    }
}
