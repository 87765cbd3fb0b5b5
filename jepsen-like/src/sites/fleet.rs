//! Runs the applications of the evacuation drill, and records how both sites list them.

use std::time::Duration;

use roost::client::model::{Provider, Registration};
use roost::client::{Error, ReadOptions};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::clients::{SiteClient, retry};
use super::drill::{Deployment, EAST, FLEET, ListedInstance, Observation, SERVICES, Stage};
use super::{POLL_INTERVAL, WAIT_MS_MAX};
use crate::clock::Clock;

/// The number of instances per deployment. With this many, removal protection keeps some of those
/// that hang.
const INSTANCES: u16 = 5;
/// The session timeout of instances that never hang. A slow machine must not expire them.
const LIVE_TIMEOUT_MS: u64 = 30_000;
/// The session timeout of the other instances.
const HANGING_TIMEOUT_MS: u64 = 4_000;
/// The metadata key under which an instance states its site.
const SITE_KEY: &str = "runs-in";
const REASON: &str = "an evacuation drill";

/// The applications in both sites. Dropping the fleet stops their heartbeats.
pub(super) struct Fleet {
    sites: [SiteClient; 2],
    stage: watch::Sender<Stage>,
    heartbeats: JoinSet<()>,
    observations: Vec<Observation>,
}

impl Fleet {
    /// Registers all instances. East is the first of `sites`.
    pub(super) async fn start(sites: [SiteClient; 2]) -> Result<Fleet, String> {
        let stage = watch::Sender::new(Stage::Running);
        let mut fleet =
            Fleet { sites, stage, heartbeats: JoinSet::new(), observations: Vec::new() };

        let mut port = 9_000;
        for deployment in &FLEET {
            for _ in 0..INSTANCES {
                port += 1;
                fleet.start_instance(deployment, port).await?;
            }
        }

        fleet.enter(Stage::Running).await?;
        Ok(fleet)
    }

    /// Runs the stages before the cut.
    pub(super) async fn evacuate(&mut self) -> Result<(), String> {
        self.enter(Stage::Hung).await?;

        let east = self.sites[0].node(0);
        retry("evacuate a site", async || east.evacuate_site(EAST, REASON).await).await?;
        self.enter(Stage::Evacuated).await?;

        self.enter(Stage::SwitchedOff).await
    }

    /// Records every list that the sites show until `cut` completes.
    pub(super) async fn observe_during(&mut self, cut: impl Future<Output = ()>) {
        let observe = async {
            loop {
                let lists = self.read_lists(Stage::Cut).await;
                self.observations.extend(lists.unwrap_or_default());
                sleep(POLL_INTERVAL).await;
            }
        };

        tokio::select! {
            () = cut => {}
            () = observe => {}
        }
    }

    /// Ends the evacuation, and returns the lists of all stages.
    pub(super) async fn resume(mut self) -> Result<Vec<Observation>, String> {
        let east = self.sites[0].node(0);
        retry("resume a site", async || east.resume_site(EAST, REASON).await).await?;

        self.enter(Stage::Resumed).await?;
        Ok(self.observations)
    }

    async fn start_instance(
        &mut self,
        deployment: &'static Deployment,
        port: u16,
    ) -> Result<(), String> {
        let node = self.sites[usize::from(deployment.site != EAST)].node(port.into()).clone();
        let timeout_ms = deployment.hangs_at.map_or(LIVE_TIMEOUT_MS, |_| HANGING_TIMEOUT_MS);
        let mut registration = Registration::new("127.0.0.1", port);
        registration.metadata.insert(SITE_KEY.to_owned(), deployment.site.to_owned());

        let token = retry("register an application", async || {
            let token = node.open_session(timeout_ms).await?.token;
            node.with_session(&token).register(deployment.service, &registration).await?;
            Ok::<_, Error>(token)
        })
        .await?;

        let stage = self.stage.subscribe();
        self.heartbeats.spawn(async move {
            while deployment.is_alive(*stage.borrow()) {
                // The next heartbeat makes up for one that fails.
                let _ = node.renew_session(&token).await;
                sleep(Duration::from_millis(timeout_ms / 8)).await;
            }
        });
        Ok(())
    }

    /// Moves to `stage`, and records the lists once they are all correct, or after [`WAIT_MS_MAX`].
    async fn enter(&mut self, stage: Stage) -> Result<(), String> {
        self.stage.send_replace(stage);

        let clock = Clock::start();
        loop {
            let lists = retry("read the lists", async || self.read_lists(stage).await).await?;
            if lists.iter().all(|list| list.problem().is_none()) || clock.now_ms() > WAIT_MS_MAX {
                self.observations.extend(lists);
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn read_lists(&self, stage: Stage) -> Result<Vec<Observation>, Error> {
        let mut lists = Vec::new();
        for client in &self.sites {
            for (turn, service) in SERVICES.into_iter().enumerate() {
                let response = client.node(turn).service_with(service, ReadOptions::Linearizable);
                let instances = match response.await {
                    Ok(found) => found.providers.iter().map(listed_instance).collect(),
                    Err(error) if error.code() == "no_node" => Vec::new(),
                    Err(error) => return Err(error),
                };
                lists.push(Observation { stage, site: client.site, service, instances });
            }
        }
        Ok(lists)
    }
}

fn listed_instance(provider: &Provider) -> ListedInstance {
    ListedInstance {
        site: provider.metadata.get(SITE_KEY).cloned().unwrap_or_default(),
        is_healthy: provider.health == "healthy",
        gets_calls: provider.status == "up" && provider.weight > 0,
    }
}
