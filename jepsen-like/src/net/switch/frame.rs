//! Parses the destination of Ethernet frames and fills in their checksums.

const HEADER: usize = 14;
const ARP: [u8; 2] = [0x08, 0x06];
const IPV4: [u8; 2] = [0x08, 0x00];
const TCP: u8 = 6;
const UDP: u8 = 17;

/// The destination of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The port with this number.
    Port(u8),
    /// Every port except the one that the frame came from.
    All,
}

/// Returns the destination of `frame`, or `None` if it is neither ARP nor IPv4.
pub(super) fn destination(frame: &[u8]) -> Option<Destination> {
    let kind = frame.get(12..HEADER)?;
    if kind != ARP && kind != IPV4 {
        return None;
    }

    // The lowest bit of the first byte marks a multicast or broadcast address.
    Some(if frame[0] & 1 == 1 { Destination::All } else { Destination::Port(frame[5]) })
}

/// Fills in the checksum of a TCP segment or UDP datagram. The sending kernel offloads that to the
/// network card, which a veth does not have. Other frames are left unchanged.
pub(super) fn fill_checksum(frame: &mut [u8]) {
    let _ = try_fill_checksum(frame);
}

fn try_fill_checksum(frame: &mut [u8]) -> Option<()> {
    if frame.get(12..HEADER)? != IPV4 {
        return None;
    }

    let packet = frame.get_mut(HEADER..)?;
    let header_len = usize::from(packet.first()? & 0x0f) * 4;
    let total_len = usize::from(u16::from_be_bytes([*packet.get(2)?, *packet.get(3)?]));
    // An IP fragment has no checksum of its own.
    let is_fragment = u16::from_be_bytes([*packet.get(6)?, *packet.get(7)?]) & 0x3fff != 0;
    let protocol = *packet.get(9)?;
    let offset = match protocol {
        TCP => 16,
        UDP => 6,
        _ => return None,
    };

    let address_sum = sum(packet.get(12..20)?);
    let segment = packet.get_mut(header_len..total_len)?;
    if is_fragment || segment.len() < offset + 2 {
        return None;
    }

    // The checksum is the one's complement sum of the pseudo-header and the segment.
    segment[offset..offset + 2].fill(0);
    let length = u64::try_from(segment.len()).ok()?;
    let mut sum = address_sum + u64::from(protocol) + length + sum(segment);
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    let mut checksum = !(sum as u16);
    if protocol == UDP && checksum == 0 {
        // In UDP, 0 means "no checksum".
        checksum = 0xffff;
    }

    segment[offset..offset + 2].copy_from_slice(&checksum.to_be_bytes());
    Some(())
}

/// Sums `bytes` as big-endian 16-bit words, padding an odd length with a zero.
fn sum(bytes: &[u8]) -> u64 {
    let words = bytes.chunks(2);
    words.map(|word| u64::from(u16::from_be_bytes([word[0], *word.get(1).unwrap_or(&0)]))).sum()
}

#[cfg(test)]
mod tests {
    use super::{ARP, Destination, HEADER, IPV4, TCP, UDP, destination, fill_checksum};

    /// Frames from port 1 (10.99.7.1) to port 2 (10.99.7.2) with correct checksums, each with its
    /// protocol and the offset of its checksum.
    const FRAMES: [(u8, usize, &str); 2] = [
        (
            UDP,
            6,
            "02000000000202000000000108004500002100004000401118040a6307010a63070204d2270f000d6d5868656c6c6f",
        ),
        (
            TCP,
            16,
            "02000000000202000000000108004500002d00004000400618030a6307010a63070204d2270f0000000100000002\
             501801f41b55000068656c6c6f",
        ),
    ];

    fn decode_hex(hex: &str) -> Vec<u8> {
        (0..hex.len())
            .step_by(2)
            .map(|index| u8::from_str_radix(&hex[index..index + 2], 16).unwrap())
            .collect()
    }

    #[test]
    fn checksums_ignore_the_old_value_and_trailing_padding() {
        for (protocol, offset, hex) in FRAMES {
            let expected = decode_hex(hex);
            let mut frame = expected.clone();
            frame[HEADER + 20 + offset] ^= 0xff;
            fill_checksum(&mut frame);
            assert_eq!(frame, expected, "{protocol}");

            // A short packet is padded to the minimum frame size.
            frame[HEADER + 20 + offset] ^= 0xff;
            frame.extend([7; 20]);
            fill_checksum(&mut frame);
            assert_eq!(frame[..expected.len()], expected, "{protocol}");
        }
    }

    #[test]
    fn frames_without_a_complete_segment_are_unchanged() {
        for (_, offset, hex) in FRAMES {
            let mut frame = decode_hex(hex);
            frame[HEADER + 20 + offset] ^= 0xff;

            for length in 0..frame.len() {
                let mut truncated = frame[..length].to_vec();
                fill_checksum(&mut truncated);
                assert_eq!(truncated, frame[..length], "{length}");
            }

            let other = |index: usize, byte: u8| {
                let mut other = frame.clone();
                other[index] = byte;
                other
            };
            // ICMP, a non-final fragment, and ARP.
            for mut other in [other(HEADER + 9, 1), other(HEADER + 6, 0x20), other(13, ARP[1])] {
                let before = other.clone();
                fill_checksum(&mut other);
                assert_eq!(other, before);
            }
        }
    }

    #[test]
    fn a_frame_goes_to_the_port_of_its_address_or_to_all() {
        let frame = |address: [u8; 6], kind: [u8; 2]| [&address[..], &[0; 6], &kind].concat();
        let node = [2, 0, 0, 0, 0, 3];
        assert_eq!(destination(&frame(node, IPV4)), Some(Destination::Port(3)));
        assert_eq!(destination(&frame([0xff; 6], ARP)), Some(Destination::All));
        assert_eq!(destination(&frame(node, [0x86, 0xdd])), None);
        assert_eq!(destination(&frame(node, IPV4)[..13]), None);
    }
}
