//! The `roost` command-line tool.
//!
//! `args` declares the command line. Each group of commands has a file that turns arguments into
//! [`client`](roost_client::client) calls and responses into output. One-shot commands and the
//! shell share the same [`Verb`]s and differ only in their [`Context`]: a shell keeps one session
//! for all its ephemeral znodes, while a one-shot command holds its own session until it is
//! interrupted.
//!
//! Output conventions:
//!
//! - Results go to stdout, and everything else to stderr. With `--json`, each result is one line of
//!   JSON.
//! - A failed command prints one line and exits with a status that `roost --help` lists.
//! - If stdout is closed early (`| head`), the command exits without an error.
//!
//! Commands use the HTTP API of any node. The exceptions are `serve`, which runs a node; `dump`,
//! `recover` and `backup --offline`, which use a node's disk; and `prepare` and `cert`, which only
//! write files.

mod access;
mod agent;
mod args;
mod backup;
mod bench;
mod block;
mod cert;
mod cluster;
mod confirm;
mod dev;
mod drain;
mod dump;
mod examples;
mod explain;
mod fence;
mod fleet;
mod founding;
mod guess;
mod incidents;
mod kv;
mod manual;
mod mirror;
mod mode;
mod output;
mod own_host;
mod owner;
mod parse;
mod path_style;
mod policy;
mod prepare;
mod prepare_secret;
mod protection;
mod prune;
mod reason;
mod record;
mod recover;
mod restore;
mod restore_path;
mod serve;
mod service;
mod session;
mod shell;
mod signal;
mod site;
mod stopped;
mod top;
mod traffic;
mod undo;
mod watch;
mod xds;
mod znode;

use std::process::ExitCode;
use std::time::Duration;

pub use args::Args;
use output::{CliError, Output, local};

use args::{Command, GlobalArgs, Verb};
use session::HeldSession;

use roost_client::client::{Client, Credentials, Error, ReadOptions};
use roost_client::sdk::Registry;
use roost_cluster::file_access;
use roost_net::tls::TlsFiles;

/// The default request timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

impl GlobalArgs {
    /// Returns the request timeout.
    fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Builds a client from these options.
    fn client(&self) -> Result<Client, CliError> {
        let reads = if self.stale { ReadOptions::Stale } else { ReadOptions::Linearizable };
        let mut endpoints = self.endpoint.clone();
        let mut files = self.tls.files();

        // With the default endpoints and TLS settings, prefer the node that runs on this machine.
        let is_default = endpoints.join(",") == Registry::ENDPOINTS_DEFAULT;
        if is_default
            && files == TlsFiles::default()
            && let Some((local_endpoint, local_files)) = owner::node()
        {
            endpoints.retain(|endpoint| *endpoint != local_endpoint);
            endpoints.insert(0, local_endpoint);
            files = local_files;
        }

        let client = Client::new(endpoints)?.with_timeout(self.timeout());
        let client = client.with_tls(files).with_reads(reads).with_reason(self.reason.as_deref());
        let client = fence::EnclosingLocks::from_env()?.fence(client);

        // If authentication is optional, a wrong password is not rejected, so no error would
        // explain it.
        let credentials = self.credentials()?;
        if let Some(Credentials::Password { password, .. }) = &credentials {
            warn_password_whitespace(password);
        }

        Ok(match (credentials, &self.auth_file) {
            (None, _) => client.with_owner(&owner::credentials()),
            (Some(credentials), _) if self.auth.is_some() => client.with_login(credentials),
            (Some(_), Some(file)) => client.with_login_file(file)?,
            (Some(_), None) => client.with_login_from_env()?,
        })
    }

    /// Returns the user's credentials, if any.
    fn credentials(&self) -> Result<Option<Credentials>, Error> {
        // Command-line flags take precedence over the environment.
        match (&self.auth, &self.auth_file) {
            (Some(auth), _) => match auth.parse() {
                Ok(credentials) => Ok(Some(credentials)),
                Err(reason) => Err(Error::Invalid(format!("--auth: {reason}"))),
            },
            (None, Some(file)) => Credentials::from_file(file).map(Some),
            (None, None) => Credentials::from_env(),
        }
    }
}

/// Warns if `password` ends with whitespace, which is easy to save in a file by accident.
fn warn_password_whitespace(password: &str) {
    if let Some(hint) = roost_net::text::password_whitespace_hint(password) {
        eprintln!("roost: warning: {hint}");
    }
}

/// Warns that this binary is many times slower than one that is built for use.
fn warn_if_unoptimized() {
    if cfg!(debug_assertions) {
        eprintln!(
            "roost: warning: this build is not optimized, so do not use it for measurements. To \
             build one that is, run `cargo install --locked --profile dist --path .`"
        );
    }
}

/// Warns that a long-running command has a secret in its arguments, and suggests `alternative`.
fn warn_secret_in_args(alternative: &str) {
    eprintln!(
        "roost: other users of this machine can see credentials in command-line arguments: \
             use {alternative} instead"
    );
}

/// The state that a verb runs with.
#[derive(Debug)]
pub struct Context {
    client: Client,
    /// The timeout, if the user set one explicitly.
    timeout: Option<Duration>,
    output: Output,
    /// The session that owns ephemeral znodes when the user does not specify one.
    held: Option<HeldSession>,
    /// Whether the held session outlives the verb, as in a shell.
    is_shell: bool,
    /// Whether a script needs `--force` to harm live instances.
    require_force: bool,
}

impl Context {
    /// Creates the context for a one-shot command.
    pub fn new(global: &GlobalArgs) -> Result<Context, CliError> {
        let client = global.client()?;
        let output = Output { json: global.json };
        Ok(Context {
            client,
            timeout: global.timeout,
            output,
            held: None,
            is_shell: false,
            require_force: global.require_force,
        })
    }

    /// Returns the held session's token. Opens a new session if there is none or it has expired.
    async fn session(&mut self) -> Result<&str, CliError> {
        if self.held.as_ref().is_some_and(HeldSession::is_expired) {
            eprintln!(
                "roost: the session has expired and its ephemeral znodes were deleted; \
                     opening a new session"
            );
            self.held = None;
        }

        let held = match self.held.take() {
            Some(held) => held,
            None => HeldSession::open(&self.client).await?,
        };
        Ok(self.held.insert(held).token())
    }

    /// Returns the query parameter that selects the read consistency.
    fn consistency(&self) -> (&'static str, Option<&'static str>) {
        ("consistency", (self.client.reads() == ReadOptions::Stale).then_some("stale"))
    }

    /// Returns a client that uses `session`, or the held session if that is `None`.
    async fn client_with(&mut self, session: Option<&str>) -> Result<Client, CliError> {
        let token = match session {
            Some(token) => token.to_owned(),
            None => self.session().await?.to_owned(),
        };
        Ok(self.client.with_session(&token))
    }

    fn held_token(&self) -> Option<&str> {
        self.held.as_ref().map(HeldSession::token)
    }

    /// Keeps the held session alive until the process is interrupted, then closes it. Returns
    /// immediately in a shell. Fails if the session expires.
    async fn hold_until_interrupted(&mut self) -> Result<(), CliError> {
        if self.is_shell {
            return Ok(());
        }
        let Some(held) = &mut self.held else { return Ok(()) };
        tokio::select! {
            () = signal::interrupted() => self.close_session().await,
            () = held.expired() => Err(local("the session has expired and its ephemeral znodes were deleted: run the command again")),
        }
    }

    /// Closes the held session, if any.
    async fn close_session(&mut self) -> Result<(), CliError> {
        match self.held.take() {
            Some(held) => held.close().await,
            None => Ok(()),
        }
    }
}

/// Runs a command and returns the process's exit status.
pub async fn execute(args: Args) -> ExitCode {
    let Args { global, command } = args;
    roost_net::signal::emulate_default_actions();

    // On a node's machine, these commands can use the node's local credentials. If they fail to
    // authenticate, the error says so.
    let is_read_only = matches!(
        command,
        Command::Backup(_)
            | Command::Verb(
                Verb::Doctor | Verb::Top | Verb::Status | Verb::Audit(_) | Verb::History { .. }
            )
    );

    // These commands create files that contain the cluster's data.
    if let Command::Dev(_)
    | Command::Serve(_)
    | Command::Dump(_)
    | Command::Recover(_)
    | Command::Backup(_)
    | Command::Restore(_) = command
    {
        file_access::create_privately();
    }

    let result = match command {
        Command::Verb(verb) => execute_single(verb, &global).await.map(|()| 0),
        Command::Run(args) => agent::run::execute(args, &global).await,
        Command::Lock(args) => agent::lock::execute(args, &global).await,
        Command::LockGuard(args) => agent::lock::guard::execute(args, global.json).await,
        Command::Render(args) => agent::render::execute(args, &global).await.map(|()| 0),
        Command::Shell => shell::execute(&global).await.map(|()| 0),
        Command::Bench(args) => bench::execute(args, &global).await.map(|()| 0),
        Command::Dev(args) => dev::execute(args, &global).await.map(|()| 0),
        Command::Serve(args) if args.check => check_config(&args.config, &global).map(|()| 0),
        Command::Serve(args) => Ok(serve::execute(&args, &global).await),
        Command::Recover(args) => recover::execute(args, &global).await.map(|()| 0),
        Command::Prepare(args) => prepare::execute(&args, &global).map(|()| 0),
        Command::PrepareSecret(args) => prepare_secret::execute(&args, &global).await.map(|()| 0),
        Command::Cert(command) => cert::execute(command, &global).map(|()| 0),
        Command::Xds(command) => xds::execute(&command, &global).map(|()| 0),
        Command::Dump(args) => dump::execute(&args, &global).map(|()| 0),
        Command::Backup(args) => backup::execute(args, &global).await.map(|()| 0),
        Command::Restore(args) => restore::execute(args, &global).await.map(|()| 0),
        Command::Mirror(args) => mirror::execute(args, &global).await.map(|()| 0),
        Command::Completions { shell } => manual::completions(shell).map(|()| 0),
        Command::Manual(args) => manual::manual(&args).map(|()| 0),
        Command::Man { dir } => manual::man(&dir).map(|()| 0),
    };

    match result {
        Ok(code) => ExitCode::from(code),
        Err(err) => {
            let is_anonymous = is_read_only && matches!(global.credentials(), Ok(None));
            let err = if is_anonymous { owner::explain(err) } else { err };
            let err = fence::explain(err);
            err.report(global.json);
            ExitCode::from(err.exit_code())
        }
    }
}

/// Validates a node's configuration. The last problem is returned as the error, and the others are
/// printed to stderr.
fn check_config(config: &std::path::Path, global: &GlobalArgs) -> Result<(), CliError> {
    match roost::server::check(config) {
        Ok(text) => {
            let output = Output { json: global.json };
            output.result(&serde_json::json!({ "checked": text }), || format!("{text}\n"))
        }
        Err(mut problems) => {
            let last = problems.pop().unwrap_or_default();
            for problem in &problems {
                eprintln!("roost: {problem}");
            }
            Err(CliError::Local(last))
        }
    }
}

/// Runs a verb as a one-shot command.
async fn execute_single(verb: Verb, global: &GlobalArgs) -> Result<(), CliError> {
    let mut context = Context::new(global)?;
    context.client.prefer_ready_endpoint().await;
    let result = execute_verb(verb, &mut context).await;

    // Close the session even if the verb failed. Otherwise it would linger until its timeout.
    let closed = context.close_session().await;
    result.and(closed)
}

async fn execute_verb(verb: Verb, context: &mut Context) -> Result<(), CliError> {
    match verb {
        Verb::Ls(args) => znode::ls(context, &args).await,
        Verb::Get(args) => znode::get(context, &args).await,
        Verb::Set(args) => znode::set(context, &args).await,
        Verb::Create(args) => znode::create(context, &args).await,
        Verb::Rm(args) => znode::rm(context, &args).await,
        Verb::Stat { path } => znode::stat(context, &path).await,
        Verb::Getacl(args) => znode::get_acl(context, &args).await,
        Verb::Setacl(args) => znode::set_acl(context, &args).await,
        Verb::Kv(command) => kv::execute(context, command).await,
        Verb::Watch(args) => watch::execute(context, &args).await,
        Verb::Session(command) => session::execute(context, &command).await,
        Verb::Services { of, troubled: true, .. } => fleet::troubled(context, &of.namespace).await,
        Verb::Services { of, all, .. } => fleet::services(context, &of.namespace, all).await,
        Verb::Service(command) => service::execute(context, &command).await,
        Verb::Prune(args) => prune::execute(context, args).await,
        Verb::Undo(args) => undo::execute(context, args).await,
        Verb::Deregister(args) => traffic::deregister(context, args).await,
        Verb::Drain(args) => drain::execute(context, args).await,
        Verb::Override(command) => traffic::overrides(context, command).await,
        Verb::Access(command) => access::execute(context, command).await,
        Verb::Audit(args) => policy::audit(context, &args).await,
        Verb::Policy(command) => policy::execute(context, &command).await,
        Verb::Protection(command) => protection::execute(context, &command).await,
        Verb::Site(command) => site::execute(context, command).await,
        Verb::Sites => site::list(context).await,
        Verb::Init(args) => cluster::init(context, &args).await,
        Verb::Mode(args) => mode::execute(context, args).await,
        Verb::Join(args) => cluster::join(context, &args).await,
        Verb::Address(args) => cluster::address(context, args).await,
        Verb::Leave { node, force } => {
            let id = node.to_string();
            let reminder = confirm::confirm_impact(
                context,
                context.client.ask("/v1/emptied", &[("node", Some(id.as_str()))]),
                "This will happen unless these clients can connect to another node. Remove \
                     the node anyway?",
                force,
            )
            .await?;

            let response = context.client.remove_member(node).await?;
            reminder.print(
                "this cannot be undone: to add the machine again, empty its data directory, give \
                 it a new id and run `roost join`",
            );
            context.output.result(&response, || format!("node {node} is no longer a member\n"))
        }
        Verb::Promote { node } => {
            let text = format!("node {node} is a voter\n");
            context.output.result(&context.client.promote(node).await?, || text)
        }
        Verb::Transfer { to } => {
            let text = format!("node {to} is the leader\n");
            context.output.result(&context.client.transfer_leader(to).await?, || text)
        }
        Verb::Status => cluster::status(context).await,
        Verb::Doctor => cluster::doctor(context).await,
        Verb::Top => top::top(context).await,
        Verb::Search { below: Some(below), words } => {
            fleet::search_znodes(context, &below, &words).await
        }
        Verb::Search { below: None, words } => fleet::search(context, &words).await,
        Verb::Incidents { command } => incidents::execute(context, command).await,
        Verb::Departures(of) => fleet::departures(context, &of).await,
        Verb::RestartCheck { node } => cluster::restart_check(context, node).await,
        Verb::History { of, last } => fleet::history(context, &of, last).await,
        Verb::Whoami { path } => fleet::who_am_i(context, path.as_deref()).await,
    }
}
