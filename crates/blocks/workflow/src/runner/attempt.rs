//! Runs one activity on a worker, and reports its end to the runner of its instance.

use crate::{
    events::{failure, from_app, is_declined, unnumbered_event},
    hub::{Hub, Report, Signal},
    read,
    time::micros,
    turn::refusal::is_unregistered,
    workers::{Disconnect, Response, Sent, Ticket, too_large},
};
use outrigger_kernel::{Deadline, Mono, sandbox::InFlight, within};
use outrigger_proto::workflows::{self as pb, HistoryEvent, history_event::EventType};
use outrigger_server::observation::WatchedWork;
use outrigger_work::planted::Bug;
use prost_types::Timestamp;
use std::{future::pending, sync::Arc, time::Duration};

/// The type of the error of an activity that has taken too long.
const TIMEOUT_TYPE: &str = "ActivityTimeout";

/// How long after a worker has disconnected its result is still accepted. A worker that shuts down closes its stream
/// first, and then finishes its activities.
const LATE_RESULT_WITHIN: Duration = Duration::from_secs(600);
/// An app and its runtime that are stopped together get their signals within this time of each other.
const SIGNALS_APART: Duration = Duration::from_secs(1);
/// How long a worker that has closed its stream, but not its connection, takes to finish its activities.
const WORKER_DRAIN: Duration = Duration::from_secs(30);
/// An activity fails when it has lost its worker or its process this often, since it probably crashes them.
const INTERRUPTIONS_MAX: u32 = 10;
/// From this many interruptions on, an activity starts after a random delay of up to [`STAGGER_MAX`]. So those that have only run
/// beside the one that crashes do not share its fate each time.
const STAGGERED_FROM: u32 = 3;
const STAGGER_MAX: Duration = Duration::from_secs(2);
/// From this many on, such activities also wait for one another, up to this long. A long one then sits out a crash of the culprit,
/// which so reaches the limit first.
const ISOLATED_FROM: u32 = 5;
const ISOLATION_WAIT_MAX: Duration = Duration::from_secs(10);

/// An activity on a worker.
struct Attempt {
    hub: Arc<Hub>,
    /// The id of the runner that gets the report.
    runner: String,
    /// The request without its payloads.
    request: pb::ActivityRequest,
    sent_at: Mono,
}

/// Hands an activity, which this process has claimed, to a worker. The runner `runner` is sent its [`Report`].
pub(super) fn start_activity(
    hub: &Arc<Hub>,
    runner: &str,
    ticket: Ticket,
    mut request: pb::ActivityRequest,
    scheduled_at: Option<Timestamp>,
    interruptions: u32,
) {
    if let Some(observer) = hub.observer.get() {
        let waited = scheduled_at.map_or(0, |at| hub.now_us().saturating_sub(micros(&at)));
        observer.activity_started(&mut request, Duration::from_micros(waited));
    }

    let input = request.input.take();
    let propagated_history = request.propagated_history.take();
    let whole = pb::ActivityRequest { input, propagated_history, ..request.clone() };
    let attempt = Attempt {
        hub: Arc::clone(hub),
        runner: runner.to_owned(),
        request,
        sent_at: hub.world().mono(),
    };
    hub.activities.started(&attempt.runner, attempt.run(), attempt.request.task_id);
    if interruptions >= INTERRUPTIONS_MAX {
        let why = format!(
            "the activity {} has lost its worker {interruptions} times, and may be what crashes it",
            whole.name
        );
        attempt.report(Some(failed("WorkerLost", why)), false);
    } else if interruptions >= STAGGERED_FROM {
        drop(
            hub.world()
                .spawn("activity", Box::pin(attempt.send_staggered(ticket, whole, interruptions))),
        );
    } else {
        attempt.send(ticket, whole);
    }
}

impl Attempt {
    fn send(self, mut ticket: Ticket, request: pb::ActivityRequest) {
        let Some(sent) = self.hub.workers.send_activity(&mut ticket, &self.runner, request) else {
            return self.give_back();
        };
        let world = Arc::clone(self.hub.world());
        drop(world.spawn("activity", Box::pin(self.wait(ticket, sent, None))));
    }

    async fn send_staggered(
        mut self,
        mut ticket: Ticket,
        request: pb::ActivityRequest,
        interruptions: u32,
    ) {
        let hub = Arc::clone(&self.hub);
        let world = hub.world();
        let in_flight = InFlight::new(&**world, "the restart of an activity");
        world.sleep(Duration::from_millis(world.random() % STAGGER_MAX.as_millis() as u64)).await;

        let isolation = if interruptions >= ISOLATED_FROM {
            within(
                &**world,
                Deadline::after(&**world, ISOLATION_WAIT_MAX),
                hub.activities.isolation.lock(),
            )
            .await
            .ok()
        } else {
            None
        };

        let instance = read::record(&hub.space, &hub.engine, &self.runner).await.ok().flatten();
        if instance.is_some_and(|instance| instance.state() == pb::OrchestrationStatus::Terminated)
        {
            return self.give_back();
        }
        drop(in_flight);
        self.sent_at = world.mono();
        match hub.workers.send_activity(&mut ticket, &self.runner, request) {
            Some(sent) => self.wait(ticket, sent, isolation).await,
            None => self.give_back(),
        }
    }

    fn run(&self) -> String {
        let instance = self.request.workflow_instance.as_ref();
        instance.and_then(|instance| instance.execution_id.clone()).unwrap_or_default()
    }

    async fn wait(
        self,
        ticket: Ticket,
        mut sent: Sent,
        isolation: Option<tokio::sync::MutexGuard<'_, ()>>,
    ) {
        let world = &**self.hub.world();
        let name = &self.request.name;
        let in_flight = InFlight::new(world, "an activity, or a step of a saga");
        let work = self.hub.observer.get().and_then(|observer| observer.watch_activity());
        let configured = self.hub.admission.limits().activity_timeouts.get(name).copied();
        let timeout = configured.or(sent.timeouts.total_ms.map(Duration::from_millis));
        let response = if timeout.is_none() && sent.heartbeat.is_none() {
            self.response(&mut sent).await
        } else {
            Box::pin(self.response_in_time(&mut sent, timeout)).await
        };
        drop(ticket);
        drop(isolation);
        drop(in_flight);
        if response.as_ref().is_some_and(|response| self.is_for_another(&sent, response)) {
            return self.give_back();
        }

        let is_lost = response.is_none();
        WatchedWork::end(
            work,
            response.as_ref().is_none_or(|response| {
                response.failure_details.is_some() && !self.is_refusal(response)
            }),
        );
        self.report(response, false);
        if is_lost && let Some(response) = self.late_response(&mut sent, LATE_RESULT_WITHIN).await {
            self.report(Some(response), true);
        }
    }

    /// Like [`Attempt::response`], but the activity fails after `timeout`, or when its heartbeats stop.
    async fn response_in_time(
        &self,
        sent: &mut Sent,
        timeout: Option<Duration>,
    ) -> Option<pb::ActivityResponse> {
        let world = &**self.hub.world();
        let name = &self.request.name;
        let too_long = async {
            let Some(timeout) = timeout else { return pending().await };
            world.sleep(Deadline(self.sent_at.plus(timeout)).remaining(world.mono())).await;
            format!("the activity {name} has not ended within {timeout:?}")
        };
        let heartbeats = sent.heartbeat.clone().zip(sent.timeouts.heartbeat_ms);
        let silent = async {
            let Some((heartbeat, interval_ms)) = heartbeats else { return pending().await };
            let interval = Duration::from_millis(interval_ms);
            let next = || within(world, Deadline::after(world, interval), heartbeat.notified());
            while next().await.is_ok() {}
            format!("the activity {name} has sent no heartbeat for {interval:?}")
        };

        let why = tokio::select! {
            biased;
            response = self.response(sent) => return response,
            why = too_long => why,
            why = silent => why,
        };
        sent.set_overdue();
        tracing::warn!(
            instance = self.runner,
            activity = name,
            "an activity has timed out, and occupies its worker until it ends"
        );
        Some(failed(TIMEOUT_TYPE, why))
    }

    /// Waits for the response; `None` if the worker has disconnected.
    async fn response(&self, sent: &mut Sent) -> Option<pb::ActivityResponse> {
        let disconnect = tokio::select! {
            biased;
            response = &mut sent.response => return of_activity(response.ok()?),
            disconnect = &mut sent.disconnect => disconnect.ok()?,
        };
        match disconnect {
            Disconnect::Gone => self.last_response(sent).await,
            Disconnect::OtherTooLarge => self.late_response(sent, LATE_RESULT_WITHIN).await,
            Disconnect::TooLarge(bytes) => {
                let is_last = self.hub.activities.is_too_large(&self.request.task_execution_id);
                is_last.then(|| failed("PayloadSizeExceeded", too_large(bytes)))
            }
        }
    }

    /// Waits for the response of a worker that has closed its stream, for as long as it seems to be stopping in order.
    async fn last_response(&self, sent: &mut Sent) -> Option<pb::ActivityResponse> {
        // The worker of durable functions keeps its connection exactly as long as it drains.
        let drain = if sent.has_functions { LATE_RESULT_WITHIN } else { WORKER_DRAIN };
        for _ in 0..drain.as_secs() / SIGNALS_APART.as_secs() {
            match self.late_response(sent, SIGNALS_APART).await {
                None if self.hub.leaving.is_cancelled() => {
                    return self.late_response(sent, LATE_RESULT_WITHIN).await;
                }
                None if sent.connection.strong_count() > 0 => {}
                response => return response,
            }
        }
        None
    }

    async fn late_response(
        &self,
        sent: &mut Sent,
        timeout: Duration,
    ) -> Option<pb::ActivityResponse> {
        if sent.response.is_terminated() {
            return None;
        }
        let world = &**self.hub.world();
        let deadline = Deadline::after(world, timeout);
        of_activity(within(world, deadline, &mut sent.response).await.ok()?.ok()?)
    }

    /// Whether the worker does not know the activity, and another one may.
    fn is_for_another(&self, sent: &Sent, response: &pb::ActivityResponse) -> bool {
        self.is_unknown(response)
            && self.hub.workers.lacks_activity(sent.worker, &self.request.name)
    }

    fn is_unknown(&self, response: &pb::ActivityResponse) -> bool {
        let name = &self.request.name;
        response.failure_details.as_ref().is_some_and(|failure| is_unregistered(failure, name))
            && !Bug::AskOneWorker.is_planted()
    }

    fn is_refusal(&self, response: &pb::ActivityResponse) -> bool {
        response.failure_details.as_ref().is_some_and(is_declined) && !self.is_unknown(response)
    }

    /// Reports that the activity has not begun, and is for another worker.
    fn give_back(&self) {
        let run = self.run();
        let number = self.request.task_id;
        let report = Report { run, number, result: None, is_late: false, is_unknown: true };
        self.hub.signal(&self.runner, Signal::Activity(report));
    }

    fn report(&self, response: Option<pb::ActivityResponse>, is_late: bool) {
        let Self { hub, request, .. } = self;
        if let (Some(observer), Some(response)) = (hub.observer.get(), &response) {
            let took = hub.world().mono().since(self.sent_at);
            let failure = response.failure_details.as_ref().map(|details| &details.error_message);
            match failure {
                Some(reason) if self.is_refusal(response) => {
                    observer.activity_refused(request, reason, took)
                }
                _ => observer.activity_ended(request, failure, took),
            }
        }

        let is_unknown = response.as_ref().is_some_and(|response| self.is_unknown(response));
        let result = response.map(|response| outcome(hub, request, response));
        let report =
            Report { run: self.run(), number: request.task_id, result, is_late, is_unknown };
        hub.signal(&self.runner, Signal::Activity(report));
    }
}

fn of_activity(response: Response) -> Option<pb::ActivityResponse> {
    match response {
        Response::Activity(response) => Some(response),
        Response::Turn(_) | Response::Function(_) => None,
    }
}

/// The response of an activity that the runtime fails.
pub(super) fn failed(error_type: &str, why: String) -> pb::ActivityResponse {
    let failure_details = Some(failure(error_type, why));
    pb::ActivityResponse { failure_details, ..pb::ActivityResponse::default() }
}

/// The request for the activity `number` of a run.
pub(super) fn request(
    (instance, run): (&str, &str),
    number: i32,
    task: pb::TaskScheduledEvent,
    propagated_history: Option<pb::PropagatedHistory>,
) -> pb::ActivityRequest {
    pb::ActivityRequest {
        name: task.name,
        version: task.version,
        input: task.input,
        workflow_instance: Some(pb::WorkflowInstance {
            instance_id: instance.to_owned(),
            execution_id: Some(run.to_owned()),
        }),
        task_id: number,
        parent_trace_context: task.parent_trace_context,
        task_execution_id: task.task_execution_id,
        propagated_history,
    }
}

/// Converts an activity's response into the event for its workflow.
pub(super) fn outcome(
    hub: &Hub,
    request: &pb::ActivityRequest,
    response: pb::ActivityResponse,
) -> HistoryEvent {
    let task_scheduled_id = request.task_id;
    let task_execution_id = request.task_execution_id.clone();
    let event_type = match response.failure_details {
        Some(failure) => EventType::TaskFailed(pb::TaskFailedEvent {
            task_scheduled_id,
            failure_details: Some(failure),
            task_execution_id,
        }),
        None => EventType::TaskCompleted(pb::TaskCompletedEvent {
            task_scheduled_id,
            result: response.result,
            task_execution_id,
        }),
    };
    HistoryEvent { router: from_app(&hub.engine), ..unnumbered_event(hub.now_us(), event_type) }
}
