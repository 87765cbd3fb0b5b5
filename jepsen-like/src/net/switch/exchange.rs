//! Decides when each frame leaves the switch, and how many times, based on the network state and
//! its random number generators. The caller supplies the time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use tokio::sync::watch;

use crate::net::Links;
use crate::schedule::{End, Link, Network};

use super::HOST;

/// The maximum number of frames in flight. Excess frames are dropped, as on any switch.
const FRAMES_MAX: usize = 16_384;

/// A frame that would queue for longer than this on a bandwidth-limited link is dropped, like in a
/// router with a full buffer.
const QUEUE_US_MAX: u64 = 1_000_000;

/// The size of an Ethernet header, which does not count towards the MTU.
const HEADER_BYTES: usize = 14;

/// The frames that are in flight through the switch.
#[derive(Debug)]
pub(super) struct Exchange {
    links: Links,
    state: watch::Receiver<Network>,
    in_flight: BinaryHeap<Reverse<Frame>>,
    lanes: BTreeMap<(u8, u8), Lane>,
    /// The number of frames received so far, which is also the latest frame's sequence number.
    received: u64,
}

/// One direction of a link.
#[derive(Clone, Copy, Debug, Default)]
struct Lane {
    /// When the last frame that was not held back is due.
    last_due_us: u64,
    /// The highest sequence number that has been delivered.
    newest: u64,
}

/// A frame in flight. Frames are ordered by due time, then by arrival.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Frame {
    due_us: u64,
    number: u64,
    from: u8,
    to: u8,
    bytes: Vec<u8>,
}

impl Exchange {
    /// Creates an empty exchange.
    pub(super) fn new(links: Links) -> Exchange {
        let state = links.watch();
        Exchange { links, state, in_flight: BinaryHeap::new(), lanes: BTreeMap::new(), received: 0 }
    }

    /// Accepts a frame from the port `from` to the port `to`, and applies the link's faults to it.
    pub(super) fn push(&mut self, now_us: u64, from: u8, to: u8, bytes: &[u8]) {
        self.received += 1;
        let link = self.link(from, to);
        let ends = (End::Node(from), End::Node(to));
        let is_too_large = link.mtu.is_some_and(|mtu| bytes.len() > HEADER_BYTES + mtu as usize);
        if link.is_cut || is_too_large {
            self.links.update_stats(ends, |tally| tally.held += 1);
            return;
        }

        let happens =
            |percent: u8| percent > 0 && self.links.draw(ends, 0..=99) < u64::from(percent);
        let is_lost = happens(link.loss_percent);
        let is_held_back = happens(link.reorder_percent);
        let is_duplicated = happens(link.duplicate_percent);
        if link.loss_percent > 0 || link.reorder_percent > 0 || link.duplicate_percent > 0 {
            self.links.update_stats(ends, |tally| {
                tally.exposed += 1;
                tally.lost += u64::from(is_lost);
                tally.duplicated += u64::from(is_duplicated && !is_lost);
            });
        }
        if is_lost {
            return;
        }

        let mut delay_us = link.delay_ms * 1_000;
        if link.jitter_ms > 0 {
            delay_us += self.links.draw(ends, 0..=link.jitter_ms * 1_000);
        }
        if link.kb_per_second > 0 {
            let load = (bytes.len(), link.kb_per_second);
            let wait_us = self.links.enqueue(ends, now_us, load, QUEUE_US_MAX);
            self.links.update_stats(ends, |tally| {
                tally.exposed += 1;
                tally.queued += u64::from(wait_us.is_some());
                tally.lost += u64::from(wait_us.is_none());
            });

            // The link's queue is full, so the frame is dropped.
            let Some(wait_us) = wait_us else { return };
            delay_us += wait_us;
        }

        // A frame never leaves before an earlier one, unless that one was held back.
        let lane = self.lanes.entry((from, to)).or_default();
        let mut due_us = lane.last_due_us.max(now_us.saturating_add(delay_us));
        if is_held_back {
            due_us += link.reorder_ms * 1_000
        } else {
            lane.last_due_us = due_us
        }

        for _ in 0..1 + u8::from(is_duplicated) {
            if self.in_flight.len() < FRAMES_MAX {
                let number = self.received;
                let bytes = bytes.to_vec();
                self.in_flight.push(Reverse(Frame { due_us, number, from, to, bytes }));
            }
        }
    }

    /// Returns when the next frame is due.
    pub(super) fn next_due_us(&self) -> Option<u64> {
        self.in_flight.peek().map(|Reverse(frame)| frame.due_us)
    }

    /// Removes the next frame that is due by `now_us`, and returns it with its destination port.
    pub(super) fn pop_due(&mut self, now_us: u64) -> Option<(u8, Vec<u8>)> {
        while self.next_due_us().is_some_and(|due_us| due_us <= now_us) {
            let Reverse(Frame { number, from, to, bytes, .. }) = self.in_flight.pop()?;
            let ends = (End::Node(from), End::Node(to));
            if self.link(from, to).is_cut {
                self.links.update_stats(ends, |tally| tally.held += 1);
                continue;
            }

            let lane = self.lanes.entry((from, to)).or_default();
            if number < lane.newest {
                self.links.update_stats(ends, |tally| tally.reordered += 1);
            }
            lane.newest = lane.newest.max(number);
            return Some((to, bytes));
        }
        None
    }

    fn link(&self, from: u8, to: u8) -> Link {
        if from == HOST || to == HOST {
            Link::default()
        } else {
            self.state.borrow().link(End::Node(from), End::Node(to))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Exchange, FRAMES_MAX, HEADER_BYTES, HOST};
    use crate::net::{LinkStats, Links};
    use crate::schedule::{End, Fault, Network};

    fn network_with(faults: &[&str]) -> Network {
        let faults: Vec<Fault> = faults.iter().map(|fault| fault.parse().unwrap()).collect();
        Network::with_faults(&faults, 3)
    }

    /// Sends `count` frames from node 1 to node 2, one per millisecond. Returns the arrival time in
    /// milliseconds and the number of each delivered frame, and the link's counters.
    fn send_frames(seed: u64, faults: &[&str], count: u8) -> (Vec<(u64, u8)>, LinkStats) {
        let links = Links::seeded(seed);
        links.set(network_with(faults));
        let mut exchange = Exchange::new(links.clone());

        let mut arrived = Vec::new();
        for now in 0..2_000_u64 {
            if let Ok(number) = u8::try_from(now)
                && number < count
            {
                exchange.push(now * 1_000, 1, 2, &[number]);
            }
            while let Some((to, frame)) = exchange.pop_due(now * 1_000) {
                assert_eq!(to, 2);
                arrived.push((now, frame[0]));
            }
        }

        assert_eq!(exchange.next_due_us(), None);
        (arrived, links.stats(End::Node(1), End::Node(2)))
    }

    #[test]
    fn a_healthy_link_forwards_frames_immediately() {
        let (arrived, tally) = send_frames(7, &["loss n3 50%"], 200);
        assert_eq!(arrived, (0..200).map(|number| (u64::from(number), number)).collect::<Vec<_>>());
        assert_eq!(tally, LinkStats::default());
    }

    #[test]
    fn a_cut_drops_new_and_in_flight_frames_in_one_direction_only() {
        let (arrived, tally) = send_frames(7, &["one-way n1 -> n2"], 200);
        assert_eq!((arrived.len(), tally.held), (0, 200));
        assert_eq!(send_frames(7, &["one-way n2 -> n1"], 200).0.len(), 200);

        let links = Links::default();
        links.set(network_with(&["delay n1 5ms jitter 0ms"]));
        let mut exchange = Exchange::new(links.clone());
        exchange.push(0, 1, 2, &[1]);
        links.set(network_with(&["partition n1 | rest"]));
        assert_eq!(exchange.pop_due(5_000), None);
        assert_eq!(links.stats(End::Node(1), End::Node(2)).held, 1);
    }

    #[test]
    fn a_wrong_mtu_drops_only_large_packets_on_all_links_of_the_node() {
        let links = Links::default();
        links.set(network_with(&["mtu n1 1200"]));
        let mut exchange = Exchange::new(links.clone());
        let mut passes = |from, to, packet_bytes: usize| {
            exchange.push(0, from, to, &vec![0; HEADER_BYTES + packet_bytes]);
            exchange.pop_due(0).is_some()
        };

        assert!(passes(1, 2, 1_200) && passes(3, 1, 1_200));
        assert!(!passes(1, 2, 1_201) && !passes(3, 1, 1_201));
        assert!(passes(2, 3, 1_500) && passes(1, HOST, 1_500));
        assert_eq!(links.stats(End::Node(1), End::Node(2)).held, 1);
    }

    #[test]
    fn a_delayed_link_keeps_frames_in_order() {
        let (arrived, _) = send_frames(7, &["delay n1 50ms jitter 20ms"], 200);
        let numbers: Vec<u8> = arrived.iter().map(|(_, number)| *number).collect();
        assert_eq!(numbers, (0..200).collect::<Vec<_>>());

        let delay = arrived.iter().map(|(at_ms, number)| at_ms - u64::from(*number));
        assert!(delay.clone().all(|delay| (50..=70).contains(&delay)));
        assert!(delay.clone().max() > delay.min(), "there is no jitter");
    }

    #[test]
    fn a_held_back_frame_is_overtaken_without_delaying_the_others() {
        let (arrived, tally) = send_frames(7, &["reorder n1 20% 8ms"], 200);
        let late = |&&(at, number): &&(u64, u8)| at != u64::from(number);
        let held_back: Vec<_> = arrived.iter().filter(late).collect();
        assert!(held_back.iter().all(|(at, number)| *at == u64::from(*number) + 8));
        assert_eq!((arrived.len(), tally.exposed), (200, 200));

        let newest = |before: &[(u64, u8)]| before.iter().map(|(_, number)| *number).max();
        let overtaken = (0..200).filter(|at| newest(&arrived[..*at]) > Some(arrived[*at].1));
        assert_eq!(tally.reordered, overtaken.count() as u64);
        // The last few frames have no later ones that could overtake them.
        assert!(tally.reordered + 8 >= held_back.len() as u64);
        assert!((20..=60).contains(&tally.reordered), "{tally:?}");
    }

    #[test]
    fn a_bandwidth_limit_queues_frames_and_drops_the_overflow() {
        let links = Links::default();
        links.set(network_with(&["slow n1 10kB/s"]));
        let mut exchange = Exchange::new(links.clone());

        // Each frame takes 100 ms to send.
        for number in 0..15 {
            exchange.push(0, 1, 2, &[number; 1_000]);
        }

        for tenth in 1..=10 {
            assert_eq!(exchange.next_due_us(), Some(tenth * 100_000));
            assert_eq!(exchange.pop_due(tenth * 100_000), Some((2, vec![tenth as u8 - 1; 1_000])));
        }

        let tally = links.stats(End::Node(1), End::Node(2));
        assert_eq!((exchange.next_due_us(), tally.queued, tally.lost), (None, 10, 5));
    }

    #[test]
    fn frames_are_duplicated_and_lost_at_the_configured_rates() {
        let (arrived, tally) = send_frames(7, &["duplicate n1 25%", "loss n2 30%"], 200);
        assert!(
            (30..=90).contains(&tally.lost) && (15..=65).contains(&tally.duplicated),
            "{tally:?}"
        );
        assert_eq!(arrived.len() as u64, 200 - tally.lost + tally.duplicated);
    }

    #[test]
    fn the_seed_determines_the_fate_of_each_frame() {
        let faults = ["duplicate n1 25%", "reorder n1 30% 9ms", "delay n2 3ms jitter 4ms"];
        assert_eq!(send_frames(7, &faults, 200), send_frames(7, &faults, 200));
        assert_ne!(send_frames(7, &faults, 200).0, send_frames(8, &faults, 200).0);
    }

    #[test]
    fn the_host_port_has_no_faults_and_frames_in_flight_are_bounded() {
        let links = Links::default();
        links.set(network_with(&["partition n1 | rest", "delay n2 9ms jitter 0ms"]));
        let mut exchange = Exchange::new(links);
        exchange.push(0, 1, HOST, &[1]);
        assert_eq!(exchange.pop_due(0), Some((HOST, vec![1])));

        for _ in 0..FRAMES_MAX + 9 {
            exchange.push(0, 3, 2, &[1]);
        }
        assert_eq!(std::iter::from_fn(|| exchange.pop_due(9_000)).count(), FRAMES_MAX);
    }
}
