//! The problems, the gauge and the backlog that the store shows.

use super::{Setup, end, start};
use crate::{
    Workflows,
    api::problems::{backlog, gauges, problems},
};
use futures_util::StreamExt;
use outrigger_proto::workflows::{self as pb, workflow_action::WorkflowActionType as Action};
use outrigger_server::problems::{Apps, Severity};

#[tokio::test(start_paused = true)]
async fn another_app_sees_a_missing_worker_and_an_activity_that_hangs() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let other = Workflows::new(workflows.0.space.clone(), "other");
    let running = ["shop".to_owned()].into();
    let found = async || problems(&other, &Apps::default(), &running).await.unwrap();
    let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
    let schedule = async {
        let task = pb::ScheduleTaskAction { name: "pay".to_owned(), ..Default::default() };
        let workflow_action_type = Some(Action::ScheduleTask(task));
        workflows.turn_done(pb::WorkflowResponse {
            instance_id: "a".to_owned(),
            actions: vec![pb::WorkflowAction { workflow_action_type, ..Default::default() }],
            completion_token: items.next().await.unwrap().completion_token,
            ..Default::default()
        })
    };
    tokio::join!(workflows.start(start("a", "sequence", "1")), schedule).0.unwrap();
    let _activity = items.next().await.unwrap();
    setup.pass(100).await;
    assert_eq!((found().await, backlog(&other, "shop").await), (Vec::new(), Ok(1)));
    assert_eq!(
        gauges(&other, &Apps::default(), [].into()).await.unwrap()[0].value.to_string(),
        "1"
    );

    setup.pass(300).await;
    let hangs = found().await.remove(0);
    assert_eq!(hangs.what, "the workflow a (sequence) has an activity, pay, that does not end");
    assert_eq!(hangs.next, "outrigger workflow history a -a shop");

    drop(items);
    setup.pass(100).await;
    let stuck = found().await.remove(0);
    assert_eq!((&*stuck.kind, stuck.severity), ("workflow-stuck", Severity::Error));
    workflows.suspend("a", None).await.unwrap();
    setup.pass(1).await;
    assert_eq!((found().await, backlog(&other, "shop").await), (Vec::new(), Ok(0)));

    workflows.resume("a", None).await.unwrap();
    setup.add_worker(&workflows);
    end(&workflows, "a").await;
    workflows.start(start("b", "event", "1")).await.unwrap();
    setup.pass(100).await;
    assert_eq!((found().await, backlog(&other, "shop").await), (Vec::new(), Ok(0)));
}
