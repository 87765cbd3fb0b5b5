//! Divides the outbox and the [write window](super::write_window) among clients.
//!
//! A client may use the whole window while it has room. Once it is full, only the clients that use
//! more than an equal share of it wait, each in its own queue. A queue moves up whenever one of its
//! own writes has been applied, so no client waits behind another client's queue.

use std::collections::{BTreeMap, VecDeque};

use roost_core::identity::ClientId;
use roost_core::limits::{ADDRESS_SHARE, WRITE_SHARE_MIN, WRITE_WINDOW_MAX};

/// The writes that share a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    pub(crate) client: ClientId,
    /// Whether the writes come from channels, which keep their waiting writes themselves. They have
    /// a share of their own, or they could starve the same client's queue.
    pub(crate) is_channel: bool,
}

/// What one write counts against its flow.
#[derive(Clone, Debug)]
pub(crate) struct Charge {
    pub(crate) flow: Flow,
    pub(crate) cost: usize,
    pub(crate) bytes: usize,
}

struct FlowState<T> {
    /// The number and the size of the flow's writes, including those that wait.
    txns: usize,
    bytes: usize,
    /// The cost of its writes in the window. It is not 0 while any write waits.
    cost: usize,
    waiting: VecDeque<(Charge, T)>,
}

/// The flows that have writes in the outbox. `T` is a waiting write.
pub(crate) struct FlowTable<T> {
    flows: BTreeMap<Flow, FlowState<T>>,
    /// The cost of all writes in the window.
    cost: usize,
    pub(crate) window: usize,
}

impl<T> FlowTable<T> {
    pub(crate) fn new() -> FlowTable<T> {
        FlowTable { flows: BTreeMap::new(), cost: 0, window: WRITE_WINDOW_MAX }
    }

    /// Returns whether the outbox may take a write after which `free_txns` and `free_bytes` remain.
    /// A flow's first write always may.
    pub(crate) fn has_room(&self, charge: &Charge, free_txns: usize, free_bytes: usize) -> bool {
        self.flows.get(&charge.flow).is_none_or(|state| {
            state.txns < free_txns * ADDRESS_SHARE
                && state.bytes + charge.bytes <= free_bytes * ADDRESS_SHARE
        })
    }

    /// Returns whether the next write of `flow` has to wait.
    pub(crate) fn must_wait(&self, flow: &Flow) -> bool {
        let Some(state) = self.flows.get(flow) else { return false };
        !state.waiting.is_empty() || self.exceeds_share(state.cost)
    }

    fn exceeds_share(&self, cost: usize) -> bool {
        self.cost >= self.window && cost >= (self.window / self.flows.len()).max(WRITE_SHARE_MIN)
    }

    /// Counts a write that enters the window immediately.
    pub(crate) fn admit(&mut self, charge: &Charge) {
        self.cost += charge.cost;
        self.hold(charge).cost += charge.cost;
    }

    /// Queues a write that [must wait](Self::must_wait).
    pub(crate) fn enqueue(&mut self, charge: Charge, write: T) {
        self.hold(&charge).waiting.push_back((charge, write));
    }

    fn hold(&mut self, charge: &Charge) -> &mut FlowState<T> {
        let empty = || FlowState { txns: 0, bytes: 0, cost: 0, waiting: VecDeque::new() };
        let state = self.flows.entry(charge.flow.clone()).or_insert_with(empty);
        state.txns += 1;
        state.bytes += charge.bytes;
        state
    }

    /// Removes a write from the window. Call [`Self::next`] afterwards, until it returns `None`.
    pub(crate) fn release(&mut self, charge: &Charge) {
        let Some(state) = self.flows.get_mut(&charge.flow) else { return };
        state.txns -= 1;
        state.bytes -= charge.bytes;
        state.cost -= charge.cost;
        self.cost -= charge.cost;

        if state.txns == 0 {
            self.flows.remove(&charge.flow);
        }
    }

    /// Moves the first waiting write of `flow` into the window, if it is its turn.
    pub(crate) fn next(&mut self, flow: &Flow) -> Option<(Charge, T)> {
        let state = self.flows.get(flow)?;
        if state.waiting.is_empty() || self.exceeds_share(state.cost) {
            return None;
        }

        let state = self.flows.get_mut(flow)?;
        let (charge, write) = state.waiting.pop_front()?;
        state.cost += charge.cost;
        self.cost += charge.cost;
        Some((charge, write))
    }
}
