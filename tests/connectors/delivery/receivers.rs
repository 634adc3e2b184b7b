//! The ways in which events reach an app. Each passes the data of its events to the same [`Handler`].

use super::{grpc, handler::Handler, sources::Topics};
use anyhow::Result;
use dapr_durabletask::{task::OrchestrationContext, worker::TaskHubGrpcWorker};
use outrigger_kernel::World;
use outrigger_tests::{App, Reply, Start, http, node::Ports, ports};
use serde_json::{Value, json};
use tokio::{runtime::Runtime, task::spawn_blocking};

/// Who gives the verdict on an event.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The app's handler.
    Subscriber,
    /// The runtime, which starts an instance.
    Trigger,
    /// The runtime, which passes it to the saga that waits for it.
    Reply,
}

pub(super) struct Receiver {
    pub(super) name: &'static str,
    pub(super) role: Role,
    /// Configures the runtime, and starts the app.
    pub(super) deploy: fn(Start, &Plan, &Runtime) -> Result<Start>,
}

pub(super) const ALL: &[Receiver] = &[
    Receiver { name: "http", role: Role::Subscriber, deploy: http_route },
    Receiver { name: "bulk", role: Role::Subscriber, deploy: bulk_route },
    Receiver { name: "grpc", role: Role::Subscriber, deploy: grpc_route },
    Receiver { name: "stream", role: Role::Subscriber, deploy: stream },
    Receiver { name: "pull", role: Role::Subscriber, deploy: pull },
    Receiver { name: "saga", role: Role::Trigger, deploy: saga_trigger },
    Receiver { name: "workflow", role: Role::Trigger, deploy: workflow_trigger },
    Receiver { name: "reply", role: Role::Reply, deploy: saga_reply },
];

/// The name of the saga or workflow.
pub(super) const PROCESS: &str = "process";

/// What one instance of the app is to be.
#[derive(Clone)]
pub(super) struct Plan {
    pub(super) version: &'static str,
    pub(super) topics: Topics,
    pub(super) dead_letter_topic: Option<String>,
    /// Those of its runtime.
    pub(super) ports: Ports,
    pub(super) handler: Handler,
}

impl Plan {
    fn verdict(&self, data: &Value) -> &'static str {
        if self.handler.handle(self.version, data) { "SUCCESS" } else { "RETRY" }
    }

    /// `fields`, and the dead-letter topic if there is one.
    fn with_dead_letters(&self, mut fields: Value) -> Value {
        if let Some(topic) = &self.dead_letter_topic {
            fields["deadLetterTopic"] = json!(topic);
        }
        fields
    }

    fn subscription(&self, start: Start, is_bulk: bool) -> Start {
        let spec = self.with_dead_letters(json!({
            "pubsubname": "pubsub",
            "topic": self.topics.events,
            "routes": {"default": "/handle"},
            "bulkSubscribe": {"enabled": is_bulk, "maxAwaitDurationMs": 10},
        }));
        with_document(start, "dapr.io/v2alpha1", "Subscription", &spec)
    }

    /// Its input names the version whose runtime has read the event.
    fn trigger(&self) -> Value {
        let input = json!({"version": self.version, "data": "${event.data}"});
        self.with_dead_letters(
            json!({"pubsub": "pubsub", "topic": self.topics.events, "input": input}),
        )
    }

    /// Handles the input of a step or an activity.
    fn step(&self, input: &Value) -> Value {
        json!(self.handler.handle(input["version"].as_str().unwrap(), &input["data"]))
    }

    /// Serves `/handle` for as long as `tasks` run.
    fn serve(
        &self,
        start: Start,
        tasks: &Runtime,
        handle: fn(&Self, &Value) -> Value,
    ) -> Result<Start> {
        let plan = self.clone();
        let app = App::start(move |request| match &*request.path {
            "/handle" => Reply::json(&handle(&plan, &request.json())),
            _ => Reply::status(404),
        })?;
        let start = start.app_port(app.port);
        tasks.spawn(async move {
            let _app = app;
            std::future::pending::<()>().await;
        });
        Ok(start)
    }

    /// Runs a client of the runtime, and again whenever it ends.
    fn keep_running<F>(&self, tasks: &Runtime, client: impl Fn(Self) -> F + Send + 'static)
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let plan = self.clone();
        tasks.spawn(async move {
            loop {
                if client(plan.clone()).await.is_err() {
                    crate::component::world().sleep(std::time::Duration::from_millis(50)).await;
                }
            }
        });
    }
}

fn with_document(start: Start, api: &str, kind: &str, spec: &Value) -> Start {
    let document = json!({"apiVersion": api, "kind": kind, "metadata": {"name": PROCESS}, "scopes": ["shop"], "spec": spec});
    start.resource("receiver.yaml", &document.to_string())
}

fn http_route(start: Start, plan: &Plan, tasks: &Runtime) -> Result<Start> {
    let start = plan.subscription(start, false);
    plan.serve(start, tasks, |plan, event| json!({"status": plan.verdict(&event["data"])}))
}

fn bulk_route(start: Start, plan: &Plan, tasks: &Runtime) -> Result<Start> {
    plan.serve(plan.subscription(start, true), tasks, |plan, bulk| {
        let mut statuses = Vec::new();
        let mut failed_keys = Vec::new();
        for entry in bulk["entries"].as_array().unwrap() {
            // A bulk may have several events of a key. An app that needs their order stops at the first that fails.
            let data = &entry["event"]["data"];
            let status =
                if failed_keys.contains(&&data["key"]) { "RETRY" } else { plan.verdict(data) };
            failed_keys.extend((status == "RETRY").then_some(&data["key"]));
            statuses.push(json!({"entryId": entry["entryId"], "status": status}));
        }
        json!({"statuses": statuses})
    })
}

fn grpc_route(start: Start, plan: &Plan, tasks: &Runtime) -> Result<Start> {
    let port = ports::free();
    tasks.spawn(grpc::serve(port, plan.clone()));
    Ok(plan.subscription(start, false).app_port(port).flag("--app-protocol", "grpc"))
}

fn stream(start: Start, plan: &Plan, tasks: &Runtime) -> Result<Start> {
    plan.keep_running(tasks, grpc::stream);
    Ok(start)
}

fn pull(start: Start, plan: &Plan, tasks: &Runtime) -> Result<Start> {
    plan.keep_running(tasks, async |plan: Plan| spawn_blocking(move || pull_once(&plan)).await?);
    Ok(start)
}

fn pull_once(plan: &Plan) -> Result<()> {
    let post = |action: &str, body: Value| {
        let path = format!("/v1.0-alpha1/topics/pubsub/{}/{action}", plan.topics.events);
        let response =
            http::send(plan.ports.http, "POST", &path, &[], body.to_string().as_bytes())?;
        anyhow::ensure!(response.status == 200, "{response:?}");
        Ok(response.json())
    };
    let received = post("receive", plan.with_dead_letters(json!({"waitInSeconds": 0.2})))?;
    for event in received["events"].as_array().unwrap() {
        let status = plan.verdict(&event["message"]["data"]);
        post("settle", json!({"receipts": [event["receipt"]], "status": status}))?;
    }
    Ok(())
}

fn saga_trigger(start: Start, plan: &Plan, tasks: &Runtime) -> Result<Start> {
    let step = json!({"name": "handle", "call": {"app": "shop", "path": "/handle"}});
    let spec = json!({"triggers": [plan.trigger()], "steps": [step]});
    plan.serve(with_document(start, "outrigger.dev/v1", "Saga", &spec), tasks, Plan::step)
}

fn workflow_trigger(start: Start, plan: &Plan, tasks: &Runtime) -> Result<Start> {
    plan.keep_running(tasks, async |plan: Plan| {
        // The worker itself would wait for seconds after a refused connection.
        tokio::net::TcpStream::connect(("127.0.0.1", plan.ports.grpc)).await?;
        let mut worker = TaskHubGrpcWorker::new(&format!("http://127.0.0.1:{}", plan.ports.grpc));
        let process = async |context: OrchestrationContext| {
            context.call_activity("handle", context.input::<Value>()?).await
        };
        worker.registry_mut().add_named_orchestrator(PROCESS, process);
        worker.registry_mut().add_named_activity("handle", move |_, input| {
            plan.step(&input.unwrap().parse().unwrap());
            async { Ok(None) }
        });
        Ok(worker.start(Default::default()).await?)
    });
    Ok(with_document(start, "outrigger.dev/v1", "Workflow", &json!({"triggers": [plan.trigger()]})))
}

fn saga_reply(start: Start, plan: &Plan, tasks: &Runtime) -> Result<Start> {
    let Topics { events, requests, .. } = &plan.topics;
    let publish = plan
        .with_dead_letters(json!({"pubsub": "pubsub", "topic": requests, "replyTopic": events}));
    let input = json!({"version": plan.version, "data": "${steps.ask}"});
    let spec = json!({"steps": [
        {"name": "ask", "publish": publish},
        {"name": "handle", "call": {"app": "shop", "path": "/handle"}, "input": input},
    ]});
    plan.serve(with_document(start, "outrigger.dev/v1", "Saga", &spec), tasks, Plan::step)
}
