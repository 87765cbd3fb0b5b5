//! `roost run`: keeps a command registered while it runs. A registry outage never affects the
//! command.

use std::io::{Write, stderr};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpgrp};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use roost_client::client::{Error, encode_element};
use roost_client::sdk::{
    Left, Registrar, RegistrarOptions, RegistrationState, Registry, ServiceProvider, SessionStore,
    ShutdownOptions,
};
use roost_net::threads::spawn;

use super::super::args::GlobalArgs;
use super::super::output::{CliError, escape_controls, local};
use super::args::RunArgs;
use super::signals::{ReceivedSignal, Signals, TERMINATION_SIGNALS, pass_on_interrupt};
use super::{check, port, registry};

/// The longest that a termination signal is delayed after the drain, while the command is being
/// deregistered.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long deregistering may delay the exit after a second termination signal.
const HURRIED_EXIT_TIMEOUT: Duration = Duration::from_millis(250);
/// If the command still accepts connections this long after a termination signal, it is registered
/// again. Some applications merely reload on that signal.
const REREGISTER_DELAY: Duration = Duration::from_secs(60);
/// The exit status that shells use for a command that cannot be started.
pub(super) const EXIT_NOT_STARTED: u8 = 127;

/// Runs the command and returns its exit status, or 128 plus the number of the signal that killed
/// it.
pub(in crate::cli) async fn execute(args: RunArgs, global: &GlobalArgs) -> Result<u8, CliError> {
    let registry = registry(&args.of, global)?;
    let registration = args.instance.registration(&global.endpoint[0])?;
    let restarts = Arc::new(check::RestartDetector::new(&registration.host, registration.port));
    let check =
        args.check.as_ref().map(|check| check.resolve(&registration.host, registration.port));
    let check = check.transpose().map_err(CliError::Usage)?;
    let service = ServiceProvider { name: args.service.clone(), registration };
    let sessions = open_session_store(&args, &service)?;

    let mut signals = Signals::listen()?;
    let mut child = match Command::new(&args.command[0]).args(&args.command[1..]).spawn() {
        Ok(child) => child,
        Err(err) => {
            let message = format!("cannot start {:?}: {err}", args.command[0]);
            CliError::Local(message).report(global.json);
            return Ok(EXIT_NOT_STARTED);
        }
    };
    signals.include_hangup();
    signals.watch_group(getpgrp());

    let as_json = global.json;
    let command = Arc::new(RegisteredCommand {
        service,
        as_json,
        restarts: restarts.clone(),
        drain: ShutdownOptions { drain: args.drain_timeout, grace: args.drain_grace },
        stop: CancellationToken::new(),
        skips_drain: watch::Sender::new(false),
        is_terminating: watch::Sender::new(false),
        is_registered: watch::Sender::new(false),
        outcome: watch::Sender::new(Err("the registry has not responded".to_owned())),
    });
    let ttl = Duration::from_millis(args.timeout_ms);
    let options = RegistrarOptions { ttl, sessions, ..RegistrarOptions::default() };

    // Without a check, the command counts as healthy from the start.
    let (report, health) = watch::channel(args.check.is_none());
    let check_task = check.map(|check| {
        let health = check::CheckHealth::new(args.check_pass, args.check_fail);
        spawn(check::run_checks(
            check,
            health,
            args.check_interval,
            args.check_timeout,
            report.clone(),
            restarts,
            move |line, text| log_to_stderr(as_json, line, text),
        ))
    });

    if args.check.is_none() {
        spawn(command.clone().warn_if_listed_too_early());
    }

    let registered = command.outcome.subscribe();
    let deadline_missed =
        registration_deadline(args.exit_if_cannot_register, health.clone(), registered);
    let registration_task = spawn(command.clone().maintain_registration(registry, options, health));

    let mut registration_error = None;
    let status = tokio::select! {
        status = forward_until_exit(&mut signals, &mut child, &command) => status,
        failure = deadline_missed => {
            registration_error = Some(failure);
            signal_child(&child, Signal::SIGTERM);
            forward_until_exit(&mut signals, &mut child, &command).await
        }
    };
    let was_interrupted = signals.unwatch_group();

    // The command has exited, so deregister it.
    command.stop.cancel();
    tokio::select! {
        // The task exits once the token is cancelled. It could only fail by panicking, and then
        // there is nothing to clean up.
        _ = registration_task => {}
        () = wait_for_hurried_exit(&mut signals) => {
            let text = format!(
                "exiting without waiting for the registry; the registration expires within {} ms",
                args.timeout_ms
            );
            command.log_event("left_behind", None, &text);
        }
    }
    if let Some(check_task) = check_task {
        check_task.abort();
    }
    drop(report);

    let code = exit_code(status?);
    match registration_error {
        Some(failure) => Err(failure),
        None => Ok(pass_on_interrupt(code, was_interrupted)),
    }
}

pub(super) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    u8::try_from(code).unwrap_or(1)
}

/// Opens the store that persists the session. Each registration gets its own subdirectory, because
/// several may share `--state-dir`.
fn open_session_store(args: &RunArgs, service: &ServiceProvider) -> Result<SessionStore, CliError> {
    let Some(dir) = &args.state_dir else { return Ok(SessionStore::default()) };
    let name = match &*args.of.namespace {
        "" => format!("{}~{}", service.name, service.id()),
        namespace => format!("{namespace}~{}~{}", service.name, service.id()),
    };

    let dir = dir.join(encode_element(&name));
    SessionStore::open(&dir).map_err(|err| {
        local(format!(
            "cannot store the session in {}: {err}; choose another --state-dir",
            dir.display()
        ))
    })
}

/// Resolves with an error if the command is not registered within `limit` of first becoming
/// healthy. Otherwise, or if there is no limit, never resolves.
async fn registration_deadline(
    limit: Option<Duration>,
    mut health: watch::Receiver<bool>,
    mut registered: watch::Receiver<RegistrationResult>,
) -> CliError {
    let Some(limit) = limit else { return std::future::pending().await };
    if health.wait_for(|is_healthy| *is_healthy).await.is_err() {
        return std::future::pending().await;
    }

    let first_success = registered.wait_for(Result::is_ok);
    if timeout(limit, first_success).await.is_ok() {
        return std::future::pending().await;
    }

    let reason = registered.borrow().clone().err().unwrap_or_default();
    let limit = limit.as_millis();
    local(format!(
        "terminated the command because it could not be registered within {limit} ms: {reason}"
    ))
}

/// `Ok` once the command has been registered at least once, and otherwise the reason why not.
type RegistrationResult = Result<(), String>;

/// The registration state of the running command.
struct RegisteredCommand {
    service: ServiceProvider,
    as_json: bool,
    restarts: Arc<check::RestartDetector>,
    drain: ShutdownOptions,
    /// Ends the registration permanently.
    stop: CancellationToken,
    /// Whether the command has received its signal, so that waiting for consumers is pointless.
    skips_drain: watch::Sender<bool>,
    /// Whether the command has been asked to exit.
    is_terminating: watch::Sender<bool>,
    /// Whether the command is registered, or being registered.
    is_registered: watch::Sender<bool>,
    outcome: watch::Sender<RegistrationResult>,
}

impl RegisteredCommand {
    /// Starts to drain and deregister the command. Returns when to stop waiting for that.
    fn start_drain(&self) -> Instant {
        self.is_terminating.send_replace(true);
        Instant::now() + self.drain.drain + self.drain.grace + DEREGISTER_TIMEOUT
    }

    /// Waits until the command is deregistered, or until `deadline`.
    async fn wait_until_deregistered(&self, deadline: Instant) {
        let mut registered = self.is_registered.subscribe();
        // Ignore a timeout: the command must get its signal even if the registry is down.
        let _ = timeout_at(deadline, registered.wait_for(|is_registered| !is_registered)).await;
    }

    /// Drains and deregisters the command, and warns if consumers may still call it.
    async fn drain(&self, registrar: Registrar) -> Vec<Left> {
        let mut skips_drain = self.skips_drain.subscribe();
        let interrupt = async {
            tokio::select! {
                () = self.stop.cancelled() => {}
                _ = skips_drain.wait_for(|skips_drain| *skips_drain) => {}
            }
        };
        let (left, reports) = registrar.shutdown_until(self.drain, interrupt).await;

        if reports.is_empty() {
            self.log_event("not_drained", None, "calls may continue: the drain did not complete");
        }
        for report in reports {
            if report.progress.lagging > 0 || !report.progress.unknown.is_empty() {
                let text = "some consumers may not have been notified within --drain-timeout";
                self.log_event("not_drained", None, text);
            }
            for found in report.unreachable {
                let text = format!("cannot reach {}: {}", found.consumer, found.message);
                self.log_event("not_drained", None, &escape_controls(&text));
            }
            for caveat in report.caveats {
                self.log_event("drain_caveat", None, &escape_controls(&caveat));
            }
        }
        left
    }

    /// Warns if the command's port is still closed when the command is first registered.
    async fn warn_if_listed_too_early(self: Arc<RegisteredCommand>) {
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = self.outcome.subscribe().wait_for(Result::is_ok).await;

        let host = self.service.registration.host.clone();
        let port = self.service.registration.port;
        let is_closed = tokio::task::spawn_blocking(move || port::is_closed(&host, port)).await;
        if is_closed.unwrap_or(false) && !self.stop.is_cancelled() {
            let text = format!(
                "warning: the instance is listed, but nothing listens on port {port} yet, so calls \
                 to it fail. To register it only once it is ready, add --check tcp"
            );
            self.log_event("port_closed", None, &text);
        }
    }

    /// Registers the command again if it still accepts connections, and returns whether it does.
    async fn reregister_if_listening(&self) -> bool {
        let registration = &self.service.registration;
        let connecting = TcpStream::connect((registration.host.as_str(), registration.port));
        let accepts =
            timeout(DEREGISTER_TIMEOUT, connecting).await.is_ok_and(|socket| socket.is_ok());
        if accepts {
            self.skips_drain.send_replace(false);
            self.is_terminating.send_replace(false);
        }
        accepts
    }

    /// Keeps the instance registered while it is healthy and not terminating, until `stop` is
    /// cancelled.
    async fn maintain_registration(
        self: Arc<RegisteredCommand>,
        registry: Registry,
        options: RegistrarOptions,
        mut health: watch::Receiver<bool>,
    ) {
        let mut terminating = self.is_terminating.subscribe();
        let mut run_id = rand::random();
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                () = wait_until_registrable(&mut health, &mut terminating) => {}
            }

            if self.restarts.take_restart() {
                run_id = rand::random();
            }

            // Stay registered until one of the conditions no longer holds.
            self.is_registered.send_replace(true);
            let services = vec![self.service.clone()];
            let registrar = Registrar::start_with_run_id(
                std::slice::from_ref(&registry),
                services,
                &options,
                run_id,
            );
            tokio::select! {
                () = self.stop.cancelled() => {}
                _ = health.wait_for(|is_healthy| !*is_healthy) => {}
                _ = terminating.wait_for(|is_terminating| *is_terminating) => {}
                () = self.report_states(registrar.states()) => {}
            }

            // A command that has exited or fails its check cannot serve requests during a drain.
            let is_terminating = *terminating.borrow();
            let withdrawals = if is_terminating && !self.stop.is_cancelled() {
                // A command that outlives its signal has reloaded, which counts as a restart.
                run_id = rand::random();
                self.drain(registrar).await
            } else {
                registrar.withdraw().await
            };

            for withdrawal in withdrawals {
                match withdrawal.error {
                    Some(error) => {
                        let ttl_ms = options.ttl.as_millis();
                        let text = format!(
                            "could not deregister ({error}); the registration expires within {ttl_ms} ms"
                        );
                        self.log_event("left_behind", Some(&error), &text);
                    }
                    None if !self.stop.is_cancelled() && !*terminating.borrow() => {
                        let text = format!("deregistered {}", self.service.id());
                        self.log_event("deregistered", None, &text);
                    }
                    None => {}
                }
            }
            self.is_registered.send_replace(false);
        }
    }

    /// Logs changes of the registration's state. Repeated failures with the same code are logged
    /// once.
    async fn report_states(&self, mut states: watch::Receiver<Vec<(Arc<str>, RegistrationState)>>) {
        // The code of the last logged error, or an empty string after a success.
        let mut reported = None;
        loop {
            let state = states.borrow_and_update().first().map(|(_, state)| state.clone());
            match state {
                Some(RegistrationState::Registered { .. }) => {
                    self.outcome.send_modify(|outcome| *outcome = Ok(()));
                    if reported.replace(String::new()) != Some(String::new()) {
                        let id = self.service.id();
                        let name = &self.service.name;
                        let text = format!("registered {id} as an instance of {name}");
                        self.log_event("registered", None, &text);
                    }
                }
                Some(
                    RegistrationState::Registering(Some(error))
                    | RegistrationState::Late(error)
                    | RegistrationState::Lost(error),
                ) if reported.as_deref() != Some(error.code()) => {
                    let text = format!(
                        "cannot keep the command registered: {error}; the command keeps running"
                    );
                    self.log_event("failed", Some(&error), &text);

                    // Once the command has been registered, the outcome stays `Ok`.
                    if self.outcome.borrow().is_err() {
                        self.outcome.send_modify(|outcome| *outcome = Err(error.to_string()));
                    }
                    reported = Some(error.code().to_owned());
                }
                _ => {}
            }

            if states.changed().await.is_err() {
                return;
            }
        }
    }

    fn log_event(&self, event: &str, error: Option<&Error>, text: &str) {
        let id = self.service.id();
        let name = &self.service.name;
        let mut line = json!({ "event": event, "service": name, "id": id });
        if let Some(error) = error {
            line["code"] = error.code().into();
            line["message"] = error.message().into();
        }
        log_to_stderr(self.as_json, &line, text);
    }
}

/// Waits for the second termination signal, unless it has already arrived, and then just long
/// enough for a healthy registry to deregister the command.
async fn wait_for_hurried_exit(signals: &mut Signals) {
    while signals.terminations < 2 {
        signals.next().await;
    }
    sleep(HURRIED_EXIT_TIMEOUT).await;
}

/// Forwards signals to `child` until it exits.
async fn forward_until_exit(
    signals: &mut Signals,
    child: &mut Child,
    command: &RegisteredCommand,
) -> Result<ExitStatus, CliError> {
    let pid = Pid::from_raw(child.id().unwrap_or_default() as i32);
    let mut reregister_at = None;
    // The termination signal that is held back during the drain, and when to stop waiting.
    let mut held: Option<(Signal, Instant)> = None;

    loop {
        let deadline = held.map_or_else(Instant::now, |(_, deadline)| deadline);
        let ReceivedSignal { signal, is_shared } = tokio::select! {
            status = child.wait() => {
                return status.map_err(|err| local(format!("cannot wait for the command: {err}")));
            }

            // The command has outlived a termination signal, so it may merely have reloaded.
            () = sleep_until(reregister_at.unwrap_or_else(Instant::now)), if reregister_at.is_some() => {
                let is_reregistered = command.reregister_if_listening().await;
                if is_reregistered {
                    signals.terminations = 0;
                }
                reregister_at = (!is_reregistered).then(|| Instant::now() + REREGISTER_DELAY);
                continue;
            }
            () = command.wait_until_deregistered(deadline), if held.is_some() => match held {
                Some((signal, _)) => ReceivedSignal { signal, is_shared: false },
                None => continue,
            },
            received = signals.next_for(pid) => {
                let ReceivedSignal { signal, is_shared } = received;
                // An interactive command may keep running after Ctrl-C.
                if is_shared && signal == Signal::SIGINT && signals.has_terminal {
                    continue;
                }

                // Drain first, so that no consumer calls a closed port.
                if TERMINATION_SIGNALS.contains(&signal) && held.is_none() && reregister_at.is_none() {
                    let deadline = command.start_drain();
                    if is_shared {
                        reregister_at = Some(deadline + REREGISTER_DELAY);
                    } else {
                        held = Some((signal, deadline));
                    }
                    continue;
                }
                received
            }
        };

        // A second signal replaces the held one, which the command would take for a demand to
        // quit without finishing its requests.
        if TERMINATION_SIGNALS.contains(&signal) {
            held = None;
            command.skips_drain.send_replace(true);
            reregister_at = Some(Instant::now() + REREGISTER_DELAY);
        }
        if !is_shared {
            signal_child(child, signal);
        }
    }
}

fn signal_child(child: &Child, signal: Signal) {
    if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
        // The child may have just exited, which the next wait will report.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Logs `line` as JSON or `text` as plain text. Uses stderr, because stdout belongs to the command.
pub(super) fn log_to_stderr(as_json: bool, line: &Value, text: &str) {
    // The command can outlive its terminal, where `eprintln!` would panic.
    let _ =
        if as_json { writeln!(stderr(), "{line}") } else { writeln!(stderr(), "roost: {text}") };
}

/// Waits until the command is healthy and not terminating. The senders outlive the waiting task.
async fn wait_until_registrable(
    health: &mut watch::Receiver<bool>,
    terminating: &mut watch::Receiver<bool>,
) {
    while !*health.borrow_and_update() || *terminating.borrow_and_update() {
        tokio::select! {
            _ = health.changed() => {}
            _ = terminating.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;
    use std::time::Duration;

    use tokio::sync::watch;
    use tokio::time::timeout;

    use super::{exit_code, registration_deadline};

    #[tokio::test(start_paused = true)]
    async fn the_deadline_only_fires_for_a_healthy_command_that_never_registered() {
        let refused = || Err("no_auth".to_owned());
        let hour = Duration::from_secs(3_600);
        let second = Some(Duration::from_secs(1));
        for (limit, is_healthy, registered, fires) in [
            (second, true, refused(), true),
            (second, true, Ok(()), false),
            (second, false, refused(), false),
            (None, true, refused(), false),
        ] {
            let (_health, health) = watch::channel(is_healthy);
            let (_outcome, outcome) = watch::channel(registered);
            let result = timeout(hour, registration_deadline(limit, health, outcome)).await;
            assert_eq!(result.is_ok(), fires);
            assert!(result.ok().is_none_or(|failure| failure.to_string().contains("no_auth")));
        }
    }

    #[test]
    fn the_exit_code_is_the_childs_or_128_and_its_signal() {
        assert_eq!(exit_code(ExitStatus::from_raw(3 << 8)), 3);
        assert_eq!(exit_code(ExitStatus::from_raw(15)), 128 + 15);
        assert_eq!(exit_code(ExitStatus::from_raw(0)), 0);
    }
}
