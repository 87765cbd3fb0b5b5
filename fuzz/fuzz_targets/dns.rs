//! Fuzzes a DNS query as received over UDP.
#![no_main]
#![allow(dead_code, missing_docs)]

use libfuzzer_sys::fuzz_target;
// The included files refer to these modules through `crate::`.

// Include only the parsers, because the rest of the server takes minutes to compile.
#[path = "../../src/protocols/dns/answer.rs"]
mod answer;
#[path = "../../src/protocols/dns/limits.rs"]
mod limits;
#[path = "../../src/protocols/dns/name.rs"]
mod name;
#[path = "../../src/protocols/dns/testing.rs"]
mod testing;

fuzz_target!(|query: &[u8]| testing::check(query));
