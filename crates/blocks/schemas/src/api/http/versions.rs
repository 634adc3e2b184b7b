//! Handlers that register, find and delete the versions of subjects, and find schemas by their ids.

use super::{
    DeleteSchemaSubject, DeleteSchemaVersion, FindSchema, GetSchema, GetSchemaText, GetSchemaUse,
    GetSchemaVersion, ListSchemaReferrers, RegisterSchema, find_registry, lists::page,
};
use crate::{
    Registered, Registry, Schema, SchemaError,
    api::{
        OrRefusal, answer,
        messages::{
            DeleteQuery, SchemaDefinition, SchemaId, SchemaText, SchemaUse, SchemaVersion,
            SubjectVersion, VersionQuery, is_set,
        },
        request::new_schema,
    },
};
use outrigger_server::{
    errors::Fault,
    http::{Exchange, Request, query::Parameter},
};
use std::{borrow::Cow, collections::BTreeSet};

pub(super) async fn find(
    x: &Exchange<'_>,
    request: Request<'_, FindSchema>,
) -> Result<OrRefusal<SchemaVersion>, Fault> {
    let [subject] = request.path()?;
    let query = request.query();
    let registry = find_registry(x.host)?;
    let wanted = new_schema(request.bytes().await?)?;
    let found = async {
        let found = registry.find(&subject, &wanted?).await?;
        Ok(Registered { schema: formatted(registry, found.schema, &query.format).await?, ..found })
    };
    answer(found.await.map(SchemaVersion::from))
}

pub(super) async fn register(
    x: &Exchange<'_>,
    request: Request<'_, RegisterSchema>,
) -> Result<OrRefusal<SchemaId>, Fault> {
    let [subject] = request.path()?;
    let registry = find_registry(x.host)?;
    let id = match new_schema(request.bytes().await?)? {
        Ok(new) => registry.register(&subject, &new).await,
        Err(error) => Err(error),
    };
    answer(id.map(|id| SchemaId { id }))
}

pub(super) async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetSchemaVersion>,
) -> Result<OrRefusal<SchemaVersion>, Fault> {
    let path = request.path()?;
    let query = request.query();
    answer(named(find_registry(x.host)?, path, query).await.map(SchemaVersion::from))
}

pub(super) async fn text(
    x: &Exchange<'_>,
    request: Request<'_, GetSchemaText>,
) -> Result<OrRefusal<SchemaText>, Fault> {
    let path = request.path()?;
    let query = request.query();
    answer(named(find_registry(x.host)?, path, query).await.map(|found| found.schema.into()))
}

pub(super) async fn referrers(
    x: &Exchange<'_>,
    request: Request<'_, ListSchemaReferrers>,
) -> Result<OrRefusal<Vec<u32>>, Fault> {
    let registry = find_registry(x.host)?;
    let path = request.path()?;
    let query = request.query();
    let ids = async {
        let Registered { subject, version, .. } = named(registry, path, query).await?;
        let all = registry.referrers(&subject, &[version], false).await?;
        Ok(all.into_iter().map(|(.., id)| id).collect::<BTreeSet<_>>().into_iter().collect())
    };
    answer(ids.await)
}

pub(super) async fn delete_all(
    x: &Exchange<'_>,
    request: Request<'_, DeleteSchemaSubject>,
) -> Result<OrRefusal<Vec<u32>>, Fault> {
    let [subject] = request.path()?;
    let query = request.query();
    answer(delete(find_registry(x.host)?, &subject, None, query).await)
}

pub(super) async fn delete_one(
    x: &Exchange<'_>,
    request: Request<'_, DeleteSchemaVersion>,
) -> Result<OrRefusal<Option<u32>>, Fault> {
    let [subject, version] = request.path()?;
    let query = request.query();
    let gone = delete(find_registry(x.host)?, &subject, Some(&version), query).await;
    answer(gone.map(|gone| gone.first().copied()))
}

pub(super) async fn by_id(
    x: &Exchange<'_>,
    request: Request<'_, GetSchema>,
) -> Result<OrRefusal<SchemaDefinition>, Fault> {
    let [id] = request.path()?;
    let query = request.query();
    let registry = find_registry(x.host)?;
    let found = async {
        let schema = registry.schema(parse_id(&id)?).await?;
        formatted(registry, schema, &query.format).await
    };
    answer(found.await.map(SchemaDefinition::from))
}

pub(super) async fn part_by_id(
    x: &Exchange<'_>,
    request: Request<'_, GetSchemaUse>,
) -> Result<OrRefusal<SchemaUse>, Fault> {
    let [id, part] = request.path()?;
    let query = request.query();
    let registry = find_registry(x.host)?;
    let found = async {
        let id = parse_id(&id)?;
        let schema = registry.schema(id).await?;
        let users = async || {
            let mut all = registry.list_with(is_set(&query.deleted)).await?;
            all.retain(|(.., one)| *one == id);
            Ok::<_, SchemaError>(page(all, &query.offset, &query.limit).into_iter())
        };
        let user = |(subject, version, _)| SubjectVersion { subject, version };
        Ok(match &*part {
            "schema" => SchemaUse::Text(formatted(registry, schema, &query.format).await?.into()),
            "subjects" => SchemaUse::Subjects(users().await?.map(|user| user.0).collect()),
            "versions" => SchemaUse::Versions(users().await?.map(user).collect()),
            _ => return Err(SchemaError::NoSchema),
        })
    };
    answer(found.await)
}

fn parse_id(text: &str) -> Result<u32, SchemaError> {
    text.parse().map_err(|_| SchemaError::NoSchema)
}

/// The version that a path names.
async fn named(
    registry: &Registry,
    [subject, version]: [Cow<'_, str>; 2],
    query: VersionQuery,
) -> Result<Registered, SchemaError> {
    let found = if is_set(&query.deleted) {
        registry.version_even_deleted(&subject, &version).await?
    } else {
        registry.version(&subject, &version).await?
    };
    Ok(Registered { schema: formatted(registry, found.schema, &query.format).await?, ..found })
}

/// `schema` in the form that a query asks for with `format`.
async fn formatted(
    registry: &Registry,
    schema: Schema,
    format: &Parameter,
) -> Result<Schema, SchemaError> {
    match format.get() {
        Some(format) if format.eq_ignore_ascii_case("serialized") => {
            registry.serialized(schema).await
        }
        _ => Ok(schema),
    }
}

async fn delete(
    registry: &Registry,
    subject: &str,
    only: Option<&str>,
    query: DeleteQuery,
) -> Result<Vec<u32>, SchemaError> {
    if is_set(&query.permanent) {
        registry.erase(subject, only).await
    } else {
        registry.delete(subject, only).await
    }
}
