//! Black-box tests of the built binary, with real processes, sockets, disks and signals.
//!
//! Each file covers one topic. Random choices come from a seed that is printed, and `ROOST_SEED`
//! reproduces a run. `ROOST_FULL=1` runs as many rounds as CI does. For longer runs, set
//! `ROOST_CRASH_ROUNDS=50`, `ROOST_FAILOVERS=200` or `ROOST_DRILLS=20`.

// Some tests need `/proc`, namespaces, or more loopback addresses than 127.0.0.1. They are compiled
// only on Linux, which leaves their helpers unused elsewhere.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))]

mod agent;
mod alive;
mod assets;
mod automatic;
mod backup;
mod bench;
#[cfg(target_os = "linux")]
mod block;
#[cfg(target_os = "linux")]
mod bounds;
mod by_service;
#[cfg(target_os = "linux")]
mod capacity;
mod cli;
#[cfg(target_os = "linux")]
mod container;
#[cfg(target_os = "linux")]
mod copies;
mod crash;
#[cfg(target_os = "linux")]
mod descriptors;
#[cfg(target_os = "linux")]
mod dev;
mod doctor;
mod drain;
mod dump;
mod ended;
mod etcd;
mod failover;
mod fences;
mod fields;
mod first_response;
mod harness;
mod histories;
mod hostile;
mod kv;
#[cfg(target_os = "linux")]
mod large_requests;
#[cfg(target_os = "linux")]
mod layouts;
mod ledger;
mod links;
mod load;
mod lock_holders;
mod locks;
mod logging;
mod manual;
mod members;
#[cfg(target_os = "linux")]
mod memory;
mod mirror;
mod mirror_kubernetes;
mod mistakes;
mod mixed_versions;
mod monitoring;
mod monitors;
mod operator;
mod panics;
mod pause;
mod policy;
mod prepare;
mod protocols;
mod quorum;
mod readers;
mod reference_pages;
mod refusal;
mod released;
mod released_api;
mod released_scripts;
mod released_sdk;
#[cfg(target_os = "linux")]
mod reserves;
mod restart;
mod restore;
#[cfg(target_os = "linux")]
mod run;
mod sdk;
mod sdk_behaviours;
mod sdk_followers;
mod sdk_tree;
mod secrets;
mod session_close;
mod site_links;
mod sites;
mod store;
mod strict;
mod subscribers;
mod terminal;
mod textbook;
mod threads;
mod tls;
#[cfg(target_os = "linux")]
mod top;
mod undo;
mod undo_keys;
mod undo_locks;
#[cfg(target_os = "linux")]
mod undo_random;
mod upgrade;
#[path = "../released/versions.rs"]
mod versions;
mod watch;
mod zookeeper;
mod zookeeper_server;
