//! The workers' side of the workflow protocol: unexpected responses, traces, metrics, and the input of a rerun.

use crate::{
    grpc::channel,
    http::send,
    node::{Node, NodeOptions},
};
use outrigger_kernel::{StorageName, TraceContext};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_proto::workflows::{
    self as pb, task_hub_sidecar_service_client::TaskHubSidecarServiceClient as Client,
    work_item::Request as Item, workflow_action::WorkflowActionType,
};
use outrigger_server::roles::{Diagnostics, Lifecycle};
use outrigger_workflow::{Start, Until, WorkflowBlock, Workflows};
use std::sync::Arc;
use tonic::{Code, Status, Streaming, transport::Channel};

fn assert_unexpected(status: &Status) {
    assert_eq!(status.code(), Code::Aborted, "{status}");
    assert!(status.message().starts_with("unknown instance ID/task ID combo"), "{status}");
    assert!(String::from_utf8_lossy(status.details()).contains("ERR_WORKFLOW_ANSWER_UNEXPECTED"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_or_repeated_response_is_refused_and_writes_no_history() {
    let node = Node::start(NodeOptions::default()).await;
    let space = Space::new(Memory::new(Arc::clone(&node.world)), Arc::clone(&node.world));
    let workflows =
        node.host.part().get_or_init(|| Workflows::new(space, &StorageName::from_text("compat")));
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

/// A worker that is driven step by step.
struct Worker {
    client: Client<Channel>,
    items: Streaming<pb::WorkItem>,
}

impl Worker {
    async fn connect(node: &Node) -> Self {
        let space = Space::new(Memory::new(Arc::clone(&node.world)), Arc::clone(&node.world));
        WorkflowBlock.open(&node.host, &space);
        let mut client = Client::new(channel(node).await);
        let items = client.get_work_items(pb::GetWorkItemsRequest::default()).await;
        Self { client, items: items.unwrap().into_inner() }
    }

    /// Answers the next item, which must be a turn.
    async fn turn(&mut self, id: i32, action: WorkflowActionType) {
        let item = self.items.message().await.unwrap().unwrap();
        let Some(Item::WorkflowRequest(turn)) = item.request else { panic!("{item:?}") };
        let response = pb::WorkflowResponse {
            instance_id: turn.instance_id,
            completion_token: item.completion_token,
            actions: vec![pb::WorkflowAction {
                id,
                router: None,
                workflow_action_type: Some(action),
            }],
            version: Some(pb::WorkflowVersion { name: Some("v2".to_owned()), patches: Vec::new() }),
            ..pb::WorkflowResponse::default()
        };
        self.client.complete_workflow_task(response).await.unwrap();
    }

    /// Runs the next item, which must be an activity.
    async fn activity(&mut self) -> pb::ActivityRequest {
        let item = self.items.message().await.unwrap().unwrap();
        let Some(Item::ActivityRequest(request)) = item.request else { panic!("{item:?}") };
        let response = pb::ActivityResponse {
            instance_id: request.workflow_instance.clone().unwrap().instance_id,
            task_id: request.task_id,
            completion_token: item.completion_token,
            ..pb::ActivityResponse::default()
        };
        self.client.complete_activity_task(response).await.unwrap();
        request
    }

    /// Runs the instance `a` of `order`, which has the one activity `charge`.
    async fn order(
        &mut self,
        parent_trace_context: Option<pb::TraceContext>,
    ) -> (pb::ActivityRequest, pb::WorkflowState) {
        let mut client = self.client.clone();
        let instance_id = "a".to_owned();
        let start = pb::CreateInstanceRequest {
            instance_id: instance_id.clone(),
            name: "order".to_owned(),
            parent_trace_context,
            ..Default::default()
        };
        let charge = pb::ScheduleTaskAction { name: "charge".to_owned(), ..Default::default() };
        let turn = self.turn(0, WorkflowActionType::ScheduleTask(charge));
        tokio::join!(client.start_instance(start), turn).0.unwrap();

        let request = self.activity().await;
        let workflow_status = pb::OrchestrationStatus::Completed.into();
        let end = pb::CompleteWorkflowAction { workflow_status, ..Default::default() };
        self.turn(1, WorkflowActionType::CompleteWorkflow(end)).await;
        let get = pb::GetInstanceRequest { instance_id, ..Default::default() };
        let ended = client.wait_for_instance_completion(get).await.unwrap().into_inner();
        (request, ended.workflow_state.unwrap())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workflow_continues_the_trace_in_its_start_request_and_is_counted() {
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let span = "00f067aa0ba902b7";
    let whole = format!("00-{trace}-{span}-01");
    for (trace_parent, span_id) in [(trace, span), (&whole, "")] {
        let node = Node::start(NodeOptions::default()).await;
        let trace_parent = trace_parent.to_owned();
        let span_id = span_id.to_owned();
        let given = pb::TraceContext { trace_parent, span_id, trace_state: Some("a=b".to_owned()) };
        let (request, state) = Worker::connect(&node).await.order(Some(given)).await;
        assert_eq!(state.version.as_deref(), Some("v2"));

        // The end is recorded after its commit, and closing waits for that.
        Workflows::of(&node.host).unwrap().close().await;
        let mut parent = TraceContext::parse(&whole).unwrap();
        for name in ["create_orchestration||order", "orchestration||order", "activity||charge"] {
            let spans = node.spans.0.lock().unwrap();
            let span = spans.iter().find(|span| span.name == name).expect(name);
            assert_eq!(
                (span.context.trace_id, span.parent),
                (parent.trace_id, Some(parent.span_id))
            );
            parent = span.context;
        }

        let passed = request.parent_trace_context.unwrap();
        assert_eq!(
            (passed.trace_parent, passed.trace_state.unwrap()),
            (parent.to_string(), "a=b".into())
        );

        let text = node.host.metrics.node().text();
        for (family, labels, count) in [
            ("operation_count", r#"operation="create_workflow",status="success""#, 1),
            ("execution_count", r#"workflow_name="order",status="success""#, 1),
            ("scheduling_latency_count", r#"workflow_name="order""#, 1),
            ("payload_size_ratio_count", r#"workflow_name="order""#, 2),
            ("activity_operation_count", r#"activity_name="charge",status="success""#, 1),
            ("activity_execution_count", r#"activity_name="charge",status="success""#, 1),
            ("activity_payload_size_ratio_count", r#"activity_name="charge""#, 1),
        ] {
            let head = format!("dapr_runtime_workflow_{family}{{");
            let tail = format!("{labels}}} {count}");
            assert!(
                text.lines().any(|line| line.starts_with(&head) && line.ends_with(&tail)),
                "{family}: {text}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_input_of_a_rerun_keeps_every_digit() {
    let node = Node::start(NodeOptions::default()).await;
    let mut worker = Worker::connect(&node).await;
    worker.order(None).await;
    let port = node.http;
    let input = "[1234567890123456789,1234567890123456789012345,0.10]";
    let body = format!(r#"{{"event":0,"input":{input}}}"#);
    let path = "/v1.0-alpha1/workflows/dapr/a/rerun";
    let rerun = move || send(port, "POST", path, &[], body.as_bytes()).unwrap();
    assert_eq!(tokio::task::spawn_blocking(rerun).await.unwrap().status, 202);
    assert_eq!(worker.activity().await.input.as_deref(), Some(input));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_counts_the_work_of_workers_as_actors() {
    let node = Node::start(NodeOptions::default()).await;
    let counts = || {
        let mut metadata = outrigger_proto::runtime::v1::GetMetadataResponse::default();
        WorkflowBlock.add_metadata(&node.host, &mut metadata);
        let prefix = format!("dapr.internal.default.{}.", node.host.app_id);
        let listed = metadata.active_actors_count.into_iter();
        listed
            .map(|it| format!("{} {}", it.r#type.replace(&prefix, ""), it.count))
            .collect::<Vec<_>>()
    };
    assert_eq!(counts(), [""; 0]);

    let mut worker = Worker::connect(&node).await;
    assert_eq!(counts(), ["workflow 0", "activity 0", "retentioner 0"]);
    let start = pb::CreateInstanceRequest { name: "order".to_owned(), ..Default::default() };
    let charge = pb::ScheduleTaskAction { name: "charge".to_owned(), ..Default::default() };
    let mut client = worker.client.clone();
    let turn = worker.turn(0, WorkflowActionType::ScheduleTask(charge));
    tokio::join!(client.start_instance(start), turn).0.unwrap();
    worker.items.message().await.unwrap();
    assert_eq!(counts(), ["workflow 1", "activity 1", "retentioner 0"]);
}
