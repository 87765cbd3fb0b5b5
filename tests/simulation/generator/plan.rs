//! Everything that a seed decides before its run starts.
//!
//! Each run gets only some kinds of faults and clients. If all of them were always present, they
//! would get in each other's way, and all runs would look alike.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use roost::raft;
use roost::types::{ClusterMode, FEATURE_LEVEL_MAX, Feature, FeatureLevel, NodeId};
use roost::watch::Bounds;

use super::clients::{Manners, Role, Style};
use super::instances::{Instance, Layout, SERVICES_WEIGHTED};
use super::script::{self, Scene};
use super::slow_member::{self, Link, SlowMemberPlan};
use super::users::User;
use crate::faults::{Kind, Schedule, Target};
use crate::world::Setup;

const SMALL_MAILBOX: usize = 4;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) setup: Setup,
    /// The feature level at the start, and whether it is raised halfway through the faults.
    pub(super) level: FeatureLevel,
    pub(super) upgrades: bool,
    /// How many results of idempotency keys the tree keeps.
    pub(super) stored_results: usize,
    /// Sessions that only make the cluster count as large.
    pub(super) idle_sessions: usize,
    pub(super) step_ms: u64,
    /// How long the clients run before, during and after the faults.
    pub(super) before_ms: u64,
    pub(super) faults_ms: u64,
    pub(super) after_ms: u64,
    pub(super) schedule: Schedule,
    /// If there are any, they take the place of the schedule.
    pub(super) scenes: Vec<Scene>,
    /// This also takes the place of the schedule.
    pub(super) slow_member: Option<SlowMemberPlan>,
    pub(super) clients: Vec<(Role, Manners)>,
    /// The delay of every message to and from the last node, apart from faults.
    pub(super) distance_ms: u64,
    /// What the publishers register.
    pub(super) instances: Vec<Instance>,
    /// How most consumers follow services. Only those of the same style share cached events.
    pub(super) usual_style: Style,
    /// Whether the only consumers are ZooKeeper caches of one service, which reconnect often.
    pub(super) is_about_curator: bool,
    /// Whether clients must authenticate. If so, the operator changes their grants.
    pub(super) has_logins: bool,
    /// Whether access control lists hide some znodes from some consumers.
    pub(super) has_acls: bool,
    /// An instance whose list only some users may read, and which comes and goes with that list.
    pub(super) private_instance: Option<Instance>,
    /// The share of consumers in each wave of notifications, in thousandths, and the interval
    /// between the waves, in ms.
    pub(super) waves: Option<(u64, u64)>,
}

pub(super) fn one_of<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices.choose(random).expect("there are choices").clone()
}

fn some_of<T: Copy>(random: &mut StdRng, choices: &[T], counts: &[usize]) -> Vec<T> {
    let count = one_of(random, counts);
    choices.choose_multiple(random, count).copied().collect()
}

impl Plan {
    pub(super) fn from_seed(seed: u64) -> Plan {
        let random = &mut StdRng::seed_from_u64(seed ^ 0x706c_616e);

        // Longer faults get longer steps and less load, so that all runs cost about the same.
        let scales = [
            (1..=300, 6_000, 2),
            (200..=2_500, 20_000, 5),
            (800..=1_500, 30_000, 5),
            (2_000..=15_000, 40_000, 10),
            (15_000..=45_000, 60_000, 10),
            (45_000..=150_000, 120_000, 20),
        ];
        let (length_ms, faults_ms, step_ms) = one_of(random, &scales);

        // Any range of seeds has the same share of the worlds that chance would rarely produce.
        let is_scripted = seed.is_multiple_of(3);
        let (faults_ms, step_ms) =
            if is_scripted { (script::length_ms(), 10) } else { (faults_ms, step_ms) };

        let oldest =
            if random.random_ratio(1, 4) { Feature::Modes.level() } else { FEATURE_LEVEL_MAX };
        let level = random.random_range(oldest..=FEATURE_LEVEL_MAX);
        let has_guards = level >= Feature::Guards.level();
        let clients = choose_clients(random, step_ms, has_guards);
        let idle_sessions = one_of(random, &[0, 0, 0, 1_000]);
        let is_large = idle_sessions > 0 || clients.iter().any(|(role, _)| *role == Role::Uploader);

        let mut plan = Plan {
            setup: choose_setup(random, step_ms, is_large),
            level,
            upgrades: random.random(),
            stored_results: if has_guards { one_of(random, &[2, 16, 65_536]) } else { 65_536 },
            idle_sessions,
            step_ms,
            before_ms: one_of(random, &[500, 2_000, 12_000]),
            faults_ms,
            after_ms: one_of(random, &[2_000, 14_000]),
            schedule: choose_schedule(random, length_ms),
            clients,
            scenes: Vec::new(),
            slow_member: None,
            distance_ms: 0,
            instances: Vec::new(),
            is_about_curator: false,
            has_logins: false,
            has_acls: false,
            private_instance: None,
            waves: None,
            usual_style: Style::Deltas,
        };

        // A cluster that is merely slow must serve every request, so it gets more than its share.
        if random.random_ratio(1, 8) {
            plan.schedule.kinds =
                vec![Kind::SlowDisk, Kind::SlowDisk, Kind::Latency, Kind::Backlog];
        }
        plan.setup.tick_ms = one_of(random, &[50, 200]);
        let has_busy_gateway = seed % 12 == 5;
        if is_scripted {
            plan.add_script(random);
        } else if seed % 12 == 1 {
            return plan.with_long_queue(random);
        } else if seed % 12 == 8 {
            let link = match seed % 48 {
                8 => Link::Sufficient,
                32 => Link::Flapping { is_one_way: seed % 96 == 80 },
                _ => Link::Insufficient,
            };
            return plan.with_slow_member(random, link);
        } else if has_busy_gateway {
            plan.add_busy_gateway(random);
        }

        // A write can overtake a message only if that takes several steps. A gateway has fewer
        // sessions then.
        let may_be_distant = plan.setup.nodes >= 3 && step_ms <= 10 && !has_busy_gateway;
        if may_be_distant && random.random_ratio(2, 3) {
            plan.distance_ms = 5 * step_ms;
        }
        if seed % 12 == 4 {
            plan.add_staggered_streams(random);
        } else if random.random_ratio(3, 4) {
            plan.add_registry(random);
        } else if level == FEATURE_LEVEL_MAX {
            plan.add_curator_service(random);
        }
        plan
    }

    /// Returns how long the clients keep making changes, unless a fault is slow to end.
    pub(super) fn length_ms(&self) -> u64 {
        self.before_ms + self.faults_ms + self.after_ms
    }

    pub(super) fn distant_node(&self) -> Option<NodeId> {
        (self.distance_ms > 0).then_some(self.setup.nodes)
    }

    fn add_script(&mut self, random: &mut StdRng) {
        // The script is long, so its world is small.
        self.setup.nodes = 3;
        self.clients.retain(|(role, _)| !matches!(role, Role::Uploader | Role::Gateway));
        self.idle_sessions = 0;

        if self.level >= Feature::Guards.level() && random.random() {
            self.stored_results = 2;
            self.clients.push((Role::Retrier, choose_manners(random, self.step_ms)));
        }

        self.before_ms = 2_000;
        self.after_ms = 2_000;
        self.scenes = script::choose_scenes(random, self.before_ms, self.setup.nodes);
        for role in [
            Role::ScriptedWriter,
            Role::ScriptedHolder,
            Role::ScriptedZooKeeper,
            Role::ScriptedConsumer,
            Role::ScriptedOperator,
        ] {
            self.clients.push((role, choose_manners(random, self.step_ms)));
        }
    }

    /// Makes the leader's queue several seconds long, in a cluster that has to serve everyone.
    fn with_long_queue(mut self, random: &mut StdRng) -> Plan {
        (self.step_ms, self.before_ms, self.faults_ms, self.after_ms) = (10, 500, 30_000, 2_000);
        self.setup = Setup { nodes: 3, ..choose_setup(random, self.step_ms, true) };
        self.idle_sessions = 0;
        self.schedule = Schedule {
            kinds: vec![Kind::SlowDisk],
            targets: vec![Target::AllNodes],
            length_ms: 10_000..=15_000,
            gap_ms: 100..=200,
            overlaps: false,
            strength: 70..=100,
        };

        let roles = [Role::Writer; 2].into_iter().chain([Role::Uploader; 15]);
        self.clients = roles.map(|role| (role, choose_manners(random, self.step_ms))).collect();
        self
    }

    /// Makes one follower return over a narrow link, while the others have to serve everyone.
    fn with_slow_member(mut self, random: &mut StdRng, link: Link) -> Plan {
        (self.step_ms, self.before_ms, self.after_ms) = (10, 500, 2_000);
        self.faults_ms = slow_member::LENGTH_MS;
        self.setup = choose_setup(random, self.step_ms, false);
        self.setup.nodes = one_of(random, &[3, 3, 5]);
        self.setup.snapshot_log_bytes = slow_member::SNAPSHOT_LOG_BYTES;
        self.setup.raft.log_entries_kept = one_of(random, &[0, 20]);
        self.idle_sessions = 0;

        self.clients.retain(|(role, _)| !matches!(role, Role::Uploader | Role::Gateway));
        self.slow_member = Some(SlowMemberPlan::choose(random, link));
        self
    }

    /// Gives a gateway time to lose its sessions in a large cluster, before any fault excuses that.
    fn add_busy_gateway(&mut self, random: &mut StdRng) {
        self.setup.nodes = self.setup.nodes.min(3);
        self.setup.snapshot_log_bytes = 1 << 20;
        self.idle_sessions = 1_000;
        self.before_ms = 15_000;
        self.faults_ms /= 4;

        // A node only delays the heartbeats of a connection that has been idle for a while, and
        // then until its next tick.
        self.setup.tick_ms = 200;
        self.clients.retain(|(role, _)| *role != Role::Gateway);
        let manners = choose_manners(random, self.step_ms);
        self.clients.push((Role::Gateway, Manners { pool_size: 16, ..manners }));
    }

    /// Adds services, their consumers, and an operator.
    fn add_registry(&mut self, random: &mut StdRng) {
        self.has_logins = self.level >= Feature::FastPasswords.level() && random.random_ratio(2, 5);
        self.has_acls = random.random();
        self.usual_style = one_of(random, &Style::WEIGHTED);
        if random.random_ratio(1, 3) {
            self.waves = Some((one_of(random, &[250, 500]), one_of(random, &[100, 400])));
        }

        let population = [
            (Role::Publisher, 1..=2),
            (Role::Operator, 1..=1),
            (Role::Consumer, 3..=5),
            (Role::Subscriber, 1..=2),
            (Role::Cache, 1..=2),
        ];

        // Only a small mailbox ever overflows, so it always gets slow readers.
        let is_mailbox_small = self.setup.watch_bounds.mailbox_messages_max == SMALL_MAILBOX;
        for (role, count) in population {
            for index in 0..random.random_range(count) {
                let manners = choose_manners(random, self.step_ms);
                let is_stream = matches!(role, Role::Consumer | Role::Subscriber);
                let reads_slowly = is_mailbox_small && is_stream && index == 0;
                self.clients.push((role, Manners { reads_slowly, ..manners }));
                if role == Role::Publisher {
                    self.add_instances(random);
                }
            }
        }
    }

    /// Adds a service that changes faster than its waves of notifications go round. Its streams
    /// then read one log of changes, each from another position.
    fn add_staggered_streams(&mut self, random: &mut StdRng) {
        self.waves = Some((250, 1_000));
        self.usual_style = Style::Deltas;

        // Those that roam can be away for the whole life of the private list.
        let consumers = [(Role::Consumer, false); 8].into_iter().chain([(Role::Consumer, true); 4]);
        for (role, roams) in consumers.chain([(Role::Operator, false), (Role::Publisher, false)]) {
            let manners = choose_manners(random, self.step_ms);
            let pause_ms_max = 100 * self.step_ms;
            self.clients.push((role, Manners { roams, pause_ms_max, ..manners }));
        }

        let host = User::Admin.address(self.clients.len() as u8);
        for port in 9_000..9_003 {
            let address = SocketAddr::new(host, port);
            self.instances.push(Instance { service: "web", layout: Layout::Native, address });
        }

        let address = SocketAddr::new(host, 9_003);
        self.private_instance =
            Some(Instance { service: "web", layout: Layout::Textbook, address });
    }

    /// Adds a service that is so small that each change matters to its Curator consumers.
    fn add_curator_service(&mut self, random: &mut StdRng) {
        self.is_about_curator = true;
        self.has_logins = random.random_ratio(1, 3);
        for role in [Role::Cache; 4].into_iter().chain([Role::Operator, Role::Publisher]) {
            let manners = choose_manners(random, self.step_ms);
            self.clients.push((role, Manners { pause_ms_max: 100 * self.step_ms, ..manners }));
        }

        let host = User::Admin.address(self.clients.len() as u8);
        for (port, layout) in (9_000..).zip([Layout::Native, Layout::Native, Layout::Curator]) {
            let address = SocketAddr::new(host, port);
            self.instances.push(Instance { service: "web", layout, address });
        }
    }

    /// Chooses the instances of the publisher that was added last.
    fn add_instances(&mut self, random: &mut StdRng) {
        let host = User::Admin.address(self.clients.len() as u8);
        for port in 9_000..9_005 {
            let is_native = random.random_ratio(1, 3);
            self.instances.push(Instance {
                service: one_of(random, &SERVICES_WEIGHTED),
                layout: if is_native { Layout::Native } else { one_of(random, &Layout::ALL) },
                address: SocketAddr::new(host, port),
            });
        }
    }
}

fn choose_setup(random: &mut StdRng, step_ms: u64, is_large: bool) -> Setup {
    let has_short_timers = step_ms <= 2 && random.random();
    let timers = if has_short_timers { Setup::default().raft } else { raft::Options::default() };
    let snapshot_log_bytes = one_of(random, &[4 << 10, 24 << 10, 1 << 20]);
    let bounds = Bounds::default();

    Setup {
        nodes: one_of(random, &[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5]),
        mode: one_of(random, &[ClusterMode::Strict, ClusterMode::Protective]),
        raft: raft::Options { log_entries_kept: one_of(random, &[0, 20, 1_000]), ..timers },
        snapshot_log_bytes: snapshot_log_bytes * if is_large { 64 } else { 1 },
        watch_bounds: Bounds {
            ring_txns_max: one_of(random, &[8, bounds.ring_txns_max]),
            mailbox_messages_max: one_of(random, &[SMALL_MAILBOX, bounds.mailbox_messages_max]),
            resume_events_per_step: one_of(random, &[2, bounds.resume_events_per_step]),
            ..bounds
        },
        commit_us: one_of(random, &[(500, 3_000), (500, 3_000), (3_000, 20_000)]),
        work_us: one_of(random, &[0, 100]),
        has_sockets: true,
        ..Setup::default()
    }
}

fn choose_schedule(random: &mut StdRng, length_ms: RangeInclusive<u64>) -> Schedule {
    let targets = [Target::Leader, Target::AnyNode, Target::Followers, Target::AllNodes];
    let overlaps = random.random_ratio(1, 3);
    let gap_ms = match overlaps {
        true => length_ms.end() / 10..=*length_ms.end(),
        false => one_of(random, &[100..=900, 500..=2_500, 500..=12_000]),
    };

    // Each new leader adds a backlog's wait again, which the bound on dead sessions does not allow.
    // A narrow link only matters in the worlds that are made for it.
    let is_general = |kind: &Kind| !matches!(kind, Kind::Backlog | Kind::NarrowLink);
    let kinds = Vec::from_iter(Kind::ALL.iter().copied().filter(is_general));

    Schedule {
        kinds: some_of(random, &kinds, &[1, 1, 2, 3, 5, kinds.len()]),
        targets: some_of(random, &targets, &[1, 2, 3]),
        length_ms,
        gap_ms,
        overlaps,
        strength: 1..=100,
    }
}

fn choose_clients(random: &mut StdRng, step_ms: u64, has_guards: bool) -> Vec<(Role, Manners)> {
    // Each role, the percentage of runs that have it, and how many of it they have.
    let population = [
        (Role::Writer, 100, 1..=4),
        (Role::Retrier, 50, 1..=2),
        (Role::Uploader, 15, 6..=15),
        (Role::Subscriber, 60, 1..=2),
        (Role::Provider, 60, 1..=4),
        (Role::Contender, if has_guards { 50 } else { 0 }, 2..=3),
        (Role::Gateway, 20, 1..=1),
        (Role::ZooKeeper, 70, 1..=4),
        (Role::Lease, 30, 1..=2),
    ];

    let mut clients = Vec::new();
    for (role, percent, count) in population {
        if random.random_ratio(percent, 100) {
            for _ in 0..random.random_range(count) {
                clients.push((role, choose_manners(random, step_ms)));
            }
        }
    }
    clients
}

fn choose_manners(random: &mut StdRng, step_ms: u64) -> Manners {
    Manners {
        pool_size: one_of(random, &[0, 1, 1, 8]),
        pipeline_length: one_of(random, &[1, 1, 4]),
        patience_ms: one_of(random, &[300, 2_500, 2_500, 35_000]),
        backoff_ms_max: one_of(random, &[100, 100, 8_000]),
        hang_up_percent: one_of(random, &[0, 0, 10]),
        roams: random.random(),
        reads_slowly: false,
        pause_ms_max: step_ms * one_of(random, &[100, 250, 500]),
    }
}
