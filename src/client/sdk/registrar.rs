use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::timeout;

use roost_core::limits::REGISTRATION_UPDATES_MAX;
use roost_net::threads::spawn;

use super::incarnations::Incarnations;
use super::keeper::{Keeper, Update, is_permanent};
use super::registry::Registry;
use super::sessions::SessionStore;
use crate::client::Error;
use crate::client::model::{DrainReport, Drained, Registration};

/// The timeout for registering or updating a provider, in methods that take no timeout argument.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// Settings for keeping providers registered.
#[derive(Clone, Debug)]
pub struct RegistrarOptions {
    /// How long a provider stays listed after its last heartbeat. The registry may adjust this
    /// value.
    pub ttl: Duration,
    /// If no registry has accepted the provider this long after the start, print a message to
    /// stderr and exit the process with status 1. Once registered, a provider keeps running
    /// whatever happens later.
    pub exit_if_cannot_register: Option<Duration>,
    /// Where session tokens are stored, so that the next run can take over their registrations.
    pub sessions: SessionStore,
}

impl Default for RegistrarOptions {
    /// A TTL of 15 s, no exit on failure, and an in-memory session store.
    fn default() -> RegistrarOptions {
        RegistrarOptions {
            ttl: Duration::from_secs(15),
            exit_if_cannot_register: None,
            sessions: SessionStore::default(),
        }
    }
}

/// A provider and the service that it provides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceProvider {
    /// The name of the service.
    pub name: String,
    /// The provider's registration. Its id, which defaults to `host:port`, stays the same across
    /// sessions.
    pub registration: Registration,
}

impl ServiceProvider {
    /// Creates a provider of `service`.
    pub fn new(service: &str, registration: impl Into<Registration>) -> ServiceProvider {
        ServiceProvider { name: service.to_owned(), registration: registration.into() }
    }

    /// Returns the provider's id, which defaults to `host:port`.
    pub fn id(&self) -> String {
        let Registration { id, host, port, .. } = &self.registration;
        id.clone().unwrap_or_else(|| format!("{host}:{port}"))
    }

    /// Returns the fields that identify the provider, which an update must not change.
    fn identity(&self) -> (String, &str, u16) {
        (self.id(), &self.registration.host, self.registration.port)
    }
}

/// The state of the registrations at one registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationState {
    /// Some providers are not registered yet. Contains the error from the last failed attempt.
    Registering(Option<Error>),
    /// All providers are registered, and their session is being renewed on time.
    Registered {
        /// The zxid of the last registration.
        zxid: u64,
    },
    /// A renewal failed. The providers stay listed for the rest of their TTL.
    Late(Error),
    /// The providers may no longer be listed, because their session has expired or was not renewed
    /// for a whole TTL. The registrar is trying to register them again. This usually means that the
    /// application cannot reach the registry.
    Lost(Error),
    /// The providers were deregistered deliberately.
    Left,
}

impl RegistrationState {
    /// Returns whether the state is `Late` or `Lost`, which should alert an operator.
    pub fn is_alarm(&self) -> bool {
        matches!(self, RegistrationState::Late(_) | RegistrationState::Lost(_))
    }

    fn error(&self) -> Option<&Error> {
        match self {
            RegistrationState::Registering(error) => error.as_ref(),
            RegistrationState::Late(error) | RegistrationState::Lost(error) => Some(error),
            RegistrationState::Registered { .. } | RegistrationState::Left => None,
        }
    }
}

/// Settings for a provider's graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShutdownOptions {
    /// How long to wait for all consumers to be notified.
    pub drain: Duration,
    /// How long to keep serving afterwards, for calls that are already in flight.
    pub grace: Duration,
}

impl Default for ShutdownOptions {
    /// Drains for up to 5 s, with a grace period of 1 s. That leaves time to stop before Docker
    /// kills the container, 10 s after SIGTERM.
    fn default() -> ShutdownOptions {
        ShutdownOptions { drain: Duration::from_secs(5), grace: Duration::from_secs(1) }
    }
}

/// The result of deregistering from one registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Left {
    /// The registry's name.
    pub registry: String,
    /// The number of notified consumers for each drained service. Empty if the registry does not
    /// support draining, in which case the provider set its own status to `draining`.
    pub drained: Vec<(String, Drained)>,
    /// The error if the session could not be closed. The session then expires after its timeout.
    pub error: Option<Error>,
}

/// Keeps providers registered at one or more registries until it is shut down. If it is dropped
/// instead, the providers stay listed until their TTL expires.
#[derive(Debug)]
#[must_use = "dropping the registrar deregisters the instance: keep it while the application is serving, \
     then call `shutdown`"]
pub struct Registrar {
    states: watch::Receiver<States>,
    /// Signals the keepers to shut down. The value holds the drain options, or `None` to skip
    /// draining.
    shutdown_tx: watch::Sender<Option<ShutdownOptions>>,
    keepers: Vec<JoinHandle<(Left, Vec<DrainReport>)>>,
    /// The current registrations. The lock is held until an update has been sent to every keeper,
    /// so that all keepers see updates in the same order.
    providers: Arc<Mutex<Vec<ServiceProvider>>>,
    updates: Vec<mpsc::Sender<Update>>,
    incarnations: Incarnations,
    ttl: Duration,
    /// A background task that watches the states, to report a delay or exit the process.
    observer: Option<AbortHandle>,
}

impl Drop for Registrar {
    fn drop(&mut self) {
        for keeper in &self.keepers {
            keeper.abort();
        }
        if let Some(observer) = &self.observer {
            observer.abort();
        }
    }
}

impl Registrar {
    /// Starts registering `providers`, with one session per registry. Must be called within a tokio
    /// runtime.
    ///
    /// Returns immediately. Use [`registered`](Registrar::registered) to wait for the result.
    pub fn start(
        registries: &[Registry],
        providers: Vec<ServiceProvider>,
        options: &RegistrarOptions,
    ) -> Registrar {
        Registrar::start_with_run_id(registries, providers, options, rand::random())
    }

    /// Like [`start`](Registrar::start), for a process that withdraws its providers and registers
    /// them again later. If it passes the same random `run_id` each time, a drained provider stays
    /// drained.
    pub fn start_with_run_id(
        registries: &[Registry],
        providers: Vec<ServiceProvider>,
        options: &RegistrarOptions,
        run_id: u64,
    ) -> Registrar {
        let initial_state = |registry: &Registry| {
            (Arc::from(registry.name()), RegistrationState::Registering(None))
        };
        let (states, states_rx) = watch::channel(registries.iter().map(initial_state).collect());
        let (end, shutdown_rx) = watch::channel(None);
        let incarnations = Incarnations::default();

        let mut keepers = Vec::new();
        let mut updates = Vec::new();
        for (index, registry) in registries.iter().enumerate() {
            // Store the sessions to take over along with those of earlier runs.
            for provider in &providers {
                if let Some(token) = &provider.registration.takes_over {
                    options.sessions.add(registry.name(), token);
                }
            }

            let (sender, receiver) = mpsc::channel(REGISTRATION_UPDATES_MAX);
            let keeper = Keeper::new(
                registry.clone(),
                providers.clone(),
                options,
                (states.clone(), index),
                receiver,
                incarnations.clone(),
                run_id,
            );
            keepers.push(tokio::spawn(keeper.run(shutdown_rx.clone())));
            updates.push(sender);
        }

        let ttl = options.ttl;
        let observer = options.exit_if_cannot_register.map(|within| {
            spawn(exit_unless_registered(states_rx.clone(), within, ttl)).abort_handle()
        });
        let providers = Arc::new(Mutex::new(providers));
        Registrar {
            states: states_rx,
            shutdown_tx: end,
            keepers,
            providers,
            updates,
            incarnations,
            ttl,
            observer,
        }
    }

    /// Returns a live view of the providers' incarnations. A server can use it to detect calls that
    /// were meant for another process.
    pub fn incarnations(&self) -> Incarnations {
        self.incarnations.clone()
    }

    /// Returns a receiver for the name and state of each registry. A slow reader only sees the
    /// latest states.
    pub fn states(&self) -> watch::Receiver<States> {
        self.states.clone()
    }

    /// Waits until all providers are registered at all registries.
    ///
    /// Fails after the timeout `within`, or immediately if a registry rejects a provider for a
    /// reason that retrying cannot fix. In both cases, the registrar keeps trying.
    ///
    /// After a crash, the previous run of the application may still be registered. This method then
    /// waits for that registration's TTL to pass, even if that takes longer than `within`.
    pub async fn registered(&self, within: Duration) -> Result<(), Error> {
        let mut states = self.states.clone();
        let permanent_error = |states: &States| {
            let mut errors = states.iter().filter_map(|(_, state)| state.error());
            errors.find(|error| is_permanent(error)).cloned()
        };
        let is_decided =
            |states: &States| are_registered(states) || permanent_error(states).is_some();

        if !wait_for(&mut states, is_decided, within, self.ttl).await {
            return Err(failure_reason(&states.borrow(), within));
        }
        permanent_error(&states.borrow()).map_or(Ok(()), Err)
    }

    /// Updates the registration of a running provider, such as its weight, status or metadata, and
    /// waits up to 10 s for all registries to apply the change. If there are several providers of
    /// `service`, all are updated.
    ///
    /// Fails if this registrar has no provider of `service`, or if `change` modifies the id, host
    /// or port, which would make it a different provider. Also fails if a registry rejects the
    /// change, in which case it keeps the previous registration, or if a registry does not respond
    /// in time, in which case it receives the change later.
    pub async fn update(
        &self,
        service: &str,
        change: impl FnMut(&mut Registration),
    ) -> Result<(), Error> {
        match timeout(TIMEOUT_DEFAULT, self.apply_update(service, change)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Error::Timeout(format!(
                "some registries did not respond within {} s: they will receive the change \
                     to {service} later",
                TIMEOUT_DEFAULT.as_secs()
            ))),
        }
    }

    async fn apply_update(
        &self,
        service: &str,
        mut change: impl FnMut(&mut Registration),
    ) -> Result<(), Error> {
        let mut providers = self.providers.clone().lock_owned().await;
        let mut changed = Vec::new();
        for (index, provider) in providers.iter().enumerate() {
            if provider.name != service {
                continue;
            }

            let mut next = provider.clone();
            change(&mut next.registration);
            if next.identity() != provider.identity() {
                return Err(Error::Invalid(format!(
                    "the id, host and port of {} cannot be changed: start another registrar for the new address",
                    provider.id()
                )));
            }
            changed.push((index, provider.registration.clone(), next.registration));
        }
        if changed.is_empty() {
            return Err(Error::Invalid(format!("this registrar has no instance of {service}")));
        }

        let updates = self.updates.clone();
        let shared_providers = self.providers.clone();
        // Use a separate task, so that the update completes even if the caller stops waiting.
        let task = tokio::spawn(async move {
            let mut outcomes = Vec::new();
            for (index, _, next) in &changed {
                providers[*index].registration = next.clone();
                for updates in &updates {
                    let (done, outcome) = oneshot::channel();
                    let update = Update { index: *index, registration: next.clone(), done };
                    // A keeper only stops together with the registrar, and then no caller is
                    // waiting.
                    let _ = updates.send(update).await;
                    outcomes.push(outcome);
                }
            }
            drop(providers);

            let mut errors = Vec::new();
            let count = outcomes.len();
            for outcome in outcomes {
                // Every keeper responds, unless the registrar has been dropped.
                errors.extend(outcome.await.ok().and_then(Result::err));
            }

            if errors.len() == count {
                // Every registry rejected the update. Roll it back, so that the next update starts
                // from the registration that they still have.
                let mut providers = shared_providers.lock().await;
                for (index, before, next) in changed {
                    if providers[index].registration == next {
                        providers[index].registration = before;
                    }
                }
            }

            errors.into_iter().next().map_or(Ok(()), Err)
        });
        task.await.unwrap_or_else(|err| Err(Error::Invalid(err.to_string())))
    }

    /// Shuts down gracefully at all registries: notifies the consumers, waits for them, deregisters
    /// the providers and closes the session. If a registry is unreachable, its session expires
    /// after its timeout.
    ///
    /// Takes at most the durations in `options` plus about ten seconds.
    pub async fn shutdown(mut self, options: ShutdownOptions) -> Vec<Left> {
        self.stop_keepers(Some(options)).await.0
    }

    /// Like [`shutdown`](Registrar::shutdown), but stops waiting for the consumers and deregisters
    /// immediately once `interrupt` completes. Also returns the full report of each drain.
    pub async fn shutdown_until(
        mut self,
        options: ShutdownOptions,
        interrupt: impl Future<Output = ()>,
    ) -> (Vec<Left>, Vec<DrainReport>) {
        let shutdown_tx = self.shutdown_tx.clone();
        let mut stopping = std::pin::pin!(self.stop_keepers(Some(options)));
        tokio::select! {
            biased;
            left = &mut stopping => return left,
            () = interrupt => {}
        }

        shutdown_tx.send_replace(None);
        stopping.await
    }

    /// Deregisters immediately and closes the session, without draining. Use it for a provider that
    /// no longer works.
    pub async fn withdraw(mut self) -> Vec<Left> {
        self.stop_keepers(None).await.0
    }

    async fn stop_keepers(
        &mut self,
        options: Option<ShutdownOptions>,
    ) -> (Vec<Left>, Vec<DrainReport>) {
        self.shutdown_tx.send_replace(options);

        let mut all_left = Vec::new();
        let mut all_reports = Vec::new();
        for keeper in self.keepers.drain(..) {
            // A keeper that panicked has nothing to report.
            let Ok((left, reports)) = keeper.await else { continue };
            all_left.push(left);
            all_reports.extend(reports);
        }
        (all_left, all_reports)
    }
}

impl Registry {
    /// Registers a provider of `service`, and keeps it registered until the returned registrar is
    /// shut down. Must be called within a tokio runtime. If a previous run of the application
    /// crashed, this waits for the TTL of its registration to pass and then replaces it.
    ///
    /// Fails if the registry rejects the provider or does not register it within 10 s, in which
    /// case nothing stays registered.
    ///
    /// A server that must be able to start without a registry should use
    /// [`register_in_background`](Registry::register_in_background). For several providers or
    /// registries, or to set options, use [`Registrar::start`].
    pub async fn register(
        &self,
        service: &str,
        registration: impl Into<Registration>,
    ) -> Result<Registrar, Error> {
        let registrar = self.start_registrar(service, registration);
        if let Err(error) = registrar.registered(TIMEOUT_DEFAULT).await {
            // Close the session in the background, so that the caller does not have to wait.
            spawn(async move { drop(registrar.withdraw().await) });
            return Err(error);
        }
        Ok(registrar)
    }

    /// Like [`register`](Registry::register), but returns immediately and keeps retrying after any
    /// error. Must be called within a tokio runtime.
    ///
    /// If registering takes longer than 10 s, prints the reason to stderr, and another line once it
    /// succeeds. [`Registrar::states`] reports the current state.
    pub fn register_in_background(
        &self,
        service: &str,
        registration: impl Into<Registration>,
    ) -> Registrar {
        let mut registrar = self.start_registrar(service, registration);
        let warnings = self.warnings.clone();
        let print = move |line: String| warnings.warn(&line);
        let reporting = report_delay(registrar.states(), service.to_owned(), print);
        registrar.observer = Some(spawn(reporting).abort_handle());
        registrar
    }

    fn start_registrar(&self, service: &str, registration: impl Into<Registration>) -> Registrar {
        let provider = ServiceProvider::new(service, registration);
        let registries = std::slice::from_ref(self);
        Registrar::start(registries, vec![provider], &RegistrarOptions::default())
    }
}

/// The name and registration state of each registry.
pub(super) type States = Vec<(Arc<str>, RegistrationState)>;

fn are_registered(states: &States) -> bool {
    states.iter().all(|(_, state)| matches!(state, RegistrationState::Registered { .. }))
}

/// Waits until `is_met` holds for the states, and returns whether it does. Gives up after `within`,
/// unless a previous run of the application is still registered. In that case, waits long enough
/// for its `ttl` to pass and its registration to be replaced.
async fn wait_for(
    states: &mut watch::Receiver<States>,
    is_met: impl Fn(&States) -> bool,
    within: Duration,
    ttl: Duration,
) -> bool {
    if let Ok(met) = timeout(within, states.wait_for(&is_met)).await {
        return met.is_ok();
    }

    let is_conflict = |(_, state): &(Arc<str>, RegistrationState)| {
        state.error().is_some_and(|error| error.is("node_exists"))
    };
    if !states.borrow().iter().any(is_conflict) {
        return false;
    }

    let remaining = (ttl * 3 / 2).saturating_sub(within);
    timeout(remaining, states.wait_for(&is_met)).await.is_ok_and(|met| met.is_ok())
}

/// Returns the error that explains why registration did not complete in the time `within`.
fn failure_reason(states: &[(Arc<str>, RegistrationState)], within: Duration) -> Error {
    let error = states.iter().find_map(|(_, state)| state.error().cloned());
    error.unwrap_or_else(|| {
        Error::Timeout(format!(
            "the registry did not respond within {} ms: check its addresses",
            within.as_millis()
        ))
    })
}

/// Exits the process unless at least one registry accepts the providers in time.
async fn exit_unless_registered(
    mut states: watch::Receiver<States>,
    within: Duration,
    ttl: Duration,
) {
    let is_any_registered = |states: &States| {
        states.iter().any(|(_, state)| !matches!(state, RegistrationState::Registering(_)))
    };
    if wait_for(&mut states, is_any_registered, within, ttl).await {
        return;
    }

    let error = failure_reason(&states.borrow(), within);
    eprintln!(
        "roost: exiting because this process could not register within {} ms: {error}",
        within.as_millis()
    );
    std::process::exit(1);
}

/// If the provider is not registered in time, reports the delay, and reports again once it is
/// registered.
async fn report_delay(
    mut states: watch::Receiver<States>,
    service: String,
    report: impl Fn(String),
) {
    if timeout(TIMEOUT_DEFAULT, states.wait_for(are_registered)).await.is_ok() {
        return;
    }

    let error = failure_reason(&states.borrow(), TIMEOUT_DEFAULT);
    report(format!("{service} is not registered yet, but the client keeps trying: {error}"));
    if states.wait_for(are_registered).await.is_ok() {
        report(format!("{service} is now registered"));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use parking_lot::Mutex;
    use tokio::sync::watch;

    use super::{Error, RegistrationState, exit_unless_registered, report_delay, wait_for};
    use crate::client::Refusal;

    #[tokio::test(start_paused = true)]
    async fn process_does_not_exit_once_any_registry_has_accepted_it() {
        let within = Duration::from_secs(1);
        let lost = RegistrationState::Lost(Error::Unreachable("away".to_owned()));
        for state in [RegistrationState::Registered { zxid: 1 }, lost] {
            let never = (Arc::from("far"), RegistrationState::Registering(None));
            let (states, receiver) = watch::channel(vec![never, (Arc::from("near"), state)]);
            // If the check failed, this call would exit the test process.
            exit_unless_registered(receiver, within, within).await;
            drop(states);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_late_registration_is_reported() {
        for (seconds, expected) in [(5, &[][..]), (15, &["yet", "now"])] {
            let away = RegistrationState::Registering(Some(Error::Unreachable("away".to_owned())));
            let (states, receiver) = watch::channel(vec![(Arc::from("a"), away)]);
            let lines = Arc::new(Mutex::new(Vec::new()));
            let written = Arc::clone(&lines);
            let report = move |line| written.lock().push(line);

            let mut reporting = tokio::spawn(report_delay(receiver, "web".to_owned(), report));
            let result = tokio::time::timeout(Duration::from_secs(seconds), &mut reporting).await;
            assert!(result.is_err(), "it waits for the registration");

            states.send_modify(|all| all[0].1 = RegistrationState::Registered { zxid: 1 });
            reporting.await.unwrap();
            let lines = lines.lock();
            assert_eq!(lines.len(), expected.len(), "{lines:?}");
            assert!(
                lines.iter().zip(expected).all(|(line, word)| line.contains(word)),
                "{lines:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_provider_waits_for_the_ttl_of_its_previous_run() {
        let refused = |code: &str| {
            let refusal = Refusal { status: 409, code: code.to_owned(), ..Refusal::default() };
            RegistrationState::Registering(Some(Error::Refused(refusal)))
        };
        for (code, is_met) in [("node_exists", true), ("no_leader", false)] {
            let (states, mut receiver) = watch::channel(vec![(Arc::from("a"), refused(code))]);
            let replacing = tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs(15)).await;
                states.send_modify(|all| all[0].1 = RegistrationState::Registered { zxid: 1 });
                states
            });

            let is_registered =
                |all: &super::States| matches!(all[0].1, RegistrationState::Registered { .. });
            let within = Duration::from_secs(10);
            let ttl = Duration::from_secs(15);
            assert_eq!(wait_for(&mut receiver, is_registered, within, ttl).await, is_met, "{code}");
            drop(replacing.await.unwrap());
        }
    }
}
