//! Encodes an event for a stream, straight from its envelope.
//!
//! Building the generated message first takes some thirty allocations, most of them for its extensions. A test holds the two together.

use super::{event::Event, grpc_app::convert};
use crate::envelope::{EnvelopeError, ExtensionValue};
use bytes::Bytes;
use prost::{
    Message,
    encoding::{WireType, encode_varint, encoded_len_varint},
};

// The field numbers of `TopicEventRequest`.
const ID: u8 = 1;
const ATTRIBUTES: [(u8, &str); 4] =
    [(2, "source"), (3, "type"), (4, "specversion"), (5, "datacontenttype")];
const TOPIC: u8 = 6;
const DATA: u8 = 7;
const PUBSUB_NAME: u8 = 8;
const PATH: u8 = 9;
const EXTENSIONS: u8 = 10;
// Those of `google.protobuf.Struct`, of an entry of its map, and of `google.protobuf.Value`.
const STRUCT_ENTRY: u8 = 1;
const ENTRY_NAME: u8 = 1;
const ENTRY_VALUE: u8 = 2;
const VALUE_STRING: u8 = 3;
/// Sizes below this are encoded as one byte.
const ONE_BYTE_SIZES: usize = 0x80;
/// The usual extensions fit into this.
const EXTENSIONS_BYTES: usize = 512;

/// `event` as an encoded `TopicEventRequest`.
pub(super) fn encode(event: &Event, pubsub: &str) -> Result<Bytes, EnvelopeError> {
    let Event { id, path, json, envelope, delivery, .. } = event;
    let mut out = Vec::with_capacity(json.len() + pubsub.len() + delivery.topic.len() + path.len());
    put(ID, id.as_bytes(), &mut out);
    for (field, name) in ATTRIBUTES {
        put(field, envelope.borrowed_text(name).unwrap_or_default().as_bytes(), &mut out);
    }
    put(TOPIC, delivery.topic.as_bytes(), &mut out);
    put(DATA, &envelope.borrowed_payload()?, &mut out);
    put(PUBSUB_NAME, pubsub.as_bytes(), &mut out);
    put(PATH, path.as_bytes(), &mut out);

    let mut extensions = Vec::with_capacity(EXTENSIONS_BYTES);
    for (name, value) in envelope.extension_values() {
        match value {
            ExtensionValue::Text(text) => {
                begin_entry(name, field_size(text.len()), &mut extensions);
                put(VALUE_STRING, text.as_bytes(), &mut extensions);
            }
            ExtensionValue::Json(json) => {
                let Ok(value) = serde_json::from_str(json) else { continue };
                let value = convert(value).encode_to_vec();
                begin_entry(name, value.len(), &mut extensions);
                extensions.extend(value);
            }
        }
    }
    put(EXTENSIONS, &extensions, &mut out);
    Ok(out.into())
}

/// Writes an entry of a `Struct` up to its value, which has `value_size` bytes.
fn begin_entry(name: &str, value_size: usize, out: &mut Vec<u8>) {
    begin(STRUCT_ENTRY, field_size(name.len()) + field_size(value_size), out);
    put(ENTRY_NAME, name.as_bytes(), out);
    begin(ENTRY_VALUE, value_size, out);
}

#[inline]
fn put(field: u8, content: &[u8], out: &mut Vec<u8>) {
    begin(field, content.len(), out);
    out.extend_from_slice(content);
}

/// Writes the key and the size of a field with a number below 16.
#[inline]
fn begin(field: u8, size: usize, out: &mut Vec<u8>) {
    let key = field << 3 | WireType::LengthDelimited as u8;
    if size < ONE_BYTE_SIZES {
        out.extend_from_slice(&[key, size as u8]);
    } else {
        out.push(key);
        encode_varint(size as u64, out);
    }
}

/// The size of a field with a number below 16 whose content has `size` bytes.
fn field_size(size: usize) -> usize {
    if size < ONE_BYTE_SIZES { 2 + size } else { 1 + encoded_len_varint(size as u64) + size }
}
