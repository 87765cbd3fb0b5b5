//! Checks the size of a transaction before it is decoded. An empty operation takes two bytes on the
//! wire, but hundreds once decoded.

use std::iter;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use roost_core::limits::{KEY_REQUESTS_TOTAL_MAX, KEY_TXN_LEVELS_MAX};

/// Returns whether an encoded transaction is within the limits on comparisons, operations and
/// nesting.
pub(super) fn is_within_limits(txn: &[u8]) -> bool {
    remaining_budget(txn, KEY_TXN_LEVELS_MAX, KEY_REQUESTS_TOTAL_MAX).is_some()
}

/// Deducts the comparisons and operations of an encoded transaction from `budget`, and returns what
/// is left. Returns `None` if there are too many, or if transactions are nested more than `levels`
/// deep.
fn remaining_budget(txn: &[u8], levels: usize, mut budget: usize) -> Option<usize> {
    // The field numbers of `TxnRequest.compare` and `RequestOp.request_txn`.
    const COMPARE: u32 = 1;
    const REQUEST_TXN: u32 = 4;

    for (number, element) in delimited_fields(txn) {
        budget = budget.checked_sub(1)?;
        if number == COMPARE {
            continue;
        }

        for (op_number, nested) in delimited_fields(element) {
            if op_number == REQUEST_TXN {
                budget = remaining_budget(nested, levels.checked_sub(1)?, budget)?;
            }
        }
    }
    Some(budget)
}

/// Iterates over the length-delimited fields of an encoded message, with their field numbers. Stops
/// at malformed input, which decoding will reject anyway.
fn delimited_fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    iter::from_fn(move || {
        loop {
            let (number, wire_type) = decode_key(&mut message).ok()?;
            if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                let (payload, rest) = message.split_at_checked(length)?;
                message = rest;
                return Some((number, payload));
            }
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
        }
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::super::messages::{PutRequest, RequestOp, TxnRequest};
    use super::*;

    #[test]
    fn oversized_transactions_are_detected_before_decoding() {
        let requests = |count| vec![RequestOp::default(); count];
        let txn = |success| TxnRequest { success, ..TxnRequest::default() };
        let nested = |txn| RequestOp { request_txn: Some(txn), ..RequestOp::default() };
        let check = |txn: &TxnRequest| is_within_limits(&txn.encode_to_vec());

        assert!(check(&txn(requests(KEY_REQUESTS_TOTAL_MAX))));
        assert!(!check(&txn(requests(KEY_REQUESTS_TOTAL_MAX + 1))));
        assert!(!check(&txn(vec![nested(txn(requests(KEY_REQUESTS_TOTAL_MAX)))])));

        let mut deep = txn(requests(1));
        for _ in 0..KEY_TXN_LEVELS_MAX {
            deep = txn(vec![nested(deep)]);
        }
        assert!(check(&deep));
        assert!(!check(&txn(vec![nested(deep)])));

        // A value that looks like a transaction is not counted.
        let value = txn(requests(KEY_REQUESTS_TOTAL_MAX)).encode_to_vec().into();
        let put = PutRequest { value, ..PutRequest::default() };
        assert!(check(&txn(vec![RequestOp { request_put: Some(put), ..RequestOp::default() }])));
    }

    /// The check uses functions that prost does not document, and stops where they fail. If prost
    /// decoded more than they can skip, a client could hide any number of operations behind it.
    #[test]
    fn no_prefix_hides_operations_that_prost_decodes() {
        let success = vec![RequestOp::default(); 16];
        let operations = TxnRequest { success, ..TxnRequest::default() }.encode_to_vec();

        // Field 9 is unknown, so decoding skips it whatever its wire type is.
        let valid: [&[u8]; 7] = [
            b"\x48\xff\xff\x01",                     // A varint.
            b"\x49\x00\x00\x00\x00\x00\x00\x00\x00", // 64 bits.
            b"\x4a\x02\xff\xff",                     // Bytes.
            b"\x4b\x4b\x48\x01\x4c\x4c",             // Nested groups.
            b"\x4d\x00\x00\x00\x00",                 // 32 bits.
            b"\xc8\x80\x00\x01",                     // A key that is longer than necessary.
            b"\x12\x80\x80\x00",                     // A length that is longer than necessary.
        ];
        for prefix in valid {
            assert!(TxnRequest::decode(&*[prefix, &operations].concat()).is_ok(), "{prefix:?}");
        }

        let all_short = (0..=u16::MAX).map(|bytes| bytes.to_be_bytes().to_vec());
        for prefix in valid.map(<[u8]>::to_vec).into_iter().chain(all_short) {
            let encoded = [&*prefix, &operations].concat();
            let Ok(txn) = TxnRequest::decode(&*encoded) else { continue };

            let decoded = txn.compare.len() + txn.success.len() + txn.failure.len();
            let counted = 100 - remaining_budget(&encoded, KEY_TXN_LEVELS_MAX, 100).unwrap();
            assert!(counted >= decoded, "{prefix:?}: counted {counted} of {decoded}");
        }
    }
}
