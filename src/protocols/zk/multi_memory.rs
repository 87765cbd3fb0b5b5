//! Reserves the memory of a large multi before its frame is decoded.
//!
//! All clients share that memory, so a multi holds it only while the cluster works on it, and never
//! while its connection waits for the client to read.

use tokio::sync::OwnedSemaphorePermit;

use roost_cluster::node::Node;
use roost_core::jute::{Ops, Reader, RequestHeader, opcodes};

use super::limits::ZK_BYTES_FREE;

/// The memory that one op takes at its peak, with its event and its result.
const OP_BYTES: usize = 1 << 10;

/// The reservation for the next frame of a connection.
#[derive(Default)]
pub(super) enum MultiMemory {
    #[default]
    Unneeded,
    /// The frame waits for this many bytes.
    Wanted(usize),
    Reserved(OwnedSemaphorePermit),
}

impl MultiMemory {
    /// Returns whether `frame` may be decoded now. `is_behind_read` says whether it would have to
    /// wait for the reply to an earlier request.
    pub(super) fn admit(
        &mut self,
        node: &Node,
        frame: &[u8],
        is_behind_read: impl FnOnce() -> bool,
    ) -> bool {
        if frame.len() <= ZK_BYTES_FREE || matches!(self, MultiMemory::Reserved(_)) {
            return true;
        }
        let mut reader = Reader::new(frame);
        let Ok(RequestHeader { opcode: opcodes::MULTI, .. }) = reader.read() else { return true };

        let bytes = Ops::count(&mut reader) * OP_BYTES;
        let permit =
            if is_behind_read() { None } else { node.sessions().try_reserve_request_memory(bytes) };
        *self = permit.map_or(MultiMemory::Wanted(bytes), MultiMemory::Reserved);
        matches!(self, MultiMemory::Reserved(_))
    }

    /// Takes the reservation of the frame that was admitted last, if it has one.
    pub(super) fn take(&mut self) -> Option<OwnedSemaphorePermit> {
        let MultiMemory::Reserved(permit) = std::mem::take(self) else { return None };
        Some(permit)
    }
}
