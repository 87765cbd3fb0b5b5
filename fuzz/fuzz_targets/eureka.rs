//! Fuzzes a Eureka request. The input is the URL, then a newline and the body.
#![no_main]
#![allow(dead_code, missing_docs)]

use libfuzzer_sys::fuzz_target;

// Include only the parsers, because the rest of the server takes minutes to compile.
#[path = "../../src/protocols/eureka/format.rs"]
mod format;
#[path = "../../src/protocols/eureka/instance.rs"]
mod instance;
#[path = "../../src/protocols/eureka/page.rs"]
mod page;
#[path = "../../src/protocols/eureka/request.rs"]
mod request;
#[path = "../../src/protocols/eureka/testing.rs"]
mod testing;

/// Replaces the server's writer, whose compression depends on the rest of the server.
mod body {
    #[derive(Default)]
    pub(super) struct BodyWriter {
        pub(super) text: String,
    }

    impl BodyWriter {
        pub(super) fn compress_chunk(&mut self) {}
    }
}

fuzz_target!(|request: &[u8]| testing::check(request));
