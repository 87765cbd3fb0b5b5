//! The task that keeps providers registered at one registry.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use roost_core::limits::REGISTRATION_UPDATES_MAX;
use roost_net::listening::check_advertised;

use super::backoff::{Backoff, renew_after};
use super::incarnations::Incarnations;
use super::leave::{close, drain_all};
use super::registrar::{
    Left, RegistrarOptions, RegistrationState, ServiceProvider, ShutdownOptions, States,
};
use super::registry::Registry;
use super::sessions::SessionStore;
use super::warnings::{WarningHandler, summarize};
use crate::client::model::{DrainReport, Registered, Registration};
use crate::client::{Client, Error, Refusal, Renewal};

/// The minimum timeout for a call, however short the TTL is.
const CALL_TIMEOUT_MIN: Duration = Duration::from_millis(300);
/// The maximum delay before retrying a rejected registration, even if the registry requests a
/// longer one.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);

/// A request to a running keeper to change one of its registrations.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) index: usize,
    pub(super) registration: Registration,
    /// Receives the registry's response.
    pub(super) done: oneshot::Sender<Result<(), Error>>,
}

/// How many providers were draining at the last renewal, or had been removed by a drain. Those must
/// not register again while the process runs.
#[derive(Debug, Default)]
struct DrainedCount(u64);

impl DrainedCount {
    /// Records a renewal at which `missing` registrations were gone and `draining` were draining.
    /// Returns whether more are gone than drains account for.
    fn is_deregistration(&mut self, missing: u64, draining: u64) -> bool {
        let is_deregistration = missing > self.0;
        self.0 = if is_deregistration { draining } else { draining + missing };
        is_deregistration
    }
}

/// The session that owns the registrations.
#[derive(Clone, Debug)]
struct ActiveSession {
    token: String,
    ttl_ms: u64,
    /// When the last successful renewal was sent.
    renewed_at: Instant,
    renew_at: Instant,
}

impl ActiveSession {
    /// Records a successful renewal that was sent at `sent_at`, and schedules the next one.
    fn record_renewal(&mut self, sent_at: Instant, advised_ms: Option<u64>) {
        self.renewed_at = sent_at;
        self.renew_at = Instant::now() + renew_after(self.ttl_ms, advised_ms, rand::random());
    }
}

/// Sends heartbeats that outlive a cancelled step. Dropping a request would close its connection,
/// just when the drain or the close of the session needs one.
#[derive(Debug, Default)]
struct HeartbeatTask(JoinSet<Result<Renewal, Error>>);

impl HeartbeatTask {
    async fn send(&mut self, client: Client, token: String) -> Result<Renewal, Error> {
        self.0 = JoinSet::new();
        self.0.spawn(async move { client.renew_and_count(&token).await });
        let outcome = self.0.join_next().await.expect("a task has just been spawned");
        outcome.unwrap_or_else(|err| Err(Error::Timeout(err.to_string())))
    }
}

/// A provider and the state of its registration.
#[derive(Debug)]
struct ProviderEntry {
    provider: ServiceProvider,
    /// Whether the provider is registered under the current session.
    is_registered: bool,
    /// The last registration that the registry accepted.
    accepted: Option<Registration>,
    /// When to retry after a rejection.
    retry_at: Instant,
    backoff: Backoff,
    /// The callers that are waiting for the outcome of an update.
    waiting: Vec<oneshot::Sender<Result<(), Error>>>,
    /// The task that checks the provider's address. It stays here when it has finished.
    address_check: JoinSet<()>,
}

impl ProviderEntry {
    fn new(provider: ServiceProvider, ttl: Duration) -> ProviderEntry {
        ProviderEntry {
            provider,
            is_registered: false,
            accepted: None,
            retry_at: Instant::now(),
            // If a previous process still holds the registration, its session becomes unresponsive
            // within one TTL.
            backoff: Backoff::up_to(ttl / 5),
            waiting: Vec::new(),
            address_check: JoinSet::new(),
        }
    }

    /// Returns whether the current registration still has to be sent to the registry.
    fn is_pending(&self) -> bool {
        !self.is_registered || !self.waiting.is_empty()
    }

    /// Marks the provider as unregistered, for example because its session has expired.
    fn mark_unregistered(&mut self) {
        (self.is_registered, self.retry_at) = (false, Instant::now());
    }

    fn update(&mut self, update: Update) {
        self.provider.registration = update.registration;
        self.retry_at = Instant::now();
        if self.waiting.len() == REGISTRATION_UPDATES_MAX {
            let reason = "the registry has not responded, and too many newer updates are queued";
            let _ = self.waiting.remove(0).send(Err(Error::Timeout(reason.to_owned())));
        }
        self.waiting.push(update.done);
    }

    fn accept(&mut self, registration: Registration) {
        (self.is_registered, self.accepted) = (true, Some(registration));
        self.backoff.succeeded();
        self.notify_waiters(&Ok(()));
    }

    /// Warns if the provider is listed as up, but its address refuses connections.
    fn check_address(&mut self, warnings: WarningHandler) {
        let ServiceProvider { name, registration } = self.provider.clone();
        if registration.status.as_ref().is_some_and(|status| !status.eq_ignore_ascii_case("up")) {
            self.address_check = JoinSet::new();
        } else if self.address_check.is_empty() {
            self.address_check.spawn(async move {
                let Registration { host, port, .. } = registration;
                if let Some(warning) = check_advertised(&name, &host, port).await {
                    warnings.warn(&warning);
                }
            });
        }
    }

    /// Handles a rejected registration. If a change to an accepted registration is rejected
    /// permanently, the change is rolled back. Otherwise, the provider could not be registered
    /// again under the next session.
    fn reject(&mut self, error: &Error) {
        let wait = match Duration::from_millis(error.retry_after_ms()) {
            // Another session holds the registration, and the registry knows when it is worth
            // retrying.
            advised if error.is("node_exists") && !advised.is_zero() => {
                advised.min(RETRY_AFTER_MAX)
            }
            _ => self.backoff.failed(rand::random()),
        };
        self.retry_at = Instant::now() + wait;

        if !is_permanent(error) {
            return;
        }
        if let Some(accepted) = self.accepted.clone()
            && self.provider.registration != accepted
        {
            (self.provider.registration, self.retry_at) = (accepted, Instant::now());
        }
        self.notify_waiters(&Err(error.clone()));
    }

    fn notify_waiters(&mut self, outcome: &Result<(), Error>) {
        for done in self.waiting.drain(..) {
            // The caller may have stopped waiting.
            let _ = done.send(outcome.clone());
        }
    }
}

/// Keeps a set of providers registered at one registry.
#[derive(Debug)]
pub(super) struct Keeper {
    registry: Registry,
    entries: Vec<ProviderEntry>,
    ttl_ms: u64,
    /// The states of all keepers, and this keeper's index among them.
    states: (watch::Sender<States>, usize),
    updates: mpsc::Receiver<Update>,
    session: Option<ActiveSession>,
    heartbeat: HeartbeatTask,
    sessions: SessionStore,
    /// The tokens of previous sessions that are still alive and may hold the same registrations.
    previous_tokens: Vec<String>,

    /// The zxid of the last successful registration.
    zxid: u64,
    drained: DrainedCount,
    /// Lets the registry recognize a drained provider that registers again.
    run_id: u64,
    incarnations: Incarnations,
    backoff: Backoff,
}

impl Keeper {
    pub(super) fn new(
        registry: Registry,
        providers: Vec<ServiceProvider>,
        options: &RegistrarOptions,
        states: (watch::Sender<States>, usize),
        updates: mpsc::Receiver<Update>,
        incarnations: Incarnations,
        run_id: u64,
    ) -> Keeper {
        Keeper {
            registry,
            entries: providers
                .into_iter()
                .map(|provider| ProviderEntry::new(provider, options.ttl))
                .collect(),
            ttl_ms: u64::try_from(options.ttl.as_millis()).unwrap_or(u64::MAX),
            states,
            updates,
            session: None,
            heartbeat: HeartbeatTask::default(),
            sessions: options.sessions.clone(),
            previous_tokens: Vec::new(),
            zxid: 0,
            drained: DrainedCount::default(),
            run_id,
            incarnations,
            // After a registry outage, providers should register again within a fifth of their TTL.
            backoff: Backoff::up_to(options.ttl / 5),
        }
    }

    /// Keeps the providers registered until `shutdown` changes, then deregisters them. If
    /// `shutdown` holds options, the providers are drained first, until it changes again.
    pub(super) async fn run(
        mut self,
        mut shutdown: watch::Receiver<Option<ShutdownOptions>>,
    ) -> (Left, Vec<DrainReport>) {
        tokio::select! {
            // A step can be cancelled at any point. At worst, a session stays open until it times
            // out.
            never = self.run_steps() => match never {},
            _ = shutdown.changed() => {}
        }

        let (options, registry) = (*shutdown.borrow_and_update(), self.registry.name().to_owned());
        let mut left = Left { registry, drained: Vec::new(), error: None };
        let mut reports = Vec::new();
        if let Some(session) = self.session.take() {
            let mut is_late = false;
            if let Some(options) = options {
                let start = Instant::now();
                tokio::select! {
                    drained = self.drain(&session, options) => {
                        is_late = drained.is_empty() && start.elapsed() >= options.drain;
                        for (service, report) in drained {
                            left.drained.push((service, report.progress.clone()));
                            reports.push(report);
                        }
                    }
                    Ok(()) = shutdown.changed() => {}
                }
            }
            left.error = close(&self.registry, &session.token, is_late).await;
            if left.error.is_none() {
                self.sessions.remove(&left.registry, &session.token);
            }
        }

        self.set_state(RegistrationState::Left);
        (left, reports)
    }

    /// Runs steps forever, sleeping between them for as long as each step requests. An update cuts
    /// the sleep short, unless the last step failed.
    async fn run_steps(&mut self) -> Infallible {
        loop {
            let until = Instant::now() + self.step().await;
            loop {
                tokio::select! {
                    () = sleep_until(until) => break,
                    Some(update) = self.updates.recv() => {
                        let index = update.index;
                        self.entries[index].update(update);
                        if self.backoff.failures() == 0 {
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Runs the next step, and returns how long to sleep afterwards.
    pub(super) async fn step(&mut self) -> Duration {
        let wait = match self.advance().await {
            Ok(()) => {
                self.backoff.succeeded();
                self.idle_time()
            }
            Err(error) => {
                // A busy node says when to come back, but an open session cannot wait that long.
                let can_wait =
                    error.is("busy") && self.session.is_none() && self.previous_tokens.is_empty();
                let advised =
                    Duration::from_millis(if can_wait { error.retry_after_ms() } else { 0 });

                self.handle_error(error).await;
                advised.min(RETRY_AFTER_MAX) + self.backoff.failed(rand::random())
            }
        };
        self.registry.refresh_if_due().await;
        wait
    }

    /// Returns the time until the next renewal or retry is due.
    fn idle_time(&self) -> Duration {
        let Some(session) = &self.session else { return Duration::ZERO };
        let now = Instant::now();
        let pending = self.entries.iter().filter(|entry| entry.is_pending());
        let next = pending.map(|entry| entry.retry_at).fold(session.renew_at, Instant::min);
        next.saturating_duration_since(now)
    }

    /// Returns a client whose timeout leaves time for another call within the TTL.
    fn client(&self) -> Client {
        let ttl_ms = self.session.as_ref().map_or(self.ttl_ms, |session| session.ttl_ms);
        let third = Duration::from_millis(ttl_ms / 3).max(CALL_TIMEOUT_MIN);
        let client = self.registry.client();
        client.with_timeout(client.timeout().min(third))
    }

    /// Opens a session, registers the next pending provider, or renews the session. A rejected
    /// provider does not delay the others.
    async fn advance(&mut self) -> Result<(), Error> {
        let client = self.client();
        let now = Instant::now();
        let Some(session) = &mut self.session else { return self.open_session(&client).await };

        // A renewal that is due takes priority over registrations.
        let is_due = |entry: &ProviderEntry| entry.is_pending() && entry.retry_at <= now;
        let next = self.entries.iter().position(is_due).filter(|_| now < session.renew_at);
        let Some(index) = next else {
            let renewal = self.heartbeat.send(client, session.token.clone()).await?;
            session.record_renewal(now, renewal.renewed.next_renew_ms);

            let registered = self.entries.iter().filter(|entry| entry.is_registered).count() as u64;
            if renewal.zxid >= self.zxid
                && let Some(count) = renewal.ephemerals
                && self
                    .drained
                    .is_deregistration(registered.saturating_sub(count), renewal.draining)
            {
                // An operator has deregistered some of the providers. Register all of them again,
                // which has no effect on those that remain.
                for entry in &mut self.entries {
                    entry.mark_unregistered();
                }
            }
            self.set_registered();
            return Ok(());
        };

        let client = client.with_session(&session.token);
        let provider = self.entries[index].provider.clone();
        match register(&client, &provider, self.run_id, &self.previous_tokens).await {
            Ok(response) => {
                session.record_renewal(now, None);
                self.zxid = response.zxid;
                self.incarnations.record(&provider.name, response.incarnation);
                self.entries[index].accept(provider.registration);
                self.entries[index].check_address(self.registry.warnings.clone());
                if self.entries.iter().all(|entry| entry.is_registered) {
                    // Any other registrations of the previous sessions are no longer ours, and
                    // expire with those sessions.
                    self.sessions.keep(self.registry.name(), &session.token);
                    self.previous_tokens.clear();
                }
                self.set_registered();
                Ok(())
            }
            Err(Error::Refused(refusal)) if is_provider_error(&refusal) => {
                let error = Error::Refused(with_provider_context(&provider, refusal));
                self.entries[index].reject(&error);
                if !self.entries[index].is_registered {
                    self.set_failed(error, false);
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Opens a new session, under which all providers have to be registered again.
    async fn open_session(&mut self, client: &Client) -> Result<(), Error> {
        let sent_at = Instant::now();
        self.previous_tokens = self.renew_previous_sessions(client).await?;

        // Previous sessions could expire during a long wait.
        let client =
            if self.previous_tokens.is_empty() { &client.waiting_if_busy() } else { client };
        let opened = client.open_session(self.ttl_ms).await?;

        for entry in &mut self.entries {
            entry.mark_unregistered();
        }

        let token = opened.token;
        let ttl_ms = opened.timeout_ms;
        self.sessions.add(self.registry.name(), &token);
        let mut session = ActiveSession { token, ttl_ms, renewed_at: sent_at, renew_at: sent_at };
        session.record_renewal(sent_at, None);
        self.session = Some(session);
        Ok(())
    }

    /// Returns the tokens of the previous sessions that are still alive. Renews those sessions, so
    /// that they do not expire before their registrations have been taken over.
    async fn renew_previous_sessions(&self, client: &Client) -> Result<Vec<String>, Error> {
        let mut alive = Vec::new();
        for token in self.sessions.tokens(self.registry.name()) {
            let Err(error) = client.renew_session(&token).await else {
                alive.push(token);
                continue;
            };

            // `bad_arguments` means that the stored token is corrupt.
            let is_stale = is_session_gone(&error) || error.is("bad_arguments");
            if !is_stale || self.is_locked_out(&error).await {
                return Err(error);
            }
            self.sessions.remove(self.registry.name(), &token);
        }
        Ok(alive)
    }

    fn set_state(&self, state: RegistrationState) {
        let (states, index) = &self.states;
        let was_lost = matches!(states.borrow()[*index].1, RegistrationState::Lost(_));
        let services = || summarize(self.entries.iter().map(|entry| &entry.provider.name));
        match &state {
            RegistrationState::Lost(error) if !was_lost => self.registry.warnings.warn(&format!(
                "{} may no longer be registered, but the client keeps trying: {error}",
                services()
            )),
            RegistrationState::Registered { .. } if was_lost => {
                self.registry.warnings.warn(&format!("registered {} again", services()));
            }
            _ => {}
        }

        states.send_if_modified(|states| {
            let is_changed = states[*index].1 != state;
            states[*index].1 = state;
            is_changed
        });
    }

    /// Publishes the `Registered` state if all providers are registered.
    fn set_registered(&self) {
        if self.entries.iter().all(|entry| entry.is_registered) {
            self.set_state(RegistrationState::Registered { zxid: self.zxid });
        }
    }

    /// Publishes the state that follows from `error`. `are_registered` is whether all registrations
    /// still exist.
    fn set_failed(&self, error: Error, are_registered: bool) {
        let next = match self.states.0.borrow()[self.states.1].1 {
            RegistrationState::Registering(_) => RegistrationState::Registering(Some(error)),
            RegistrationState::Lost(_) => RegistrationState::Lost(error),
            _ if are_registered => RegistrationState::Late(error),
            _ => RegistrationState::Lost(error),
        };
        self.set_state(next);
    }

    /// Returns whether the registry rejected the client's credentials rather than its session
    /// token. In that case the session is still alive, and the password may be updated soon.
    async fn is_locked_out(&self, error: &Error) -> bool {
        let client = self.client();
        error.is("auth_failed")
            && client.cluster().await.is_err_and(|error| error.is("auth_failed"))
    }

    /// Publishes the failure of a step, and discards the session if it has expired.
    async fn handle_error(&mut self, error: Error) {
        if is_session_gone(&error)
            && !self.is_locked_out(&error).await
            && let Some(session) = self.session.take()
        {
            self.sessions.remove(self.registry.name(), &session.token);
        }

        let is_alive = |session: &ActiveSession| {
            session.renewed_at.elapsed() < Duration::from_millis(session.ttl_ms)
        };
        self.set_failed(error, self.session.as_ref().is_some_and(is_alive));
    }

    /// Drains the providers, renewing the session until all consumers have been notified or the
    /// drain times out.
    async fn drain(
        &mut self,
        session: &ActiveSession,
        options: ShutdownOptions,
    ) -> Vec<(String, DrainReport)> {
        let client = self.registry.client();
        let registered = self.entries.iter().filter(|entry| entry.is_registered);
        let providers: Vec<ServiceProvider> =
            registered.map(|entry| entry.provider.clone()).collect();
        let draining = drain_all(&client, &session.token, &providers, options);

        let renewing = async {
            loop {
                sleep(Duration::from_millis(session.ttl_ms / 3)).await;
                // The session is about to be closed, so failures do not matter.
                let _ = self.heartbeat.send(self.client(), session.token.clone()).await;
            }
        };

        tokio::select! {
            drained = draining => drained,
            () = renewing => Vec::new(),
        }
    }
}

/// Returns whether `error` means that the session has expired or is unknown to this registry.
fn is_session_gone(error: &Error) -> bool {
    matches!(error, Error::Invalid(_)) || error.is("session_expired") || error.is("auth_failed")
}

/// Returns whether retrying is pointless until the request or the registry's policies change.
pub(super) fn is_permanent(error: &Error) -> bool {
    match error {
        Error::Invalid(_) => true,
        Error::Refused(refusal) => {
            matches!(refusal.status, 400 | 403 | 404 | 405 | 413 | 414 | 415 | 422)
        }
        _ => false,
    }
}

/// Returns whether `refusal` is specific to the provider, rather than to its session or the node.
fn is_provider_error(refusal: &Refusal) -> bool {
    (400..500).contains(&refusal.status)
        && !matches!(refusal.code.as_str(), "session_expired" | "auth_failed" | "busy")
}

/// Adds the provider's id and service to the error message.
fn with_provider_context(provider: &ServiceProvider, refusal: Refusal) -> Refusal {
    let id = provider.id();
    let service = &provider.name;
    let message = format!("cannot register {id} as an instance of {service}: {}", refusal.message);
    Refusal { message, ..refusal }
}

/// Registers `provider`. If a session in `previous_tokens` holds the registration, takes it over,
/// trying the newest session first.
async fn register(
    client: &Client,
    provider: &ServiceProvider,
    run_id: u64,
    previous_tokens: &[String],
) -> Result<Registered, Error> {
    let mut previous_tokens = previous_tokens.iter().rev();
    let mut takes_over = previous_tokens.next().cloned();
    loop {
        let registration = Registration { takes_over, ..provider.registration.clone() };
        let result = client.register_run(&provider.name, &registration, Some(run_id)).await;
        match (result, previous_tokens.next()) {
            (Err(error), Some(token)) if error.is("node_exists") => {
                takes_over = Some(token.clone())
            }
            (result, _) => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Error, Instant, ProviderEntry, Refusal, Registration, ServiceProvider};

    #[test]
    fn a_provider_registers_again_after_a_deregistration_but_not_after_a_drain() {
        let results = |renewals: [(u64, u64); 3]| {
            let mut drained = super::DrainedCount::default();
            renewals.map(|(missing, draining)| drained.is_deregistration(missing, draining))
        };

        assert_eq!(results([(0, 1), (1, 0), (1, 0)]), [false; 3]);
        assert_eq!(results([(0, 1), (0, 0), (1, 0)]), [false, false, true], "a cancelled drain");
        assert_eq!(results([(0, 1), (1, 0), (2, 0)]), [false, false, true], "another provider");
    }

    #[tokio::test(start_paused = true)]
    async fn conflicting_registration_is_retried_after_the_requested_delay() {
        let mut entry = ProviderEntry::new(
            ServiceProvider::new("web", Registration::new("a", 1)),
            Duration::from_secs(15),
        );
        for (advised_ms, wait_s) in [(3_000, 3), (600_000, 10)] {
            let code = "node_exists".to_owned();
            let retry_after_ms = Some(advised_ms);
            let refusal = Refusal { status: 409, code, retry_after_ms, ..Refusal::default() };
            entry.reject(&Error::Refused(refusal));
            assert_eq!(entry.retry_at, Instant::now() + Duration::from_secs(wait_s));
        }
    }
}
