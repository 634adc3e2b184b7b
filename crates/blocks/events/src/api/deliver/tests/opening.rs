//! A stream whose broker has not yet confirmed its subscription.

use super::{Fixture, Subscriptions, event};
use crate::{
    AnyBroker, External, ExternalBroker, NewMessage, PublishError, Reader, SubscribeError,
    api::deliver::StreamOpening,
};
use futures_util::StreamExt;
use outrigger_kernel::{BoxFuture, Deadline};
use std::{future::pending, sync::Arc};
use tokio_util::sync::CancellationToken;

/// A broker at an address that never responds.
struct Silent {
    asked: CancellationToken,
}

impl ExternalBroker for Silent {
    fn publish<'a>(
        &'a self,
        _: &'a str,
        _: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(pending())
    }

    fn read<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        self.asked.cancel();
        Box::pin(pending())
    }
}

#[tokio::test]
async fn it_opens_on_the_broker_that_a_reload_brings() {
    let fixture = Fixture::new();
    let asked = CancellationToken::new();
    let silent = Arc::new(Silent { asked: asked.clone() });
    let external = External::new(silent, fixture.world.clone(), "");
    let before = fixture.changed(|it| it.broker = AnyBroker::External(external));
    let subscriptions = Subscriptions::new(fixture.target(None));
    let opening = StreamOpening { topic: "orders".to_owned(), ..StreamOpening::default() };
    let reload = async {
        asked.cancelled().await;
        subscriptions.update_streams(&fixture.components());
    };
    let both = async { tokio::join!(subscriptions.open_stream(before, opening), reload).0 };
    let (mut events, _verdicts) = fixture.soon(both).await.unwrap();
    fixture.publish("orders", [event("1", "x")]).await;
    assert!(fixture.soon(events.next()).await.is_some());
}
