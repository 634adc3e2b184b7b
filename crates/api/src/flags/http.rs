//! HTTP routes for managing feature flags: documents, their history, and the outcomes of a roll-out. Evaluation is in
//! `ofrep.rs`.

use super::{
    ofrep,
    operation::{fault, find},
};
use crate::{
    clock, configuration,
    errors::{Fault, malformed},
    server::http::{
        Exchange, Reply, empty,
        json::json,
        route::{ALPHA1, DELETE, GET, POST, Route, WRITE, admin_route, app_route},
    },
};
use outrigger_calls::Body;
use outrigger_configuration::{
    Signature, Version,
    flags::{Document, Flag, FlagError, rollout::Tally},
    limits::HISTORY_MAX,
};
use outrigger_resources::{json::Json, spellings};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The first segment of OFREP paths, in place of an API version.
const OFREP: &[&str] = &["ofrep"];

pub(crate) static ROUTES: &[Route] = &[
    app_route(POST, OFREP, "v1/evaluate/flags/{flag}", "EvaluateFlag", |x, body| {
        Box::pin(ofrep::evaluate_one(x, body))
    })
    .of("flags"),
    app_route(POST, OFREP, "v1/evaluate/flags", "EvaluateFlags", |x, body| {
        Box::pin(ofrep::evaluate_all(x, body))
    })
    .of("flags"),
    app_route(GET, ALPHA1, "flags", "ListFlags", |x, _| Box::pin(list(x))),
    app_route(GET, ALPHA1, "flags/{flag}", "GetFlag", |x, _| Box::pin(get(x))),
    admin_route(WRITE, ALPHA1, "flags/{flag}", "SetFlag", |x, body| Box::pin(put(x, body))),
    admin_route(DELETE, ALPHA1, "flags/{flag}", "DeleteFlag", |x, _| Box::pin(delete(x))),
    app_route(GET, ALPHA1, "flags/{flag}/history", "GetFlagHistory", |x, _| Box::pin(history(x))),
    app_route(POST, ALPHA1, "flags/{flag}/outcomes", "ReportOutcomes", |x, body| {
        Box::pin(report(x, body))
    }),
];

async fn list(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let store = find(x.host)?;
    let flags = store.flags.current().await.map_err(|error| fault(&store, &error.into()))?;
    let one = |(name, flag): (&str, &Flag)| {
        let about = json!({ "name": name, "version": flag.version.to_string() });
        Json::from(about).with("flag", Json::of(&flag.document))
    };
    json(&flags.iter().map(one).collect::<Vec<_>>())
}

async fn get(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let (store, name) = (find(x.host)?, &x.names()?[0]);
    let to_fault = |error: FlagError| fault(&store, &error);
    let (document, version) = store.flags.read(name).await.map_err(to_fault)?;
    let mut response = flag_json(&document, &version);
    if let Some(rollout) = &document.rollout {
        let sums = store.flags.outcomes(name, rollout).await.map_err(to_fault)?;
        let percent = rollout.percent(x.host.world.wall());
        let rollout = json!({ "percent": percent, "treated": sums.treated, "others": sums.others });
        response = response.with("rollout", rollout);
    }
    json(&response)
}

async fn put(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let (store, name) = (find(x.host)?, &x.names()?[0]);
    let to_fault = |error: FlagError| fault(&store, &error);
    let (expected, signature) = update_parameters(x)?;
    let body = x.read(body).await?;
    let text = spellings::text(&body).map_err(|error| malformed(&error.to_string()))?;
    let document = Document::parse(&text).map_err(|error| to_fault(error.into()))?;
    let putting = store.flags.put(name, document, expected, &signature, x.deadline);
    let version = Box::pin(putting).await.map_err(to_fault)?;
    let text = version.value.as_deref().unwrap_or_default();
    let document = Document::parse(text).map_err(|error| to_fault(error.into()))?;
    json(&flag_json(&document, &version))
}

async fn delete(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let (store, name) = (find(x.host)?, &x.names()?[0]);
    let (expected, signature) = update_parameters(x)?;
    let deleting = store.flags.delete(name, expected, &signature, x.deadline);
    deleting.await.map_err(|error| fault(&store, &error))?;
    Ok(empty())
}

async fn history(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let (store, name) = (find(x.host)?, &x.names()?[0]);
    let versions =
        store.flags.history(name, usize::try_from(HISTORY_MAX).unwrap_or_default()).await;
    let versions = versions.map_err(|error| fault(&store, &error))?;
    json(&versions.into_iter().map(configuration::version_json).collect::<Value>())
}

async fn report(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let (store, name) = (find(x.host)?, &x.names()?[0]);
    let body = x.read(body).await?;
    let reported: BTreeMap<String, Tally> = serde_json::from_slice(&body).map_err(|error| {
        malformed(&format!(
            "outcomes are {{VARIANT: {{succeeded: N, failed: N}}}}, and this is not: {error}"
        ))
    })?;
    let sums = store.flags.report(name, &reported, x.deadline).await;
    let sums = sums.map_err(|error| fault(&store, &error))?;
    json(&json!({ "treated": sums.treated, "others": sums.others, "stopped": sums.stopped }))
}

/// The query parameters of an update: the expected version, the author, and the reason.
fn update_parameters(x: &Exchange<'_>) -> Result<(Option<u64>, Signature), Fault> {
    let text = |name: &str| x.query.get(name).unwrap_or_default().into_owned();
    let expected = x.query.get("ifVersion").map(|version| version.parse());
    let expected =
        expected.transpose().map_err(|_| malformed("ifVersion is not a valid flag version"))?;
    Ok((expected, Signature { author: text("author"), note: text("note") }))
}

fn flag_json(document: &Document, version: &Version) -> Json {
    let about = json!({
        "version": version.number.to_string(),
        "at": clock::rfc3339(version.at),
        "author": version.author,
        "note": version.note,
    });
    Json::from(about).with("flag", Json::of(document))
}
