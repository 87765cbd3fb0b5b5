//! Black-box tests of the built binary, with real processes, sockets, disks and signals.
//!
//! Each file covers one topic. Random choices come from a seed that is printed, and `ROOST_SEED`
//! reproduces a run. For longer runs, set `ROOST_CRASH_ROUNDS=50`, `ROOST_FAILOVERS=200` or
//! `ROOST_DRILLS=20`.

mod agent;
mod alive;
mod backup;
mod bounds;
mod by_service;
mod cli;
mod copies;
mod crash;
mod descriptors;
mod dev;
mod doctor;
mod drain;
mod dump;
mod ended;
mod etcd;
mod failover;
mod fields;
mod harness;
mod hostile;
mod ledger;
mod load;
mod manual;
mod members;
mod mirror;
mod mistakes;
mod mixed_versions;
mod monitoring;
mod operator;
mod panics;
mod pause;
mod policy;
mod prepare;
mod protocols;
mod quorum;
mod reference_pages;
mod refusal;
mod released;
mod released_scripts;
mod released_sdk;
mod restart;
mod restore;
mod run;
mod sdk;
mod secrets;
mod store;
mod tls;
mod undo;
mod undo_locks;
mod upgrade;
mod watch;
mod zookeeper;
mod zookeeper_server;
