//! Tests with malformed input. The coverage-guided fuzzers in `fuzz/` search for more cases.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::super::*;
use super::random::{request, response};
use super::{bytes, decoded, encoded};
use crate::types::Code;

/// The maximum factor by which a value can grow when it is decoded and encoded again. An invalid
/// byte becomes U+FFFD, which takes three bytes.
const GROWTH_MAX: usize = 3;

/// A corruption at some position: overwrite a byte or an integer, truncate, or insert bytes.
#[derive(Clone, Debug)]
enum Damage {
    Byte(Index, u8),
    Int(Index, i32),
    Cut(Index),
    Insert(Index, Vec<u8>),
}

fn damage() -> impl Strategy<Value = Damage> {
    let edge_cases = prop_oneof![
        Just(-1),
        Just(-2),
        Just(i32::MIN),
        Just(i32::MAX),
        Just(1 << 24),
        -16..200i32,
        any::<i32>(),
    ];

    prop_oneof![
        2 => (any::<Index>(), any::<u8>()).prop_map(|(index, byte)| Damage::Byte(index, byte)),
        4 => (any::<Index>(), edge_cases).prop_map(|(index, int)| Damage::Int(index, int)),
        1 => any::<Index>().prop_map(Damage::Cut),
        1 => (any::<Index>(), vec(any::<u8>(), 1..12)).prop_map(|(index, extra)| Damage::Insert(index, extra)),
    ]
}

fn damaged(mut bytes: Vec<u8>, damages: &[Damage]) -> Vec<u8> {
    for damage in damages {
        let offset_of = |index: &Index| index.index(bytes.len() + 1);
        match damage {
            Damage::Byte(index, byte) => {
                let offset = offset_of(index);
                if let Some(old) = bytes.get_mut(offset) {
                    *old = *byte;
                }
            }
            Damage::Int(index, int) => {
                let offset = offset_of(index);
                if let Some(old) = bytes.get_mut(offset..offset + 4) {
                    old.copy_from_slice(&int.to_be_bytes());
                }
            }
            Damage::Cut(index) => bytes.truncate(offset_of(index)),
            Damage::Insert(index, extra) => {
                let offset = offset_of(index);
                bytes.splice(offset..offset, extra.iter().copied());
            }
        }
    }
    bytes
}

/// Checks that `body` either fails to decode as a request, or round-trips without growing too much.
fn check_request(opcode: i32, body: &[u8]) -> Result<(), TestCaseError> {
    let Ok(request) = Request::decode(opcode, body) else { return Ok(()) };
    prop_assert_eq!(request.opcode(), opcode);
    let reencoded = bytes(|writer| request.encode(writer));
    prop_assert!(
        reencoded.len() <= body.len() * GROWTH_MAX,
        "{} of {}",
        reencoded.len(),
        body.len()
    );
    prop_assert_eq!(Request::decode(opcode, &reencoded), Ok(request));
    Ok(())
}

/// Like `check_request`, for a reply.
fn check_response(opcode: i32, body: &[u8]) -> Result<(), TestCaseError> {
    let Ok(response) = Response::decode(opcode, body) else { return Ok(()) };
    let reencoded = bytes(|writer| response.encode(writer));
    prop_assert!(
        reencoded.len() <= body.len() * GROWTH_MAX,
        "{} of {}",
        reencoded.len(),
        body.len()
    );
    prop_assert_eq!(Response::decode(opcode, &reencoded), Ok(response));
    Ok(())
}

/// Returns a configuration with more cases than the default, because each case is cheap.
fn many_cases() -> ProptestConfig {
    let default = ProptestConfig::default();
    ProptestConfig { cases: default.cases.saturating_mul(8), ..default }
}

fn opcode() -> impl Strategy<Value = i32> {
    prop_oneof![-12..120i32, any::<i32>()]
}

proptest! {
    #![proptest_config(many_cases())]

    #[test]
    fn damaged_requests_are_rejected_or_round_trip(
        request in request(),
        damages in vec(damage(), 1..5),
        other in prop::option::weighted(0.2, opcode()),
    ) {
        let body = damaged(bytes(|writer| request.encode(writer)), &damages);
        check_request(other.unwrap_or(request.opcode()), &body)?;
    }

    #[test]
    fn damaged_responses_are_rejected_or_round_trip(
        (opcode, response) in response(),
        damages in vec(damage(), 1..5),
    ) {
        check_response(opcode, &damaged(bytes(|writer| response.encode(writer)), &damages))?;
    }

    #[test]
    fn random_bytes_are_rejected_or_round_trip(
        opcode in opcode(),
        body in vec(prop_oneof![3 => Just(0u8), 1 => Just(0xff), 2 => any::<u8>()], 0..200),
    ) {
        check_request(opcode, &body)?;
        check_response(opcode, &body)?;

        if let Ok(request) = Reader::new(&body).read::<ConnectRequest>() {
            prop_assert!(encoded(&request).len() <= body.len());
            prop_assert_eq!(decoded(&encoded(&request)), Ok(request));
        }
        if let Ok(event) = Reader::new(&body).read::<WatcherEvent>() {
            prop_assert_eq!(decoded(&encoded(&event)), Ok(event));
        }
        if let Ok(Some(frame)) = split_frame(&body, 64) {
            prop_assert!(frame.len() <= 64);
        }
    }
}

#[test]
fn a_length_without_its_bytes_is_not_trusted() {
    for opcode in [opcodes::SET_WATCHES, opcodes::CREATE] {
        let body = [&[0; 8], &i32::MAX.to_be_bytes()[..]].concat();
        assert_eq!(Request::decode(opcode, &body), Err(DecodeError::Short));
    }

    let huge_length = i32::MAX.to_be_bytes();
    assert_eq!(decoded::<Vec<String>>(&huge_length), Err(DecodeError::Short));
    assert_eq!(decoded::<String>(&huge_length), Err(DecodeError::Short));
    assert_eq!(decoded::<String>(&i32::MIN.to_be_bytes()), Err(DecodeError::Length(i32::MIN)));
}

#[test]
fn a_frame_that_is_too_long_is_rejected_before_it_arrives() {
    assert_eq!(split_frame(&[0, 0, 0], 10), Ok(None));
    assert_eq!(split_frame(&[0, 0, 0, 2, 7], 10), Ok(None));
    assert_eq!(split_frame(&[0, 0, 0, 2, 7, 8, 9], 10), Ok(Some(&[7, 8][..])));
    assert_eq!(split_frame(&[0, 0, 0, 11], 10), Err(DecodeError::FrameLength(11)));
    assert_eq!(split_frame(&[255, 255, 255, 255], 10), Err(DecodeError::FrameLength(-1)));
    assert_eq!(split_frame(b"ruok", 1 << 20), Err(DecodeError::FrameLength(0x7275_6f6b)));
}

#[test]
fn decode_errors_map_to_zookeepers_codes() {
    let code = |opcode, body: &[u8]| Request::decode(opcode, body).map_err(DecodeError::code);
    assert_eq!(code(999, &[]), Err(Code::Unimplemented));
    assert_eq!(code(-10, &[]), Err(Code::Unimplemented));
    assert_eq!(code(opcodes::EXISTS, &[0, 0, 0]), Err(Code::MarshallingError));
    assert_eq!(code(opcodes::EXISTS, &[0, 0, 0, 1, 0xff, 0]), Err(Code::BadArguments));
}

#[test]
fn a_multi_rejects_ops_of_the_wrong_kind_and_nested_multis() {
    let read = Request::Read(ReadOp::GetData(PathWatch { path: "/a".into(), watch: false }));
    for (inner, outer) in [
        (opcodes::GET_DATA, opcodes::MULTI),
        (opcodes::MULTI, opcodes::MULTI),
        (opcodes::CREATE, opcodes::MULTI_READ),
        (opcodes::MULTI_READ, opcodes::MULTI_READ),
        (-1, opcodes::MULTI),
    ] {
        let body = bytes(|writer| {
            inner.write(writer);
            false.write(writer);
            (-1).write(writer);
            read.encode(writer);
        });
        assert_eq!(Request::decode(outer, &body), Err(DecodeError::NotInMulti(inner)));
    }
}
