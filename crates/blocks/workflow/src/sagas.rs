//! What the engine does for sagas. Those of an app are the workflows of a second engine, whose worker is the runtime itself. So
//! they have slots and workers of their own, while clients see the instances of both as one list.

use crate::{
    access::Action,
    error::WorkflowError,
    hub::{Hub, Workflows, locked},
    listing::{Order, Page},
    purge::commit,
    read::{current_record, record},
    runner::Signal,
    tables::{INSTANCES, Instance, Keys, Mark, NOTED, put},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, StoreFault, Tx, Write};
use outrigger_proto::workflows::{EventRaisedEvent, OrchestrationStatus, history_event::EventType};
use outrigger_server::problems::stored_apps;
use outrigger_work::{Limit, Scan};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// What the stored name of an app's sagas adds to that of the app.
const SUFFIX: &str = ":sagas";
/// How long a start waits for the definition of its saga to be stored.
const STORED_WITHIN: Duration = Duration::from_secs(5);
/// How many sagas with a custom status are read for each app.
const NOTED_MAX: Limit = Limit { rows: 200, bytes: 1 << 20 };

/// The version of an activity request of a saga that may have been handed to a worker before.
pub const REPEATED: &str = "repeated";
/// The prefix of the events with which an operator steers a saga. Clients cannot raise them.
pub const COMMAND_PREFIX: &str = "outrigger.";

/// The sagas of an app, as its workflows know them.
#[derive(Default)]
pub(crate) struct Sagas {
    engine: OnceLock<Workflows>,
    are_used: AtomicBool,
    /// By name, the version with which a saga starts; and a token that is cancelled once all of them are stored.
    current: Mutex<(BTreeMap<String, String>, CancellationToken)>,
}

/// The app whose workflows or sagas are stored under `name`.
pub(crate) fn owner_of(name: &str) -> &str {
    name.strip_suffix(SUFFIX).unwrap_or(name)
}

/// The names under which the workflows and the sagas of `app` are stored.
pub(crate) fn names_of(app: &str) -> [String; 2] {
    [app.to_owned(), format!("{app}{SUFFIX}")]
}

impl Workflows {
    /// The engine of the app's sagas.
    #[must_use]
    pub fn sagas(&self) -> &Self {
        let hub = &self.0;
        if hub.has_sagas() {
            return self;
        }
        hub.sagas.engine.get_or_init(|| {
            let (names, lease) =
                ((&*hub.client, &*format!("{}{SUFFIX}", hub.app)), hub.ownership.lease);
            let mut sagas = Self::for_client(hub.space.clone(), names, lease);
            if let Some(own) = Arc::get_mut(&mut sagas.0) {
                own.access.needs_grant = hub.access.needs_grant;
            }
            sagas
        })
    }

    /// Says that the app may have instances of sagas, so that requests look for them too.
    pub fn expect_sagas(&self) {
        self.0.sagas.are_used.store(true, Ordering::Relaxed);
    }

    /// Has [`Workflows::start`] take these names for sagas, each with its version. A start waits for `stored`.
    pub fn set_sagas(&self, versions: BTreeMap<String, String>, stored: CancellationToken) {
        if !versions.is_empty() {
            self.expect_sagas();
        }
        *locked(&self.0.sagas.current) = (versions, stored);
    }

    pub(crate) fn used_sagas(&self) -> Option<&Self> {
        let is_used = self.0.sagas.are_used.load(Ordering::Relaxed) && !self.0.has_sagas();
        is_used.then(|| self.sagas())
    }

    /// The version with which the saga `name` starts; `None` if that is no saga.
    pub(crate) async fn saga_version(&self, name: &str) -> Result<Option<String>, StoreFault> {
        let found = {
            let (versions, stored) = &*locked(&self.0.sagas.current);
            versions.get(name).map(|version| (version.clone(), stored.clone()))
        };
        let Some((version, stored)) = found else { return Ok(None) };
        let world = &**self.0.world();
        match within(world, Deadline::after(world, STORED_WITHIN), stored.cancelled()).await {
            Ok(()) => Ok(Some(version)),
            Err(_) => Err(StoreFault::Unavailable("the saga is not stored yet".to_owned())),
        }
    }

    /// The engine that has the instance `id`: that of the app's sagas, or else this one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn holding(self, id: &str) -> Result<Self, WorkflowError> {
        match self.used_sagas() {
            Some(sagas) if sagas.has(id).await? => Ok(sagas.clone()),
            _ => Ok(self),
        }
    }

    pub(crate) async fn has(&self, id: &str) -> Result<bool, StoreFault> {
        let is_valid = crate::operations::check(id).is_ok();
        Ok(is_valid && record(&self.0.space, &self.0.app, id).await?.is_some())
    }

    /// Like [`Workflows::list`], with the app's sagas among its workflows.
    pub(crate) async fn list_with_sagas(
        &self,
        from: (Order, Option<&str>),
        max: usize,
        status: Option<OrchestrationStatus>,
    ) -> Result<Page, WorkflowError> {
        let own = self.list(from, max, status).await?;
        let Some(sagas) = self.used_sagas() else { return Ok(own) };
        let pages = [own, sagas.list(from, max, status).await?];
        let mut left = pages.each_ref().map(|(page, has_more)| has_more.then_some(page.len()));
        let mut all = Vec::new();
        for (side, (page, _)) in pages.into_iter().enumerate() {
            all.extend(page.into_iter().map(|instance| (side, instance)));
        }
        let time = |it: &Instance| if from.0 == Order::Id { 0 } else { it.created_us };
        all.sort_by(|(_, a), (_, b)| (time(&a.1), &a.0).cmp(&(time(&b.1), &b.0)));
        if from.0 == Order::Newest {
            all.reverse();
        }
        let (total, has_more, mut page) = (all.len(), left != [None, None], Vec::new());
        for (side, instance) in all.into_iter().take(max.max(1)) {
            page.push(instance);
            // What follows the last instance of a page that is not the last one is unknown.
            left[side] = left[side].map(|count| count - 1);
            if left[side] == Some(0) {
                break;
            }
        }
        let has_more = has_more || page.len() < total;
        Ok((page, has_more))
    }

    /// Sends the event `name` to a saga, for a client that may terminate it.
    ///
    /// # Errors
    /// As [`Workflows::raise`].
    pub async fn command(&self, id: &str, name: &str, input: String) -> Result<(), WorkflowError> {
        let raised =
            EventRaisedEvent { name: format!("{COMMAND_PREFIX}{name}"), input: Some(input) };
        let instance = self.existing(id, Action::Terminate).await?;
        Ok(self.send(id, &instance, EventType::EventRaised(raised)).await.map(drop)?)
    }

    /// Sets `keys` of any table to `value` until the run of the instance `id` ends; its last commit deletes them. If one of them
    /// belongs to another instance, nothing is set, and its value is returned.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`] if the run has ended; when the store fails.
    pub async fn hold(
        &self,
        (id, run): (&str, &str),
        keys: &[Bytes],
        value: &Bytes,
    ) -> Result<Option<Bytes>, WorkflowError> {
        let own = &Keys::new(&self.0.app, id);
        let body = |tx: Tx| async move {
            let found = tx.get(&INSTANCES, &own.pair()).await?.map(|(instance, _)| instance);
            let Some(mut instance) = found.filter(|it| it.run == run && !it.has_ended()) else {
                let gone = WorkflowError::NotFound(id.to_owned());
                return Err(outrigger_keyspace::TransactError::Refused(gone));
            };
            let before = instance.held.len();
            for key in keys {
                if !instance.held.contains(key) {
                    if let Some(theirs) = tx.get_raw(key).await? {
                        return Ok(Some(theirs.bytes));
                    }
                    instance.held.push(key.clone());
                }
            }
            for key in &instance.held[before..] {
                tx.write(Write::Put { key: key.clone(), value: value.clone(), expires_at: None });
            }
            tx.write(put(own.record.clone(), &instance));
            Ok(None)
        };
        let held = commit(&self.0, body).await;
        self.0.signal(id, Signal::Wake);
        held
    }

    /// The sagas that have a custom status and have not ended, with their apps and ids. `self` may be of any app.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn noted_sagas(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, String, Instance)>, StoreFault> {
        let (snapshot, mut found) = (self.0.space.snapshot(Level::Linearizable).await?, Vec::new());
        let names = stored_apps(&*snapshot, &NOTED, |key| key.0).await?;
        for name in names.into_iter().filter(|name| is_wanted(owner_of(name))) {
            let range = NOTED.range(&(name.clone(),));
            for row in Scan::new(&*snapshot, &NOTED, range).limit(NOTED_MAX).rows().await? {
                let instance = current_record(&*snapshot, &Keys::new(&name, &row.key.1)).await?;
                found.extend(instance.map(|it| (owner_of(&name).to_owned(), row.key.1, it)));
            }
        }
        Ok(found)
    }
}

impl Hub {
    /// Whether its instances are sagas.
    pub(crate) fn has_sagas(&self) -> bool {
        self.app.ends_with(SUFFIX)
    }

    /// The writes that go with a turn of a saga: they keep the index of custom statuses, and release its keys at the end.
    pub(crate) fn saga_writes(
        &self,
        keys: &Keys,
        was_noted: bool,
        record: &mut Instance,
    ) -> Vec<Write> {
        if !self.has_sagas() {
            return Vec::new();
        }
        let (has_ended, key) = (record.has_ended(), NOTED.key(&keys.pair()));
        record.custom_status.take_if(|status| has_ended || status.is_empty());
        let mut writes = match (was_noted, record.custom_status.is_some()) {
            (false, true) => vec![put(key, &Mark {})],
            (true, false) => vec![Write::Delete { key }],
            _ => Vec::new(),
        };
        if has_ended {
            writes.extend(record.held.drain(..).map(|key| Write::Delete { key }));
        }
        writes
    }
}
