//! Protobuf schemas: parsing, compatibility and validation, with the `protox` and `prost-reflect` crates. The compatibility
//! rules are those of Confluent's registry.

use super::Referenced;
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor,
};
use protox::{
    Compiler, Error,
    file::{File, FileResolver, GoogleFileResolver},
};
use serde_json::Value;
use std::collections::HashMap;

/// The file name of the schema itself.
const OWN: &str = "schema.proto";
/// Deepest nesting of messages and brackets, since the libraries recurse.
const DEPTH_MAX: usize = 48;

#[derive(Debug)]
pub(crate) struct Protobuf(DescriptorPool);

impl Protobuf {
    pub(super) fn parse(text: &str, referenced: &Referenced) -> Result<Self, String> {
        let own = (OWN.to_owned(), text.to_owned());
        let files: HashMap<_, _> = referenced.iter().cloned().chain([own]).collect();
        if files.values().any(|text| is_deep(text)) {
            return Err(format!("it is nested deeper than {DEPTH_MAX}"));
        }
        let mut compiler = Compiler::with_file_resolver(Files(files));
        compiler.open_file(OWN).map_err(|error| error.to_string())?;
        Ok(Self(compiler.descriptor_pool()))
    }

    fn messages(&self) -> Vec<MessageDescriptor> {
        let file = self.0.get_file_by_name(OWN);
        let mut found: Vec<_> = file.iter().flat_map(|file| file.messages()).collect();
        let mut next = 0;
        while let Some(message) = found.get(next).cloned() {
            found.extend(message.child_messages().filter(|child| !child.is_map_entry()));
            next += 1;
        }
        found
    }

    pub(super) fn reads(&self, written: &Self) -> Result<(), String> {
        let (here, there) = (self.messages(), written.messages());
        for old in &there {
            let name = within_file(old);
            let new = here.iter().find(|new| within_file(new) == name);
            compare(new.ok_or_else(|| format!("the message {name} is missing"))?, old)?;
        }
        Ok(())
    }

    pub(super) fn check(&self, value: &Value) -> Result<(), String> {
        let message = self.messages().into_iter().next().ok_or("the schema has no message")?;
        DynamicMessage::deserialize(message, value).map(drop).map_err(|error| error.to_string())
    }
}

/// The name of a message without its package, which may change.
fn within_file(message: &MessageDescriptor) -> String {
    let (name, package) = (message.full_name(), message.package_name());
    name.strip_prefix(package).unwrap_or(name).trim_start_matches('.').to_owned()
}

fn compare(new: &MessageDescriptor, old: &MessageDescriptor) -> Result<(), String> {
    let name = within_file(old);
    let is_required = |field: &FieldDescriptor| field.cardinality() == Cardinality::Required;
    for field in new.fields().filter(is_required) {
        if old.get_field(field.number()).is_none_or(|old| !is_required(&old)) {
            return Err(format!("the field {} of {name} has become required", field.name()));
        }
    }
    let mut moved: HashMap<String, u32> = HashMap::new();
    for was in old.fields() {
        let field_name = format!("the field {} of {name}", was.name());
        let real_oneof = |field: &FieldDescriptor| {
            field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
        };
        let Some(is) = new.get_field(was.number()) else {
            if is_required(&was) || real_oneof(&was).is_some() {
                return Err(format!("{field_name} is missing"));
            }
            continue;
        };
        if kind(&was) != kind(&is) {
            return Err(format!("{field_name} has another type"));
        }
        let is_number = !matches!(was.kind(), Kind::String | Kind::Bytes | Kind::Message(_));
        if was.is_list() != is.is_list() && is_number || was.is_map() != is.is_map() {
            return Err(format!("{field_name} is repeated in one of them only"));
        }
        if let (None, Some(oneof)) = (real_oneof(&was), real_oneof(&is)) {
            let count = moved.entry(oneof.name().to_owned()).or_default();
            *count += 1;
            if *count > 1 {
                return Err(format!("several fields of {name} were moved into {}", oneof.name()));
            }
        }
    }
    Ok(())
}

/// Types that are the same on the wire have the same name here.
fn kind(field: &FieldDescriptor) -> String {
    match field.kind() {
        Kind::Int32 | Kind::Uint32 | Kind::Int64 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => {
            "varint".to_owned()
        }
        Kind::Sint32 | Kind::Sint64 => "signed".to_owned(),
        Kind::Fixed32 | Kind::Sfixed32 => "fixed32".to_owned(),
        Kind::Fixed64 | Kind::Sfixed64 => "fixed64".to_owned(),
        Kind::String | Kind::Bytes => "bytes".to_owned(),
        Kind::Float => "float".to_owned(),
        Kind::Double => "double".to_owned(),
        Kind::Message(message) if message.is_map_entry() => {
            let parts = [message.map_entry_key_field(), message.map_entry_value_field()];
            parts.each_ref().map(kind).join(" to ")
        }
        Kind::Message(message) => within_file(&message),
    }
}

/// Whether brackets are nested too deeply. Brackets in strings and comments count too.
fn is_deep(text: &str) -> bool {
    let mut depth = 0_usize;
    text.bytes().any(|byte| {
        match byte {
            b'{' | b'[' | b'(' | b'<' => depth += 1,
            b'}' | b']' | b')' | b'>' => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth > DEPTH_MAX
    })
}

/// The schema and its references; Protobuf's well-known files are resolved too.
struct Files(HashMap<String, String>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        match self.0.get(name) {
            Some(text) => File::from_source(name, text),
            None => GoogleFileResolver::new().open_file(name),
        }
    }
}
