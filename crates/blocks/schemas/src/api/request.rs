//! Reads the body of a request that carries a schema.

use super::messages::SchemaBody;
use crate::{Kind, NewSchema, Reference, SchemaError, UnknownKind};
use outrigger_resources::spellings;
use outrigger_server::{errors::Fault, http::json::parse};
use serde_json::Value;

/// What is wrong with a request, apart from the schema in it.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidRequest {
    #[error("rules are not supported: leave the rule set out")]
    Rules,
    #[error("\"schema\" must be a string that holds the schema's text")]
    SchemaIsNoString,
    #[error("the request has no member \"schema\" with the schema's text")]
    NoSchema,
    #[error("\"references\" is a list of objects with name, subject and version")]
    References,
    #[error(transparent)]
    Kind(#[from] UnknownKind),
}

/// The schema in `body`. The outer error is for a body that cannot be read, the inner one for what it says.
pub(super) fn new_schema(body: &[u8]) -> Result<Result<NewSchema, SchemaError>, Fault> {
    let asked = parse::<SchemaBody<'_>>(body);
    if !asked.as_ref().is_ok_and(|asked| asked.text.is_some())
        && let Some(kind) =
            Kind::of(&spellings::text(body).unwrap_or_else(|_| String::from_utf8_lossy(body)))
    {
        return Ok(Err(SchemaError::Invalid(format!(
            "the request is a schema file as it is: send {{\"schemaType\": \"{}\", \"schema\": ...}} \
             with the file as a string, or use `outrigger schema add FILE`",
            kind.name()
        ))));
    }
    Ok(read(asked?).map_err(SchemaError::invalid))
}

/// Fails for a rule set that has a rule: a client would rely on it, for example to encrypt a field.
pub(super) fn refuse_rules(set: Option<&Value>) -> Result<(), InvalidRequest> {
    let is_empty = |rules: &Value| rules.is_null() || rules.as_array().is_some_and(Vec::is_empty);
    match set {
        None | Some(Value::Null) => Ok(()),
        Some(Value::Object(kinds)) if kinds.values().all(is_empty) => Ok(()),
        Some(_) => Err(InvalidRequest::Rules),
    }
}

fn read(asked: SchemaBody<'_>) -> Result<NewSchema, InvalidRequest> {
    refuse_rules(asked.rules.as_ref())?;
    let text = match asked.text {
        Some(Value::String(text)) => text,
        Some(_) => {
            return Err(InvalidRequest::SchemaIsNoString);
        }
        None => {
            return Err(InvalidRequest::NoSchema);
        }
    };

    let kind = asked.kind.as_deref().map_or(Ok(Kind::Avro), Kind::named)?;
    let reference = |one: &Value| {
        let text = |name: &str| Some(one[name].as_str()?.to_owned());
        let version = match one["version"].as_i64()? {
            -1 => Reference::LATEST,
            number => u32::try_from(number).ok()?,
        };
        Some(Reference { name: text("name")?, subject: text("subject")?, version })
    };

    let references = match &asked.references {
        Some(list) => list.as_array().and_then(|list| list.iter().map(reference).collect()),
        None => Some(Vec::new()),
    };
    let references = references.ok_or(InvalidRequest::References)?;
    Ok(NewSchema { kind, text, references, upcast: asked.upcast })
}
