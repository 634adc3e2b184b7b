//! HTTP routes of the schema registry, with the paths, responses and error codes of Confluent's.

use super::{asyncapi, lists, request};
use crate::{
    errors::{Fault, catalogue},
    host::Host,
    server::http::{
        Exchange, Reply,
        json::{any_case, json, json_as, parse},
        route::{ALPHA1, DELETE, GET, POST, PUT, Route, admin_route, app_route},
    },
};
use http::StatusCode;
use outrigger_calls::Body;
use outrigger_schemas::{
    Compatibility, Kind, NewSchema, Reference, Registered, Registry, Schema, SchemaError,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(crate) static ROUTES: &[Route] = &[
    app_route(GET, ALPHA1, "asyncapi", "GetAsyncApi", |x, _| Box::pin(asyncapi::get(x))),
    app_route(GET, ALPHA1, "schema-registry", "GetSchemaRegistry", |_, _| {
        Box::pin(async { json(&json!({})) })
    }),
    app_route(GET, ALPHA1, "schema-registry/subjects", "ListSchemaSubjects", |x, _| {
        Box::pin(lists::subjects(x))
    }),
    app_route(POST, ALPHA1, "schema-registry/subjects/{subject}", "FindSchema", |x, body| {
        Box::pin(find(x, body))
    }),
    admin_route(
        DELETE,
        ALPHA1,
        "schema-registry/subjects/{subject}",
        "DeleteSchemaSubject",
        |x, _| Box::pin(delete(x)),
    ),
    app_route(
        GET,
        ALPHA1,
        "schema-registry/subjects/{subject}/versions",
        "ListSchemaVersions",
        |x, _| Box::pin(lists::versions(x)),
    ),
    app_route(
        POST,
        ALPHA1,
        "schema-registry/subjects/{subject}/versions",
        "RegisterSchema",
        |x, body| Box::pin(register(x, body)),
    ),
    app_route(
        GET,
        ALPHA1,
        "schema-registry/subjects/{subject}/versions/{version}",
        "GetSchemaVersion",
        |x, _| Box::pin(version(x)),
    ),
    app_route(
        GET,
        ALPHA1,
        "schema-registry/subjects/{subject}/versions/{version}/schema",
        "GetSchemaText",
        |x, _| Box::pin(version_text(x)),
    ),
    app_route(
        GET,
        ALPHA1,
        "schema-registry/subjects/{subject}/versions/{version}/referencedby",
        "ListSchemaReferrers",
        |x, _| Box::pin(referrers(x)),
    ),
    admin_route(
        DELETE,
        ALPHA1,
        "schema-registry/subjects/{subject}/versions/{version}",
        "DeleteSchemaVersion",
        |x, _| Box::pin(delete(x)),
    ),
    app_route(GET, ALPHA1, "schema-registry/schemas", "ListSchemas", |x, _| {
        Box::pin(lists::schemas(x))
    }),
    app_route(GET, ALPHA1, "schema-registry/schemas/types", "ListSchemaTypes", |_, _| {
        Box::pin(async { json(&json!(["JSON", "PROTOBUF", "AVRO"])) })
    }),
    app_route(GET, ALPHA1, "schema-registry/schemas/ids/{id}", "GetSchema", |x, _| {
        Box::pin(by_id(x))
    }),
    app_route(GET, ALPHA1, "schema-registry/schemas/ids/{id}/{part}", "GetSchemaUse", |x, _| {
        Box::pin(by_id(x))
    }),
    app_route(
        GET,
        ALPHA1,
        "schema-registry/config/{subject?}",
        "GetSchemaCompatibility",
        |x, _| Box::pin(level(x)),
    ),
    admin_route(
        PUT,
        ALPHA1,
        "schema-registry/config/{subject?}",
        "SetSchemaCompatibility",
        |x, body| Box::pin(set_level(x, body)),
    ),
    admin_route(
        DELETE,
        ALPHA1,
        "schema-registry/config/{subject?}",
        "DeleteSchemaCompatibility",
        |x, _| Box::pin(delete_level(x)),
    ),
    app_route(GET, ALPHA1, "schema-registry/contexts", "ListSchemaContexts", |_, _| {
        Box::pin(async { json(&json!(["."])) })
    }),
    app_route(GET, ALPHA1, "schema-registry/mode/{subject?}", "GetSchemaMode", |_, _| {
        Box::pin(async { json(&json!({ "mode": "READWRITE" })) })
    }),
    app_route(
        POST,
        ALPHA1,
        "schema-registry/compatibility/subjects/{subject}/versions/{version?}",
        "TestSchema",
        |x, body| Box::pin(test(x, body)),
    ),
];

any_case! {
    /// `PUT config`.
    ConfigBody<'a> {
        level: String = "compatibility",
        default_rules: Value = "defaultRuleSet",
        override_rules: Value = "overrideRuleSet",
    }
}

pub(super) fn find_registry(host: &Host) -> Result<&Registry, Fault> {
    let schemas = host.schemas.get().map(|checker| checker.registry());
    schemas.ok_or_else(|| Fault::new(&catalogue::SCHEMA_STORE, "there is no store for schemas"))
}

/// The JSON response, or the error in the form that Confluent's clients expect.
pub(super) fn answer(outcome: Result<Value, SchemaError>) -> Result<Reply, Fault> {
    let error = match outcome {
        Ok(answer) => return json(&answer),
        Err(SchemaError::Store(fault)) => {
            let message = fault.to_string();
            return Err(Fault::new(&catalogue::SCHEMA_STORE, message).of_store(&fault));
        }
        Err(error) => error,
    };
    let (status, code) = match &error {
        SchemaError::Incompatible { .. } => (StatusCode::CONFLICT, 409),
        SchemaError::NoSubject(_) => (StatusCode::NOT_FOUND, 40401),
        SchemaError::NoVersion => (StatusCode::NOT_FOUND, 40402),
        SchemaError::NoSchema => (StatusCode::NOT_FOUND, 40403),
        SchemaError::Deleted { version: None } => (StatusCode::NOT_FOUND, 40404),
        SchemaError::NotDeleted { version: None } => (StatusCode::NOT_FOUND, 40405),
        SchemaError::Deleted { .. } => (StatusCode::NOT_FOUND, 40406),
        SchemaError::NotDeleted { .. } => (StatusCode::NOT_FOUND, 40407),
        SchemaError::InvalidVersion => (StatusCode::UNPROCESSABLE_ENTITY, 42202),
        SchemaError::Referenced { .. } => (StatusCode::UNPROCESSABLE_ENTITY, 42206),
        _ => (StatusCode::UNPROCESSABLE_ENTITY, 42201),
    };
    refuse(status, code, &error.to_string())
}

fn refuse(status: StatusCode, code: u32, message: &str) -> Result<Reply, Fault> {
    json_as(status, &json!({ "error_code": code, "message": message }))
}

async fn asked(x: &Exchange<'_>, body: Body) -> Result<Result<NewSchema, SchemaError>, Fault> {
    request::new_schema(&x.read(body).await?)
}

/// `schema` in the form that the query asks for with `format`.
async fn formatted(
    x: &Exchange<'_>,
    registry: &Registry,
    schema: Schema,
) -> Result<Schema, SchemaError> {
    match x.query.get("format") {
        Some(format) if format.eq_ignore_ascii_case("serialized") => {
            registry.serialized(schema).await
        }
        _ => Ok(schema),
    }
}

/// Whether the query sets `name`. Python's client writes `True`.
pub(super) fn is_set(x: &Exchange<'_>, name: &str) -> bool {
    x.query.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// The wire form of a schema. The type is omitted for Avro, as the oldest clients expect.
fn to_json(schema: &Schema) -> Value {
    let mut out = json!({ "schema": schema.text });
    if schema.kind() != Kind::Avro {
        out["schemaType"] = schema.kind().name().into();
    }
    if !schema.references.is_empty() {
        let reference = |one: &Reference| json!({ "name": one.name, "subject": one.subject, "version": one.version });
        out["references"] = schema.references.iter().map(reference).collect();
    }
    out
}

pub(super) fn registered(found: &Registered) -> Value {
    let mut out = to_json(&found.schema);
    out["subject"] = found.subject.as_str().into();
    out["version"] = found.version.into();
    out["id"] = found.id.into();
    if !found.upcast.is_empty() {
        out["upcast"] = found.upcast.as_str().into();
    }
    out
}

async fn find(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [subject, _] = x.names()?;
    let registry = find_registry(x.host)?;
    let wanted = asked(x, body).await?;
    let found = async {
        let found = registry.find(&subject, &wanted?).await?;
        Ok(Registered { schema: formatted(x, registry, found.schema).await?, ..found })
    };
    answer(found.await.map(|found| registered(&found)))
}

async fn register(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [subject, _] = x.names()?;
    let registry = find_registry(x.host)?;
    let id = match asked(x, body).await? {
        Ok(new) => registry.register(&subject, &new).await,
        Err(error) => Err(error),
    };
    answer(id.map(|id| json!({ "id": id })))
}

/// The version that the path names.
async fn named_version(x: &Exchange<'_>) -> Result<Result<Registered, SchemaError>, Fault> {
    let [subject, version] = x.names()?;
    let registry = find_registry(x.host)?;
    let found = async {
        let found = if is_set(x, "deleted") {
            registry.version_even_deleted(&subject, &version).await?
        } else {
            registry.version(&subject, &version).await?
        };
        Ok(Registered { schema: formatted(x, registry, found.schema).await?, ..found })
    };
    Ok(found.await)
}

async fn version(x: &Exchange<'_>) -> Result<Reply, Fault> {
    answer(named_version(x).await?.map(|found| registered(&found)))
}

async fn version_text(x: &Exchange<'_>) -> Result<Reply, Fault> {
    answer(named_version(x).await?.map(|found| text(&found.schema)))
}

/// The ids of the schemas that refer to a version.
async fn referrers(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let (registry, found) = (find_registry(x.host)?, named_version(x).await?);
    let ids = async {
        let Registered { subject, version, .. } = found?;
        let all = registry.referrers(&subject, &[version]).await?;
        Ok(all.into_iter().map(|(.., id)| id).collect::<BTreeSet<_>>().into_iter().collect())
    };
    answer(ids.await)
}

/// The text of a schema as a response body: embedded as JSON if it is JSON.
fn text(schema: &Schema) -> Value {
    serde_json::from_str(&schema.text).unwrap_or_else(|_| schema.text.as_str().into())
}

async fn delete(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [subject, version] = x.names()?;
    let only = Some(&*version).filter(|version| !version.is_empty());
    let registry = find_registry(x.host)?;
    let gone = if is_set(x, "permanent") {
        registry.erase(&subject, only).await
    } else {
        registry.delete(&subject, only).await
    };
    answer(gone.map(|gone| match only {
        Some(_) => gone.first().copied().into(),
        None => gone.into(),
    }))
}

/// A schema, its text alone, or where it is used.
async fn by_id(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [id, part] = x.names()?;
    let registry = find_registry(x.host)?;
    let Ok(id) = id.parse::<u32>() else { return answer(Err(SchemaError::NoSchema)) };
    let schema = match registry.schema(id).await {
        Ok(schema) => schema,
        Err(error) => return answer(Err(error)),
    };
    let users = async || {
        let all = registry.list_with(is_set(x, "deleted")).await?;
        Ok(lists::page(x, all.into_iter().filter(|(.., one)| *one == id).collect()))
    };
    answer(match &*part {
        "" => formatted(x, registry, schema).await.map(|schema| to_json(&schema)),
        "schema" => formatted(x, registry, schema).await.map(|schema| text(&schema)),
        "subjects" => users().await.map(|users| users.map(|user| user.0).collect()),
        "versions" => users().await.map(|users| {
            let user = |(subject, version, _)| json!({ "subject": subject, "version": version });
            users.map(user).collect()
        }),
        _ => Err(SchemaError::NoSchema),
    })
}

async fn level(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [subject, _] = x.names()?;
    let registry = find_registry(x.host)?;
    let or_global = is_set(x, "defaultToGlobal");
    let level = if subject.is_empty() || or_global {
        registry.level(&subject).await.map(Some)
    } else {
        registry.own_level(&subject).await
    };
    match level {
        Ok(None) => {
            let message = "the subject has no compatibility level of its own";
            refuse(StatusCode::NOT_FOUND, 40408, message)
        }
        Ok(Some(level)) => json(&json!({ "compatibilityLevel": level.to_string() })),
        Err(error) => answer(Err(error)),
    }
}

async fn set_level(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [subject, _] = x.names()?;
    let body = x.read(body).await?;
    let asked: ConfigBody<'_> = parse(&body)?;
    for rules in [&asked.default_rules, &asked.override_rules] {
        if let Err(why) = request::refuse_rules(rules.as_ref()) {
            return refuse(StatusCode::UNPROCESSABLE_ENTITY, 42201, &why);
        }
    }
    let level: Compatibility = match asked.level.unwrap_or_default().parse() {
        Ok(level) => level,
        Err(why) => return refuse(StatusCode::UNPROCESSABLE_ENTITY, 42203, &why),
    };
    let set = find_registry(x.host)?.set_level(&subject, Some(level)).await;
    answer(set.map(|()| json!({ "compatibility": level.to_string() })))
}

async fn delete_level(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [subject, _] = x.names()?;
    let registry = find_registry(x.host)?;
    let gone = async {
        let was = registry.level(&subject).await?;
        registry.set_level(&subject, None).await?;
        Ok(json!({ "compatibilityLevel": was.to_string() }))
    };
    answer(gone.await)
}

async fn test(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [subject, version] = x.names()?;
    let only = Some(&*version).filter(|version| !version.is_empty());
    let registry = find_registry(x.host)?;
    let why = match asked(x, body).await? {
        Ok(new) => registry.test(&subject, only, &new).await,
        Err(error) => Err(error),
    };
    answer(why.map(|why| json!({ "is_compatible": why.is_empty(), "messages": why })))
}
