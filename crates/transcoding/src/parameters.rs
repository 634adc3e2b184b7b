//! Fields from the variables of a path and the parameters of a query.

use crate::{body, error::ParameterError};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use percent_encoding::percent_decode_str;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};
use std::collections::HashSet;

const PARAMETERS_MAX: usize = 10_000;
/// Most parts of a name such as `a.b.c`, since encoding a message recurses.
const DEPTH_MAX: usize = 32;

/// A field by its name in the file or in JSON.
pub(crate) fn field(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name))
}

/// The type of a field that holds one message.
pub(crate) fn single_message(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    if field.is_list() || field.is_map() {
        return None;
    }
    field.kind().as_message().cloned()
}

pub(crate) fn set_paths(
    mask: &mut DynamicMessage,
    paths: Vec<String>,
) -> Result<(), ParameterError> {
    let paths = Value::List(paths.into_iter().map(Value::String).collect());
    mask.try_set_field_by_name("paths", paths)
        .map_err(|error| ParameterError::Field(Box::new(error)))
}

pub(crate) fn from_path(
    message: &mut DynamicMessage,
    name: &str,
    raw: &str,
) -> Result<(), ParameterError> {
    let parts: Vec<_> = name.split('.').collect();
    let Some((message, field)) = descend(message, &parts)? else { return Ok(()) };
    message.clear_field(&field);
    let pieces = if field.is_list() { usize::MAX } else { 1 };
    let mut texts = raw.splitn(pieces, ',');
    texts
        .try_for_each(|raw| set(message, &field, None, &decode(raw)?))
        .map_err(|cause| cause.of(name))
}

/// Parameters that name no field, or one within or around those in `taken`, are ignored.
pub(crate) fn from_query(
    message: &mut DynamicMessage,
    query: &str,
    taken: &[Vec<&str>],
) -> Result<(), ParameterError> {
    if query.split('&').count() > PARAMETERS_MAX {
        return Err(ParameterError::TooMany(PARAMETERS_MAX));
    }
    // Some servers split a query there, so a check in front of this one may have seen other parameters.
    if query.contains(';') {
        return Err(ParameterError::Semicolon);
    }

    let mut seen = HashSet::new();
    for pair in query.replace('+', " ").split('&') {
        let (name, text) = pair.split_once('=').unwrap_or((pair, ""));
        let name = decode(name)?;
        let text = decode(text)?;
        let keyed = name.strip_suffix(']').and_then(|name| name.rsplit_once('['));
        let (path, key) = keyed.map_or((name.as_str(), None), |(path, key)| (path, Some(key)));
        let parts = declared_names(message.descriptor(), path)?;
        if taken.iter().any(|taken| taken.iter().zip(&parts).all(|(one, other)| one == other)) {
            continue;
        }
        let Some((message, field)) = descend(message, &parts)? else { continue };
        if !field.is_list() && !seen.insert((parts, key.map(str::to_owned))) {
            return Err(ParameterError::Repeated.of(&name));
        }
        set(message, &field, key, &text).map_err(|cause| cause.of(&name))?;
    }
    Ok(())
}

fn decode(raw: &str) -> Result<String, ParameterError> {
    let is_escape = |rest: &str| {
        rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    // The library lets a `%` without two digits pass as it is.
    match percent_decode_str(raw).decode_utf8() {
        Ok(text) if raw.split('%').skip(1).all(is_escape) => Ok(text.into_owned()),
        _ => Err(ParameterError::Encoding(raw.to_owned())),
    }
}

/// The parts of `path`, each as the file spells it if it is a field.
fn declared_names(message: MessageDescriptor, path: &str) -> Result<Vec<String>, ParameterError> {
    if path.split('.').count() > DEPTH_MAX {
        return Err(ParameterError::TooDeep(DEPTH_MAX));
    }
    let mut within = Some(message);
    let step = |part| {
        let field = within.take().and_then(|message| field(&message, part));
        within = field.as_ref().and_then(single_message);
        field.as_ref().map_or(part, FieldDescriptor::name).to_owned()
    };
    Ok(path.split('.').map(step).collect())
}

/// The field at the end of `parts` and the message that has it, which is created on the way.
fn descend<'a>(
    mut message: &'a mut DynamicMessage,
    parts: &[impl AsRef<str>],
) -> Result<Option<(&'a mut DynamicMessage, FieldDescriptor)>, ParameterError> {
    for (index, name) in parts.iter().map(AsRef::as_ref).enumerate() {
        let Some(field) = message.descriptor().get_field_by_name(name) else { break };
        if let Some(oneof) = field.containing_oneof()
            && oneof.fields().any(|other| other != field && message.has_field(&other))
        {
            return Err(ParameterError::OneofIsSet(oneof.name().to_owned()).of(name));
        }
        if index + 1 == parts.len() {
            return Ok(Some((message, field)));
        }
        let inner = message.get_field_mut(&field).as_message_mut();
        message = inner.ok_or_else(|| ParameterError::NoMessage.of(name))?;
    }
    Ok(None)
}

fn set(
    message: &mut DynamicMessage,
    field: &FieldDescriptor,
    key: Option<&str>,
    text: &str,
) -> Result<(), ParameterError> {
    let parse = |kind: Kind, text: &str| {
        value(&kind, text).ok_or_else(|| ParameterError::Value { text: text.to_owned(), kind })
    };
    match (message.get_field_mut(field), key, field.kind()) {
        (Value::Map(map), Some(key), Kind::Message(entry)) => {
            let key = parse(entry.map_entry_key_field().kind(), key)?.into_map_key();
            map.extend(key.zip(Some(parse(entry.map_entry_value_field().kind(), text)?)));
        }
        (Value::Map(_), ..) => return Err(ParameterError::NoKey),
        (_, Some(_), _) => return Err(ParameterError::NoMap),
        (Value::List(list), _, kind) => list.push(parse(kind, text)?),
        (single, _, kind) => *single = parse(kind, text)?,
    }
    Ok(())
}

fn value(kind: &Kind, text: &str) -> Option<Value> {
    // A number that is too large parses as infinity.
    let is_meant = |is_finite: bool| is_finite || matches!(text, "NaN" | "Infinity" | "-Infinity");
    Some(match kind {
        Kind::Double => {
            Value::F64(text.parse().ok().filter(|number: &f64| is_meant(number.is_finite()))?)
        }
        Kind::Float => {
            Value::F32(text.parse().ok().filter(|number: &f32| is_meant(number.is_finite()))?)
        }
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(text.parse().ok()?),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(text.parse().ok()?),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(text.parse().ok()?),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(text.parse().ok()?),
        Kind::Bool => Value::Bool(match text {
            "1" | "t" | "T" | "true" | "True" | "TRUE" => true,
            "0" | "f" | "F" | "false" | "False" | "FALSE" => false,
            _ => return None,
        }),
        Kind::String => Value::String(text.to_owned()),
        Kind::Bytes => {
            let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
            Value::Bytes(BASE64_URL_SAFE_NO_PAD.decode(text).ok()?.into())
        }
        Kind::Enum(values) => {
            let value =
                values.get_value_by_name(text).or_else(|| values.get_value(text.parse().ok()?));
            Value::EnumNumber(value?.number())
        }
        Kind::Message(message) => Value::Message(well_known(message, text)?),
    })
}

fn well_known(descriptor: &MessageDescriptor, text: &str) -> Option<DynamicMessage> {
    let mut message = DynamicMessage::new(descriptor.clone());
    match descriptor.full_name().strip_prefix("google.protobuf.")? {
        "Timestamp" => {
            message = body::parse(descriptor.clone(), &serde_json::to_string(text).ok()?).ok()?
        }
        "Struct" | "Value" => message = body::parse(descriptor.clone(), text).ok()?,
        "Empty" if matches!(text, "" | "{}") => {}
        "FieldMask" => {
            set_paths(&mut message, text.split_terminator(',').map(str::to_owned).collect()).ok()?
        }
        "Duration" => {
            let nanos = nanoseconds(text)?;
            message.try_set_field_by_name("seconds", Value::I64(nanos / 1_000_000_000)).ok()?;
            message
                .try_set_field_by_name("nanos", Value::I32((nanos % 1_000_000_000) as i32))
                .ok()?;
        }
        name if name.ends_with("Value") => {
            set(&mut message, &descriptor.get_field_by_name("value")?, None, text).ok()?
        }
        _ => return None,
    }
    Some(message)
}

/// A duration as Go writes it, such as `1.5s` or `1h30m`.
fn nanoseconds(text: &str) -> Option<i64> {
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    let mut sum = 0_i64;
    while !rest.is_empty() && text != "0" {
        let (number, after) = rest.split_at(rest.find(|character| !is_numeric(character))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let unit: i128 = match unit {
            "ns" => 1,
            "us" | "\u{b5}s" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => return None,
        };

        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
        let nanos =
            digits.checked_mul(unit)? / 10_i128.checked_pow(fraction.len().try_into().ok()?)?;
        sum = sum.checked_add(nanos.try_into().ok()?)?;
        rest = after;
    }
    text.contains(is_numeric).then_some(if text.starts_with('-') { -sum } else { sum })
}
