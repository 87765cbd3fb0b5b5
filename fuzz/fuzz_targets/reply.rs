//! Fuzzes the client's decoding of ZooKeeper messages. The input is the request's opcode, followed
//! by a reply or an event.
#![no_main]

use libfuzzer_sys::fuzz_target;
use roost_core::jute::{Reader, ReplyHeader, Response, WatcherEvent, append_message, xids};

/// The worst-case growth when re-encoding: an invalid UTF-8 byte becomes U+FFFD, which takes three
/// bytes.
const GROWTH_MAX: usize = 3;

fuzz_target!(|bytes: &[u8]| {
    let mut reader = Reader::new(bytes);
    let Ok(opcode) = reader.read::<i32>() else { return };
    let Ok(header) = reader.read::<ReplyHeader>() else { return };
    if header.xid == xids::EVENT {
        let _ = reader.read::<WatcherEvent>();
        return;
    }

    let Ok(response) = Response::decode(opcode, reader.rest()) else { return };
    let mut out = Vec::new();
    append_message(&mut out, &ReplyHeader { err: 0, ..header }, |writer| response.encode(writer));
    assert!(out.len() <= bytes.len() * GROWTH_MAX);
    assert_eq!(Response::decode(opcode, &out[20..]), Ok(response));
});
