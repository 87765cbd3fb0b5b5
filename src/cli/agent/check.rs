//! Health checks for `roost run`, and the thresholds that turn their results into a health state.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::TryFutureExt;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

use roost_client::client::Probe;

use super::shell;

/// The maximum number of recent checks that a threshold can cover.
const WINDOW_MAX: usize = 100;

/// A health check for the instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Check {
    /// Probes the instance over the network.
    Probe(Probe),
    /// Runs a shell command, which passes if it exits with status 0.
    Command(String),
}

impl FromStr for Check {
    type Err = String;

    fn from_str(text: &str) -> Result<Check, String> {
        match text.strip_prefix("cmd:") {
            Some(command) if !command.trim().is_empty() => Ok(Check::Command(command.to_owned())),
            Some(_) => Err("expected a command after cmd:".to_owned()),
            None => match text.parse() {
                Ok(probe) => Ok(Check::Probe(probe)),
                Err(reason) => Err(format!("{reason}, or cmd:COMMAND")),
            },
        }
    }
}

/// The value of `--check`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckArg {
    /// A check that names its own target.
    Complete(Check),
    /// A probe of the address that the instance registers.
    OwnAddress { scheme: String, path: String },
}

impl FromStr for CheckArg {
    type Err = String;

    fn from_str(text: &str) -> Result<CheckArg, String> {
        let (scheme, path) = match text {
            "tcp" | "http" | "grpc" => (text, ""),
            _ if text.starts_with('/') => ("http", text),
            _ => {
                return text.parse().map(CheckArg::Complete).map_err(|reason| {
                    format!("{reason}. For the instance's own address, write tcp, grpc or /PATH")
                });
            }
        };
        Ok(CheckArg::OwnAddress { scheme: scheme.to_owned(), path: path.to_owned() })
    }
}

impl CheckArg {
    /// Returns the check for an instance that registers `host` and `port`.
    pub(super) fn resolve(&self, host: &str, port: u16) -> Result<Check, String> {
        match self {
            CheckArg::Complete(check) => Ok(check.clone()),
            CheckArg::OwnAddress { scheme, path } if host.contains(':') => {
                format!("{scheme}://[{host}]:{port}{path}").parse()
            }
            CheckArg::OwnAddress { scheme, path } => {
                format!("{scheme}://{host}:{port}{path}").parse()
            }
        }
    }
}

impl Check {
    /// Runs the check once. Fails with the reason if it does not pass within `limit`.
    async fn run(&self, limit: Duration) -> Result<(), String> {
        let result = match self {
            Check::Probe(probe) => {
                let probing = probe.run().map_err(|failure| failure.why);
                timeout(limit, probing).await
            }
            Check::Command(command) => timeout(limit, shell::run(command, true)).await,
        };
        result.unwrap_or_else(|_| Err(format!("no response within {} ms", limit.as_millis())))
    }
}

/// A "K of the last N checks" threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threshold {
    /// How many checks must agree, from 1 to `of`.
    pub count: usize,
    /// How many recent checks are considered, from 1 to 100.
    pub of: usize,
}

impl FromStr for Threshold {
    type Err = String;

    fn from_str(text: &str) -> Result<Threshold, String> {
        let parsed = text.split_once('/').and_then(|(count, of)| {
            Some(Threshold { count: count.parse().ok()?, of: of.parse().ok()? })
        });
        match parsed {
            Some(threshold)
                if threshold.count >= 1
                    && threshold.count <= threshold.of
                    && threshold.of <= WINDOW_MAX =>
            {
                Ok(threshold)
            }
            _ => Err(format!("expected K/N with 1 <= K <= N <= {WINDOW_MAX}")),
        }
    }
}

/// The health state that follows from recent checks. It starts out unhealthy.
#[derive(Clone, Debug)]
pub(super) struct CheckHealth {
    is_healthy: bool,
    pass: Threshold,
    fail: Threshold,
    /// The results since the last state change, oldest first.
    recent: VecDeque<bool>,
}

impl CheckHealth {
    /// Creates a state that becomes healthy at the `pass` threshold and unhealthy at the `fail`
    /// threshold.
    pub(super) fn new(pass: Threshold, fail: Threshold) -> CheckHealth {
        CheckHealth { is_healthy: false, pass, fail, recent: VecDeque::new() }
    }

    /// Records the result of a check and returns whether the instance is now healthy.
    pub(super) fn record(&mut self, has_passed: bool) -> bool {
        let threshold = if self.is_healthy { self.fail } else { self.pass };
        self.recent.push_back(has_passed);
        while self.recent.len() > threshold.of {
            self.recent.pop_front();
        }

        let disagreeing = self.recent.iter().filter(|&&passed| passed != self.is_healthy).count();
        if disagreeing >= threshold.count {
            self.is_healthy = !self.is_healthy;
            self.recent.clear();
        }
        self.is_healthy
    }
}

/// Detects that another supervisor has restarted the application, which ends its drain. A failed
/// check alone does not show that, but a closed port does.
pub(super) struct RestartDetector {
    host: String,
    port: u16,
    has_restarted: AtomicBool,
}

impl RestartDetector {
    /// Creates a detector for the application that listens on `host` and `port`.
    pub(super) fn new(host: &str, port: u16) -> RestartDetector {
        RestartDetector { host: host.to_owned(), port, has_restarted: AtomicBool::new(false) }
    }

    /// Returns whether the application has restarted since the last call.
    pub(super) fn take_restart(&self) -> bool {
        self.has_restarted.swap(false, Ordering::SeqCst)
    }

    async fn is_port_closed(&self, limit: Duration) -> bool {
        let result = timeout(limit, TcpStream::connect((self.host.as_str(), self.port))).await;
        matches!(result, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
    }
}

/// Runs `check` periodically and publishes the health state to `report`. Logs each state change
/// through `log`. Never returns.
pub(super) async fn run_checks(
    check: Check,
    mut health: CheckHealth,
    period: Duration,
    check_timeout: Duration,
    report: watch::Sender<bool>,
    restarts: Arc<RestartDetector>,
    log: impl Fn(&Value, &str),
) {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_logged = None;
    // Whether the port was closed during the current series of failed checks.
    let mut was_closed = false;

    loop {
        ticks.tick().await;
        let result = check.run(check_timeout).await;
        let is_healthy = health.record(result.is_ok());

        // Only wake the receivers if the state has changed.
        report.send_if_modified(|before| std::mem::replace(before, is_healthy) != is_healthy);

        // This comes after the report, so that a hung host does not delay the deregistration.
        was_closed =
            result.is_err() && (was_closed || restarts.is_port_closed(check_timeout).await);
        if was_closed && !is_healthy {
            restarts.has_restarted.store(true, Ordering::SeqCst);
        }

        if last_logged == Some(is_healthy) {
            continue;
        }
        last_logged = Some(is_healthy);
        match (is_healthy, result) {
            (true, _) => log(&json!({ "event": "check_passes" }), "health check passed"),
            (false, Err(reason)) => {
                let line = json!({ "event": "check_fails", "message": reason });
                log(&line, &format!("health check failed: {reason}"));
            }
            (false, Ok(())) => {
                let text =
                    "health check passed, but has not reached the --check-pass threshold yet";
                log(&json!({ "event": "check_not_yet" }), text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Check, CheckArg, CheckHealth, Threshold};

    fn health(pass: &str, fail: &str) -> CheckHealth {
        CheckHealth::new(pass.parse().unwrap(), fail.parse().unwrap())
    }

    fn after(mut health: CheckHealth, outcomes: &str) -> String {
        let state = |c| if health.record(c == '+') { 'U' } else { 'd' };
        outcomes.chars().map(state).collect()
    }

    #[test]
    fn k_of_the_last_n_decide() {
        assert_eq!(after(health("1/1", "3/3"), "-+--+---+"), "dUUUUUUdU");
        assert_eq!(after(health("2/3", "2/3"), "+-+-+-"), "ddUUUd");
        assert_eq!(after(health("2/2", "1/1"), "+-++-+"), "dddUdd");
        // Results from before a state change are not counted again.
        assert_eq!(after(health("1/1", "2/4"), "+--+-+++-"), "UUdUUUUUU");
    }

    #[test]
    fn invalid_thresholds_and_checks_are_rejected() {
        for bad in ["", "1", "0/1", "2/1", "1/101", "a/b"] {
            assert!(bad.parse::<Threshold>().is_err(), "{bad}");
        }
        for bad in ["", "cmd:", "cmd: ", "tcp://a", "a:1"] {
            assert!(bad.parse::<Check>().is_err(), "{bad}");
        }
        assert!("true".parse::<Check>().unwrap_err().contains("cmd:"));
        assert_eq!("cmd:true".parse::<Check>(), Ok(Check::Command("true".to_owned())));
    }

    #[test]
    fn a_short_check_uses_the_address_of_the_instance() {
        for (short, host, complete) in [
            ("tcp", "web-1", "tcp://web-1:9000"),
            ("tcp", "::1", "tcp://[::1]:9000"),
            ("grpc", "10.0.0.1", "grpc://10.0.0.1:9000"),
            ("http", "web-1", "http://web-1:9000"),
            ("/health?full", "web-1", "http://web-1:9000/health?full"),
            ("tcp://other:1", "web-1", "tcp://other:1"),
        ] {
            let check = short.parse::<CheckArg>().unwrap().resolve(host, 9_000);
            assert_eq!(check.unwrap(), complete.parse().unwrap(), "{short}");
        }
        assert!("udp".parse::<CheckArg>().unwrap_err().contains("write tcp, grpc or /PATH"));
    }

    #[tokio::test]
    async fn a_command_check_depends_on_exit_status_and_timeout() {
        let limit = std::time::Duration::from_secs(10);
        let run = async |text: &str| text.parse::<Check>().unwrap().run(limit).await;
        assert_eq!(run("cmd:exit 0").await, Ok(()));
        assert!(run("cmd:exit 3").await.unwrap_err().contains("3"));

        let slow = "cmd:sleep 60".parse::<Check>().unwrap();
        let reason = slow.run(std::time::Duration::from_millis(10)).await.unwrap_err();
        assert!(reason.contains("10 ms"), "{reason}");
    }
}
