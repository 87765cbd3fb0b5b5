//! Decides whose work runs next. This is the pure part of [`turns`](super::turns).
//!
//! It is fair queueing in virtual time. A client's time advances with the CPU time that it uses.
//! The node's time advances in *rounds*, and a round passes whenever the runtime has run the tasks
//! that were ready. A client has *credit* while it is less than one quantum ahead of the node.
//!
//! Short work proceeds while its client has credit, and otherwise waits for a round. Long work
//! waits for a thread. In both cases, the client that has used the least goes first.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::identity::ClientId;

/// The quantum for each client thread, in microseconds. A flood delays other clients by about this
/// long. With less, ordinary busy clients would spend their time in the queue.
const QUANTUM_US_PER_THREAD: u64 = 5_000;
/// A round is due after this fraction of a quantum has been used, so that it usually passes before
/// any client runs out of credit.
const ROUNDS_PER_QUANTUM: u64 = 4;
/// How many short requests of one client a round wakes, for each client thread.
const BATCH_PER_THREAD: usize = 32;
/// With a single thread for long work, one job would hold up all others.
const THREADS_MIN: usize = 2;
/// Idle accounts are not removed while there are fewer than this.
const SWEPT_ACCOUNTS_MIN: usize = 64;

/// Where a piece of work runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// It runs on the thread that serves its connection.
    Short,
    /// It would delay that thread's other connections, so it needs a thread of its own.
    Long,
}

/// The order in which requests have arrived.
pub(super) type Ticket = u64;

/// One client's use of the node. `W` wakes a request.
struct Account<W> {
    virtual_us: u64,
    /// The last round in which the client was charged.
    charged_in: Option<u64>,
    /// The waiting requests, for each kind of [`Work`].
    waiting: [BTreeMap<Ticket, W>; 2],
    /// The short requests that were woken, and have yet to run.
    woken: usize,
}

impl<W> Account<W> {
    /// Returns the client's place in the queue for `work`, if it has one. A client gets no further
    /// batch until it has run the previous one.
    fn place(&self, work: Work) -> Option<(u64, Ticket)> {
        let (ticket, _) = self.waiting[work as usize].first_key_value()?;
        (work == Work::Long || self.woken == 0).then_some((self.virtual_us, *ticket))
    }

    fn is_idle(&self) -> bool {
        self.woken == 0 && self.waiting.iter().all(BTreeMap::is_empty)
    }
}

/// The accounts of all recent clients. A request has at most one place, so the limits on requests
/// bound the queues.
pub(super) struct Schedule<W> {
    accounts: BTreeMap<ClientId, Account<W>>,
    /// The number of accounts at which the idle ones are next removed.
    sweep_at: usize,
    /// The clients that wait, for each kind of [`Work`].
    queues: [BTreeSet<((u64, Ticket), ClientId)>; 2],
    last_ticket: Ticket,
    /// The number of short requests that wait.
    short_waiting: usize,

    threads: usize,
    long_running: usize,
    long_running_max: usize,

    /// The node's virtual time. No client starts before it, so none can save up credit.
    virtual_us: u64,
    /// The latest virtual time of any client.
    highest_us: u64,
    round: u64,
    /// The CPU time that was used in this round, and the number of clients that used it.
    round_us: u64,
    round_clients: u64,
}

impl<W> Schedule<W> {
    pub(super) fn new() -> Schedule<W> {
        Schedule {
            accounts: BTreeMap::new(),
            sweep_at: SWEPT_ACCOUNTS_MIN,
            queues: Default::default(),
            last_ticket: 0,
            short_waiting: 0,
            threads: THREADS_MIN,
            long_running: 0,
            long_running_max: THREADS_MIN,
            virtual_us: 0,
            highest_us: 0,
            round: 0,
            round_us: 0,
            round_clients: 0,
        }
    }

    /// Sets the number of client `threads`, and of the `long_jobs` that may run concurrently.
    pub(super) fn scale(&mut self, threads: usize, long_jobs: usize) {
        self.threads = threads.max(THREADS_MIN);
        self.long_running_max = long_jobs.max(THREADS_MIN);
    }

    fn quantum_us(&self) -> u64 {
        QUANTUM_US_PER_THREAD * self.threads as u64
    }

    /// Records that `client` has used `cpu_us` of CPU time.
    pub(super) fn charge(&mut self, client: &ClientId, cpu_us: u64) {
        let (now_us, round) = (self.virtual_us, Some(self.round));
        let is_first = self.update(client, |account| {
            account.virtual_us = account.virtual_us.max(now_us) + cpu_us;
            std::mem::replace(&mut account.charged_in, round) != round
        });

        self.round_us += cpu_us;
        self.round_clients += u64::from(is_first);
    }

    /// Returns whether short work of `client` may proceed. A request that was `woken` is ahead of
    /// the client's waiting ones, and a new one is behind them.
    pub(super) fn has_credit(&self, client: &ClientId, woken: bool) -> bool {
        self.accounts.get(client).is_none_or(|account| {
            account.virtual_us < self.virtual_us + self.quantum_us()
                && (woken || account.waiting[Work::Short as usize].is_empty())
        })
    }

    /// Returns whether every client has credit.
    pub(super) fn is_open(&self) -> bool {
        self.short_waiting == 0 && self.highest_us < self.virtual_us + self.quantum_us()
    }

    /// Queues a request. If it has a `ticket` from an earlier wait, it returns to its place.
    pub(super) fn enqueue(
        &mut self,
        client: &ClientId,
        work: Work,
        ticket: Option<Ticket>,
        waiter: W,
    ) -> Ticket {
        self.last_ticket += 1;
        self.short_waiting += usize::from(work == Work::Short);
        let ticket = ticket.unwrap_or(self.last_ticket);

        let now_us = self.virtual_us;
        self.update(client, |account| {
            if account.is_idle() {
                account.virtual_us = account.virtual_us.max(now_us);
            }
            account.waiting[work as usize].insert(ticket, waiter);
        });
        ticket
    }

    /// Returns the next long request, if a thread is free. Call [`Self::finish`] when it is done.
    pub(super) fn start_long(&mut self) -> Option<(ClientId, W)> {
        if self.long_running >= self.long_running_max {
            return None;
        }

        let client = self.serve_next(Work::Long)?;
        let (_, waiter) =
            self.update(&client, |account| account.waiting[Work::Long as usize].pop_first())?;
        self.long_running += 1;
        Some((client, waiter))
    }

    pub(super) fn is_round_due(&self) -> bool {
        !self.queues[Work::Short as usize].is_empty()
            || self.round_us >= self.quantum_us() / ROUNDS_PER_QUANTUM
    }

    /// Begins a round, and returns the short requests to wake. Each must check its credit again,
    /// because an earlier one may use it up, and then call [`Self::finish`].
    pub(super) fn start_round(&mut self) -> Vec<(ClientId, W)> {
        // The clients that were active share one quantum.
        self.virtual_us += self.quantum_us().div_ceil(self.round_clients.max(1));
        self.round += 1;
        (self.round_us, self.round_clients) = (0, 0);
        self.sweep();

        let batch_max = BATCH_PER_THREAD * self.threads;
        let mut woken = Vec::new();
        for _ in 0..self.threads {
            let Some(client) = self.serve_next(Work::Short) else { break };
            self.update(&client, |account| {
                while account.woken < batch_max
                    && let Some((_, waiter)) = account.waiting[Work::Short as usize].pop_first()
                {
                    account.woken += 1;
                    woken.push((client.clone(), waiter));
                }
            });
        }

        self.short_waiting -= woken.len();
        woken
    }

    /// Ends a turn that [`Self::start_long`] or [`Self::start_round`] has given to `client`.
    pub(super) fn finish(&mut self, client: &ClientId, work: Work) {
        match work {
            Work::Short => self.update(client, |account| account.woken -= 1),
            Work::Long => self.long_running -= 1,
        }
    }

    /// Returns the first client in the queue for `work`. The node's time catches up with it, so
    /// that a debt never leaves the CPU idle.
    fn serve_next(&mut self, work: Work) -> Option<ClientId> {
        let ((client_us, _), client) = self.queues[work as usize].first().cloned()?;
        self.virtual_us = self.virtual_us.max(client_us);

        // Every turn costs something, so even work that is never charged cannot starve others.
        let next_us = self.virtual_us + 1;
        self.update(&client, |account| account.virtual_us = next_us);
        Some(client)
    }

    /// Removes the accounts that do not differ from a new one.
    fn sweep(&mut self) {
        if self.accounts.len() >= self.sweep_at {
            let now_us = self.virtual_us;
            self.accounts.retain(|_, account| account.virtual_us > now_us || !account.is_idle());
            self.sweep_at = (2 * self.accounts.len()).max(SWEPT_ACCOUNTS_MIN);
        }
    }

    /// Changes the account of `client`, and keeps the queues in step with it.
    fn update<R>(&mut self, client: &ClientId, change: impl FnOnce(&mut Account<W>) -> R) -> R {
        let new =
            || Account { virtual_us: 0, charged_in: None, waiting: Default::default(), woken: 0 };
        let account = self.accounts.entry(client.clone()).or_insert_with(new);
        let places = |account: &Account<W>| [Work::Short, Work::Long].map(|it| account.place(it));

        let before = places(account);
        let result = change(account);
        self.highest_us = self.highest_us.max(account.virtual_us);

        for ((queue, before), after) in self.queues.iter_mut().zip(before).zip(places(account)) {
            if let Some(place) = before {
                queue.remove(&(place, client.clone()));
            }
            if let Some(place) = after {
                queue.insert((place, client.clone()));
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn client(number: usize) -> ClientId {
        ClientId::User(format!("{number:03}").into())
    }

    /// Runs clients that each keep `(requests, cost_us)` in flight, and returns the numbers of the
    /// clients in the order in which they were served.
    fn serve(work: Work, clients: &[(usize, u64)], turns: usize) -> Vec<usize> {
        let mut schedule = Schedule::new();
        for (number, (requests, _)) in clients.iter().enumerate() {
            for _ in 0..*requests {
                schedule.enqueue(&client(number), work, None, number);
            }
        }

        let mut served = Vec::new();
        while served.len() < turns {
            let mut started = if schedule.is_round_due() { schedule.start_round() } else { vec![] };
            started.extend(std::iter::from_fn(|| schedule.start_long()));
            assert!(!started.is_empty(), "requests wait, but none is served");

            for (client, number) in started {
                if work == Work::Long || schedule.has_credit(&client, true) {
                    schedule.charge(&client, clients[number].1);
                    served.push(number);
                }
                schedule.finish(&client, work);
                schedule.enqueue(&client, work, None, number);
            }
        }
        served
    }

    fn turns_of(served: &[usize], number: usize) -> usize {
        served.iter().filter(|other| **other == number).count()
    }

    #[test]
    fn equal_clients_that_send_one_request_at_a_time_get_equal_turns() {
        for work in [Work::Short, Work::Long] {
            let served = serve(work, &[(1, 50_000); 12], 120);
            assert!((0..12).all(|number| turns_of(&served[..120], number) == 10), "{served:?}");
        }
    }

    #[test]
    fn backlogged_clients_get_equal_time_whatever_the_size_of_their_jobs() {
        let served = serve(Work::Long, &[(10, 500_000), (10, 50_000)], 220);
        assert!((18..=26).contains(&turns_of(&served, 0)), "{served:?}");
    }

    #[test]
    fn only_a_client_that_has_used_its_quantum_waits() {
        let mut schedule = Schedule::new();
        schedule.charge(&client(1), 100);
        assert!(schedule.is_open() && !schedule.is_round_due());

        schedule.charge(&client(2), 1_000_000);
        assert!(!schedule.is_open() && !schedule.has_credit(&client(2), false));
        assert!(schedule.has_credit(&client(1), false) && schedule.has_credit(&client(3), false));

        // If nobody else waits, one round is enough.
        schedule.enqueue(&client(2), Work::Short, None, ());
        assert_eq!(schedule.start_round().len(), 1);
        assert!(schedule.has_credit(&client(2), true) && schedule.is_open());
    }

    #[test]
    fn clients_that_come_and_go_are_forgotten() {
        let mut schedule = Schedule::<()>::new();
        for number in 0..3_000 {
            schedule.charge(&client(number), 100);
            if schedule.is_round_due() {
                schedule.start_round();
            }
        }
        assert!(schedule.accounts.len() < 2 * SWEPT_ACCOUNTS_MIN, "{}", schedule.accounts.len());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// While a client waits, each other client can only use about as much time as the costliest
        /// requests that run together. The number of its requests does not matter.
        #[test]
        fn every_waiting_client_is_served_within_a_bounded_number_of_turns(
            is_long: bool,
            clients in prop::collection::vec((1..40usize, 10_000..40_000u64), 2..8),
        ) {
            let work = if is_long { Work::Long } else { Work::Short };
            let served = serve(work, &clients, 200);

            let turns_per_client = THREADS_MIN * 40_000 / 10_000 + 1;
            for number in 0..clients.len() {
                let longest_wait = served.split(|other| *other == number).map(<[_]>::len).max();
                let turns_max = (clients.len() - 1) * turns_per_client;
                prop_assert!(longest_wait <= Some(turns_max), "{number} in {served:?}");
            }
        }
    }
}
