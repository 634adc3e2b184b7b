//! Background refresh of the endpoint set of one discovery source.
//!
//! ```text
//!            found                   valid_for is over, and it was read since
//!   FRESH <-----------+ LOOKING <------------------------------------- FRESH
//!                     |    | not known                                   ^
//!                     |    v                                             |
//!                     +- STALE: the last set goes on; another lookup after 1 s, 2 s, 4 s, ... 30 s
//! ```
//!
//! One lookup runs at a time, in its own task; readers take the current set and never wait. A set that was not read
//! since it was found is not refreshed: the next reader gets it as it is and triggers the lookup. So an unused name
//! costs nothing, and the first call after a long idle time may get an old set, which load balancing tolerates.
//! A source that knows better [says so](Source::changed).
//!
//! **Empty sets.** An empty result replaces a non-empty set only when it comes twice in a row, a second apart; a single
//! one more often means that the source has just started. An empty set is valid for 5 s at most, since endpoints may
//! appear.
//!
//! **Bounds.** A lookup times out after `look_within` (5 s). A source's validity is clamped to between `valid_min` (1
//! s) and `valid_max` (5 min), less up to 10% of jitter, so that many nodes do not query at once.

use super::{Endpoint, EndpointAddress, FindError, Found, Source};
use arc_swap::ArcSwap;
use outrigger_kernel::{Deadline, Mono, TaskHandle, World, within};
use outrigger_resilience::LoopBackoff;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// How long `current` waits for the refresh of an expired set.
const REFRESH_WITHIN: Duration = Duration::from_secs(1);

/// The maximum validity of an empty set.
const EMPTY_FOR: Duration = Duration::from_secs(5);

/// The minimum wait between two lookups, whatever the settings say.
const WAIT_MIN: Duration = Duration::from_millis(10);

/// How a source is queried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoverySettings {
    /// The timeout of one lookup.
    pub look_within: Duration,
    /// The minimum validity of a set.
    pub valid_min: Duration,
    /// The maximum validity of a set.
    pub valid_max: Duration,
    /// The initial backoff after a failed lookup.
    pub retry_min: Duration,
    /// The maximum backoff.
    pub retry_max: Duration,
}

impl Default for DiscoverySettings {
    fn default() -> Self {
        Self {
            look_within: Duration::from_secs(5),
            valid_min: Duration::from_secs(1),
            valid_max: Duration::from_secs(300),
            retry_min: Duration::from_secs(1),
            retry_max: Duration::from_secs(30),
        }
    }
}

/// A snapshot of a source's endpoints.
#[derive(Clone, Debug, PartialEq)]
pub struct EndpointSet<A = EndpointAddress> {
    /// The endpoints.
    pub endpoints: Arc<[Endpoint<A>]>,
    /// When the set was found; `None` before the first successful lookup.
    pub found_at: Option<Mono>,
    /// The error of the last lookup, if it failed.
    pub stale: Option<FindError>,
    /// Increases whenever the endpoints change.
    pub version: u64,
}

impl<A> Default for EndpointSet<A> {
    fn default() -> Self {
        Self { endpoints: Arc::default(), found_at: None, stale: None, version: 0 }
    }
}

/// The current set of one source, and the task that refreshes it. Dropping it ends the task.
pub struct Discovery<A = EndpointAddress> {
    inner: Arc<Inner<A>>,
    task: Option<TaskHandle>,
}

struct Inner<A> {
    world: Arc<dyn World>,
    source: Arc<dyn Source<A>>,
    settings: DiscoverySettings,
    set: ArcSwap<EndpointSet<A>>,
    /// The number of finished lookups, successful or not.
    lookups: watch::Sender<u64>,
    /// When the current set expires.
    expires_at: AtomicU64,
    is_used: AtomicBool,
    refresh: AtomicBool,
    wake: Notify,
}

impl<A: Clone + PartialEq + Send + Sync + 'static> Discovery<A> {
    /// Starts the lookups. `changed` is called with every set that differs from the previous one, in order.
    pub fn start(
        world: Arc<dyn World>,
        source: Arc<dyn Source<A>>,
        mut settings: DiscoverySettings,
        changed: impl Fn(&EndpointSet<A>) + Send + Sync + 'static,
    ) -> Self {
        // Settings of zero must not make a busy loop.
        settings.valid_min = settings.valid_min.max(WAIT_MIN);
        settings.retry_min = settings.retry_min.max(WAIT_MIN);

        let inner = Arc::new(Inner {
            world: Arc::clone(&world),
            source,
            settings,
            set: ArcSwap::default(),
            lookups: watch::Sender::new(0),
            expires_at: AtomicU64::new(u64::MAX),
            is_used: AtomicBool::new(true),
            refresh: AtomicBool::new(false),
            wake: Notify::new(),
        });

        let shared = Arc::clone(&inner);
        let task = world.spawn("discovery", Box::pin(async move { shared.run(changed).await }));
        Self { inner, task: Some(task) }
    }

    /// The current set, without waiting.
    #[must_use]
    pub fn present(&self) -> Arc<EndpointSet<A>> {
        self.used();
        self.inner.set.load_full()
    }

    /// Whether the current set has any endpoints. This does not count as a use.
    #[must_use]
    pub fn has_endpoints(&self) -> bool {
        self.inner.has_endpoints()
    }

    /// Whether the set has endpoints that its source could not supply again now. This does not count as a use.
    pub(crate) fn outlasts_outage(&self) -> bool {
        let set = self.inner.set.load();
        set.stale.is_some() && !set.endpoints.is_empty()
    }

    /// Marks the set as used, for callers that hold a copy: an unused set is not refreshed.
    pub fn used(&self) {
        // Read before writing, so that callers of a busy target do not contend for the flag.
        if !self.inner.is_used.load(SeqCst) && !self.inner.is_used.swap(true, SeqCst) {
            self.inner.wake.notify_one();
        }
    }

    /// The current set, after waiting until `deadline` for the first lookup to finish.
    pub async fn settled(&self, deadline: Deadline) -> Arc<EndpointSet<A>> {
        let mut lookups = self.inner.lookups.subscribe();
        let ended = lookups.wait_for(|lookups| *lookups > 0);
        let _in_time = within(&*self.inner.world, deadline, ended).await.is_ok();
        self.present()
    }

    /// The current set if it is still valid. Otherwise triggers a lookup and waits for it until `deadline`, and no
    /// longer than [`REFRESH_WITHIN`]; after that the old set is returned.
    pub async fn current(&self, deadline: Deadline) -> Arc<EndpointSet<A>> {
        let mut lookups = self.inner.lookups.subscribe();
        let before = *lookups.borrow_and_update();
        let world = &*self.inner.world;
        if before == 0 {
            return self.settled(deadline).await;
        }

        let is_valid = self.inner.expires_at.load(SeqCst) > world.mono().0;
        // A source that is down is not waited for.
        if is_valid || self.inner.set.load().stale.is_some() {
            return self.present();
        }
        self.used();
        let soon = deadline.earliest(Deadline::after(world, REFRESH_WITHIN));
        let ended = lookups.wait_for(|lookups| *lookups > before);
        let _in_time = within(world, soon, ended).await.is_ok();
        self.present()
    }

    /// Requests an early lookup although the set is still valid: after a refused connection, for example.
    pub fn refresh(&self) {
        self.inner.refresh.store(true, SeqCst);
        self.inner.wake.notify_one();
    }
}

impl<A: Clone + PartialEq + Send + Sync + 'static> Inner<A> {
    async fn run(&self, changed: impl Fn(&EndpointSet<A>)) {
        let mut backoff =
            LoopBackoff::new(self.settings.retry_min, self.settings.retry_max.max(WAIT_MIN));
        let mut empties = 0_u32;
        loop {
            self.is_used.store(false, SeqCst);
            let now = self.world.mono();
            let deadline = Deadline(now.plus(self.settings.look_within));
            let found = within(&*self.world, deadline, self.source.find()).await;
            let found = found.unwrap_or_else(|_| {
                Err(FindError(format!("no answer within {:?}", self.settings.look_within)))
            });
            match found {
                Ok(found) if found.endpoints.is_empty() && empties == 0 && self.has_endpoints() => {
                    empties = 1;
                    self.mark_stale(FindError("the source has no endpoints any more".to_owned()));
                    self.world.sleep(self.settings.retry_min).await;
                }
                Ok(found) => {
                    backoff.reset();
                    empties = u32::from(found.endpoints.is_empty());
                    let valid_for = self.valid_for(&found);
                    let expires_at =
                        valid_for.map_or(u64::MAX, |time| self.world.mono().plus(time).0);
                    self.expires_at.store(expires_at, SeqCst);
                    self.publish(found, &changed);
                    self.wait_for_expiry(valid_for).await;
                }
                Err(error) => {
                    empties = 0;
                    tracing::debug!(source = ?self.source, %error, "endpoints are not known");
                    self.mark_stale(error);
                    self.back_off(backoff.fail()).await;
                }
            }
        }
    }

    /// Waits after a failure: for `pause` or until a refresh is requested, but at least for the minimum backoff.
    async fn back_off(&self, pause: Duration) {
        let expiry = Deadline(self.world.mono().plus(self.jitter(pause)));
        self.world.sleep(self.settings.retry_min.min(pause)).await;
        while !self.refresh.swap(false, SeqCst) {
            if within(&*self.world, expiry, self.wake.notified()).await.is_err() {
                return;
            }
        }
    }

    fn has_endpoints(&self) -> bool {
        !self.set.load().endpoints.is_empty()
    }

    /// The validity of a result; `None` means forever.
    fn valid_for(&self, found: &Found<A>) -> Option<Duration> {
        let reported = found.valid_for?;
        // Endpoints may appear soon, however long the zone's negative TTL is.
        let most = if found.endpoints.is_empty() { EMPTY_FOR } else { Duration::MAX };
        let most = most.min(self.settings.valid_max);
        let least = self.settings.valid_min.min(most);
        Some(self.jitter(reported.clamp(least, most)).max(least))
    }

    /// Shortens `duration` by a random amount of up to 10%.
    fn jitter(&self, duration: Duration) -> Duration {
        let share = (self.world.random() >> 32) as f64 / f64::from(u32::MAX);
        // A duration near the maximum may overflow when rounded.
        let jitter = duration.as_secs_f64() * (1.0 - 0.1 * share);
        Duration::try_from_secs_f64(jitter).unwrap_or(duration)
    }

    /// Waits until the set has expired and was used, a refresh is requested, or the source reports a change.
    async fn wait_for_expiry(&self, valid_for: Option<Duration>) {
        let began = self.world.mono();
        let expiry = valid_for.map(|valid_for| Deadline(began.plus(valid_for)));
        // A requested refresh waits too: sources are not queried more often than this.
        self.world.sleep(self.settings.valid_min).await;
        tokio::select! {
            biased;
            () = self.until_needed(expiry) => {}
            () = self.source.changed() => {}
        }
    }

    /// Waits until `expiry` has passed and the set was used, or a refresh is requested.
    async fn until_needed(&self, expiry: Option<Deadline>) {
        while !self.refresh.swap(false, SeqCst) {
            match expiry {
                Some(expiry) if expiry.expired(self.world.mono()) => {
                    if self.is_used.load(SeqCst) {
                        return;
                    }
                    self.wake.notified().await;
                }
                Some(expiry) => {
                    let _notified = within(&*self.world, expiry, self.wake.notified()).await;
                }
                None => self.wake.notified().await,
            }
        }
    }

    fn publish(&self, found: Found<A>, changed: &impl Fn(&EndpointSet<A>)) {
        let before = self.set.load_full();
        let mut endpoints = found.endpoints;
        // Sorted, so that a source that shuffles its results does not appear to change.
        endpoints.sort_by(|a, b| a.name.cmp(&b.name));
        endpoints.dedup_by(|a, b| a.name == b.name);
        endpoints.truncate(super::ENDPOINTS_MAX);

        let is_new = before.found_at.is_none() || *before.endpoints != *endpoints;
        let endpoints = if is_new { endpoints.into() } else { Arc::clone(&before.endpoints) };
        let version = before.version + u64::from(is_new);
        let found_at = Some(self.world.mono());
        let set = Arc::new(EndpointSet { endpoints, found_at, stale: None, version });
        self.set.store(Arc::clone(&set));
        if is_new {
            changed(&set);
        }
        self.lookups.send_modify(|lookups| *lookups += 1);
    }

    fn mark_stale(&self, error: FindError) {
        let before = self.set.load_full();
        self.set.store(Arc::new(EndpointSet { stale: Some(error), ..(*before).clone() }));
        self.lookups.send_modify(|lookups| *lookups += 1);
    }
}

impl<A> Drop for Discovery<A> {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

impl<A> fmt::Debug for Discovery<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Discovery({:?})", self.inner.source)
    }
}
