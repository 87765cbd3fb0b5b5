//! Fuzzes a Consul request. The input is the query string, then a newline and the body.
#![no_main]
#![allow(dead_code, missing_docs)]

use libfuzzer_sys::fuzz_target;

// Include only the parsers, because the rest of the server takes minutes to compile.
#[path = "../../src/protocols/consul/definition.rs"]
mod definition;
#[path = "../../src/protocols/consul/duration.rs"]
mod duration;
#[path = "../../src/protocols/consul/filter.rs"]
mod filter;
#[path = "../../src/protocols/consul/query_options.rs"]
mod query_options;
#[path = "../../src/protocols/consul/testing.rs"]
mod testing;

fuzz_target!(|request: &[u8]| testing::check(request));
