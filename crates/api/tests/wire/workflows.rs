//! The workers' side of the workflow protocol: unexpected responses.

use crate::{
    grpc::channel,
    node::{Node, NodeOptions},
};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_proto::workflows::{
    self as pb, task_hub_sidecar_service_client::TaskHubSidecarServiceClient as Client,
    workflow_action::WorkflowActionType,
};
use outrigger_workflow::{Start, Until, Workflows};
use std::sync::Arc;
use tonic::{Code, Status};

fn assert_unexpected(status: &Status) {
    assert_eq!(status.code(), Code::Aborted, "{status}");
    assert!(status.message().starts_with("unknown instance ID/task ID combo"), "{status}");
    assert!(String::from_utf8_lossy(status.details()).contains("ERR_WORKFLOW_ANSWER_UNEXPECTED"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_or_repeated_response_is_refused_and_writes_no_history() {
    let node = Node::start(NodeOptions::default()).await;
    let space = Space::new(Memory::new(Arc::clone(&node.world)), Arc::clone(&node.world));
    let workflows = node.host.workflows.get_or_init(|| Workflows::new(space, "compat"));
    let start = Start { id: "a".to_owned(), name: "order".to_owned(), ..Start::default() };
    workflows.start(start).await.unwrap();
    let mut client = Client::new(channel(&node).await);
    let work = client.get_work_items(pb::GetWorkItemsRequest::default()).await;
    let mut work = work.unwrap().into_inner();
    let completion_token = work.message().await.unwrap().unwrap().completion_token;
    let end = pb::CompleteWorkflowAction {
        workflow_status: pb::OrchestrationStatus::Completed.into(),
        ..pb::CompleteWorkflowAction::default()
    };
    let workflow_action_type = Some(WorkflowActionType::CompleteWorkflow(end));
    let right = pb::WorkflowResponse {
        instance_id: "a".to_owned(),
        completion_token,
        actions: vec![pb::WorkflowAction { id: 0, router: None, workflow_action_type }],
        ..pb::WorkflowResponse::default()
    };

    let wrong = pb::WorkflowResponse { instance_id: "b".repeat(100_000), ..right.clone() };
    assert_unexpected(&client.complete_workflow_task(wrong).await.unwrap_err());
    let unrequested = pb::ActivityResponse { instance_id: "a".to_owned(), ..Default::default() };
    assert_unexpected(&client.complete_activity_task(unrequested).await.unwrap_err());
    assert!(workflows.history("a").await.unwrap().is_empty());

    client.complete_workflow_task(right.clone()).await.unwrap();
    workflows.get("a", Until::Ended, false).await.unwrap().unwrap();
    let history = workflows.history("a").await.unwrap();
    assert_unexpected(&client.complete_workflow_task(right).await.unwrap_err());
    assert_eq!(workflows.history("a").await.unwrap(), history);
}
