//! Reserves the memory of a large multi before its frame is decoded.

use tokio::sync::OwnedSemaphorePermit;

use roost_cluster::node::Node;
use roost_core::jute::{Reader, Request, RequestHeader, opcodes};

use super::limits::ZK_BYTES_FREE;

/// The length of the shortest op in a frame: its header, an empty path and a version.
const OP_FRAME_BYTES_MIN: usize = 17;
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
    /// Returns whether `frame` may be decoded now. Its number of ops is not known yet, so this
    /// reserves memory for as many as it could hold.
    pub(super) fn admit(&mut self, node: &Node, frame: &[u8]) -> bool {
        if frame.len() <= ZK_BYTES_FREE || matches!(self, MultiMemory::Reserved(_)) {
            return true;
        }
        let Ok(RequestHeader { opcode: opcodes::MULTI, .. }) = Reader::new(frame).read() else {
            return true;
        };

        let bytes = frame.len() / OP_FRAME_BYTES_MIN * OP_BYTES;
        let permit = node.sessions().try_reserve_request_memory(bytes);
        *self = permit.map_or(MultiMemory::Wanted(bytes), MultiMemory::Reserved);
        matches!(self, MultiMemory::Reserved(_))
    }

    /// Takes the part of the reservation that the decoded `request` needs, and releases the rest.
    pub(super) fn take_for(&mut self, request: Option<&Request>) -> Option<OwnedSemaphorePermit> {
        let MultiMemory::Reserved(mut permit) = std::mem::take(self) else { return None };
        let Request::Multi(ops) = request? else { return None };

        permit.split((ops.0.len() * OP_BYTES).min(permit.num_permits()))
    }
}
