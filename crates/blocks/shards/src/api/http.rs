//! The routes of sharded stores.

use crate::{
    MapChange, Sharded, ShardedComponent, Strategy, codes,
    key::is_actor,
    map::{Map, Phase, Place, SLOTS},
    messages::{ChangeQuery, ShardInfo, ShardMove, ShardPlace, ShardPlan, ShardQuery, ShardStatus},
};
use futures_util::future::join_all;
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json},
    routes,
};
use outrigger_state::GetError;
use std::{sync::Arc, time::Duration};

/// How long the status waits for a shard.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

routes! {
    /// Returns the map of a sharded store, whether each shard can be used, and how far a change has come.
    GetShards: Read GET ALPHA1 "shards/{store}" {
        console: Read,
        query: ShardQuery,
        answer: Json<ShardStatus>,
        handler: status,
    }
    /// Plans a change of the map, and begins it. The keys move in the background. A plan by sizes reads all keys first.
    ChangeShards: Admin POST ALPHA1 "shards/{store}" {
        query: ChangeQuery,
        json: MapChange,
        answer: Json<ShardPlan>,
        handler: change,
    }
}

fn find(host: &Host, name: &str) -> Result<Arc<Sharded>, Fault> {
    let store = host
        .components
        .load()
        .of::<ShardedComponent>()
        .get(name)
        .map(|component| Arc::clone(&component.store));
    store.ok_or_else(|| {
        Fault::new(&codes::NOT_SHARDED, format!("the app has no sharded store {name}"))
    })
}

fn fault(what: &str, error: &GetError) -> Fault {
    let entry = if let GetError::Refused(refusal) = error { refusal.0 } else { &codes::STORE };
    let fault = Fault::new(entry, format!("could not {what}: {error}"));
    if let GetError::Store(failure) = error { fault.of_store(failure) } else { fault }
}

async fn status(
    x: &Exchange<'_>,
    request: Request<'_, GetShards>,
) -> Result<Json<ShardStatus>, Fault> {
    let [name] = request.path()?;
    let query = request.query();
    let status = Box::pin(find(x.host, &name)?.status(query.key.get())).await;
    status.map(Json).map_err(|error| fault(&format!("read the map of {name}"), &error))
}

async fn change(
    x: &Exchange<'_>,
    request: Request<'_, ChangeShards>,
) -> Result<Json<ShardPlan>, Fault> {
    let [name] = request.path()?;
    let query = request.query();
    // A dry run that is misspelt must not be taken for the real thing.
    let is_dry_run = match (x.raw_query(), query.dry_run.get()) {
        ("", _) | (_, Some("false")) => false,
        (_, Some("true")) => true,
        _ => return Err(malformed("the only query is dryRun=true")),
    };
    let store = find(x.host, &name)?;
    let change = request.json().await?;
    let plan = Box::pin(store.change(&change, is_dry_run))
        .await
        .map_err(|error| fault(&format!("change the shards of {name}"), &error))?;
    if plan.changes && !is_dry_run {
        tracing::info!(store = %name, ?change, "an operator began to change the shards");
    }
    Ok(Json(plan))
}

impl Sharded {
    /// The map, the state of each shard, and where `key` is.
    ///
    /// # Errors
    /// If no shard has given a map yet.
    pub async fn status(&self, key: Option<&str>) -> Result<ShardStatus, GetError> {
        let (map, states) = loop {
            let map = self.map().await?;
            let states = join_all(map.shards.iter().map(|shard| {
                self.in_time(STATUS_TIMEOUT, &shard.name, self.confirmed(&shard.name, &map))
            }))
            .await;
            if !states.contains(&Ok(None)) {
                break (map, states);
            }
        };

        let is_hashed = map.layout.strategy == Strategy::Hash;
        let mut shards = Vec::new();
        for (shard, state) in map.shards.iter().zip(states) {
            let percent = is_hashed.then(|| {
                (map.layout.count(&shard.name) as f64 * 1_000.0 / f64::from(SLOTS)).round() / 10.0
            });
            let state = state.map_or_else(
                |error| error.to_string(),
                |_| if shard.is_leaving { "leaving" } else { "ready" }.to_owned(),
            );
            let warning = self.evicting().remove(&shard.name);
            shards.push(ShardInfo {
                shard: shard.name.clone(),
                weight: shard.weight,
                percent,
                state,
                warning,
            });
        }

        for (name, weight, _) in
            self.settings.stores.iter().filter(|(name, ..)| map.shard(name).is_none())
        {
            shards.push(ShardInfo {
                shard: name.clone(),
                weight: *weight,
                percent: None,
                state: "not added".to_owned(),
                warning: None,
            });
        }

        let moving = self.moving(&map).await;
        let place =
            |place: &Place| ShardPlace { keys: place.keys.clone(), shard: place.shard.clone() };
        let mut ranges = Vec::new();
        if !is_hashed {
            let runs = map.layout.ranges.chunk_by(|range, next| range.shard == next.shard);
            ranges.extend(runs.map(|run| place(&run[0])));
        }

        let stored = key.map(|key| format!("{}{key}", self.prefix.0));
        let actor = key.filter(|key| map.places_actors && is_actor(key));
        let shard_key = stored.as_deref().and_then(|key| self.prefix.shard_key(key)).or(actor);
        Ok(ShardStatus {
            strategy: map.layout.strategy,
            epoch: map.epoch,
            shards,
            pins: map.layout.pins.iter().map(place).collect(),
            ranges,
            moving,
            place: shard_key
                .map(|key| ShardPlace { keys: key.to_owned(), ..place(map.layout.place(key)) }),
        })
    }

    async fn moving(&self, map: &Map) -> Option<ShardMove> {
        let step = match map.phase {
            Phase::Joining | Phase::Settled => return None,
            Phase::Moving(_) => "copying",
            Phase::Sweeping(_) => "deleting",
        };
        let progress = self
            .in_time(STATUS_TIMEOUT, "", self.progress(map))
            .await
            .ok()
            .flatten()
            .unwrap_or_default();

        Some(ShardMove {
            step: step.to_owned(),
            shard: progress.shard,
            examined: progress.examined,
            handled: progress.handled,
            failure: progress.failure,
        })
    }
}
