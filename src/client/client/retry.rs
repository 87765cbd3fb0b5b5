//! Executes a call: decides where each attempt goes, and how long it may take.

use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::Response;
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use roost_core::limits::ARRIVAL_MS_MAX;
use roost_net::probe::full_body;

use super::attempt::{FailedAttempt, ResponseHead, Round, classify_error_response};
use super::busy_notice::BusyNotice;
use super::call::{Call, RetryPolicy};
use super::error::Error;
use super::idempotency::AttemptLog;
use super::request::{Client, retry_delay};
use super::resolver::LOOKUP_PATIENCE;
use super::transport::read;

/// How long a busy node may take to respond. This outlasts its queue for new clients.
const BUSY_TIMEOUT: Duration = Duration::from_millis(2 * ARRIVAL_MS_MAX);
/// The number of broken connections after which [`Patience::Failover`] gives up. A load balancer
/// thus gets as many attempts as a list of three nodes.
const FAILOVER_ATTEMPTS: usize = 3;
/// The most requests that one attempt sends to a silent endpoint. The last one has a sixteenth of
/// the time.
const COPIES_MAX: u32 = 5;
/// The most requests that stay open after their endpoint's turn. Later ones are closed.
const OVERDUE_MAX: usize = 3;

/// Requests that have no outcome yet.
type OpenRequests<A> = Vec<Pin<Box<A>>>;

/// How long a call keeps trying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    /// Sends one request to each endpoint.
    OneAttemptEach,
    /// Also tries to reach other nodes behind the same endpoint.
    Failover,
    /// Also backs off and waits for the cluster to recover.
    UntilTimeout,
}

/// A call that is being executed.
struct RunningCall<'a> {
    call: &'a Call,
    started_at: Instant,
    log: Mutex<AttemptLog>,
    /// Whether a successful response has started to arrive during the current turn.
    is_arriving: AtomicBool,
    notice: BusyNotice,
}

impl RunningCall<'_> {
    fn is_forgotten(&self) -> bool {
        self.log.lock().is_forgotten
    }
}

impl Client {
    /// Executes `call`, retrying and failing over until the timeout. A successful response is
    /// passed to `read`, whose result is returned.
    pub(super) async fn execute<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: &Call,
        read: impl Fn(Response<Incoming>) -> F,
    ) -> Result<T, Error> {
        // URL normalization would resolve `.` and `..`, so the call would target a different
        // resource.
        if let Some(name) = call.path.split('/').find(|name| [".", ".."].contains(name)) {
            let reason = format!("\"{name}\" is not a valid name: remove it from the path");
            return Err(Error::Invalid(reason));
        }

        let needs_zxid = call.retry_policy == RetryPolicy::KeyedWrite && call.can_undo_newer();
        let log = AttemptLog::new(needs_zxid.then_some(self.seen_zxid().load(Relaxed)));
        let running = RunningCall {
            call,
            started_at: Instant::now(),
            log: Mutex::new(log),
            is_arriving: AtomicBool::new(false),
            notice: BusyNotice::default(),
        };

        // The second branch is polled after the first, so it sees every request that is added.
        let send = |index, send_by| self.attempt(index, &running, send_by, &read);
        let overdue = Mutex::new(Vec::new());
        tokio::select! {
            biased;
            outcome = self.try_endpoints(&running, &overdue, &send) => outcome,
            outcome = first_definite(&overdue) => outcome,
        }
    }

    /// Gives each endpoint a turn, in as many rounds as the client's patience allows.
    async fn try_endpoints<T, A: Future<Output = Result<T, FailedAttempt>>>(
        &self,
        running: &RunningCall<'_>,
        overdue: &Mutex<OpenRequests<A>>,
        send: impl Fn(usize, Instant) -> A,
    ) -> Result<T, Error> {
        let call = running.call;
        let deadline = running.started_at + self.timeout();
        let mut round = 0;
        let mut attempts = Round::default();
        loop {
            attempts = attempts.next();
            let mut timeouts = 0;
            let mut tried = 0;
            while tried < self.usable_endpoints().count() {
                tried += 1;
                let target = self.target();
                let give_up_at = self.attempt_deadline(call, deadline, timeouts);
                let attempt =
                    self.take_turn(running, give_up_at, &mut attempts, overdue, &send).await;
                let FailedAttempt { error, is_retryable: can_repeat } = match attempt {
                    Ok(response) => return Ok(response),
                    Err(failure) => failure,
                };

                // A 401 is worth retrying if the credentials file has changed.
                let can_repeat =
                    can_repeat || error.status() == Some(401) && self.reload_credentials();
                if !can_repeat {
                    return Err(error);
                }

                timeouts = if Instant::now() >= give_up_at { timeouts + 1 } else { 0 };
                self.check_members(deadline).await;
                self.fail_over(target, self.should_reconnect(&error));
                attempts.record_failure(call.retry_policy, error);
                let is_late =
                    Instant::now() >= deadline && (timeouts == 0 || !self.should_wait(timeouts));
                if is_late || running.is_forgotten() {
                    return Err(attempts.into_error());
                }
            }

            round += 1;
            let wait = retry_delay(round, attempts.retry_after_ms);
            let left = deadline.saturating_duration_since(Instant::now() + wait);

            let may_continue = match self.patience {
                Patience::OneAttemptEach => false,
                Patience::Failover => {
                    attempts.is_unanswered() && round as usize * tried < FAILOVER_ATTEMPTS
                }
                Patience::UntilTimeout => !attempts.should_give_up(round, call.is_subscription),
            };

            // An endpoint has not been tried until its name has been resolved.
            let is_over = if attempts.awaits_lookup() {
                left <= LOOKUP_PATIENCE
            } else {
                !may_continue || left.is_zero()
            };
            if is_over {
                return Err(attempts.into_error());
            }

            // The process may be paused in the meantime.
            sleep(wait).await;
            if Instant::now() >= deadline {
                return Err(attempts.into_error());
            }
        }
    }

    /// Returns whether the attempt after `error` needs a new connection to reach another node. A
    /// node that is merely busy keeps its connections, because handshakes would add to its load.
    fn should_reconnect(&self, error: &Error) -> bool {
        let is_only_way_out = error.status() == Some(503) && self.usable_endpoints().count() == 1;
        self.patience != Patience::OneAttemptEach
            && (matches!(error, Error::Timeout(_)) || is_only_way_out)
    }

    /// Returns whether to [wait](Client::waiting_if_busy) for the next node, after `timeouts`
    /// consecutive attempts have timed out.
    fn should_wait(&self, timeouts: usize) -> bool {
        self.waits_if_busy && timeouts == self.usable_endpoints().count() / 2
    }

    /// Returns when to give up an attempt that starts now. `deadline` is that of the whole call.
    fn attempt_deadline(&self, call: &Call, deadline: Instant, timeouts: usize) -> Instant {
        let now = Instant::now();
        if self.should_wait(timeouts) {
            return now + BUSY_TIMEOUT;
        }

        // Leave time for the other endpoints, unless the call cannot be retried.
        if self.usable_endpoints().count() > 1 && call.retry_policy != RetryPolicy::Never {
            deadline.min(now + call.attempt_timeout(deadline.saturating_duration_since(now)))
        } else {
            deadline
        }
    }

    /// Sends a call to the current endpoint. If that is the only one and stays silent, sends a copy
    /// on a new connection whenever half of the remaining time has passed.
    ///
    /// The endpoint may be many nodes, of which one hangs. It may also be a single slow node, so
    /// the earlier requests stay open. Returns the first definite outcome, or else the last
    /// failure. The other failures are recorded in `round`. Requests that are still silent at
    /// `give_up_at` move to `overdue`, because the next node may be just as slow.
    ///
    /// If a node says that it is busy, these times count from that notice.
    async fn take_turn<T, A: Future<Output = Result<T, FailedAttempt>>>(
        &self,
        running: &RunningCall<'_>,
        mut give_up_at: Instant,
        round: &mut Round,
        overdue: &Mutex<OpenRequests<A>>,
        send: impl Fn(usize, Instant) -> A,
    ) -> Result<T, FailedAttempt> {
        let call = running.call;

        // A copy would wait for the same slow lookup. If it ran out of time there, a write that was
        // never sent would seem to have an unknown outcome.
        let sends_copies = self.usable_endpoints().count() == 1
            && !round.had_slow_lookup
            && self.patience != Patience::OneAttemptEach
            && call.retry_policy != RetryPolicy::Never;
        let next_copy_time = move |since: Instant| {
            let due_at = since + call.wait;
            due_at + (give_up_at.saturating_duration_since(due_at) / 2).min(self.timeout())
        };

        running.is_arriving.store(false, Relaxed);
        let mut target = self.target();
        let mut in_flight = vec![Box::pin(send(target.index, give_up_at))];
        let mut copies_left = if sends_copies { COPIES_MAX - 1 } else { 0 };
        let mut copy_at = next_copy_time(Instant::now());
        loop {
            let copy_is_due = async move {
                sleep_until(copy_at).await;
                self.check_members(give_up_at).await;
            };
            tokio::select! {
                biased;
                outcome = poll_fn(|context| poll_any(&mut in_flight, context)) => match outcome {
                    Err(failure) if failure.is_retryable && !in_flight.is_empty() => {
                        let advised = Duration::from_millis(failure.error.retry_after_ms());
                        copy_at = copy_at.max(Instant::now() + advised);
                        round.record_failure(call.retry_policy, failure.error);
                    }
                    outcome => return outcome,
                },
                () = sleep_until(give_up_at) => {
                    let Some(busy_at) = running.notice.take() else { break };
                    let left = self.timeout().saturating_sub(busy_at - running.started_at);
                    give_up_at = give_up_at.max(busy_at + call.attempt_timeout(left));
                }
                () = copy_is_due, if copies_left > 0 => {
                    if let Some(busy_at) = running.notice.take() {
                        copy_at = next_copy_time(busy_at);
                        continue;
                    }

                    copies_left -= 1;
                    copy_at = next_copy_time(Instant::now());

                    // A copy would only slow down a large response that is already arriving.
                    if !running.is_arriving.load(Relaxed) && !running.is_forgotten() {
                        self.fail_over(target, true);
                        target = self.target();
                        in_flight.push(Box::pin(send(target.index, give_up_at)));
                    }
                }
            }
        }

        let mut overdue = overdue.lock();
        overdue.append(&mut in_flight);
        overdue.truncate(OVERDUE_MAX);

        // Report the time since the call began, because the last turn may have been very short.
        let ms = (give_up_at - running.started_at).as_millis();
        let endpoint = self.address_at(target.index);
        let error = Error::Timeout(format!("{endpoint} did not respond within {ms} ms"));
        Err(FailedAttempt { error, is_retryable: call.retry_policy != RetryPolicy::Never })
    }

    /// Sends a call to the endpoint at `index`, unless `send_by` has passed, and waits for the
    /// response without a timeout. It is only repeated there after `key_forgotten`.
    async fn attempt<T, F: Future<Output = Result<T, Error>>>(
        &self,
        index: usize,
        running: &RunningCall<'_>,
        send_by: Instant,
        read_success: impl Fn(Response<Incoming>) -> F,
    ) -> Result<T, FailedAttempt> {
        let RunningCall { call, log, is_arriving, .. } = running;
        let endpoint = self.address_at(index);
        let deadline = running.started_at + self.timeout();
        let exchange = async {
            // The process may have been paused since the turn began.
            while Instant::now() < send_by {
                let mut request = self.build_request(index, call, deadline);
                if let Some(zxid) = log.lock().sent_after {
                    request = request.header("Roost-Sent-After", zxid);
                }

                // A long poll is expected to be silent.
                if call.wait.is_zero() {
                    request = request.extension(running.notice.clone());
                }

                let number = log.lock().start();
                let sent = self.http.send(request, full_body(call.body.clone())).await;
                let response =
                    sent.inspect_err(|error| log.lock().record_failure(number, error))?;

                self.record_cluster(response.headers());
                let head = ResponseHead::new(&response);
                if let Some(zxid) = head.zxid {
                    self.seen_zxid().store(zxid, Relaxed);
                }
                if head.status.is_success() {
                    // The call has moved on from a node that was only slow, and is still the best.
                    if !log.lock().is_latest(number) {
                        self.set_endpoint_index(index);
                        self.http.restore_connections(&response);
                    }
                    is_arriving.store(true, Relaxed);
                    return Ok(Ok(read_success(response).await?));
                }

                let body = read(response).await?;
                let failure = classify_error_response(endpoint, call.retry_policy, head, &body);
                log.lock().record_failure(number, &failure.error);
                if !failure.error.is("key_forgotten") {
                    return Ok(Err(failure));
                }

                // This failure is not final, because an attempt that is still open may succeed.
                if let Err(error) = log.lock().record_forgotten(head) {
                    return Ok(Err(FailedAttempt { error, is_retryable: true }));
                }
            }
            pending().await
        };

        let error = match exchange.await {
            Ok(outcome) => return outcome,
            Err(Error::Unreachable(reason)) => {
                Error::Unreachable(format!("cannot connect to {endpoint}: {reason}"))
            }
            Err(Error::Timeout(reason)) => Error::Timeout(format!(
                "{endpoint} closed the connection unexpectedly: {reason}; if this happens \
                     every time, check that this is the HTTP port of a node"
            )),
            Err(invalid) => invalid,
        };

        let can_repeat = match error {
            Error::Unreachable(_) => true,
            Error::Timeout(_) => call.retry_policy != RetryPolicy::Never,
            _ => false,
        };
        Err(FailedAttempt { error, is_retryable: can_repeat })
    }
}

/// Waits until one of `requests` has an outcome that decides the call.
async fn first_definite<T, A: Future<Output = Result<T, FailedAttempt>>>(
    requests: &Mutex<OpenRequests<A>>,
) -> Result<T, Error> {
    poll_fn(|context| {
        loop {
            match ready!(poll_any(&mut requests.lock(), context)) {
                // A later request may have newer credentials.
                Err(failure) if failure.is_retryable || failure.error.status() == Some(401) => {}
                outcome => return Poll::Ready(outcome.map_err(|failure| failure.error)),
            }
        }
    })
    .await
}

/// Polls `requests` until one of them is finished, and removes it.
fn poll_any<A: Future>(
    requests: &mut OpenRequests<A>,
    context: &mut Context<'_>,
) -> Poll<A::Output> {
    for (index, request) in requests.iter_mut().enumerate() {
        if let Poll::Ready(outcome) = request.as_mut().poll(context) {
            drop(requests.remove(index));
            return Poll::Ready(outcome);
        }
    }
    Poll::Pending
}
