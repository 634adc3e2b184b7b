//! An external service whose name has several addresses.

use super::servers::{Server, invocation, soon, text, within_long};
use crate::{
    Base, Body, CallError, CallOptions, CallPolicy, CanonicalPath, ConnectionLimits, HttpEndpoint,
    Invocation, Invoker, OutboundClient, OutboundSettings, ServiceLocation, Target, body,
    discovery::{
        DnsClient, DnsSettings,
        tests::dns_server::{A, SRV, Server as DnsServer, Zone, srv},
    },
};
use http::{Request, Response};
use hyper::body::Incoming;
use outrigger_kernel::World;
use outrigger_resilience::{BalanceSettings, OutlierSettings, Policy, Strategy};
use outrigger_sim::SimWorld;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

struct Fixture {
    world: Arc<SimWorld>,
    invoker: Arc<Invoker>,
    target: Target,
}

/// Answers with its own name, or fails.
fn named(
    name: &'static str,
    status: u16,
) -> impl Fn(Request<Incoming>) -> std::future::Ready<Response<Body>> + Clone + Send + Sync + 'static
{
    move |_| std::future::ready(Response::builder().status(status).body(body::full(name)).unwrap())
}

impl Fixture {
    /// `shop.example` at `port` of these addresses.
    fn new(world: &Arc<SimWorld>, addresses: &[&str], port: u16) -> Self {
        let hosts = addresses.iter().map(|address| format!("{address} shop.example\n")).collect();
        let own: Arc<dyn World> = Arc::clone(world) as _;
        let dns = DnsClient::new(Arc::clone(&own), DnsSettings { hosts, ..DnsSettings::default() });
        Self::asking(world, &dns, port, ServiceLocation::Url)
    }

    fn asking(
        world: &Arc<SimWorld>,
        dns: &DnsClient,
        port: u16,
        location: ServiceLocation<'_>,
    ) -> Self {
        let own: Arc<dyn World> = Arc::clone(world) as _;
        let mut client = OutboundClient::with_proxies(
            OutboundSettings::default(),
            crate::http_client::Proxies::of(&[]),
            Arc::clone(&own),
        );
        Arc::get_mut(&mut client).unwrap().dns = dns.clone();

        let base = Base::parse(&format!("http://shop.example:{port}")).unwrap();
        let limits = ConnectionLimits::default();
        let external = client.external("shop", &base, None, location, limits);
        let endpoint = HttpEndpoint {
            name: "shop".to_owned(),
            base,
            headers: Vec::new(),
            tls: None,
            own: Some(external),
        };
        let invoker = Invoker::new(client, own);
        Self { world: Arc::clone(world), invoker, target: Target::Endpoint(Arc::new(endpoint)) }
    }

    async fn call(&self, policy: Option<&CallPolicy>) -> Result<Response<Body>, CallError> {
        let path = CanonicalPath::parse("x").unwrap();
        let answer = self.invoker.invoke(Invocation {
            policy,
            ..invocation(&self.target, &path, body::full("{}"), within_long(&self.world))
        });
        soon(&self.world, answer).await
    }

    /// Makes `count` calls; returns how many each server answered.
    async fn count_responses(
        &self,
        count: usize,
        policy: Option<&CallPolicy>,
    ) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for _ in 0..count {
            let answer = self.call(policy).await.unwrap();
            *counts.entry(text(answer.into_body()).await).or_default() += 1;
        }
        counts
    }
}

#[tokio::test]
async fn calls_rotate_over_the_addresses_and_a_refusing_one_fails_none() {
    let world = SimWorld::new(1);
    let one = Server::http1(&world, named("one", 200)).await;
    let port = one.address.port();
    let two = Server::http1_at(&world, ([127, 0, 0, 2], port).into(), named("two", 200)).await;
    // Nothing listens at the address of the other family.
    let fixture = Fixture::new(&world, &["::1", "127.0.0.1", "127.0.0.2"], port);
    fixture.count_responses(1, None).await;
    let counts = fixture.count_responses(20, None).await;
    assert_eq!((counts["one"], counts["two"]), (10, 10));
    assert_eq!((one.accepted(), two.accepted()), (1, 1), "the first connection is used on");
    drop(two);
    assert_eq!(fixture.count_responses(20, None).await["one"], 20);
}

#[tokio::test]
async fn an_address_that_fails_is_ejected() {
    let world = SimWorld::new(1);
    let one = Server::http1(&world, named("one", 200)).await;
    let at = |last| ([127, 0, 0, last], one.address.port()).into();
    let _two = Server::http1_at(&world, at(2), named("two", 200)).await;
    let _ill = Server::http1_at(&world, at(3), named("ill", 503)).await;
    let fixture =
        Fixture::new(&world, &["127.0.0.1", "127.0.0.2", "127.0.0.3"], one.address.port());
    let balance = BalanceSettings {
        strategy: Strategy::RoundRobin,
        outliers: Some(OutlierSettings { consecutive_failures: 3, ..OutlierSettings::default() }),
        slow_start: Duration::ZERO,
        ..BalanceSettings::default()
    };

    let policy = CallPolicy::new(Policy::default(), 10)
        .with(CallOptions { balance: Some(balance), ..CallOptions::default() });
    let counts = fixture.count_responses(60, Some(&policy)).await;
    assert_eq!(counts["ill"], 3, "{counts:?}");
    assert!(counts["one"] > 20 && counts["two"] > 20, "{counts:?}");
}

#[tokio::test]
async fn srv_records_give_endpoints_and_their_shares() {
    let world = SimWorld::new(1);
    let one = Server::http1(&world, named("one", 200)).await;
    let two = Server::http1(&world, named("two", 200)).await;
    let at = |server: &Server, weight, host| srv(1, weight, server.address.port(), host);
    let zone = Zone {
        records: vec![
            ("_http._tcp.shop.example", SRV, 60, at(&one, 3, "one.example")),
            ("_http._tcp.shop.example", SRV, 60, at(&two, 1, "two.example")),
            ("one.example", A, 60, vec![127, 0, 0, 1]),
            ("two.example", A, 60, vec![127, 0, 0, 1]),
        ],
        ..Zone::default()
    };

    let server = DnsServer::start(zone).await;
    let dns = server.client(DnsSettings::default());
    let records = ServiceLocation::Records("_http._tcp.shop.example.");
    let fixture = Fixture::asking(&world, &dns, 1, records);
    let balanced = CallPolicy::new(Policy::default(), 10).with(CallOptions {
        balance: Some(BalanceSettings {
            strategy: Strategy::RoundRobin,
            slow_start: Duration::ZERO,
            ..BalanceSettings::default()
        }),
        ..CallOptions::default()
    });

    for policy in [None, Some(&balanced)] {
        fixture.count_responses(1, policy).await;
        let counts = fixture.count_responses(80, policy).await;
        assert!((55..=65).contains(&counts["one"]), "{counts:?}");
    }

    let nowhere = Fixture::asking(&world, &dns, 1, ServiceLocation::Records("_none._tcp.example."));
    let refused = nowhere.call(None).await.unwrap_err();
    assert!(refused.to_string().contains("SRV"), "{refused}");
    assert!(refused.nothing_sent());
}
