//! The check of new code against the open instances, on a process that only replays.

use super::{Setup, fake_worker, start};
use crate::{
    WORKER_CONCURRENCY, Work, Workflows,
    check::{CheckError, Suspect},
};
use futures_util::StreamExt;
use outrigger_kernel::World;
use outrigger_proto::workflows::{WorkflowAction, workflow_action::WorkflowActionType as Action};
use outrigger_resources::saga::Options;
use std::collections::HashMap;
use std::sync::Arc;

/// What the new code does where the old one asks for its activity.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Code {
    Same,
    /// Like Go's SDK, the fake worker takes any activity for the stored one.
    Renames,
    Hangs,
    Exits,
    Lacks,
}

/// A process whose worker has `code`, and connects again after it has exited.
fn candidate(setup: &Setup, code: Code) -> Workflows {
    let process = setup.without_worker(i64::MAX);
    process.replay_only();
    connect(setup, &process, code);
    process
}

fn connect(setup: &Setup, process: &Workflows, code: Code) {
    let workflows = process.clone();
    let working = async move {
        loop {
            let mut items = workflows.connect(&[], WORKER_CONCURRENCY);
            while let Some(item) = items.next().await {
                let Some(Work::Turn(request)) = item.work else { panic!("it is no turn") };
                let token = item.completion_token;
                let mut response = fake_worker::turn(&mut HashMap::new(), request, token);
                for action in &mut response.actions {
                    if let Some(Action::ScheduleTask(task)) = &mut action.workflow_action_type
                        && code == Code::Renames
                    {
                        task.name = "sum".to_owned();
                    }
                }

                if code == Code::Lacks {
                    let lacks = Action::WorkflowVersionNotAvailable(Default::default());
                    let workflow_action_type = Some(lacks);
                    response.actions =
                        vec![WorkflowAction { workflow_action_type, ..Default::default() }];
                }
                match code {
                    Code::Hangs => {}
                    Code::Exits => break,
                    Code::Same | Code::Renames | Code::Lacks => drop(workflows.turn_done(response)),
                }
            }
        }
    };
    drop(setup.world.spawn("worker", Box::pin(working)));
}

/// Instances that have run their activity and wait for an event, and one that has ended.
async fn with_open_instances(count: usize) -> Setup {
    let setup = Setup::new();
    let deployed = setup.process(i64::MAX);
    deployed.start(start("ended", "sequence", "1")).await.unwrap();
    for at in 0..count {
        deployed.start(start(&format!("a-{at}"), "approval", &at.to_string())).await.unwrap();
    }
    setup.pass(10).await;
    deployed.suspend("a-1", None).await.unwrap();
    setup.pass(1).await;
    deployed.close().await;
    setup
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_divergence_is_found_with_its_step() {
    for (code, expected) in [
        (Code::Same, None),
        (Code::Renames, Some("sum")),
        (Code::Hangs, Some("no response")),
        (Code::Exits, Some("exits")),
    ] {
        let setup = with_open_instances(40).await;
        let runs = *setup.log.runs.lock();
        let suspects = candidate(&setup, code).suspects(&[]).await.unwrap();
        assert_eq!(suspects.is_empty(), expected.is_none(), "{code:?}");
        if let Some(reason) = expected {
            let cause = &suspects[0].cause;
            let place = "40 instances of approval diverge at step 0 (the activity add)";
            assert!(cause.contains(place) && cause.contains(reason), "{cause}");
        }
        assert_eq!(*setup.log.runs.lock(), runs);
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_that_only_replays_runs_no_instance() {
    let setup = Setup::new();
    let process = setup.without_worker(i64::MAX);
    process.replay_only();
    setup.add_worker(&process);
    process.start(start("own", "sequence", "1")).await.unwrap();
    setup.pass(60).await;
    assert_eq!(*setup.log.runs.lock(), 0);
}

#[tokio::test(start_paused = true)]
async fn without_a_worker_there_is_no_result() {
    let setup = with_open_instances(2).await;
    let checked = setup.without_worker(i64::MAX).suspects(&[]).await;
    assert!(matches!(checked, Err(CheckError::NoWorker(_))), "{checked:?}");
}

#[tokio::test(start_paused = true)]
async fn a_workflow_is_missing_only_if_no_worker_has_it() {
    let setup = with_open_instances(2).await;
    let process = candidate(&setup, Code::Lacks);
    assert!(process.suspects(&[]).await.unwrap()[0].cause.contains("at the start"));
    connect(&setup, &process, Code::Same);
    setup.pass(1).await;
    assert_eq!(process.suspects(&[]).await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn instances_that_the_old_code_cannot_replay_either_are_excused() {
    let setup = with_open_instances(40).await;
    let new = candidate(&setup, Code::Lacks);
    let suspects = new.suspects(&[]).await.unwrap();
    for (old, fails_too) in [(Code::Same, false), (Code::Hangs, false), (Code::Lacks, true)] {
        assert_eq!(candidate(&setup, old).fails_too(&suspects[0]).await, Ok(fails_too), "{old:?}");
    }
    let excused: Vec<u64> = suspects.iter().flat_map(Suspect::excuses).collect();
    assert_eq!(new.suspects(&excused).await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn a_paused_instance_holds_a_rollout_and_a_failed_one_has_a_recording() {
    for pauses_on_error in [true, false] {
        let setup = Setup::new();
        let deployed = setup.without_worker(i64::MAX);
        let mut options = Options::default();
        options.pauses_on_error = pauses_on_error;
        deployed.set_options([("order".to_owned(), options)]);
        setup.repairable(&deployed, &Arc::default());
        for (id, script) in [("late", "a bad"), ("at-once", "bug"), ("refused", "a declined")] {
            deployed.start(start(id, "order", script)).await.unwrap();
        }
        setup.pass(10).await;

        let late = deployed.recording("late").await.unwrap().unwrap();
        assert_eq!((late.is_stalled, late.has_failed), (false, !pauses_on_error));
        assert!(deployed.recording("at-once").await.unwrap().is_none_or(|it| it.is_stalled));
        assert!(deployed.recording("refused").await.unwrap().is_none());

        // The code that has the bug agrees with what is replayed.
        assert_eq!(deployed.replay(&late, Default::default()).await, Ok(None));
        let suspects = candidate(&setup, Code::Lacks).suspects(&[]).await.unwrap();
        let ids = Vec::from_iter(suspects.into_iter().flat_map(|it| it.ids));
        assert_eq!(ids, Vec::from_iter(pauses_on_error.then_some("late")));
    }
}
