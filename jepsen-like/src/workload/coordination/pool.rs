//! A pool of instances that only the operator changes, and the consumers that keep a list of them.
//!
//! The instances do not register themselves, so no heartbeat or restart can overwrite a change. In
//! a CP registry, each one is a persistent znode with its weight. In an AP registry, each one is a
//! registration in the operator's long session.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use roost::client::model::Registration;
use tokio::time::sleep;

use super::{Context, Recipe};
use crate::client::{Reply, RequestError, Session, TargetClient, VersionedList, parse_value};
use crate::history::coordination::{Action, AdoptedList, Weights};
use crate::history::kv::{KvCall, Rejection};
use crate::workload::{World, setup_error};

/// The parent of the instances' znodes.
const ROOT: &str = "/pool";
/// The service that the instances belong to in an AP registry.
const SERVICE: &str = "pool";
/// The number of instances that the operator at each site changes.
pub(super) const INSTANCES_PER_SITE: u32 = 10;
const INITIAL_WEIGHT: u64 = 100;
/// The longest timeout that the AP registry grants. Each change of a weight renews the session.
const SESSION_TIMEOUT_MS: u64 = 600_000;
/// How often a consumer reads the list.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the id of the instance at `index` among those of `site`.
pub(super) fn instance_id(site: u8, index: u32) -> String {
    format!("i{site}-{index}")
}

/// Reads and changes the instances. Clones share the operator's session.
#[derive(Clone)]
pub(super) struct Pool {
    recipe: Recipe,
    session: Arc<Mutex<Option<Session>>>,
}

impl Pool {
    /// Adds all instances through one node.
    pub(super) async fn set_up(world: &World, recipe: Recipe) -> Result<Pool, String> {
        let pool = Pool { recipe, session: Arc::default() };
        let mut clients = match recipe {
            Recipe::Consistent => world.set_up(ROOT).await?,
            Recipe::Available => world.clients(1)?,
        };

        for site in 1..=world.nodes {
            for index in 0..INSTANCES_PER_SITE {
                let (pool, id) = (&pool, &instance_id(site, index));
                let added = clients.retry(|node| async move { pool.add(node.as_ref(), id).await });
                added.await.map_err(setup_error)?;
            }
        }
        Ok(pool)
    }

    async fn add(&self, node: &dyn TargetClient, id: &str) -> Reply<()> {
        if self.recipe == Recipe::Available {
            return self.register(node, id, INITIAL_WEIGHT).await;
        }

        let create = KvCall::Create { key: format!("{ROOT}/{id}"), value: INITIAL_WEIGHT };
        match node.kv(&create, 0).await {
            // An earlier attempt with an unknown outcome has succeeded.
            Err(RequestError::Refused(Rejection::NodeExists)) => Ok(()),
            reply => reply.map(drop),
        }
    }

    async fn register(&self, node: &dyn TargetClient, id: &str, weight: u64) -> Reply<()> {
        let shared = || self.session.lock().unwrap_or_else(PoisonError::into_inner);
        let known = shared().clone();
        let session = match known {
            Some(session) => session,
            None => node.open(SESSION_TIMEOUT_MS).await?,
        };

        let registration = Registration {
            id: Some(id.to_owned()),
            host: "127.0.0.1".into(),
            weight: u32::try_from(weight).ok(),
            ..Registration::default()
        };
        let reply = node.register(&session, SERVICE, &registration).await;

        // A node that has restarted may not know the session, so the next attempt opens another.
        *shared() = (reply != Err(RequestError::Expired)).then_some(session);
        reply
    }

    /// Makes one attempt to apply `action` to the instance `id`.
    pub(super) async fn apply(
        &self,
        node: &dyn TargetClient,
        id: &str,
        action: Action,
    ) -> Reply<()> {
        let key = format!("{ROOT}/{id}");
        match (self.recipe, action) {
            (Recipe::Available, Action::ZeroWeight) => self.register(node, id, 0).await,
            (Recipe::Available, Action::Remove) => node.deregister(None, SERVICE, id).await,
            (Recipe::Consistent, Action::ZeroWeight) => {
                node.kv(&KvCall::Set { key, value: 0 }, 0).await.map(drop)
            }
            (Recipe::Consistent, Action::Remove) => match node.kv(&KvCall::Delete { key }, 0).await
            {
                // An earlier attempt has succeeded. From an AP node, this error would prove
                // nothing.
                Err(RequestError::Refused(Rejection::NoNode)) => Ok(()),
                reply => reply.map(drop),
            },
        }
    }

    /// Returns the list with its versions. Unless `is_stale` is set, a CP registry returns the
    /// current list.
    pub(super) async fn read(
        &self,
        node: &dyn TargetClient,
        is_stale: bool,
    ) -> Reply<VersionedList> {
        if self.recipe == Recipe::Available {
            return node.versioned_list(SERVICE).await;
        }

        let list = node.children(ROOT, is_stale).await?;
        let weights = list.children.into_iter().map(|(id, data)| (id, parse_value(&data)));
        Ok(VersionedList::Whole { version: list.zxid, weights: weights.collect() })
    }
}

/// Polls the list until the run ends, and records each one that the consumer adopts.
///
/// The consumer does what it can to move only forward. It stays with one node for as long as that
/// node responds, and ignores whatever the registry's versions show to be older than its own list.
pub(super) async fn consume(context: Context, pool: Pool, consumer: u32) -> Result<(), String> {
    let world = &context.world;
    let mut clients = world.clients(world.site(consumer))?;
    let mut held = Weights::new();
    let mut newest = VersionedList::default();

    while !world.is_over() {
        let pool = &pool;
        let read =
            context.ask(&mut clients, |node| async move { pool.read(node.as_ref(), true).await });
        if let Ok(received) = read.await {
            newest.advance(received);
            let weights = newest.weights();
            if weights != held {
                held.clone_from(&weights);
                let at_us = world.clock.now_us();
                context.record(|it| it.lists.push(AdoptedList { consumer, at_us, weights }));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
