//! Probes of the runtime's own store and of the external systems of components, which report to [`Outages`].
//!
//! A dependency is unavailable when two probes in a row fail, or when it is silent for five seconds. A store in this process is
//! not probed, and its disk only after it has refused a write.

use crate::{
    Components,
    components::probe::{INTERVAL, Probe},
    host::Host,
    metrics::Metrics,
    outages::{Dependency, Kind, Outages, State},
};
use futures_util::future::{join, join_all};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{CommitError, ReadError, Space};
use std::{
    fmt,
    future::pending,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

/// The pause between probes of the store during an outage.
const UNAVAILABLE_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before a failed probe is repeated.
const REPEAT_AFTER: Duration = Duration::from_millis(250);
/// The silence that is an outage: longer than an election or a failover takes.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Beyond this round trip to the store, the leases of jobs and workflows cannot be kept.
const SLOW: Duration = Duration::from_millis(400);
/// This many slow answers in a row are an outage.
const SLOW_ANSWERS: u32 = 4;
/// After this time without an answer to its commits, the store is probed with a write; also the timeout of that.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// How much longer a probe waits. Clients discard a dead connection only when their own timeout expires.
const PROBE_MAX: Duration = Duration::from_secs(30);

const STORE: Dependency<'static> = ("", Kind::Store, "store");
const DISK: Dependency<'static> = ("", Kind::Disk, "store");

/// Why the runtime's own store fails a probe.
#[derive(Debug, thiserror::Error)]
enum StoreTrouble {
    /// It does not answer, for the reason that its engine gives.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Unreadable(ReadError),
    #[error("a read takes {} ms, and jobs and workflows may stop above {} ms", .0.as_millis(), SLOW.as_millis())]
    Slow(Duration),
    #[error("it answers reads, but takes no writes: {0}")]
    WriteFailed(CommitError),
    #[error("it answers reads, but takes no writes")]
    WriteUnanswered,
}

/// Reports the outages of the runtime's own store, which is at `place`, until the future is dropped.
pub fn watch_store(
    metrics: &Metrics,
    space: Space,
    place: String,
) -> impl Future<Output = ()> + use<> {
    let outages = metrics.outages.clone();
    let world = Arc::clone(space.world());
    let mut refusals = space.refusals();
    outages.expect(&*world, STORE);
    outages.expect(&*world, DISK);
    outages.works(&*world, DISK);
    async move {
        let world = &*world;
        let answers = async {
            let slow_answers = AtomicU32::new(0);
            let ping = || ping_store(&space, &slow_answers);
            let on_failure = |why: String| {
                // A store that is only slow is still worth waiting for.
                if slow_answers.load(Relaxed) < SLOW_ANSWERS {
                    space.suspect(ReadError::Unavailable(why.clone()));
                }
                format!("{why} ({place})")
            };

            // A process that shares a data folder may come to hold it.
            while space.can_be_unavailable() {
                let is_up = probe(world, &outages, STORE, ping, on_failure).await;
                world.sleep(if is_up { INTERVAL } else { UNAVAILABLE_INTERVAL }).await;
            }
            outages.works(world, STORE);
        };

        let has_room = async {
            while refusals.changed().await.is_ok() {
                loop {
                    let why = refusals.borrow_and_update().clone();
                    outages.failed(world, DISK, world.mono(), 1, why);
                    world.sleep(INTERVAL).await;
                    // Large writes may be refused while the probe's small one fits.
                    if refusals.has_changed().is_ok_and(|has| !has)
                        && space.probe_room().await.is_ok()
                    {
                        break;
                    }
                }
                outages.works(world, DISK);
            }
        };
        join(answers, has_room).await;
    }
}

/// Reports that the store is unavailable while `trouble` says why a standby could not take it over. Never returns.
pub async fn watch_standby(
    metrics: &Metrics,
    world: &dyn World,
    trouble: impl Fn() -> Option<String>,
) {
    let ping = || std::future::ready(trouble().map_or(Ok(()), Err));
    loop {
        world.sleep(INTERVAL).await;
        probe(world, &metrics.outages, STORE, ping, |why| why).await;
    }
}

/// Reads from the store. Also fails if it takes no writes, or is slow again and again, which `slow_answers` counts.
async fn ping_store(space: &Space, slow_answers: &AtomicU32) -> Result<(), StoreTrouble> {
    let began = space.world().mono();
    let before = slow_answers.swap(0, Relaxed);
    space.ping().await.map_err(|error| match error {
        ReadError::Unavailable(why) => StoreTrouble::Unavailable(why),
        damaged => StoreTrouble::Unreadable(damaged),
    })?;

    let took = space.world().mono().since(began);
    let count = if took > SLOW { before.saturating_add(1) } else { 0 };
    slow_answers.store(count, Relaxed);
    if count < SLOW_ANSWERS {
        return check_writes(space).await;
    }
    Err(StoreTrouble::Slow(took))
}

/// Fails if the store answers no commits, as a read-only database does, or one that waits for its standby.
async fn check_writes(space: &Space) -> Result<(), StoreTrouble> {
    if space.unanswered_for() < WRITE_TIMEOUT {
        return Ok(());
    }
    let world = &**space.world();
    match within(world, Deadline::after(world, WRITE_TIMEOUT), space.probe_room()).await {
        Ok(Ok(()) | Err(CommitError::Full(_))) => Ok(()),
        Ok(Err(error)) if error.is_throttled() => Ok(()),
        Ok(Err(error)) => Err(StoreTrouble::WriteFailed(error)),
        Err(_) => Err(StoreTrouble::WriteUnanswered),
    }
}

/// Makes the listed components of `host` those of `components`.
pub(crate) fn expect_components(host: &Host, components: &Components) {
    let outages = host.outages();
    let world = &*host.world;
    for name in components.probes.keys() {
        outages.expect(world, (&host.app_id, Kind::Component, name));
    }
    outages.forget(world, &host.app_id, |entry| {
        entry.kind == Kind::Component && !components.probes.contains_key(&entry.name)
    });
}

/// Probes the components of `host`, until the future is dropped.
pub(super) async fn probe_components(host: &Host) {
    let world = &*host.world;
    loop {
        let components = host.components.load_full();
        // A probe of the previous components may have listed one again.
        expect_components(host, &components);
        let probes = components.probes.clone();
        drop(components);

        let each = probes.iter().map(async |(name, Probe { ping, interval })| {
            loop {
                let key = (&*host.app_id, Kind::Component, name.as_str());
                let is_up = probe(world, host.outages(), key, &**ping, |why| why).await;
                world.sleep(if is_up { *interval } else { *interval / 4 }).await;
            }
        });
        tokio::select! {
            biased;
            () = host.health.components_changed.notified() => {}
            _ = join(join_all(each), pending::<()>()) => {}
        }
    }
}

/// Probes once and reports the result. `on_failure` turns an error into the cause. Returns whether it is up.
async fn probe<F: Future<Output = Result<(), E>>, E: fmt::Display>(
    world: &dyn World,
    outages: &Outages,
    key: Dependency<'_>,
    ping: impl Fn() -> F,
    on_failure: impl Fn(String) -> String,
) -> bool {
    let began = world.mono();
    let fail = |why| outages.failed(world, key, began, 1, on_failure(why));
    let mut twice = pin!(async {
        let first = ping().await;
        if first.is_ok() || world.mono().since(began) >= SILENCE_MAX {
            return first;
        }
        world.sleep(REPEAT_AFTER).await;
        ping().await
    });

    let mut result = within(world, Deadline::after(world, SILENCE_MAX), &mut twice).await;
    if result.is_err() {
        // A known cause says more.
        if outages.state(key) != Some(State::Unavailable) {
            fail(format!("it has not answered for {} s", SILENCE_MAX.as_secs()));
        }
        result = within(world, Deadline::after(world, PROBE_MAX), twice).await;
    }

    match result {
        Ok(Ok(())) => outages.works(world, key),
        Ok(Err(error)) => fail(error.to_string()),
        Err(_) => {}
    }
    outages.state(key) == Some(State::Up)
}
