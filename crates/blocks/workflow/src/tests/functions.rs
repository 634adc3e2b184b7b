//! Durable functions, with a worker whose turns the test answers: their ids, and what must not wait behind a backlog.

use super::{Setup, end, start};
use crate::{
    Instance, Reuse, Start, Until, Work, WorkStream, WorkflowError, Workflows,
    events::unnumbered_event,
    functions::{
        messages::{
            CodeError, TurnCommand,
            TurnEventKind::{self, Cancel, Done, Signal},
            TurnOutcome, TurnResult, WorkerOptions,
        },
        turn_of,
    },
    tables::{Keys, Message},
};
use futures_util::StreamExt;
use outrigger_kernel::{Deadline, within};
use outrigger_proto::workflows::{self as pb, history_event::EventType};
use std::{sync::Arc, time::Duration};

const ID: &str = "a";
const STEP: i32 = 1;

struct Worker {
    workflows: Workflows,
    items: WorkStream,
    /// That of the last turn.
    token: String,
    _connection: Arc<()>,
}

impl Worker {
    fn connect(workflows: &Workflows) -> Self {
        let connection = Arc::new(());
        let (_, items) =
            workflows.connect_functions(WorkerOptions::default(), Arc::downgrade(&connection));
        Self { workflows: workflows.clone(), items, token: String::new(), _connection: connection }
    }

    /// The events of the next turn. Steps get no response.
    async fn next_turn(&mut self) -> Vec<TurnEventKind> {
        let world = &**self.workflows.hub().world();
        let deadline = Deadline::after(world, Duration::from_secs(20));
        loop {
            let Ok(Some(item)) = within(world, deadline, self.items.next()).await else {
                panic!("the instance gets no turn");
            };
            if let Some(Work::Turn(request)) = item.work {
                self.token = item.completion_token;
                let turn = turn_of(&request.new_events).unwrap();
                return turn.events.iter().map(|event| event.kind).collect();
            }
        }
    }

    fn respond(&self, result: TurnResult) {
        let result = TurnResult { token: self.token.clone(), ..result };
        self.workflows.hub().workers.accept(vec![result], Vec::new());
    }

    async fn complete(&mut self) {
        self.next_turn().await;
        self.respond(outcome(TurnOutcome::Returned));
        assert_eq!(end(&self.workflows, ID).await.0, "Completed");
    }
}

fn outcome(outcome: TurnOutcome) -> TurnResult {
    TurnResult { outcome, ..TurnResult::default() }
}

async fn instance(workflows: &Workflows) -> Instance {
    workflows.get(ID, Until::Now, false).await.unwrap().unwrap().instance
}

/// Stores `events` in the inbox with one commit. Without `notifies`, the runner does not learn of them.
async fn enqueue(workflows: &Workflows, events: Vec<EventType>, notifies: bool) {
    let hub = workflows.hub();
    let keys = Keys::new(workflows.name(), ID);
    let run = instance(workflows).await.run;
    let mut writes = Vec::new();
    for event in events {
        let message = Message::new(&unnumbered_event(hub.now_us(), event), &run);
        writes.extend(keys.enqueue_writes(&message));
    }
    if notifies {
        writes.push(keys.notice_write());
    }
    hub.space.write(writes).await.unwrap();
}

/// Three signals, of which one turn has room for two.
fn backlog() -> Vec<EventType> {
    let large = pb::EventRaisedEvent { name: "large".to_owned(), input: Some("1".repeat(600_000)) };
    vec![EventType::EventRaised(large); 3]
}

#[tokio::test(start_paused = true)]
async fn a_function_that_has_ended_is_replaced_only_on_request_or_with_a_signal() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let mut worker = Worker::connect(&workflows);
    let order = |reuse| Start { reuse, ..start(ID, "order", "1") };
    workflows.start(order(Reuse::Unspecified)).await.unwrap();
    worker.complete().await;

    for reuse in [Reuse::Unspecified, Reuse::No] {
        assert_eq!(workflows.start(order(reuse)).await, Err(WorkflowError::Exists(ID.to_owned())));
    }
    workflows.start(order(Reuse::Yes)).await.unwrap();
    worker.complete().await;
    workflows.signal_with_start(order(Reuse::Unspecified), "go", None).await.unwrap();
    worker.complete().await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_function_gets_its_cancellation_from_behind_a_backlog() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let mut worker = Worker::connect(&workflows);
    workflows.start(start(ID, "order", "1")).await.unwrap();
    worker.next_turn().await;
    worker.respond(outcome(TurnOutcome::Waiting));
    setup.pass(1).await;

    enqueue(&workflows, backlog(), true).await;
    assert_eq!(worker.next_turn().await, [Signal, Signal]);
    let error = Some(CodeError { kind: "Bug".to_owned(), ..CodeError::default() });
    worker.respond(TurnResult { error, ..outcome(TurnOutcome::Raised) });
    setup.pass(5).await;
    assert!(instance(&workflows).await.is_stalled);

    workflows.cancel(ID).await.unwrap();
    assert_eq!(worker.next_turn().await, [Signal, Signal, Cancel]);
    worker.respond(outcome(TurnOutcome::Waiting));
    assert_eq!(worker.next_turn().await, [Signal]);
    worker.respond(outcome(TurnOutcome::Cancelled));
    assert_eq!(end(&workflows, ID).await.0, "Terminated");
}

#[tokio::test(start_paused = true)]
async fn a_step_that_has_committed_behind_a_backlog_does_not_lose_its_race() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let mut worker = Worker::connect(&workflows);
    workflows.start(start(ID, "order", "1")).await.unwrap();
    worker.next_turn().await;
    let debit = TurnCommand { number: STEP, name: "debit".to_owned(), ..TurnCommand::default() };
    worker.respond(TurnResult { commands: vec![debit], ..outcome(TurnOutcome::Waiting) });
    setup.pass(1).await;

    // The step commits during the turn in which a signal wins against it.
    enqueue(&workflows, backlog(), true).await;
    assert_eq!(worker.next_turn().await, [Signal, Signal]);
    let result = pb::TaskCompletedEvent { task_scheduled_id: STEP, ..Default::default() };
    enqueue(&workflows, vec![EventType::TaskCompleted(result)], false).await;
    worker.respond(TurnResult { withdrawn: vec![STEP], ..outcome(TurnOutcome::Waiting) });

    assert_eq!(worker.next_turn().await, [Done, Signal, Signal]);
    worker.respond(outcome(TurnOutcome::Waiting));
    assert_eq!(worker.next_turn().await, [Signal]);
}
