//! Measures one bounded topic for its gate: when it has changed, or when a publisher needs to know. An empty topic at rest costs nothing.

use super::{gate::Gate, rules::Usage, trim::BoundedTopic};
use crate::{
    error::StoreError,
    limits::COMMIT_WITHIN,
    tables::{ATTEMPTS, CURSORS},
};
use outrigger_kernel::{BoxFuture, Deadline, sandbox::sleep_until_due};
use outrigger_keyspace::Hold;
use outrigger_work::until_done;
use std::{sync::Arc, time::Duration};

/// The time between two measurements of a busy topic, unless a publisher waits.
const INTERVAL: Duration = Duration::from_millis(100);
/// After a measurement comes a pause of so many times the duration of its last commit, and at least of `PAUSE_MIN`. That leaves the
/// store to other topics.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// How often a topic is measured that can change without a commit, as when its messages grow too old.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is stopped.
pub(super) async fn run(topic: BoundedTopic, gate: Arc<Gate>) {
    let space = &topic.space;
    let world = &**space.world();
    let mut log = space.watch(topic.keys.all());
    let mut cursors = space.watch(CURSORS.range(&topic.names));
    let mut parked = space.watch(ATTEMPTS.range(&topic.names));

    loop {
        let was_on_hold = space.hold() != Hold::Released;
        let (usage, took) = until_done(world, "topic limits", || measure(&topic, &gate)).await;
        let recheck = until_recheck(&topic, usage, was_on_hold);

        let pause = PAUSE_MIN.max(took * PAUSE_FACTOR).min(RECHECK_INTERVAL);
        world.sleep(pause).await;
        if !gate.has_waiting_publishers() {
            tokio::select! {
                biased;
                () = gate.measurement_wanted.notified() => continue,
                () = world.sleep(INTERVAL.saturating_sub(pause)) => {}
            }
        }

        tokio::select! {
            biased;
            () = gate.measurement_wanted.notified() => {}
            _ = log.changed() => {}
            _ = cursors.changed() => {}
            _ = parked.changed() => {}
            () = recheck => {}
        }
    }
}

/// Ends when a topic that holds `usage` has to be measured although no commit has changed it.
fn until_recheck(topic: &BoundedTopic, usage: Usage, was_on_hold: bool) -> BoxFuture<'static, ()> {
    let world = &**topic.space.world();
    let age_max = topic.limit.age_ms_max.map(Duration::from_millis);
    match age_max {
        // As scheduled work, so that a test runtime stops its clock there.
        Some(age_max) if usage.load.events > 0 && usage.age < age_max => {
            sleep_until_due(world, age_max - usage.age, RECHECK_INTERVAL)
        }
        Some(_) if usage.load.events > 0 => world.sleep(RECHECK_INTERVAL),
        _ if was_on_hold => world.sleep(RECHECK_INTERVAL),
        _ => Box::pin(std::future::pending()),
    }
}

/// Trims the topic, and gives the gate what is left. Returns that, and how long the last commit took.
async fn measure(topic: &BoundedTopic, gate: &Gate) -> Result<(Usage, Duration), StoreError> {
    let world = &**topic.space.world();
    loop {
        let included = gate.ended();
        let begun = world.mono();
        let deadline = Deadline::after(world, COMMIT_WITHIN);
        let (usage, _) = topic.space.transact(deadline, |tx| topic.step(tx)).await?;
        if let Some(usage) = usage {
            gate.set_usage(usage, included);
            return Ok((usage, world.mono().since(begun)));
        }
    }
}
