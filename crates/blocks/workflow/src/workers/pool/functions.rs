//! What the pool does only for the workers of durable functions. Their results name nothing but a token.

use super::{NUMBER_OFFSET, Recipient, Response, Ticket, Workers};
use crate::{
    functions::messages::{StepResult, StepTimeouts, TurnOutcome, TurnResult},
    workers::{
        cached::{CachedFunctions, CachedTurn},
        class::{Class, Kind},
        stream::WorkStream,
        worker::{Library, Task},
    },
};
use outrigger_proto::workflows as pb;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

/// An attempt of a step whose result is still awaited.
pub(crate) struct AwaitedStep {
    pub(crate) instance: Arc<str>,
    pub(crate) run: String,
    pub(crate) number: i32,
    /// The id of its request, if it has one.
    pub(crate) request_id: Option<String>,
}

/// Why no worker of durable functions has a result for a query or a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    /// None is connected that has the workflow.
    NoWorker,
    /// The worker has disconnected.
    WorkerLost,
}

fn parse(token: &str) -> Option<u64> {
    u64::from_str_radix(token, 16).ok()
}

impl Workers {
    /// Like [`Workers::connect`]. Returns the number of the worker too.
    pub(crate) fn connect_functions(
        self: &Arc<Self>,
        timeouts: BTreeMap<String, StepTimeouts>,
        concurrency: [usize; 2],
        connection: Weak<()>,
        on_end: impl FnOnce() + Send + 'static,
    ) -> (u64, WorkStream) {
        let library = Library::Functions(CachedFunctions::default(), timeouts);
        self.add(library, concurrency, connection, None, on_end)
    }

    pub(crate) fn has_functions(&self) -> bool {
        self.state.lock().workers.iter().any(|worker| worker.has_functions())
    }

    pub(crate) fn has_sdks(&self) -> bool {
        self.state.lock().workers.iter().any(|worker| !worker.has_functions())
    }

    /// Records that `turn`, which `worker` has run, is stored.
    pub(crate) fn confirm(&self, worker: u64, instance: &str, turn: CachedTurn) {
        if let Some(worker) = self.state.lock().worker(worker)
            && let Library::Functions(cached, _) = &mut worker.library
        {
            cached.insert(instance, turn);
        }
    }

    /// Accepts results. Those that nobody waits for are dropped, so a worker may send one again.
    pub(crate) fn accept(&self, turns: Vec<TurnResult>, steps: Vec<StepResult>) {
        let turns = turns.into_iter().map(|turn| (parse(&turn.token), Response::Function(turn)));
        let steps = steps.into_iter().map(|step| {
            let response = pb::ActivityResponse {
                result: step.value,
                failure_details: step.error.map(|error| error.into_failure()),
                ..pb::ActivityResponse::default()
            };
            (parse(&step.token), Response::Activity(response))
        });

        let mut state = self.state.lock();
        for (token, response) in turns.chain(steps) {
            let is_step = matches!(response, Response::Activity(_));
            let is_of_kind = |token: &u64| {
                let item = state.in_flight.get(token);
                item.is_some_and(|item| item.subject.activity.is_some() == is_step)
            };
            let Some(item) = token.filter(is_of_kind).and_then(|token| state.forget(token)) else {
                continue;
            };
            if matches!(&response, Response::Function(turn) if turn.outcome == TurnOutcome::Uncached)
                && let Some(worker) = state.worker(item.worker)
            {
                worker.forget(&item.subject.instance);
            }
            drop(item.response.send(response));
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// The attempt with this token, unless it has timed out or is unknown here. Asking counts as its heartbeat.
    pub(crate) fn hear_from(&self, token: &str) -> Option<AwaitedStep> {
        let state = self.state.lock();
        let item = state.in_flight.get(&parse(token)?).filter(|item| !item.response.is_closed())?;
        if let Some(heartbeat) = &item.heartbeat {
            heartbeat.notify_one();
        }
        Some(AwaitedStep {
            instance: Arc::clone(&item.subject.instance),
            run: item.origin.run.clone(),
            request_id: item.origin.request_id.clone(),
            number: item.subject.activity? % NUMBER_OFFSET,
        })
    }

    /// Has the first worker of durable functions that knows `workflow` run a query or a check. It is no work of the app, so only the
    /// room of the workers limits it.
    pub(crate) async fn consult(
        self: &Arc<Self>,
        workflow: &str,
        task: &Task,
        preferred: u64,
    ) -> Result<TurnResult, Unanswered> {
        let class = Class::new(Kind::Turn, workflow, 0);
        let reserve = || {
            if self.has_functions() { self.try_reserve(&class).map(Some) } else { Some(None) }
        };
        let reservation = self.when(reserve).await.ok_or(Unanswered::NoWorker)?;
        let mut ticket = Ticket::for_replay(class, reservation);

        let mut asked = Vec::new();
        loop {
            let recipient = Recipient::Functions { preferred, except: &asked };
            let sent = self.send_turn(&mut ticket, task, recipient).await;
            let mut sent = sent.ok_or(Unanswered::NoWorker)?;
            let result = sent.function_result().await.map_err(|_| Unanswered::WorkerLost)?;
            match result.outcome {
                TurnOutcome::Uncached if sent.was_cached => {}
                TurnOutcome::Unknown | TurnOutcome::Uncached => asked.push(sent.worker),
                _ => return Ok(result),
            }
        }
    }
}
