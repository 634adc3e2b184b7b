//! Tests how the lock commands handle scripted responses of a runtime.

use super::{
    LockName,
    health::HealthCheck,
    held::{LockedCommand, Requeue},
};
use outrigger_command::client::Client;
use outrigger_kernel::{Deadline, TokioWorld, within};
use std::{sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

const GRANTED: &str = r#"{"success":true,"fencingToken":7}"#;

/// A mock runtime that sends these responses, one per request, and then stops listening.
async fn runtime(responses: Vec<(u16, &'static str)>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    #[expect(clippy::disallowed_methods, reason = "a test's own task")]
    tokio::spawn(async move {
        // Connections stay open, but each serves only one request.
        let mut open = Vec::new();
        for (status, body) in responses {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            // Every request body is a JSON object, so it ends with a brace.
            while !request.ends_with(b"}") {
                assert!(stream.read_buf(&mut request).await.unwrap() > 0);
            }
            let head = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            stream.write_all((head + body).as_bytes()).await.unwrap();
            open.push(stream);
        }
        drop(listener);
        std::future::pending::<()>().await;
    });
    port
}

/// Takes the lock; returns its token, or the failure.
async fn take(requeue: Requeue, responses: Vec<(u16, &'static str)>) -> Result<u64, String> {
    let world = TokioWorld::new();
    let port = runtime(responses).await;
    let client = Client::new(port, None, Duration::from_secs(5), Arc::clone(&world) as _);
    let lock_name = LockName { store: "s".to_owned(), resource: "r".to_owned() };
    let owner = "o".to_owned();
    let ttl = Duration::from_secs(5);
    let command = Vec::new();
    let health = HealthCheck::default();
    let holding = LockedCommand { lock_name, owner, ttl, wait: None, requeue, command, health };
    let taken = holding.take(&client, &*world);
    let taken = within(&*world, Deadline::after(&*world, Duration::from_secs(30)), taken).await;
    let taken = taken.expect("there is an answer for every request");
    taken.map(|lock| lock.token).map_err(|failure| failure.to_string())
}

#[tokio::test]
async fn a_candidate_retries_after_store_errors() {
    let silent = r#"{"errorCode":"ERR_TRY_LOCK","message":"no answer"}"#;
    let renewed = (200, GRANTED);
    // The lock is granted, and then the store fails again during the first renewal.
    let responses =
        vec![(504, silent), (500, silent), (429, ""), (200, GRANTED), (503, silent), renewed];
    assert_eq!(take(Requeue::Yes, responses).await, Ok(7));
}

#[tokio::test]
async fn permanent_errors_and_plain_locks_are_not_retried() {
    let unknown = r#"{"errorCode":"ERR_LOCK_STORE_NOT_FOUND","message":"no such store"}"#;
    let none = r#"{"errorCode":"ERR_LOCK_STORE_NOT_CONFIGURED","message":"there is none"}"#;
    let silent = r#"{"errorCode":"ERR_TRY_LOCK","message":"no answer"}"#;
    let cases =
        [(Requeue::Yes, 400, unknown), (Requeue::Yes, 500, none), (Requeue::No, 504, silent)];
    for (requeue, status, body) in cases {
        let responses = vec![(status, body), (200, GRANTED), (200, GRANTED)];
        let failure = take(requeue, responses).await.unwrap_err();
        let code = body.split('"').nth(3).unwrap();
        assert!(failure.contains(code), "{failure}");
    }
}

#[tokio::test]
async fn a_store_without_fencing_tokens_is_refused() {
    let responses =
        vec![(200, r#"{"success":false}"#), (200, r#"{"success":true}"#), (200, r#"{"status":0}"#)];
    let failure = take(Requeue::Yes, responses).await.unwrap_err();
    assert!(failure.contains("no fencing tokens"), "{failure}");
}
