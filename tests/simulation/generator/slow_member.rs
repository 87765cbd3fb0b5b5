//! Worlds in which one follower has a narrow link, and the state takes many seconds to send, while
//! large writes go on.
//!
//! Two rules are checked. A member whose link carries more than the writes becomes ready within a
//! small multiple of one transfer. And whether it does or not, the others keep their write rate and
//! their disk space. The transfer has to find the right route for that: either the link from the
//! leader flaps, or it has a short outage, and the relays are much slower.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use roost::node::Node;
use roost::types::{Acl, AclId, CreateMode, NodeId, Op, Perms};

use super::checkers::Checkers;
use super::moments::Moment;
use super::plan::one_of;
use crate::faults::{Fault, Faults, Kind, NARROW_BYTES_PER_S_STEP};
use crate::ops::{create_op, request, set_data_op, submit_ok};
use crate::timeline::seconds;
use crate::world::World;

/// The log that triggers a snapshot in these worlds.
pub(super) const SNAPSHOT_LOG_BYTES: u64 = 256 << 10;
/// How long the follower is down, and how long its link stays narrow afterwards.
const AWAY_MS: u64 = 10_000;
const NARROW_MS: u64 = 66_000;
pub(super) const LENGTH_MS: u64 = AWAY_MS + NARROW_MS;

const VALUE_BYTES: usize = 20_000;
/// The value that is overwritten all the time.
const BUSY_PATH: &str = "/bulk";

/// How many transfers of the state a member may take to become ready. The writes use up to half of
/// its link, and its first snapshot may be outdated.
const TRANSFERS_MAX: u64 = 4;
/// What it may take in addition, to start and to be confirmed.
const MARGIN_US: u64 = 5_000_000;
/// The most log that a healthy node may have. A run writes up to three times as much.
const LOG_BYTES_MAX: u64 = 12 << 20;
/// How far the large writes may fall behind their schedule.
const WRITE_DELAY_US_MAX: u64 = 2_000_000;
const CHECK_INTERVAL_US: u64 = 1_000_000;
/// How long a flapping link is down, and how long it works in between.
const OUTAGE_US: u64 = 3_000_000;
/// What a flapping link may cost in addition. The first transfer can start right after an outage,
/// and takes five seconds to fail in the next one.
const FLAPPING_US: u64 = 2 * 2 * OUTAGE_US;
/// How long only the leader reaches a member that returns over a sufficient link. A transfer that
/// started on a relay would stay there.
const LEADER_LEAD_US: u64 = 3_000_000;
/// When such a link has its only outage after that. It delays the transfer, but does not break it.
const SINGLE_OUTAGE_AT_US: u64 = 8_000_000;
/// How many times slower the detours around a sufficient link are.
const DETOUR_SLOWDOWN: u64 = 5;

/// The quality of the follower's link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    /// It carries more than the writes, but only from the leader. A detour carries less.
    Sufficient,
    /// It carries as much, from every node. Until the member has the state, the one from the
    /// leader has outages, which stall transfers. In a one-way outage, the member's pings still
    /// reach the leader.
    Flapping { is_one_way: bool },
    /// It carries less than the writes.
    Insufficient,
}

/// What a seed decides about such a world.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowMemberPlan {
    link: Link,
    state_bytes: u64,
    link_bytes_per_s: u64,
    write_bytes_per_s: u64,
}

impl SlowMemberPlan {
    pub(super) fn choose(random: &mut StdRng, link: Link) -> SlowMemberPlan {
        let (strength, transfer_s, load_percent) = match link {
            Link::Sufficient => (
                random.random_range(10..=15),
                random.random_range(8..=15),
                one_of(random, &[30, 50]),
            ),
            // The failed attempts need time too.
            Link::Flapping { .. } => {
                (random.random_range(10..=15), random.random_range(8..=10), 30)
            }
            Link::Insufficient => (random.random_range(20..=25), one_of(random, &[1, 5]), 200),
        };
        let link_bytes_per_s = strength * NARROW_BYTES_PER_S_STEP;

        SlowMemberPlan {
            link,
            state_bytes: link_bytes_per_s * transfer_s,
            link_bytes_per_s,
            write_bytes_per_s: link_bytes_per_s * load_percent / 100,
        }
    }

    fn can_keep_up(&self) -> bool {
        self.write_bytes_per_s < self.link_bytes_per_s
    }

    fn transfer_us(&self) -> u64 {
        self.state_bytes * 1_000_000 / self.link_bytes_per_s
    }

    fn write_interval_us(&self) -> u64 {
        VALUE_BYTES as u64 * 1_000_000 / self.write_bytes_per_s
    }
}

/// Plays the faults and the large writes of such a world, and checks its rules.
pub(super) struct SlowMember {
    plan: SlowMemberPlan,
    leader: NodeId,
    member: NodeId,
    started_us: u64,
    next_check_us: u64,
    has_been_ready: bool,
    /// The number of large writes that have been acknowledged.
    writes: Arc<AtomicU64>,
}

impl SlowMember {
    /// Stores the state, narrows the link of a follower, and starts the writes.
    pub(super) fn start(
        plan: SlowMemberPlan,
        world: &mut World,
        faults: &mut Faults,
        checkers: &mut Checkers,
    ) -> SlowMember {
        let leader = world.leader().expect("there has been no fault yet");
        let member = leader % world.ids().len() as NodeId + 1;

        let fault = |kind, strength| Fault { kind, node: member, peer: member, strength };
        let narrow_link = fault(Kind::NarrowLink, plan.link_bytes_per_s / NARROW_BYTES_PER_S_STEP);
        faults.begin(world, &mut checkers.conditions, narrow_link, LENGTH_MS * 1_000);
        if plan.link == Link::Sufficient {
            for relay in world.ids().into_iter().filter(|id| *id != leader) {
                world.links.set_bandwidth(relay, member, plan.link_bytes_per_s / DETOUR_SLOWDOWN);
            }
        }

        // A member that cannot keep up falls behind by itself, while it is reading the log.
        if plan.can_keep_up() {
            faults.begin(world, &mut checkers.conditions, fault(Kind::Crash, 4), AWAY_MS * 1_000);
        }

        let writes = Arc::new(AtomicU64::new(0));
        world.spawn_on(leader, |node| keep_writing(node, plan, writes.clone()));

        let started_us = world.now_us;
        SlowMember {
            plan,
            leader,
            member,
            started_us,
            next_check_us: started_us,
            has_been_ready: false,
            writes,
        }
    }

    /// Call this after each step of the world.
    pub(super) fn step(&mut self, world: &World, checkers: &mut Checkers) {
        let elapsed_us = world.now_us - self.started_us;
        if world.now_us < self.next_check_us || elapsed_us > LENGTH_MS * 1_000 {
            return;
        }
        self.next_check_us += CHECK_INTERVAL_US;

        self.update_link(world, elapsed_us);
        self.check_member(world, elapsed_us, checkers);
        self.check_others(world, elapsed_us, checkers);
    }

    /// Cuts or repairs the link between the leader and the member. It ends up repaired.
    fn update_link(&self, world: &World, elapsed_us: u64) {
        let is_last_check = elapsed_us + CHECK_INTERVAL_US > LENGTH_MS * 1_000;
        let has_state =
            world.node(self.member).is_some_and(|node| node.local().get(BUSY_PATH).is_some());
        let returned_us = elapsed_us.saturating_sub(AWAY_MS * 1_000);
        let is_cut = match self.plan.link {
            Link::Sufficient => {
                (SINGLE_OUTAGE_AT_US..SINGLE_OUTAGE_AT_US + OUTAGE_US).contains(&returned_us)
            }
            Link::Flapping { .. } => {
                elapsed_us / OUTAGE_US % 2 == 1 && !is_last_check && !has_state
            }
            Link::Insufficient => false,
        };

        let is_one_way = self.plan.link == Link::Flapping { is_one_way: true };
        world.links.set_cut(self.leader, self.member, is_cut);
        world.links.set_cut(self.member, self.leader, is_cut && !is_one_way);

        match self.plan.link {
            Link::Sufficient => {
                for relay in world.ids().into_iter().filter(|id| *id != self.leader) {
                    world.links.set_cut(relay, self.member, returned_us < LEADER_LEAD_US);
                }
            }
            Link::Flapping { .. } if is_cut => {
                world.links.break_transfers(self.leader, self.member, true);
            }
            Link::Flapping { .. } | Link::Insufficient => {}
        }
    }

    fn check_member(&mut self, world: &World, elapsed_us: u64, checkers: &mut Checkers) {
        let Some(returned_us) = elapsed_us.checked_sub(AWAY_MS * 1_000) else { return };
        if !self.plan.can_keep_up() {
            checkers.record(Moment::MemberFallsBehind);
            return;
        }
        if self.has_been_ready {
            return;
        }

        let transfer_us = self.plan.transfer_us();
        let is_flapping = matches!(self.plan.link, Link::Flapping { .. });
        let outages_us = if is_flapping { FLAPPING_US } else { OUTAGE_US };
        let limit_us = outages_us + TRANSFERS_MAX * transfer_us + MARGIN_US;
        if world.is_ready(self.member) {
            self.has_been_ready = true;
            checkers.record(Moment::MemberCatchesUp);
        } else if returned_us > limit_us {
            checkers.history.violation(format!(
                "node {} has not caught up after {}, although a transfer takes {}",
                self.member,
                seconds(returned_us),
                seconds(transfer_us)
            ));
        }
    }

    fn check_others(&self, world: &World, elapsed_us: u64, checkers: &mut Checkers) {
        let written_us = self.writes.load(Relaxed) * self.plan.write_interval_us();
        let delay_us = elapsed_us.saturating_sub(written_us);
        if delay_us > WRITE_DELAY_US_MAX {
            let delay = seconds(delay_us);
            checkers.history.violation(format!("a slow member has delayed the writes by {delay}"));
        }

        for id in world.ids().into_iter().filter(|id| *id != self.member) {
            let log_bytes = world.log_bytes(id);
            if log_bytes > LOG_BYTES_MAX {
                let problem = format!("node {id} keeps {log_bytes} bytes of log for a slow member");
                checkers.history.violation(problem);
            }
        }
    }
}

/// Creates a znode whose access control list is as large as a value.
///
/// A node takes fewer snapshots the more data it has, but does not count these lists. It therefore
/// takes several during one transfer, which otherwise needs thousands of changes per second.
fn create_large_znode(number: u64) -> Op {
    let reader = |index| Acl {
        perms: Perms::READ,
        id: AclId::new("digest", &format!("{number}-{index}:{}", "x".repeat(990))),
    };

    let mut create = create_op(&format!("{BUSY_PATH}/{number}"), b"", CreateMode::Persistent);
    if let Op::Create { acl, .. } = &mut create {
        acl.push(Acl::everyone(Perms::ALL));
        acl.extend((0..VALUE_BYTES / 1_000).map(reader));
    }
    create
}

/// Creates the state, and then overwrites one value at the planned rate.
async fn keep_writing(node: Node, plan: SlowMemberPlan, writes: Arc<AtomicU64>) {
    let interval_us = plan.write_interval_us();
    let mut schedule = tokio::time::interval(Duration::from_micros(interval_us));

    let mut creates = vec![create_op(BUSY_PATH, b"", CreateMode::Persistent)];
    creates.extend((0..plan.state_bytes / VALUE_BYTES as u64).map(create_large_znode));
    for ops in creates.chunks(50) {
        submit_ok(node.clone(), Op::Multi(ops.to_vec())).await;
    }

    for _ in 0..LENGTH_MS * 1_000 / interval_us {
        schedule.tick().await;
        let write = request(set_data_op(BUSY_PATH, &[b'x'; VALUE_BYTES], None));

        // The writes do not wait for each other, because a round trip can take several intervals.
        let (node, writes) = (node.clone(), writes.clone());
        tokio::spawn(async move {
            if node.submit(write).await.is_ok() {
                writes.fetch_add(1, Relaxed);
            }
        });
    }
}
