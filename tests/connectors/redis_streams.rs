//! What is particular to subscriptions on Redis.

use crate::{
    component::{due, world},
    pubsub::{self, Recorder, message},
};
use anyhow::Result;
use outrigger_events::SubscribeOptions;
use outrigger_kernel::World;
use outrigger_tests::{eventually, servers::Redis, wait::SOON};
use std::sync::Arc;
use tokio::{
    io::copy,
    net::{TcpListener, TcpStream},
};

/// Passes connections on to `server`, and never tells it that a client has left.
async fn lingering_proxy(listener: TcpListener, server: String) {
    while let Ok((mut client, _)) = listener.accept().await {
        let mut server = TcpStream::connect(&server).await.unwrap();
        let carry = async move {
            let (mut from_client, mut to_client) = client.split();
            let (mut from_server, mut to_server) = server.split();
            drop(tokio::join!(
                copy(&mut from_client, &mut to_server),
                copy(&mut from_server, &mut to_client)
            ));
        };
        drop(world().spawn("connection", Box::pin(carry)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_a_read_gets_after_its_subscription_has_ended_is_given_back() -> Result<()> {
    let redis = Redis::start(&[])?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    drop(world().spawn("proxy", Box::pin(lingering_proxy(listener, redis.address()))));
    let entries =
        [("redisHost", &*address), ("processingTimeout", "1h"), ("redeliverInterval", "1s")];
    let broker = pubsub::open("pubsub.redis", &entries);
    let recorder = Recorder::acks(0);
    let subscribe =
        || broker.subscribe(SubscribeOptions::new("orders", "app"), Arc::clone(&recorder) as _);

    let first = subscribe().await?;
    eventually("a blocked read", || {
        redis.cli(&["INFO", "clients"]).ok()?.find("blocked_clients:1")
    });
    first.stop(SOON).await;
    broker.publish("orders", vec![message("late")], due()).await?;
    let _second = subscribe().await?;
    assert_eq!(recorder.received(1).await?, ["late"]);
    Ok(())
}
