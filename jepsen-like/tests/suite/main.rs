//! End-to-end tests of the suite: its binary, its script and its report. They share one test
//! binary, because each test mostly waits for its own clusters, so they can run in parallel.

#![cfg(target_os = "linux")]

mod baseline;
mod browser;
mod compare;
mod configuration;
mod long;
mod porcupine;
mod strict;
