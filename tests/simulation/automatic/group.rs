//! A group of machines with automatic membership. It restarts nodes as `roost serve` does, keeps
//! writing through them, and checks the invariants as the world advances.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use rand::seq::IndexedRandom;
use roost::node::{Node, RestartCause, StartError, UNASSIGNED_ID, VoterPolicy};
use roost::storage::{MemoryDisk, MemoryDisks};
use roost::types::{ClusterId, CreateMode, Digest, NodeId, SessionId, Txn, Zxid};

use crate::ops::create_op;
use crate::world::{JOIN_ADDRESSES, Setup, Slot, World};

/// The network address of a machine, which is independent of the id of its node.
pub(super) type Machine = NodeId;

pub(super) const POLICY: VoterPolicy = VoterPolicy {
    voters_min: 3,
    voters_max: 5,
    demote_after_ms: 2_000,
    promote_after_ms: 500,
    remove_after_ms: 8_000,
};
/// The interval between two checks. It is shorter than a membership change takes.
const CHECK_INTERVAL_MS: u64 = 4;
const CHECKS_PER_WRITE: u64 = 25;
const WAIT_MS_MAX: u64 = 60_000;

pub(super) struct MachineGroup {
    pub(super) world: World,
    /// How often each machine's disk has been emptied.
    wipes: BTreeMap<Machine, u64>,
    /// The machine and disk that each id was given to.
    owners: BTreeMap<(ClusterId, NodeId), (Machine, u64)>,
    leaders: BTreeMap<(ClusterId, u64), Machine>,
    digests: BTreeMap<(ClusterId, Zxid), Digest>,
    /// The path of each write, and whether it was acknowledged.
    writes: Vec<(String, Slot<bool>)>,
    checks: u64,
}

impl MachineGroup {
    /// Starts `count` empty machines.
    pub(super) fn boot(seed: u64, count: Machine, policy: VoterPolicy) -> MachineGroup {
        let setup =
            Setup { nodes: count, automatic: Some(policy), work_us: 200, ..Setup::default() };
        MachineGroup {
            world: World::without_cluster(seed, setup),
            wipes: BTreeMap::new(),
            owners: BTreeMap::new(),
            leaders: BTreeMap::new(),
            digests: BTreeMap::new(),
            writes: Vec::new(),
            checks: 0,
        }
    }

    /// Starts `count` machines, and creates a cluster as `roost init --wait` does.
    pub(super) fn form(seed: u64, count: Machine, policy: VoterPolicy) -> MachineGroup {
        let mut group = MachineGroup::boot(seed, count, policy);
        let assigned = group.world.run_on(1, |node| async move {
            let found = node.cluster().discover().await.nodes;
            let disks: Vec<String> = found.into_iter().map(|found| found.disk).collect();
            node.cluster().assign_first_ids(&disks).await
        });
        assigned.unwrap();
        group.until("the nodes have their ids", |group| {
            (1..=count).all(|machine| group.id_of(machine) == Some(machine))
        });

        let members = (1..=count).map(World::member).collect();
        group.world.run_on(1, |node| async move { node.cluster().init(members).await }).unwrap();
        group.settle(policy.voters_max.min(count as usize));
        group
    }

    pub(super) fn node(&self, machine: Machine) -> Option<Node> {
        self.world.start_result(machine)?.ok()
    }

    pub(super) fn id_of(&self, machine: Machine) -> Option<NodeId> {
        self.node(machine).map(|node| node.id())
    }

    fn nodes(&self) -> Vec<(Machine, Node)> {
        let machines = self.world.ids().into_iter();
        machines.filter_map(|machine| Some((machine, self.node(machine)?))).collect()
    }

    /// Returns the leader with the highest term.
    pub(super) fn leader(&self) -> Option<(Machine, Node)> {
        let leaders = self.nodes().into_iter().filter(|(_, node)| node.is_leading());
        leaders.max_by_key(|(_, node)| node.leadership().term)
    }

    /// Returns the ids of the voters and of all members, if there is a leader that has committed
    /// its membership.
    pub(super) fn roles(&self) -> Option<(BTreeSet<NodeId>, BTreeSet<NodeId>)> {
        let status = self.leader()?.1.cluster().local_status();
        let voters = status.members.iter().filter(|status| status.voter);
        let voters = voters.map(|status| status.member.node).collect();
        let members = status.members.iter().map(|status| status.member.node).collect();
        status.change.is_none().then_some((voters, members))
    }

    pub(super) fn stop(&mut self, machines: RangeInclusive<Machine>) {
        for machine in machines {
            self.world.crash(machine, 0, true);
        }
    }

    pub(super) fn start(&mut self, machines: RangeInclusive<Machine>) {
        for machine in machines {
            self.world.boot(machine);
        }
    }

    /// Restarts a machine with an empty disk.
    pub(super) fn wipe(&mut self, machine: Machine) {
        self.world.crash(machine, 0, false);
        self.world.replace_disk(machine, (MemoryDisk::new(), MemoryDisks::new()));
        *self.wipes.entry(machine).or_default() += 1;
        self.world.boot(machine);
    }

    /// Starts the disk of the stopped machine `from` in the new machine `to`.
    pub(super) fn move_disk(&mut self, from: Machine, to: Machine) {
        let disks = self.world.disk_of(from);
        self.world.boot(to);
        self.world.crash(to, 0, true);
        self.world.replace_disk(to, disks);
        self.world.boot(to);

        let wipes = self.wipes.get(&to).copied().unwrap_or(0);
        for owner in self.owners.values_mut().filter(|(machine, _)| *machine == from) {
            *owner = (to, wipes);
        }
    }

    /// Stops machines at the same time, in the way that SIGTERM does.
    pub(super) fn shut_down(&mut self, machines: &[Machine]) {
        let shut_down = |node: Node| async move {
            node.cluster().hand_over().await;
            node.cluster().hand_over_vote().await;
        };
        let mut stopping: Vec<_> = machines
            .iter()
            .map(|machine| (*machine, self.world.spawn_on(*machine, shut_down)))
            .collect();

        while !stopping.is_empty() {
            self.step();
            for (machine, _) in stopping.extract_if(.., |(_, done)| done.lock().is_some()) {
                self.stop(machine..=machine);
            }
        }
    }

    /// Waits until a write that starts from now on has succeeded.
    pub(super) fn expect_write(&mut self, what: &str) {
        let first = self.writes.len();
        self.until(what, |group| {
            group.writes[first..].iter().any(|(_, outcome)| *outcome.lock() == Some(true))
        });
    }

    /// Cuts `side` off from the other machines, and restores all other links.
    pub(super) fn partition(&self, side: &[Machine]) {
        for from in JOIN_ADDRESSES {
            for to in JOIN_ADDRESSES {
                self.world.links.set_cut(from, to, side.contains(&from) != side.contains(&to));
            }
        }
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.pass_until(ms, |_| false);
    }

    /// Advances by up to `ms`, and returns whether `condition` held before that.
    pub(super) fn pass_until(
        &mut self,
        ms: u64,
        condition: impl Fn(&MachineGroup) -> bool,
    ) -> bool {
        (0..ms / CHECK_INTERVAL_MS).any(|_| {
            self.step();
            condition(self)
        })
    }

    pub(super) fn until(&mut self, what: &str, condition: impl Fn(&MachineGroup) -> bool) {
        let is_met = self.pass_until(WAIT_MS_MAX, condition);
        assert!(is_met, "seed {}: timed out until {what}:\n{}", self.world.seed, self.describe());
    }

    fn describe(&self) -> String {
        let lines = self.nodes().into_iter().map(|(machine, node)| {
            let status = node.cluster().local_status();
            let members: Vec<_> = status.members.iter().map(|it| (it.member.node, it.voter)).collect();
            format!(
                "machine {machine}: node {}, participating: {}, ready: {}, log {:?}, members {members:?}",
                node.id(),
                node.cluster().is_participating(),
                self.world.is_ready(machine),
                status.last_log
            )
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Waits until the running machines are the only members, `voters` of them vote, and all have
    /// every acknowledged write. Returns the number of those writes.
    pub(super) fn settle(&mut self, voters: usize) -> usize {
        self.until("the membership matches the machines", |group| {
            let running = group.world.ids().into_iter().filter(|it| group.world.is_up(*it));
            let ready_id = |machine| group.id_of(machine).filter(|_| group.world.is_ready(machine));
            let ids: Option<BTreeSet<NodeId>> = running.map(ready_id).collect();
            group.roles().is_some_and(|(voting, all)| voting.len() == voters && Some(all) == ids)
        });

        let before = self.acknowledged().len();
        self.until("a write succeeds", |group| group.acknowledged().len() > before);
        let paths = self.acknowledged();
        self.until("every node has every acknowledged write", |group| {
            let has_all = |node: &Node| paths.iter().all(|path| node.local().get(path).is_some());
            group.nodes().iter().all(|(_, node)| has_all(node))
        });
        paths.len()
    }

    fn acknowledged(&self) -> Vec<String> {
        let acknowledged = self.writes.iter().filter(|(_, outcome)| *outcome.lock() == Some(true));
        acknowledged.map(|(path, _)| path.clone()).collect()
    }

    fn step(&mut self) {
        self.world.pass(CHECK_INTERVAL_MS);
        for machine in self.world.ids() {
            self.supervise(machine);
        }
        for (machine, node) in self.nodes() {
            self.check(machine, &node);
        }

        self.checks += 1;
        if self.checks.is_multiple_of(CHECKS_PER_WRITE) {
            self.write();
        }
    }

    fn supervise(&mut self, machine: Machine) {
        let (restart, failure) = match self.world.start_result(machine) {
            None => return,
            Some(Ok(node)) => (node.cluster().pending_restart(), node.fatal()),
            Some(Err(reason)) => {
                let error = StartError::permanent(reason);
                (error.is_removal().then_some(RestartCause::Removed), Some(error.why))
            }
        };

        let seed = self.world.seed;
        match restart {
            Some(RestartCause::IdAssigned) => {
                self.world.crash(machine, 0, false);
                self.world.boot(machine);
            }
            Some(RestartCause::Removed) => self.wipe(machine),
            None => assert_eq!(failure, None, "seed {seed}: machine {machine} has failed"),
        }
    }

    fn check(&mut self, machine: Machine, node: &Node) {
        let Some(cluster) = node.cluster_id() else { return };
        let seed = self.world.seed;
        assert_ne!(node.id(), UNASSIGNED_ID, "seed {seed}: a member has no id");

        let disk = (machine, self.wipes.get(&machine).copied().unwrap_or(0));
        let owner = *self.owners.entry((cluster, node.id())).or_insert(disk);
        assert_eq!(owner, disk, "seed {seed}: two disks have the id {}", node.id());

        if node.is_leading() {
            let term = node.leadership().term;
            let leader = *self.leaders.entry((cluster, term)).or_insert(machine);
            assert_eq!(leader, machine, "seed {seed}: term {term} has two leaders");
        }

        let tree = node.local();
        let digest = *self.digests.entry((cluster, tree.zxid())).or_insert(tree.digest());
        assert_eq!(digest, tree.digest(), "seed {seed}: the states differ at {}", tree.zxid());
    }

    fn write(&mut self) {
        let nodes = self.nodes();
        let Some((machine, _)) = nodes.choose(&mut self.world.random) else { return };

        let path = format!("/write-{}", self.writes.len());
        let op = create_op(&path, &[0; 200], CreateMode::Persistent);
        let outcome = self.world.spawn_on(*machine, |node| async move {
            let response = node.submit(Txn::new(SessionId::NONE, Vec::new(), op)).await;
            response.is_ok_and(|response| response.result.is_ok())
        });
        self.writes.push((path, outcome));
    }
}
