//! The admin token: which routes need it, and that it goes no further.

use crate::{
    app::App,
    grpc::channel,
    http::{Response, send},
    node::{Node, NodeOptions, world},
};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_proto::workflows::{self as pb, task_hub_sidecar_service_client as tasks};
use outrigger_resources::{Head, WorkflowAccessPolicy, WorkflowAccessRule};
use outrigger_server::{AdminToken, Settings, names};
use outrigger_workflow::{Start, Workflows};
use std::sync::Arc;
use tonic::Code;

const CODE: &str = "ERR_ADMIN_TOKEN_REQUIRED";

const OPERATORS: &str = "\
    POST /v1.0-alpha1/topics/pubsub/t/pause
    POST /v1.0-alpha1/topics/pubsub/t/resume
    POST /v1.0-alpha1/topics/pubsub/t/replay
    POST /v1.0-alpha1/dead-letters/pubsub/t/redrive
    POST /v1.0-alpha1/dead-letters/pubsub/t/discard
    PUT /v1.0-alpha1/flags/f
    POST /v1.0-alpha1/flags/f
    DELETE /v1.0-alpha1/flags/f
    POST /v1.0-alpha1/configuration/c
    POST /v1.0-alpha1/policies/app/open
    DELETE /v1.0-alpha1/lock/l/r
    DELETE /v1.0-alpha1/schema-registry/subjects/s
    DELETE /v1.0-alpha1/schema-registry/subjects/s/versions/1
    PUT /v1.0-alpha1/schema-registry/config
    DELETE /v1.0-alpha1/schema-registry/config/s
    POST /v1.0/workflows/dapr/i/terminate?appID=other
    POST /v1.0/workflows/dapr/i/pause?appID=other
    POST /v1.0/workflows/dapr/i/resume?appID=other
    POST /v1.0-beta1/workflows/dapr/i/purge?appID=other
    POST /v1.0-alpha1/workflows/dapr/i/rerun?appID=other";

const APPS: &str = "\
    POST /v1.0/state/statestore
    DELETE /v1.0/state/statestore/k
    POST /v1.0/publish/pubsub/t
    GET /v1.0-alpha1/topics/pubsub/t
    GET /v1.0-alpha1/dead-letters/pubsub/t
    GET /v1.0-alpha1/flags/f
    POST /v1.0-alpha1/flags/f/outcomes
    POST /v1.0-alpha1/unlock/l
    DELETE /v1.0/jobs/j
    POST /v1.0-alpha1/schema-registry/subjects/s/versions
    POST /v1.0/workflows/dapr/i/purge
    POST /v1.0/workflows/dapr/i/terminate?appID=compat
    POST /v1.0/workflows/dapr/w/start?appID=other";

async fn node(token: &str, options: NodeOptions) -> Node {
    let settings = Settings { admin_token: AdminToken::new(token), ..Settings::default() };
    Node::start(NodeOptions { settings, ..options }).await
}

/// Sends a request, given as method and path.
async fn call(node: &Node, request: &'static str, token: Option<&'static str>) -> Response {
    let port = node.http;
    let (method, path) = request.trim().split_once(' ').unwrap();
    let headers = Vec::from_iter(token.map(|token| (names::ADMIN_TOKEN, token)));
    let sending = move || send(port, method, path, &headers, b"").unwrap();
    tokio::task::spawn_blocking(sending).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_operators_routes_need_the_token() {
    let closed = node("right\n", NodeOptions::default()).await;
    let open = node("", NodeOptions::default()).await;
    for request in OPERATORS.lines() {
        for wrong in [None, Some(""), Some("righ"), Some("wrong")] {
            let refused = call(&closed, request, wrong).await;
            assert_eq!((refused.status, &*refused.code()), (403, CODE), "{request} {wrong:?}");
        }
        let served = call(&open, request, None).await;
        assert_ne!(served.status, 403, "{request}");
        assert_eq!(call(&closed, request, Some("right")).await.status, served.status, "{request}");
    }

    for request in APPS.lines() {
        assert_ne!(call(&closed, request, None).await.status, 403, "{request}");
    }
    let blank = node(" ", NodeOptions::default()).await;
    assert_eq!(call(&blank, "PUT /v1.0-alpha1/flags/f", Some("")).await.status, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_does_not_reach_an_app() {
    let mut app = App::http(&world(), "").await;
    let options = NodeOptions { app: Some((app.port, app.protocol)), ..NodeOptions::default() };
    let node = node("hush", options).await;
    call(&node, "POST /v1.0/invoke/compat/method/echo", Some("hush")).await;
    assert_eq!(app.next().await.header(names::ADMIN_TOKEN), "");
    assert!(!format!("{:?}", node.host.settings).contains("hush"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_grpc_another_apps_instance_is_changed_only_with_the_token_or_by_its_policy() {
    let node = node("right", NodeOptions::default()).await;
    let space = Space::new(Memory::new(Arc::clone(&node.world)), Arc::clone(&node.world));
    let own = node
        .host
        .part()
        .get_or_init(|| Workflows::new(space.clone(), &StorageName::from_text("compat")));
    let other = Workflows::new(space, &StorageName::from_text("other"));
    for workflows in [own, &other] {
        let start = Start { id: "a".to_owned(), name: "order".to_owned(), ..Start::default() };
        workflows.start(start).await.unwrap();
    }

    let client = tasks::TaskHubSidecarServiceClient::new(channel(&node).await);
    let router = |app: &str| {
        Some(pb::TaskRouter { target_app_id: Some(app.to_owned()), ..pb::TaskRouter::default() })
    };
    let pause = async |app: &str, token: &str| {
        let pause =
            pb::SuspendRequest { instance_id: "a".to_owned(), reason: None, router: router(app) };
        let mut request = tonic::Request::new(pause);
        request.metadata_mut().insert(names::ADMIN_TOKEN, token.parse().unwrap());
        client.clone().suspend_instance(request).await.err().map(|status| status.code())
    };
    assert_eq!(pause("other", "wrong").await, Some(Code::PermissionDenied));
    assert_eq!((pause("compat", "").await, pause("other", "right").await), (None, None));

    let instance_id = "a".to_owned();
    let name = "go".to_owned();
    let event = pb::RaiseEventRequest { instance_id, name, input: None, router: router("other") };
    client.clone().raise_event(event).await.unwrap();

    let rule = WorkflowAccessRule {
        callers: vec!["compat".to_owned()],
        workflows: vec![("order".to_owned(), vec!["pause"])],
        activities: Vec::new(),
    };
    let policy = WorkflowAccessPolicy { head: Head::default(), rules: vec![rule] };
    other.set_access_policies(&[policy]).await;
    assert_eq!(pause("other", "").await, None);
}
