//! Rewrites the document in the forms that client generators understand.
//!
//! They read only a part of OpenAPI 3.1. At the rest they stop, leave an operation out, or write code that does not compile.
//! `cargo xtask test --long generators` runs four of them.

use crate::names;
use serde_json::{Map, Value, json};

const SCHEMAS: &str = "#/components/schemas/";
const ANY_MEDIA: &str = "*/*";
const TEXT: &str = "text/plain";
/// The name of `Error` in a `oneOf`. For TypeScript, openapi-generator renames `Error`, and there it forgets the import.
const ERROR_COPY: &str = "UsualError";

/// Rewrites `document`. Every request and response that it described before, it still describes.
pub(super) fn adapt(document: &mut Value) {
    let mut schemas = document["components"]["schemas"].take();
    children(&mut schemas).for_each(simplify);
    name_variants(&mut schemas);
    for response in children(&mut document["components"]["responses"]) {
        adapt_response(response, &mut schemas);
    }

    for operation in children(&mut document["paths"]).flat_map(children) {
        for parameter in children_at(operation, "parameters") {
            simplify(&mut parameter["schema"]);
        }
        for response in children_at(operation, "responses") {
            adapt_response(response, &mut schemas);
        }
        adapt_request(operation, &mut schemas);
    }
    document["components"]["schemas"] = schemas;
}

/// openapi-python-client leaves out an operation whose body is not a form, JSON or bytes, so one of the last two is always listed.
fn adapt_request(operation: &mut Value, schemas: &mut Value) {
    // The methods of a route, such as `SaveState` and `SaveState_PUT`, share a body.
    let id = operation["operationId"].as_str().unwrap_or_default();
    let route = id.split_once('_').map_or(id, |(route, _)| route).to_owned();
    let Some(content) = operation.pointer_mut("/requestBody/content") else { return };
    if let Some(media) = content.get_mut(names::JSON) {
        let schema = &mut media["schema"];
        simplify(schema);
        match schema.get_mut("items") {
            Some(item) => give_name(item, &format!("{route}Item"), schemas),
            None => give_name(schema, &format!("{route}Body"), schemas),
        }
    } else if content.get(ANY_MEDIA).is_some() {
        // Not bytes as well: the Python client would choose by `isinstance(body, Any)`, which raises.
        content[ANY_MEDIA] = json!({ "schema": {} });
        content[names::JSON] = json!({ "schema": {} });
    } else {
        // The routes that take text do not look at the media type.
        describe_text(content);
        content[names::OCTET_STREAM] = bytes();
    }
}

fn adapt_response(response: &mut Value, schemas: &mut Value) {
    let Some(content) = response.get_mut("content") else { return };
    if let Some(media) = content.get_mut(names::JSON) {
        simplify(&mut media["schema"]);
        keep_errors_apart(&mut media["schema"], schemas);
    }
    describe_text(content);
    if content.get(ANY_MEDIA).is_some() {
        // Not JSON: a client would parse every response as that, and fail on the others.
        content[ANY_MEDIA] = bytes();
        content[names::OCTET_STREAM] = bytes();
    }
}

fn describe_text(content: &mut Value) {
    if let Some(media) = content.get_mut(TEXT) {
        media["schema"] = json!({ "type": "string" });
    }
}

fn bytes() -> Value {
    json!({ "schema": { "type": "string", "format": "binary" } })
}

/// Moves `schema` into `schemas`, so that its type has the same name in all clients. It stays if it says nothing, or if
/// another schema has the name.
fn give_name(schema: &mut Value, name: &str, schemas: &mut Value) {
    let is_taken = schemas.get(name).is_some_and(|existing| *existing != *schema);
    if !is_taken && !is_anything(schema) {
        schemas[name] = std::mem::replace(schema, json!({ "$ref": format!("{SCHEMAS}{name}") }));
    }
}

/// Names each variant of the form `{"drop": ..}` after its schema and its member. openapi-python-client fails on an
/// object inside a variant that has no name.
fn name_variants(schemas: &mut Value) {
    let definitions = schemas.as_object().cloned().unwrap_or_default();
    for (name, mut schema) in definitions {
        for variant in children_at(&mut schema, "oneOf") {
            let required = variant["required"].as_array().map(Vec::as_slice);
            let Some([Value::String(member)]) = required else { continue };
            let Some((initial, rest)) = member.split_at_checked(1) else { continue };
            let variant_name = format!("{name}{}{rest}", initial.to_uppercase());
            give_name(variant, &variant_name, schemas);
        }
        schemas[name] = schema;
    }
}

/// Rewrites `schema` and those in it. They accept the same values afterwards.
fn simplify(schema: &mut Value) {
    // openapi-python-client refuses the whole document for one `true`.
    if schema.as_bool() == Some(true) {
        *schema = json!({});
    }
    for keyword in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(keyword) {
            simplify(inner);
        }
    }
    for keyword in ["properties", "prefixItems", "allOf", "anyOf", "oneOf"] {
        children_at(schema, keyword).for_each(simplify);
    }

    let Some(keywords) = schema.as_object_mut() else { return };
    let alternatives = keywords.get("anyOf").and_then(Value::as_array);
    if alternatives.is_some_and(|choices| choices.iter().any(is_anything)) {
        keywords.remove("anyOf");
    }
    // Generators write a default as a literal of the field's type, which they can do only for scalars.
    if let Some(Value::Null | Value::Array(_) | Value::Object(_)) = keywords.get("default") {
        keywords.remove("default");
    }
    join_constants(keywords);
}

/// Turns a choice of strings into an `enum`. A client then has one type for it, and not one for each string.
fn join_constants(keywords: &mut Map<String, Value>) {
    let Some(Value::Array(choices)) = keywords.get("oneOf") else { return };
    if !choices.iter().all(|choice| choice["const"].is_string()) {
        return;
    }

    let texts = |keyword: &str| -> Value {
        choices.iter().map(|choice| choice[keyword].as_str().unwrap_or_default()).collect()
    };
    let values = texts("const");
    let descriptions = texts("description");
    keywords.remove("oneOf");
    keywords.insert("type".to_owned(), "string".into());
    keywords.insert("enum".to_owned(), values);
    keywords.insert("x-enum-descriptions".to_owned(), descriptions);
}

/// openapi-generator merges the members of an `anyOf` into one type, where `errorCode` and `error_code` get the same name.
/// So a choice between the usual error and one with such a member becomes a `oneOf`, if neither can pass for the other.
fn keep_errors_apart(schema: &mut Value, schemas: &mut Value) {
    let Some([first, second]) = schema["anyOf"].as_array().map(Vec::as_slice) else { return };
    let resolve = |schema: &Value| schemas.get(schema["$ref"].as_str()?.strip_prefix(SCHEMAS)?);
    let Some(first) = resolve(first) else { return };
    let Some(second) = resolve(second) else { return };
    if names_clash(first, second) && requires_more(first, second) && requires_more(second, first) {
        let mut usual = first.clone();
        give_name(&mut usual, ERROR_COPY, schemas);
        *schema = json!({ "oneOf": [usual, schema["anyOf"][1]] });
    }
}

/// Whether the two have members whose names differ only in case and underscores.
fn names_clash(first: &Value, second: &Value) -> bool {
    let Some(first) = first["properties"].as_object() else { return false };
    let Some(second) = second["properties"].as_object() else { return false };
    let folded = |name: &str| name.replace('_', "").to_lowercase();
    first.keys().any(|one| second.keys().any(|other| one != other && folded(one) == folded(other)))
}

/// Whether `schema` requires a member that `other` does not have.
fn requires_more(schema: &Value, other: &Value) -> bool {
    let required = schema["required"].as_array().into_iter().flatten();
    required.filter_map(Value::as_str).any(|name| other["properties"].get(name).is_none())
}

fn is_anything(schema: &Value) -> bool {
    schema.as_object().is_some_and(Map::is_empty)
}

/// The values in an object or an array.
fn children(value: &mut Value) -> impl Iterator<Item = &mut Value> {
    let values: Vec<&mut Value> = match value {
        Value::Object(members) => members.values_mut().collect(),
        Value::Array(items) => items.iter_mut().collect(),
        _ => Vec::new(),
    };
    values.into_iter()
}

/// The values in the member `name`. Unlike indexing, this does not add a member that is absent.
fn children_at<'a>(value: &'a mut Value, name: &str) -> impl Iterator<Item = &'a mut Value> {
    value.get_mut(name).into_iter().flat_map(children)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reference(name: &str) -> Value {
        json!({ "$ref": format!("{SCHEMAS}{name}") })
    }

    fn request(id: &str, content: Value, schemas: &mut Value) -> Value {
        let mut operation = json!({ "operationId": id, "requestBody": { "content": content } });
        adapt_request(&mut operation, schemas);
        operation["requestBody"]["content"].take()
    }

    #[test]
    fn schemas_are_simplified_but_not_values_that_look_like_them() {
        let mut schema = json!({ "additionalProperties": false, "properties": {
            "default": { "items": true, "default": [] },
            "flag": { "default": true },
            "value": { "anyOf": [true, { "type": "string" }] },
            "role": { "oneOf": [{ "const": "read", "description": "Reads." }] },
        }});
        simplify(&mut schema);

        let expected = json!({ "additionalProperties": false, "properties": {
            "default": { "items": {} },
            "flag": { "default": true },
            "value": {},
            "role": { "type": "string", "enum": ["read"], "x-enum-descriptions": ["Reads."] },
        }});
        assert_eq!(schema, expected);
    }

    #[test]
    fn every_body_has_a_schema_and_can_be_json_or_bytes() {
        for (declared, usable) in [(ANY_MEDIA, names::JSON), (TEXT, names::OCTET_STREAM)] {
            let content = request("Send", json!({ declared: {} }), &mut json!({}));
            assert!(content[declared]["schema"].is_object());
            assert!(content[usable]["schema"].is_object());
        }
    }

    #[test]
    fn a_body_is_named_after_its_route_unless_the_name_is_taken() {
        let mut schemas = json!({ "TakenBody": { "type": "string" } });
        let content = json!({ names::JSON: { "schema": { "type": "object" } } });
        for id in ["Save", "Save_PUT"] {
            let named = request(id, content.clone(), &mut schemas);
            assert_eq!(named[names::JSON]["schema"], reference("SaveBody"));
        }
        assert_eq!(request("Taken", content.clone(), &mut schemas), content);
        assert_eq!(schemas["TakenBody"]["type"], "string");
    }

    #[test]
    fn a_variant_is_named_after_its_member() {
        let mut schemas = json!({ "Policy": { "oneOf": [{ "required": ["drop"] }] } });
        name_variants(&mut schemas);
        assert_eq!(schemas["Policy"]["oneOf"][0], reference("PolicyDrop"));
        assert_eq!(schemas["PolicyDrop"]["required"][0], "drop");
    }

    #[test]
    fn only_errors_that_clash_and_exclude_each_other_become_one_of() {
        let mut schemas = json!({
            "Error": { "required": ["aB"], "properties": { "aB": {} } },
            "Clashing": { "required": ["a_b"], "properties": { "a_b": {} } },
            "Longer": { "required": ["a_b"], "properties": { "aB": {}, "a_b": {} } },
            "Other": { "required": ["c"], "properties": { "c": {} } },
        });

        for (name, keyword, usual) in [
            ("Clashing", "oneOf", ERROR_COPY),
            ("Longer", "anyOf", "Error"),
            ("Other", "anyOf", "Error"),
        ] {
            let mut schema = json!({ "anyOf": [reference("Error"), reference(name)] });
            keep_errors_apart(&mut schema, &mut schemas);
            assert_eq!(schema, json!({ keyword: [reference(usual), reference(name)] }));
        }
        assert_eq!(schemas[ERROR_COPY], schemas["Error"]);
    }
}
