//! The built program as its users have it: real processes, sockets, disks and signals.
//!
//! Each file has one theme. Random choices come from a seed that is printed; `ROOST_SEED` repeats it.
//! Longer forms: `ROOST_CRASH_ROUNDS=50`, `ROOST_FAILOVERS=200`, `ROOST_DRILLS=20`.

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
mod refusal;
mod released;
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
