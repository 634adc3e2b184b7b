//! Before workflows move to the new version, it must get through the histories of the open instances.
//!
//! Its workers are connected to runtimes that stand by. In each step those runtimes replay the instances on them, and the first
//! to finish passes the step, or stores the instances that have failed as *suspects*. A step does not end before that.
//!
//! A runtime of the old version then replays the suspects. If it gets through one, the new version is rolled back. Otherwise they
//! are *excused*, and the new version is checked again without them.

use crate::{
    seen::Seen,
    store::Rollouts,
    tables::{App, Phase, Rollout},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::StoreFault;
use outrigger_server::Host;
use outrigger_work::until_done;
use outrigger_workflow::{
    Workflows,
    check::{CheckError, Suspect},
};
use std::{convert::Infallible, future::pending, time::Duration};
use tokio::sync::watch;

/// The pause after a check that has had no result.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// How long `promote` waits for a check, and the pause between its looks.
const PROMOTE_WAITS: Duration = Duration::from_secs(20);
const PROMOTE_POLL: Duration = Duration::from_millis(100);
/// Within this time the ready instances have reported in a new round.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);
/// How long the old version has to report that it can replay the suspects, and to replay them. After that, they count.
const OLD_REPORTS_WITHIN: Duration = Duration::from_secs(5);
const OLD_REPLAYS_WITHIN: Duration = Duration::from_secs(180);
const OLD_POLL: Duration = Duration::from_secs(1);
/// Beyond this many excused instances, suspects count at once. It keeps the record small.
const EXCUSED_MAX: usize = 20_000;

/// What a runtime has found out.
enum Outcome<'a> {
    /// The new version fails on these; if there are none, it passes.
    Suspects(&'a [Suspect]),
    /// The old version fails on all of these too.
    Excused(&'a [Suspect]),
    /// Nothing shows that the old version fails on this.
    Confirmed(&'a Suspect),
}

/// What a runtime has to do for a check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    ReplayAll,
    ReplaySuspects,
}

impl Rollout {
    fn needs_workflow_check(&self) -> bool {
        !self.skips_workflow_check
            && match self.phase() {
                Phase::Stepping => self.workflows_checked_round != self.round,
                // Its first worker has connected only now.
                Phase::Baking => self.workflows_checked_round == 0,
                _ => false,
            }
    }

    /// Whether the step must not end yet. A version without a worker, or on a runtime of 0.4, makes no check.
    pub(crate) fn awaits_workflow_check(&self, seen: &Seen) -> bool {
        self.phase() == Phase::Stepping && self.needs_workflow_check() && seen.new.checks_workflows
    }

    /// Whether a promotion now would move workflows to a version whose check is not over.
    pub(crate) fn promotes_unchecked(&self, seen: &Seen) -> bool {
        self.step as usize + 1 >= self.steps.len() && self.awaits_workflow_check(seen)
    }

    /// What the runtimes of `version` have to do.
    fn duty_of(&self, version: &str) -> Option<Duty> {
        if !self.needs_workflow_check() {
            return None;
        }
        if self.version == version {
            return Some(Duty::ReplayAll);
        }
        let is_old = !self.is_stranger(version) && self.losers.iter().all(|loser| loser != version);
        (is_old && !self.suspects.is_empty()).then_some(Duty::ReplaySuspects)
    }

    /// Whether a check that has begun for `checked` still applies.
    fn continues(&self, checked: &Self) -> bool {
        self.is_running()
            && self.started_ms == checked.started_ms
            && self.excused.len() == checked.excused.len()
    }

    /// The record after the check that has begun for `checked`; `None` if its result no longer matters.
    fn after_workflow_check(
        &self,
        checked: &Self,
        outcome: &Outcome<'_>,
        now: Wall,
    ) -> Option<Self> {
        if !self.continues(checked) {
            return None;
        }

        let mut next = Self { suspects: Vec::new(), ..self.clone() };
        match *outcome {
            Outcome::Suspects([]) => {
                next.workflows_checked_round = self.workflows_checked_round.max(checked.round);
            }
            Outcome::Suspects(suspects) => next.suspects = suspects.to_vec(),
            Outcome::Excused(suspects) => {
                next.excused.extend(suspects.iter().flat_map(Suspect::excuses));
            }
            Outcome::Confirmed(suspect) => {
                let cause = format!("it cannot replay the open workflows: {}", suspect.cause);
                return Some(next.rolled_back(cause, now));
            }
        }
        Some(next)
    }
}

impl Rollouts {
    /// Takes this runtime's part in the checks that the rollouts of `app` need.
    pub(crate) async fn check_workflows(
        &self,
        host: &Host,
        app: &App,
        mut own_rollout: watch::Receiver<Option<Rollout>>,
    ) -> Infallible {
        let Some(workflows) = Workflows::of(host) else { pending().await };
        loop {
            let version = host.metadata.profile().borrow().version.clone();
            let current = own_rollout.borrow_and_update().clone();
            if let Some(rollout) = current
                && let Some(duty) = rollout.duty_of(&version)
            {
                let is_settled = |latest: &Option<Rollout>| {
                    latest.as_ref().is_none_or(|current| {
                        current.round != rollout.round
                            || !current.continues(&rollout)
                            || current.duty_of(&version) != Some(duty)
                    })
                };

                let settled = async { drop(own_rollout.wait_for(is_settled).await) };
                let checking = async {
                    workflows.until_worker_connects().await;
                    let checked = match duty {
                        Duty::ReplayAll => self.replay_all(workflows, app, &rollout).await,
                        Duty::ReplaySuspects => {
                            self.replay_suspects(workflows, app, &rollout).await
                        }
                    };
                    if let Err(error) = checked {
                        tracing::warn!("the open workflows cannot be checked yet: {error}");
                    }
                    // A result changes the record, which ends this wait.
                    host.world.sleep(RETRY_AFTER).await;
                };

                tokio::select! {
                    biased;
                    () = settled => {}
                    () = Box::pin(checking) => {}
                }
            } else if own_rollout.changed().await.is_err() {
                pending::<()>().await;
            }
        }
    }

    /// The part of the new version. It is dropped when the old version has given its answer.
    async fn replay_all(
        &self,
        workflows: &Workflows,
        app: &App,
        rollout: &Rollout,
    ) -> Result<(), CheckError> {
        let suspects = workflows.suspects(&rollout.excused).await?;
        self.store_outcome(app, rollout, &Outcome::Suspects(&suspects)).await;
        if let Some(first) = suspects.first() {
            if rollout.excused.len() < EXCUSED_MAX {
                self.wait_for_old_version(app).await;
            }
            self.store_outcome(app, rollout, &Outcome::Confirmed(first)).await;
        }
        Ok(())
    }

    /// Returns when no answer of the old version can be expected any more.
    async fn wait_for_old_version(&self, app: &App) {
        let world = &**self.0.world();
        let began = world.mono();
        world.sleep(OLD_REPORTS_WITHIN).await;
        while world.mono().since(began) < OLD_REPLAYS_WITHIN
            && let Some((_, seen)) = until_done(world, "rollouts", || self.read(app)).await
            && seen.old.checks_workflows
        {
            world.sleep(OLD_POLL).await;
        }
    }

    /// The part of the old version.
    async fn replay_suspects(
        &self,
        workflows: &Workflows,
        app: &App,
        rollout: &Rollout,
    ) -> Result<(), CheckError> {
        let mut outcome = Outcome::Excused(&rollout.suspects);
        for suspect in &rollout.suspects {
            if !workflows.fails_too(suspect).await? {
                outcome = Outcome::Confirmed(suspect);
                break;
            }
        }
        self.store_outcome(app, rollout, &outcome).await;
        Ok(())
    }

    async fn store_outcome(&self, app: &App, checked: &Rollout, outcome: &Outcome<'_>) {
        let store = || async {
            while let Some((rollout, _)) = self.read(app).await?
                && let Some(next) = rollout.after_workflow_check(checked, outcome, self.0.now())
            {
                if self.replace(app, Some(&rollout), Some(&next)).await? {
                    break;
                }
            }
            Ok::<_, StoreFault>(())
        };
        until_done(&**self.0.world(), "rollouts", store).await;
    }

    /// Gives the check of the last step some time, since a pipeline promotes as soon as the new version is ready.
    pub(crate) async fn wait_for_workflow_check(&self, app: &App) -> Result<(), StoreFault> {
        let world = self.0.world();
        let began = world.mono();
        while let Some((rollout, seen)) = self.read(app).await? {
            let lacks_reports = rollout.phase() == Phase::Stepping
                && rollout.needs_workflow_check()
                && seen.new.ready.0 == 0
                && self.0.now().since(Wall(rollout.since_ms)) < REPORTED_WITHIN;
            let is_pending = lacks_reports || rollout.promotes_unchecked(&seen);
            if !is_pending || world.mono().since(began) >= PROMOTE_WAITS {
                break;
            }
            world.sleep(PROMOTE_POLL).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Duty, Outcome, Suspect};
    use crate::{
        progress::Next,
        tables::{Phase, Report, Rollout, Step},
    };
    use outrigger_kernel::Wall;

    const NOW: Wall = Wall(10_000);
    const PASSED: Outcome<'static> = Outcome::Suspects(&[]);

    fn last_step() -> Rollout {
        Rollout {
            version: "2".to_owned(),
            steps: vec![Step { percent: 0.0, duration_ms: Some(0) }],
            bake_ms: 1,
            phase: Phase::Stepping.into(),
            round: 2,
            ..Rollout::default()
        }
    }

    fn ends(rollout: &Rollout, checks_workflows: bool) -> bool {
        let report = Report {
            round: rollout.round,
            version: "2".to_owned(),
            ready_ms: NOW.0,
            checks_workflows,
            ..Report::default()
        };
        matches!(rollout.next(&rollout.seen([&report]), NOW, None, true), Next::Become(_))
    }

    #[test]
    fn a_step_ends_only_after_a_check_of_its_own() {
        let step = last_step();
        assert!(!ends(&step, true));
        assert!(ends(&step.after_workflow_check(&step, &PASSED, NOW).unwrap(), true));
        let earlier = Rollout { round: 1, ..last_step() };
        assert!(!ends(&step.after_workflow_check(&earlier, &PASSED, NOW).unwrap(), true));
        assert!(ends(&step, false));
        assert!(ends(&Rollout { skips_workflow_check: true, ..last_step() }, true));
    }

    #[test]
    fn only_an_instance_that_the_old_version_can_replay_rolls_the_new_one_back() {
        let step = last_step();
        let mut suspect = Suspect::default();
        suspect.ids.push("a".to_owned());
        let suspects = [suspect];
        let asking = step.after_workflow_check(&step, &Outcome::Suspects(&suspects), NOW).unwrap();
        assert!(asking.is_running() && !ends(&asking, true));
        assert!(step.duty_of("1").is_none() && asking.duty_of("1") == Some(Duty::ReplaySuspects));

        let confirmed = Outcome::Confirmed(&suspects[0]);
        let lost = asking.after_workflow_check(&asking, &confirmed, NOW).unwrap();
        assert_eq!(lost.phase(), Phase::RolledBack);

        let excused = asking.after_workflow_check(&asking, &Outcome::Excused(&suspects), NOW);
        let excused = excused.unwrap();
        assert!(excused.duty_of("1").is_none() && excused.duty_of("2") == Some(Duty::ReplayAll));
        assert_eq!(excused.after_workflow_check(&step, &confirmed, NOW), None);
        assert!(ends(&excused.after_workflow_check(&excused, &PASSED, NOW).unwrap(), true));
    }
}
