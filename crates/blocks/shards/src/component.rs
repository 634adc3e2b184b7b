//! [`ShardedComponent`]: a sharded store among the components of an app, with its background work and its problems.

use crate::{ShardSettings, Sharded, metrics};
use outrigger_server::{
    Component, Host,
    hold::held_store,
    problems::{ListedProblem, Severity, command_line},
};
use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The shards behind the state store of the same name.
#[derive(Debug)]
pub struct ShardedComponent {
    pub(crate) store: Arc<Sharded>,
    /// The mover starts once the component is in use, and ends with it.
    running: OnceLock<DropGuard>,
}

impl Component for ShardedComponent {}

impl ShardedComponent {
    /// The component of `store`.
    #[must_use]
    pub fn new(store: Arc<Sharded>) -> Self {
        Self { store, running: OnceLock::new() }
    }

    /// Its settings.
    #[must_use]
    pub fn settings(&self) -> &ShardSettings {
        &self.store.settings
    }

    /// Starts its background work, unless that runs.
    pub(crate) fn keep_running(&self, name: &str, host: &Arc<Host>) {
        self.running.get_or_init(|| self.start(name, host));
    }

    fn start(&self, name: &str, host: &Arc<Host>) -> DropGuard {
        let store = Arc::clone(&self.store);
        let name = name.to_owned();
        let stop = CancellationToken::new();
        let weak_host = Arc::downgrade(host);
        let guard = stop.clone().drop_guard();
        let held = held_store(host).cloned();
        let working = async move {
            let moving = async {
                // In a drill, the shards in other systems are those of the old store, which may still run.
                if let Some(held) = held {
                    held.until_released().await;
                }
                store.keep_moving().await
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                never = moving => match never {},
                never = store.watch_eviction() => match never {},
                () = measure(&store, &name, weak_host) => {}
            }
        };
        drop(host.world.spawn("shard mover", Box::pin(working)));
        guard
    }

    pub(crate) fn problems(&self, name: &str, host: &Host) -> Vec<ListedProblem> {
        let store = &self.store;
        let app = host.storage_name();
        let mut problems = Vec::new();
        let problem = |severity, kind, what: String| {
            ListedProblem::new(severity, kind, &app, what)
                .next(command_line("shard status", &[name], Some(app.as_str())))
                .about("target", name)
        };
        if let Some((since, cause)) = store.trouble.lock().lasting(host.world.wall()) {
            let what = format!("a shard of {name} cannot be used, and no keys can move");
            problems
                .push(problem(Severity::Error, "shard-unusable", what).since(since).cause(cause));
        }

        for (shard, why) in store.evicting() {
            let what = format!("the shard {shard} of {name} may lose keys");
            problems.push(problem(Severity::Error, "shard-evicts", what).cause(why));
        }

        let Some(map) = store.known_map() else { return problems };
        let is_mapped = |keys: &str, shard: &str| {
            map.layout.pins.iter().any(|pin| pin.keys == keys && pin.shard == shard)
        };
        let pins = store
            .settings
            .pins
            .iter()
            .filter(|(keys, shard)| !is_mapped(keys, shard))
            .map(|(keys, shard)| format!("the pin {keys}={shard}"));

        let mut lacking: Vec<_> = pins.collect();
        if store.settings.strategy != map.layout.strategy {
            lacking.push("its strategy".to_owned());
        }

        if !lacking.is_empty() {
            let cause = format!(
                "the file gives only the first map, and this is not in force: {}",
                lacking.join(", ")
            );
            problems.push(
                problem(
                    Severity::Warning,
                    "shard-map-differs",
                    format!("the map of {name} differs from its file"),
                )
                .cause(cause),
            );
        }
        problems
    }
}

async fn measure(store: &Sharded, name: &str, host: Weak<Host>) {
    let mut epoch = 0;
    while host.strong_count() > 0 {
        if let Some((map, host)) =
            store.known_map().filter(|map| map.epoch != epoch).zip(host.upgrade())
        {
            metrics::record(
                &host.metrics,
                name,
                store.settings.stores.iter().map(|(name, ..)| name),
                &map,
            );
            epoch = map.epoch;
        }
        store.world.sleep(Duration::from_secs(1)).await;
    }
}
