//! Rounds in which an operator and one instance take turns, while consumers read the service
//! through every protocol that exposes it.
//!
//! Each round has its own service and uses a single node. It is abandoned if a write has an unknown
//! outcome, because later reads could then not be checked.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use roost::client::{Client, ReadOptions};
use serde_json::Value;
use tokio::time::sleep;

use super::endpoints::Protocol;
use super::instance::{Instance, Layout};
use super::{Context, operator};
use crate::check::steering::{Round, STALE_READS_MAX, Step, View};
use crate::client::{Session, TargetClient};

/// The number of rounds that run concurrently.
pub(super) const LANES: usize = 3;

/// Sessions in rounds send no heartbeats, so this also limits the length of a round.
const SESSION_TIMEOUT_MS: u64 = 40_000;
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const READ_INTERVAL: Duration = Duration::from_millis(200);
/// The deadline of a drain that is meant to expire during its round.
const SHORT_DEADLINE_MS: u64 = 1_500;
/// How long consumers keep reading to catch a late change by the leader.
const SETTLE_MS: u64 = 1_000;

/// One step of a script.
#[derive(Clone, Copy, Debug)]
enum Action {
    /// Writes the registration again, in the same session.
    Register,
    /// Like `Register`, but with the instance's own status set to out of service.
    RegisterOutOfService,
    /// Registers the same path in a new session.
    Restart,
    DrainByPath,
    DrainByService,
    OverrideByPattern,
    OverrideByService,
    RemoveOverride,
    DeregisterByService,
    Undo,
    /// Reads every view at least once, and repeats for this many milliseconds.
    ReadFor(u64),
    /// Reads every view until it shows that the instance gets traffic, or that it gets none.
    ReadUntil {
        has_traffic: bool,
    },
}

const READ: Action = Action::ReadFor(0);
const READ_PAST_DEADLINE: Action = Action::ReadFor(SHORT_DEADLINE_MS + SETTLE_MS);
const AWAIT_TRAFFIC: Action = Action::ReadUntil { has_traffic: true };
const AWAIT_NO_TRAFFIC: Action = Action::ReadUntil { has_traffic: false };

/// The actions that a round performs after its instance has registered.
struct Script {
    name: &'static str,
    layouts: &'static [Layout],
    actions: &'static [Action],
}

static SCRIPTS: [Script; 7] = [
    Script {
        name: "a restart ends a drain",
        layouts: &[Layout::GoZero, Layout::Spring],
        actions: &[Action::DrainByPath, Action::Restart, READ_PAST_DEADLINE],
    },
    Script {
        name: "a drain lasts as long as the lease",
        layouts: &[Layout::GoZero],
        actions: &[Action::DrainByPath, READ_PAST_DEADLINE, Action::Register, READ],
    },
    Script {
        name: "an override applies to a new registration",
        layouts: &[Layout::Endpoints, Layout::Spring, Layout::Roost],
        actions: &[
            Action::OverrideByPattern,
            AWAIT_NO_TRAFFIC,
            Action::Register,
            READ,
            Action::Restart,
            READ,
            Action::RemoveOverride,
            AWAIT_TRAFFIC,
        ],
    },
    Script {
        name: "the own status counts after an override",
        layouts: &[Layout::Spring],
        actions: &[
            Action::OverrideByPattern,
            AWAIT_NO_TRAFFIC,
            Action::RegisterOutOfService,
            Action::RemoveOverride,
            Action::ReadFor(SETTLE_MS),
        ],
    },
    Script {
        name: "drain --service",
        layouts: &[Layout::Endpoints, Layout::Spring],
        actions: &[Action::DrainByService, READ],
    },
    Script {
        name: "override set --service",
        layouts: &[Layout::Endpoints, Layout::Spring],
        actions: &[Action::OverrideByService, AWAIT_NO_TRAFFIC, Action::RemoveOverride],
    },
    Script {
        name: "deregister --service and undo",
        layouts: &[Layout::Endpoints, Layout::Spring, Layout::Roost],
        actions: &[Action::DeregisterByService, READ, Action::Undo, READ],
    },
];

/// Why a round was abandoned.
type Abandoned = Box<dyn Error + Send + Sync>;

/// Runs this lane's share of the scripts round robin. After the schedule has ended, repeats only
/// those that have not completed yet.
pub(super) async fn run(context: Context, lane: usize) -> Result<(), String> {
    let all = SCRIPTS
        .iter()
        .flat_map(|script| script.layouts.iter().map(move |layout| (script, *layout)));
    let cases: Vec<(&Script, Layout)> = all.skip(lane).step_by(LANES).collect();

    // Why each case has not completed yet. Once a case has completed, its entry stays `None` even
    // if a later round is abandoned.
    let mut problems = vec![Some("it never started".to_owned()); cases.len()];

    for (number, index) in (0..cases.len()).cycle().enumerate() {
        if context.should_stop(problems.iter().all(Option::is_none)) {
            break;
        }
        if context.should_stop(problems[index].is_none()) {
            continue;
        }

        let (script, layout) = cases[index];

        // The round's number names its service, so it must be unique across lanes.
        let round = run_round(&context, script, layout, number * LANES + lane).await?;
        if problems[index].is_some() {
            problems[index].clone_from(&round.abandoned);
        }
        context.recorded().rounds.push(round);
        sleep(READ_INTERVAL).await;
    }

    for ((script, layout), problem) in cases.iter().zip(problems) {
        if let Some(problem) = problem {
            context.recorded().uncovered.push(format!("{} ({layout:?}): {problem}", script.name));
        }
    }
    Ok(())
}

async fn run_round(
    context: &Context,
    script: &Script,
    layout: Layout,
    number: usize,
) -> Result<Round, String> {
    let mut player = RoundRunner::new(context, layout, number)?;
    let result = player.run_script(script.actions).await;

    // If closing fails, the session expires on its own.
    for session in &player.sessions {
        let _ = player.client.close(session).await;
    }

    Ok(Round {
        name: format!("{} ({layout:?})", script.name),
        steps: player.steps,
        abandoned: result.err().map(|reason| reason.to_string()),
    })
}

/// Acts as the instance, the operator and the consumers in one round.
struct RoundRunner<'a> {
    context: &'a Context,
    site: u8,
    instance: Instance,
    /// The client for the instance's own protocol.
    client: Arc<dyn TargetClient>,
    http: Client,
    etcd: Arc<dyn TargetClient>,
    /// The open sessions. The last one is in use.
    sessions: Vec<Session>,
    /// The earliest time at which the current session can expire.
    expiry_us: u64,
    steps: Vec<Step>,
}

impl<'a> RoundRunner<'a> {
    fn new(context: &'a Context, layout: Layout, number: usize) -> Result<RoundRunner<'a>, String> {
        let site = context.world.site((number + number / LANES) as u32);
        let http = Client::new(vec![context.endpoints.http_address(site).to_owned()]);
        let http = http.map_err(|err| err.to_string())?.with_timeout(READ_TIMEOUT).impatient();

        let instance = Instance {
            layout,
            service: format!("steered-{number}"),
            id: format!("9{number:08}"),
            host: "127.0.2.1".to_owned(),
            port: 1_024 + (number % 60_000) as u16,
        };
        Ok(RoundRunner {
            context,
            site,
            instance,
            client: context.endpoints.client(layout.protocol(), site)?,
            http,
            etcd: context.endpoints.client(Protocol::Etcd, site)?,
            sessions: Vec::new(),
            expiry_us: 0,
            steps: Vec::new(),
        })
    }

    async fn run_script(&mut self, actions: &[Action]) -> Result<(), Abandoned> {
        if self.instance.layout == Layout::Spring {
            self.client.ensure(&self.instance.directory()).await?;
        }
        self.restart().await?;
        self.read_for(0).await?;

        for action in actions {
            self.perform(*action).await?;

            // If the deregistration had no effect, the history already shows that, and the next
            // command would fail.
            let is_deregistration = matches!(action, Action::DeregisterByService);
            if is_deregistration && self.read(View::Http).await? {
                break;
            }
        }
        Ok(())
    }

    async fn perform(&mut self, action: Action) -> Result<(), Abandoned> {
        let Instance { service, id, .. } = &self.instance;
        let parent = self.instance.parent_znode();
        let out_of_service = "--status out_of_service --ttl 2m --reason chaos --force";

        let (line, step) = match action {
            Action::Register => return self.register(true).await,
            Action::RegisterOutOfService => return self.register(false).await,
            Action::Restart => return self.restart().await,
            Action::ReadFor(ms) => return self.read_for(ms).await,
            Action::ReadUntil { has_traffic } => return self.read_until(has_traffic).await,
            Action::DrainByPath => {
                let path = self.instance.znode();
                (format!("drain {path} --deadline {SHORT_DEADLINE_MS}ms --no-wait"), Step::Drained)
            }
            Action::DrainByService => {
                (format!("drain --service {service} {id} --deadline 1m --no-wait"), Step::Drained)
            }
            Action::OverrideByPattern => (
                format!("override set {service} --pattern {parent}/* {out_of_service}"),
                Step::OverrideSet,
            ),
            Action::OverrideByService => (
                format!("override set {service} --service {service} {out_of_service}"),
                Step::OverrideSet,
            ),
            Action::RemoveOverride => (format!("override rm {service}"), Step::OverrideRemoved),
            Action::DeregisterByService => {
                let host = &self.instance.host;
                (format!("deregister --service {service} --ip {host}"), Step::Deregistered)
            }
            Action::Undo => (format!("undo {parent}"), Step::Undone),
        };

        let selects_service = line.contains("--service");
        match operator::run(&self.context.endpoints, self.site, &line).await {
            Ok(()) => self.steps.push(step),
            // A retried command may not find what its first attempt removed. Record this, and let
            // the checker decide whether it was legitimate.
            Err(err) if selects_service && err.is_not_found() => {
                self.steps.push(Step::NotFound(err.to_string()));
            }
            Err(err) => return Err(err.to_string().into()),
        }
        Ok(())
    }

    async fn restart(&mut self) -> Result<(), Abandoned> {
        // An etcd client can overwrite a key that still belongs to its predecessor. In the other
        // protocols, the old session must be closed first.
        if self.instance.layout.protocol() != Protocol::Etcd
            && let Some(old) = self.sessions.pop()
        {
            self.client.close(&old).await?;
        }

        let start_us = self.context.now_us();
        let session = self.client.open(SESSION_TIMEOUT_MS).await?;
        self.expiry_us = start_us + session.timeout_ms * 1_000;
        self.sessions.push(session);
        self.register(true).await
    }

    async fn register(&mut self, is_up: bool) -> Result<(), Abandoned> {
        let session = self.sessions.last().ok_or("the instance has no session")?;
        self.instance.register(&*self.client, session, is_up).await?;
        self.steps.push(Step::Registered { session: session.id.clone(), is_up });
        Ok(())
    }

    /// Returns the views, starting with the one in the instance's own protocol.
    fn views(&self) -> &'static [View] {
        match self.instance.layout {
            Layout::Roost => &[View::Http, View::EtcdResolver],
            Layout::Spring => &[View::ZooKeeper, View::Http, View::EtcdResolver],
            Layout::Endpoints | Layout::GoZero => {
                &[View::EtcdPrefix, View::Http, View::EtcdResolver]
            }
        }
    }

    async fn read_for(&mut self, ms: u64) -> Result<(), Abandoned> {
        let until_us = self.context.now_us() + ms * 1_000;
        loop {
            let is_last = self.context.now_us() >= until_us;
            for view in self.views() {
                self.read(*view).await?;
            }
            if is_last {
                return Ok(());
            }
            sleep(READ_INTERVAL).await;
        }
    }

    /// Reads each view until it matches `has_traffic`. Gives up once the checker has enough stale
    /// reads to report a violation.
    async fn read_until(&mut self, has_traffic: bool) -> Result<(), Abandoned> {
        for view in self.views() {
            let mut stale_reads = 0;
            while self.read(*view).await? != has_traffic {
                stale_reads += 1;
                if stale_reads > STALE_READS_MAX {
                    return Ok(());
                }
                sleep(READ_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Reads `view`, then records and returns whether the instance gets traffic in it.
    async fn read(&mut self, view: View) -> Result<bool, Abandoned> {
        let service = &self.instance.service;
        let directory = self.instance.directory();

        let has_traffic = match view {
            View::Http => match self.http.service_with(service, ReadOptions::Linearizable).await {
                Ok(response) => response
                    .providers
                    .iter()
                    .any(|provider| provider.status == "up" && provider.weight > 0),
                Err(err) if err.is("no_node") => false,
                Err(err) => return Err(err.to_string().into()),
            },
            View::EtcdResolver => {
                !self.etcd.children(&format!("roost/{service}"), false).await?.children.is_empty()
            }
            View::EtcdPrefix => !self.etcd.children(&directory, false).await?.children.is_empty(),
            View::ZooKeeper => {
                let state = self.client.children(&directory, false).await?;
                state.children.values().any(|data| is_up_for_spring(data))
            }
        };

        // The session sends no heartbeats. Once it may have expired, a missing instance proves
        // nothing.
        if self.context.now_us() >= self.expiry_us {
            return Err("the session may have expired".into());
        }
        self.steps.push(Step::Read { view, has_traffic });
        Ok(has_traffic)
    }
}

fn is_up_for_spring(data: &[u8]) -> bool {
    let instance: Value = serde_json::from_slice(data).unwrap_or_default();
    instance["payload"]["metadata"]["instance_status"] == "UP"
}
