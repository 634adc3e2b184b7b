//! HTTP routes of the configuration API.
//!
//! The three that the SDKs know (get, subscribe, unsubscribe), and two more: update and history.

use super::{Item, operation::find};
use crate::{
    clock,
    errors::{Fault, catalogue, malformed},
    server::http::{
        Exchange, Reply, empty,
        json::{json, object},
        route::{ALPHA1, GET, Route, V1_AND_ALPHA1, WRITE, admin_route, app_route},
    },
};
use outrigger_calls::Body;
use outrigger_configuration::{Action, Change, Signature, Version, limits::HISTORY_MAX};
use outrigger_resources::json::Json;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(crate) static ROUTES: &[Route] = &[
    app_route(GET, V1_AND_ALPHA1, "configuration/{store}", "GetConfiguration", |x, _| {
        Box::pin(get(x))
    }),
    app_route(
        GET,
        V1_AND_ALPHA1,
        "configuration/{store}/subscribe",
        "SubscribeConfiguration",
        |x, _| Box::pin(subscribe(x)),
    ),
    app_route(
        GET,
        V1_AND_ALPHA1,
        "configuration/{store}/{id}/unsubscribe",
        "UnsubscribeConfiguration",
        |x, _| Box::pin(unsubscribe(x)),
    ),
    admin_route(WRITE, ALPHA1, "configuration/{store}", "SetConfiguration", |x, body| {
        Box::pin(set(x, body))
    }),
    app_route(
        GET,
        ALPHA1,
        "configuration/{store}/{key}/history",
        "GetConfigurationHistory",
        |x, _| Box::pin(history(x)),
    ),
];

async fn get(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let store = find(x.host, &x.names()?[0])?;
    let found = store.get(&keys(x)).await?;
    if found.is_empty() { Ok(empty()) } else { json(&items(found)) }
}

async fn subscribe(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let store = find(x.host, &x.names()?[0])?;
    let id = store.subscribe_with_callback(&keys(x)).await?;
    json(&json!({ "id": id }))
}

async fn unsubscribe(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, id] = x.names()?;
    find(x.host, &store)?;
    if x.host.feeds.end(&id) {
        return json(&json!({ "ok": true }));
    }
    let message = format!("there is no subscription with the id {id:?}");
    Err(Fault::new(&catalogue::CONFIGURATION_UNSUBSCRIBE, message))
}

async fn history(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, key] = x.names()?;
    let store = find(x.host, &store)?;
    let limit = match x.query.get("limit") {
        None => usize::try_from(HISTORY_MAX).unwrap_or(usize::MAX),
        Some(limit) => {
            limit.parse().map_err(|_| malformed("limit must be a whole number of versions"))?
        }
    };
    let versions = store.history(&key, limit).await?;
    json(&versions.into_iter().map(version_json).collect::<Vec<_>>())
}

/// The requested keys; empty means all.
fn keys(x: &Exchange<'_>) -> Vec<String> {
    let named = x.query.pairs().filter(|(name, _)| name == "key");
    named.map(|(_, key)| key.into_owned()).collect()
}

fn items(versions: BTreeMap<String, Version>) -> BTreeMap<String, Item> {
    versions.into_iter().map(|(key, version)| (key, version.into())).collect()
}

/// The body of an update request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct UpdateBody {
    changes: Vec<ChangeBody>,
    #[serde(default)]
    author: String,
    #[serde(default)]
    note: String,
}

/// One change: a `value` sets the key, and each of the other fields selects its own operation.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ChangeBody {
    key: String,
    /// A string is stored as it is, any other JSON value as its text.
    value: Option<Json>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    if_version: Option<Number>,
    restore: Option<Number>,
    #[serde(default)]
    delete: bool,
    #[serde(default)]
    forget: bool,
}

/// A version number, as a string (the form of responses) or as a JSON number.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Number {
    Number(u64),
    Text(String),
}

impl Number {
    fn read(self) -> Result<u64, Fault> {
        match self {
            Self::Number(number) => Ok(number),
            Self::Text(text) => text
                .parse()
                .map_err(|_| malformed(&format!("{text:?} is not a valid version of a key"))),
        }
    }
}

impl ChangeBody {
    fn read(self) -> Result<Change, Fault> {
        let Self { key, value, metadata, if_version, restore, delete, forget } = self;
        let action = match (value, restore, delete, forget) {
            (Some(value), None, false, false) => Action::Set { value: value.into_text(), metadata },
            (None, Some(version), false, false) => Action::Restore { version: version.read()? },
            (None, None, true, false) => Action::Delete,
            (None, None, false, true) => Action::Forget,
            _ => {
                let message = format!(
                    "the change of {key:?} must have exactly one of value, restore, delete and forget"
                );
                return Err(malformed(&message));
            }
        };
        let expected = if_version.map(Number::read).transpose()?;
        Ok(Change { key, expected, action })
    }
}

async fn set(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let store = find(x.host, &x.names()?[0])?;
    let request: UpdateBody = object(x, body, "a list of changes").await?;
    let changes = request.changes.into_iter().map(ChangeBody::read);
    let changes = changes.collect::<Result<Vec<Change>, Fault>>()?;
    let signature = Signature { author: request.author, note: request.note };
    let current = store.apply(&changes, &signature, x.deadline).await?;
    json(&items(current))
}

/// The JSON form of a version in the history.
pub(crate) fn version_json(version: Version) -> Value {
    let (at, author, note) = (clock::rfc3339(version.at), &version.author, &version.note);
    let mut json = json!({ "version": version.number.to_string(), "at": at });
    match &version.value {
        Some(value) => json["value"] = value.as_str().into(),
        None => json["deleted"] = true.into(),
    }
    for (name, text) in [("author", author), ("note", note)] {
        if !text.is_empty() {
            json[name] = text.as_str().into();
        }
    }
    if !version.metadata.is_empty() {
        json["metadata"] = json!(version.metadata);
    }
    json
}
