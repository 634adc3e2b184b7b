//! Handlers that read and set compatibility levels, and test a schema against them.

use super::{
    DeleteSchemaCompatibility, GetSchemaCompatibility, SetSchemaCompatibility, TestSchema,
    find_registry,
};
use crate::{
    Compatibility,
    api::{
        OrRefusal, answer,
        messages::{NewSchemaLevel, SchemaLevel, SchemaVerdict, is_set},
        refusal::refuse,
        request::{new_schema, refuse_rules},
    },
};
use http::StatusCode;
use outrigger_server::{
    errors::Fault,
    http::{Exchange, Request},
};

pub(super) async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetSchemaCompatibility>,
) -> Result<OrRefusal<SchemaLevel>, Fault> {
    let [subject] = request.path()?;
    let registry = find_registry(x.host)?;
    let or_global = is_set(&request.query().default_to_global);
    let level = if subject.is_empty() || or_global {
        registry.level(&subject).await.map(Some)
    } else {
        registry.own_level(&subject).await
    };
    let Some(level) = level.transpose() else {
        let message = "the subject has no compatibility level of its own";
        return Ok(refuse(StatusCode::NOT_FOUND, 40408, message.to_owned()));
    };
    answer(level.map(|level| SchemaLevel { compatibility_level: level.to_string() }))
}

pub(super) async fn set(
    x: &Exchange<'_>,
    request: Request<'_, SetSchemaCompatibility>,
) -> Result<OrRefusal<NewSchemaLevel>, Fault> {
    let [subject] = request.path()?;
    let asked = request.json().await?;
    for rules in [&asked.default_rules, &asked.override_rules] {
        if let Err(why) = refuse_rules(rules.as_ref()) {
            return Ok(refuse(StatusCode::UNPROCESSABLE_ENTITY, 42201, why.to_string()));
        }
    }

    let level = match asked.level.unwrap_or_default().parse::<Compatibility>() {
        Ok(level) => level,
        Err(why) => return Ok(refuse(StatusCode::UNPROCESSABLE_ENTITY, 42203, why.to_string())),
    };
    let set = find_registry(x.host)?.set_level(&subject, Some(level)).await;
    answer(set.map(|()| NewSchemaLevel { compatibility: level.to_string() }))
}

pub(super) async fn delete(
    x: &Exchange<'_>,
    request: Request<'_, DeleteSchemaCompatibility>,
) -> Result<OrRefusal<SchemaLevel>, Fault> {
    let [subject] = request.path()?;
    let registry = find_registry(x.host)?;
    let gone = async {
        let was = registry.level(&subject).await?;
        registry.set_level(&subject, None).await?;
        Ok(SchemaLevel { compatibility_level: was.to_string() })
    };
    answer(gone.await)
}

pub(super) async fn test(
    x: &Exchange<'_>,
    request: Request<'_, TestSchema>,
) -> Result<OrRefusal<SchemaVerdict>, Fault> {
    let [subject, version] = request.path()?;
    let only = Some(&*version).filter(|version| !version.is_empty());
    let registry = find_registry(x.host)?;
    let why = match new_schema(request.bytes().await?)? {
        Ok(new) => registry.test(&subject, only, &new).await,
        Err(error) => Err(error),
    };
    answer(why.map(|messages| SchemaVerdict { is_compatible: messages.is_empty(), messages }))
}
