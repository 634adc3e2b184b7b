//! The registry's lists, and their parameters `deleted`, `deletedOnly`, `offset` and `limit`.

use super::http::{answer, find_registry, is_set, registered};
use crate::{
    errors::Fault,
    server::http::{Exchange, Reply},
};
use outrigger_schemas::{Registry, SchemaError};
use serde_json::Value;
use std::collections::BTreeSet;

/// The most schemas in one answer, as in Confluent's registry.
const SCHEMAS_MAX: usize = 1_000;

/// The part of `all` that the query asks for. A negative `limit` is none.
pub(super) fn page<T>(x: &Exchange<'_>, all: Vec<T>) -> impl Iterator<Item = T> + use<T> {
    let number = |name| x.query.get(name).and_then(|text| text.parse().ok());
    all.into_iter().skip(number("offset").unwrap_or(0)).take(number("limit").unwrap_or(usize::MAX))
}

/// Subject, version and schema id of the versions that the query asks for.
async fn listed(
    x: &Exchange<'_>,
    registry: &Registry,
    deleted: bool,
) -> Result<Vec<(String, u32, u32)>, SchemaError> {
    let prefix = x.query.get("subjectPrefix").unwrap_or_default();
    let all = registry.list_with(deleted).await?;
    Ok(all.into_iter().filter(|one| one.0.starts_with(&*prefix)).collect())
}

/// A subject counts as deleted once all its versions are.
pub(super) async fn subjects(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let (registry, only_deleted) = (find_registry(x.host)?, is_set(x, "deletedOnly"));
    let names = async {
        let all = listed(x, registry, only_deleted || is_set(x, "deleted")).await?;
        let mut names: BTreeSet<String> = all.into_iter().map(|(subject, ..)| subject).collect();
        if only_deleted {
            for (live, ..) in registry.list().await? {
                names.remove(&live);
            }
        }
        Ok(page(x, names.into_iter().collect()).collect())
    };
    answer(names.await)
}

pub(super) async fn versions(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [subject, _] = x.names()?;
    let (registry, only_deleted) = (find_registry(x.host)?, is_set(x, "deletedOnly"));
    let numbers = async {
        if !only_deleted && !is_set(x, "deleted") {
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
    answer(numbers.await.map(|numbers| page(x, numbers).collect()))
}

pub(super) async fn schemas(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let registry = find_registry(x.host)?;
    let found = async {
        let mut all = listed(x, registry, is_set(x, "deleted")).await?;
        if is_set(x, "latestOnly") {
            let subjects = all.chunk_by(|one, other| one.0 == other.0);
            all = subjects.filter_map(<[_]>::last).cloned().collect();
        }
        let mut found = Vec::new();
        for (subject, version, _) in page(x, all).take(SCHEMAS_MAX) {
            let version = registry.version_even_deleted(&subject, &version.to_string()).await?;
            found.push(registered(&version));
        }
        Ok(Value::Array(found))
    };
    answer(found.await)
}
