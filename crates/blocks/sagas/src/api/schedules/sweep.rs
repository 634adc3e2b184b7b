//! Starts instances on a schedule. Every process of the app follows the stored time, and the id of the instance is made from that,
//! so each time starts one. Of the times at which no runtime ran, the first is made up for.

use super::{
    duties::{Duties, Duty},
    topics::start,
};
use crate::tables::{Due, Names, SCHEDULES};
use outrigger_kernel::{Deadline, Wall, sandbox::sleep_until_due};
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx, Write};
use outrigger_resources::{json::Json, saga::Trigger, spellings::Schedule};
use outrigger_server::{
    Host,
    clock::rfc3339,
    problems::{ListedProblem, Severity, report},
    trace::Trace,
};
use outrigger_work::{Scan, until_done};
use serde_json::json;
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// The longest sleep, since the wall clock may be changed meanwhile.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// The timeout of a commit, and the pause after a start that has failed.
const PAUSE: Duration = Duration::from_secs(2);
/// How long after its time the schedule of another version of the app is taken as removed.
const ORPHANED_AFTER: Duration = Duration::from_secs(5);

fn row_of(host: &Host, (first_name, suffix): (&str, &str), text: &str) -> (String, String, String) {
    (host.storage_name(), first_name.to_owned(), format!("{text}{suffix}"))
}

/// Deletes the times of schedules that have been removed, so that none is made up for if its schedule comes back.
pub(super) async fn sweep(host: Arc<Host>, space: Space) {
    let Some(duties) = Duties::of(&host) else { return };
    let (world, all) = (&*host.world, SCHEDULES.range(&(host.storage_name(),)));
    let (mut changes, mut reloads) = (space.watch(all.clone()), duties.versions.subscribe());
    loop {
        let pass = || async {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let mut rows = Scan::new(&*snapshot, &SCHEDULES, all.clone()).rows().await?;
            if rows.is_empty() {
                return Ok(None);
            }
            // A rename may not be recorded yet.
            let components = host.components.load_full();
            let wanted = duties.wanted(&host);
            let names = Names::preview(&space, &host.storage_name(), &components.workflows).await?;
            for duty in wanted {
                if let Duty::Trigger { name, suffix, trigger, .. } = duty
                    && let Trigger::Schedule { schedule, .. } = *trigger
                {
                    rows.retain(|row| {
                        row.key != row_of(&host, (names.first(&name), &suffix), &schedule)
                    });
                }
            }
            let end = |due: Due| Wall(due.at_ms).plus(ORPHANED_AFTER);
            let over = rows.extract_if(.., |row| end(row.value) <= world.wall());
            let deletes: Vec<_> = over.map(|row| Write::Delete { key: row.stored_key }).collect();
            if !deletes.is_empty() {
                space.write_making_room(deletes).await?;
            }
            Ok::<_, StoreFault>(rows.iter().map(|row| end(row.value)).min())
        };
        let next = until_done(world, "schedules", pass).await;
        let pause = next.map(|next| next.since(world.wall()).min(SLEEP_MAX));
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            Ok(()) = reloads.changed() => {}
            () = world.sleep(pause.unwrap_or(SLEEP_MAX)), if pause.is_some() => {}
        }
    }
}

pub(super) async fn run(
    (host, space): (&Host, &Space),
    (name, suffix): (&str, &str),
    trigger: &Trigger,
    ready: &CancellationToken,
) {
    let Trigger::Schedule { schedule: text, input } = trigger else { return };
    let (Ok(schedule), world) = (Schedule::parse(text), &*host.world) else { return };
    let first_name = Duties::first_name(host, name);
    let key = &row_of(host, (&first_name, suffix), text);
    let schedule = &schedule;
    let (mut started, mut problem) = (None, None);
    loop {
        let advance = |tx: Tx| async move {
            let next = match tx.get(&SCHEDULES, key).await?.map(|(due, _)| Wall(due.at_ms)) {
                None => schedule.after(world.wall()),
                Some(due) if Some(due) == started => schedule.following(due, world.wall()),
                // It was set by a clock that was ahead.
                Some(due)
                    if schedule
                        .after(world.wall().plus(SLEEP_MAX))
                        .is_some_and(|next| next < due) =>
                {
                    schedule.after(world.wall())
                }
                due => return Ok(due),
            };
            tx.put(&SCHEDULES, key, &Due { at_ms: next.map_or(u64::MAX, |next| next.0) }, None);
            Ok::<_, TransactError<StoreFault>>(next)
        };
        let advancing = || async {
            space
                .transact(Deadline::after(world, PAUSE), advance)
                .await
                .map_err(TransactError::into_error)
        };
        let (due, _) = until_done(world, "schedule", advancing).await;
        ready.cancel();
        let Some(due) = due else { return };
        if due > world.wall() {
            sleep_until_due(world, due.since(world.wall()), SLEEP_MAX).await;
            continue;
        }
        let (time, trace) = (
            rfc3339(Wall(due.0 - due.0 % 1_000)),
            Trace::root(world, host.settings.sampling_rate.get()),
        );
        let id = format!("{first_name}-{}{suffix}", time.replace(['-', ':'], ""));
        let starting = async {
            let input = input
                .as_ref()
                .map_or(Ok(Json::NULL), |it| it.value(&json!({ "time": time }).into()))?;
            start(host, &trace, (name, id), &input, Default::default())
                .await
                .map_err(|fault| fault.message().to_owned())
        };
        match starting.await {
            Ok(_) => (started, problem) = (Some(due), None),
            Err(why) => {
                let what = format!("the schedule of {name} cannot start an instance");
                let listed =
                    ListedProblem::new(Severity::Error, "trigger-not-served", &key.0, what)
                        .since(due);
                problem.get_or_insert_with(|| {
                    report(host, listed.cause(why).next("outrigger saga check"))
                });
                world.sleep(PAUSE).await;
            }
        }
    }
}
