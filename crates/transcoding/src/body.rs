//! The JSON body of a request.

use crate::{Status, status};
use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, MessageDescriptor};
use serde_json::{Value as Json, value::RawValue};

/// A value of two bytes can take hundreds in memory, so the size of a body alone is no bound.
const VALUES_MAX: usize = 250_000;

/// A message of the type `input`, with `json` at the end of `fields`.
pub(crate) fn read(
    input: MessageDescriptor,
    fields: &[FieldDescriptor],
    json: &[u8],
    message_max: usize,
) -> Result<DynamicMessage, Status> {
    // JSON is longer than the message that it stands for, by Base64 and by names.
    if json.len() / 2 > message_max {
        return Err(Status::too_large("the body", message_max.saturating_mul(2)));
    }
    let json = trimmed(json);
    if count_values(json) > VALUES_MAX {
        return Err(Status::new(
            status::RESOURCE_EXHAUSTED,
            format!("the body has more than {VALUES_MAX} values"),
        ));
    }

    let mut message = DynamicMessage::new(input.clone());
    if json.is_empty() {
        // Servers expect the message of the body to be there.
        fields
            .iter()
            .try_fold(&mut message, |within, field| within.get_field_mut(field).as_message_mut());
    } else {
        // Being one whole value, the body cannot reach out of the field that is put around it.
        let value: &RawValue = serde_json::from_slice(json).map_err(Status::invalid)?;
        let around = |inner, field: &FieldDescriptor| {
            format!("{{{}:{inner}}}", Json::from(field.json_name()))
        };
        let whole = fields.iter().rev().fold(value.get().to_owned(), around);

        // The library refuses unknown members of an `Empty`, whatever its options say.
        if input.full_name() != "google.protobuf.Empty" || !whole.starts_with('{') {
            if let Some(quoted) = quote_inexact(&whole) {
                parse(input.clone(), &quoted).map_err(Status::invalid)?;
            }
            message = parse(input, &whole).map_err(Status::invalid)?;
        }
    }
    Ok(message)
}

/// `json` without a byte order mark and white space around it.
pub(crate) fn trimmed(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json).trim_ascii()
}

pub(crate) fn parse(message: MessageDescriptor, json: &str) -> serde_json::Result<DynamicMessage> {
    let mut reader = serde_json::Deserializer::from_str(json);
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let message = DynamicMessage::deserialize_with_options(message, &mut reader, &options)?;
    reader.end().map(|()| message)
}

/// `json` with quotes around the numbers that the library would round to make an integer of them, if it has any. In quotes it refuses
/// them for an integer, and still takes them for a `double`.
fn quote_inexact(json: &str) -> Option<String> {
    let mut quoted = String::new();
    let mut copied = 0;
    let mut at = 0;
    let bytes = json.as_bytes();
    let mut is_text = false;
    while let Some(byte) = bytes.get(at) {
        let mut length = 1;
        match byte {
            b'\\' => length = 2,
            b'"' => is_text = !is_text,
            b'-' | b'0'..=b'9' if !is_text => {
                length =
                    bytes[at..].iter().take_while(|byte| b"+-.eE0123456789".contains(byte)).count();
                let number = &json[at..at + length];
                let is_exact = number.parse::<i64>().is_ok() || number.parse::<u64>().is_ok();
                if !is_exact && number.parse().is_ok_and(|float: f64| float.abs() >= 2_f64.powi(53))
                {
                    quoted.extend([&json[copied..at], "\"", number, "\""]);
                    copied = at + length;
                }
            }
            _ => {}
        }
        at += length;
    }
    (copied > 0).then(|| quoted + &json[copied..])
}

fn count_values(json: &[u8]) -> usize {
    let mut is_text = false;
    let mut count = 0;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_text = !is_text,
            b',' | b'[' | b'{' if !is_text => count += 1,
            _ => {}
        }
    }
    count
}
