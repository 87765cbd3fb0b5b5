//! Differential tests against ZooKeeper.
//!
//! The same random history of requests from several sessions is sent to both systems. Every
//! response, stat and event must match, apart from zxids and timestamps. `allowed.rs` lists the
//! permitted differences, each with a name and a reason.
//!
//! The history is derived from a seed. Each step completes on both systems before the next one
//! starts, so events have a well-defined position: a step's events reach every other session before
//! that session's next response.
//!
//! Runs are deterministic. `ROOST_OPS` and `ROOST_SEED` change the history, and `ROOST_DIFFERENCES`
//! lets a run continue past the first difference. `ROOST_RIVAL=zookeeper` compares ZooKeeper with a
//! second ZooKeeper, which shows whether a difference is caused by the test itself.

mod allowed;
mod compare;
mod connection;
mod generate;
// These tests use only part of the blackbox harness.
#[path = "../blackbox/harness.rs"]
#[allow(dead_code)]
mod harness;
mod history;
mod servers;
#[path = "../blackbox/zookeeper_server.rs"]
#[allow(dead_code)]
mod zookeeper_server;

use harness::from_env;
use history::History;
use servers::Server;

#[test]
#[ignore = "needs ZooKeeper: scripts/install-zookeeper.sh"]
fn roost_answers_as_zookeeper_does() {
    compare(1, 1, 10_000);
}

#[test]
#[ignore = "needs ZooKeeper: scripts/install-zookeeper.sh"]
fn three_nodes_answer_as_one_zookeeper_does() {
    compare(3, 2, 4_000);
}

/// Compares a roost cluster of `nodes` nodes with ZooKeeper, using a history of `ops` requests
/// generated from `seed`. Environment variables can override both.
fn compare(nodes: u64, seed: u64, ops: u64) {
    let seed = from_env("ROOST_SEED", seed);
    let ops = from_env("ROOST_OPS", ops);
    println!("ROOST_SEED={seed} ROOST_OPS={ops}, nodes: {nodes}");

    let zookeeper = Server::zookeeper();
    let ours = match std::env::var("ROOST_RIVAL").as_deref() {
        Ok("zookeeper") => Server::zookeeper(),
        _ => Server::roost(nodes),
    };

    let differences_max = from_env("ROOST_DIFFERENCES", 1) as usize;
    let mut history = History::new(seed, &ours, &zookeeper, differences_max);
    history.run(ops);
    println!("{}", history.summary());
}
