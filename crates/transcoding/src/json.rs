//! Writes messages as JSON. The serializer of `prost-reflect` is used only for well-known types: it cannot write `null` for a
//! message that is not set, and follows an `Any` within an `Any` without end.

use base64::{Engine, prelude::BASE64_STANDARD};
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MapKey, ReflectMessage, SerializeOptions, Value,
    prost_types::Any,
};
use serde_json::ser::Formatter;
use std::{
    fmt::{Display, LowerExp},
    io::{self, Write},
};

const DEPTH_MAX: usize = 100;

/// JSON of a bounded size. Default values are written out, so a small message can be long.
pub(crate) struct Writer {
    pub(crate) out: Vec<u8>,
    size_max: usize,
    depth: usize,
}

impl Writer {
    pub(crate) fn new(message_max: usize) -> Self {
        Self {
            out: Vec::new(),
            size_max: message_max.max(crate::MESSAGE_MAX).saturating_mul(16),
            depth: 0,
        }
    }

    pub(crate) fn value(&mut self, value: &Value, kind: &Kind) -> io::Result<()> {
        match value {
            Value::Bool(boolean) => write!(self.out, "{boolean}"),
            Value::I32(number) => write!(self.out, "{number}"),
            Value::U32(number) => write!(self.out, "{number}"),
            // Outside of any message, which `response_body` can ask for, grpc-gateway leaves out the quotes.
            Value::I64(number) if self.depth == 0 => write!(self.out, "{number}"),
            Value::U64(number) if self.depth == 0 => write!(self.out, "{number}"),
            Value::I64(number) => write!(self.out, "\"{number}\""),
            Value::U64(number) => write!(self.out, "\"{number}\""),
            Value::F32(number) => float(&mut self.out, *number),
            Value::F64(number) => float(&mut self.out, *number),
            Value::String(text) => self.text(text),
            Value::Bytes(bytes) => self.text(&BASE64_STANDARD.encode(bytes)),
            Value::EnumNumber(number) => {
                match kind.as_enum().and_then(|values| values.get_value(*number)) {
                    Some(declared)
                        if declared.parent_enum().full_name() == "google.protobuf.NullValue" =>
                    {
                        write!(self.out, "null")
                    }
                    Some(declared) => self.text(declared.name()),
                    None => write!(self.out, "{number}"),
                }
            }
            Value::Message(message) => self.message(message, None),
            Value::List(items) => {
                self.out.push(b'[');
                for item in items {
                    self.separate();
                    self.value(item, kind)?;
                }
                write!(self.out, "]")
            }
            Value::Map(map) => {
                let kind = kind
                    .as_message()
                    .map_or(Kind::String, |entry| entry.map_entry_value_field().kind());

                // The same message gives the same bytes, which caches rely on.
                let mut entries: Vec<_> = map.iter().collect();
                entries.sort_by_key(|(key, _)| *key);
                self.out.push(b'{');
                for (key, value) in entries {
                    self.key(&match key {
                        MapKey::Bool(flag) => flag.to_string(),
                        MapKey::I32(number) => number.to_string(),
                        MapKey::I64(number) => number.to_string(),
                        MapKey::U32(number) => number.to_string(),
                        MapKey::U64(number) => number.to_string(),
                        MapKey::String(text) => text.clone(),
                    })?;
                    self.value(value, &kind)?;
                }
                write!(self.out, "}}")
            }
        }
    }

    pub(crate) fn any(&mut self, any: &Any, pool: &DescriptorPool) -> io::Result<()> {
        if *any == Any::default() {
            return write!(self.out, "{{}}");
        }
        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        let unknown = || io::Error::other(format!("the type {name:?} is not imported"));
        let descriptor = pool.get_message_by_name(name).ok_or_else(unknown)?;
        self.message(
            &DynamicMessage::decode(descriptor, any.value.as_slice())?,
            Some(&any.type_url),
        )
    }

    fn message(&mut self, message: &DynamicMessage, type_url: Option<&str>) -> io::Result<()> {
        if self.depth == DEPTH_MAX || self.out.len() > self.size_max {
            return Err(io::Error::other(format!(
                "it is deeper than {DEPTH_MAX}, or longer than {} bytes",
                self.size_max
            )));
        }
        self.depth += 1;

        let descriptor = message.descriptor();
        let name = descriptor.full_name().strip_prefix("google.protobuf.").unwrap_or_default();
        let has_own_form =
            matches!(name, "Any" | "Duration" | "FieldMask" | "Struct" | "Timestamp")
                || name.ends_with("Value") && name != "EnumValue";
        let is_object = type_url.is_some() || !has_own_form;
        if is_object {
            self.out.push(b'{');
        }

        if let Some(type_url) = type_url {
            self.key("@type")?;
            self.text(type_url)?;
            if has_own_form {
                self.key("value")?;
            }
        }

        if name == "Any" {
            self.any(&message.transcode_to()?, descriptor.parent_pool())?;
        } else if has_own_form && let Some(wrapped) = descriptor.get_field_by_name("value") {
            self.value(&message.get_field(&wrapped), &wrapped.kind())?;
        } else if has_own_form {
            let mut serializer = serde_json::Serializer::with_formatter(&mut self.out, Floats);
            message.serialize_with_options(&mut serializer, &SerializeOptions::new())?;
        } else {
            self.fields(message)?;
        }

        if is_object {
            self.out.push(b'}');
        }
        self.depth -= 1;
        Ok(())
    }

    fn fields(&mut self, message: &DynamicMessage) -> io::Result<()> {
        for field in message.descriptor().fields() {
            if message.has_field(&field) || !field.supports_presence() {
                self.key(field.json_name())?;
                self.value(&message.get_field(&field), &field.kind())?;
            } else if field.containing_oneof().is_none() {
                self.key(field.json_name())?;
                self.out.extend(b"null");
            }
        }
        message.extensions().try_for_each(|(extension, value)| {
            self.key(extension.json_name())?;
            self.value(value, &extension.kind())
        })
    }

    fn separate(&mut self) {
        if !matches!(self.out.last(), Some(b'{' | b'[')) {
            self.out.push(b',');
        }
    }

    fn key(&mut self, name: &str) -> io::Result<()> {
        self.separate();
        self.text(name)?;
        write!(self.out, ":")
    }

    fn text(&mut self, text: &str) -> io::Result<()> {
        Ok(serde_json::to_writer(&mut self.out, text)?)
    }
}

/// A whole number has no `.0`, since typed clients read the numbers of a `Struct` into integers.
fn float<W: Write + ?Sized>(
    out: &mut W,
    number: impl Into<f64> + Display + LowerExp + Copy,
) -> io::Result<()> {
    match number.into() {
        f64::INFINITY => write!(out, "\"Infinity\""),
        f64::NEG_INFINITY => write!(out, "\"-Infinity\""),
        value if value.is_nan() => write!(out, "\"NaN\""),
        value if value == 0.0 || (1e-6..1e21).contains(&value.abs()) => write!(out, "{number}"),
        _ => write!(out, "{number:e}"),
    }
}

struct Floats;

impl Formatter for Floats {
    fn write_f64<W: Write + ?Sized>(&mut self, out: &mut W, number: f64) -> io::Result<()> {
        float(out, number)
    }
}
