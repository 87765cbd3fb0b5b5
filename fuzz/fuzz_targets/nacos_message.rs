//! Fuzzes a Nacos gRPC message, without its frame header.
#![no_main]
#![allow(dead_code, missing_docs)]

use libfuzzer_sys::fuzz_target;

// Include only the parsers, because the rest of the server takes minutes to compile.
#[path = "../../src/cluster/fair_limit.rs"]
mod fair_limit;
#[path = "../../src/protocols/nacos/fields.rs"]
mod fields;
#[path = "../../src/protocols/nacos/frame.rs"]
mod frame;
#[path = "../../src/protocols/http_server/json_memory.rs"]
mod json_memory;
#[path = "../../src/protocols/http_server/frame.rs"]
mod parts;
#[path = "../../src/protocols/nacos/frame/testing.rs"]
mod testing;

mod http_server {
    pub(crate) use crate::json_memory::estimate_memory;

    pub(crate) mod grpc {
        pub(crate) use crate::parts::Parts;
    }
}

// The included files name `fair_limit` by its crate, which is too slow to compile for fuzzing.
extern crate self as roost_cluster;

use frame::{ClientMessage, encode_message};

fuzz_target!(|message: &[u8]| testing::check(message));
