use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use indicatif::ProgressBar;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use roost_client::client::model::{Create, Mode};
use roost_client::client::{Client, Error, jittered};
use roost_net::threads::boxed;

use super::args::StormArgs;
use super::report::{Report, Tally, cpu_time};
use super::workspace::Workspace;
use crate::cli::output::CliError;

/// The default timeout of a request. This benchmark measures how long the cluster needs to work off
/// a storm, so its clients wait in line. `roost bench reconnect` simulates clients that give up and
/// connect again.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
/// The number of attempts for one request before its session is abandoned.
const ATTEMPTS_MAX: u32 = 60;
/// The error codes after which a retry may succeed.
const RETRYABLE_CODES: [&str; 7] = [
    "busy",
    "no_leader",
    "timeout",
    "stopping",
    "outcome_unknown",
    "unreachable",
    "client_timeout",
];

/// The state shared between the connections.
struct Storm {
    /// The path prefix of the ephemeral znodes. Each session appends its number.
    path: String,
    data: Vec<u8>,
    sessions: u32,
    timeout_ms: u64,
    next: AtomicU32,
    start: Instant,
    bar: ProgressBar,
    /// The measurements of all connections, by step name.
    tallies: Mutex<HashMap<&'static str, Tally>>,
}

/// Opens all sessions, creates an ephemeral znode in each, and then closes them.
pub(super) async fn run(
    args: &StormArgs,
    workspace: &Workspace,
    bar: impl Fn(u64) -> ProgressBar,
) -> Result<Report, CliError> {
    let cpu_before = cpu_time();
    let storm = Arc::new(Storm {
        path: format!("{}/e", workspace.path),
        data: vec![b'x'; args.size as usize],
        sessions: args.sessions,
        timeout_ms: args.timeout_ms,
        next: AtomicU32::new(0),
        start: Instant::now(),
        bar: bar(u64::from(args.sessions)),
        tallies: Mutex::default(),
    });

    let mut opening = JoinSet::new();
    for index in 0..args.clients.min(args.sessions) as usize {
        opening.spawn(storm.clone().open_sessions(workspace.client_at(index)?.impatient()));
    }
    let opened = opening.join_all().await;
    let elapsed = storm.start.elapsed();
    let cpu = cpu_time().saturating_sub(cpu_before);
    storm.bar.finish_and_clear();

    let close = |(client, tokens)| boxed(storm.clone().close(client, tokens));
    let closing: JoinSet<()> = opened.into_iter().map(close).collect();
    closing.join_all().await;

    let mut tallies = storm.tallies.lock();

    // "both" measures opening a session and registering in it as one operation.
    let both = tallies.entry("both").or_default();
    let mut report = Report::new("storm", both.count(), elapsed, cpu);
    report.ops_slowest_second = both.slowest_second(elapsed);
    for name in ["open", "register", "both", "close"] {
        report.add(name, tallies.entry(name).or_default());
    }
    Ok(report)
}

impl Storm {
    fn record_success(&self, name: &'static str, started: Instant) {
        let latency = started.elapsed();
        let since_start = self.start.elapsed();
        self.tallies.lock().entry(name).or_default().record_success(latency, since_start);
    }

    fn record_failure(&self, name: &'static str, code: &str) {
        self.tallies.lock().entry(name).or_default().record_failure(code);
    }

    /// Retries a request with backoff until it succeeds. Records the total latency and every error.
    /// Returns `None` after a permanent error or too many attempts.
    async fn retry<T, F: Future<Output = Result<T, Error>>>(
        &self,
        name: &'static str,
        request: impl Fn() -> F,
    ) -> Option<T> {
        let started = Instant::now();
        for failures in 1..=ATTEMPTS_MAX {
            match request().await {
                Ok(response) => {
                    self.record_success(name, started);
                    return Some(response);
                }
                Err(error) => {
                    self.record_failure(name, error.code());
                    if !RETRYABLE_CODES.contains(&error.code()) {
                        break;
                    }
                }
            }
            sleep(jittered(failures)).await;
        }

        self.record_failure(name, "gave_up");
        None
    }

    /// Opens sessions until the target count is reached, and creates an ephemeral znode in each.
    /// Returns the client and the session tokens.
    async fn open_sessions(self: Arc<Storm>, client: Client) -> (Client, Vec<String>) {
        let mut tokens = Vec::new();
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if number >= self.sessions {
                return (client, tokens);
            }

            let started = Instant::now();
            let open = || client.open_session(self.timeout_ms);
            if let Some(session) = self.retry("open", open).await {
                let path = format!("{}{number:07}", self.path);
                let data = self.data.clone();
                let create = Create { path, data, mode: Mode::Ephemeral, ..Create::default() };
                let client = client.with_session(&session.token);
                let register = || async {
                    match client.create(&create).await {
                        // `node_exists` means that an earlier attempt succeeded but its response
                        // was lost.
                        Err(error) if !error.is("node_exists") => Err(error),
                        _ => Ok(()),
                    }
                };
                if self.retry("register", register).await.is_some() {
                    self.record_success("both", started);
                }
                tokens.push(session.token);
            }
            self.bar.inc(1);
        }
    }

    async fn close(self: Arc<Storm>, client: Client, tokens: Vec<String>) {
        for token in &tokens {
            self.retry("close", || client.close_session(token)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::extract::State;
    use axum::http::{HeaderMap, Method, StatusCode, Uri};
    use indicatif::ProgressBar;
    use parking_lot::Mutex;
    use serde_json::json;

    use roost_client::client::Client;
    use roost_client::client::model::Stat;

    use super::run;
    use crate::cli::bench::args::StormArgs;
    use crate::cli::bench::workspace::Workspace;

    /// The number of requests received, and the requests that were executed.
    type Calls = Arc<Mutex<(u32, Vec<String>)>>;

    /// Rejects every third request as busy.
    async fn registry(
        calls: State<Calls>,
        method: Method,
        uri: Uri,
        headers: HeaderMap,
    ) -> (StatusCode, String) {
        let mut calls = calls.lock();
        calls.0 += 1;
        let number = calls.0;
        if number.is_multiple_of(3) {
            let busy = r#"{"code":"busy","message":"full","retry_after_ms":1}"#;
            return (StatusCode::TOO_MANY_REQUESTS, busy.to_owned());
        }

        let token = headers.get("roost-session").map_or("", |token| token.to_str().unwrap());
        calls.1.push(format!("{method} {} {token}", uri.path()));
        let session = format!("0x{number}");
        let stat = Stat::default();
        // One body that is a valid response to every kind of request.
        let body = json!({
            "session": &session, "token": format!("{session}.s"), "timeout_ms": 1_000, "zxid": 1,
            "path": "/", "stat": stat, "removed": 1,
        });
        (StatusCode::OK, body.to_string())
    }

    #[tokio::test]
    async fn every_session_opens_registers_and_closes_despite_rejections() {
        let calls = Calls::default();
        let router = axum::Router::new().fallback(registry).with_state(calls.clone());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move { axum::serve(listener, router).await });

        let client = Client::new(vec![endpoint]).unwrap();
        let workspace = Workspace { client, path: "/bench/x".to_owned() };
        let args = StormArgs { sessions: 10, clients: 4, size: 8, timeout_ms: 1_000 };
        let report = run(&args, &workspace, |_| ProgressBar::hidden()).await.unwrap();
        server.abort();

        assert_eq!(report.ops, 10);
        let executed = &calls.lock().1;
        let distinct = |start: &str| {
            let mut found: Vec<_> =
                executed.iter().filter(|call| call.starts_with(start)).collect();
            found.sort();
            found.dedup();
            found.len()
        };
        assert_eq!(distinct("POST /v1/znodes/bench/x/e"), 10);
        assert_eq!(distinct("DELETE /v1/sessions/"), 10);
        // Thirty requests succeed. Of the 44 that are sent, the 3rd, 6th … 42nd are rejected.
        assert_eq!(report.errors["busy"], 14);
    }
}
