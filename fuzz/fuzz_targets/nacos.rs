//! Fuzzes a Nacos registration. The input is the service name, then a newline and the instance as
//! JSON.
#![no_main]
#![allow(dead_code, missing_docs)]

use libfuzzer_sys::fuzz_target;

// Include only the parsers, because the rest of the server takes minutes to compile.
#[path = "../../src/protocols/nacos/fields.rs"]
mod fields;
#[path = "../../src/protocols/nacos/instance.rs"]
mod instance;
#[path = "../../src/protocols/nacos/name.rs"]
mod name;
#[path = "../../src/protocols/nacos/testing.rs"]
mod testing;

fuzz_target!(|request: &[u8]| testing::check(request));
