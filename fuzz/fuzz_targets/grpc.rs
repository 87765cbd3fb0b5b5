//! Fuzzes gRPC message framing. The first byte sets the size of the chunks in which the rest of the
//! input arrives.
#![no_main]
#![allow(dead_code, missing_docs)]

use libfuzzer_sys::fuzz_target;

// Include only the parser, because the rest of the server takes minutes to compile.
#[path = "../../src/protocols/http_server/frame.rs"]
mod frame;
#[path = "../../src/protocols/http_server/frame/testing.rs"]
mod testing;

use frame::{Parts, take_message};

fuzz_target!(|stream: &[u8]| testing::check(stream));
