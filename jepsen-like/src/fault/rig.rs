//! Sets up what faults need before the nodes start: namespaces, file systems, fake clocks and
//! log collectors.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::namespaces::Namespaces;
use super::stderr::LogCollector;
use super::trace::Trace;
use super::volume::Volume;
use super::{Kit, clock};
use crate::net::Links;
use crate::schedule::{Family, Fault, Network, Schedule};
use crate::target::{NodeEnv, Placement, System};

/// How the nodes are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Net {
    /// Through TCP proxies.
    Proxies,
    /// One network namespace per node, on a bridge. Requires root.
    Namespaces,
    /// One network namespace per node, on the suite's own switch. Requires root.
    Switch,
}

/// The infrastructure for a run's faults, which must exist before the nodes start. Drop it after
/// the cluster.
#[derive(Debug)]
pub struct Rig {
    /// The directory for the rig's files.
    dir: PathBuf,
    volumes: BTreeMap<u8, Volume>,
    /// Each node's libfaketime file.
    clocks: BTreeMap<u8, PathBuf>,
    log_collectors: BTreeMap<u8, LogCollector>,
    surroundings: BTreeMap<u8, NodeEnv>,
    traces: BTreeMap<u8, Trace>,
    /// Nodes for which a finished trace had intercepted a sync.
    traced: BTreeSet<u8>,
    namespaces: Option<Namespaces>,
}

impl Rig {
    /// Sets up only what `schedule` needs, for nodes of `system` that will live under `dir`. If
    /// `net` is a switch, it follows the state of `links`.
    ///
    /// Fails if the schedule cannot run on this machine or against this system.
    pub fn build(
        schedule: &Schedule,
        system: &dyn System,
        dir: &Path,
        net: Net,
        links: &Links,
    ) -> Result<Rig, String> {
        let needed = schedule.used_families();
        let kit = Kit::detect(&needed, net);
        let rig_dir = dir.join("rig");
        create_dir(&rig_dir)?;

        let mut rig = Rig {
            dir: rig_dir,
            volumes: BTreeMap::new(),
            clocks: BTreeMap::new(),
            log_collectors: BTreeMap::new(),
            surroundings: BTreeMap::new(),
            traces: BTreeMap::new(),
            traced: BTreeSet::new(),
            namespaces: None,
        };

        if net != Net::Proxies {
            if !system.can_live_elsewhere() {
                return Err(format!("{} cannot run in network namespaces", system.name()));
            }
            if schedule.steps.iter().any(|step| matches!(step.fault, Fault::Block { .. })) {
                return Err("`block` requires --net proxies".into());
            }
            let switched = (net == Net::Switch).then_some(links);
            rig.namespaces = Some(Namespaces::create(schedule.nodes, switched)?);
        }

        for node in 1..=schedule.nodes {
            if let Some(namespaces) = &rig.namespaces {
                let prefix = namespaces.prefix(node);
                let host = Some(namespaces.host(node));
                rig.surroundings.insert(node, NodeEnv { prefix, host, ..NodeEnv::default() });
            }

            let place = Placement::new(dir, node);
            kit.check(schedule, system, &place)?;

            if needed.contains(&Family::Full) || needed.contains(&Family::Power) {
                let data_dir = system.data_dir(&place);
                create_dir(&data_dir)?;
                let image = rig.dir.join(format!("n{node}.image"));
                rig.volumes.insert(node, Volume::create(image, data_dir)?);
            }
            if needed.contains(&Family::Clock) || needed.contains(&Family::Rate) {
                // A jump only affects the wall clock, while a change of rate also affects the
                // monotonic clock.
                rig.add_clock(node, needed.contains(&Family::Clock))?;
            }
            if schedule.steps.iter().any(|step| matches!(step.fault, Fault::StderrBlock(_))) {
                rig.add_log_collector(&place)?;
            }
        }

        Ok(rig)
    }

    /// Returns the environment in which each node must be started.
    pub fn surroundings(&self) -> BTreeMap<u8, NodeEnv> {
        self.surroundings.clone()
    }

    /// Applies `network` to the links between nodes. Does nothing if proxies connect them.
    pub(super) fn set_links(&mut self, network: &Network) -> Result<(), String> {
        self.namespaces.as_mut().map_or(Ok(()), |namespaces| namespaces.set(network))
    }

    /// Returns whether the nodes are on a switch, which supports every link fault.
    pub(super) fn has_switch(&self) -> bool {
        self.namespaces.as_ref().is_some_and(Namespaces::has_switch)
    }

    /// Makes the standard error of the node at `place` reach its log through a collector.
    fn add_log_collector(&mut self, place: &Placement) -> Result<(), String> {
        create_dir(&place.dir)?;
        let pipe = self.dir.join(format!("n{}.stderr", place.node));
        self.log_collectors.insert(place.node, LogCollector::start(&pipe, &place.log())?);
        self.surroundings.entry(place.node).or_default().stderr = Some(pipe);
        Ok(())
    }

    /// Returns the collector of the standard error of `node`.
    pub(super) fn log_collector(&self, node: u8) -> Result<&LogCollector, String> {
        self.log_collectors.get(&node).ok_or_else(|| format!("node {node} has no log collector"))
    }

    /// Makes `node` start with libfaketime. If `is_monotonic_real` is set, only its wall clock is
    /// faked.
    fn add_clock(&mut self, node: u8, is_monotonic_real: bool) -> Result<(), String> {
        let file = self.dir.join(format!("n{node}.time"));
        let library = clock::find_libfaketime().ok_or("libfaketime is not installed")?;
        let mut environment = vec![
            ("LD_PRELOAD", library.to_owned()),
            ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
            // Reread the file once per second. Doing so on every call would slow the node down.
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ];
        if is_monotonic_real {
            environment.push(("DONT_FAKE_MONOTONIC", "1".to_owned()));
        }

        let variables = environment.into_iter().map(|(name, value)| (name.to_owned(), value));
        self.surroundings.entry(node).or_default().variables.extend(variables);
        self.clocks.insert(node, file);
        self.set_clock(node, 0, 100)
    }

    /// Sets the clock of `node` to be `ms` milliseconds ahead and to run at `percent` of real
    /// speed.
    pub(super) fn set_clock(&self, node: u8, ms: i64, percent: u16) -> Result<(), String> {
        let file = self.clocks.get(&node).ok_or("this run has no adjustable clocks")?;

        let sign = if ms < 0 { '-' } else { '+' };
        let seconds = ms.unsigned_abs() / 1_000;
        let millis = ms.unsigned_abs() % 1_000;
        let rate = format!("{}.{:02}", percent / 100, percent % 100);
        let text = match percent {
            100 => format!("{sign}{seconds}.{millis:03}\n"),
            _ => format!("{sign}{seconds}.{millis:03} x{rate}\n"),
        };

        // Replace the file atomically, so that the node never reads half of it.
        let temp_file = file.with_extension("new");
        let written = fs::write(&temp_file, text).and_then(|()| fs::rename(&temp_file, file));
        written.map_err(|err| format!("{}: {err}", file.display()))
    }

    /// Returns whether `node` has read its clock file since it was last set. Only the node reads
    /// the file, and the first read after a write updates its access time.
    pub(super) fn has_read_clock(&self, node: u8) -> bool {
        let file = self.clocks.get(&node).and_then(|file| fs::metadata(file).ok());
        let times = file.and_then(|file| Some((file.accessed().ok()?, file.modified().ok()?)));
        times.is_some_and(|(accessed, modified)| accessed > modified)
    }

    /// Returns a command that succeeds if the node `from` can connect to `host:port`, or `None` if
    /// the nodes are not in namespaces.
    pub(super) fn dial(&self, from: u8, host: &Ipv4Addr, port: u16) -> Option<Command> {
        let prefix = self.namespaces.as_ref()?.prefix(from);
        let (program, arguments) = prefix.split_first()?;
        let mut command = Command::new(program);
        command.args(arguments).args(["timeout", "1", "bash", "-c"]);
        command.arg(format!("exec 3<>/dev/tcp/{host}/{port}")).stderr(Stdio::null());
        Some(command)
    }

    /// Returns the file system that holds the data of `node`.
    pub(super) fn volume(&mut self, node: u8) -> Result<&mut Volume, String> {
        self.volumes.get_mut(&node).ok_or_else(|| "this run has no dedicated file systems".into())
    }

    /// Starts intercepting the syncs of the process `pid` of `node`. `injection` uses strace's
    /// syntax.
    pub(super) fn trace(&mut self, node: u8, pid: u32, injection: &str) -> Result<(), String> {
        let output = self.dir.join(format!("n{node}.trace"));
        // A process can only have one tracer, so detach the previous one first.
        self.untrace(node);
        let trace = Trace::attach(pid, Some(injection), output)?;
        self.traces.insert(node, trace);
        Ok(())
    }

    /// Returns whether a sync of `node` was intercepted by the current trace, or by one that ended
    /// since the last call.
    pub(super) fn has_traced(&mut self, node: u8) -> bool {
        let was_traced = self.traced.remove(&node);
        was_traced || self.traces.get(&node).is_some_and(Trace::has_injected)
    }

    /// Stops intercepting the syncs of `node`. Call this before stopping or killing the process,
    /// which would otherwise depend on the tracer to release it.
    pub(super) fn untrace(&mut self, node: u8) {
        if self.traces.remove(&node).is_some_and(|trace| trace.has_injected()) {
            self.traced.insert(node);
        }
    }

    /// Stops intercepting the syncs of all nodes.
    pub(super) fn untrace_all(&mut self) {
        self.traces.clear();
    }
}

fn create_dir(dir: &Path) -> Result<(), String> {
    fs::create_dir_all(dir).map_err(|err| format!("{}: {err}", dir.display()))
}
