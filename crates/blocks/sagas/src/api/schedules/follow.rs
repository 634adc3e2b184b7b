//! The task that follows one schedule in one process: it updates the ledger, and does what that says.

use super::{COMMIT_WITHIN, Identity, SLEEP_MAX};
use crate::{
    api::{duties::Duties, starts::start},
    engine::{Order, Refusal},
    ledger::{Rules, Step},
    tables::{Due, LEDGERS, Ledger, SCHEDULES},
};
use futures_util::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use outrigger_jobs::api::controls::shown_time;
use outrigger_kernel::{Deadline, Wall, sandbox::sleep_until_due};
use outrigger_keyspace::{KeyRange, Space, StoreFault, TransactError, Tx};
use outrigger_resources::{
    json::Json,
    saga::{SchedulePolicy, Template, Trigger},
    spellings::Schedule,
};
use outrigger_server::{
    Host,
    problems::{ListedProblem, Severity, report},
    trace::Trace,
};
use outrigger_work::until_done;
use outrigger_workflow::{Until, WorkflowError, Workflows};
use serde_json::json;
use std::{future::pending, time::Duration};
use tokio_util::sync::CancellationToken;

/// The pause after a start or a read that has failed.
const PAUSE: Duration = Duration::from_secs(2);
/// How many times of a backfill one commit finds to have their instances.
const LOOKUPS_MAX: usize = 50;
/// The output of a workflow that is terminated for `overlap: replace`.
const REPLACED: &str = "\"replaced by the next instance of its schedule\"";

struct Follower<'a> {
    host: &'a Host,
    space: &'a Space,
    workflows: &'a Workflows,
    /// The current name of the saga or workflow.
    name: &'a str,
    identity: Identity,
    text: &'a str,
    rules: Rules<'a>,
    input: Option<&'a Template>,
}

/// The result of a look at the ledger.
struct Decision {
    /// `None` if there is more to decide first.
    step: Option<Step>,
    /// When the schedule is due next, if that is in the future.
    due: Option<Wall>,
}

pub(in crate::api) async fn run(
    (host, space): (&Host, &Space),
    (name, suffix): (&str, &str),
    (trigger, policy): (&Trigger, SchedulePolicy),
    ready: &CancellationToken,
) {
    let Trigger::Schedule { schedule: text, input } = trigger else { return };
    let Ok(schedule) = Schedule::parse(text) else { return };
    let Some(workflows) = Workflows::of(host) else { return };
    let follower = Follower {
        host,
        space,
        workflows,
        name,
        identity: Identity::new(host, &Duties::first_name(host, name), suffix),
        text,
        rules: Rules { schedule: &schedule, policy },
        input: input.as_ref(),
    };
    follower.follow(ready).await;
}

impl Follower<'_> {
    async fn follow(&self, ready: &CancellationToken) {
        let world = &*self.host.world;
        let mut changes =
            self.space.watch(KeyRange::prefix(LEDGERS.key(&self.identity.ledger_key())));
        let mut started = None;
        let mut replaced = None;
        let mut problem = None;
        loop {
            let Decision { step, due } =
                until_done(world, "schedule", || self.decide(started)).await;
            started = None;
            ready.cancel();

            let awaited = match step {
                None => continue,
                Some(Step::Start(time)) => {
                    match Box::pin(self.start(time)).await {
                        Ok(()) => {
                            started = Some(time);
                            problem = None;
                        }
                        Err(listed) => {
                            problem.get_or_insert_with(|| report(self.host, *listed));
                            world.sleep(PAUSE).await;
                        }
                    }
                    continue;
                }
                Some(Step::Replace(time)) => {
                    // Once is enough. A suspended saga would collect the orders.
                    if replaced.replace(time) != Some(time) {
                        until_done(world, "schedule", || Box::pin(self.end(time))).await;
                    }
                    vec![time]
                }
                Some(Step::Wait(awaited)) => {
                    problem = None;
                    awaited
                }
            };

            let sleeping = match due {
                Some(due) => sleep_until_due(world, due.since(world.wall()), SLEEP_MAX),
                None => world.sleep(SLEEP_MAX),
            };
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = sleeping => {}
                () = self.until_one_ends(&awaited) => {}
            }
        }
    }

    /// Brings the ledger and the next time up to date in one commit. This process has just started the instance for `started`.
    async fn decide(&self, started: Option<Wall>) -> Result<Decision, StoreFault> {
        let world = &*self.host.world;
        let ledger_key = &self.identity.ledger_key();
        let due_key = &self.identity.due_key(self.text);
        let body = |tx: Tx| async move {
            let stored = tx.get(&LEDGERS, ledger_key).await?.map(|(ledger, _)| ledger);
            // A restore must find the ledger of a schedule that catches up, even before its first time.
            let is_missing = stored.is_none() && self.rules.policy.catch_up.is_some();
            let stored = stored.unwrap_or_default();
            let stored_due = tx.get(&SCHEDULES, due_key).await?.map(|(due, _)| due);
            let now = world.wall();
            let mut next = self.next_time(stored_due, now);
            let mut ledger = stored.clone();
            if let Some(time) = started {
                ledger.confirm(time);
            }

            let step = if let Some(launch) = ledger.starting {
                Some(Step::Start(Wall(launch.time_ms)))
            } else {
                next = next.and_then(|next| ledger.admit(self.rules, next, now));
                self.next_step(&mut ledger).await.map_err(TransactError::Refused)?
            };
            if ledger != stored || is_missing {
                tx.put(&LEDGERS, ledger_key, &ledger, None);
            }

            let due = Due { at_ms: next.map_or(u64::MAX, |next| next.0) };
            if stored_due != Some(due) {
                tx.put(&SCHEDULES, due_key, &due, None);
            }
            let has_skipped = ledger.controls.skipped.last() != stored.controls.skipped.last();
            let skipped = if has_skipped { ledger.controls.skipped.pop() } else { None };
            let decision = Decision { step, due: next.filter(|next| *next > now) };
            Ok::<_, TransactError<StoreFault>>((decision, skipped))
        };

        let committed = self.space.transact(Deadline::after(world, COMMIT_WITHIN), body).await;
        let ((decision, skipped), _) = committed.map_err(TransactError::into_error)?;
        // A pause may be long, so ever fewer of the times in a row are logged.
        if let Some(skipped) =
            skipped.filter(|skipped| skipped.count.is_none_or(u64::is_power_of_two))
        {
            tracing::info!(
                app_id = &*self.host.app_id,
                reason = ?skipped.reason(),
                since = shown_time(Wall(skipped.first_ms)),
                "the schedule of {} skips times",
                self.name
            );
        }
        Ok(decision)
    }

    /// The first time that has not been taken into the ledger.
    fn next_time(&self, stored: Option<Due>, now: Wall) -> Option<Wall> {
        let schedule = self.rules.schedule;
        let Some(due) = stored.map(|due| Wall(due.at_ms)) else { return schedule.after(now) };
        // It was set by a clock that was ahead.
        if schedule.after(now.plus(SLEEP_MAX)).is_some_and(|next| next < due) {
            return schedule.after(now);
        }
        Some(due).filter(|due| due.0 != u64::MAX)
    }

    /// Looks at the instances that the decision depends on, and decides.
    async fn next_step(&self, ledger: &mut Ledger) -> Result<Option<Step>, StoreFault> {
        // A time that waits during a pause is still subject to the policy.
        if ledger.candidate().is_none() && ledger.waiting_ms.is_empty() {
            return Ok(Some(Step::Wait(Vec::new())));
        }
        let lookups: Vec<_> =
            ledger.backfilling_ms.iter().map(|time_ms| self.runs(*time_ms)).collect();
        let mut running = try_join_all(lookups).await?.into_iter();
        ledger.backfilling_ms.retain(|_| running.next().unwrap_or_default());
        let is_running = match ledger.last_ms {
            Some(time_ms) => self.runs(time_ms).await?,
            None => false,
        };

        // Since `decide` may fall back on the backfill, its next time is checked whichever start is first in line.
        for _ in 0..LOOKUPS_MAX {
            let is_started = match ledger.controls.backfill_time() {
                Some(time) => self.identity.instance(self.workflows, time).await?.is_some(),
                None => false,
            };
            match &mut ledger.controls.backfill {
                Some(backfill) if is_started => backfill.count_existing(),
                _ => return Ok(Some(ledger.decide(self.rules, is_running))),
            }
        }
        Ok(None)
    }

    /// Whether the instance for this time exists and has not ended.
    async fn runs(&self, time_ms: u64) -> Result<bool, StoreFault> {
        let found = self.identity.instance(self.workflows, Wall(time_ms)).await?;
        Ok(found.is_some_and(|(_, instance)| !instance.has_ended()))
    }

    /// Starts the instance for `time`, unless it exists.
    async fn start(&self, time: Wall) -> Result<(), Box<ListedProblem>> {
        let host = self.host;
        let problem = |why: &str| {
            let what = format!("the schedule of {} cannot start an instance", self.name);
            let listed =
                ListedProblem::new(Severity::Error, "trigger-not-served", &self.identity.app, what);
            Box::new(
                listed.since(host.world.wall()).cause(why.to_owned()).next("outrigger saga check"),
            )
        };

        let scope = Json::from(json!({ "time": shown_time(time) }));
        let input = self.input.map_or(Ok(Json::NULL), |input| input.value(&scope));
        let input = input.map_err(|why| problem(&why.to_string()))?;
        let trace = Trace::root(&*host.world, host.settings.sampling_rate.get());
        let id = self.identity.instance_id(time);
        let started = start(host, &trace, (self.name, id), &input, Default::default()).await;
        started.map(drop).map_err(|fault| problem(fault.message()))
    }

    /// Makes the instance for `time` end: a saga compensates, and a workflow in code is terminated.
    async fn end(&self, time: Wall) -> Result<(), WorkflowError> {
        let Some((engine, _)) = self.identity.instance(self.workflows, time).await? else {
            return Ok(());
        };

        let id = self.identity.instance_id(time);
        let ended = if engine.name() == self.workflows.name() {
            engine.terminate(&id, Some(REPLACED.to_owned()), true).await
        } else {
            let Some(duties) = Duties::of(self.host) else { return Ok(()) };
            match duties.sagas.order(&id, Order::Cancel).await {
                // It compensates already, or can only go forward. Either way it is waited for.
                Ok(_) | Err(Refusal::State(_)) => Ok(()),
                Err(Refusal::Workflow(error)) => Err(error),
            }
        };

        match ended {
            Err(WorkflowError::NotFound(_)) => Ok(()),
            ended => ended,
        }
    }

    async fn until_one_ends(&self, times: &[Wall]) {
        let mut endings: FuturesUnordered<_> =
            times.iter().map(|time| self.until_ended(*time)).collect();
        match endings.next().await {
            Some(Ok(())) => {}
            Some(Err(_)) => self.host.world.sleep(PAUSE).await,
            None => pending().await,
        }
    }

    async fn until_ended(&self, time: Wall) -> Result<(), WorkflowError> {
        if let Some((engine, _)) = self.identity.instance(self.workflows, time).await? {
            engine.outline(&self.identity.instance_id(time), Until::Ended).await?;
        }
        Ok(())
    }
}
