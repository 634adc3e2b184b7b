//! From its second publish on, a topic is known, and most events are appended directly. These are the ones that must not be.

use super::{
    LONG, Recorder, Setup,
    claim_check::Blobs,
    faulty_engine::{Fault, FaultyEngine},
    message, numbers, options, subscribe,
};
use crate::{
    Broker, EventsBlock, NewMessage,
    api::{PubsubComponent, Topic},
    later::BATCH,
};
use http::{Request, StatusCode};
use outrigger_calls::{Directory, Invoker, OutboundClient, OutboundSettings, body};
use outrigger_kernel::{StorageName, World};
use outrigger_keyspace::CommitError;
use outrigger_resilience::{Backoff, Policy, Retry};
use outrigger_resources::{Configuration, TopicScopes};
use outrigger_server::{
    Blocks, ComponentPolicy, Components, Host, HostParts, Settings, Surface, handle,
    metrics::Metrics,
    names,
    trace::{NoTelemetry, Sampling, Trace},
};
use outrigger_work::planted::{Bug, PLANTED};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);
const KEY: &str = "k";

static BLOCKS: LazyLock<Blocks> = LazyLock::new(|| Blocks::new(&[&EventsBlock]));

/// The host of an app that has `broker` as its component `b`, with the policy `outbound`.
fn host(setup: &Setup, broker: &Arc<Broker>, outbound: Policy) -> Arc<Host> {
    let world: Arc<dyn World> = Arc::clone(&setup.world) as _;
    let client = OutboundClient::new(OutboundSettings::default(), Arc::clone(&world));
    let host = Host::new(HostParts {
        blocks: &BLOCKS,
        app_id: "app".to_owned(),
        namespace: String::new(),
        directory: Directory::new(),
        invoker: Invoker::new(client, Arc::clone(&world)),
        world,
        forwarding: None,
        app: None,
        settings: Settings { idempotency_keys: true, ..Settings::default() },
        configuration: Configuration::default(),
        metrics: Metrics::new(None, "0.0.0").for_app("app", ""),
        telemetry: Arc::new(NoTelemetry),
        on_shutdown: Box::new(drop),
    });
    host.blocks.lifecycle().for_each(|block| block.open(&host, broker.space()));

    let component = PubsubComponent {
        app: StorageName::default(),
        name: "b".into(),
        broker: Arc::clone(broker).into(),
        scopes: TopicScopes::default(),
        consumer_group: "app".to_owned(),
        allowed_consumer_ids: Default::default(),
        outbound: ComponentPolicy::new(outbound),
        inbound: Policy::default(),
        policies: Vec::new(),
        max_in_flight: 0,
        streams: BTreeSet::new(),
        deduplication_window: LONG,
    };
    let mut components = Components::default();
    components.insert("b".to_owned(), Arc::new(component));
    host.use_components(Arc::new(components));
    host.health.set_outbound_ready(true);
    host.health.set_ready(true);
    host
}

/// Publishes `text` to the topic `t` as the app does, with [`KEY`] and without an envelope.
async fn publish(setup: &Setup, host: &Host, text: &str) {
    let metadata = [(names::RAW_PAYLOAD, "true"), (names::PARTITION_KEYS[0], KEY)];
    let metadata =
        BTreeMap::from(metadata.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let event = NewMessage { metadata, ..message(text) };
    let trace = Trace::root(&*setup.world, Sampling::default());
    let topic = Topic::find(host, "b", "t").unwrap();
    topic.publish(event, &trace, setup.soon()).await.unwrap();
}

async fn published(broker: &Broker) -> u64 {
    broker.topic_stats("t").await.unwrap().unwrap().published
}

#[tokio::test(start_paused = true)]
async fn an_event_does_not_overtake_those_of_its_key_that_are_due() {
    // The planted bug shows that the last event comes early enough to overtake.
    for bug in [None, Some(Bug::OvertakeDelayed)] {
        PLANTED.set(bug);
        let setup = Setup::new();
        let broker = setup.broker();
        let host = host(&setup, &broker, Policy::default());
        let recorder = Recorder::acks(&setup);
        let _subscription = subscribe(&broker, options("t", "g"), &recorder).await;
        let texts = numbers(BATCH.rows + 12);
        let [first, waiting @ .., last] = &texts[..] else { unreachable!() };
        publish(&setup, &host, first).await;

        let not_before = Some(setup.world.wall().plus(SECOND));
        let delayed =
            |text: &String| NewMessage { key: KEY.to_owned(), not_before, ..message(text) };
        broker.publish("t", waiting.iter().map(delayed).collect(), setup.soon()).await.unwrap();
        setup.pass(SECOND).await;
        publish(&setup, &host, last).await;

        recorder.count(texts.len()).await;
        assert_eq!(recorder.texts() == texts, bug.is_none(), "with the bug {bug:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_payload_goes_to_the_blob_store() {
    let setup = Setup::new();
    let blobs = Arc::<Blobs>::default();
    let broker = blobs.serve(setup.broker(), "tiny".len());
    let host = host(&setup, &broker, Policy::default());
    publish(&setup, &host, "tiny").await;
    // Until the broker has looked for delayed events, no event with a key is appended directly.
    setup.pass(SECOND).await;
    publish(&setup, &host, "tiny").await;
    assert_eq!(blobs.count(), 0);

    publish(&setup, &host, "large").await;
    assert_eq!(blobs.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_kept_after_the_last_subscription() {
    let mut setup = Setup::new();
    setup.settings.keeps_without_subscribers = false;
    let broker = setup.broker();
    let host = host(&setup, &broker, Policy::default());
    let subscription = subscribe(&broker, options("t", "g"), &Recorder::acks(&setup)).await;
    publish(&setup, &host, "kept").await;
    subscription.stop(LONG).await;
    setup.pass(SECOND).await;

    publish(&setup, &host, "late").await;
    assert_eq!(published(&broker).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_idempotency_key_gives_one_event() {
    let setup = Setup::new();
    let broker = setup.broker();
    let host = host(&setup, &broker, Policy::default());
    publish(&setup, &host, "first").await;

    for _ in 0..2 {
        let request = Request::post("/v1.0/publish/b/t")
            .header("host", "localhost")
            .header(names::IDEMPOTENCY_KEY, "order-1")
            .body(body::full("second"))
            .unwrap();
        let response = Box::pin(handle(Arc::clone(&host), Surface::Full, request)).await;
        assert_eq!(response.status(), StatusCode::NO_CONTENT);
        assert_eq!(published(&broker).await, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_publish_is_retried_by_its_policy() {
    let setup = Setup::new();
    let engine = FaultyEngine::over(&setup);
    let broker = Broker::open(engine.space(&setup), "b", setup.settings.clone());
    let backoff = Backoff::Constant { delay: 60 * SECOND };
    let retry = Some(Retry { backoff, max_retries: Some(1), ..Retry::default() });
    let host = host(&setup, &broker, Policy { retry, ..Policy::default() });
    publish(&setup, &host, "first").await;
    setup.pass(SECOND).await;

    engine.set(Fault::Refusing(CommitError::Unavailable("it is down".to_owned())));
    let recovery = async {
        setup.pass(30 * SECOND).await;
        engine.set(Fault::None);
    };
    tokio::join!(publish(&setup, &host, "second"), recovery);
    assert_eq!(published(&broker).await, 2);
}
