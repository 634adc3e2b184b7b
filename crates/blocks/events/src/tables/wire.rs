//! Reads and writes single fields of a stored record in Protobuf's wire format, where decoding the whole record would cost too much.

use prost::encoding;

const VARINT: u8 = encoding::WireType::Varint as u8;
const DELIMITED: u8 = encoding::WireType::LengthDelimited as u8;
/// The key of the payload of a [`Message`](super::Message).
const DATA_KEY: u8 = 1 << 3 | DELIMITED;
/// A number of so many bytes cannot overflow.
const SAFE_VARINT_BYTES: usize = 9;

/// The value of the length-delimited field `wanted`.
pub(super) fn delimited(stored: &[u8], wanted: u32) -> Option<&[u8]> {
    let mut stored = field(stored, wanted)?;
    let length = usize::try_from(encoding::decode_varint(&mut stored).ok()?).ok()?;
    stored.get(..length)
}

/// The rest of a stored record, starting at the value of the field `wanted`.
pub(super) fn field(mut stored: &[u8], wanted: u32) -> Option<&[u8]> {
    // Each delivery asks for several fields that are mostly absent, so the usual forms are passed over without the decoder.
    // Those have a key of one byte: the tag, and the wire type in the three lowest bits.
    while let [key @ 8..0x80, value @ ..] = stored {
        let wire_type = key & 7;
        if u32::from(key >> 3) == wanted {
            break;
        }
        let size = match (wire_type, value) {
            (DELIMITED, [length @ ..0x80, ..]) => 1 + usize::from(*length),
            (DELIMITED, [low, high @ ..0x80, ..]) => {
                2 + usize::from(low & 0x7f) + (usize::from(*high) << 7)
            }
            (VARINT, _) => match value.iter().take(SAFE_VARINT_BYTES).position(|byte| *byte < 0x80)
            {
                Some(last) => last + 1,
                None => break,
            },
            _ => break,
        };
        stored = value.get(size..)?;
    }
    decode_to_field(stored, wanted)
}

/// The same for fields of any form.
pub(super) fn decode_to_field(mut stored: &[u8], wanted: u32) -> Option<&[u8]> {
    while !stored.is_empty() {
        let (tag, wire_type) = encoding::decode_key(&mut stored).ok()?;
        if tag == wanted {
            return Some(stored);
        }
        encoding::skip_field(wire_type, tag, &mut stored, encoding::DecodeContext::default())
            .ok()?;
    }
    None
}

/// The payload of a stored [`Message`](super::Message) that begins with it, and the fields after that.
pub(super) fn leading_data(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = stored.strip_prefix(&[DATA_KEY])?;
    let length = usize::try_from(encoding::decode_varint(&mut rest).ok()?).ok()?;
    rest.split_at_checked(length)
}

/// Writes the payload with which [`leading_data`] begins. Protobuf omits an empty one.
pub(super) fn put_leading_data(data: &[u8], stored: &mut Vec<u8>) {
    if !data.is_empty() {
        stored.push(DATA_KEY);
        encoding::encode_varint(data.len() as u64, stored);
        stored.extend_from_slice(data);
    }
}
