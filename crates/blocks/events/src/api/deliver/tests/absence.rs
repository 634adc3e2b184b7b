//! An app that is dead leaves its share of an external broker's events to its other instances.

use super::{
    Fixture, TIMEOUT, declared, event,
    http_server::{Call, HttpServer},
    route,
};
use crate::{
    AnyBroker, ConnectorError, External, ExternalBroker, NewMessage, PublishError, Reader, Receipt,
    Received, SubscribeError,
};
use outrigger_calls::{AppProtocol, Health};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_sim::SimWorld;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// A group that counts its members, and has one event for each once it is `filled`.
#[derive(Clone, Default)]
struct Group {
    members: watch::Sender<u32>,
    filled: watch::Sender<bool>,
}

/// A member, and whether it has read its event.
struct Member(Group, AtomicBool);

impl ExternalBroker for Group {
    fn publish<'a>(
        &'a self,
        _: &'a str,
        _: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        unreachable!("nothing becomes a dead letter")
    }

    fn read<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        self.members.send_modify(|count| *count += 1);
        Box::pin(async { Ok(Arc::new(Member(self.clone(), false.into())) as _) })
    }
}

impl Reader for Member {
    fn next(&self, _: usize) -> BoxFuture<'_, Result<Vec<Received>, ConnectorError>> {
        Box::pin(async {
            drop(self.0.filled.subscribe().wait_for(|filled| *filled).await);
            if self.1.swap(true, Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
            Ok(vec![Received { data: event("1", "x").into(), ..Received::default() }])
        })
    }

    fn settle(&self, _: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        Box::pin(async { Ok(()) })
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.0.members.send_modify(|count| *count -= 1);
    }
}

/// Lets `seconds` pass at once, in steps between which sockets are served.
async fn skip(fixture: &Fixture, seconds: u32) {
    for _ in 0..seconds * 2 {
        tokio::time::pause();
        tokio::time::advance(Duration::from_millis(500)).await;
        tokio::time::resume();
        fixture.world.sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn an_app_that_is_gone_or_hangs_leaves_its_group_until_it_is_back() {
    for hangs in [false, true] {
        let group = Group::default();
        let external = External::new(Arc::new(group.clone()), SimWorld::new(1), "");
        let fixture = Fixture::with(|it| it.broker = AnyBroker::External(external));
        let answer = |_: &Call| (200, String::new());
        let mut server = HttpServer::start(&fixture, answer).await;
        let port = server.port;
        let (verdict, health) = watch::channel(Health::Healthy);
        let mut target = fixture.target(Some(fixture.channel(AppProtocol::Http, port)));
        target.ask_for_subscriptions = false;

        let subscriptions = super::Subscriptions::new(target);
        let files = declared(&[("orders", &route("/o"))]);
        let health = hangs.then_some(health);
        fixture.soon(subscriptions.start(files, fixture.components(), health)).await;
        server.permits.forget_permits(usize::MAX);
        if hangs {
            group.filled.send_replace(true);
            server.call(&fixture).await;
            verdict.send_replace(Health::Unhealthy);
        }

        drop(server);
        skip(&fixture, 1).await;
        group.filled.send_replace(true);
        skip(&fixture, if hangs { 45 } else { 5 }).await;
        assert_eq!(*group.members.borrow(), 1, "a restart causes no rebalance");
        skip(&fixture, 25).await;
        assert_eq!(*group.members.borrow(), 0, "hangs: {hangs}");

        let mut server = HttpServer::start_on(&fixture, port, answer).await;
        verdict.send_replace(Health::Healthy);
        assert_eq!(server.call(&fixture).await.event_id(), "1");
        fixture.soon(subscriptions.stop(TIMEOUT)).await;
    }
}
