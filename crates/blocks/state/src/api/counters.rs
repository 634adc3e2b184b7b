//! Counters and the hottest keys, over HTTP.

use super::{
    StateComponent,
    additions::Increment,
    answers::AtRevision,
    fences::refuse_fences,
    heat::Access,
    operation::{find, read_class},
};
use crate::{Tally, codes};
use outrigger_server::{
    clock,
    errors::{Effect, Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json, WithHeaders},
    },
    idempotency::{RequestKey, once},
    names, routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How many of the hottest keys are returned.
const HOT_KEYS_SHOWN: usize = 50;

routes! {
    /// Adds to a counter. With the metadata `ttlInSeconds`, a counter that has no lifetime yet begins anew after that time.
    /// The response has the header `outrigger-already-done` if the inbox has seen the addition before.
    AddToCounter: App POST ALPHA1 "counters/{store}/{key+}" {
        api: "state",
        headers: ["If-Fence", "Idempotency-Key"],
        json: Addition,
        answer: AtRevision<WithHeaders<Empty>>,
        handler: add,
    }
    /// Returns the value of a counter, which is 0 before its first addition.
    GetCounter: Read GET ALPHA1 "counters/{store}/{key+}" {
        api: "state",
        console: Read,
        answer: AtRevision<Json<Counter>>,
        handler: get,
    }
    /// Deletes a counter.
    DeleteCounter: App DELETE ALPHA1 "counters/{store}/{key+}" {
        api: "state",
        headers: ["If-Fence", "Idempotency-Key"],
        answer: AtRevision<Empty>,
        handler: delete,
    }
    /// Returns the keys and counters that the app has used most through this runtime, in the last half minute to minute.
    ListHotKeys: Read GET ALPHA1 "state/{store}/hot-keys" {
        console: Read,
        answer: Json<HotKeyList>,
        handler: hot_keys,
    }
}

/// An addition to a counter.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Addition {
    /// A whole number, which may be negative.
    pub add: i64,
    /// An id with which it is added once, however often it is sent. Each counter has its own ids.
    pub inbox_id: Option<String>,
}

/// A counter.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Counter {
    /// The sum of its additions.
    pub value: i64,
}

/// The hottest keys of a store.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct HotKeyList {
    /// Up to 50, the most used first.
    pub keys: Vec<HotKey>,
}

/// A key, and how often it was used at least.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct HotKey {
    /// The key.
    pub key: String,
    /// Its reads, with those that a cache has answered.
    pub reads: u64,
    /// Its writes.
    pub writes: u64,
}

async fn add(
    x: &Exchange<'_>,
    request: Request<'_, AddToCounter>,
) -> Result<AtRevision<WithHeaders<Empty>>, Fault> {
    let [store, key] = x.name_and_key()?;
    let mut store = find(x.host, x.trace, &store)?.without_cache();
    store.join_session(&x.parts.headers);
    let Addition { add, inbox_id } = request.json().await?;
    let physical = store.physical(&key)?;
    store.count_uses([&*physical].into_iter(), Access::Write);
    if store.space().is_none() {
        refuse_fences(x, store.name())?;
    }

    let fences = store.fences_of(x)?;
    let metadata = x.metadata();
    let lifetime =
        clock::lifetime(super::inbox::entry(&metadata, names::TTL_IN_SECONDS).unwrap_or_default())
            .map_err(|why| malformed(&why.to_string()))?;
    let id = inbox_id.as_deref().or(super::inbox::entry(&metadata, names::INBOX_ID));
    let id = id.filter(|id| !id.is_empty()).map(|id| format!("{}:{key}:{id}", key.len()));
    let marker = id.map(|id| store.marker(&id, Some(&physical), &metadata)).transpose()?;
    let mut answer = WithHeaders::new(Empty);
    let store = &store;
    let duplicate = &mut answer;
    let change = |deadline| async move {
        let (key, marker) = marker.unzip();
        let increment = Increment { key: physical, delta: add, lifetime, marker, fences };
        let result = Box::pin(store.add(increment, deadline)).await;
        if store.is_duplicate(key.as_deref(), result, deadline).await? {
            duplicate.set(http::HeaderName::from_static(names::ALREADY_DONE), "true");
        }
        Ok(())
    };
    store.renew_session().await?;
    once(RequestKey::of_http(x)?, store.commit(), x.deadline, change).await?;
    store.renew_session().await.map_err(|fault| fault.with_effect(Effect::Unknown))?;
    Ok(AtRevision::of(store, answer))
}

async fn get(
    x: &Exchange<'_>,
    _: Request<'_, GetCounter>,
) -> Result<AtRevision<Json<Counter>>, Fault> {
    let [store, key] = x.name_and_key()?;
    let mut store = find(x.host, x.trace, &store)?;
    store.join_session(&x.parts.headers);
    let physical = store.physical(&key)?;
    store.count_uses([&*physical].into_iter(), Access::Read);

    let StateComponent { name, encryption, .. } = &*store.component;
    let sum = |_| async {
        Ok((Tally::read((store.store(), name), encryption, &physical).await?.value.unwrap_or(0), 0))
    };
    let result =
        store.run("get", store.shard_policy([&*physical]), x.deadline, read_class, sum).await;
    let value =
        store.read(result, &codes::STATE_GET, format_args!("get the counter {key} from"))?;
    Ok(AtRevision::of(&store, Json(Counter { value })))
}

async fn delete(
    x: &Exchange<'_>,
    _: Request<'_, DeleteCounter>,
) -> Result<AtRevision<Empty>, Fault> {
    let [store, key] = x.name_and_key()?;
    let mut store = find(x.host, x.trace, &store)?.without_cache();
    store.join_session(&x.parts.headers);
    let deletion =
        Tally::deletion((&store.component.store, &store.component.name), &store.physical(&key)?);
    let (changes, also) = deletion.map_err(|why| store.illegal_key("", &why))?;
    let fences = store.fences_of(x)?;
    let change =
        |deadline| store.apply_with(super::operation::DELETE, changes, fences, also, deadline);
    once(RequestKey::of_http(x)?, store.commit(), x.deadline, change).await?;
    Ok(AtRevision::of(&store, Empty))
}

async fn hot_keys(
    x: &Exchange<'_>,
    request: Request<'_, ListHotKeys>,
) -> Result<Json<HotKeyList>, Fault> {
    let store = find(x.host, x.trace, &request.path()?[0])?;
    let ranking = store.hottest_keys();
    let start = store.key_start();
    let shown = ranking.into_iter().filter_map(|(key, [reads, writes])| {
        let key =
            key.strip_prefix(&start).filter(|key| !key.contains(crate::KEY_SEPARATOR))?.to_owned();
        (!key.starts_with(super::inbox::PREFIX)).then_some(HotKey { key, reads, writes })
    });
    Ok(Json(HotKeyList { keys: shown.take(HOT_KEYS_SHOWN).collect() }))
}
