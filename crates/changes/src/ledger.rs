//! [`Ledger`]: what the store remembers about the components of an app.
//!
//! | table | key | value | written by |
//! |---|---|---|---|
//! | `0x1502` | app, component | its [`Record`], as JSON; expires | the runtime that has started or reloaded last |
//! | `0x010b` | app | [`History`]: released queues and replaced defaults | pods, since 0.4 |
//! | `0x1207` | app | the store of its actors | the runtime that hosts them, since 0.3 |
//!
//! Runtimes of earlier releases may share the store. They read and write the last two tables, so those remain the only place for their
//! facts. They write no records, so a record may be missing or out of date. Work is therefore always looked for where it is stored.

use crate::{
    setup::{Record, Setup},
    survey::{App, Unchecked},
};
use bytes::Bytes;
use futures_util::future::try_join3;
use outrigger_actors::api::{forget_store, recorded_store};
use outrigger_events::Relay;
use outrigger_kernel::{AppName, StorageName, within};
use outrigger_keyspace::{Corrupt, Level, Record as _, Space, StoreFault, Table, Write};
use outrigger_server::{
    Components,
    ownership::COMPONENT_RECORDS,
    queues::{Content, Place, Queue},
};
use outrigger_state::api::history::History;
use outrigger_work::Scan;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub(crate) const RECORDS: Table<(StorageName, String), Stored> = Table::new(COMPONENT_RECORDS);

/// How long a record outlasts its last write, so that those of an app that is gone do not stay for ever.
const KEPT_FOR: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// A record, or `None` for one of a later release that this one cannot read.
pub(crate) struct Stored(pub(crate) Option<Record>);

impl outrigger_keyspace::Record for Stored {
    fn encode_record(&self) -> Bytes {
        serde_json::to_vec(&self.0).unwrap_or_default().into()
    }

    fn decode_record(bytes: Bytes) -> Result<Self, Corrupt> {
        Ok(Self(serde_json::from_slice(&bytes).ok()))
    }
}

/// The name by which runtimes of all releases tell each other about `queue`. `None` if no other runtime waits for it.
/// An id can contain the address of a server, but no password.
#[must_use]
pub fn queue_id(app: AppName<'_>, queue: &Queue) -> Option<String> {
    let name = &queue.name;
    match &queue.content {
        Content::Outbox(Place::Embedded) => {
            Some(format!("relay/{}", Relay::broker_name(app.namespace(), name)))
        }
        Content::Outbox(Place::External(place)) => {
            Some(format!("outbox/{name}/{}", place.as_deref().unwrap_or_default()))
        }
        // It names the store, since a cache inherits the queue of an earlier cache of that store.
        Content::Writes(store) => Some(format!("writes/{}", store.name)),
        Content::Outbox(Place::Memory) | Content::Locks | Content::Delayed(_) => None,
    }
}

/// What the store remembers.
#[derive(Debug, Default)]
pub struct Remembered {
    /// The components that the app had last.
    pub setup: Setup,
    /// The [ids](queue_id) of the queues that a runtime has let go of, and none has used since.
    pub released: Vec<String>,
}

/// What a running pod has yet to tell later ones.
#[derive(Debug, Default)]
pub struct Usage {
    /// The ids of the queues that it has had since its last note.
    queues: BTreeSet<String>,
    replaced_defaults: BTreeSet<String>,
    /// Whether the store has all of that.
    pub is_recorded: bool,
}

/// The stored facts about one app. Without a store it remembers nothing.
pub struct Ledger<'a>(pub &'a App<'a>);

impl Ledger<'_> {
    /// Reads all tables into one setup.
    ///
    /// # Errors
    /// If the history or the store of actors cannot be read, or outside a pod the records.
    pub async fn read(&self) -> Result<Remembered, Unchecked> {
        let Some(space) = &self.0.space else { return Ok(Remembered::default()) };
        // A missing record hides no work, so records that cannot be read keep no pod out.
        let records = async {
            match self.0.ask(self.records(space)).await {
                Err(_) if self.0.is_pod => Ok(BTreeMap::new()),
                records => records,
            }
        };
        let (records, history, actor_store) =
            try_join3(records, self.history(), self.actor_store()).await?;
        let replaced_defaults = history.replaced_defaults.into_iter().collect();
        let setup = Setup { records, replaced_defaults, actor_store, ..Setup::default() };
        Ok(Remembered { setup, released: history.released })
    }

    /// Stores `setup` in place of the former records. A withdrawn component keeps its record, which says whose its queues are.
    pub(crate) async fn write(&self, setup: &Setup) -> Result<(), Unchecked> {
        let Some(space) = &self.0.space else { return Ok(()) };
        let key = |name: &String| RECORDS.key(&(self.0.storage_name(), name.clone()));
        let mut writes = Vec::new();
        for name in self.0.ask(self.records(space)).await?.keys() {
            if !setup.records.contains_key(name) && !setup.withdrawn.contains(name) {
                writes.push(Write::Delete { key: key(name) });
            }
        }

        let expires_at = Some(space.now().plus(KEPT_FOR));
        for (name, record) in &setup.records {
            let value = Stored(Some(record.clone())).encode_record();
            writes.push(Write::Put { key: key(name), value, expires_at });
        }
        if writes.is_empty() {
            return Ok(());
        }
        self.commit(async { Ok(space.write(writes).await?) }).await.map(drop)
    }

    /// The released queues and the replaced defaults.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn history(&self) -> Result<History, Unchecked> {
        let Some(space) = &self.0.space else { return Ok(History::default()) };
        self.0.ask(History::read(space, &self.0.storage_name())).await
    }

    /// The store with which a runtime last began to host actors.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn actor_store(&self) -> Result<Option<String>, Unchecked> {
        let Some(space) = &self.0.space else { return Ok(None) };
        self.0.ask(recorded_store(space, &self.0.storage_name())).await
    }

    pub(crate) async fn forget_actor_store(&self) -> Result<(), Unchecked> {
        let Some(space) = &self.0.space else { return Ok(()) };
        self.commit(forget_store(space, &self.0.storage_name())).await
    }

    /// Notes that the app goes on without the queues with these ids.
    ///
    /// # Errors
    /// If that cannot be committed.
    pub async fn release(&self, ids: &[String]) -> Result<(), Unchecked> {
        let release = |history: &mut History| ids.iter().for_each(|id| history.release(id));
        self.update(&release).await.map(drop)
    }

    /// Lets the app have the default components with these names again.
    ///
    /// # Errors
    /// If that cannot be committed.
    pub async fn restore_defaults(&self, names: &[String]) -> Result<(), Unchecked> {
        let restore =
            |history: &mut History| history.replaced_defaults.retain(|name| !names.contains(name));
        self.update(&restore).await.map(drop)
    }

    /// Notes that this pod runs `components`, of which those named `replacing` have the names of defaults. It thereby releases
    /// the queues that it had before. Returns `None` if that is no news.
    ///
    /// # Errors
    /// If that cannot be committed.
    pub async fn note_usage(
        &self,
        usage: &mut Usage,
        components: &Components,
        replacing: &[&str],
    ) -> Result<Option<History>, Unchecked> {
        if usage.is_recorded {
            // A later note must not take back a default that an operator has restored.
            usage.replaced_defaults.retain(|name| replacing.contains(&name.as_str()));
        }

        let open = self.0.open_queues(components);
        let own: BTreeSet<_> =
            open.into_iter().filter_map(|open| queue_id(self.0.name, &open.queue)).collect();
        usage.is_recorded &= usage.queues == own;
        usage.queues.extend(own.iter().cloned());
        for name in replacing {
            if usage.replaced_defaults.insert((*name).to_owned()) {
                usage.is_recorded = false;
            }
        }

        if usage.is_recorded {
            return Ok(None);
        }

        let change = |history: &mut History| {
            history.released.retain(|id| !own.contains(id));
            usage.queues.difference(&own).for_each(|id| history.release(id));
            let names = &mut history.replaced_defaults;
            names.extend(usage.replaced_defaults.iter().cloned());
            names.sort();
            names.dedup();
        };
        let history = self.update(&change).await?;
        usage.queues = own;
        usage.is_recorded = true;
        Ok(Some(history))
    }

    async fn records(&self, space: &Space) -> Result<BTreeMap<String, Record>, StoreFault> {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let range = RECORDS.range(&(self.0.storage_name(),));
        let rows = Scan::new(&*snapshot, &RECORDS, range).rows().await?;
        Ok(rows.into_iter().filter_map(|row| Some((row.key.1, row.value.0?))).collect())
    }

    async fn update(&self, change: &(dyn Fn(&mut History) + Sync)) -> Result<History, Unchecked> {
        let Some(space) = &self.0.space else { return Ok(History::default()) };
        let deadline = self.0.response_deadline();
        self.commit(History::update(space, &self.0.storage_name(), deadline, change)).await
    }

    /// A store may respond to reads and not to commits, so a commit has a timeout.
    async fn commit<T>(
        &self,
        request: impl Future<Output = Result<T, StoreFault>>,
    ) -> Result<T, Unchecked> {
        let response = within(self.0.world, self.0.response_deadline(), Box::pin(request)).await;
        Ok(response.map_err(|_| Unchecked::Timeout)??)
    }
}
