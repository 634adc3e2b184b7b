//! What the commands make of a runtime's answers, one by one.

use super::{
    LockName,
    held::{Holding, Requeue},
};
use crate::client::Client;
use outrigger_kernel::TokioWorld;
use outrigger_kernel::{Deadline, within};
use std::{sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

const GIVEN: &str = r#"{"success":true,"fencingToken":7}"#;

/// A runtime that gives these answers, one to each request, and then is gone.
async fn runtime(answers: Vec<(u16, &'static str)>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    #[expect(clippy::disallowed_methods, reason = "a test's own task")]
    tokio::spawn(async move {
        // It leaves connections open, but takes one request through each.
        let mut open = Vec::new();
        for (status, body) in answers {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            // The bodies end with the object that they are.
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

/// What taking the lock comes to: its token, or the failure.
async fn take(again: Requeue, answers: Vec<(u16, &'static str)>) -> Result<u64, String> {
    let world = TokioWorld::new();
    let port = runtime(answers).await;
    let client = Client::new(port, None, Duration::from_secs(5), Arc::clone(&world) as _);
    let which = LockName { store: "s".to_owned(), resource: "r".to_owned() };
    let owner = "o".to_owned();
    let (ttl, command) = (Duration::from_secs(5), Vec::new());
    let holding = Holding { which, owner, ttl, wait: None, again, command };
    let taken = holding.take(&client, &*world);
    let taken = within(&*world, Deadline::after(&*world, Duration::from_secs(30)), taken).await;
    let taken = taken.expect("there is an answer for every request");
    taken.map(|lock| lock.token).map_err(|failure| failure.to_string())
}

#[tokio::test]
async fn a_candidate_stands_again_when_the_store_was_silent() {
    let silent = r#"{"errorCode":"ERR_TRY_LOCK","message":"no answer"}"#;
    let renewed = (200, GIVEN);
    // Given, and the store is silent again before it says until when.
    let answers =
        vec![(504, silent), (500, silent), (429, ""), (200, GIVEN), (503, silent), renewed];
    assert_eq!(take(Requeue::Yes, answers).await, Ok(7));
}

#[tokio::test]
async fn what_will_not_be_better_in_a_moment_ends_it() {
    let unknown = r#"{"errorCode":"ERR_LOCK_STORE_NOT_FOUND","message":"no such store"}"#;
    let none = r#"{"errorCode":"ERR_LOCK_STORE_NOT_CONFIGURED","message":"there is none"}"#;
    let silent = r#"{"errorCode":"ERR_TRY_LOCK","message":"no answer"}"#;
    let cases =
        [(Requeue::Yes, 400, unknown), (Requeue::Yes, 500, none), (Requeue::No, 504, silent)];
    for (again, status, body) in cases {
        let answers = vec![(status, body), (200, GIVEN), (200, GIVEN)];
        let failure = take(again, answers).await.unwrap_err();
        let code = body.split('"').nth(3).unwrap();
        assert!(failure.contains(code), "{failure}");
    }
}
