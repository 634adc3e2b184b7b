//! Which reason a stalled instance shows when the workers of both libraries refuse its turn.

use super::{Setup, start};
use crate::{
    Until, WORKER_CONCURRENCY, Work, Workflows,
    events::failure,
    functions::messages::{TurnOutcome, TurnResult, WorkerOptions},
};
use futures_util::StreamExt;
use outrigger_kernel::World;
use outrigger_proto::workflows::{
    self as pb, OrchestrationStatus, workflow_action::WorkflowActionType as Action,
};
use std::sync::Arc;

const ID: &str = "a";

/// How a worker refuses every turn.
#[derive(Clone, Copy, Debug)]
enum Refuses {
    /// A worker of durable functions, which does not know the workflow.
    Workflow,
    /// An SDK's worker, which has other versions of it.
    Version,
    /// An SDK's worker, whose code does not agree with the history.
    History,
}

/// Two workers, and the start of the reason that the instance must show.
const CASES: [([Refuses; 2], &str); 3] = [
    ([Refuses::Workflow, Refuses::Version], "Version not available"),
    ([Refuses::Workflow, Refuses::History], "NonDeterminismError"),
    ([Refuses::Version, Refuses::History], "NonDeterminismError"),
];

fn connect(setup: &Setup, process: &Workflows, refuses: Refuses) {
    let action = match refuses {
        Refuses::Workflow => return connect_functions(setup, process),
        Refuses::Version => Action::WorkflowVersionNotAvailable(Default::default()),
        Refuses::History => Action::CompleteWorkflow(pb::CompleteWorkflowAction {
            workflow_status: OrchestrationStatus::Failed.into(),
            failure_details: Some(failure("NonDeterminismError", "another step".to_owned())),
            ..Default::default()
        }),
    };
    let action = pb::WorkflowAction { workflow_action_type: Some(action), ..Default::default() };

    let mut items = process.connect(&[], WORKER_CONCURRENCY);
    let process = process.clone();
    let working = async move {
        while let Some(item) = items.next().await {
            if let Some(Work::Turn(request)) = item.work {
                process.turn_done(pb::WorkflowResponse {
                    instance_id: request.instance_id,
                    actions: vec![action.clone()],
                    completion_token: item.completion_token,
                    ..Default::default()
                });
            }
        }
    };
    drop(setup.world.spawn("SDK's worker", Box::pin(working)));
}

fn connect_functions(setup: &Setup, process: &Workflows) {
    let connection = Arc::new(());
    let (_, mut items) =
        process.connect_functions(WorkerOptions::default(), Arc::downgrade(&connection));
    let process = process.clone();
    let working = async move {
        let _connection = connection;
        while let Some(item) = items.next().await {
            if let Some(Work::Turn(_)) = item.work {
                let token = item.completion_token;
                let result =
                    TurnResult { token, outcome: TurnOutcome::Unknown, ..TurnResult::default() };
                process.hub().workers.accept(vec![result], Vec::new());
            }
        }
    };
    drop(setup.world.spawn("functions' worker", Box::pin(working)));
}

/// Has an SDK's worker run the first turn of the instance, and leave.
async fn begin(setup: &Setup, process: &Workflows) {
    let mut items = process.connect(&[], WORKER_CONCURRENCY);
    let first_turn = async {
        process.turn_done(pb::WorkflowResponse {
            instance_id: ID.to_owned(),
            completion_token: items.next().await.unwrap().completion_token,
            ..Default::default()
        })
    };
    tokio::join!(process.start(start(ID, "approval", "1")), first_turn).0.unwrap();
    setup.pass(1).await;
}

async fn stall_reason(process: &Workflows) -> String {
    let instance = process.get(ID, Until::Now, false).await.unwrap().unwrap().instance;
    assert_eq!(instance.status(), OrchestrationStatus::Stalled);
    instance.stall_reason
}

#[tokio::test(start_paused = true)]
async fn the_worker_with_most_of_the_code_gives_the_reason_in_either_order() {
    for ([one, other], expected) in CASES {
        for order in [[one, other], [other, one]] {
            let setup = Setup::new();
            let process = setup.without_worker(i64::MAX);
            begin(&setup, &process).await;
            for refuses in order {
                connect(&setup, &process, refuses);
            }

            setup.pass(10).await;
            process.raise(ID, "go", None).await.unwrap();
            setup.pass(60).await;
            let reason = stall_reason(&process).await;
            assert!(reason.starts_with(expected), "{order:?}: {reason}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_process_with_most_of_the_code_gives_the_reason_in_either_order() {
    for ([one, other], expected) in CASES {
        for order @ [first, second] in [[one, other], [other, one]] {
            let setup = Setup::new();
            let process = setup.without_worker(i64::MAX);
            begin(&setup, &process).await;
            connect(&setup, &process, first);
            process.raise(ID, "go", None).await.unwrap();
            setup.pass(60).await;

            connect(&setup, &setup.without_worker(i64::MAX), second);
            setup.pass(60).await;
            let reason = stall_reason(&process).await;
            assert!(reason.starts_with(expected), "{order:?}: {reason}");
        }
    }
}
