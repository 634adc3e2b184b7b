//! Which instances a lookup finds, how soon it notices a change, and what remains during an outage.

use super::{Condition, Fixture};
use crate::{Consul, lookups::WATCHES_MAX};
use outrigger_calls::discovery::{Discovery, DiscoverySettings, Endpoint, FindError};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;

/// An instance on the node 10.0.0.9, with the status of its agent's check and of its own.
fn entry(port: u16, of_agent: &str, own: &str) -> Value {
    json!({
        "Node": { "Address": "10.0.0.9" },
        "Service": { "Address": "", "Meta": { "DAPR_PORT": port.to_string() } },
        "Checks": [{ "CheckID": "serfHealth", "Status": of_agent }, { "CheckID": "own", "Status": own }],
    })
}

fn healthy(port: u16) -> Value {
    entry(port, "passing", "passing")
}

fn ports(endpoints: &[Endpoint]) -> Vec<u16> {
    let port = |endpoint: &Endpoint| endpoint.name.rsplit(':').next().unwrap().parse().unwrap();
    endpoints.iter().map(port).collect()
}

async fn find(consul: &Consul) -> Result<Vec<Endpoint>, FindError> {
    let source = consul.sources().source("shop", "prod").unwrap();
    source.find().await.map(|found| found.endpoints)
}

/// A cached app that nobody calls.
struct Cached {
    ports: Arc<Mutex<Vec<u16>>>,
    _discovery: Discovery,
}

impl Cached {
    async fn start(fixture: &Fixture, consul: &Consul, app_id: &str) -> Self {
        let source = consul.sources().source(app_id, "prod").unwrap();
        let latest = Arc::<Mutex<Vec<u16>>>::default();
        let told = Arc::clone(&latest);
        let world = Arc::clone(&fixture.world);
        let discovery = Discovery::start(world, source, DiscoverySettings::default(), move |set| {
            *told.lock() = ports(&set.endpoints);
        });
        fixture.settle().await;
        Self { ports: latest, _discovery: discovery }
    }

    fn ports(&self) -> Vec<u16> {
        self.ports.lock().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_fittest_instances_get_calls() {
    let fixture = Fixture::new();
    let consul = fixture.consul(json!({}));
    let agent_down = entry(2, "critical", "passing");
    let failing = entry(3, "passing", "critical");
    let warning = entry(4, "passing", "warning");
    let both = entry(5, "critical", "critical");
    for (entries, expected) in [
        (vec![healthy(1), agent_down.clone(), failing.clone(), warning.clone()], vec![1]),
        (vec![agent_down, failing.clone(), both.clone()], vec![2]),
        (vec![failing, warning, both], vec![]),
    ] {
        fixture.agent.set_catalog(1, entries);
        assert_eq!(ports(&find(&consul).await.unwrap()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_has_its_address_port_namespace_zone_and_weight() {
    let fixture = Fixture::new();
    let consul = fixture.consul(json!({ "daprPortMetaKey": "PEER" }));
    let with = |service: Value| json!({ "Node": { "Address": "10.0.0.9" }, "Service": service });
    let entries = vec![
        with(
            json!({ "Meta": { "PEER": "1", "OUTRIGGER_ZONE": "b" }, "Weights": { "Passing": 3 } }),
        ),
        with(
            json!({ "Address": "fd00::1", "Meta": { "PEER": "2", "OUTRIGGER_NAMESPACE": "prod" } }),
        ),
        with(json!({ "Address": "north.example", "Meta": { "PEER": "3" } })),
        with(json!({ "Meta": { "PEER": "4", "OUTRIGGER_NAMESPACE": "test" } })),
        with(json!({ "Meta": null })),
    ];
    fixture.agent.set_catalog(1, entries);

    let found = find(&consul).await.unwrap();
    let names: Vec<&str> = found.iter().map(|endpoint| &*endpoint.name).collect();
    assert_eq!(names, ["10.0.0.9:1", "[fd00::1]:2", "north.example:3"]);
    assert_eq!((found[0].weight, found[0].zone.as_deref()), (3, Some("b")));

    fixture.agent.set_catalog(1, vec![healthy(1)]);
    assert!(find(&consul).await.unwrap_err().0.contains("no port in the meta key PEER"));
}

#[tokio::test(start_paused = true)]
async fn an_app_id_cannot_change_the_request() {
    let fixture = Fixture::new();
    let sources = fixture.consul(json!({})).sources();
    for app_id in ["", "..", "a/b"] {
        assert!(sources.source(app_id, "prod").is_none(), "{app_id}");
    }
    sources.source("a?dc=x#", "prod").unwrap().find().await.unwrap();
    assert_eq!(fixture.agent.state.lock().requests, ["/v1/health/service/a%3Fdc=x%23?cached"]);
}

#[tokio::test(start_paused = true)]
async fn the_instances_outlast_an_outage_and_a_token_that_hides_them() {
    let fixture = Fixture::new();
    let consul = fixture.consul(json!({}));
    let failing = consul.failing_lookups();
    fixture.agent.set_catalog(1, vec![healthy(1)]);
    let shop = Cached::start(&fixture, &consul, "shop").await;

    fixture.set_condition(Condition::Down);
    fixture.seconds(3_600).await;
    assert_eq!(shop.ports(), [1]);
    assert!(failing.borrow()["shop.prod"].contains("unreachable"));

    fixture.set_condition(Condition::Up);
    fixture.agent.set_catalog(2, Vec::new());
    fixture.agent.state.lock().is_filtered = true;
    fixture.seconds(3_600).await;
    assert_eq!(shop.ports(), [1]);
    assert!(failing.borrow()["shop.prod"].contains("ACLs"));

    fixture.agent.set_catalog(3, vec![healthy(2)]);
    fixture.seconds(60).await;
    assert_eq!(shop.ports(), [2]);
    assert!(failing.borrow().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_failure_ends_with_its_source() {
    let fixture = Fixture::new();
    let consul = fixture.consul(json!({}));
    fixture.set_condition(Condition::Down);
    let source = consul.sources().source("shop", "prod").unwrap();
    source.find().await.unwrap_err();
    assert_eq!(consul.failing_lookups().borrow().len(), 1);
    drop(source);
    assert!(consul.failing_lookups().borrow().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lost_listing_has_a_grace_period_but_an_unhealthy_one_has_none() {
    let fixture = Fixture::new();
    let consul = fixture.consul(json!({}));
    fixture.agent.set_catalog(1, vec![healthy(1)]);
    let shop = Cached::start(&fixture, &consul, "shop").await;

    fixture.agent.set_catalog(2, Vec::new());
    fixture.seconds(29).await;
    assert_eq!(shop.ports(), [1]);
    fixture.seconds(20).await;
    assert!(shop.ports().is_empty());

    fixture.agent.set_catalog(3, vec![healthy(1)]);
    let cart = Cached::start(&fixture, &consul, "cart").await;
    fixture.agent.set_catalog(4, vec![entry(1, "passing", "critical")]);
    fixture.seconds(8).await;
    assert!(cart.ports().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_watch_notices_a_change_at_once_whatever_the_index_does() {
    let fixture = Fixture::new();
    let consul = fixture.consul(json!({ "useCache": true }));
    fixture.agent.set_catalog(50, vec![healthy(1)]);
    let shop = Cached::start(&fixture, &consul, "shop").await;

    for (index, port, waited_on) in [(60, 2, "index=60&"), (7, 3, "index=7&"), (0, 4, "index=1&")] {
        fixture.seconds(30).await;
        fixture.agent.set_catalog(index, vec![healthy(port)]);
        fixture.settle().await;
        assert_eq!(shop.ports(), [port]);
        fixture.seconds(30).await;
        assert_eq!(fixture.agent.requests_with(waited_on), 1);
    }
    assert_eq!(fixture.agent.requests_with("cached"), 1, "only the first lookup");
}

#[tokio::test(start_paused = true)]
async fn a_catalog_that_keeps_changing_is_read_once_a_second() {
    let fixture = Fixture::new();
    let consul = fixture.consul(json!({ "useCache": true }));
    fixture.agent.set_catalog(1, vec![healthy(1)]);
    let _shop = Cached::start(&fixture, &consul, "shop").await;
    for index in 2..1_000 {
        fixture.agent.set_catalog(index, vec![healthy(1)]);
        fixture.settle().await;
    }
    let watches = fixture.agent.requests_with("index=");
    assert!((5..=11).contains(&watches), "{watches} in ten seconds");
}

#[tokio::test(start_paused = true)]
async fn apps_beyond_the_limit_of_watches_are_polled() {
    let fixture = Fixture::new();
    let consul = fixture.consul(json!({ "useCache": true }));
    let _unknown = Cached::start(&fixture, &consul, "unknown").await;
    fixture.agent.set_catalog(1, vec![healthy(1)]);
    let mut apps = Vec::new();
    for number in 0..WATCHES_MAX + 4 {
        apps.push(Cached::start(&fixture, &consul, &format!("app{number}")).await);
    }
    fixture.seconds(10).await;
    assert_eq!(fixture.agent.requests_with("index="), WATCHES_MAX);
    assert_eq!(fixture.agent.requests_with("unknown"), 1);

    fixture.agent.set_catalog(2, vec![healthy(2)]);
    fixture.seconds(7).await;
    assert!(apps.iter().all(|app| app.ports() == [2]));
}
