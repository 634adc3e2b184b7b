//! Writes a compiled Protobuf file as source, without comments. Files that differ only in layout give the same text.
//!
//! Messages keep their order, also the hidden ones of maps: serializers name a message by its position.

use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FileDescriptor, MessageDescriptor, Syntax,
    Value,
    prost_types::{
        FieldDescriptorProto,
        field_descriptor_proto::{Label, Type},
    },
};

pub(super) fn file(file: &FileDescriptor) -> String {
    let proto = file.file_descriptor_proto();
    let is_proto2 = file.syntax() == Syntax::Proto2;
    let mut out = Printer { text: String::new(), depth: 0, is_proto2 };
    out.line(&format!("syntax = \"proto{}\";", if is_proto2 { 2 } else { 3 }));
    if !proto.package().is_empty() {
        out.line(&format!("package {};", proto.package()));
    }
    for (index, name) in (0..).zip(&proto.dependency) {
        let public = if proto.public_dependency.contains(&index) { "public " } else { "" };
        out.line(&format!("import {public}{};", quoted(name.as_bytes())));
    }

    out.options(&file.options());
    file.messages().for_each(|message| out.message(&message));
    file.enums().for_each(|one| out.enumeration(&one));
    file.extensions().for_each(|extension| out.extension(&extension));
    for service in file.services() {
        out.block(&format!("service {}", service.name()), |out| {
            out.options(&service.options());
            for method in service.methods() {
                let stream = |is: bool| if is { "stream " } else { "" };
                let from = method.is_client_streaming();
                let to = method.is_server_streaming();
                let input = format!("{}.{}", stream(from), method.input().full_name());
                let output = format!("{}.{}", stream(to), method.output().full_name());
                let head = format!("rpc {}({input}) returns ({output})", method.name());
                out.block(&head, |out| out.options(&method.options()));
            }
        });
    }
    out.text
}

struct Printer {
    text: String,
    depth: usize,
    is_proto2: bool,
}

impl Printer {
    fn line(&mut self, line: &str) {
        self.text.extend(["  ".repeat(self.depth).as_str(), line, "\n"]);
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Self)) {
        if self.depth == 0 {
            self.line("");
        }
        self.line(&format!("{head} {{"));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}");
    }

    fn options(&mut self, all: &DynamicMessage) {
        options(all).iter().for_each(|option| self.line(&format!("option {option};")));
    }

    fn message(&mut self, message: &MessageDescriptor) {
        self.block(&format!("message {}", message.name()), |out| {
            out.options(&message.options());
            let proto = message.descriptor_proto();
            let mut children = message.child_messages().peekable();
            let oneof = |field: &FieldDescriptorProto| {
                if field.proto3_optional() { None } else { field.oneof_index }
            };
            for fields in proto.field.chunk_by(|a, b| oneof(a).is_some() && oneof(a) == oneof(b)) {
                let number = u32::try_from(fields[0].number()).unwrap_or_default();
                let Some(first) = message.get_field(number) else { continue };
                if first.is_map() {
                    while let Some(child) = children.next_if(|child| !child.is_map_entry()) {
                        out.message(&child);
                    }
                    children.next();
                }

                let print = |out: &mut Self| fields.iter().for_each(|one| out.field(message, one));
                // The compiler gives an `optional` field a oneof of its own, which the source does not have.
                let declared_oneof = oneof(&fields[0]).and(first.containing_oneof());
                match declared_oneof {
                    Some(oneof) => out.block(&format!("oneof {}", oneof.name()), |out| {
                        out.options(&oneof.options());
                        print(out);
                    }),
                    None => print(out),
                }
            }

            children.for_each(|child| out.message(&child));
            message.child_enums().for_each(|one| out.enumeration(&one));
            message.child_extensions().for_each(|extension| out.extension(&extension));
            for range in &proto.extension_range {
                out.range("extensions", range.start(), range.end().saturating_sub(1));
            }
            for range in &proto.reserved_range {
                out.range("reserved", range.start(), range.end().saturating_sub(1));
            }
            out.reserved(&proto.reserved_name);
        });
    }

    fn field(&mut self, message: &MessageDescriptor, proto: &FieldDescriptorProto) {
        let number = u32::try_from(proto.number()).unwrap_or_default();
        let Some(field) = message.get_field(number) else { return };
        let kind = match field.kind().as_message() {
            Some(entry) if field.is_map() => {
                let parts: Vec<_> = entry.descriptor_proto().field.iter().map(type_name).collect();
                format!("map<{}>", parts.join(", "))
            }
            _ => self.labelled(proto),
        };

        let mut all = options(&field.options());
        if field.json_name() != json_name(field.name()) {
            all.push(format!("json_name = {}", quoted(field.json_name().as_bytes())));
        }
        self.declaration(&kind, proto, all);
    }

    fn extension(&mut self, extension: &ExtensionDescriptor) {
        self.block(&format!("extend .{}", extension.containing_message().full_name()), |out| {
            let proto = extension.field_descriptor_proto();
            out.declaration(&out.labelled(proto), proto, options(&extension.options()));
        });
    }

    fn labelled(&self, field: &FieldDescriptorProto) -> String {
        let is_optional = field.proto3_optional() || self.is_proto2 && field.oneof_index.is_none();
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if is_optional => "optional ",
            Label::Optional => "",
        };
        format!("{label}{}", type_name(field))
    }

    fn declaration(&mut self, kind: &str, field: &FieldDescriptorProto, mut all: Vec<String>) {
        all.extend(field.default_value.as_ref().map(|default| match field.r#type() {
            Type::String => format!("default = {}", quoted(default.as_bytes())),
            // A descriptor has these escaped already.
            Type::Bytes => format!("default = \"{default}\""),
            Type::Float => format!("default = {}", shortest::<f32>(default)),
            Type::Double => format!("default = {}", shortest::<f64>(default)),
            _ => format!("default = {default}"),
        }));
        self.line(&format!("{kind} {} = {}{};", field.name(), field.number(), bracketed(&all)));
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) {
        self.block(&format!("enum {}", enumeration.name()), |out| {
            out.options(&enumeration.options());
            let proto = enumeration.enum_descriptor_proto();
            let values = proto.value.iter();
            for value in values.filter_map(|value| enumeration.get_value_by_name(value.name())) {
                let all = bracketed(&options(&value.options()));
                out.line(&format!("{} = {}{all};", value.name(), value.number()));
            }
            for range in &proto.reserved_range {
                out.range("reserved", range.start(), range.end());
            }
            out.reserved(&proto.reserved_name);
        });
    }

    fn range(&mut self, keyword: &str, first: i32, last: i32) {
        let end = if first == last { String::new() } else { format!(" to {last}") };
        self.line(&format!("{keyword} {first}{end};"));
    }

    fn reserved(&mut self, names: &[String]) {
        names.iter().for_each(|name| self.line(&format!("reserved {};", quoted(name.as_bytes()))));
    }
}

/// A group is written as the type `group`, which does not compile.
fn type_name(field: &FieldDescriptorProto) -> String {
    match field.r#type() {
        Type::Message | Type::Enum => field.type_name().to_owned(),
        scalar => scalar.as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase(),
    }
}

/// The name that a field has in JSON unless it sets one.
fn json_name(name: &str) -> String {
    let mut words = name.split('_');
    let mut joined = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        joined.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        joined.extend(letters);
    }
    joined
}

/// Each option that is set, as `name = value`.
fn options(all: &DynamicMessage) -> Vec<String> {
    members(all, ["(.", ")"], " = ")
}

/// The fields of `message` that are set, a repeated one once for each item. Extensions stand in `brackets`.
fn members(message: &DynamicMessage, [open, close]: [&str; 2], between: &str) -> Vec<String> {
    let fields =
        message.fields().map(|(field, value)| (field.name().to_owned(), field.kind(), value));
    let extensions = message
        .extensions()
        .map(|(field, value)| (format!("{open}{}{close}", field.full_name()), field.kind(), value));
    let mut all = Vec::new();
    for (name, kind, value) in fields.chain(extensions) {
        let mut items = match value {
            Value::List(items) => items.iter().map(|item| literal(item, &kind)).collect(),
            Value::Map(entries) => {
                let Some(entry) = kind.as_message() else { continue };
                let of_values = entry.get_field(2).map_or(kind.clone(), |field| field.kind());
                let entry = |(key, value): (&prost_reflect::MapKey, _)| {
                    let key = literal(&key.clone().into(), &kind);
                    format!("{{ key: {key} value: {} }}", literal(value, &of_values))
                };
                entries.iter().map(entry).collect()
            }
            single => vec![literal(single, &kind)],
        };
        if matches!(value, Value::Map(_)) {
            items.sort();
        }
        all.extend(items.into_iter().map(|item| format!("{name}{between}{item}")));
    }
    all
}

fn literal(value: &Value, kind: &prost_reflect::Kind) -> String {
    match value {
        Value::Bool(value) => value.to_string(),
        Value::I32(number) => number.to_string(),
        Value::I64(number) => number.to_string(),
        Value::U32(number) => number.to_string(),
        Value::U64(number) => number.to_string(),
        Value::F32(number) => format!("{number:?}").to_ascii_lowercase(),
        Value::F64(number) => format!("{number:?}").to_ascii_lowercase(),
        Value::String(text) => quoted(text.as_bytes()),
        Value::Bytes(bytes) => quoted(bytes),
        Value::EnumNumber(number) => {
            let named = kind.as_enum().and_then(|all| all.get_value(*number));
            named.map_or_else(|| number.to_string(), |value| value.name().to_owned())
        }
        Value::Message(message) => {
            format!("{{ {} }}", members(message, ["[", "]"], ": ").join(" "))
        }
        // These are never items of a list or a map.
        Value::List(_) | Value::Map(_) => String::new(),
    }
}

fn bracketed(options: &[String]) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

/// The number in `text` with the fewest digits, since compilers write the same default differently.
fn shortest<T: std::str::FromStr + std::fmt::Debug>(text: &str) -> String {
    text.parse::<T>()
        .map_or_else(|_| text.to_owned(), |number| format!("{number:?}").to_lowercase())
}
