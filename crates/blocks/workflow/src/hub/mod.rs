//! [`Hub`]: the parts of one engine in one process, which its tasks share. No part knows the hub.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | the hub, and the questions that take several parts |
//! | `access.rs`, `action.rs` | the access policy; what other apps ask for |
//! | `documents.rs` | the settings of `Workflow` and `Saga` documents |
//! | `ownership.rs` | the slots and the session of this process; which instances are offered to it |
//! | `mailboxes.rs` | the signals to runners |
//! | `shares.rs` | the permits that the runners of one store share |
//! | `activities.rs` | the activities in flight |
//! | `observer.rs` | what is told to metrics and traces |
//!
//! The other parts are the [`Vault`] and the [workers](crate::workers).

mod access;
mod action;
mod activities;
mod documents;
mod mailboxes;
mod observer;
mod ownership;
mod shares;

pub(crate) use access::{DENIED_MESSAGE, DENIED_TYPE};
pub use action::Action;
pub(crate) use action::Subject;
pub(crate) use activities::Report;
pub(crate) use documents::Documents;
pub use mailboxes::Reuse;
pub(crate) use mailboxes::{Mailbox, Signal, StartRequest};
pub use observer::Observer;
pub(crate) use ownership::{Ownership, REQUEST_TIMEOUT};

use crate::{
    events::start_among,
    extension::Extension,
    flow::{Rule, stored_rule},
    names::{EngineName, new_id},
    partitions::Directory,
    record::{Instance, Offer},
    sync::until_stopped,
    vault::Vault,
    workers::{Admission, Budget, PermitSource, Workers},
};
use access::Access;
use activities::Activities;
use mailboxes::Mailboxes;
use outrigger_kernel::{StorageName, Wall, World};
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_proto::workflows::{HistoryEvent, OrchestrationStatus};
use outrigger_resources::saga::Flow;
use outrigger_work::Tracker;
use parking_lot::Mutex;
use shares::{Share, Shares};
use std::{
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

/// The total size of the waiting instances that stay in memory.
const CACHE_BYTES: usize = 32 << 20;

/// Starts the runner of an instance. Runners are built on the hub, so it is given this instead of knowing them.
pub(crate) type StartRunner = fn(&Arc<Hub>, &str, Mailbox);

/// Whose instances an engine has, and for whom it acts.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    /// The name under which the instances are stored.
    pub(crate) engine: &'a EngineName,
    /// The app whose requests it serves.
    pub(crate) client: &'a StorageName,
    /// Whether the client is denied the actions of an owner if the app has no policy.
    pub(crate) needs_grant: bool,
    pub(crate) extension: Option<Extension>,
    /// The time after which other processes take over if this one does not respond.
    pub(crate) lease: Duration,
}

pub(crate) struct Hub {
    /// The view of `vault`, in which nothing is encrypted or archived.
    pub(crate) space: Space,
    pub(crate) vault: Arc<Vault>,
    pub(crate) engine: EngineName,
    /// The app whose requests this serves: that of `engine`, unless it was reached from the workflows of another.
    pub(crate) client: StorageName,
    extension: Option<Extension>,

    pub(crate) access: Arc<Access>,
    pub(crate) documents: Arc<Documents>,
    retention: Mutex<Retention>,
    pub(crate) observer: OnceLock<Box<dyn Observer>>,

    pub(crate) ownership: Ownership,
    pub(crate) workers: Arc<Workers>,
    pub(crate) admission: Admission,
    pub(crate) activities: Activities,
    /// The instances whose turns wait for a worker's response, each with the time since when.
    pub(crate) turns: Tracker<(String, Wall)>,
    /// Whether a task answers the queries that other processes forward.
    pub(crate) answers_queries: AtomicBool,

    pub(crate) mailboxes: Mailboxes,
    start_runner: StartRunner,
    pub(crate) cache: Budget,
    shares: Shares,

    /// Cancelled when the process is about to stop.
    pub(crate) leaving: CancellationToken,
    pub(crate) stop: CancellationToken,
}

/// How long instances are kept after they end; `None` means forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// For completed instances.
    pub completed: Option<Duration>,
    /// For failed instances.
    pub failed: Option<Duration>,
    /// For terminated or canceled instances.
    pub terminated: Option<Duration>,
}

impl Hub {
    pub(crate) fn new(
        scope: Scope<'_>,
        vault: Arc<Vault>,
        documents: Arc<Documents>,
        start_runner: StartRunner,
    ) -> Self {
        let Scope { engine, client, needs_grant, extension, lease } = scope;
        let space = vault.space();
        let world = space.world();
        let stop = CancellationToken::new();
        let workers = Arc::new(Workers::new(&**world));
        let ownership = Ownership::new(&vault.directory, engine, lease);
        let permits = PermitSource::new(
            ownership.locks.clone(),
            Arc::clone(world),
            engine,
            ownership.member(),
            lease,
            stop.clone(),
        );

        Self {
            vault,
            engine: engine.clone(),
            client: client.clone(),
            extension,
            access: Arc::new(Access::new(space.clone(), engine, client, needs_grant)),
            documents,
            retention: Mutex::default(),
            observer: OnceLock::new(),
            ownership,
            admission: Admission::new(Arc::clone(&workers), permits),
            workers,
            activities: Activities::default(),
            turns: Tracker::default(),
            answers_queries: AtomicBool::new(false),
            mailboxes: Mailboxes::default(),
            start_runner,
            cache: Budget::new(CACHE_BYTES),
            shares: Shares::default(),
            leaving: CancellationToken::new(),
            stop,
            space,
        }
    }

    /// `None` if its instances are the app's own code.
    pub(crate) fn extension(&self) -> Option<&Extension> {
        self.extension.as_ref()
    }

    pub(crate) fn world(&self) -> &Arc<dyn World> {
        self.space.world()
    }

    /// Where the instances of all apps are.
    pub(crate) fn directory(&self) -> &Arc<Directory> {
        &self.vault.directory
    }

    /// Whether stores have been added to the app. No instance moves while a transaction that has been told `false` can commit.
    pub(crate) async fn has_stores(&self) -> Result<bool, StoreFault> {
        Ok(self.directory().has_map(self.engine.app()).await?)
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.world().wall_us()
    }

    pub(crate) fn set_retention(&self, retention: Retention) {
        *self.retention.lock() = retention;
    }

    /// The retention of an instance that ended with this status.
    pub(crate) fn retention_for(&self, end: OrchestrationStatus) -> Option<Duration> {
        let retention = *self.retention.lock();
        match end {
            OrchestrationStatus::Completed => retention.completed,
            OrchestrationStatus::Terminated | OrchestrationStatus::Canceled => retention.terminated,
            _ => retention.failed,
        }
    }

    /// Whether this process has no activity in flight, and no result that is not stored.
    pub(crate) fn is_idle(&self) -> bool {
        self.activities.is_empty() && self.mailboxes.is_empty()
    }

    /// Runs `work` until it ends or the engine is closed.
    pub(crate) async fn until_stopped(&self, work: impl Future<Output = ()>) {
        until_stopped(&self.stop, work).await;
    }

    /// Sends a signal to the instance's runner, starting the runner if there is none.
    pub(crate) fn signal(self: &Arc<Self>, instance: &str, signal: Signal) {
        if let Some(mailbox) = self.mailboxes.send(instance, signal) {
            (self.start_runner)(self, instance, mailbox);
        }
    }

    /// A new random UUID.
    pub(crate) fn new_id(&self) -> String {
        new_id(&**self.world())
    }

    /// The flow of a workflow of `engine`, also if this process belongs to another app.
    pub(crate) async fn rule_of(
        &self,
        engine: &EngineName,
        workflow: &str,
    ) -> Result<Option<Rule>, StoreFault> {
        if self.client == *engine.app() && self.client == *self.engine.app() {
            return self.documents.flows.rule(&**self.world(), workflow).await;
        }
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        stored_rule(&*snapshot, engine, workflow).await
    }

    /// The same for a workflow of this engine.
    pub(crate) async fn flow_of(&self, workflow: &str) -> Result<Option<Arc<Flow>>, StoreFault> {
        Ok(self.rule_of(&self.engine, workflow).await?.map(|rule| rule.flow))
    }

    /// Derives the key of an instance of `engine` that is about to be revived, if its workflow has got a flow since it began.
    /// It then joins the queue like any other.
    pub(crate) async fn derive_key(
        &self,
        engine: &EngineName,
        record: &mut Instance,
        history: &[HistoryEvent],
    ) -> Result<(), StoreFault> {
        if !record.has_key()
            && let Some(start) = start_among(history)
            && let Some(rule) = self.rule_of(engine, &record.name).await?
        {
            let standing = record.standing_under(&rule, engine, start.input.as_deref(), None);
            record.flow = Some(Box::new(standing));
        }
        Ok(())
    }

    /// Whether a retry may want what arrives for `record`. A failed instance of an extension has been undone.
    pub(crate) fn keeps_events(&self, record: &Instance) -> bool {
        record.has_failed() && self.extension().is_none()
    }

    /// Whether no client may start another instance with the id of `record`, since its workflow has `reuseIds: false`.
    pub(crate) fn keeps_id(&self, record: &Instance) -> bool {
        if !self.engine.is_code_of(&self.client) {
            // This process has none of the app's documents, so the record tells.
            return record.keeps_id;
        }
        self.documents.options_of(&record.name).is_some_and(|options| options.refuses_reuse)
    }

    /// Whether this process runs work of instances that it does not own.
    pub(crate) fn takes_offers(&self) -> bool {
        self.workers.count() > 0
            && !self.ownership.draining.is_cancelled()
            && !self.vault.keys.is_locked_out()
    }

    /// A version of the app that is held back runs only what no other has the code for.
    pub(crate) fn takes(&self, offer: &Offer) -> bool {
        self.takes_offers() && !(offer.is_overflow() && self.ownership.slots.is_on_standby())
    }

    pub(crate) fn is_offered(&self, instance: &str) -> bool {
        self.ownership.offered.lock().contains_key(instance) && self.takes_offers()
    }

    /// What the instance shares with the others of its store.
    pub(crate) fn share_of(&self, instance: &str) -> Arc<Share> {
        self.shares.of(self.directory().store_number(&self.engine, instance))
    }

    /// Waits until few enough instances are being woken. The result is held while `instance` is.
    pub(crate) async fn pace(&self, instance: &str) -> Option<OwnedSemaphorePermit> {
        let waking = Arc::clone(&self.share_of(instance).waking);
        waking.acquire_owned().await.ok()
    }

    /// Wakes an instance once few enough others are being woken.
    pub(crate) async fn wake_in_turn(self: &Arc<Self>, instance: &str) {
        self.signal(instance, Signal::Woken { pace: self.pace(instance).await, retries: false });
    }

    /// The same, and work that the workers could not run is sent to them again.
    pub(crate) async fn retry_in_turn(self: &Arc<Self>, instance: &str) {
        self.signal(instance, Signal::Woken { pace: self.pace(instance).await, retries: true });
    }

    /// See [`Access::admits`]. The observer is told the decision.
    pub(crate) async fn admits(
        &self,
        caller: &str,
        event: &HistoryEvent,
        name: &str,
    ) -> Result<bool, StoreFault> {
        self.access.admits(caller, event, name, self.observer.get().map(Box::as_ref)).await
    }
}
