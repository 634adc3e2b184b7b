//! The end of a streaming subscription. The client writes HTTP/2 frames itself, since no library lets it choose which go into one write.

use anyhow::{Result, ensure};
use outrigger_proto::runtime::v1::{
    self as pb,
    subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType as RequestKind,
};
use outrigger_tests::{Node, Start, orders::post, wait::SOON};
use prost::Message;
use serde_json::json;
use std::{
    io::{Read, Write},
    net::{Shutdown, TcpStream},
};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
// Types of frames, flags and an error code, from RFC 9113.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const CANCEL: u32 = 8;
/// The only stream of each connection.
const STREAM: u32 = 1;

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    let stream = if kind == SETTINGS { 0 } else { STREAM };
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn head() -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "localhost"),
        (":path", "/dapr.proto.runtime.v1.Dapr/SubscribeTopicEventsAlpha1"),
        ("content-type", "application/grpc"),
    ] {
        // A literal field without indexing.
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    frame(HEADERS, END_HEADERS, &block)
}

fn message(kind: RequestKind) -> Vec<u8> {
    let request =
        pb::SubscribeTopicEventsRequestAlpha1 { subscribe_topic_events_request_type: Some(kind) };
    let encoded = request.encode_to_vec();
    let length = (encoded.len() as u32).to_be_bytes();
    let uncompressed = [0];
    frame(DATA, 0, &[&uncompressed[..], &length, &encoded].concat())
}

fn acknowledgement(id: &str) -> Vec<u8> {
    let processed =
        pb::SubscribeTopicEventsRequestProcessedAlpha1 { id: id.to_owned(), status: None };
    message(RequestKind::EventProcessed(processed))
}

/// Subscribes, and reads until the event `last` has come. Returns the connection, and what it has brought.
fn read_until(node: &Node, topic: &str, last: &str) -> Result<(TcpStream, String)> {
    let initial = pb::SubscribeTopicEventsRequestInitialAlpha1 {
        pubsub_name: "pubsub".to_owned(),
        topic: topic.to_owned(),
        ..Default::default()
    };
    let initial = message(RequestKind::InitialRequest(initial));
    let mut connection = TcpStream::connect(("127.0.0.1", node.ports.grpc))?;
    connection.set_read_timeout(Some(SOON))?;
    connection.write_all(&[PREFACE.to_vec(), frame(SETTINGS, 0, &[]), head(), initial].concat())?;

    let mut received = Vec::new();
    let mut buffer = [0; 4096];
    while !String::from_utf8_lossy(&received).contains(last) {
        let count = connection.read(&mut buffer)?;
        ensure!(count > 0, "the connection has ended");
        received.extend(&buffer[..count]);
    }
    Ok((connection, String::from_utf8_lossy(&received).into_owned()))
}

#[test]
fn acknowledgements_count_when_the_stream_ends_right_behind_them() -> Result<()> {
    let node = Start::sidecar("closing").components().ready()?;
    let half_close = frame(DATA, END_STREAM, &[]);
    let reset = frame(RST_STREAM, 0, &CANCEL.to_be_bytes());
    for (topic, ending) in [
        ("half-closed-and-reset", [half_close.as_slice(), &reset].concat()),
        ("half-closed", half_close),
        ("reset", reset),
        ("disconnected", Vec::new()),
    ] {
        for id in ["handled-1", "handled-2", "unanswered"] {
            let path = format!("/v1.0/publish/pubsub/{topic}?metadata.cloudevent.id={id}");
            post(&node, &path, &json!(1))?;
        }
        let (mut connection, _) = read_until(&node, topic, "unanswered")?;
        let disconnects = ending.is_empty();
        let last_write = [acknowledgement("handled-1"), acknowledgement("handled-2"), ending];
        connection.write_all(&last_write.concat())?;
        if disconnects {
            connection.shutdown(Shutdown::Write)?;
        }

        // Events come again in the order of their topic.
        let (_connection, again) = read_until(&node, topic, "unanswered")?;
        ensure!(!again.contains("handled-"), "{topic}: an acknowledged event has come again");
    }
    Ok(())
}
