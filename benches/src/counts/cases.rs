//! The requests whose cost is counted, and the processes that serve them.

use super::{
    Count,
    app::{ACTOR_TYPE, App, TOPIC},
    callgrind::Callgrind,
};
use crate::{
    process::{Folder, Server, outrigger, outrigger_on, port},
    store::runtime,
    topics::Consumer,
    wire::{Protocol, Wire, request},
    workflow_app::{complete, connect_worker},
};
use anyhow::{Context, Result, anyhow, ensure};
use dapr_durabletask::client::TaskHubGrpcClient;
use futures_util::future::try_join_all;
use http::uri::PathAndQuery;
use outrigger_proto::{
    common::v1::StateItem,
    runtime::v1::{self as pb, dapr_client::DaprClient},
};
use serde_json::{Value, json};
use std::{cell::RefCell, process::Command, thread, time::Instant};
use tokio::runtime::Runtime;
use tonic::{client::Grpc, metadata::MetadataValue, transport::Channel};
use tonic_prost::ProstCodec;

const CLIENTS: usize = 16;
/// The requests of one round.
const REQUESTS: usize = 1_600;
/// The cheapest round counts. The first one opens connections and fills caches, and any may include background work.
/// About every other round of deliveries includes a sweep, which costs a tenth as much.
const ROUNDS: usize = 8;
const VALUE_BYTES: usize = 128;
const APP_ID: &str = "app";
const STORE: &str = "statestore";
/// How many events go into one request, where their delivery is counted.
const BULK: usize = 400;
/// The activities of the workflow `steps`.
const STEPS: usize = 3;

/// Cases that share a process.
pub(super) struct Group {
    pub(super) start: fn() -> Result<Subject>,
    pub(super) cases: &'static [Case],
}

pub(super) struct Case {
    pub(super) name: &'static str,
    /// Makes [`REQUESTS`] requests.
    round: fn(&Subject) -> Result<()>,
    /// The part of a round that only prepares the requests. Its cost is subtracted.
    preparation: Option<fn(&Subject) -> Result<()>>,
}

pub(super) const GROUPS: &[Group] = &[
    Group {
        start: || Subject::sidecar("http"),
        cases: &[
            Case::new("call-http", call),
            Case::new("read-http", read),
            Case::new("read-grpc", read_over_grpc),
            Case::new("write-http", write),
            Case::new("write-grpc", write_over_grpc),
            Case::new("publish-http", publish),
            Case::new("publish-grpc", publish_over_grpc),
            Case::new("actor-http", call_actor),
            Case::new("actor-grpc", call_actor_over_grpc),
            Case { preparation: Some(publish_unread), ..Case::new("delivery-http", deliver) },
            Case {
                preparation: Some(publish_unread),
                ..Case::new("delivery-grpc", deliver_to_stream)
            },
        ],
    },
    Group { start: || Subject::sidecar("grpc"), cases: &[Case::new("call-grpc", call_over_grpc)] },
    Group {
        start: Subject::gateway,
        cases: &[
            Case::new("gateway-http", call_gateway),
            Case::new("gateway-grpc", call_over_grpc),
        ],
    },
    Group { start: Subject::with_worker, cases: &[Case::new("workflow-step-grpc", run_workflows)] },
];

impl Case {
    const fn new(name: &'static str, round: fn(&Subject) -> Result<()>) -> Self {
        Self { name, round, preparation: None }
    }

    pub(super) fn count(&self, subject: &Subject) -> Result<Count> {
        let preparation =
            self.preparation.map(|round| subject.cheapest(self.name, round)).transpose()?;
        Ok(subject.cheapest(self.name, self.round)?.minus(preparation.unwrap_or_default()))
    }
}

/// The process that is counted, and what surrounds it.
pub(super) struct Subject {
    server: Server,
    grpc: u16,
    channel: Channel,
    /// The subscription over gRPC, once it is open.
    stream: RefCell<Option<Consumer>>,
    app: App,
    /// The runtime of the app, if that is another one.
    _sidecar: Option<Server>,
    callgrind: Callgrind,
    runtime: Runtime,
    _home: Folder,
}

impl Subject {
    /// The runtime of an app that speaks `protocol`.
    fn sidecar(protocol: &str) -> Result<Self> {
        let home = Folder::new()?;
        let callgrind = Callgrind::new()?;
        let runtime = runtime()?;
        let app = runtime.block_on(App::start())?;

        let grpc = port()?;
        let flags =
            ["--app-id", APP_ID, "--app-port", &app.port.to_string(), "--app-protocol", protocol];
        let (server, _) = outrigger_on(grpc, callgrind.program(), home.path(), &flags)?;
        let channel = runtime.block_on(connect(grpc))?;
        Ok(Self {
            server,
            grpc,
            channel,
            stream: RefCell::default(),
            app,
            _sidecar: None,
            callgrind,
            runtime,
            _home: home,
        })
    }

    fn with_worker() -> Result<Self> {
        let subject = Self::sidecar("http")?;
        drop(connect_worker(&subject.runtime, &address(subject.grpc)));
        Ok(subject)
    }

    /// A gateway with a route to an endpoint, and one to an app that speaks gRPC.
    fn gateway() -> Result<Self> {
        let home = Folder::new()?;
        let callgrind = Callgrind::new()?;
        let runtime = runtime()?;
        let app = runtime.block_on(App::start())?;
        let flags =
            ["--app-id", APP_ID, "--app-port", &app.port.to_string(), "--app-protocol", "grpc"];
        let sidecar = outrigger(&home, &flags)?;

        let route = |kind: &str, matches: Value, backend: &str| {
            let rule = json!({"matches": [matches], "backendRefs": [{"name": backend}]});
            json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": kind, "metadata": {"name": backend}, "spec": {"rules": [rule]}})
        };
        let documents = [
            json!({"apiVersion": "dapr.io/v1alpha1", "kind": "HTTPEndpoint", "metadata": {"name": "plain"}, "spec": {"baseUrl": address(app.port)}}),
            route("HTTPRoute", json!({"path": {"value": "/open"}}), "plain"),
            route("GRPCRoute", json!({"method": {"service": "bench.Echo"}}), APP_ID),
        ];
        let routes = home.write(
            "routes.yaml",
            &documents.map(|document| document.to_string()).join("\n---\n"),
        )?;

        let port = port()?;
        let mut command = Command::new(callgrind.program());
        command.args([
            "gateway",
            "--log-level=warn",
            "--data-dir=data",
            &format!("--gateway-listen={port}"),
        ]);
        command.arg("--resources-path").arg(routes);
        command.env_clear().env("HOME", home.path()).current_dir(home.path());
        let mut server = Server::start(command, port, home.path())?;
        server.wait_http("/open", Instant::now())?;
        let channel = runtime.block_on(connect(port))?;
        Ok(Self {
            server,
            grpc: port,
            channel,
            stream: RefCell::default(),
            app,
            _sidecar: Some(sidecar),
            callgrind,
            runtime,
            _home: home,
        })
    }

    fn cheapest(&self, name: &str, round: fn(&Self) -> Result<()>) -> Result<Count> {
        let mut least = Count { instructions: f64::MAX, allocations: f64::MAX };
        for _ in 0..ROUNDS {
            let count = self.callgrind.count(&self.server, name, REQUESTS, || round(self))?;
            least.instructions = least.instructions.min(count.instructions);
            least.allocations = least.allocations.min(count.allocations);
        }
        Ok(least)
    }

    /// Sends the requests that `make` gives for each number, on a connection for each client.
    fn over_http(&self, make: impl Fn(usize) -> Vec<u8> + Sync) -> Result<()> {
        let port = self.server.port;
        let client = |first: usize| {
            let mut wire = Wire::open(port, Protocol::Http)?;
            (first..REQUESTS)
                .step_by(CLIENTS)
                .try_for_each(|number| succeed(&mut wire, &make(number)))
        };
        thread::scope(|scope| {
            let clients =
                Vec::from_iter((0..CLIENTS).map(|first| scope.spawn(move || client(first))));
            clients
                .into_iter()
                .try_for_each(|client| client.join().map_err(|_| anyhow!("a client panicked"))?)
        })
    }

    /// Makes `count` calls. The clients share one connection, as the threads of an app do.
    fn over_grpc<T>(
        &self,
        count: usize,
        call: impl AsyncFn(Channel, usize) -> Result<T>,
    ) -> Result<()> {
        let client = async |first: usize| {
            for number in (first..count).step_by(CLIENTS) {
                call(self.channel.clone(), number).await?;
            }
            anyhow::Ok(())
        };
        self.runtime.block_on(try_join_all((0..CLIENTS).map(client))).map(drop)
    }

    fn send(&self, request: &[u8]) -> Result<()> {
        succeed(&mut Wire::open(self.server.port, Protocol::Http)?, request)
    }

    fn publish_in_bulk(&self, topic: &str) -> Result<()> {
        let entry = |number: usize| json!({"entryId": number.to_string(), "event": event(), "contentType": "application/json"});
        let bulk =
            post(&format!("/v1.0/publish/bulk/pubsub/{topic}"), &(0..BULK).map(entry).collect());
        (0..REQUESTS / BULK).try_for_each(|_| self.send(&bulk))
    }
}

fn address(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

async fn connect(port: u16) -> Result<Channel> {
    Channel::from_shared(address(port))?.connect().await.context("the runtime does not listen")
}

fn succeed(wire: &mut Wire, request: &[u8]) -> Result<()> {
    let status = wire.exchange(request)?;
    ensure!(status < 300, "{}", String::from_utf8_lossy(wire.response()));
    Ok(())
}

/// The headers of a small client library.
const HEADERS: [(&str, &str); 2] =
    [("accept-encoding", "identity"), ("content-type", "application/json")];

fn get(path: &str) -> Vec<u8> {
    request("GET", path, &HEADERS, b"")
}

fn post(path: &str, body: &Value) -> Vec<u8> {
    request("POST", path, &HEADERS, body.to_string().as_bytes())
}

fn value() -> Value {
    "x".repeat(VALUE_BYTES).into()
}

fn event() -> Value {
    json!({ "text": value() })
}

fn save(key: &str) -> Vec<u8> {
    post(&format!("/v1.0/state/{STORE}"), &json!([{ "key": key, "value": value() }]))
}

fn call(subject: &Subject) -> Result<()> {
    subject.over_http(|_| get(&format!("/v1.0/invoke/{APP_ID}/method/work")))
}

fn call_gateway(subject: &Subject) -> Result<()> {
    subject.over_http(|_| get("/open/work"))
}

fn call_over_grpc(subject: &Subject) -> Result<()> {
    subject.over_grpc(REQUESTS, async |channel, _| {
        let mut client = Grpc::new(channel);
        client.ready().await?;
        let mut request = tonic::Request::new(());
        request.metadata_mut().insert("dapr-app-id", MetadataValue::from_static(APP_ID));
        let method = PathAndQuery::from_static("/bench.Echo/Say");
        Ok(client.unary(request, method, ProstCodec::<(), ()>::default()).await?)
    })
}

fn read(subject: &Subject) -> Result<()> {
    subject.send(&save("read"))?;
    subject.over_http(|_| get(&format!("/v1.0/state/{STORE}/read")))
}

fn read_over_grpc(subject: &Subject) -> Result<()> {
    subject.send(&save("read"))?;
    let request = pb::GetStateRequest {
        store_name: STORE.to_owned(),
        key: "read".to_owned(),
        ..Default::default()
    };
    subject.over_grpc(REQUESTS, async |channel, _| {
        Ok(DaprClient::new(channel).get_state(request.clone()).await?)
    })
}

fn write(subject: &Subject) -> Result<()> {
    subject.over_http(|number| save(&format!("k{number}")))
}

fn write_over_grpc(subject: &Subject) -> Result<()> {
    subject.over_grpc(REQUESTS, async |channel, number| {
        let item = StateItem {
            key: format!("k{number}"),
            value: value().to_string().into(),
            ..Default::default()
        };
        let request = pb::SaveStateRequest { store_name: STORE.to_owned(), states: vec![item] };
        Ok(DaprClient::new(channel).save_state(request).await?)
    })
}

fn publish(subject: &Subject) -> Result<()> {
    subject.over_http(|_| post("/v1.0/publish/pubsub/unread", &event()))
}

fn publish_over_grpc(subject: &Subject) -> Result<()> {
    let request = pb::PublishEventRequest {
        pubsub_name: "pubsub".to_owned(),
        topic: "unread".to_owned(),
        data: event().to_string().into(),
        data_content_type: "application/json".to_owned(),
        ..Default::default()
    };
    subject.over_grpc(REQUESTS, async |channel, _| {
        Ok(DaprClient::new(channel).publish_event(request.clone()).await?)
    })
}

/// Each client has an actor of its own.
fn call_actor(subject: &Subject) -> Result<()> {
    subject.over_http(|number| {
        post(&format!("/v1.0/actors/{ACTOR_TYPE}/{}/method/work", number % CLIENTS), &json!({}))
    })
}

fn call_actor_over_grpc(subject: &Subject) -> Result<()> {
    subject.over_grpc(REQUESTS, async |channel, number| {
        let request = pb::InvokeActorRequest {
            actor_type: ACTOR_TYPE.to_owned(),
            actor_id: (number % CLIENTS).to_string(),
            method: "work".to_owned(),
            data: "{}".into(),
            ..Default::default()
        };
        Ok(DaprClient::new(channel).invoke_actor(request).await?)
    })
}

fn publish_unread(subject: &Subject) -> Result<()> {
    subject.publish_in_bulk("unread")
}

fn deliver(subject: &Subject) -> Result<()> {
    subject.publish_in_bulk(TOPIC)?;
    let delivered = subject.app.delivered.acquire_many(u32::try_from(REQUESTS)?);
    subject.runtime.block_on(delivered)?.forget();
    Ok(())
}

fn deliver_to_stream(subject: &Subject) -> Result<()> {
    let mut stream = subject.stream.borrow_mut();
    let consumer = match &mut *stream {
        Some(consumer) => consumer,
        none => none.insert(subject.runtime.block_on(Consumer::ours(subject.grpc, "streamed"))?),
    };
    subject.publish_in_bulk("streamed")?;
    subject.runtime.block_on(async {
        for _ in 0..REQUESTS {
            consumer.next(|_| ()).await?;
        }
        Ok(())
    })
}

/// A step has a third of the cost of starting its workflow, and of waiting for the result.
fn run_workflows(subject: &Subject) -> Result<()> {
    subject.over_grpc(REQUESTS / STEPS, async |channel, _| {
        complete(&mut TaskHubGrpcClient::from_channel(channel), "steps", 1, 4).await
    })
}
