//! The registry's lists, and their parameters `deleted`, `offset` and `limit`.

use super::http::{answer, find_registry, is_set, registered};
use crate::{
    errors::Fault,
    server::http::{Exchange, Reply},
};
use outrigger_schemas::SchemaError;
use serde_json::Value;

/// The most schemas in one answer, as in Confluent's registry.
const SCHEMAS_MAX: usize = 1_000;

/// The part of `all` that the query asks for. A negative `limit` is none.
pub(super) fn page<T>(x: &Exchange<'_>, all: Vec<T>) -> impl Iterator<Item = T> + use<T> {
    let number = |name| x.query.get(name).and_then(|text| text.parse().ok());
    all.into_iter().skip(number("offset").unwrap_or(0)).take(number("limit").unwrap_or(usize::MAX))
}

/// Subject, version and schema id of the versions that the query asks for.
async fn listed(x: &Exchange<'_>) -> Result<Result<Vec<(String, u32, u32)>, SchemaError>, Fault> {
    let prefix = x.query.get("subjectPrefix").unwrap_or_default();
    let all = find_registry(x.host)?.list_with(is_set(x, "deleted")).await;
    Ok(all.map(|all| all.into_iter().filter(|one| one.0.starts_with(&*prefix)).collect()))
}

pub(super) async fn subjects(x: &Exchange<'_>) -> Result<Reply, Fault> {
    answer(listed(x).await?.map(|all| {
        let mut names: Vec<String> = all.into_iter().map(|(subject, ..)| subject).collect();
        names.dedup();
        page(x, names).collect()
    }))
}

pub(super) async fn versions(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [subject, _] = x.names()?;
    let numbers = if is_set(x, "deleted") {
        listed(x).await?.and_then(|all| {
            let own: Vec<u32> =
                all.iter().filter(|one| one.0 == *subject).map(|one| one.1).collect();
            if own.is_empty() { Err(SchemaError::NoSubject(subject.to_string())) } else { Ok(own) }
        })
    } else {
        find_registry(x.host)?.versions(&subject).await
    };
    answer(numbers.map(|numbers| page(x, numbers).collect()))
}

pub(super) async fn schemas(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let (registry, all) = (find_registry(x.host)?, listed(x).await?);
    let found = async {
        let mut all = all?;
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
