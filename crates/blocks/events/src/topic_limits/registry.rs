//! The limits of a broker's topics, as all its apps have set them.
//!
//! Each app has its own component file, and a limit has to bind them all. So each app's limits are stored, and every process follows
//! the stored ones. Instances of one app share a row: if they differ, as during a deploy, the last to start or reload decides, for as
//! long as it runs.

use super::{
    gate::{Admission, Gate, Patience},
    monitor,
    rules::{Load, combine},
    trim::BoundedTopic,
};
use crate::{
    error::PublishError,
    message::NewMessage,
    sweep::Sweeper,
    tables::{
        TopicKeys,
        limits::{AppLimits, LIMITS, TopicLimit, WhenFull},
    },
};
use arc_swap::ArcSwap;
use outrigger_kernel::{Deadline, StorageName, Wall, within};
use outrigger_keyspace::{KeyRange, Level, Space, StoreFault};
use outrigger_work::{Scan, once::remember, until_done};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// How long the limits of an app apply after it has last run.
const KEPT: Duration = Duration::from_secs(30 * 86_400);
/// How often an app stores its limits again.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Limits that have not been renewed for so long are those of an instance that has gone, as after a rollback. Others may replace them.
const ABANDONED_AFTER: Duration = Duration::from_secs(15 * 60);
/// The part of its time that a waiting publisher leaves for its commit: half, but no more than this.
const COMMIT_RESERVE_MAX: Duration = Duration::from_secs(1);
/// At most about so many bytes are stored with a message besides its texts.
const MESSAGE_OVERHEAD: usize = 32;

type ByApp = BTreeMap<StorageName, AppLimits>;

/// The limits of one broker.
pub(crate) struct TopicLimits {
    space: Space,
    broker: Arc<str>,
    sweeper: Arc<Sweeper>,
    /// Whether no topic is known to have a limit. It is all that a publish reads then.
    are_none: AtomicBool,
    gates: ArcSwap<BTreeMap<String, Arc<Gate>>>,
    sources: Mutex<Sources>,
    /// Signals that `sources` has unsaved limits.
    changed: Notify,
    /// Ends the monitors.
    stop: CancellationToken,
}

#[derive(Default)]
struct Sources {
    /// Those of the apps of this process.
    own: ByApp,
    /// Those of them that have yet to be stored. They apply in this process already.
    unsaved: ByApp,
    /// `None` until they have been read.
    stored: Option<ByApp>,
}

impl Sources {
    /// Has the own limits stored again, unless another instance of their app keeps different ones current.
    fn renew(&mut self, now: Wall) {
        for (app, own) in &self.own {
            let stored = self.stored.as_ref().and_then(|stored| stored.get(app));
            let is_overruled = stored.is_some_and(|stored| {
                stored.topics != own.topics
                    && now < Wall(stored.written_at_ms).plus(ABANDONED_AFTER)
            });
            if !is_overruled {
                self.unsaved.insert(app.clone(), own.clone());
            }
        }
    }
}

impl TopicLimits {
    pub(crate) fn new(space: Space, broker: Arc<str>, sweeper: Arc<Sweeper>) -> Self {
        Self {
            space,
            broker,
            sweeper,
            are_none: AtomicBool::new(false),
            gates: ArcSwap::default(),
            sources: Mutex::default(),
            changed: Notify::new(),
            stop: CancellationToken::new(),
        }
    }

    /// Sets the limits that the component of `app` has.
    pub(crate) fn set(&self, app: &StorageName, topics: Vec<TopicLimit>) {
        let limits = AppLimits { topics, ..AppLimits::default() };
        let mut sources = self.sources.lock();
        if sources.own.get(app) == Some(&limits) {
            return;
        }
        sources.own.insert(app.clone(), limits.clone());
        sources.unsaved.insert(app.clone(), limits);
        self.update_gates(&sources);
        self.changed.notify_one();
    }

    /// Whether a publish to `topic` has to call [`TopicLimits::admit`].
    pub(crate) fn may_apply_to(&self, topic: &str) -> bool {
        !self.are_none.load(Ordering::Acquire)
            && (self.sources.lock().stored.is_none() || self.gates.load().contains_key(topic))
    }

    /// Gets room for `messages` in `topic`, for a commit that has until `deadline`. Returns `None` if the topic has no limit.
    pub(crate) async fn admit(
        &self,
        topic: &str,
        messages: &[NewMessage],
        patience: Patience,
        deadline: Deadline,
    ) -> Result<Option<Admission>, PublishError> {
        let world = &**self.space.world();
        let arrived = world.mono();
        let is_unread = self.sources.lock().stored.is_none();
        if is_unread {
            let read = within(world, deadline, self.read()).await;
            let stored = read.map_err(|late| PublishError::Unavailable(late.to_string()))??;
            let mut sources = self.sources.lock();
            sources.stored.get_or_insert(stored);
            self.update_gates(&sources);
        }

        // A commit that runs out of time has an unknown outcome, which is worse than a refusal.
        let left = deadline.remaining(arrived);
        let wait_max = left - (left / 2).min(COMMIT_RESERVE_MAX);
        let load = load_of(messages);
        loop {
            let Some(gate) = self.gates.load().get(topic).cloned() else { return Ok(None) };
            let wait = wait_max.min(Duration::from_millis(gate.limit.wait_ms_max));
            let admitting = gate.admit(world, load, patience, Deadline(arrived.plus(wait)));
            match gate.replaced.run_until_cancelled(admitting).await {
                Some(admitted) => return admitted.map(Some),
                None if self.stop.is_cancelled() => {
                    return Err(PublishError::Unavailable("the broker is closed".to_owned()));
                }
                // The topic has another limit now, or none.
                None => {}
            }
        }
    }

    /// Stores the limits of this process's apps, and follows those of all, until it is stopped.
    pub(crate) async fn follow(self: Arc<Self>) {
        let world = &**self.space.world();
        let _ends_monitors = self.stop.clone().drop_guard();
        let mut changes = self.space.watch(self.range());
        let mut renewal = Deadline::after(world, RENEWAL_INTERVAL);
        loop {
            until_done(world, "topic limits", || self.exchange()).await;

            let is_used = {
                let sources = self.sources.lock();
                let mut all = sources.stored.iter().flatten().chain(&sources.own);
                all.any(|(_, limits)| !limits.topics.is_empty())
            };
            let until_renewal = async { world.sleep(renewal.remaining(world.mono())).await };
            let is_due = tokio::select! {
                biased;
                () = until_renewal, if is_used => true,
                () = self.changed.notified() => false,
                _ = changes.changed() => false,
            };
            if is_due {
                renewal = Deadline::after(world, RENEWAL_INTERVAL);
                self.sources.lock().renew(self.space.now());
            }
        }
    }

    async fn exchange(&self) -> Result<(), StoreFault> {
        let mut stored = self.read().await?;
        let unsaved = {
            let mut sources = self.sources.lock();
            sources.stored = Some(stored.clone());
            self.update_gates(&sources);
            sources.unsaved.clone()
        };

        let mut writes = Vec::new();
        for (app, limits) in &unsaved {
            let key = LIMITS.key(&(self.broker.to_string(), app.clone()));
            let is_removal = limits.topics.is_empty();
            if is_removal && stored.get(app).is_none_or(|stored| stored.topics.is_empty()) {
                continue;
            }
            // An empty row stays for a while, so that the instances which a deploy has yet to replace do not bring the limits back.
            let kept = if is_removal { ABANDONED_AFTER } else { KEPT };
            let row = AppLimits { written_at_ms: self.space.now().0, ..limits.clone() };
            writes.push(remember(&self.space, key, &row, kept));
            stored.insert(app.clone(), row);
        }
        if !writes.is_empty() {
            // A new limit may be what empties a full store.
            self.space.write_making_room(writes).await?;
        }

        let mut sources = self.sources.lock();
        sources.unsaved.retain(|app, limits| unsaved.get(app) != Some(&*limits));
        sources.stored = Some(stored);
        Ok(())
    }

    async fn read(&self) -> Result<ByApp, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &LIMITS, self.range()).rows().await?;
        Ok(rows.into_iter().map(|row| (row.key.1, row.value)).collect())
    }

    fn range(&self) -> KeyRange {
        LIMITS.range(&(self.broker.to_string(),))
    }

    /// Gives each bounded topic a gate. One whose limit is unchanged keeps it.
    fn update_gates(&self, sources: &Sources) {
        // Until then, it is not known whether another app forbids what the own ones choose.
        let Some(stored) = &sources.stored else { return };
        // The last for each app applies. The own ones stand in for a row that has expired over a jump of the clock.
        let by_app: BTreeMap<_, _> =
            sources.own.iter().chain(stored).chain(&sources.unsaved).collect();
        let limits = combine(by_app.into_values().flat_map(|limits| &limits.topics));

        let mut unused = BTreeMap::clone(&self.gates.load());
        let mut gates = BTreeMap::new();
        for (topic, mut limit) in limits {
            // The app that is starting may have removed the choice from its file.
            if limit.drops() && sources.own.is_empty() {
                limit.set_when_full(WhenFull::Wait);
            }
            let is_unchanged = unused.get(&topic).is_some_and(|gate| gate.limit == limit);
            let kept = if is_unchanged { unused.remove(&topic) } else { None };
            gates.insert(topic, kept.unwrap_or_else(|| self.open_gate(limit)));
        }

        let are_none = gates.is_empty();
        self.gates.store(Arc::new(gates));
        self.are_none.store(are_none, Ordering::Release);
        // Last, so that their waiting publishers find the new gates.
        unused.values().for_each(|gate| gate.replaced.cancel());
    }

    fn open_gate(&self, limit: TopicLimit) -> Arc<Gate> {
        let gate = Arc::new(Gate::new(limit.clone(), self.stop.child_token()));
        let topic = BoundedTopic {
            space: self.space.clone(),
            names: (self.broker.to_string(), limit.topic.clone()),
            keys: TopicKeys::new(&self.broker, &limit.topic),
            limit,
            sweeper: Arc::clone(&self.sweeper),
        };
        let monitoring = Box::pin(monitor::run(topic, Arc::clone(&gate)));
        let monitoring = gate.replaced.clone().run_until_cancelled_owned(monitoring);
        let task = Box::pin(async { monitoring.await.unwrap_or_default() });
        drop(self.space.world().spawn("events limit", task));
        gate
    }
}

/// About what `messages` will take in their topic.
fn load_of(messages: &[NewMessage]) -> Load {
    let mut load = Load::default();
    for NewMessage { data, content_type, metadata, key, .. } in messages {
        let metadata: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
        let bytes = data.len() + content_type.len() + key.len() + metadata + MESSAGE_OVERHEAD;
        load = load + Load::of(bytes as u64);
    }
    load
}
