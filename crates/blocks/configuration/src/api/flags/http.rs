//! HTTP routes for managing feature flags: documents, their history, and the outcomes of a roll-out. Evaluation is in
//! `ofrep.rs`.

use super::{
    messages::{FlagChangeQuery, ListedFlag, RolloutOutcomes, RolloutProgress, StoredFlag},
    operation::{fault, find},
};
use crate::{
    Signature, Version,
    api::messages::ConfigurationVersion,
    flags::{Document, Flag, FlagError, Outcomes, rollout::Tally},
    limits::HISTORY_MAX,
};
use outrigger_resources::{json, spellings};
use outrigger_server::{
    clock,
    errors::{Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json},
        query::Parameter,
    },
    routes,
};
use std::collections::BTreeMap;

routes! {
    /// Lists the feature flags.
    ListFlags: Read GET ALPHA1 "flags" {
        console: Read,
        answer: Json<Vec<ListedFlag>>,
        handler: list,
    }
    /// Returns a flag, and the state of its roll-out.
    GetFlag: Read GET ALPHA1 "flags/{flag}" {
        console: Read,
        answer: Json<StoredFlag>,
        handler: get,
    }
    /// Sets the document of a flag.
    SetFlag: Admin WRITE ALPHA1 "flags/{flag}" {
        console: Write,
        query: FlagChangeQuery,
        json: Document,
        answer: Json<StoredFlag>,
        handler: put,
    }
    /// Removes a flag. Apps then get the default in their code.
    DeleteFlag: Admin DELETE ALPHA1 "flags/{flag}" {
        query: FlagChangeQuery,
        answer: Empty,
        handler: delete,
    }
    /// Returns the versions of a flag, newest first.
    GetFlagHistory: Read GET ALPHA1 "flags/{flag}/history" {
        console: Read,
        answer: Json<Vec<ConfigurationVersion>>,
        handler: history,
    }
    /// Deletes the earlier versions of a flag, such as those whose rules name a person.
    DeleteFlagHistory: Admin DELETE ALPHA1 "flags/{flag}/history" {
        answer: Empty,
        handler: delete_history,
    }
    /// Reports successes and failures by variant. A roll-out whose variant fails more than the others is stopped.
    ReportOutcomes: App POST ALPHA1 "flags/{flag}/outcomes" {
        json: BTreeMap<String, Tally>,
        answer: Json<RolloutOutcomes>,
        handler: report,
    }
}

async fn list(x: &Exchange<'_>, _: Request<'_, ListFlags>) -> Result<Json<Vec<ListedFlag>>, Fault> {
    let store = find(x.host)?;
    let flags = store.flags.current().await.map_err(|error| fault(&store, &error.into()))?;
    let listed = |(name, flag): (&str, &Flag)| ListedFlag {
        name: name.to_owned(),
        version: flag.version.to_string(),
        flag: json::Json::of(&flag.document),
    };
    Ok(Json(flags.iter().map(listed).collect()))
}

async fn get(x: &Exchange<'_>, request: Request<'_, GetFlag>) -> Result<Json<StoredFlag>, Fault> {
    let store = find(x.host)?;
    let [name] = &request.path()?;
    let to_fault = |error: FlagError| fault(&store, &error);
    let (document, version) = store.flags.read(name).await.map_err(to_fault)?;
    let mut response = stored(&document, version);
    if let Some(rollout) = &document.rollout {
        let paused = store.flags.paused_since(name, rollout).await;
        let paused = paused.map_err(|error| to_fault(error.into()))?;
        let time = paused.unwrap_or_else(|| x.host.world.wall());
        let sums = store.flags.outcomes_at(name, rollout, time).await.map_err(to_fault)?;
        let percent = rollout.percent(time);
        response.rollout =
            Some(RolloutProgress { percent, treated: sums.treated, others: sums.others });
    }
    Ok(Json(response))
}

async fn put(x: &Exchange<'_>, request: Request<'_, SetFlag>) -> Result<Json<StoredFlag>, Fault> {
    let store = find(x.host)?;
    let [name] = &request.path()?;
    let to_fault = |error: FlagError| fault(&store, &error);
    let (expected, signature) = update_parameters(&request.query())?;
    let parse = |body| {
        let text = spellings::text(body).map_err(|error| malformed(&error.to_string()))?;
        Document::parse(&text).map_err(|error| to_fault(error.into()))
    };
    let document = request.json_with(parse).await?;
    let putting = store.flags.put(name, document, expected, &signature, x.deadline);
    let version = Box::pin(putting).await.map_err(to_fault)?;
    let text = version.value.as_deref().unwrap_or_default();
    let document = Document::parse(text).map_err(|error| to_fault(error.into()))?;
    Ok(Json(stored(&document, version)))
}

async fn delete(x: &Exchange<'_>, request: Request<'_, DeleteFlag>) -> Result<Empty, Fault> {
    let store = find(x.host)?;
    let [name] = &request.path()?;
    let (expected, signature) = update_parameters(&request.query())?;
    let deleting = store.flags.delete(name, expected, &signature, x.deadline);
    deleting.await.map_err(|error| fault(&store, &error))?;
    Ok(Empty)
}

async fn history(
    x: &Exchange<'_>,
    request: Request<'_, GetFlagHistory>,
) -> Result<Json<Vec<ConfigurationVersion>>, Fault> {
    let store = find(x.host)?;
    let [name] = &request.path()?;
    let versions =
        store.flags.history(name, usize::try_from(HISTORY_MAX).unwrap_or_default()).await;
    let versions = versions.map_err(|error| fault(&store, &error))?;
    Ok(Json(versions.into_iter().map(Into::into).collect()))
}

async fn delete_history(
    x: &Exchange<'_>,
    request: Request<'_, DeleteFlagHistory>,
) -> Result<Empty, Fault> {
    let store = find(x.host)?;
    let [name] = &request.path()?;
    let deleting = Box::pin(store.flags.delete_history(name, x.deadline));
    if !deleting.await.map_err(|error| fault(&store, &error))? {
        return Err(malformed(
            "the flag's rollout is paused and needs the history; resume or end it first",
        ));
    }
    Ok(Empty)
}

async fn report(
    x: &Exchange<'_>,
    request: Request<'_, ReportOutcomes>,
) -> Result<Json<RolloutOutcomes>, Fault> {
    let store = find(x.host)?;
    let [name] = &request.path()?;
    let reported = request.json_with(parse_outcomes).await?;
    let sums = store.flags.report(name, &reported, x.deadline).await;
    let Outcomes { treated, others, stopped } = sums.map_err(|error| fault(&store, &error))?;
    Ok(Json(RolloutOutcomes { treated, others, stopped }))
}

fn parse_outcomes(body: &[u8]) -> Result<BTreeMap<String, Tally>, Fault> {
    serde_json::from_slice(body).map_err(|error| {
        malformed(&format!(
            "outcomes are {{VARIANT: {{succeeded: N, failed: N}}}}, and this is not: {error}"
        ))
    })
}

/// The query parameters of an update: the expected version, the author, and the reason.
fn update_parameters(query: &FlagChangeQuery) -> Result<(Option<u64>, Signature), Fault> {
    let text = |parameter: &Parameter| parameter.get().unwrap_or_default().to_owned();
    let expected = query.if_version.get().map(str::parse).transpose();
    let expected = expected.map_err(|_| malformed("ifVersion is not a valid flag version"))?;
    Ok((expected, Signature { author: text(&query.author), note: text(&query.note) }))
}

fn stored(document: &Document, version: Version) -> StoredFlag {
    StoredFlag {
        version: version.number.to_string(),
        at: clock::rfc3339(version.at),
        author: version.author,
        note: version.note,
        flag: json::Json::of(document),
        rollout: None,
    }
}
