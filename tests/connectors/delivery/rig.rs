//! One source and one receiver: the app `front` publishes, and the app `shop` receives.

use super::{
    handler::{Execution, Handler},
    receivers::{PROCESS, Plan, Receiver, Role},
    sources::{Source, Topics},
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Folder, Node, Reply, Start, components::component, http::Response, node::Ports, ports,
    tools, wait,
};
use serde_json::{Value, json};
use std::{process::Command, time::Duration};
use tokio::runtime::{Builder, Runtime};

/// The step from the first version of the topic's schema to the second, and one that fails.
const UPCAST: &str = "{'isUpcast': true}";
const FAULTY_UPCAST: &str = "{'isUpcast': data.typo}";
/// At least as many as the behaviours publish events.
const WAITING_SAGAS: usize = 24;
/// All receivers share the machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An instance of `shop`. Its runtime stops before its app.
pub(super) struct Instance {
    pub(super) node: Node,
    _app: Runtime,
}

/// An event to publish.
#[derive(Clone, Copy, Default)]
pub(super) struct Event<'a> {
    pub(super) name: &'a str,
    /// Its partition key or stream; by default its name.
    pub(super) key: Option<&'a str>,
    /// Whether it has the first version of the schema.
    pub(super) is_old: bool,
    pub(super) padding: usize,
    pub(super) expiration: Option<&'a str>,
    pub(super) traceparent: Option<&'a str>,
}

pub(super) fn event(name: &str) -> Event<'_> {
    Event { name, ..Event::default() }
}

pub(super) struct Rig {
    pub(super) source: Source,
    pub(super) receiver: &'static Receiver,
    pub(super) topics: Topics,
    pub(super) handler: Handler,
    /// Whether the next instance gets a dead-letter topic.
    pub(super) has_dead_letters: bool,
    pub(super) shop: Option<Instance>,
    pub(super) front: Node,
    /// Gets the spans of `shop`.
    pub(super) collector: App,
    pub(super) folder: Folder,
    pubsub: String,
    /// The ids of the events to which sagas await a reply.
    requests: Vec<Value>,
}

pub(super) fn until<T>(what: &str, probe: impl FnMut() -> Option<T>) -> Result<T> {
    wait::poll(TIMEOUT, probe).with_context(|| format!("waited in vain for {what}"))
}

pub(super) fn accepted(response: Response) -> Result<Value> {
    ensure!(response.status < 300, "{}: {}", response.status, response.text());
    Ok(response.json())
}

/// Runs a command against `node`. The error is the command's message.
pub(super) fn command(node: &Node, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(tools::binary()?);
    command.args(arguments).env_clear().env("HOME", node.home.path()).current_dir(node.home.path());
    let output = command.env("DAPR_HTTP_PORT", node.ports.http.to_string()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

impl Rig {
    pub(super) fn start(source: Source, receiver: &'static Receiver) -> Result<Self> {
        let folder = Folder::new("delivery")?;
        let topics = source.create_topics(&format!("to-{}", receiver.name))?;
        let blobs = folder.join("blobs").display().to_string();
        let claim_check = [("claimCheckStore", &*blobs), ("claimCheckThreshold", "4Ki")];
        let pubsub =
            source.component(&topics, if source.is_external() { &[] } else { &claim_check })?;
        let outbox = [("outboxPublishPubsub", "pubsub"), ("outboxPublishTopic", &*topics.events)];
        let outbox: &[_] = if source == Source::Streams { &[] } else { &outbox };
        let front = Start::sidecar("front")
            .resource("pubsub.yaml", &pubsub)
            .resource("state.yaml", &component("db", "state.outrigger", "v1", outbox))
            .ready()?;
        let mut rig = Self {
            source,
            receiver,
            topics,
            handler: Handler::default(),
            has_dead_letters: false,
            shop: None,
            front,
            collector: App::start(|_| Reply::status(202))?,
            folder,
            pubsub,
            requests: Vec::new(),
        };
        rig.register("first", "")?;
        rig.register("second", UPCAST)?;
        rig.redeploy()?;
        if receiver.role == Role::Reply {
            rig.start_sagas()?;
        }
        Ok(rig)
    }

    fn register(&self, title: &str, upcast: &str) -> Result<()> {
        let schema = json!({"title": title, "type": "object"}).to_string();
        let path =
            format!("/v1.0-alpha1/schema-registry/subjects/{}-value/versions", self.topics.events);
        let version = json!({"schemaType": "JSON", "schema": schema, "upcast": upcast});
        accepted(self.front.post(&path, &version)?).map(drop)
    }

    fn start_sagas(&mut self) -> Result<()> {
        let topic = format!("/v1.0-alpha1/topics/pubsub/{}", self.topics.requests);
        for _ in 0..WAITING_SAGAS {
            accepted(
                self.shop().post(&format!("/v1.0-alpha1/sagas/{PROCESS}/start"), &json!({}))?,
            )?;
        }
        for _ in 0..WAITING_SAGAS {
            let request = until("the request of a saga", || {
                self.front.post(&format!("{topic}/receive"), &json!({})).ok()?.json()["events"]
                    .get(0)
                    .cloned()
            })?;
            let verdict = json!({"receipts": [request["receipt"]], "status": "SUCCESS"});
            accepted(self.front.post(&format!("{topic}/settle"), &verdict)?)?;
            self.requests.push(request["message"]["id"].clone());
        }
        Ok(())
    }

    pub(super) fn deploy(&self, version: &'static str) -> Result<Instance> {
        let plan = Plan {
            version,
            topics: self.topics.clone(),
            dead_letter_topic: self.has_dead_letters.then(|| self.topics.dead_letters.clone()),
            ports: Ports { http: ports::free(), grpc: ports::free(), metrics: ports::free() },
            handler: self.handler.clone(),
        };
        let zipkin =
            json!({"endpointAddress": format!("http://127.0.0.1:{}/spans", self.collector.port)});
        let spec = json!({"tracing": {"samplingRate": "0.000001", "zipkin": zipkin}});
        let configuration = json!({"apiVersion": "dapr.io/v1alpha1", "kind": "Configuration", "metadata": {"name": "shop"}, "spec": spec});
        let configuration =
            self.folder.write(&format!("{version}.yaml"), &configuration.to_string())?;
        let start = Start::sidecar("shop")
            .ports(plan.ports)
            .data(&self.front.data)
            .flag("--app-version", version)
            .flag("--config", &configuration.to_string_lossy())
            .environment("OTEL_BSP_SCHEDULE_DELAY", "100")
            .resource("pubsub.yaml", &self.pubsub);
        let app = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let node = (self.receiver.deploy)(start, &plan, &app)?.ready()?;
        Ok(Instance { node, _app: app })
    }

    pub(super) fn redeploy(&mut self) -> Result<()> {
        self.shop = None;
        self.shop = Some(self.deploy("v1")?);
        Ok(())
    }

    pub(super) fn shop(&self) -> &Node {
        &self.shop.as_ref().unwrap().node
    }

    /// The receiver's consumer group in the embedded broker.
    pub(super) fn group(&self) -> String {
        match self.receiver.role {
            Role::Subscriber => "shop".to_owned(),
            Role::Trigger => format!("shop--{PROCESS}"),
            Role::Reply => "shop--saga-replies".to_owned(),
        }
    }

    /// Whether the receiver never gives up on an event.
    pub(super) fn is_projection(&self) -> bool {
        self.source == Source::Streams && self.receiver.role == Role::Subscriber
    }

    /// The attribute `causationid` for the next event, which makes it a reply if sagas wait for one.
    pub(super) fn next_cause(&mut self) -> Value {
        self.requests.pop().unwrap_or(json!("none"))
    }

    pub(super) fn publish(&mut self, event: Event<'_>) -> Result<()> {
        let key = event.key.unwrap_or(event.name);
        let data = json!({"name": event.name, "key": key, "padding": "x".repeat(event.padding)});
        let mut attributes = json!({"causationid": self.next_cause()});
        if let Some(time) = event.expiration {
            attributes["expiration"] = json!(time);
        }
        let schema = if event.is_old { "1" } else { "2" };
        let topic = &self.topics.events;
        let (path, content_type, body) = if self.source == Source::Streams {
            attributes["outriggerschema"] = json!(schema);
            // Ids are unique only within a stream.
            let id = if event.key.is_some() { event.name } else { "first" };
            let events = json!([{"id": id, "type": "noted", "data": data, "metadata": attributes}]);
            (
                format!("/v1.0-alpha1/streams/pubsub/{topic}/{key}"),
                "application/json",
                json!({"events": events}),
            )
        } else {
            let mut envelope = json!({"specversion": "1.0", "id": event.name, "source": "front", "type": "noted", "datacontenttype": "application/json", "data": data});
            envelope.as_object_mut().unwrap().append(attributes.as_object_mut().unwrap());
            let query = format!("metadata.partitionKey={key}&metadata.outriggerschema={schema}");
            (
                format!("/v1.0/publish/pubsub/{topic}?{query}"),
                "application/cloudevents+json",
                envelope,
            )
        };
        let mut headers = vec![("content-type", content_type)];
        headers.extend(event.traceparent.map(|it| ("traceparent", it)));
        accepted(self.front.send("POST", &path, &headers, body.to_string().as_bytes())?).map(drop)
    }

    /// Publishes an event that fails until [`Self::fix`], and waits for its first failure.
    pub(super) fn publish_failing(&mut self, event: Event<'_>) -> Result<()> {
        if self.receiver.role == Role::Subscriber {
            self.handler.fail(Some(event.name));
            self.publish(event)?;
            return until("a failure", || {
                self.handler.executions().iter().any(|it| it.name == event.name).then_some(())
            });
        }
        // The app has no say here, so the upcast has to fail. A publish tries that step too.
        self.shop = None;
        self.publish(Event { is_old: true, ..event })?;
        self.register("second", FAULTY_UPCAST)?;
        self.redeploy()?;
        until("a failure", || self.shop().log().contains("typo").then_some(()))
    }

    pub(super) fn fix(&self) -> Result<()> {
        self.handler.fail(None);
        self.register("second", UPCAST)
    }

    pub(super) fn until_handled(&self, name: &str) -> Result<Execution> {
        until(name, || self.handler.handled(name).pop())
    }

    /// Publishes an event, and waits until it is handled.
    pub(super) fn pass(&mut self, event: Event<'_>) -> Result<Execution> {
        self.publish(event)?;
        self.until_handled(event.name)
    }

    /// What helps to understand a failure.
    pub(super) fn report(&self) -> String {
        let executions = self.handler.executions();
        let executions =
            Vec::from_iter(executions.iter().map(|it| (&it.name, &it.version, it.has_succeeded)));
        let log = self.shop.as_ref().map(|it| it.node.log()).unwrap_or_default();
        format!("{executions:?}\n{log}")
    }
}
