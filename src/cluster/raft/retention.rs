//! The rule that decides how much of its log a leader keeps for a member that is behind.
//!
//! The leader keeps the entries that a member still needs, including those that follow a snapshot
//! which is on its way. It does so for as long as they are cheaper to send than a new snapshot, and
//! its disk can afford them. Then it *abandons* the attempt: it purges the entries, and the member
//! starts over with the latest snapshot.
//!
//! TiKV also keeps the log for a slow member up to a size, and etcd does not compact while a
//! snapshot is in flight. Consul keeps a fixed number of entries, which an operator has to raise if
//! a member gets one snapshot after another.

/// A snapshot counts as this many times its size, because its receiver also has to store and load
/// it. A member whose link carries more than the writes thus never exceeds the limit by itself.
const SNAPSHOT_COST_FACTOR: u64 = 2;
/// No snapshot counts as less than this many bytes. Even a small one makes the member's subscribers
/// start over, and leaves a gap in its histories.
const SNAPSHOT_COST_BYTES_MIN: u64 = 4 << 20;
/// For this many milliseconds, an attempt may continue whatever it costs. A member that was briefly
/// away gets a long log over a fast link in less time.
const GRACE_MS: u64 = 10_000;

/// What the leader has, and what it can afford.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    /// The last index that the latest snapshot covers.
    pub(super) snapshot_index: u64,
    pub(super) snapshot_bytes: u64,
    /// See [`Options::log_entries_kept`](super::Options::log_entries_kept).
    pub(super) entries_kept: u64,
    /// How much the log can still grow, if the disk is short of space.
    pub(super) disk_room_bytes: Option<u64>,
}

/// What a member has yet to receive in its current attempt to catch up.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberBacklog {
    /// The last index that the member has, or will have once its snapshot has arrived.
    pub(super) position: u64,
    /// The rest of that snapshot, if one is on its way.
    pub(super) unsent_bytes: Option<u64>,
    /// The size of the entries after `position` that the latest snapshot covers.
    pub(super) covered_bytes: u64,
    /// The size of all entries after `position`.
    pub(super) log_bytes: u64,
    /// How long the member has been receiving the snapshot, or else the log.
    pub(super) duration_ms: u64,
}

impl Retention {
    /// Returns the index up to which the log can be purged if no member needs it.
    pub(super) fn purge_index(&self) -> Option<u64> {
        let entries_kept = if self.disk_room_bytes.is_some() { 0 } else { self.entries_kept };
        self.snapshot_index.checked_sub(entries_kept)
    }

    /// Returns whether the leader should stop keeping the entries of `backlog`.
    pub(super) fn should_abandon(&self, backlog: &MemberBacklog) -> bool {
        // The latest snapshot would not get the member any further.
        if backlog.position >= self.snapshot_index {
            return false;
        }
        if self.disk_room_bytes.is_some_and(|room_bytes| backlog.log_bytes > room_bytes) {
            return true;
        }

        // The operator has asked for these entries to be kept, so that no snapshot is needed.
        if backlog.unsent_bytes.is_none() && self.purge_index() <= Some(backlog.position) {
            return false;
        }

        let snapshot_cost = SNAPSHOT_COST_BYTES_MIN.max(SNAPSHOT_COST_FACTOR * self.snapshot_bytes);
        let cost = backlog.unsent_bytes.unwrap_or(0) + backlog.covered_bytes;
        backlog.duration_ms >= GRACE_MS && cost > snapshot_cost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    const RETENTION: Retention = Retention {
        snapshot_index: 50_000,
        snapshot_bytes: 20 * MB,
        entries_kept: 2_000,
        disk_room_bytes: None,
    };

    fn backlog(position: u64, bytes: u64) -> MemberBacklog {
        MemberBacklog {
            position,
            unsent_bytes: None,
            covered_bytes: bytes,
            log_bytes: bytes,
            duration_ms: GRACE_MS,
        }
    }

    #[test]
    fn the_log_is_kept_while_it_is_cheaper_than_a_new_snapshot() {
        assert!(!RETENTION.should_abandon(&backlog(1_000, 40 * MB)));
        assert!(RETENTION.should_abandon(&backlog(1_000, 41 * MB)));

        let in_transfer = MemberBacklog { unsent_bytes: Some(15 * MB), ..backlog(49_999, 30 * MB) };
        assert!(RETENTION.should_abandon(&in_transfer));

        let small_state = Retention { snapshot_bytes: 40_000, ..RETENTION };
        assert!(!small_state.should_abandon(&backlog(1_000, 4 * MB)));
        assert!(small_state.should_abandon(&backlog(1_000, 5 * MB)));
    }

    #[test]
    fn a_member_that_was_briefly_away_catches_up_from_the_log() {
        assert!(!RETENTION.should_abandon(&backlog(48_000, 500 * MB)));
        assert!(RETENTION.should_abandon(&backlog(47_999, 500 * MB)));

        let just_returned = MemberBacklog { duration_ms: GRACE_MS - 1, ..backlog(1_000, 500 * MB) };
        assert!(!RETENTION.should_abandon(&just_returned));
    }

    #[test]
    fn a_disk_that_is_short_of_space_keeps_only_what_it_can_afford() {
        let short = Retention { disk_room_bytes: Some(10 * MB), ..RETENTION };
        assert_eq!((RETENTION.purge_index(), short.purge_index()), (Some(48_000), Some(50_000)));

        assert!(!short.should_abandon(&backlog(49_999, 10 * MB)));
        assert!(
            short.should_abandon(&MemberBacklog { duration_ms: 0, ..backlog(49_999, 11 * MB) })
        );
        assert!(!short.should_abandon(&backlog(50_000, 11 * MB)), "nothing could be purged");
    }
}
