//! `roost run`: keeps a command registered while it runs. A registry outage never affects the
//! command.

use std::io::{Write, stderr};
use std::net::IpAddr;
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
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use roost_client::client::Error;
use roost_client::sdk::{
    Left, Registrar, RegistrarOptions, Registration, RegistrationState, Registry, ServiceProvider,
    ShutdownOptions,
};
use roost_net::listening;
use roost_net::threads::spawn;

use super::super::args::GlobalArgs;
use super::super::output::{CliError, escape_controls, local};
use super::super::own_host::OwnHost;
use super::args::RunArgs;
use super::placement::Placement;
use super::signals::{ReceivedSignal, Signals, TERMINATION_SIGNALS, pass_on_interrupt};
use super::{check, registry};

/// The longest that a termination signal is delayed after the drain, while the command is being
/// deregistered.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long deregistering may delay the exit after a second termination signal.
const HURRIED_EXIT_TIMEOUT: Duration = Duration::from_millis(250);
/// If the command still accepts connections this long after a termination signal, it is registered
/// again. Some applications merely reload on that signal.
const REREGISTER_DELAY: Duration = Duration::from_secs(60);
/// The longest that a slow name server delays the start of the command.
const HOST_TIMEOUT: Duration = Duration::from_secs(2);
/// The exit status that shells use for a command that cannot be started.
pub(super) const EXIT_NOT_STARTED: u8 = 127;

/// Runs the command and returns its exit status, or 128 plus the number of the signal that killed
/// it.
pub(in crate::cli) async fn execute(args: RunArgs, global: &GlobalArgs) -> Result<u8, CliError> {
    let registry = registry(&args.of, global)?;
    let args = Arc::new(args);
    let own_host = OwnHost::new(&global.endpoint);
    let own_ip = find_own_ip(&args, &own_host).await;

    // Mistakes in the arguments are reported before the command starts.
    let placement = Placement::new(&args, own_ip.clone().unwrap_or_default())?;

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

    let command = Arc::new(RegisteredCommand {
        service: watch::Sender::new(placement.service.clone()),
        as_json: global.json,
        // Without a check, the command counts as healthy from the start. So it does without a host,
        // so that `--exit-if-cannot-register` applies.
        health: watch::Sender::new(args.check.is_none() || own_ip.is_err()),
        drain: ShutdownOptions { drain: args.drain_timeout, grace: args.drain_grace },
        stop: CancellationToken::new(),
        skips_drain: watch::Sender::new(false),
        is_terminating: watch::Sender::new(false),
        is_registered: watch::Sender::new(false),
        outcome: watch::Sender::new(Err("the registry has not responded".to_owned())),
    });
    if let Err(reason) = own_ip {
        let text = format!("cannot register the command yet: {reason}; the command keeps running");
        command.log_event("failed", Some(&Error::Unreachable(reason.clone())), &text);
        command.outcome.send_modify(|outcome| *outcome = Err(reason));
    }

    let health = command.health.subscribe();
    let registered = command.outcome.subscribe();
    let deadline_missed = registration_deadline(args.exit_if_cannot_register, health, registered);
    let registration_task =
        spawn(command.clone().follow_host(args.clone(), registry, own_host, placement));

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

/// Returns this machine's address, if the registration needs it.
async fn find_own_ip(args: &RunArgs, own_host: &OwnHost) -> Result<Option<IpAddr>, String> {
    if args.instance.addr.is_some() {
        return Ok(None);
    }

    match timeout(HOST_TIMEOUT, own_host.find()).await {
        Ok(found) => found.map(Some).map_err(|err| err.to_string()),
        Err(_) => Err("the name server has not responded in time".to_owned()),
    }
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
    /// The instance at its current address.
    service: watch::Sender<ServiceProvider>,
    as_json: bool,
    health: watch::Sender<bool>,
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

    /// Warns if the command is registered at an address that refuses connections.
    async fn warn_if_unreachable(self: Arc<RegisteredCommand>, has_check: bool) {
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = self.outcome.subscribe().wait_for(Result::is_ok).await;

        let ServiceProvider { name, registration } = self.service.borrow().clone();
        let Registration { host, port, .. } = registration;
        if !has_check {
            self.warn_if_listed_too_early(host.clone(), port).await;
        }
        if let Some(warning) = listening::check_advertised(&name, &host, port).await {
            self.log_event("address_refused", None, &format!("warning: {warning}"));
        }
    }

    /// Warns if the command's port is still closed.
    async fn warn_if_listed_too_early(&self, host: String, port: u16) {
        let is_closed =
            tokio::task::spawn_blocking(move || listening::is_closed(&host, port)).await;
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
        let Registration { host, port, .. } = self.service.borrow().registration.clone();
        let connecting = TcpStream::connect((host.clone(), port));
        let is_open = tokio::task::spawn_blocking(move || listening::is_open(&host, port)).await;

        // A probe can crash a server, so it is only for ports that the socket tables do not show.
        let accepts = is_open.unwrap_or(false)
            || timeout(DEREGISTER_TIMEOUT, connecting).await.is_ok_and(|socket| socket.is_ok());
        if accepts {
            self.skips_drain.send_replace(false);
            self.is_terminating.send_replace(false);
        }
        accepts
    }

    /// Keeps the instance registered at this machine's current address, until `stop` is cancelled.
    async fn follow_host(
        self: Arc<RegisteredCommand>,
        args: Arc<RunArgs>,
        registry: Registry,
        own_host: OwnHost,
        mut placement: Placement,
    ) {
        let mut run_id = rand::random();
        loop {
            let ended = self.stop.child_token();
            let registering = async {
                if placement.has_host() {
                    let _checks = self.start_checks(&args, &placement);
                    let ttl = Duration::from_millis(args.timeout_ms);
                    self.maintain_registration(&registry, ttl, &placement, &mut run_id, &ended)
                        .await;
                }
            };
            let moving = ended.run_until_cancelled(async {
                let next = placement.next(&args, &own_host).await;
                ended.cancel();
                next
            });

            let ((), Some(next)) = tokio::join!(registering, moving) else { return };
            self.service.send_replace(next.service.clone());
            let text = format!("this machine's address is now {}", next.service.registration.host);
            self.log_event("moved", None, &text);
            placement = next;
        }
    }

    /// Starts the checks of the instance at its address. They stop when the result is dropped.
    fn start_checks(
        self: &Arc<RegisteredCommand>,
        args: &RunArgs,
        placement: &Placement,
    ) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().warn_if_unreachable(placement.check.is_some()));

        if let Some(check) = placement.check.clone() {
            let as_json = self.as_json;
            self.health.send_replace(false);
            tasks.spawn(check::run_checks(
                check,
                check::CheckHealth::new(args.check_pass, args.check_fail),
                args.check_interval,
                args.check_timeout,
                self.health.clone(),
                placement.restarts.clone(),
                move |line, text| log_to_stderr(as_json, line, text),
            ));
        }
        tasks
    }

    /// Keeps the instance registered while it is healthy and not terminating, until `ended` is
    /// cancelled.
    async fn maintain_registration(
        &self,
        registry: &Registry,
        ttl: Duration,
        placement: &Placement,
        run_id: &mut u64,
        ended: &CancellationToken,
    ) {
        let sessions = placement.sessions.clone();
        let options = RegistrarOptions { ttl, sessions, ..RegistrarOptions::default() };
        let mut health = self.health.subscribe();
        let mut terminating = self.is_terminating.subscribe();
        loop {
            tokio::select! {
                biased;
                () = ended.cancelled() => return,
                () = wait_until_registrable(&mut health, &mut terminating) => {}
            }

            if placement.restarts.take_restart() {
                *run_id = rand::random();
            }

            // Stay registered until one of the conditions no longer holds.
            self.is_registered.send_replace(true);
            let services = vec![placement.service.clone()];
            let registrar = Registrar::start_with_run_id(
                std::slice::from_ref(registry),
                services,
                &options,
                *run_id,
            );
            tokio::select! {
                () = ended.cancelled() => {}
                _ = health.wait_for(|is_healthy| !*is_healthy) => {}
                _ = terminating.wait_for(|is_terminating| *is_terminating) => {}
                () = self.report_states(registrar.states()) => {}
            }

            // A command that has exited or fails its check cannot serve requests during a drain.
            let is_terminating = *terminating.borrow();
            let withdrawals = if is_terminating && !self.stop.is_cancelled() {
                // A command that outlives its signal has reloaded, which counts as a restart.
                *run_id = rand::random();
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
                        let text = format!("deregistered {}", self.service.borrow().id());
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
                        let id = self.service.borrow().id();
                        let name = self.service.borrow().name.clone();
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
        let id = self.service.borrow().id();
        let name = self.service.borrow().name.clone();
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
