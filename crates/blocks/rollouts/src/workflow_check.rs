//! Before workflows move to the new version, it must get through the histories of the open instances.
//!
//! Its workers are connected to runtimes that stand by. In each step those runtimes replay the instances on them, and the first
//! to finish passes the step or rolls the version back. A step does not end before that.

use crate::{
    seen::Seen,
    store::Rollouts,
    tables::{App, Phase, Rollout},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::StoreFault;
use outrigger_server::Host;
use outrigger_work::until_done;
use outrigger_workflow::{Workflows, check::Finding};
use std::{convert::Infallible, future::pending, time::Duration};
use tokio::sync::watch;

/// The pause after a check that has had no result.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// How long `promote` waits for a check, and the pause between its looks.
const PROMOTE_WAITS: Duration = Duration::from_secs(20);
const PROMOTE_POLL: Duration = Duration::from_millis(100);
/// Within this time the ready instances have reported in a new round.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);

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

    /// The record after the check that has begun for `checked`; `None` if its result no longer matters.
    fn after_workflow_check(
        &self,
        checked: &Self,
        finding: Option<&Finding>,
        now: Wall,
    ) -> Option<Self> {
        if !self.is_running() || self.started_ms != checked.started_ms {
            return None;
        }
        Some(match finding {
            Some(finding) => {
                self.rolled_back(format!("it cannot replay the open workflows: {finding}"), now)
            }
            None => {
                let workflows_checked_round = self.workflows_checked_round.max(checked.round);
                Self { workflows_checked_round, ..self.clone() }
            }
        })
    }
}

impl Rollouts {
    /// Makes the checks that the rollouts of `app` need, if this runtime has their new version.
    pub(crate) async fn check_workflows(
        &self,
        host: &Host,
        app: &App,
        mut own: watch::Receiver<Option<Rollout>>,
    ) -> Infallible {
        let Some(workflows) = Workflows::of(host) else { return pending().await };
        loop {
            let version = host.metadata.profile().borrow().version.clone();
            let is_due = |it: &Rollout| it.version == version && it.needs_workflow_check();
            let due = own.borrow_and_update().clone().filter(is_due);
            if let Some(rollout) = due {
                let is_settled = |now: &Option<Rollout>| {
                    now.as_ref().is_none_or(|it| it.round != rollout.round || !is_due(it))
                };
                let settled = async { drop(own.wait_for(is_settled).await) };
                let checking = async {
                    self.check_once(workflows, app, &rollout).await;
                    // A result changes the record, which ends this wait.
                    host.world.sleep(RETRY_AFTER).await;
                };
                tokio::select! {
                    biased;
                    () = settled => {}
                    () = Box::pin(checking) => {}
                }
            } else if own.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    async fn check_once(&self, workflows: &Workflows, app: &App, rollout: &Rollout) {
        workflows.until_worker_connects().await;
        match workflows.first_divergence().await {
            Ok(finding) => {
                let store = || self.store_workflow_check(app, rollout, finding.as_ref());
                until_done(&**self.0.world(), "rollouts", store).await;
            }
            Err(error) => tracing::warn!("the open workflows cannot be checked yet: {error}"),
        }
    }

    async fn store_workflow_check(
        &self,
        app: &App,
        checked: &Rollout,
        finding: Option<&Finding>,
    ) -> Result<(), StoreFault> {
        while let Some((rollout, _)) = self.read(app).await?
            && let Some(next) = rollout.after_workflow_check(checked, finding, self.0.now())
        {
            if self.replace(app, Some(&rollout), Some(&next)).await? {
                break;
            }
        }
        Ok(())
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
    use crate::{
        progress::Next,
        tables::{Phase, Report, Rollout, Step},
    };
    use outrigger_kernel::Wall;

    const NOW: Wall = Wall(10_000);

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
        assert!(ends(&step.after_workflow_check(&step, None, NOW).unwrap(), true));
        let earlier = Rollout { round: 1, ..last_step() };
        assert!(!ends(&step.after_workflow_check(&earlier, None, NOW).unwrap(), true));
        assert!(ends(&step, false));
        assert!(ends(&Rollout { skips_workflow_check: true, ..last_step() }, true));
    }
}
