//! Receives the signals that are meant for the command of `roost run` or `roost lock`.
//!
//! The command stays in its wrapper's process group, so that terminals, pipelines and job control
//! work as they do without a wrapper. A signal to that group therefore reaches the command by
//! itself, and must not be forwarded: to many programs, a second one means "quit immediately".
//! `docs/guides/LOCKS.md` has the table of all cases.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::{IsTerminal, stdin};
use std::task::Poll;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgid, getpgrp};
use tokio::signal::unix::SignalKind;
use tokio::time::{Instant, sleep_until};

use super::witness::{Witness, read_signals};
use crate::cli::output::{CliError, local};

/// The signals that are forwarded to the command. By default, most of them would kill this process
/// and leave the command running unregistered. Container runtimes and supervisors use several of
/// them to stop a process.
const FORWARDED: &[Signal] = &[
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGTERM,
    Signal::SIGVTALRM,
    Signal::SIGPROF,
    Signal::SIGIO,
    Signal::SIGWINCH,
    #[cfg(target_os = "linux")]
    Signal::SIGPWR,
];
/// The signals that a terminal sends to the whole group. If there is a terminal but no witness,
/// they are assumed to have come from the terminal.
const TERMINAL_SIGNALS: [Signal; 3] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT];
/// The signals that ask the command to exit.
pub(super) const TERMINATION_SIGNALS: [Signal; 2] = [Signal::SIGINT, Signal::SIGTERM];

/// The exit status that shells report for a process that SIGINT has killed.
pub(super) const EXIT_INTERRUPTED: u8 = 130;

/// How long a signal is held before the witness is asked. systemd and `timeout` signal their own
/// child first, and the other processes right afterwards.
const SPREAD_DELAY: Duration = Duration::from_millis(50);
/// The most signals that are held at once. Further ones wait unordered, and equal ones are merged.
const HELD_MAX: usize = 64;
/// For how long after a signal to the group the same signal counts as a copy of it. The witness is
/// also checked this often, so that an old signal cannot make a new one look like a copy.
const COPY_WINDOW: Duration = Duration::from_millis(500);

/// A signal that this process has received.
#[derive(Clone, Copy)]
pub(super) struct ReceivedSignal {
    pub(super) signal: Signal,
    /// Whether the command has received the signal too.
    pub(super) is_shared: bool,
}

pub(super) struct Signals {
    listeners: BTreeMap<Signal, tokio::signal::unix::Signal>,
    pub(super) has_terminal: bool,
    /// How many termination signals have arrived since the command was started or has reloaded.
    pub(super) terminations: usize,

    /// The process group in which the command starts.
    group: Pid,
    witness: Option<Witness>,
    next_check: Instant,
    /// When each signal was last found to have reached the group.
    witnessed: BTreeMap<Signal, Instant>,
    /// The signals that may still be on their way to the other processes, in the order of their
    /// arrival, and when to check that.
    held: VecDeque<(Signal, Instant)>,
}

impl Signals {
    /// Starts to listen. Under `nohup`, SIGHUP stays ignored, so that the command inherits that.
    pub(super) fn listen() -> Result<Signals, CliError> {
        Signals::listen_for(FORWARDED)
    }

    fn listen_for(signals: &[Signal]) -> Result<Signals, CliError> {
        let ignored = read_signals("self", "SigIgn:");
        let may_ignore_hangup = ignored.is_none_or(|ignored| ignored.contains(&Signal::SIGHUP));

        let mut listeners = BTreeMap::new();
        for &signal in signals {
            if signal == Signal::SIGHUP && may_ignore_hangup {
                continue;
            }
            let listener = roost_net::signal::listen(SignalKind::from_raw(signal as i32))
                .map_err(|err| local(format!("cannot handle {signal}: {err}")))?;
            listeners.insert(signal, listener);
        }

        // If the parent has left SIGCHLD ignored, the kernel discards the command's exit status.
        // The handler that replaces this setting stays installed after its listener is dropped.
        let _exits = roost_net::signal::listen(SignalKind::child())
            .map_err(|err| local(format!("cannot handle SIGCHLD: {err}")))?;

        Ok(Signals {
            listeners,
            has_terminal: stdin().is_terminal(),
            terminations: 0,
            group: getpgrp(),
            witness: None,
            next_check: Instant::now(),
            witnessed: BTreeMap::new(),
            held: VecDeque::new(),
        })
    }

    /// Listens for SIGHUP even under `nohup`, because the command may have its own handler, for
    /// example to reload. Call this after the child has been started.
    pub(super) fn include_hangup(&mut self) {
        if let Ok(listener) = roost_net::signal::listen(SignalKind::hangup()) {
            self.listeners.entry(Signal::SIGHUP).or_insert(listener);
        }
    }

    /// Starts to record the signals to `group`. A command must be running by then, or it would miss
    /// the signals that arrive before it starts.
    pub(super) fn watch_group(&mut self, group: Pid) {
        self.group = group;
        self.witness = Witness::start(group);
    }

    /// Stops recording, and returns whether the group has received SIGINT, as it does on Ctrl-C.
    pub(super) fn unwatch_group(&mut self) -> bool {
        self.check_witness();
        match self.witness.take() {
            Some(_) => self.witnessed.contains_key(&Signal::SIGINT),
            None => self.has_terminal,
        }
    }

    /// Waits for the next signal. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
        match self.held.pop_front() {
            Some((signal, _)) => signal,
            None => self.receive().await,
        }
    }

    async fn receive(&mut self) -> Signal {
        let listeners = &mut self.listeners;
        let received = poll_fn(|context| {
            let received = listeners.iter_mut().find_map(|(kind, listener)| {
                listener.poll_recv(context).is_ready().then_some(*kind)
            });
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await;

        self.terminations += usize::from(TERMINATION_SIGNALS.contains(&received));
        received
    }

    /// Waits for the next signal, and finds out whether the process `command` has received it too.
    /// This method is cancel safe.
    pub(super) async fn next_for(&mut self, command: Pid) -> ReceivedSignal {
        // Keep receiving while a signal is held, because the listeners do not record any order.
        let signal = loop {
            let wake_at = self.held.front().map_or(self.next_check, |(_, until)| *until);
            let has_capacity = self.held.len() < HELD_MAX;
            tokio::select! {
                biased;
                signal = self.receive(), if has_capacity => {
                    self.held.push_back((signal, Instant::now() + SPREAD_DELAY));
                }
                () = sleep_until(wake_at) => match self.held.pop_front() {
                    Some((signal, _)) => break signal,
                    None => self.check_witness(),
                },
            }
        };

        self.check_witness();
        let has_reached_group = match self.witness {
            Some(_) => self.is_copy(signal),
            None => self.has_terminal && TERMINAL_SIGNALS.contains(&signal),
        };
        let is_in_group = getpgid(Some(command)) == Ok(self.group);
        ReceivedSignal { signal, is_shared: has_reached_group && is_in_group }
    }

    /// Returns whether `signal` has just been sent to the whole group.
    pub(super) fn is_copy(&self, signal: Signal) -> bool {
        self.witnessed.get(&signal).is_some_and(|at| at.elapsed() < COPY_WINDOW)
    }

    fn check_witness(&mut self) {
        let received = self.witness.as_ref().map(Witness::received).unwrap_or_default();
        if !received.is_empty() {
            // Another process's pending signals cannot be cleared.
            self.witness = Witness::start(self.group);
        }

        let now = Instant::now();
        self.witnessed.extend(received.into_iter().map(|signal| (signal, now)));
        self.next_check = now + COPY_WINDOW;
    }
}

/// Returns the exit status `code`, unless it is the result of Ctrl-C. In that case, this process
/// dies of SIGINT, because a shell would otherwise continue with the next command of its script.
pub(super) fn pass_on_interrupt(code: u8, was_interrupted: bool) -> u8 {
    // The first process of a container cannot kill itself.
    if was_interrupted && code == EXIT_INTERRUPTED && std::process::id() != 1 {
        let _ = signal_hook::low_level::emulate_default_handler(Signal::SIGINT as i32);
    }
    code
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use nix::sys::signal::raise;
    use nix::unistd::getpid;

    use roost_net::testing::PollDeadline;

    use super::{Signal, Signals};

    #[tokio::test(start_paused = true)]
    async fn signals_keep_their_order_while_an_earlier_one_is_held() {
        let sent = [Signal::SIGWINCH, Signal::SIGUSR2, Signal::SIGUSR1, Signal::SIGUSR2];
        let mut signals = Signals::listen_for(&sent).unwrap();

        let deadline = PollDeadline::start();
        for (index, signal) in sent.into_iter().enumerate() {
            raise(signal).unwrap();
            while signals.held.len() == index {
                deadline.check();
                tokio::task::yield_now().await;
                assert!(signals.next_for(getpid()).now_or_never().is_none());
            }
        }

        for signal in sent {
            assert_eq!(signals.next_for(getpid()).await.signal, signal);
        }
    }
}
