use super::*;

const S1: SessionId = SessionId(1);
const S2: SessionId = SessionId(2);
const S3: SessionId = SessionId(3);

impl ExpiryQueue {
    /// Returns when the next session is due. [`ExpiryQueue::expired`] returns nothing before
    /// that.
    pub(in crate::session) fn next_deadline(&self) -> Option<u64> {
        self.deadlines().next().map(|(due_ms, _)| due_ms)
    }
}

/// Runs a leader that has its quorum during `times`. Returns when the first session expires.
fn lead(queue: &mut ExpiryQueue, times: std::ops::RangeInclusive<u64>) -> Option<u64> {
    times.step_by(100).find(|now_ms| {
        queue.record_quorum(*now_ms, 0);
        !queue.expired(*now_ms, 1).is_empty()
    })
}

/// Returns the first time in `times` at which a session expires.
fn first_expiry(queue: &mut ExpiryQueue, times: std::ops::Range<u64>) -> Option<u64> {
    times.into_iter().find(|now_ms| !queue.expired(*now_ms, 1).is_empty())
}

#[test]
fn never_early_and_late_by_at_most_one_tick() {
    for heard_ms in 0..250 {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.insert(S1, 1_030, heard_ms);
        let expired_ms = first_expiry(&mut queue, 0..3_000).unwrap();
        let due_ms = heard_ms + 1_030;
        assert!(
            (due_ms..due_ms + 100).contains(&expired_ms),
            "last heartbeat at {heard_ms}, expired at {expired_ms}"
        );
    }
}

#[test]
fn time_during_which_clients_could_not_be_heard_is_discounted() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 1_000, 0);

    // Two nodes report overlapping intervals in which they could not hear their clients.
    queue.discount(600, 500);
    queue.discount(800, 700);
    assert_eq!(queue.next_deadline(), Some(1_700));

    queue.insert(S2, 1_000, 850);
    assert_eq!(first_expiry(&mut queue, 0..3_000), Some(1_700));
    assert!(queue.remove(S1));
    assert_eq!(
        first_expiry(&mut queue, 1_700..3_000),
        Some(1_900),
        "the session expires, but not early"
    );
}

#[test]
fn a_session_expires_after_ten_timeouts_under_permanent_overload() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 1_000, 0);
    let ended_ms = (1..20_000).find(|now_ms| {
        queue.discount(*now_ms, *now_ms);
        !queue.expired(*now_ms, 1).is_empty()
    });
    assert_eq!(ended_ms, Some(10_000));
}

#[test]
fn a_heartbeat_after_a_long_pause_grants_only_the_normal_timeout() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 10_000, 60_000);
    queue.discount(60_000, 60_000);
    queue.touch(S1, 10_000, 61_000);
    assert_eq!(queue.next_deadline(), Some(71_000));
    assert_eq!(first_expiry(&mut queue, 61_000..90_000), Some(71_000));

    // A late report about the time before a restart does not affect the restarted deadlines.
    queue.restart_all(200_000, 1);
    queue.discount(200_000, 100_000);
    assert_eq!(queue.next_deadline(), Some(210_000));
}

#[test]
fn a_touch_gives_the_full_timeout_again() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 1_000, 0);
    assert!(queue.touch(S1, 1_000, 999));
    assert_eq!(queue.next_deadline(), Some(2_000));
    assert_eq!(first_expiry(&mut queue, 0..3_000), Some(2_000));
    assert!(!queue.touch(S2, 1_000, 0), "an unknown session stays unknown");
    assert_eq!(queue.count(), 1);
}

#[test]
fn a_deadline_never_becomes_earlier() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 9_000, 0);
    queue.touch(S1, 1_000, 500);
    queue.insert(S1, 1_000, 600);
    queue.restart_all(700, 1);
    assert_eq!(queue.next_deadline(), Some(9_000));

    queue.restart_all(8_950, 1);
    assert_eq!(queue.next_deadline(), Some(10_000), "the new timeout applies from then on");
}

#[test]
fn a_grace_period_applies_until_the_next_heartbeat() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 9_000, 0);
    queue.insert(S2, 500, 0);
    assert!(
        queue.start_grace_period(S1, 1_000, 50)
            && queue.start_grace_period(S2, 1_000, 50)
            && !queue.start_grace_period(S3, 1, 0)
    );

    assert_eq!(queue.expired(600, 9), [S2], "a grace period never extends a timeout");
    assert!(!queue.start_grace_period(S2, 1, 600), "the session is being closed");
    assert_eq!(first_expiry(&mut queue, 600..3_000), Some(1_100));
    assert!(queue.remove(S1) && queue.remove(S2));

    queue.insert(S3, 5_000, 0);
    queue.start_grace_period(S3, 1_000, 2_000);
    queue.touch(S3, 5_000, 2_500);
    assert_eq!(first_expiry(&mut queue, 7_400..9_000), Some(7_500), "heartbeats have resumed");
}

#[test]
fn sessions_expire_in_deadline_order_up_to_the_limit() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S3, 1_000, 0);
    queue.insert(S2, 1_000, 200);
    queue.insert(S1, 1_000, 190);
    assert_eq!(queue.expired(1_199, 9), [S3]);

    queue.insert(SessionId(4), 1_000, 0);
    assert_eq!(queue.expired(1_200, 2), [SessionId(4), S1]);
    assert_eq!(queue.expired(1_200, 2), [S2]);
    assert_eq!(queue.expired(1_200, 2), []);
}

#[test]
fn a_closing_session_is_returned_again_after_the_retry_delay() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 5_000, 0);
    assert_eq!(queue.expired(5_000, 9), [S1]);
    assert_eq!(first_expiry(&mut queue, 5_000..9_000), Some(6_000));
    assert!(queue.remove(S1) && !queue.remove(S1));
    assert_eq!((queue.next_deadline(), queue.count()), (None, 0));
}

#[test]
fn a_heartbeat_gives_a_closing_session_its_normal_timeout() {
    let mut queue = ExpiryQueue::new(100, 60_000);
    queue.insert(S1, 1_000, 0);
    assert_eq!(queue.expired(1_000, 9), [S1]);
    queue.touch(S1, 1_000, 1_050);
    assert_eq!(queue.next_deadline(), Some(2_100), "not the minute until the next attempt");
}

#[test]
fn a_held_session_is_due_after_the_hold_unless_heartbeats_resume() {
    let mut queue = ExpiryQueue::new(100, 60_000);
    queue.insert(S1, 1_000, 0);
    queue.insert(S2, 1_000, 0);
    assert!(!queue.is_postponed(S1) && !queue.make_due(S1, 0) && !queue.postpone(S3, 9_000));

    assert_eq!(queue.expired(1_000, 9), [S1, S2]);
    assert!(queue.postpone(S1, 9_000) && queue.postpone(S2, 9_000));
    assert!(queue.is_postponed(S1) && !queue.is_closing(S1));

    assert!(queue.touch(S1, 1_000, 2_000));
    assert!(
        !queue.is_postponed(S1) && !queue.make_due(S1, 2_000),
        "the session is treated like any other again"
    );

    // A new leader does not treat the restart as a heartbeat.
    queue.restart_all(2_500, 1);
    assert!(queue.is_postponed(S2));
    assert_eq!((queue.expired(3_500, 9), queue.expired(8_999, 9)), (vec![S1], vec![]));
    assert_eq!(queue.expired(9_000, 9), [S2]);

    assert!(queue.postpone(S2, 20_000) && queue.make_due(S2, 9_050));
    assert_eq!((queue.expired(9_099, 9), queue.expired(9_100, 9)), (vec![], vec![S2]));
}

#[test]
fn polling_terminates_even_without_a_retry_delay() {
    let mut queue = ExpiryQueue::new(100, 0);
    queue.insert(S1, 1_000, 0);
    assert_eq!(queue.expired(1_000, 9), [S1]);
    assert_eq!(queue.expired(1_000, 9), []);
}

#[test]
fn after_a_restart_every_session_has_its_full_timeout() {
    let mut queue = ExpiryQueue::new(100, 60_000);
    queue.insert(S1, 1_000, 0);
    queue.insert(S2, 4_000, 0);
    assert_eq!(queue.expired(1_000, 9), [S1]);

    queue.restart_all(3_950, 1);
    assert_eq!(queue.next_deadline(), Some(5_000));
    assert_eq!((queue.expired(4_999, 9), queue.expired(5_000, 9)), (vec![], vec![S1]));
    assert_eq!((queue.expired(7_999, 9), queue.expired(8_000, 9)), (vec![], vec![S2]));
}

#[test]
fn an_unresponsive_session_expires_despite_repeated_restarts() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.restart_all(0, 1);
    queue.insert(S1, 8_000, 0);

    // The leader has its quorum for 3 s, and then lacks it for a minute. That is 4 s of uptime.
    for (period, remaining_ms) in (0..).zip([8_000, 8_000, 4_000, 0]) {
        assert_eq!(lead(&mut queue, period * 63_000..=period * 63_000 + 3_000), None);
        queue.restart_all((period + 1) * 63_000, 1);
        assert_eq!(queue.remaining_times(9), [(S1, remaining_ms)]);
    }

    // After a heartbeat, the session gets its full timeout again, however long the outage.
    queue.touch(S1, 8_000, 253_000);
    queue.restart_all(900_000, 1);
    assert_eq!(first_expiry(&mut queue, 900_000..999_000), Some(908_000));
}

#[test]
fn a_session_that_was_kept_alive_can_be_extended_once_per_heartbeat() {
    let heartbeat = HeartbeatSource { term: 1, ..HeartbeatSource::default() };
    let mut queue = ExpiryQueue::new(100, 60_000);
    queue.insert(S1, 1_000, 0);
    queue.insert(S2, 1_000, 0);
    queue.touch_from(heartbeat, S1, 1_000, 0);

    assert_eq!(queue.expired(1_000, 9), [S1, S2]);
    assert!(queue.extend_once(S1, 500, 1_000) && !queue.extend_once(S2, 500, 1_000));
    assert!(!queue.is_closing(S1), "a heartbeat can still save the session");
    assert_eq!(first_expiry(&mut queue, 1_000..3_000), Some(1_500));
    assert!(!queue.extend_once(S1, 500, 1_500));

    queue.touch_from(heartbeat, S1, 1_000, 2_000);
    assert_eq!(queue.expired(3_000, 9), [S1]);
    assert!(queue.extend_once(S1, 500, 3_000));
}

#[test]
fn a_stall_only_counts_from_the_last_heartbeat() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 40_000, 0);
    queue.insert(S2, 3_000, 29_000);
    queue.discount(30_000, 30_000);

    assert_eq!(queue.deadlines().collect::<Vec<_>>(), [(33_000, S2), (70_000, S1)]);
}

#[test]
fn a_steady_wait_delays_expiry_only_once() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 3_000, 10_000);

    let ended_ms = (10_000..90_000).step_by(100).find(|now_ms| {
        queue.discount(*now_ms, 600);
        !queue.expired(*now_ms, 1).is_empty()
    });
    assert_eq!(ended_ms, Some(13_600));
}

#[test]
fn delayed_sessions_expire_at_their_own_deadlines() {
    let mut queue = ExpiryQueue::new(100, 60_000);
    queue.insert(S1, 5_000, 0);
    queue.insert(S2, 6_000, 0);
    queue.discount(5_000, 5_000);
    assert_eq!(queue.expired(7_000, 9), []);

    // A session that is newer than the wait overtakes the delayed ones.
    queue.insert(S3, 1_000, 7_000);
    assert_eq!(queue.expired(8_000, 9), [S3]);

    // So does one whose deadline is brought forward.
    queue.start_grace_period(S2, 0, 3_500);
    assert_eq!(queue.expired(8_500, 9), [S2]);

    assert_eq!(queue.expired(9_900, 9), []);
    assert_eq!(queue.expired(10_000, 9), [S1]);
}

#[test]
fn a_long_wait_in_the_past_does_not_delay_later_sessions() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.discount(60_000, 60_000);
    queue.insert(S1, 30_000, 100_000);

    // These are more waits than the queue remembers separately.
    for step in 0..100 {
        queue.discount(110_000 + 100 * step, 2_000 - 10 * step);
    }
    assert_eq!(queue.next_deadline(), Some(132_000));
    assert_eq!(queue.longest_wait_ms(100_000), 2_000);
}

#[test]
fn a_pause_of_the_leader_does_not_cancel_an_earlier_wait() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.restart_all(0, 1);
    queue.insert(S1, 10_000, 0);
    for now_ms in (100..=19_000).step_by(100) {
        queue.record_quorum(now_ms, 0);
        queue.discount(now_ms, now_ms);
    }
    assert_eq!(queue.next_deadline(), Some(29_000));

    // The session is so close to its limit that the restart grants it only half a second.
    queue.restart_all(19_500, 1);
    assert_eq!(queue.next_deadline(), Some(29_000));
}

#[test]
fn a_wait_during_a_pause_counts_only_once() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 10_000, 0);
    queue.discount_pause(0, 3_000, 2_000);
    queue.discount(3_000, 2_000);
    assert_eq!(queue.next_deadline(), Some(12_000));

    queue.discount(5_000, 1_000);
    assert_eq!(queue.next_deadline(), Some(13_000));
}

#[test]
fn a_pause_only_excuses_the_clients_of_that_node_and_only_once() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    for (node, session) in [(1, S1), (2, S2)] {
        let source = HeartbeatSource { node, ..HeartbeatSource::default() };
        queue.insert_from(source, session, 3_000, 29_000);
    }

    queue.discount_pause(2, 31_000, 30_000);
    assert_eq!(queue.deadlines().collect::<Vec<_>>(), [(32_000, S1), (34_000, S2)]);

    // The leader was paused at the same time.
    queue.resume(31_000, 30_000);
    assert_eq!(queue.deadlines().collect::<Vec<_>>(), [(34_000, S1), (34_000, S2)]);
}

#[test]
fn a_new_leader_inherits_only_the_deadlines_of_sessions_that_were_not_renewed() {
    let source = |term, zxid| HeartbeatSource { node: 1, term, zxid: Zxid(zxid) };
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert_from(source(0, 10), S1, 8_000, 0);
    queue.insert_from(source(0, 11), S2, 8_000, 0);
    queue.insert_from(source(2, 10), S3, 8_000, 0);

    queue.restart_all(5_000, 2);
    for session in [S1, S2, S3] {
        queue.inherit(session, 1_950, Zxid(10));
    }
    assert_eq!(queue.deadlines().collect::<Vec<_>>(), [(7_000, S1), (13_000, S2), (13_000, S3)]);
}

#[test]
fn only_late_sessions_and_those_unheard_since_the_restart_are_overdue() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 60_000, 0);
    queue.restart_all(0, 1);
    queue.insert(S2, 8_000, 0);
    lead(&mut queue, 0..=1_000);
    queue.insert(S3, 8_000, 1_000);

    lead(&mut queue, 1_000..=5_500);
    assert_eq!(queue.overdue(9), [(S1, 77_000), (S2, 10_500)]);
    assert_eq!(queue.overdue(1), [(S2, 10_500)]);
}

#[test]
fn a_leader_whose_ticks_are_all_late_expires_a_session_at_its_limit() {
    for (is_overloaded, expected_ms) in [(false, 8_100), (true, 40_500)] {
        let mut queue = ExpiryQueue::new(100, 1_000);
        queue.restart_all(0, 1);
        queue.insert(S1, 4_000, 0);

        let ended_ms = (900..900_000).step_by(900).find(|now_ms| {
            if is_overloaded {
                queue.discount(*now_ms, *now_ms);
            }
            queue.record_quorum(*now_ms, 0);
            queue.resume(*now_ms, 900);
            !queue.expired(*now_ms, 1).is_empty()
        });
        assert!(ended_ms.unwrap().abs_diff(expected_ms) <= 1_800, "{ended_ms:?}");
    }
}

#[test]
fn no_stall_moves_a_deadline_beyond_an_inherited_limit() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 8_000, 0);
    queue.restart_all(0, 2);
    queue.inherit_limit(S1, 3_000, Zxid(0), 0);

    assert_eq!(lead(&mut queue, 0..=2_000), None);
    queue.discount_pause(1, 2_000, 1_000);
    queue.resume(2_000, 1_000);
    queue.restart_all(2_000, 2);
    assert_eq!(lead(&mut queue, 2_000..=9_000), Some(3_000));
    assert!(!queue.extend_once(S1, 500, 3_000));
}

#[test]
fn a_leader_that_pauses_once_per_timeout_still_expires_sessions() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.restart_all(0, 1);
    queue.insert(S1, 4_000, 0);

    // The leader runs for 3 s between pauses of 1 s.
    let mut ended_ms = None;
    for pause in 0..4 {
        let since_ms = pause * 4_000;
        ended_ms = ended_ms.or(first_expiry(&mut queue, since_ms..since_ms + 3_000));
        queue.resume(since_ms + 4_000, 1_000);
    }
    assert_eq!(ended_ms, Some(6_000), "4 s without pauses, and 2 s for late reports");

    assert!(queue.remove(S1));
    queue.insert(S2, 4_000, 16_000);
    assert_eq!(first_expiry(&mut queue, 16_000..30_000), Some(20_000));
}

#[test]
fn a_closing_session_stays_closing_until_the_next_term() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 1_000, 0);
    queue.insert(S2, 9_000, 0);
    queue.restart_all(0, 1);
    assert_eq!(queue.expired(1_000, 9), [S1]);

    queue.restart_all(1_500, 1);
    assert!(queue.is_closing(S1) && !queue.is_closing(S2));
    assert_eq!((queue.expired(2_499, 9), queue.expired(2_500, 9)), (vec![], vec![S1]));

    queue.restart_all(2_600, 2);
    assert!(!queue.is_closing(S1), "proposals from another term do not count");
}

#[test]
fn releasing_a_hold_respects_the_full_timeout_since_the_restart() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 1_000, 0);
    queue.postpone(S1, 60_000);
    queue.restart_all(5_000, 1);
    assert!(queue.make_due(S1, 5_100));
    assert_eq!(first_expiry(&mut queue, 5_100..9_000), Some(6_000));

    // If the same leader holds and releases the session again, it is due immediately.
    queue.postpone(S1, 60_000);
    assert!(queue.make_due(S1, 7_000));
    assert_eq!(queue.expired(7_000, 9), [S1]);
}

#[test]
fn ending_a_hold_restores_the_normal_timeout() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    queue.insert(S1, 1_000, 0);
    assert!(!queue.end_hold(S1, 500), "the session is not held");

    queue.postpone(S1, 60_000);
    assert!(queue.end_hold(S1, 2_000) && !queue.is_postponed(S1) && !queue.end_hold(S2, 0));
    assert_eq!(queue.next_deadline(), Some(3_000));

    // The hold runs out and the expiry is proposed. The deletion of the suspect record may be
    // applied after that.
    queue.postpone(S1, 5_000);
    assert_eq!(queue.expired(5_000, 9), [S1]);
    assert!(queue.end_hold(S1, 5_100) && queue.is_closing(S1) && !queue.is_postponed(S1));
}

#[test]
fn disconnects_within_seconds_of_each_other_are_not_isolated() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    let sessions = [S1, S2, S3];
    for session in sessions {
        queue.insert(session, 60_000, 0);
    }

    // All sessions provide the same service.
    let lose = |queue: &mut ExpiryQueue, session, registered, (now_ms, zxid)| {
        let recent = queue.recently_disconnected(now_ms);
        let neighbours = recent.into_iter().map(|other| (other, Zxid(registered)));
        queue.disconnect(session, neighbours, now_ms, Zxid(zxid));
        sessions.map(|session| queue.is_disconnected(session))
    };
    assert_eq!(lose(&mut queue, S1, 10, (1_000, 50)), [true, false, false]);
    assert_eq!(lose(&mut queue, S2, 10, (1_001 + DISCONNECT_WINDOW_MS, 51)), [true, true, false]);

    // S3 registered only after S2 had disconnected.
    assert_eq!(lose(&mut queue, S3, 60, (1_002 + DISCONNECT_WINDOW_MS, 61)), [true, true, true]);

    queue.touch(S1, 60_000, 12_000);
    assert_eq!(lose(&mut queue, S1, 10, (12_000, 62)), [false, false, false]);
}

#[test]
fn no_disconnect_is_isolated_during_a_mass_disconnect() {
    let mut queue = ExpiryQueue::new(100, 1_000);
    for id in 1..=DISCONNECTS_SEEN_MAX as u64 + 1 {
        queue.insert(SessionId(id), 60_000, 0);
        assert!(queue.recently_disconnected(5).len() < DISCONNECTS_SEEN_MAX);
        queue.disconnect(SessionId(id), [], 5, Zxid(1));
        assert_eq!(queue.is_disconnected(SessionId(id)), id <= DISCONNECTS_SEEN_MAX as u64);
    }

    queue.recently_disconnected(6 + DISCONNECT_WINDOW_MS);
    queue.disconnect(S1, [], 6 + DISCONNECT_WINDOW_MS, Zxid(1));
    assert!(queue.is_disconnected(S1));
}

#[test]
fn times_at_the_end_of_the_range_do_not_overflow() {
    let mut queue = ExpiryQueue::new(100, u64::MAX);
    queue.insert(S1, u32::MAX, u64::MAX - 1);
    assert_eq!(queue.next_deadline(), Some(u64::MAX));
    assert_eq!(queue.expired(u64::MAX - 1, 9), []);
}
