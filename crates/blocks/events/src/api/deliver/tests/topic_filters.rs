//! Patterns on a broker that matches them itself.

use super::{
    Fixture, Subscriptions, TIMEOUT, event,
    http_server::HttpServer,
    serving::{not_served, wants},
    streams::{next, open, opening},
};
use crate::{
    AnyBroker, ConnectorError, External, ExternalBroker, NewMessage, PublishError, Reader, Receipt,
    Received, SubscribeError,
};
use outrigger_calls::AppProtocol;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resources::TopicScopes;
use outrigger_sim::SimWorld;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The topics of the events that each reader gets.
const TOPICS: [&str; 3] = ["orders/secret", "orders/eu", "orders/us"];

struct Filtering;

/// Like an MQTT session with room for one message: the next comes only after an acknowledgement.
struct Session {
    waiting: parking_lot::Mutex<std::array::IntoIter<&'static str, 3>>,
    room: Semaphore,
}

impl ExternalBroker for Filtering {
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
        filter: &'a str,
        group: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        assert_eq!((filter, group), ("orders/+", "app"));
        let session = Session { waiting: TOPICS.into_iter().into(), room: Semaphore::new(1) };
        Box::pin(async { Ok(Arc::new(session) as _) })
    }

    fn takes_topic_filters(&self) -> bool {
        true
    }

    fn topic_of<'a>(&self, message: &'a Received) -> Option<&'a str> {
        Some(&message.id)
    }
}

impl Reader for Session {
    fn next(&self, _: usize) -> BoxFuture<'_, Result<Vec<Received>, ConnectorError>> {
        Box::pin(async {
            self.room.acquire().await.unwrap().forget();
            let topic = self.waiting.lock().next();
            let Some(topic) = topic else { return std::future::pending().await };
            let data = event(topic, "x").into();
            Ok(vec![Received { id: topic.to_owned(), data, ..Received::default() }])
        })
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        self.room.add_permits(receipts.len());
        Box::pin(async { Ok(()) })
    }
}

fn fixture(scopes: TopicScopes) -> Fixture {
    Fixture::with(|component| {
        let external = External::new(Arc::new(Filtering), SimWorld::new(1), "");
        component.broker = AnyBroker::External(external);
        component.scopes = scopes;
    })
}

#[tokio::test]
async fn a_route_gets_the_real_topics_within_its_scopes_and_unusable_filters_say_why() {
    const LIST: &str = r#"[
        {"pubsubname":"broker","topic":"orders/+","route":"/orders"},
        {"pubsubname":"broker","topic":"orders.*","route":"/dots"},
        {"pubsubname":"broker","topic":"orders/#","route":"/loop","deadLetterTopic":"orders/dead"},
        {"pubsubname":"broker","topic":"staff/#","route":"/staff"}]"#;
    let allowed = ["orders/eu".to_owned(), "orders/us".to_owned()].into();
    let fixture = fixture(TopicScopes { allowed, ..TopicScopes::default() });
    let mut server = HttpServer::start(&fixture, wants(LIST)).await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    fixture.soon(subscriptions.start(Vec::new(), fixture.components(), None)).await;

    for topic in ["orders/eu", "orders/us"] {
        assert_eq!(server.call(&fixture).await.json()["topic"], topic);
    }

    let refused = not_served(&subscriptions);
    let reasons = ["no pattern of MQTT", "outside the pattern", "may not subscribe"];
    assert_eq!(refused.len(), reasons.len(), "{refused:?}");
    for ((topic, reason), expected) in refused.iter().zip(reasons) {
        assert!(reason.contains(expected), "{topic}: {reason}");
    }
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
    assert!(server.is_quiet());
}

#[tokio::test]
async fn so_does_a_stream() {
    let protected = ["orders/secret".to_owned()].into();
    let fixture = fixture(TopicScopes { protected, ..TopicScopes::default() });
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders/+")).await;

    for topic in ["orders/eu", "orders/us"] {
        let received = next(&fixture, &mut events).await;
        assert_eq!(received.topic, topic);
        assert!(judge.settle(&received.id, 0));
    }
}
