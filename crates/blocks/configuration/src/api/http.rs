//! HTTP routes of the configuration API.
//!
//! The three that the SDKs know (get, subscribe, unsubscribe), and two more: update and history.

use super::{
    messages::{
        ChangeBody, ConfigurationSubscription, ConfigurationUnsubscribed, ConfigurationVersion,
        HistoryQuery, Items, KeysQuery, Number, UpdateBody,
    },
    operation::find,
};
use crate::{
    Action, Change, Signature, Version,
    api::{Feeds, codes},
    limits::HISTORY_MAX,
};
use outrigger_server::{
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, json::parse_object},
    routes,
};
use std::collections::BTreeMap;

routes! {
    /// Returns the values of keys. The response has no body if none of them has a value.
    GetConfiguration: Read GET V1_AND_ALPHA1 "configuration/{store}" {
        console: Read,
        query: KeysQuery,
        answer: Option<Json<Items>>,
        handler: get,
    }
    /// Subscribes to keys. The app gets `POST /configuration/{store}/{key}` whenever one of them changes.
    SubscribeConfiguration: App GET V1_AND_ALPHA1 "configuration/{store}/subscribe" {
        query: KeysQuery,
        answer: Json<ConfigurationSubscription>,
        handler: subscribe,
    }
    /// Ends a subscription.
    UnsubscribeConfiguration: App GET V1_AND_ALPHA1 "configuration/{store}/{id}/unsubscribe" {
        answer: Json<ConfigurationUnsubscribed>,
        handler: unsubscribe,
    }
    /// Changes keys in one commit, and returns their values.
    SetConfiguration: Admin WRITE ALPHA1 "configuration/{store}" {
        console: Write,
        json: UpdateBody,
        answer: Json<Items>,
        handler: set,
    }
    /// Returns the versions of a key, newest first.
    GetConfigurationHistory: Read GET ALPHA1 "configuration/{store}/{key}/history" {
        console: Read,
        query: HistoryQuery,
        answer: Json<Vec<ConfigurationVersion>>,
        handler: history,
    }
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetConfiguration>,
) -> Result<Option<Json<Items>>, Fault> {
    let [store] = request.path()?;
    let found = find(x.host, &store)?.get(&request.query().keys).await?;
    Ok((!found.is_empty()).then(|| Json(items(found))))
}

async fn subscribe(
    x: &Exchange<'_>,
    request: Request<'_, SubscribeConfiguration>,
) -> Result<Json<ConfigurationSubscription>, Fault> {
    let [store] = request.path()?;
    let id = find(x.host, &store)?.subscribe_with_callback(&request.query().keys).await?;
    Ok(Json(ConfigurationSubscription { id }))
}

async fn unsubscribe(
    x: &Exchange<'_>,
    request: Request<'_, UnsubscribeConfiguration>,
) -> Result<Json<ConfigurationUnsubscribed>, Fault> {
    let [store, id] = request.path()?;
    find(x.host, &store)?;
    if Feeds::of(x.host).end(&id) {
        return Ok(Json(ConfigurationUnsubscribed { ok: true }));
    }
    let message = format!("there is no subscription with the id {id:?}");
    Err(Fault::new(&codes::CONFIGURATION_UNSUBSCRIBE, message))
}

async fn history(
    x: &Exchange<'_>,
    request: Request<'_, GetConfigurationHistory>,
) -> Result<Json<Vec<ConfigurationVersion>>, Fault> {
    let [store, key] = request.path()?;
    let store = find(x.host, &store)?;
    let limit = match request.query().limit.get() {
        None => usize::try_from(HISTORY_MAX).unwrap_or(usize::MAX),
        Some(limit) => {
            limit.parse().map_err(|_| malformed("limit must be a whole number of versions"))?
        }
    };
    let versions = store.history(&key, limit).await?;
    Ok(Json(versions.into_iter().map(Into::into).collect()))
}

fn items(versions: BTreeMap<String, Version>) -> Items {
    versions.into_iter().map(|(key, version)| (key, version.into())).collect()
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

async fn set(
    x: &Exchange<'_>,
    request: Request<'_, SetConfiguration>,
) -> Result<Json<Items>, Fault> {
    let [store] = request.path()?;
    let store = find(x.host, &store)?;
    let request = request.json_with(|body| parse_object(body, "a list of changes")).await?;
    let changes = request.changes.into_iter().map(ChangeBody::read);
    let changes = changes.collect::<Result<Vec<Change>, Fault>>()?;
    let signature = Signature { author: request.author, note: request.note };
    let current = store.apply(&changes, &signature, x.deadline).await?;
    Ok(Json(items(current)))
}
