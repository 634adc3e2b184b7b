//! An app that restarts: it comes back as another instance, and calls that were made meanwhile find it.

use super::servers::{Server, invocation, pieces, soon, text, within_long};
use crate::{
    AccessList, AppChannel, AppProtocol::Http, Body, CallError, CallPolicy, CanonicalPath,
    Directory, Invocation, Invoker, OutboundClient, OutboundSettings, Registration, access::Action,
    body,
};
use bytes::Bytes;
use http::Response;
use http_body::Frame;
use outrigger_kernel::{Kind, World};
use outrigger_resilience::{Backoff, BalanceSettings, Matching, Policy, Retry};
use outrigger_sim::SimWorld;
use std::{sync::Arc, time::Duration};

struct Fixture {
    world: Arc<SimWorld>,
    directory: Arc<Directory>,
    invoker: Arc<Invoker>,
}

fn every(delay: Duration, max_retries: Option<u32>) -> Retry {
    Retry { backoff: Backoff::Constant { delay }, max_retries, matching: Matching::default() }
}

const SHORTLY: Duration = Duration::from_millis(10);

fn for_ever() -> CallPolicy {
    CallPolicy::new(Policy { retry: Some(every(SHORTLY, None)), ..Policy::default() }, 10)
}

impl Fixture {
    fn new() -> Self {
        let world = SimWorld::new(1);
        let outbound = OutboundClient::new(OutboundSettings::default(), world.clone());
        let invoker = Invoker::new(outbound, world.clone());
        Self { world, directory: Directory::new(), invoker }
    }

    async fn open(&self, says: &'static str) -> (Server, Arc<AppChannel>, Registration) {
        let server =
            Server::http1(&self.world, move |_| async move { Response::new(body::full(says)) });
        let server = server.await;
        let channel = server.channel(&self.world, Http);
        let registration = self.directory.register("shop", "default", channel.clone());
        (server, channel, registration)
    }

    async fn call(
        &self,
        policy: Option<&CallPolicy>,
        reconnect: Option<&Retry>,
        body: Body,
    ) -> Result<String, CallError> {
        let target = self.directory.resolve("shop", "default")?;
        let path = CanonicalPath::parse("/order").unwrap();
        let call = self.invoker.invoke(Invocation {
            policy,
            reconnect,
            ..invocation(&target, &path, body, within_long(&self.world))
        });
        Ok(text(soon(&self.world, call).await?.into_body()).await)
    }

    /// Makes a call, and starts the app again once the call has found it gone.
    async fn call_meanwhile(
        &self,
        policy: Option<&CallPolicy>,
        reconnect: Option<&Retry>,
        body: Body,
    ) -> Result<String, CallError> {
        let (answer, _open) = tokio::join!(self.call(policy, reconnect, body), async {
            self.world.sleep(SHORTLY * 5).await;
            self.open("again").await
        });
        answer
    }
}

#[tokio::test]
async fn a_call_waits_for_an_app_that_restarts_as_its_policy_says() {
    let fixture = Fixture::new();
    let unknown = fixture.call(None, None, body::full("x")).await.unwrap_err();
    assert_eq!(unknown.kind(), Kind::NotFound);
    drop(fixture.open("before").await);

    let unavailable = fixture.call(None, None, body::full("x")).await.unwrap_err();
    assert!(matches!(&unavailable, CallError::Away { app } if app == "shop"), "{unavailable}");
    assert_eq!((unavailable.kind(), unavailable.nothing_sent()), (Kind::Unavailable, true));
    let stream = || pieces([Frame::data(Bytes::from("x")), Frame::data(Bytes::from("y"))]);
    let policy = for_ever();
    for sent in [body::full("x"), stream()] {
        let answer = fixture.call_meanwhile(Some(&policy), None, sent).await;
        assert_eq!(answer.unwrap(), "again");
    }

    let balanced = for_ever().with(crate::CallOptions {
        balance: Some(BalanceSettings::default()),
        ..crate::CallOptions::default()
    });
    let answer = fixture.call_meanwhile(Some(&balanced), None, body::full("x")).await;
    assert_eq!(answer.unwrap(), "again");

    // Without a policy, the default reconnect bridges only a short gap.
    let short = every(SHORTLY, Some(100));
    let answer = fixture.call_meanwhile(None, Some(&short), stream()).await;
    assert_eq!(answer.unwrap(), "again");
    let never = every(Duration::from_millis(1), Some(3));
    assert!(matches!(
        fixture.call(None, Some(&never), body::full("x")).await,
        Err(CallError::Away { .. })
    ));
}

#[tokio::test]
async fn a_call_that_found_a_closed_port_finds_the_new_one() {
    let fixture = Fixture::new();
    for balance in [None, Some(BalanceSettings::default())] {
        let (server, _, registration) = fixture.open("before").await;
        drop(server);
        let options = crate::CallOptions { balance, ..crate::CallOptions::default() };
        let policy = for_ever().with(options);
        let calling = fixture.call(Some(&policy), None, body::full("x"));
        let (answer, _open) = tokio::join!(calling, async {
            fixture.world.sleep(SHORTLY * 5).await;
            drop(registration);
            fixture.open("elsewhere").await
        });
        assert_eq!(answer.unwrap(), "elsewhere");
    }
}

#[tokio::test]
async fn the_access_list_of_the_restarted_instance_applies() {
    let fixture = Fixture::new();
    drop(fixture.open("before").await);
    let policy = for_ever();
    let (answer, _open) = tokio::join!(fixture.call(Some(&policy), None, body::full("x")), async {
        let (server, channel, _) = fixture.open("closed").await;
        channel.set_access(Some(Arc::new(AccessList::new(Some(Action::Deny), Vec::new()))));
        fixture.world.sleep(SHORTLY * 3).await;
        (server, fixture.directory.register("shop", "default", channel))
    });
    assert_eq!(answer.unwrap_err().kind(), Kind::Forbidden);
}
