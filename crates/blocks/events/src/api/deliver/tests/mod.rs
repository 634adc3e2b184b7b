//! Deliveries on the memory engine, to real servers on loopback.
//!
//! Nothing here sleeps to let something happen: servers hand every call to the test, which waits for it.

mod absence;
mod consumer_ids;
mod counts;
mod gateway;
mod grpc;
mod http;
mod http_server;
mod in_flight;
mod opening;
mod patterns;
mod serving;
mod streams;
mod topic_filters;
mod verdicts;

use super::{
    DeliveryTarget, Subscriptions,
    app_consumer::AppConsumer,
    delivery::Context,
    grpc_app::GrpcApp,
    http_app::HttpApp,
    subscription::{Kind, Subscription},
};
use crate::{
    AnyBroker, Broker, BrokerSettings, Delivery, NewMessage, Verdict, api::PubsubComponent,
};
use bytes::Bytes;
use outrigger_calls::{AppChannel, AppProtocol, AppTarget, ChannelSettings};
use outrigger_kernel::{Deadline, StorageName, Wall, within};
use outrigger_keyspace::{Space, Stamp, memory::Memory};
use outrigger_resilience::{Backoff, Matching, Policy, Retry};
use outrigger_resources as resources;
use outrigger_server::{
    Components,
    metrics::Metrics,
    policies::ComponentPolicy,
    trace::{FinishedSpan, SamplingRate, TelemetrySink},
};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

/// How long anything may take before a test has failed.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A broker called "broker", and the dependencies of an app's subscriptions.
struct Fixture {
    world: Arc<SimWorld>,
    metrics: Arc<Metrics>,
    spans: Arc<Spans>,
    component: Arc<PubsubComponent>,
}

#[derive(Default)]
struct Spans(Mutex<Vec<FinishedSpan>>);

impl TelemetrySink for Spans {
    fn span(&self, span: FinishedSpan) {
        self.0.lock().push(span);
    }
}

impl Fixture {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl FnOnce(&mut PubsubComponent)) -> Self {
        let world = SimWorld::new(1);
        let engine = Memory::new(world.clone());
        let broker =
            Broker::open(Space::new(engine, world.clone()), "broker", BrokerSettings::default());
        let mut component = PubsubComponent {
            app: StorageName::default(),
            name: "broker".into(),
            broker: broker.into(),
            scopes: resources::TopicScopes::default(),
            consumer_group: "app".to_owned(),
            allowed_consumer_ids: Default::default(),
            outbound: ComponentPolicy::default(),
            inbound: Policy::default(),
            policies: vec!["rules".to_owned()],
            max_in_flight: 0,
            streams: Default::default(),
            deduplication_window: Duration::from_secs(60),
        };
        change(&mut component);
        let metrics = Metrics::new(None, "0.0.0");
        Self { world, metrics, spans: Arc::default(), component: Arc::new(component) }
    }

    fn embedded(&self) -> &Broker {
        match &self.component.broker {
            AnyBroker::Embedded(broker) => broker,
            AnyBroker::External(_) => panic!("the fixture has an embedded broker"),
        }
    }

    /// The same component with changed settings.
    fn changed(&self, change: impl FnOnce(&mut PubsubComponent)) -> Arc<PubsubComponent> {
        let old = &self.component;
        let mut new = PubsubComponent {
            app: StorageName::default(),
            name: Arc::clone(&old.name),
            broker: old.broker.clone(),
            scopes: old.scopes.clone(),
            consumer_group: old.consumer_group.clone(),
            allowed_consumer_ids: old.allowed_consumer_ids.clone(),
            outbound: ComponentPolicy::default(),
            inbound: old.inbound.clone(),
            policies: old.policies.clone(),
            max_in_flight: old.max_in_flight,
            streams: Default::default(),
            deduplication_window: old.deduplication_window,
        };
        change(&mut new);
        Arc::new(new)
    }

    fn components(&self) -> Arc<Components> {
        components(&self.component)
    }

    fn channel(&self, protocol: AppProtocol, port: u16) -> Arc<AppChannel> {
        let target = AppTarget { protocol, host: "127.0.0.1".to_owned(), port, socket: None };
        AppChannel::new(target, ChannelSettings::default(), self.world.clone())
    }

    fn target(&self, app: Option<Arc<AppChannel>>) -> DeliveryTarget {
        DeliveryTarget {
            instance_of: crate::AppVersion::default(),
            standby: tokio::sync::watch::channel(false).1,
            schemas: None,
            app_id: "app".into(),
            world: self.world.clone(),
            app,
            metrics: self.metrics.for_app("app", ""),
            telemetry: self.spans.clone(),
            sampling_rate: SamplingRate::default(),
            ask_for_subscriptions: true,
            ask_without_broker: true,
        }
    }

    fn subscriptions(&self, protocol: AppProtocol, port: u16) -> Subscriptions {
        Subscriptions::new(self.target(Some(self.channel(protocol, port))))
    }

    fn http_app(&self, path: &str, port: u16) -> AppConsumer<HttpApp> {
        let context =
            Context::new(self.target(None), &self.component, &subscription(path), true).unwrap();
        AppConsumer { context, transport: HttpApp(self.channel(AppProtocol::Http, port)) }
    }

    fn grpc_app(&self, subscription: &Subscription, port: u16) -> AppConsumer<GrpcApp> {
        let context =
            Context::new(self.target(None), &self.component, subscription, false).unwrap();
        AppConsumer { context, transport: GrpcApp::new(self.channel(AppProtocol::Grpc, port)) }
    }

    async fn publish(&self, topic: &str, messages: impl IntoIterator<Item = String>) {
        let message =
            |data: String| NewMessage { data: Bytes::from(data), ..NewMessage::default() };
        let messages = messages.into_iter().map(message).collect();
        let deadline = Deadline::after(&*self.world, TIMEOUT);
        self.component.broker.publish(topic, messages, deadline).await.unwrap();
    }

    /// A delivery as the broker builds it, with a near deadline.
    fn delivery(&self, number: u64, data: String) -> Delivery {
        Delivery {
            id: format!("entry-{number}"),
            topic: "orders".into(),
            stamp: Stamp::default(),
            data: Bytes::from(data),
            content_type: String::new(),
            metadata: BTreeMap::new(),
            published_at: Wall(0),
            due_at: Wall(0),
            expires_at: None,
            attempt: 1,
            deadline: Deadline::after(&*self.world, TIMEOUT),
        }
    }

    /// Awaits `work` within the timeout.
    async fn soon<T>(&self, work: impl Future<Output = T>) -> T {
        let deadline = Deadline::after(&*self.world, TIMEOUT);
        within(&*self.world, deadline, work).await.expect("this takes too long")
    }
}

fn components(component: &Arc<PubsubComponent>) -> Arc<Components> {
    let mut components = Components::default();
    components.insert(component.name.to_string(), Arc::clone(component));
    Arc::new(components)
}

/// A retry policy with a short backoff.
fn retry(max_retries: u32, statuses: &str) -> Retry {
    Retry {
        backoff: Backoff::Constant { delay: Duration::from_millis(1) },
        max_retries: Some(max_retries),
        matching: Matching::parse(statuses, "").unwrap(),
    }
}

const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// An envelope.
fn event(id: &str, kind: &str) -> String {
    format!(
        r#"{{"specversion":"1.0","id":"{id}","source":"shop","type":"{kind}","datacontenttype":"application/json","traceparent":"{PARENT}","tracestate":"a=b","priority":3,"data":{{"n":12345678901234567890}}}}"#
    )
}

fn subscription(path: &str) -> Subscription {
    Subscription::new(Kind::Declarative, "broker", "orders", path)
}

/// Subscriptions as a resource file declares them: (topic, more lines of the spec).
fn declared(entries: &[(&str, &str)]) -> Vec<resources::Subscription> {
    let document = |(topic, more): &(&str, &str)| {
        format!(
            "apiVersion: dapr.io/v2alpha1\nkind: Subscription\nmetadata:\n  name: s\nspec:\n  pubsubname: broker\n  topic: {topic}\n{more}"
        )
    };
    let text = entries.iter().map(document).collect::<Vec<_>>().join("---\n");
    let (found, issues) = resources::parse(Path::new("s.yaml"), text.as_bytes());
    assert!(issues.is_empty(), "{issues:?}");

    let subscription = |resource: resources::Resource| match resource.body {
        resources::Body::Subscription(one) => *one,
        other => panic!("{other:?}"),
    };
    found.into_iter().map(subscription).collect()
}

/// The spec of a subscription with one route.
fn route(path: &str) -> String {
    format!("  routes:\n    default: {path}\n")
}

/// A verdict in a word, for tables.
pub(super) fn word(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Ack => "done",
        Verdict::Retry { .. } | Verdict::Crash { .. } => "again",
        Verdict::Release => "not tried",
        Verdict::Drop { .. } => "given up",
    }
}
