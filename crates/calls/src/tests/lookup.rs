//! Apps on other hosts: when they are looked up, what is cached, and which instance gets a call.

use crate::{
    AppChannel, AppProtocol, AppTarget, CallError, ChannelSettings, Directory, Instances, Lookup,
    LookupSettings, PeerConnector, Target,
    directory::Requirements,
    discovery::{AppSources, Endpoint, FindError, Found, Source},
};
use futures_util::FutureExt;
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

/// The lookup result for each app; an app without one has no endpoint.
#[derive(Debug, Default)]
struct Known {
    apps: Mutex<HashMap<String, Result<Vec<Endpoint>, FindError>>>,
    looks: AtomicU32,
}

#[derive(Debug)]
struct Entry(Arc<Known>, String);

impl AppSources for Arc<Known> {
    fn source(&self, app_id: &str, namespace: &str) -> Option<Arc<dyn Source>> {
        Some(Arc::new(Entry(Arc::clone(self), format!("{app_id}.{namespace}"))))
    }
}

impl Source for Entry {
    fn find(&self) -> BoxFuture<'_, Result<Found, FindError>> {
        Box::pin(async {
            self.0.looks.fetch_add(1, SeqCst);
            let endpoints = self.0.apps.lock().get(&self.1).cloned();
            let endpoints = endpoints.unwrap_or_else(|| Ok(Vec::new()))?;
            Ok(Found { endpoints, valid_for: Some(Duration::from_secs(30)) })
        })
    }
}

impl Known {
    fn set_result(&self, app: &str, endpoints: Result<Vec<Endpoint>, &str>) {
        let endpoints = endpoints.map_err(|reason| FindError(reason.to_owned()));
        self.apps.lock().insert(app.to_owned(), endpoints);
    }
}

/// A connector that makes a channel to each endpoint, and counts its calls.
#[derive(Debug)]
struct CountingConnector {
    world: Arc<SimWorld>,
    made: Arc<AtomicU32>,
}

fn channel(world: &Arc<SimWorld>, port: u16) -> Arc<AppChannel> {
    let host = "127.0.0.1".to_owned();
    let target = AppTarget { protocol: AppProtocol::Http, host, port, socket: None };
    AppChannel::new(target, ChannelSettings::default(), Arc::clone(world) as _)
}

impl PeerConnector for CountingConnector {
    fn connect<'a>(
        &'a self,
        _app_id: &'a str,
        _namespace: &'a str,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Arc<AppChannel>, CallError>> {
        self.made.fetch_add(1, SeqCst);
        let port = endpoint.name.rsplit(':').next().unwrap().parse().unwrap();
        if port >= 10_000 {
            // This endpoint never answers.
            return Box::pin(std::future::pending());
        }

        let way = if port == 666 {
            let source = std::io::ErrorKind::ConnectionRefused.into();
            Err(CallError::Connect { target: endpoint.name.to_string(), source })
        } else {
            Ok(channel(&self.world, port))
        };
        Box::pin(async { way })
    }
}

struct Fixture {
    world: Arc<SimWorld>,
    directory: Arc<Directory>,
    known: Arc<Known>,
    made: Arc<AtomicU32>,
}

fn fixture(settings: LookupSettings, with_connector: bool) -> Fixture {
    let world = SimWorld::new(1);
    let directory = Directory::new();
    let known = Arc::<Known>::default();
    let made = Arc::<AtomicU32>::default();
    let sources = Arc::new(Arc::clone(&known));
    directory.set_lookup(Some(Lookup::new(Arc::clone(&world) as _, sources, settings)));
    if with_connector {
        let ways = CountingConnector { world: Arc::clone(&world), made: Arc::clone(&made) };
        directory.set_peer_connector(Some(Box::new(ways)));
    }
    Fixture { world, directory, known, made }
}

impl Fixture {
    async fn find(&self, address: &str) -> Result<Arc<Instances>, CallError> {
        let deadline = Deadline::after(&*self.world, Duration::from_secs(20));
        match self.directory.find(address, "prod", deadline).await? {
            Target::App(instances) => Ok(instances),
            other => panic!("{other:?}"),
        }
    }

    async fn seconds(&self, seconds: u64) {
        self.world.sleep(Duration::from_secs(seconds)).await;
    }
}

fn endpoint(port: u16) -> Endpoint {
    Endpoint::at(SocketAddr::from(([10, 0, 0, 1], port)))
}

fn in_zone(port: u16, zone: &str, weight: u32) -> Endpoint {
    Endpoint { weight, zone: Some(zone.into()), ..endpoint(port) }
}

fn ports(instances: &Instances) -> Vec<u16> {
    instances.channels().iter().map(|channel| channel.target().port).collect()
}

#[tokio::test(start_paused = true)]
async fn the_first_call_waits_for_the_lookup_and_later_ones_use_the_cache() {
    let fixture = fixture(LookupSettings::default(), true);
    fixture.known.set_result("cart.prod", Ok(vec![endpoint(1), endpoint(2)]));
    let found = fixture.find("cart").await.unwrap();
    assert_eq!((ports(&found), found.app_id(), found.namespace()), (vec![1, 2], "cart", "prod"));
    let again = fixture.find("cart.prod").now_or_never().unwrap().unwrap();
    assert!(Arc::ptr_eq(&found, &again), "at once, and the same");
    assert_eq!((fixture.made.load(SeqCst), fixture.known.looks.load(SeqCst)), (2, 1));

    fixture.known.set_result("cart.prod", Ok(vec![endpoint(2), endpoint(3)]));
    fixture.seconds(31).await;
    fixture.find("cart").await.unwrap();
    fixture.seconds(1).await;
    let moved = fixture.find("cart").await.unwrap();
    assert_eq!(ports(&moved), [2, 3]);
    assert!(Arc::ptr_eq(&moved.channels()[0], &found.channels()[1]), "with its connections");
    assert_eq!(fixture.made.load(SeqCst), 3, "one way was new");

    fixture.known.set_result("cart.prod", Err("down"));
    fixture.seconds(120).await;
    fixture.find("cart").await.unwrap();
    fixture.seconds(5).await;
    assert_eq!(ports(&fixture.find("cart").await.unwrap()), [2, 3], "stale, and callable");
}

#[tokio::test(start_paused = true)]
async fn an_unknown_app_is_distinguished_from_a_failed_lookup() {
    let fixture = fixture(LookupSettings::default(), true);
    assert!(matches!(fixture.find("absent").await, Err(CallError::NotFound { .. })));
    fixture.known.set_result("cart.prod", Err("the DNS server is silent"));
    let unknown = fixture.find("cart").await.unwrap_err();
    assert!(matches!(unknown, CallError::Unresolved { .. }), "{unknown}");
    assert!(unknown.to_string().contains("the DNS server is silent"), "{unknown}");
    fixture.known.set_result("cart.prod", Ok(vec![endpoint(1)]));
    fixture.seconds(2).await;
    assert_eq!(ports(&fixture.find("cart").await.unwrap()), [1], "soon after it is known");

    fixture.known.set_result("shop.prod", Ok(vec![endpoint(666)]));
    let refused = fixture.find("shop").await.unwrap_err();
    assert!(refused.to_string().contains("cannot connect to 10.0.0.1:666"), "{refused}");
    fixture.known.set_result("half.prod", Ok(vec![endpoint(666), endpoint(7)]));
    assert_eq!(ports(&fixture.find("half").await.unwrap()), [7], "one way is enough");
}

#[tokio::test(start_paused = true)]
async fn unreachable_endpoints_do_not_block_reachable_ones() {
    let fixture = fixture(LookupSettings::default(), true);
    let dead = (10_000..10_040).map(endpoint);
    fixture.known.set_result("cart.prod", Ok(dead.chain([endpoint(1), endpoint(2)]).collect()));

    // The reachable endpoints may come after forty unreachable ones; the next lookup begins with those not yet tried.
    drop(fixture.find("cart").await);
    fixture.seconds(12).await;
    drop(fixture.find("cart").await);
    fixture.seconds(12).await;
    let began = fixture.world.mono();
    let mut found = ports(&fixture.find("cart").await.unwrap());
    found.sort_unstable();
    assert_eq!(found, [1, 2]);
    assert!(fixture.world.mono().since(began) < Duration::from_millis(10), "kept");

    fixture.known.set_result("shop.prod", Ok(vec![endpoint(3), endpoint(10_000)]));
    let began = fixture.world.mono();
    assert_eq!(ports(&fixture.find("shop").await.unwrap()), [3]);
    let took = fixture.world.mono().since(began);
    assert!(took < Duration::from_secs(1), "the one that answers is not kept waiting: {took:?}");
}

#[tokio::test(start_paused = true)]
async fn without_a_connector_the_error_says_so() {
    let fixture = fixture(LookupSettings::default(), false);
    fixture.known.set_result("cart.prod", Ok(vec![endpoint(1)]));
    let refused = fixture.find("cart").await.unwrap_err();
    assert!(matches!(refused, CallError::NoRouteToPeer { .. }), "{refused}");
    let told = refused.to_string();
    assert!(told.contains("10.0.0.1:1") && told.contains("identity"), "{told}");
    assert!(matches!(fixture.find("absent").await, Err(CallError::NotFound { .. })));
}

#[tokio::test(start_paused = true)]
async fn the_cache_is_bounded_and_evicts_idle_names() {
    let settings = LookupSettings {
        names_max: 2,
        idle_for: Duration::from_secs(60),
        ..LookupSettings::default()
    };
    let fixture = fixture(settings, true);
    for (port, app) in [(1, "a"), (2, "b"), (3, "c")] {
        fixture.known.set_result(&format!("{app}.prod"), Ok(vec![endpoint(port)]));
        fixture.find(app).await.unwrap();
        fixture.seconds(1).await;
    }

    let known = || fixture.directory.apps().into_iter().map(|(app, ..)| app).collect::<Vec<_>>();
    assert_eq!(known(), ["b", "c"], "the one used longest ago made room");
    fixture.seconds(50).await;
    fixture.find("c").await.unwrap();
    fixture.seconds(45).await;
    assert_eq!(known(), ["c"], "b was not called for a minute");
    fixture.seconds(120).await;
    assert!(known().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_idle_name_stays_while_its_source_is_down() {
    let settings =
        LookupSettings { idle_for: Duration::from_secs(60), ..LookupSettings::default() };
    let fixture = fixture(settings, true);
    fixture.known.set_result("cart.prod", Ok(vec![endpoint(1)]));
    fixture.find("cart").await.unwrap();
    fixture.known.set_result("cart.prod", Err("down"));
    fixture.find("cart").await.unwrap();

    fixture.seconds(600).await;
    assert_eq!(ports(&fixture.find("cart").await.unwrap()), [1]);

    fixture.known.set_result("cart.prod", Ok(vec![endpoint(1)]));
    fixture.seconds(600).await;
    assert!(fixture.directory.apps().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_id_alone_finds_an_app_of_another_namespace_on_this_machine() {
    let fixture = fixture(LookupSettings::default(), true);
    let own = channel(&fixture.world, 8);
    let here = fixture.directory.register("cart", "dev", Arc::clone(&own));
    let found = fixture.find("cart").await.unwrap();
    assert_eq!((ports(&found), found.namespace()), (vec![8], "dev"));
    assert!(matches!(fixture.find("cart.prod").await, Err(CallError::NotFound { .. })));

    // An app in the caller's own namespace comes first, even on another host.
    fixture.known.set_result("cart.prod", Ok(vec![endpoint(1)]));
    fixture.seconds(60).await;
    drop(fixture.find("cart").await);
    fixture.seconds(5).await;
    assert_eq!(fixture.find("cart").await.unwrap().namespace(), "prod");
    drop(here);
    // An app of another host is found by its full name only.
    fixture.known.set_result("shop.dev", Ok(vec![endpoint(2)]));
    assert!(fixture.find("shop.dev").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_higher_priority_value_is_used_only_for_failover() {
    let fixture = fixture(LookupSettings::default(), true);
    let spare = Endpoint { priority: 20, ..endpoint(9) };
    fixture.known.set_result("cart.prod", Ok(vec![spare, endpoint(1), endpoint(2)]));
    let found = fixture.find("cart").await.unwrap();
    assert_eq!(ports(&found), [1, 2, 9]);
    let pick = || found.pick(&[], &Requirements::default()).unwrap().target().port;
    assert!((0..20).all(|_| pick() != 9));
    found.channels()[..2].iter().for_each(|channel| channel.set_healthy(false));
    assert_eq!(pick(), 9);
}

#[tokio::test(start_paused = true)]
async fn local_instances_come_first_then_the_own_zone_then_the_rest() {
    let zone = Some("a".into());
    let fixture = fixture(LookupSettings { zone, ..LookupSettings::default() }, true);
    let near = vec![in_zone(1, "b", 1), in_zone(2, "a", 3), in_zone(3, "a", 1)];
    fixture.known.set_result("cart.prod", Ok(near));
    let own = channel(&fixture.world, 8);
    let second = channel(&fixture.world, 9);
    let _own = fixture.directory.register("cart", "prod", Arc::clone(&own));
    let _second = fixture.directory.register("cart", "prod", Arc::clone(&second));
    assert_eq!(ports(&fixture.find("cart").await.unwrap()), [8, 9], "no call waits");
    fixture.seconds(1).await;
    let found = fixture.find("cart").await.unwrap();
    assert_eq!(ports(&found), [8, 9, 2, 3, 1]);

    let picks = |times: usize| -> HashMap<u16, usize> {
        (0..times).fold(HashMap::new(), |mut picks, _| {
            *picks
                .entry(found.pick(&[], &Requirements::default()).unwrap().target().port)
                .or_default() += 1;
            picks
        })
    };
    assert_eq!(picks(10), HashMap::from([(8, 5), (9, 5)]));

    own.set_healthy(false);
    second.set_healthy(false);
    let spilled = picks(400);
    assert_eq!(spilled.values().sum::<usize>(), 400);
    assert!((295..=305).contains(&spilled[&2]) && !spilled.contains_key(&1), "{spilled:?}");
    let tried: Vec<_> = found.channels()[2..4].to_vec();
    assert_eq!(found.pick(&tried, &Requirements::default()).unwrap().target().port, 1);
}
