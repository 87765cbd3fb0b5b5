//! Fuzzes a ZooKeeper request frame after the handshake: the header and the body.
#![no_main]

use libfuzzer_sys::fuzz_target;
use roost_core::jute::{Reader, Request, RequestHeader, append_message};

/// The worst-case growth when re-encoding: an invalid UTF-8 byte becomes U+FFFD, which takes three
/// bytes.
const GROWTH_MAX: usize = 3;

fuzz_target!(|frame: &[u8]| {
    let mut reader = Reader::new(frame);
    let Ok(header) = reader.read::<RequestHeader>() else { return };
    let Ok(request) = Request::decode(header.opcode, reader.rest()) else { return };
    assert_eq!(request.opcode(), header.opcode);

    let mut out = Vec::new();
    append_message(&mut out, &header, |writer| request.encode(writer));
    assert!(out.len() <= 4 + frame.len() * GROWTH_MAX);
    assert_eq!(Request::decode(header.opcode, &out[12..]), Ok(request));
});
