//! Shares the node's resources among its clients, so that a heavy client cannot starve the others.
//!
//! | file | task |
//! |---|---|
//! | `request_meter` | measures the CPU time of connections and requests |
//! | `usage` | counts what each client has cost this node recently |
//! | `turns`, `schedule` | make the clients that use the most CPU time take turns |
//! | `flows`, `write_window` | make the clients that write the most wait for the others |
//! | `shares` | divides the connections and the memory for unread responses |
//! | `read_memory` | limits the memory for parsed instances and responses |
//! | `request_memory` | limits the memory for large requests while they run |

pub(super) mod flows;
pub(super) mod read_memory;
mod request_memory;
pub(super) mod request_meter;
pub(super) mod schedule;
mod shares;
pub(super) mod turns;
pub(super) mod usage;
pub(super) mod write_window;

pub(super) struct FairnessState {
    pub(super) turns: turns::TurnQueue,
    pub(super) usage: usage::UsageTable,
    shares: shares::ClientShares,
    request_memory: request_memory::RequestMemory,
}

impl FairnessState {
    pub(super) fn new() -> FairnessState {
        FairnessState {
            turns: turns::TurnQueue::new(),
            usage: usage::UsageTable::default(),
            shares: shares::ClientShares::default(),
            request_memory: request_memory::RequestMemory::new(),
        }
    }
}
