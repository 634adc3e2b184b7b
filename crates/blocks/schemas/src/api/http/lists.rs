//! The registry's lists, and their parameters `deleted`, `deletedOnly`, `offset` and `limit`.

use super::{ListSchemaSubjects, ListSchemaVersions, ListSchemas, find_registry};
use crate::{
    Registry, SchemaError,
    api::{
        OrRefusal, answer,
        messages::{SchemaVersion, is_set},
    },
};
use outrigger_server::{
    errors::Fault,
    http::{Exchange, Request, query::Parameter},
};
use std::collections::BTreeSet;

/// The most schemas in one answer, as in Confluent's registry.
const SCHEMAS_MAX: usize = 1_000;

/// The part of `all` that a query asks for. A negative `limit` is none.
pub(super) fn page<T>(
    all: impl IntoIterator<Item = T>,
    offset: &Parameter<u32>,
    limit: &Parameter<i32>,
) -> Vec<T> {
    let number = |text: Option<&str>| text.and_then(|text| text.parse().ok());
    let rest = all.into_iter().skip(number(offset.get()).unwrap_or(0));
    rest.take(number(limit.get()).unwrap_or(usize::MAX)).collect()
}

/// Subject, version and schema id of the versions whose subjects begin with `prefix`.
async fn listed(
    registry: &Registry,
    prefix: &Parameter,
    deleted: bool,
) -> Result<Vec<(String, u32, u32)>, SchemaError> {
    let prefix = prefix.get().unwrap_or_default();
    let all = registry.list_with(deleted).await?;
    Ok(all.into_iter().filter(|one| one.0.starts_with(prefix)).collect())
}

/// A subject counts as deleted once all its versions are.
pub(super) async fn subjects(
    x: &Exchange<'_>,
    request: Request<'_, ListSchemaSubjects>,
) -> Result<OrRefusal<Vec<String>>, Fault> {
    let registry = find_registry(x.host)?;
    let query = request.query();
    let only_deleted = is_set(&query.deleted_only);
    let names = async {
        let all = listed(registry, &query.prefix, only_deleted || is_set(&query.deleted)).await?;
        let mut names: BTreeSet<String> = all.into_iter().map(|(subject, ..)| subject).collect();
        if only_deleted {
            for (live, ..) in registry.list().await? {
                names.remove(&live);
            }
        }
        Ok(page(names, &query.offset, &query.limit))
    };
    answer(names.await)
}

pub(super) async fn versions(
    x: &Exchange<'_>,
    request: Request<'_, ListSchemaVersions>,
) -> Result<OrRefusal<Vec<u32>>, Fault> {
    let [subject] = request.path()?;
    let query = request.query();
    let registry = find_registry(x.host)?;
    let only_deleted = is_set(&query.deleted_only);
    let numbers = async {
        if !only_deleted && !is_set(&query.deleted) {
            return registry.versions(&subject).await;
        }
        let own = |all: Vec<(String, u32, u32)>| -> BTreeSet<u32> {
            all.iter().filter(|one| one.0 == *subject).map(|one| one.1).collect()
        };
        let all = own(registry.list_with(true).await?);
        if all.is_empty() {
            return Err(SchemaError::NoSubject(subject.to_string()));
        }
        let left_out = if only_deleted { own(registry.list().await?) } else { BTreeSet::new() };
        Ok(all.difference(&left_out).copied().collect())
    };
    answer(numbers.await.map(|numbers| page(numbers, &query.offset, &query.limit)))
}

pub(super) async fn schemas(
    x: &Exchange<'_>,
    request: Request<'_, ListSchemas>,
) -> Result<OrRefusal<Vec<SchemaVersion>>, Fault> {
    let registry = find_registry(x.host)?;
    let query = request.query();
    let found = async {
        let mut all = listed(registry, &query.prefix, is_set(&query.deleted)).await?;
        if is_set(&query.latest_only) {
            let subjects = all.chunk_by(|one, other| one.0 == other.0);
            all = subjects.filter_map(<[_]>::last).cloned().collect();
        }
        let wanted = page(all, &query.offset, &query.limit);
        let mut found = Vec::new();
        for (subject, version, _) in wanted.into_iter().take(SCHEMAS_MAX) {
            found.push(registry.version_even_deleted(&subject, &version.to_string()).await?.into());
        }
        Ok(found)
    };
    answer(found.await)
}
