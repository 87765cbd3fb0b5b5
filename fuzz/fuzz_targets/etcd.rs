//! Fuzzes an etcd transaction, encoded as Protobuf or JSON.
#![no_main]
#![allow(dead_code, missing_docs)]

use libfuzzer_sys::fuzz_target;

// Include only the parsers, because the rest of the server takes minutes to compile.
#[path = "../../src/protocols/etcd/gateway.rs"]
mod gateway;
#[path = "../../src/protocols/etcd/messages.rs"]
mod messages;
#[path = "../../src/protocols/etcd/size.rs"]
mod size;
#[path = "../../src/protocols/etcd/testing.rs"]
mod testing;

fuzz_target!(|request: &[u8]| testing::check(request));
