//! Replays one instance on a worker of this process. The responses are judged and dropped: no action in them takes effect.
//!
//! One turn is in flight at a time, so a worker that exits or hangs has done so at a known step.

use super::{
    plan::{Cut, Plan},
    recording::Recording,
    report::{Divergence, DivergenceKind},
};
use crate::{
    error::WorkflowError,
    events::{from_app, turn_started},
    hub::Hub,
    workers::{
        Class, Disconnect, Kind, Purpose, Recipient, Task, Ticket, TurnRequest, Unanswered,
        response_to, too_large,
    },
    workflows::Workflows,
};
use outrigger_kernel::{Deadline, within};
use outrigger_proto::workflows::PropagatedHistory;
use prost::Message as _;
use std::time::Duration;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

const WORKER_EXITS: &str = "the worker exits, as after a panic";

/// Why a check has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// No worker has connected within this time.
    #[error("no worker of workflows has connected within {0:?}")]
    NoWorker(Duration),
    /// The recording of this instance has something that is no event.
    #[error("the events of {0:?} cannot be read")]
    Unreadable(String),
    /// The instances cannot be read.
    #[error(transparent)]
    Workflow(#[from] WorkflowError),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// For a worker to connect.
    pub(crate) worker: Duration,
    /// For its response to one turn.
    pub(crate) turn: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self { worker: DEFAULT_TIMEOUT, turn: DEFAULT_TIMEOUT }
    }
}

struct Replay<'a> {
    hub: &'a Hub,
    recording: &'a Recording,
    plan: Plan<'a>,
    ancestry: Option<PropagatedHistory>,
    timeout: Duration,
}

impl Workflows {
    /// The first place at which the code of this process's workers differs from `recording`.
    pub(crate) async fn replay(
        &self,
        recording: &Recording,
        timeouts: Timeouts,
    ) -> Result<Option<Divergence>, CheckError> {
        let unreadable = || CheckError::Unreadable(recording.id.clone());
        let plan = Plan::of(recording).map_err(|_| unreadable())?;
        let ancestry =
            recording.ancestry.clone().map(|encoded| PropagatedHistory::decode(encoded.0));
        let ancestry = ancestry.transpose().map_err(|_| unreadable())?;
        let world = &**self.hub().world();
        let deadline = Deadline::after(world, timeouts.worker);
        let connected = within(world, deadline, self.until_worker_connects()).await;
        connected.map_err(|_| CheckError::NoWorker(timeouts.worker))?;
        let replay = Replay { hub: self.hub(), recording, plan, ancestry, timeout: timeouts.turn };
        Ok(Box::pin(replay.run()).await)
    }

    /// Waits until a worker is connected to this process.
    pub async fn until_worker_connects(&self) {
        let workers = &self.hub().workers;
        workers.until(|| workers.count() > 0).await;
    }
}

impl Replay<'_> {
    async fn run(&self) -> Option<Divergence> {
        if let Some(verdict) = self.as_function().await {
            return verdict;
        }

        // The first cut that is not known to be right.
        let mut unchecked = 0;
        for (at, cut) in self.plan.cuts.iter().enumerate() {
            if cut.is_repetition {
                continue;
            }
            if let Some(divergence) = self.at(cut).await {
                return Some(self.earliest(&self.plan.cuts[unchecked..at], divergence).await);
            }
            unchecked = at + 1;
        }
        None
    }

    /// The verdict of a worker of durable functions, which compares all steps in one replay. `None` if no such worker has the workflow.
    async fn as_function(&self) -> Option<Option<Divergence>> {
        let Self { hub, recording, .. } = *self;
        let mut task = self.task(if recording.is_new { 0 } else { usize::MAX });
        if !recording.is_new {
            task.request.new_events.clear();
        }

        let world = &**hub.world();
        let deadline = Deadline::after(world, self.timeout);
        let consulted = hub.workers.consult(&recording.workflow_name, &task, 0);
        let (kind, reason) = match within(world, deadline, consulted).await {
            Ok(Ok(result)) => return Some(self.plan.judge_function(result)),
            Ok(Err(Unanswered::NoWorker)) if hub.workers.has_sdks() => return None,
            Ok(Err(Unanswered::NoWorker)) if hub.workers.has_functions() => {
                let reason = format!("Workflow not available: {}", recording.workflow_name);
                (DivergenceKind::Missing, reason)
            }
            Ok(Err(_)) => (DivergenceKind::WorkerLost, WORKER_EXITS.to_owned()),
            Err(_) => (DivergenceKind::NoResponse, self.no_response()),
        };
        Some(Some(Divergence::at_start(kind, reason)))
    }

    fn no_response(&self) -> String {
        format!("the code gives no response within {:?}", self.timeout)
    }

    /// Bisects the cuts that were `skipped` before the one at which the code has diverged.
    async fn earliest(&self, mut skipped: &[Cut], mut divergence: Divergence) -> Divergence {
        while !skipped.is_empty() && !divergence.is_fatal() {
            let middle = skipped.len() / 2;
            if let Some(earlier) = self.at(&skipped[middle]).await {
                divergence = earlier;
                skipped = &skipped[..middle];
            } else {
                skipped = &skipped[middle + 1..];
            }
        }
        divergence
    }

    async fn at(&self, cut: &Cut) -> Option<Divergence> {
        let world = &**self.hub.world();
        let deadline = Deadline::after(world, self.timeout);
        let (kind, reason) = match within(world, deadline, self.ask_each(cut)).await {
            Ok(Ok(verdict)) => return verdict,
            Ok(Err(Disconnect::TooLarge(bytes))) => (DivergenceKind::WorkerLost, too_large(bytes)),
            Ok(Err(_)) => (DivergenceKind::WorkerLost, WORKER_EXITS.to_owned()),
            Err(_) => (DivergenceKind::NoResponse, self.no_response()),
        };
        Some(self.plan.divergence(cut, kind, reason))
    }

    /// The verdict on the first worker that has the workflow. An app may divide its workflows among its workers.
    async fn ask_each(&self, cut: &Cut) -> Result<Option<Divergence>, Disconnect> {
        let workers = &self.hub.workers;
        let class = Class::new(Kind::Turn, &self.recording.workflow_name, 0);
        let reserve = || match workers.count() {
            0 => Some(Err(Disconnect::Gone)),
            _ => workers.try_reserve(&class).map(Ok),
        };
        let reservation = workers.when(reserve).await?;
        let mut ticket = Ticket::for_replay(class, reservation);
        let task = self.task(cut.events);
        let mut asked = Vec::new();
        let mut outcome = Err(Disconnect::Gone);
        loop {
            let recipient = Recipient::Sdks { except: &asked };
            let Some(mut sent) = workers.send_turn(&mut ticket, &task, recipient).await else {
                return outcome;
            };
            let verdict = self.plan.judge(cut, &response_to(&mut sent).await?);
            if verdict.as_ref().is_none_or(|divergence| divergence.kind != DivergenceKind::Missing)
            {
                return Ok(verdict);
            }
            asked.push(sent.worker);
            outcome = Ok(verdict);
        }
    }

    /// The replay of the first `events` of the history.
    fn task(&self, events: usize) -> Task {
        let Self { hub, recording, .. } = *self;
        // The SDKs refuse a turn that has no new event at all.
        let mut new_events = vec![turn_started(hub.now_us()).encode_to_vec().into()];
        if recording.is_new {
            new_events.extend(recording.first(usize::MAX));
        }

        let request = TurnRequest {
            instance_id: recording.id.clone(),
            // A run of its own, so that no history which a worker has cached is taken for this one, or the reverse.
            execution_id: Some(hub.new_id()),
            new_events,
            router: from_app(&hub.engine),
            propagated_history: self.ancestry.clone(),
            ..TurnRequest::default()
        };
        Task { request, past: recording.first(events).into(), retries: 0, purpose: Purpose::Check }
    }
}
