//! `roost session`, and the session that a command or shell holds for its own ephemeral znodes.

use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use roost_client::client::model::{ClosedSession, Deregistration, LocatedSession, LocatedSummary};
use roost_client::client::{Client, Error, jittered};
use roost_net::threads::spawn;

use super::output::{CliError, counted, table_with_heading};
use super::{Context, confirm, explain, parse};

/// How long a command tries to close its session by default. It often does so after SIGTERM, and
/// Docker kills it 10 s later.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// Open a session and print its token.
    Open {
        /// Session timeout in milliseconds. The session expires unless it is renewed within this
        /// time. Defaults to 30000.
        #[arg(long, value_parser = parse::duration_ms)]
        timeout_ms: Option<u64>,
        /// Session timeout with a unit, e.g. 90s or 10m. In contrast, --timeout only limits how
        /// long the request may take.
        #[arg(long, value_name = "TIME", value_parser = parse::duration, conflicts_with = "timeout_ms")]
        ttl: Option<Duration>,
    },
    /// Renew a session.
    Renew {
        /// Session token, or @FILE to read it from a file.
        #[arg(value_parser = parse::secret)]
        token: String,
    },
    /// Close a session and delete its ephemeral znodes.
    Close {
        /// Session token, or @FILE to read it from a file.
        #[arg(value_parser = parse::secret)]
        token: String,
        /// With --require-force, close the session even if it has live instances.
        #[arg(long)]
        force: bool,
    },
    /// List all sessions.
    Ls,
    /// Show a session and the paths of its ephemeral znodes.
    Show {
        /// Id of the session (0x…).
        session: String,
    },
}

/// The timeout of a session from `roost session open`, unless the user specifies one.
const DEFAULT_TIMEOUT_MS: u64 = 30_000;
/// The timeout of a command's own session. It is short so that a killed command's ephemeral znodes
/// disappear soon.
const OWN_SESSION_TIMEOUT_MS: u64 = 10_000;

/// A session that a background task keeps alive until it is closed.
#[derive(Debug)]
pub(super) struct HeldSession {
    client: Client,
    token: String,
    renewal: JoinHandle<()>,
}

impl HeldSession {
    pub(super) async fn open(client: &Client) -> Result<HeldSession, CliError> {
        let opened = client.open_session(OWN_SESSION_TIMEOUT_MS).await?;
        let renewal = spawn(renew(client.clone(), opened.token.clone(), opened.timeout_ms));
        Ok(HeldSession { client: client.clone(), token: opened.token, renewal })
    }

    pub(super) fn token(&self) -> &str {
        &self.token
    }

    /// Returns whether the session has expired.
    pub(super) fn is_expired(&self) -> bool {
        self.renewal.is_finished()
    }

    /// Waits until the session expires.
    pub(super) async fn expired(&mut self) {
        // The join cannot fail: the task does not panic, and is never aborted while this waits.
        let _ = (&mut self.renewal).await;
    }

    /// Closes the session, which deletes its ephemeral znodes before this returns. An expired
    /// session counts as closed.
    pub(super) async fn close(self) -> Result<(), CliError> {
        self.renewal.abort();
        let requested = self.client.timeout();
        let timeout = if requested == super::DEFAULT_TIMEOUT { CLOSE_TIMEOUT } else { requested };
        match self.client.with_timeout(timeout).close_session(&self.token).await {
            Err(error) if !error.is("session_expired") => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Renews a session until the cluster reports that it has expired. Renews three times per timeout,
/// unless the cluster asks for a different interval.
async fn renew(client: Client, token: String, timeout_ms: u64) {
    let interval = Duration::from_millis(timeout_ms / 3);
    let client = client.with_timeout(interval.max(Duration::from_secs(1)));
    let mut failures = 0;
    let mut next = interval;

    loop {
        sleep(if failures == 0 { next } else { jittered(failures).min(interval) }).await;
        match client.renew_session(&token).await {
            Ok(renewed) => {
                failures = 0;
                next = renewed.next_renewal(interval);
            }
            Err(error) if error.is("session_expired") => return,
            Err(_) => failures += 1,
        }
    }
}

async fn open(context: &Context, requested_ms: Option<u64>) -> Result<(), CliError> {
    let opened = context.client.open_session(requested_ms.unwrap_or(DEFAULT_TIMEOUT_MS)).await?;
    let granted_ms = opened.timeout_ms;

    match (requested_ms, context.timeout) {
        // Scripts pass --timeout to every command, so it must not change their sessions.
        (None, Some(timeout)) if !context.is_shell => eprintln!(
            "roost: warning: --timeout only limits the request, and this session expires after \
             {granted_ms} ms: to set the session's timeout, use --ttl {}s",
            timeout.as_secs().max(1)
        ),
        (Some(requested_ms), _) if granted_ms < requested_ms => eprintln!(
            "roost: warning: the cluster limits this session's timeout to {granted_ms} ms"
        ),
        _ => {}
    }
    context.output.result(&opened, || format!("{}\n", opened.token))
}

/// Closes the session of `token`. Fails with `session_expired` only if it was gone already.
async fn close(client: &Client, token: &str) -> Result<ClosedSession, Error> {
    // If a response is slow or lost, the client sends a copy, which finds the session closed.
    let id = token.split('.').next().unwrap_or_default();
    let before = match client.with_session(token).session(id).await {
        Err(error) if !matches!(error.status(), Some(400..500)) && !error.is("invalid") => {
            return Err(error);
        }
        outcome => outcome.ok(),
    };

    match (client.close_session(token).await, before) {
        (Err(error), Some(before)) if error.is("session_expired") => {
            let zxid = client.last_zxid();
            Ok(ClosedSession { removed: before.ephemerals.len() as u64, zxid })
        }
        (outcome, _) => outcome,
    }
}

pub(super) async fn execute(context: &Context, command: &SessionCommand) -> Result<(), CliError> {
    let client = &context.client;
    let output = context.output;
    match command {
        SessionCommand::Open { timeout_ms, ttl } => {
            open(context, timeout_ms.or(ttl.map(|ttl| ttl.as_millis() as u64))).await
        }
        SessionCommand::Renew { token } => {
            let renewed = client.renew_session(token).await;
            let renewed = renewed.map_err(|error| explain::session(error, token))?;
            output.result(&renewed, || {
                format!("expires in {} ms unless renewed\n", renewed.timeout_ms)
            })
        }
        SessionCommand::Close { token, force } => {
            // A token starts with the id of its session.
            let session = token.split('.').next().map(str::to_owned);
            let request = Deregistration { session, dry_run: true, ..Deregistration::default() };
            let owner = client.with_session(token);
            let preview =
                async { owner.deregister_all(&request).await.map(|result| json!(result)) };
            confirm::refuse_impact(context, preview, *force).await?;

            let closed = close(client, token).await;
            let closed = closed.map_err(|error| explain::session(error, token))?;
            output.result(&closed, || {
                format!("closed, {} deleted\n", counted(closed.removed as usize, "ephemeral znode"))
            })
        }
        SessionCommand::Ls => {
            let sessions = client.located_sessions().await?;
            output.result(&sessions, || {
                let rows = sessions.sessions.iter().map(|LocatedSummary { summary, address }| {
                    vec![
                        summary.session.clone(),
                        summary.timeout_ms.to_string(),
                        summary.ephemerals.to_string(),
                        address.clone().unwrap_or_default(),
                    ]
                });
                table_with_heading(["SESSION", "TIMEOUT_MS", "EPHEMERALS", "ADDRESS"], rows)
            })
        }
        SessionCommand::Show { session } => {
            let found = client.located_session(session).await;
            let found = found.map_err(|error| explain::session(error, session))?;
            output.result(&found, || {
                let LocatedSession { detail, address } = &found;
                let mut text =
                    format!("session = {}\ntimeout_ms = {}\n", detail.session, detail.timeout_ms);
                text.extend(address.iter().map(|address| format!("address = {address}\n")));
                text.extend(detail.ephemerals.iter().map(|path| format!("{path}\n")));
                text
            })
        }
    }
}
