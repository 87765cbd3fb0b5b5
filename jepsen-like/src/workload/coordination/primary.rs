//! A replica of a shard, which competes for the primary's role and records when it acts in it.

use std::time::Duration;

use rand::Rng;

use super::{Context, Recipe, lock, seniority};
use crate::clock::Clock;
use crate::history::coordination::Term;

/// How often a replica checks whether its role has changed.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The delay between the starts of a shard's replicas, which puts each shard's first primary at a
/// different site.
const STAGGER_MS: u64 = 400;
/// How long a crashed replica stays down.
const RESTART_MS: u64 = 1_000;

/// Tracks the periods in which one replica acts as the primary.
pub(super) struct Role {
    clock: Clock,
    pub(super) shard: u8,
    pub(super) site: u8,
    terms: Vec<Term>,
}

impl Role {
    fn new(clock: Clock, shard: u8, site: u8) -> Role {
        Role { clock, shard, site, terms: Vec::new() }
    }

    /// Acts as the primary from now until `until_us`. A real primary compares that deadline with
    /// its clock before each write, so the term ends then even if the replica is waiting for a
    /// response.
    pub(super) fn act_until(&mut self, until_us: u64) {
        let Role { clock, shard, site, .. } = *self;
        let from_us = clock.now_us();
        match self.terms.last_mut() {
            Some(term) if term.until_us > from_us => term.until_us = term.until_us.max(until_us),
            _ if until_us > from_us => self.terms.push(Term { shard, site, from_us, until_us }),
            _ => {}
        }
    }

    /// Stops acting as the primary.
    pub(super) fn step_down(&mut self) {
        if let Some(term) = self.terms.last_mut() {
            term.until_us = term.until_us.min(self.clock.now_us());
        }
    }
}

/// Runs the replica of `shard` at `site` until the run ends. It crashes once, at a time that
/// depends only on the seed, and then restarts.
pub(super) async fn run_replica(context: Context, shard: u8, site: u8) -> Result<(), String> {
    let world = &context.world;
    let turn = (site - 1 + world.nodes - shard % world.nodes) % world.nodes;
    let start_ms = world.clock.now_ms() + u64::from(turn) * STAGGER_MS;

    // In a named scenario, this leaves the first half of the outage free of crashes.
    let mut random = world.random(u32::from(shard) << 8 | u32::from(site));
    let crash_ms = random.random_range(world.end_ms / 10 * 4..=world.end_ms / 10 * 8);

    let mut role = Role::new(world.clock, shard, site);
    let mut unguarded = Role::new(world.clock, shard, site);
    for (from_ms, until_ms) in [(start_ms, crash_ms), (crash_ms + RESTART_MS, world.end_ms)] {
        let clients = world.clients(site)?;
        let life = async {
            world.clock.sleep_until_ms(from_ms).await;
            match context.recipe {
                Recipe::Consistent => lock::compete(&context, clients, &mut role).await,
                Recipe::Available => {
                    seniority::compete(&context, clients, &mut role, &mut unguarded).await;
                }
            }
        };
        tokio::select! {
            () = life => {}
            () = world.clock.sleep_until_ms(until_ms) => {}
        }

        role.step_down();
        unguarded.step_down();
    }

    context.record(|recorded| {
        recorded.terms.extend(role.terms);
        if let Some(terms) = &mut recorded.unguarded_terms {
            terms.extend(unguarded.terms);
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Clock, Role};

    #[tokio::test(start_paused = true)]
    async fn a_term_ends_at_its_deadline_unless_it_is_extended_in_time() {
        let mut role = Role::new(Clock::start(), 0, 1);
        let advance = |ms| tokio::time::advance(Duration::from_millis(ms));

        role.act_until(3_000);
        advance(2).await;
        role.act_until(5_000);
        advance(4).await;
        role.act_until(5_500);
        role.act_until(9_000);
        advance(1).await;
        role.step_down();

        let terms: Vec<_> = role.terms.iter().map(|term| (term.from_us, term.until_us)).collect();
        assert_eq!(terms, [(0, 5_000), (6_000, 7_000)]);
    }
}
