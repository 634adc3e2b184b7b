//! RabbitMQ and the runtime disagree on whether a consumer exists, because one of the server's frames is late or missing.

use anyhow::Result;
use outrigger_tests::{
    App, Node, Reply, Start, app::subscriptions, components::component, orders::post,
    servers::RabbitMq, wait,
};
use serde_json::{Value, json};
use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::Once,
    thread,
    time::Duration,
};

/// The first bytes of a method's frame: its class and its number.
const CONSUME_OK: [u8; 4] = [0, 60, 0, 21];
const CANCEL: [u8; 4] = [0, 60, 0, 30];
const SUBSCRIBED_WITHIN: Duration = Duration::from_secs(60);
const EVENTS: usize = 4;

/// Sees the payload of each frame from the server, and returns whether it is passed on.
type Filter = fn(&[u8]) -> bool;

fn copy_frames(mut server: &TcpStream, mut client: &TcpStream, passes: Filter) -> io::Result<()> {
    loop {
        let mut header = [0; 7];
        server.read_exact(&mut header)?;
        let [_kind, _, _, size @ ..] = header;
        let mut payload_and_end = vec![0; u32::from_be_bytes(size) as usize + 1];
        server.read_exact(&mut payload_and_end)?;
        if passes(&payload_and_end) {
            client.write_all(&[&header[..], &payload_and_end].concat())?;
        }
    }
}

fn relay(client: &TcpStream, passes: Filter) -> Result<()> {
    let server = TcpStream::connect(("127.0.0.1", RabbitMq::shared()?.port))?;
    thread::scope(|scope| {
        scope.spawn(|| copy_frames(&server, client, passes));
        drop(io::copy(&mut &*client, &mut &server));
        Ok(server.shutdown(Shutdown::Both)?)
    })
}

/// An app that has subscribed to `topic` through a proxy.
#[expect(clippy::disallowed_methods, reason = "the proxy runs until the tests end")]
fn start(topic: &str, passes: Filter) -> Result<(App, Node)> {
    RabbitMq::shared()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let host = format!("amqp://{}", listener.local_addr()?);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay(&client, passes));
        }
    });
    let list = subscriptions("bus", &[topic]);
    let app = App::start(move |incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&list),
        path if path.starts_with("/on/") => Reply::verdict("SUCCESS"),
        _ => Reply::status(404),
    })?;
    let entries = [("host", &*host), ("deletedWhenUnused", "false"), ("heartBeat", "60s")];
    let file = component("bus", "pubsub.rabbitmq", "v1", &entries);
    let node = Start::sidecar("shop").resource("bus.yaml", &file).app_port(app.port).ready()?;
    wait::within(SUBSCRIBED_WITHIN, "the subscription", || {
        node.log().find(r#""msg":"subscribed""#)
    });
    Ok((app, node))
}

fn expect_delivery(app: &App, node: &Node, topic: &str) -> Result<()> {
    for number in 0..EVENTS {
        post(node, &format!("/v1.0/publish/bus/{topic}"), &json!(number))?;
    }
    drop(app.wait_for(&format!("/on/{topic}"), EVENTS));
    Ok(())
}

#[test]
#[ignore = "a long form"]
fn a_consumer_that_is_confirmed_too_late_takes_no_events() -> Result<()> {
    const PAST_THE_TIMEOUT: Duration = Duration::from_secs(17);
    static FIRST: Once = Once::new();
    let (app, node) = start("late", |payload| {
        if payload.starts_with(&CONSUME_OK) {
            FIRST.call_once(|| thread::sleep(PAST_THE_TIMEOUT));
        }
        true
    })?;
    expect_delivery(&app, &node, "late")
}

#[test]
#[ignore = "a long form"]
fn a_consumer_that_is_not_told_of_a_deletion_joins_the_next_queue() -> Result<()> {
    let (app, node) = start("untold", |payload| !payload.starts_with(&CANCEL))?;
    let server = RabbitMq::shared()?;
    server.ask("DELETE", "queues/%2F/shop-untold", &Value::Null)?;
    server.make_group("untold", "shop")?;
    expect_delivery(&app, &node, "untold")
}
