//! Fuzzes the requests on one xDS stream. Each is prefixed with a one-byte length.
#![no_main]
#![allow(dead_code, missing_docs)]

use libfuzzer_sys::fuzz_target;

// Include only the parsers, because the rest of the server takes minutes to compile.
#[path = "../../src/protocols/xds/messages.rs"]
mod messages;
#[path = "../../src/protocols/xds/resources.rs"]
mod resources;
#[path = "../../src/protocols/xds/subscribed.rs"]
mod subscribed;
#[path = "../../src/protocols/xds/testing.rs"]
mod testing;

fuzz_target!(|requests: &[u8]| testing::check(requests));
