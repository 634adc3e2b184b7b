//! Clients that start instances and interfere with them, at any moment and at any process, and check each answer.

use super::{
    Shop,
    script::{APPS, Code, Step},
};
use crate::cluster::locked;
use outrigger_proto::workflows::OrchestrationStatus as Status;
use outrigger_workflow::{Obstacle, PurgeMode, Start, WorkflowError, Workflows, timestamp};
use std::{sync::Arc, time::Duration};

/// How long an app may be without workers before its instances must be listed as stuck.
const NOTICED_WITHIN: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Start,
    /// Raises the event that a step waits for.
    Raise(usize),
    Suspend,
    Resume,
    Terminate,
    Purge,
    ForcePurge,
}

/// A request for the instance that has the id of `flow`, whichever that is by then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    kind: Kind,
    flow: usize,
    recurse: bool,
    sent: Duration,
    /// `None` while it may still take effect.
    answered: Option<Duration>,
}

impl Shop {
    /// Starts a flow, and interferes with it and its children.
    pub(super) async fn order(self: Arc<Self>, flow: usize, interferences: usize) {
        self.ask(Kind::Start, flow, false).await;
        let model = &self.model;
        let mut delay = Duration::ZERO;
        for _ in 0..interferences {
            let soon = model.between(Duration::ZERO, 10 * model.plan.latency);
            delay = if model.chance(400) { delay + soon } else { model.time() };
            let family = self.flows[flow + 1..].iter().take_while(|flow| flow.parent.is_some());
            let target = if model.chance(250) { model.below(family.count() + 1) } else { 0 };
            let kinds = [Kind::Suspend, Kind::Terminate, Kind::Purge, Kind::ForcePurge];
            let kind = model.pick(&[&kinds[..], &kinds[..2], &[Kind::Resume]].concat());
            let shop = Arc::clone(&self);
            let recurse = model.chance(700);
            model.spawn(delay, async move {
                shop.ask(kind, flow + target, recurse).await;
            });
        }
    }

    /// Terminates a flow now.
    pub(super) async fn terminate(self: Arc<Self>, flow: usize) {
        self.ask(Kind::Terminate, flow, false).await;
    }

    /// Resumes a flow; often while its app is unavailable.
    pub(super) async fn resume(self: Arc<Self>, flow: usize) {
        let model = &self.model;
        if model.chance(500) {
            let before = model.time();
            let after = model.time();
            model.spawn(
                Duration::ZERO,
                Arc::clone(&self).deploy(self.flows[flow].app, before + after),
            );
            model.sleep(before).await;
        }

        while Some(self.life(flow)).is_some_and(|life| life.is_live() && life.is_suspended) {
            if !self.ask(Kind::Resume, flow, model.chance(300)).await {
                model.sleep(model.plan.lease / 4).await;
            }
        }
    }

    /// Raises the event that a step waits for.
    pub(super) async fn raise(self: Arc<Self>, flow: usize, step: usize) {
        while self.life(flow).is_live() && !self.ask(Kind::Raise(step), flow, false).await {
            self.model.sleep(self.model.plan.lease / 4).await;
        }
    }

    /// Takes all workers of an app away for a time. Whatever waits for them by then must be listed as stuck.
    pub(super) async fn deploy(self: Arc<Self>, app: usize, lasts: Duration) {
        let ledger = &self.model.ledger;
        self.unavailable[app].send_modify(|unavailable| *unavailable += 1);
        self.model.sleep(lasts).await;

        let since = locked(&self.staff).absent_since(app);
        let since = since.filter(|since| *since + NOTICED_WITHIN < ledger.now());
        if since.is_some_and(|since| !ledger.has_faults_since(since)) {
            let listed = self.stuck(app).await;
            for (number, flow) in self.flows.iter().enumerate().filter(|(_, flow)| flow.app == app)
            {
                let life = self.life(number);
                let waits = life.awaits.iter().find(|what| ledger.is_waiting(what));
                let Some(what) = waits.filter(|_| life.is_live() && !life.is_suspended) else {
                    continue;
                };
                ledger.seen("an instance that is stuck without a worker");
                if !matches!(listed.get(&flow.id), Some(Obstacle::NoWorker | Obstacle::Stalled(_)))
                {
                    ledger.broken(format!("{what} needs a worker, but is not listed: {listed:?}"));
                }
            }
        }
        self.unavailable[app].send_modify(|unavailable| *unavailable -= 1);
    }

    /// Sends a request and checks its answer. Returns whether it succeeded.
    async fn ask(&self, kind: Kind, number: usize, recurse: bool) -> bool {
        let ledger = &self.model.ledger;
        let flow = &self.flows[number];
        self.servers.until_open().await;
        let request = Request { kind, flow: number, recurse, sent: ledger.now(), answered: None };
        let index = locked(&self.requests).len();
        locked(&self.requests).push(request);
        let app = flow.app;
        let id = flow.id.clone();
        let is_indirect = self.model.chance(150);
        if locked(&self.staff).absent_since(app).is_some() {
            ledger.seen("a request without a worker");
        }

        let at = (flow.not_before > Duration::ZERO)
            .then(|| timestamp(self.model.wall(flow.not_before).0 * 1_000));
        let start = Start { id: id.clone(), name: flow.name.clone(), at, ..Start::default() };
        let send = async move |apps: Vec<Workflows>| {
            let via = if is_indirect { apps.len() - 1 - app } else { app };
            let workflows = apps[via].for_app(Some(APPS[app]))?;
            match kind {
                Kind::Start => workflows.start(start).await.map(drop),
                Kind::Raise(step) => {
                    workflows.raise(&id, &step.to_string(), Some(index.to_string())).await
                }
                Kind::Suspend => workflows.set_suspended(&id, true, recurse).await,
                Kind::Resume => workflows.set_suspended(&id, false, recurse).await,
                Kind::Terminate => workflows.terminate(&id, None, recurse).await,
                Kind::Purge => {
                    workflows.purge(&id, PurgeMode { recurse, force: false }).await.map(drop)
                }
                Kind::ForcePurge => {
                    workflows.purge(&id, PurgeMode { recurse, force: true }).await.map(drop)
                }
            }
        };

        let what =
            format!("{kind:?} {}/{} ({}), recursive: {recurse}", APPS[app], flow.id, flow.name);
        match self.servers.request(&what, send).await {
            None => false,
            Some(Err(WorkflowError::Store(fault))) => {
                if !ledger.has_faults_since(request.sent) {
                    ledger.broken(format!("{what} fails without a fault: {fault}"));
                }
                false
            }
            Some(answer) => {
                locked(&self.requests)[index].answered = Some(ledger.now());
                if !self.is_right(index, &answer) {
                    ledger.broken(format!("{what} has the wrong answer: {answer:?}"));
                }
                answer.is_ok()
            }
        }
    }

    fn is_right(&self, index: usize, answer: &Result<(), WorkflowError>) -> bool {
        let Request { kind, flow: named, recurse, sent, .. } = locked(&self.requests)[index];
        // The instance that had the id when the request was sent.
        let target = self.namesakes(named).map(|flow| (flow, self.life(flow))).find(|(_, life)| {
            life.appeared.is_some_and(|at| at < sent) && life.gone.is_none_or(|at| at >= sent)
        });
        let was_live = |flow: usize| self.life(flow).was_live(sent);
        match (kind, answer, target) {
            (Kind::Start, Ok(()), _) => self.has_appeared(named),
            (Kind::Start, Err(WorkflowError::Exists(_)), _) => {
                !self.has_appeared(named) && self.namesakes(named).any(was_live)
            }
            (Kind::Purge, Err(WorkflowError::NotEnded(_)), _) => {
                recurse || self.namesakes(named).any(was_live)
            }
            (_, Err(WorkflowError::NotFound(_)), target) => {
                target.is_none_or(|(_, life)| life.gone.is_some())
            }
            (_, Err(_), _) => false,
            (_, Ok(()), None) => true,
            (Kind::Raise(_), Ok(()), Some((flow, _))) => {
                let name = &self.flows[flow].name;
                let mut excuses = self.app_excuses(flow);
                excuses.push(format!("{name} does not run"));
                if self.flows[flow].code != Code::None {
                    let what = format!("the event {index} of {name}");
                    self.model.ledger.expect(&what, self.flows[flow].not_before, excuses);
                }
                true
            }
            (Kind::Suspend | Kind::Resume, Ok(()), Some((_, life))) => {
                let opposite = if kind == Kind::Suspend { Kind::Resume } else { Kind::Suspend };
                !life.is_live()
                    || life.is_suspended == (kind == Kind::Suspend)
                    || self.overlaps(index, |other| other == opposite)
            }
            (Kind::Terminate, Ok(()), Some((flow, life))) => {
                let is_cause = life.status == Some(Status::Terminated) && life.was_live(sent);
                let is_rival = |other| other == kind || other == Kind::ForcePurge;
                if recurse && is_cause && !self.overlaps(index, is_rival) {
                    self.expect_ends(flow, &[]);
                }
                !life.is_live()
            }
            (Kind::Purge | Kind::ForcePurge, Ok(()), Some((flow, life))) => {
                let is_purge = |other| matches!(other, Kind::Purge | Kind::ForcePurge);
                let is_alone = !self.overlaps(index, is_purge);
                life.gone.is_some() && !(recurse && is_alone && self.has_descendants(flow, sent))
            }
        }
    }

    /// Whether another request of such a kind may have taken effect during this one.
    fn overlaps(&self, index: usize, is_kind: impl Fn(Kind) -> bool) -> bool {
        let requests = locked(&self.requests);
        let overlaps = |other: &Request| other.answered.is_none_or(|at| at >= requests[index].sent);
        let mut others = requests.iter().enumerate().filter(|(other, _)| *other != index);
        others.any(|(_, other)| is_kind(other.kind) && overlaps(other))
    }

    /// The children that a flow has started, in all its runs.
    fn children(&self, flow: usize) -> impl Iterator<Item = usize> {
        self.flows[flow].steps.iter().filter_map(|step| match step {
            Step::Child(child, _) if self.has_appeared(*child) => Some(*child),
            _ => None,
        })
    }

    /// Expects that all descendants of a terminated flow end, unless the way to them is lost first.
    fn expect_ends(&self, flow: usize, excuses: &[String]) {
        let ledger = &self.model.ledger;
        let mut excuses = excuses.to_vec();
        excuses.push(format!("{} is gone", self.flows[flow].name));
        for child in self.children(flow) {
            ledger.seen("a termination with children");
            let excuses = [excuses.clone(), self.app_excuses(child)].concat();
            let what = format!("the end of {}", self.flows[child].name);
            ledger.expect(&what, Duration::ZERO, excuses.clone());
            self.expect_ends(child, &excuses);
        }
    }

    /// Whether a purge that was sent at the time `sent` has left a descendant of `flow` that it could find.
    fn has_descendants(&self, flow: usize, sent: Duration) -> bool {
        let life = self.life(flow);
        let is_known = |child: &usize| self.life(*child).appeared.is_some_and(|at| at < sent);
        let is_left = |child| self.life(child).is_stored() || self.has_descendants(child, sent);
        !life.is_replaced
            && life.gone.is_none_or(|gone| gone >= sent)
            && self.children(flow).filter(is_known).any(is_left)
    }

    /// Whether a request was for the id of `flow` while `flow` had it, or is a recursive one for an ancestor.
    pub(super) fn is_for(&self, request: usize, flow: usize) -> bool {
        let Request { flow: named, recurse, sent, answered, .. } = locked(&self.requests)[request];
        let life = self.life(flow);
        let had_id = life.appeared.is_some_and(|at| answered.is_none_or(|answered| answered >= at))
            && life.gone.is_none_or(|gone| gone >= sent);
        let parent = self.flows[flow].parent.filter(|_| recurse);
        had_id && self.namesakes(named).any(|other| other == flow)
            || parent.is_some_and(|(parent, _)| self.is_for(request, parent))
    }

    /// Whether any request of such a kind was for `flow`.
    pub(super) fn is_asked(&self, flow: usize, is_kind: impl Fn(Kind) -> bool) -> bool {
        let kinds: Vec<Kind> = locked(&self.requests).iter().map(|request| request.kind).collect();
        kinds.into_iter().enumerate().any(|(index, kind)| is_kind(kind) && self.is_for(index, flow))
    }
}
