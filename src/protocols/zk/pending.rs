//! Outstanding requests, and the work that remains before each can be answered.

use tokio::sync::OwnedSemaphorePermit;

use roost_core::jute::{Reconfig, Request, Response, WriteOp};
use roost_core::types::{AclId, Op, Zxid};

use super::rearm::WatchRestorer;
use super::writes::ReplyKind;

/// A request whose reply has not been written yet.
pub(super) struct PendingRequest {
    pub(super) xid: i32,
    /// The request's estimated memory.
    pub(super) bytes: usize,
    /// The memory for executing the request, if it is a large multi.
    pub(super) memory: Option<OwnedSemaphorePermit>,
    /// When the request was read from the socket.
    pub(super) received_us: u64,
    /// Whether the request still waits for this node to apply everything that was committed when
    /// it arrived.
    pub(super) needs_sync: bool,
    pub(super) work: PendingWork,
}

/// The memory of one list element, both decoded and converted to an op. In a frame, it may take as
/// little as a dozen bytes.
const ITEM_BYTES: usize = size_of::<WriteOp>() + size_of::<Op>();

/// Estimates the memory of `request`, whose frame has `frame_bytes` bytes. Lists of watches add
/// nothing, because they are kept in their wire format.
pub(super) fn estimate_memory(request: &Request, frame_bytes: usize) -> usize {
    let acl_len = |op: &WriteOp| match op {
        WriteOp::Create(create) | WriteOp::Create2(create) | WriteOp::CreateContainer(create) => {
            create.acl.len()
        }
        WriteOp::CreateTtl(body) => body.create.acl.len(),
        WriteOp::Delete(_) | WriteOp::SetData(_) | WriteOp::Check(_) => 0,
    };

    let items = match request {
        Request::Multi(ops) => ops.0.iter().map(|op| 1 + acl_len(op)).sum(),
        Request::MultiRead(ops) => ops.0.len(),
        Request::Write(op) => acl_len(op),
        Request::SetAcl(body) => body.acl.len(),
        _ => 0,
    };
    size_of::<PendingRequest>() + frame_bytes + items * ITEM_BYTES
}

/// The identity that a client claims to have.
#[derive(Clone, Debug)]
pub(super) enum ClaimedIdentity {
    /// A user name and password that have yet to be verified, with their `digest` identity.
    Password { name: String, password: String, identities: Vec<AclId> },
    /// A `digest` identity that is not a login, and that an authenticated client adds for use
    /// in ACLs. YARN fences its state with a random one.
    AclOnly { name: String, password: String, identities: Vec<AclId> },
    /// A name whose credentials have already been checked. Only the reply may have to be delayed,
    /// to throttle guesses.
    Checked {
        name: String,
        /// The proven identities and the reply, or `None` if the credentials were wrong.
        proved: Option<(Vec<AclId>, Response)>,
    },
}

/// What remains to be done for a request.
pub(super) enum PendingWork {
    /// Submit a write, and wait for its result.
    Write {
        /// The op, until it is submitted.
        op: Option<Box<Op>>,
        shape: ReplyKind,
    },

    /// Serve a read from the tree.
    Read(Box<Request>),
    /// Restore the client's watches, in batches.
    Rearm(Box<WatchRestorer>),
    /// Reply to a `sync` by echoing its path.
    Sync { path: String },

    /// Change the cluster's membership. `outcome` is set once that has finished.
    Reconfig { request: Box<Reconfig>, outcome: Option<Result<(), i32>> },
    /// Verify the client's credentials. Later requests wait for this.
    Authenticate(Box<ClaimedIdentity>),
    /// Send a reply or error that is already known.
    Ready {
        outcome: Result<Response, i32>,
        /// The zxid of the state that the reply belongs to. Events up to it are sent first. That
        /// state precedes the client's next write, so replies never go back to an older state.
        at: Zxid,
    },
    /// Send this error code and body, and then close the connection.
    Fatal(i32, Response),
}

impl PendingWork {
    /// Returns whether the reply reveals the state, which therefore must not include the client's
    /// later writes.
    pub(super) fn is_read(&self) -> bool {
        matches!(
            self,
            PendingWork::Read(_)
                | PendingWork::Rearm(_)
                | PendingWork::Sync { .. }
                | PendingWork::Reconfig { .. }
                | PendingWork::Authenticate(_)
        )
    }

    /// Returns whether this is a write that has not been submitted.
    pub(super) fn is_unsubmitted_write(&self) -> bool {
        matches!(self, PendingWork::Write { op: Some(_), .. })
    }
}

#[cfg(test)]
mod tests {
    use roost_core::jute::{Create, Ops, PathVersion, Request, WriteOp};
    use roost_core::types::{Acl, AclId, Perms};

    use super::{ITEM_BYTES, estimate_memory};

    #[test]
    fn small_list_items_count_with_their_decoded_size() {
        let check = WriteOp::Check(PathVersion { path: String::new(), version: 0 });
        let multi = Request::Multi(Ops(vec![check; 1_000]));
        assert!(estimate_memory(&multi, 17_000) > 1_000 * ITEM_BYTES);

        let rule =
            Acl { perms: Perms::ALL, id: AclId { scheme: String::new(), id: String::new() } };
        let create = Create { path: String::new(), data: None, acl: vec![rule; 100], flags: 0 };
        let multi = Request::Multi(Ops(vec![WriteOp::Create(create); 10]));
        assert!(estimate_memory(&multi, 0) > 1_000 * ITEM_BYTES);

        assert!(estimate_memory(&Request::Ping, 0) < 1_000);
    }
}
