//! The three ways to add to a [counter](crate::counter), of which a request takes the cheapest that keeps its promises.

use super::{
    StateComponent,
    operation::{StateStore, TRANSACT, WriteKind, apply_class, read_class},
};
use crate::{
    AnyStore, ApplyError, Change, Feature, Tally, codes,
    counter::{Additions, Striped},
};
use http::StatusCode;
use outrigger_coordination::Fence;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, Write};
use outrigger_server::{
    errors::{Effect, Fault},
    policies::OpenAttempts,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64;

const ADD: WriteKind =
    WriteKind { name: "add", code: &codes::STATE_SAVE, what: "change a counter in state store" };
const ADD_ATOMICALLY: WriteKind = WriteKind { name: TRANSACT.name, ..ADD };
/// How many locks the counters of an app share.
const TURNS: usize = 1_024;

/// An addition to a counter.
pub(super) struct Increment {
    /// The physical key of the counter.
    pub(super) key: String,
    pub(super) delta: i64,
    pub(super) lifetime: Option<Duration>,
    /// Its inbox id, which must be absent.
    pub(super) marker: Option<Change>,
    pub(super) fences: Vec<Fence>,
}

/// Locks by the hash of a counter's key, so that the transactions of one runtime do not conflict with each other.
struct Turns(Vec<Mutex<()>>);

impl AnyStore {
    /// Whether its counters can expire.
    #[must_use]
    pub fn has_counter_lifetimes(&self) -> bool {
        self.capabilities().check(Feature::CounterLifetimes).is_ok()
    }
}

impl StateStore<'_> {
    pub(super) async fn add(&self, increment: Increment, deadline: Deadline) -> Result<(), Fault> {
        self.check_supports(&increment)?;
        // The engine cannot add to ciphertext.
        let is_encrypted = self.component.encryption.primary.is_some();
        let has_conditions = !increment.fences.is_empty()
            || !self.fences.is_empty()
            || self.commit().1.get().is_some();
        match self.add_to_row(&increment.key, increment.delta)? {
            _ if increment.lifetime.is_some() => self.add_by_transaction(increment, deadline).await,
            Some(write) if !is_encrypted => {
                self.apply_with(
                    ADD,
                    Vec::from_iter(increment.marker),
                    increment.fences,
                    vec![write],
                    deadline,
                )
                .await
            }
            Some(_) if has_conditions => self.add_by_transaction(increment, deadline).await,
            _ => self.add_to_stripe(increment, deadline).await,
        }
    }

    fn check_supports(&self, increment: &Increment) -> Result<(), Fault> {
        let StateComponent { name, store, .. } = &*self.component;
        let features = [
            Some(Feature::Counters),
            increment.marker.is_some().then_some(Feature::Inbox),
            increment.lifetime.is_some().then_some(Feature::CounterLifetimes),
        ];
        let checked = features
            .into_iter()
            .flatten()
            .try_for_each(|feature| store.capabilities().check(feature));
        let Err(lacking) = checked else { return Ok(()) };
        let mut message = format!("could not add to a counter of {name}: {lacking}");
        if lacking.feature == Feature::CounterLifetimes {
            message.push_str("; put the period into its key");
        }
        Err(Fault::new(&codes::STATE_UNSUPPORTED, message))
    }

    /// The write that adds to the counter's row, if the store is embedded.
    fn add_to_row(&self, key: &str, delta: i64) -> Result<Option<Write>, Fault> {
        let StateComponent { name, store: AnyStore::Embedded(store), .. } = &*self.component else {
            return Ok(None);
        };
        let key = store.counter_row(name, key).map_err(|why| self.illegal_key("", &why))?;
        Ok(Some(Write::Add { key, delta }))
    }

    /// Reads the whole counter, and writes it back as one stripe.
    async fn add_by_transaction(
        &self,
        increment: Increment,
        deadline: Deadline,
    ) -> Result<(), Fault> {
        let Increment { key, delta, lifetime, marker, fences } = increment;
        let StateComponent { name, store, encryption, .. } = &*self.component;
        let world = &*self.host().world;
        let Turns(turns) = self
            .host()
            .part()
            .get_or_init(|| Turns((0..TURNS).map(|_| Mutex::default()).collect()));
        let turn =
            within(world, deadline, turns[xxh3_64(key.as_bytes()) as usize % TURNS].lock()).await;
        let _turn = self.written(ADD, Ok(turn.map_err(|_| ApplyError::TooLate)))?;

        loop {
            let reading = |_| Tally::read((store, name), encryption, &key);
            let tally =
                self.run("get", self.shard_policy([&*key]), deadline, read_class, reading).await;
            let tally =
                self.written(ADD, tally.map(|read| read.map_err(crate::GetError::before_write)))?;
            let now = self.space().map_or_else(|| world.wall(), |space| space.now());
            let mut changes =
                tally.gather(tally.value.unwrap_or(0).wrapping_add(delta), lifetime, now);
            changes.extend(marker.clone());

            let emptied_row = if tally.in_row == 0 {
                None
            } else {
                self.add_to_row(&key, tally.in_row.wrapping_neg())?
            };
            match self
                .apply_with(
                    ADD_ATOMICALLY,
                    changes,
                    fences.clone(),
                    Vec::from_iter(emptied_row),
                    deadline,
                )
                .await
            {
                Err(fault) if is_conflict(&fault) && !store.may_have(marker.as_ref()).await => {}
                result => return result,
            }
        }
    }

    async fn add_to_stripe(&self, increment: Increment, deadline: Deadline) -> Result<(), Fault> {
        let Increment { key, delta, mut marker, .. } = increment;
        let StateComponent { name, store, encryption, .. } = &*self.component;
        let host = self.host();
        self.encrypt(ADD, marker.as_mut_slice())?;

        let marker = marker.as_ref();
        let shard = self.shard_policy([&*key]);
        let counter = &Striped {
            world: Arc::clone(&host.world),
            store: store.clone(),
            encryption: encryption.clone(),
            key,
        };

        let attempts = &OpenAttempts::default();
        let adding = |deadline| async move {
            if let Some(mark) = &self.mark {
                mark.before_write(deadline).await?;
            }
            attempts.begin();

            let result = match marker {
                Some(_) => counter.add(delta, marker, deadline).await,
                None => {
                    host.part()
                        .get_or_init(Arc::<Additions>::default)
                        .add((name, counter), delta, deadline)
                        .await
                }
            };
            attempts.end(result.as_ref().err().is_none_or(ApplyError::may_have_effect));
            result
        };

        let result: Result<Result<(), ApplyError>, _> =
            self.run(ADD.name, shard, deadline, apply_class, adding).await;
        self.written(ADD, result).map_err(|fault| attempts.overall(fault))?;

        // Another request may have made the commit. Any revision from then on shows the addition.
        if let Some(space) = self.space()
            && let Ok(snapshot) = space.snapshot(Level::Linearizable).await
        {
            self.revision.store(snapshot.revision(), Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Whether a write has certainly failed, and for an etag.
fn is_conflict(fault: &Fault) -> bool {
    fault.code() == codes::STATE_SAVE.code
        && fault.http() == StatusCode::CONFLICT
        && fault.effect() != Some(Effect::Unknown)
}
