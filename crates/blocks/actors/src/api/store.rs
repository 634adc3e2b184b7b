//! The state store of actors: which one it is, and what follows when a reload changes it.

use super::names::{Actor, check};
use crate::{
    ActorError, Actors, Cause, Request,
    tables::{STORES, StoreName},
};
use outrigger_kernel::{Deadline, StorageName};
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx, Write};
use outrigger_server::{
    Host,
    errors::{Fault, catalogue},
    trace::Trace,
};
use outrigger_state::{
    Capability, Feature, KEY_SEPARATOR, Lacking,
    api::factory::actor_store::{self, StoreFacts},
    api::{Scope, StateComponent},
};
use outrigger_work::until_done;
use parking_lot::Mutex;
use std::time::Duration;

/// The timeout of the read that shows whether the store answers.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The name and the settings of the store that actors use. The name stays, since the app has their state in memory.
#[derive(Default)]
pub(super) struct UsedStore(Mutex<Option<(String, u64)>>);

/// The store that the components give to actors now.
fn named(host: &Host) -> String {
    actor_store::among(&host.components.load()).to_owned()
}

fn settings(host: &Host, name: &str) -> Option<u64> {
    host.components.load().of::<StoreFacts>().get(name).map(|facts| facts.settings)
}

fn location(host: &Host, name: &str) -> Option<String> {
    host.components.load().of::<StateComponent>().get(name)?.store.location().map(str::to_owned)
}

/// 0.3 recorded no location.
fn is_other_store(before: &StoreName, current: &StoreName) -> bool {
    before.text != current.text || before.location.is_some() && before.location != current.location
}

impl UsedStore {
    /// Its name. The first that exists is kept.
    pub(super) fn choose(&self, host: &Host) -> String {
        let mut used = self.0.lock();
        if let Some((name, _)) = &*used {
            return name.clone();
        }
        let name = named(host);
        *used = settings(host, &name).map(|settings| (name.clone(), settings));
        name
    }

    /// Its name, once actors have needed a store.
    pub(super) fn name(&self) -> Option<String> {
        self.0.lock().as_ref().map(|(name, _)| name.clone())
    }

    /// Whether actors have a store, or have had one.
    pub(super) fn exists(&self, host: &Host) -> bool {
        self.choose(host);
        self.0.lock().is_some()
    }

    /// Notes which store the app's actors use, and warns if the instance before this one has used another.
    pub(super) async fn record(&self, host: &Host, actors: &Actors) -> Option<()> {
        let name = self.choose(host);
        let shared = &actors.shared;
        let store =
            format!("{name} ({})", host.components.load().of::<StoreFacts>().get(&name)?.type_name);
        let key = &(shared.app.clone(),);
        let current = &StoreName { text: store.clone(), location: location(host, &name) };
        let swap = |tx: Tx| async move {
            let before = tx.get(&STORES, key).await?.map(|(recorded, _)| recorded);
            if before.as_ref() != Some(current) {
                tx.put(&STORES, key, current, None);
                tx.making_room();
            }
            Ok::<_, TransactError<StoreFault>>(
                before.filter(|recorded| is_other_store(recorded, current)),
            )
        };

        // New pods rely on the record, so no actor runs before it is written, and a full store takes it too.
        let record = || shared.space.transact(shared.deadline(), swap);
        let before = until_done(&*host.world, "store of actors", record).await.0?;
        tracing::warn!(
            store,
            location = current.location.as_deref(),
            before = before.text,
            location_before = before.location.as_deref(),
            "an earlier instance has used another state store for actors, whose state they do not find here unless it was copied or has become a shard"
        );
        Some(())
    }

    /// The keys of an actor in the app's store for actors.
    pub(super) fn open<'a>(
        &self,
        host: &'a Host,
        trace: &'a Trace,
        actor: Actor<'_>,
    ) -> Result<Scope<'a>, Fault> {
        let name = self.choose(host);
        let refused = |message| Fault::new(&catalogue::ACTOR_RUNTIME_NOT_FOUND, message);
        let start = [actor.0, actor.1, ""].join(KEY_SEPARATOR);
        let scope = Scope::open(host, trace, &name, &start).map_err(|fault| {
            refused(format!(
                "actors have no state store: {}",
                fault.message().trim_end_matches('.')
            ))
        })?;

        match scope.capabilities().check(Feature::Actors) {
            // Without transactions, actors can still read.
            Err(Lacking { capability, .. }) if capability != Capability::Transactions => {
                Err(refused(format!("actors cannot use {name}, since it {capability}")))
            }
            _ => Ok(scope),
        }
    }

    /// Holds back a reminder that has failed while the store is missing or unreachable, so that an outage does not use up its retries.
    pub(super) async fn admit(
        &self,
        host: &Host,
        actor: Actor<'_>,
        request: Request<'_>,
    ) -> Result<(), ActorError> {
        let Request::Reminder(_, job) = request else { return Ok(()) };
        if job.last.as_ref().is_none_or(|last| last.failure.is_none()) {
            return Ok(());
        }
        let Some(name) = self.name() else { return Ok(()) };

        let trace = Trace::root(&*host.world, host.settings.sampling_rate.get());
        let answers = match check(actor).and_then(|()| self.open(host, &trace, actor)) {
            Ok(scope) => {
                let deadline = Deadline::after(&*host.world, PROBE_TIMEOUT);
                Box::pin(scope.get("outrigger-probe", deadline)).await.is_ok()
            }
            Err(_) => settings(host, &name).is_some(),
        };
        if answers { Ok(()) } else { Err(Cause::Full.because("the state store is away")) }
    }

    /// Follows a reload of the components.
    pub(super) fn follow(&self, host: &Host, actors: &Actors) {
        let Some((used, used_settings)) = &mut *self.0.lock() else { return };
        let Some(settings) = settings(host, used) else {
            return tracing::warn!(
                "actors have no state until their store {used} is back, or until a restart"
            );
        };

        // It may be another server now, with other values than those that the app has in memory.
        if std::mem::replace(used_settings, settings) != settings {
            actors.mark_all_stale();
        }
        let named = named(host);
        if named != *used {
            tracing::warn!(
                "actors keep the state store {used} until a restart, and then use {named}"
            );
        }
    }
}

/// The name of the store with which an instance last began to host actors for `app`.
///
/// # Errors
/// If the record cannot be read.
pub async fn recorded_store(
    space: &Space,
    app: &StorageName,
) -> Result<Option<String>, StoreFault> {
    let key = STORES.key(&(app.clone(),));
    let value = space.snapshot(Level::Linearizable).await?.get(&key).await?;
    let record = value.map(|row| STORES.decode(row.bytes)).transpose()?;
    // The text is `NAME (TYPE)`.
    Ok(record.and_then(|record| Some(record.text.rsplit_once(" (")?.0.to_owned())))
}

/// Deletes the [record](recorded_store) of `app`.
///
/// # Errors
/// If that cannot be committed.
pub async fn forget_store(space: &Space, app: &StorageName) -> Result<(), StoreFault> {
    let key = STORES.key(&(app.clone(),));
    space.write_making_room(vec![Write::Delete { key }]).await?;
    Ok(())
}
