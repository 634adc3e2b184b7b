//! Protobuf schemas: parsing, compatibility and validation, with the `protox` and `prost-reflect` crates. The compatibility
//! rules are those of Confluent's registry.
//!
//! A schema is the source of a file, or its compiled descriptor in Base64, which is all that many serializers have.

mod built_in;
mod print;
mod proto2;

use super::{Incompatibility, InvalidSchema, InvalidValue, Referenced, errors::FieldChange};
use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, ReflectMessage, prost_types::FileDescriptorProto,
};
use protox::{
    Compiler, Error,
    file::{File, FileResolver, GoogleFileResolver},
};
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};

/// The file name of the schema itself.
const OWN: &str = "schema.proto";
/// Deepest nesting of messages and brackets, since the libraries recurse.
const DEPTH_MAX: usize = 48;

#[derive(Debug)]
pub(crate) struct Protobuf(FileDescriptor);

impl Protobuf {
    pub(super) fn parse(text: &str, referenced: &Referenced) -> Result<Self, InvalidSchema> {
        let own = (OWN.to_owned(), text.to_owned());
        let files: HashMap<_, _> = referenced.iter().cloned().chain([own]).collect();
        // The libraries panic on a descriptor in another syntax.
        let is_known = |file: &FileDescriptorProto| {
            matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3"))
        };
        if files.values().filter_map(|text| descriptor(text)).any(|(file, _)| !is_known(&file)) {
            return Err(InvalidSchema::Syntax);
        }
        if files.values().any(|text| is_deep(text)) {
            return Err(InvalidSchema::TooDeep(DEPTH_MAX));
        }

        let mut compiler = Compiler::with_file_resolver(Files(files));
        // The debug form has the line and column.
        compiler.open_file(OWN).map_err(|error| {
            let text = format!("{error:?}");
            let place = text.strip_prefix(OWN).and_then(|rest| rest.strip_prefix(':'));
            match place.filter(|place| place.starts_with(|first: char| first.is_ascii_digit())) {
                Some(place) => InvalidSchema::Library(format!("line {place}")),
                None => InvalidSchema::Library(text),
            }
        })?;

        let mut pool = compiler.descriptor_pool();
        if pool.get_message_by_name("google.protobuf.Any").is_some() {
            // An `Any` may hold a well-known type without its import. A file that is there already, or conflicts, is left out.
            for file in DescriptorPool::global().files() {
                drop(pool.add_file_descriptor_proto(file.file_descriptor_proto().clone()));
            }
        }

        if let Some(map) = pool.all_messages().find(is_malformed_map) {
            return Err(InvalidSchema::MalformedMap(map.full_name().to_owned()));
        }
        pool.get_file_by_name(OWN).map(Self).ok_or(InvalidSchema::Empty)
    }

    /// The source in a fixed layout.
    pub(super) fn source(&self) -> String {
        print::file(&self.0)
    }

    /// The descriptor in Base64.
    pub(super) fn serialized(&self) -> String {
        let mut bytes = self.0.encode_to_vec();
        // Unlike the generated type, a dynamic message keeps custom options.
        let descriptor = FileDescriptorProto::default().descriptor();
        if let Ok(mut file) = DynamicMessage::decode(descriptor, bytes.as_slice()) {
            file.clear_field_by_name("source_code_info");
            bytes = file.encode_to_vec();
        }
        BASE64_STANDARD.encode(bytes)
    }

    fn messages(&self) -> Vec<MessageDescriptor> {
        let mut found: Vec<_> = self.0.messages().collect();
        let mut next = 0;
        while let Some(message) = found.get(next).cloned() {
            found.extend(message.child_messages().filter(|child| !child.is_map_entry()));
            next += 1;
        }
        found
    }

    pub(super) fn reads(&self, written: &Self) -> Result<(), Incompatibility> {
        let was = written.0.package_name();
        let is = self.0.package_name();
        if was != is {
            return Err(Incompatibility::Package { written: was.to_owned(), read: is.to_owned() });
        }

        let here: HashMap<_, _> =
            self.messages().into_iter().map(|new| (within_file(&new), new)).collect();
        let mut open = Vec::new();
        for old in written.messages() {
            let name = within_file(&old);
            let new = here.get(&name).ok_or(Incompatibility::MissingMessage(name))?;
            open.push((new.clone(), old));
        }

        let mut seen = BTreeSet::new();
        while let Some((new, old)) = open.pop() {
            if !seen.insert((new.full_name().to_owned(), old.full_name().to_owned())) {
                continue;
            }
            compare(&new, &old)?;
            proto2::compare_extensions(&new, &old)?;
            // The messages of fields may be imported, from another version of their file.
            for was in old.fields() {
                let is = new.get_field(was.number()).map(|is| is.kind());
                if let (Some(Kind::Message(is)), Kind::Message(was)) = (is, was.kind()) {
                    open.push((is, was));
                }
            }
        }
        Ok(())
    }

    pub(super) fn check(&self, value: &Value) -> Result<(), InvalidValue> {
        let message = self.messages().into_iter().next().ok_or(InvalidValue::NoMessage)?;
        let message = DynamicMessage::deserialize(message, value);
        proto2::check(&message.map_err(|error| InvalidValue::Library(error.to_string()))?)
    }
}

/// Whether `message` claims to be the entry of a map, and is none. The libraries panic on those.
fn is_malformed_map(message: &MessageDescriptor) -> bool {
    let is_entry = |key: FieldDescriptor, value: FieldDescriptor| {
        let is_nested = value.kind().as_message().is_some_and(MessageDescriptor::is_map_entry);
        let is_key = !matches!(
            key.kind(),
            Kind::Float | Kind::Double | Kind::Bytes | Kind::Message(_) | Kind::Enum(_)
        );
        is_key && !is_nested && !key.is_list() && !value.is_list()
    };
    let fields = message.get_field(1).zip(message.get_field(2));
    message.is_map_entry() && !fields.is_some_and(|(key, value)| is_entry(key, value))
}

/// The name of a message without its package.
fn within_file(message: &MessageDescriptor) -> String {
    let name = message.full_name();
    let package = message.package_name();
    name.strip_prefix(package).unwrap_or(name).trim_start_matches('.').to_owned()
}

fn compare(new: &MessageDescriptor, old: &MessageDescriptor) -> Result<(), Incompatibility> {
    let name = within_file(old);
    let changed = |field: &FieldDescriptor, change| Incompatibility::Field {
        message: name.clone(),
        field: field.name().to_owned(),
        change,
    };
    let is_required = |field: &FieldDescriptor| field.cardinality() == Cardinality::Required;
    for field in new.fields().filter(is_required) {
        if old.get_field(field.number()).is_none_or(|old| !is_required(&old)) {
            return Err(changed(&field, FieldChange::Required));
        }
    }

    // For each new oneof: the last of its fields that existed, and the oneof that this was in.
    let mut origins = HashMap::new();
    for was in old.fields() {
        let real_oneof = |field: &FieldDescriptor| {
            field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
        };
        let Some(is) = new.get_field(was.number()) else {
            if is_required(&was) || real_oneof(&was).is_some() {
                return Err(changed(&was, FieldChange::Missing));
            }
            continue;
        };
        if kind(was.kind()) != kind(is.kind()) {
            return Err(changed(&was, FieldChange::Type));
        }

        let is_number = !matches!(was.kind(), Kind::String | Kind::Bytes | Kind::Message(_));
        if was.is_list() != is.is_list() && is_number || was.is_map() != is.is_map() {
            return Err(changed(&was, FieldChange::Repetition));
        }
        let Some(oneof) = real_oneof(&is) else { continue };
        let origin = real_oneof(&was);

        // Old data may hold both fields, of which a reader would keep one.
        if let Some((other, its_origin)) =
            origins.insert(oneof.name().to_owned(), (is.clone(), origin.clone()))
            && (origin.is_none() || origin != its_origin)
        {
            return Err(Incompatibility::SharedOneof {
                message: name,
                fields: [other.name().to_owned(), is.name().to_owned()],
                oneof: oneof.name().to_owned(),
            });
        }
    }
    Ok(())
}

/// Types that are the same on the wire have the same name here.
fn kind(of: Kind) -> String {
    match of {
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
            parts.map(|part| kind(part.kind())).join(" to ")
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

/// A descriptor and its bytes, if `text` is one in Base64. No source is valid Base64: it has a `;` or a `{`.
pub(super) fn descriptor(text: &str) -> Option<(FileDescriptorProto, Vec<u8>)> {
    let bytes = BASE64_STANDARD.decode(text.trim()).ok()?;
    let file = FileDescriptorProto::decode(bytes.as_slice()).ok()?;
    (!bytes.is_empty()).then_some((file, bytes))
}

/// The schema and its references; the well-known files are resolved too.
struct Files(HashMap<String, String>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        let Some(text) = self.0.get(name).cloned().or_else(|| built_in::source(name)) else {
            return GoogleFileResolver::new().open_file(name);
        };
        let Some((_, mut bytes)) = descriptor(&text) else { return File::from_source(name, &text) };
        // Of a field that occurs twice the last counts: the file gets the name under which it is imported.
        let renamed = FileDescriptorProto { name: Some(name.to_owned()), ..Default::default() };
        bytes.extend(renamed.encode_to_vec());
        File::decode_file_descriptor_proto(bytes.as_slice()).map_err(Error::new)
    }
}
