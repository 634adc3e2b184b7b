//! Field masks: the one that the body of a `PATCH` implies, and those of a query, which has them in JSON names.

use crate::{Status, parameters};
use prost_reflect::{
    DynamicMessage, FieldDescriptor, MessageDescriptor, MethodDescriptor, ReflectMessage, Value,
};
use serde_json::Value as Json;

const FIELD_MASK: &str = "google.protobuf.FieldMask";

fn is_mask(field: &FieldDescriptor) -> bool {
    parameters::single_message(field).is_some_and(|message| message.full_name() == FIELD_MASK)
}

/// Names the members of the body in the message's only field mask, unless the query has set it. Without that, a server would clear all other fields.
pub(crate) fn imply(
    message: &mut DynamicMessage,
    body: &FieldDescriptor,
    json: &[u8],
    message_max: usize,
) -> Result<(), Status> {
    let masks: Vec<_> = message.descriptor().fields().filter(is_mask).collect();
    let ([mask], Some(within)) = (masks.as_slice(), parameters::single_message(body)) else {
        return Ok(());
    };
    if mask == body || message.has_field(mask) {
        return Ok(());
    }

    let root = if json.is_empty() {
        Json::Null
    } else {
        serde_json::from_slice(json).map_err(Status::invalid)?
    };
    let mut open = vec![(String::new(), Some(within), &root)];
    let mut paths = Vec::new();
    let mut size = 0;
    while let Some((prefix, within, value)) = open.pop() {
        // The members of a `Struct` or `Value` have no declaration, and are named as they come.
        let within = within.filter(|message| {
            !matches!(message.full_name(), "google.protobuf.Struct" | "google.protobuf.Value")
        });
        for (key, value) in value.as_object().into_iter().flatten() {
            let unknown = || Status::invalid(format!("could not find the field {key:?}"));
            let field = within
                .as_ref()
                .map(|message| parameters::field(message, key).ok_or_else(unknown))
                .transpose()?;
            let path =
                format!("{prefix}{}", field.as_ref().map_or(key.as_str(), FieldDescriptor::name));
            size += path.len();
            if size > message_max {
                return Err(Status::too_large("the field mask", message_max));
            }

            let inner = field
                .as_ref()
                .and_then(parameters::single_message)
                .filter(|message| message.full_name() != "google.protobuf.Any");
            if (field.is_none() || inner.is_some())
                && value.as_object().is_some_and(|members| !members.is_empty())
            {
                open.push((path + ".", inner, value));
            } else {
                paths.push(path);
            }
        }
    }

    paths.sort();
    if let Some(mask) = message.get_field_mut(mask).as_message_mut() {
        parameters::set_paths(mask, paths).map_err(Status::invalid)?;
    }
    Ok(())
}

/// The messages whose fields a mask in a request of `method` may name, the likeliest first. No `.proto` file says which it is.
///
/// An update's mask is about the `body` or another field of the request. A read's is about the response, or the items of a list in it.
pub(crate) fn subjects(
    method: &MethodDescriptor,
    body: Option<&FieldDescriptor>,
) -> Vec<MessageDescriptor> {
    let input = method.input();
    let output = method.output();
    let holds_message = |field: FieldDescriptor| {
        let message = field.kind().as_message().cloned()?;
        (!field.is_map() && message.package_name() != "google.protobuf").then_some(message)
    };
    let mut subjects = Vec::from_iter(body.cloned().and_then(holds_message));
    subjects.push(output.clone());
    subjects.extend(input.fields().chain(output.fields()).filter_map(holds_message));
    subjects
}

/// Gives the paths of all masks in `message` the names of the `.proto` file, which servers compare them with. Leaves out the `body`.
pub(crate) fn rename_all(
    message: &mut DynamicMessage,
    body: Option<&FieldDescriptor>,
    subjects: &impl Fn() -> Vec<MessageDescriptor>,
) {
    if message.descriptor().full_name() == FIELD_MASK {
        let subjects = subjects();
        let paths = message.get_field_by_name_mut("paths").and_then(Value::as_list_mut);
        for path in paths.into_iter().flatten() {
            if let Value::String(path) = path {
                *path = declared_path(path, &subjects);
            }
        }
        return;
    }
    for (field, value) in message.fields_mut() {
        if Some(&field) != body
            && let Value::Message(inner) = value
        {
            rename_all(inner, None, subjects);
        }
    }
}

fn declared_path(path: &str, subjects: &[MessageDescriptor]) -> String {
    let first = path.split('.').next().unwrap_or_default();
    let Some(subject) = subjects.iter().find(|subject| parameters::field(subject, first).is_some())
    else {
        return snake_case(path);
    };
    let mut within = Some(subject.clone());
    let mut parts = Vec::new();
    for part in path.split('.') {
        // What is no field keeps its spelling: the key of a map, a member of a `Struct`, or the `*` for the items of a list.
        let Some(field) = within.as_ref().and_then(|message| parameters::field(message, part))
        else {
            parts.push(part.to_owned());
            continue;
        };
        parts.push(field.name().to_owned());
        within = if field.is_map() { None } else { field.kind().as_message().cloned() };
        within.take_if(|message| message.package_name() == "google.protobuf");
    }
    parts.join(".")
}

/// The rule of Protobuf's JSON mapping, for a path in a message that is not known.
fn snake_case(path: &str) -> String {
    let mut converted = String::with_capacity(path.len());
    for letter in path.chars() {
        if letter.is_ascii_uppercase() {
            converted.push('_');
        }
        converted.push(letter.to_ascii_lowercase());
    }
    converted
}
