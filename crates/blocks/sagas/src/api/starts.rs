//! Starts the instance of a trigger once, however often its event or its time comes.

use super::{codes::SAGA, duties::Duties};
use crate::{engine::EXTENSION, tables::Names};
use outrigger_resources::json::Json;
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    trace::Trace,
};
use outrigger_workflow::{Found, Reuse, Start, Until, WorkflowError, api};
use std::collections::BTreeMap;

/// What a start has found.
pub(super) enum Started {
    Now,
    /// The id was taken, by this instance unless that has just been purged.
    Before(Option<Box<Found>>),
}

/// Starts the instance `id` of a saga or workflow, unless there is one. An instance of another with that id is a conflict.
pub(super) async fn start(
    host: &Host,
    trace: &Trace,
    (name, id): (&str, String),
    input: &Json,
    tags: BTreeMap<String, String>,
) -> Result<Started, Fault> {
    let start = Start {
        id: id.clone(),
        name: name.to_owned(),
        input: (!input.is_null()).then(|| input.to_string()),
        tags,
        reuse: Reuse::No,
        ..Start::default()
    };

    let workflows = api::find(host, None)?;
    match api::start_once((host, trace), &workflows, None, start).await {
        Ok(_) => Ok(Started::Now),
        Err(fault) if fault.http() == http::StatusCode::CONFLICT => {
            let earlier = find(host, &id).await?.map(Box::new);
            if let Some(Found { instance, .. }) = earlier.as_deref()
                && !is_same(host, name, &instance.name).await?
            {
                return Err(malformed(&format!(
                    "the id {id} belongs to an instance of {}",
                    instance.name
                )));
            }
            Ok(Started::Before(earlier))
        }
        Err(fault) => Err(fault),
    }
}

/// Whether `other` is the saga or workflow `name`, be it before or after a rename.
async fn is_same(host: &Host, name: &str, other: &str) -> Result<bool, Fault> {
    let is_loaded = |name: &str| {
        host.components.load().workflows.iter().any(|document| document.head.name == name)
    };
    if name == other || (is_loaded(name) && is_loaded(other)) {
        return Ok(name == other);
    }
    let Some(duties) = Duties::of(host) else { return Ok(false) };
    // Only the store knows a name that another runtime has just introduced.
    let names = Names::read(duties.sagas.space(), &host.storage_name()).await;
    let names = names.map_err(|error| api::fault(&SAGA, &WorkflowError::from(error)))?;
    Ok(names.first(name) == names.first(other))
}

/// The instance `id` of a saga or a workflow, with its input.
pub(super) async fn find(host: &Host, id: &str) -> Result<Option<Found>, Fault> {
    let workflows = api::find(host, None)?;
    for engine in [workflows.extension(EXTENSION), &workflows] {
        let found = engine.get(id, Until::Now, true).await;
        if let Some(found) = found.map_err(|error| api::fault(&SAGA, &error))? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
