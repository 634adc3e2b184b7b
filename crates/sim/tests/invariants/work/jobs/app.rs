//! An app that comes and goes, keeps some calls waiting, and takes as long for each call as its job says.

use super::{Scheduler, name};
use crate::{cluster::locked, work::model::OnDrop};
use outrigger_jobs::{CallFailure, Confirm, Handler, Job};
use outrigger_kernel::{BoxFuture, Wall};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// The app beside one process.
pub(super) struct App {
    pub(super) scheduler: Arc<Scheduler>,
    pub(super) node: usize,
    pub(super) is_there: watch::Sender<bool>,
    /// Whether it has a health check. Otherwise only a call shows that it is unavailable.
    pub(super) is_probed: bool,
}

impl App {
    pub(super) async fn come_and_go(&self) {
        let model = &self.scheduler.model;
        let changes = model.pick(&[0, 0, 1, 2, 3, 4]);
        for left in (0..=changes).rev() {
            let is_there = left % 2 == 0;
            model.ledger.change(&format!("the app of node {} is there: {is_there}", self.node));
            self.is_there.send_replace(is_there);
            self.scheduler.update(self.node, |app| app.0 = is_there);
            model.sleep_before_calm(model.time()).await;
        }
        std::future::pending().await
    }

    async fn run(&self, job: &Job, confirm: Confirm<'_>) -> Result<(), CallFailure> {
        let scheduler = &self.scheduler;
        let model = &self.scheduler.model;
        let number = String::from_utf8_lossy(&job.data).parse().unwrap_or(usize::MAX);
        scheduler.update(self.node, |app| app.1 += 1);
        let _running = OnDrop(|| scheduler.update(self.node, |app| app.1 -= 1));
        scheduler.count_calls(number, 1);
        let _counted = OnDrop(|| scheduler.count_calls(number, -1));

        // Other traffic fills the app's concurrency limit.
        if model.chance(150) {
            let _waiting = model.ledger.busy();
            model.sleep_before_calm(model.time()).await;
        }
        confirm.await.inspect_err(|_| model.ledger.seen("a call that is withdrawn"))?;
        if !*self.is_there.borrow() {
            model.ledger.seen("a call that finds the app away");
            return Err(CallFailure::Away("connection refused".to_owned()));
        }

        let call = (number, job.called, job.run.map_or(0, |run| run.failures));
        let spec = locked(&scheduler.state).specs[number].clone();
        let work = name(call);
        let owner = format!("job {number}");

        // A call that a fault has interrupted is repeated, however late.
        let time = (job.run.is_none()).then(|| format!("the time for {work}"));
        let owners = [format!("the lifetime of {owner}"), owner].into_iter().chain(time);
        let _busy = model.ledger.start(&work, &owners.collect::<Vec<_>>(), Some(self.node));
        scheduler.check(call, &spec, model.time_of(Wall(job.next_ms)));

        let (takes, failures) = spec.runs.get(call.1 as usize).copied().unwrap_or_default();
        let end = format!("the end of {work}");
        let fails = call.2 < failures;
        model.ledger.expect(&end, model.ledger.now() + takes, scheduler.excuses(call));
        if call.2 > 0 {
            model.ledger.seen("a retry");
        }
        model.sleep(takes).await;
        model.ledger.happens(&end);
        model.ledger.note(&format!("{work} ends; it fails: {fails}"));

        let failure = if spec.is_final { CallFailure::Final } else { CallFailure::Failed };
        model.spawn(Duration::ZERO, Arc::clone(scheduler).after(call, spec, fails));
        if fails { Err(failure("status 500".to_owned())) } else { Ok(()) }
    }
}

impl Handler for App {
    fn call<'a>(
        &'a self,
        _: &'a str,
        job: &'a Job,
        confirm: Confirm<'a>,
    ) -> BoxFuture<'a, Result<(), CallFailure>> {
        Box::pin(self.run(job, confirm))
    }

    fn until_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { drop(self.is_there.subscribe().wait_for(|is_there| *is_there).await) })
    }

    fn until_unready(&self) -> BoxFuture<'_, ()> {
        let is_noticed = |is_there: &bool| self.is_probed && !is_there;
        Box::pin(async move { drop(self.is_there.subscribe().wait_for(is_noticed).await) })
    }

    fn calls_max(&self) -> Option<usize> {
        self.scheduler.calls_max
    }
}
