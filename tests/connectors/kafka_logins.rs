//! Logins to Kafka, TLS, and the errors when they fail.

use crate::{
    component::{due, unknown_host, world},
    kafka::{broker, message, publishes_soon, read, server, soon},
};
use futures_util::future::join_all;
use outrigger_events::ExternalBroker;
use outrigger_kernel::World;
use outrigger_tests::{
    App, Reply, ports,
    servers::kafka::{GUEST, Listener, USER},
};
use serde_json::json;
use std::sync::{Arc, Mutex};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

/// Tries up to four times: on a busy machine the first handshakes of a broker take longer than a client waits.
async fn in_the_end(what: &str, attempt: impl AsyncFn() -> Result<(), String>) {
    for _ in 0..3 {
        if attempt().await.is_ok() {
            return;
        }
    }
    attempt().await.unwrap_or_else(|error| panic!("{what}: {error}"));
}

#[tokio::test]
async fn every_login_and_tls_mode_works() {
    let server = server();
    server.topic("logins", 1).await.unwrap();
    let trusted = server.certificate().unwrap();
    let key = server.key().unwrap();
    let login = |mechanism| {
        vec![
            ("authType", "password"),
            ("saslUsername", USER.0),
            ("saslPassword", USER.1),
            ("saslMechanism", mechanism),
        ]
    };
    let ways = [
        (Listener::Login, [login("PLAIN"), vec![("disableTls", "true")]].concat()),
        (Listener::Login, [login("SHA-256"), vec![("disableTls", "true")]].concat()),
        (Listener::Both, [login("SHA-512"), vec![("caCert", &*trusted)]].concat()),
        (Listener::Both, [login("PLAIN"), vec![("skipVerify", "true")]].concat()),
        (Listener::Tls, vec![("authType", "certificate"), ("caCert", &*trusted)]),
        (
            Listener::Tls,
            vec![
                ("authType", "mtls"),
                ("caCert", &*trusted),
                ("clientCert", &*trusted),
                ("clientKey", &*key),
            ],
        ),
    ];
    join_all(ways.map(async |(listener, entries)| {
        let mut entries: Vec<(&str, &str)> = entries;
        let addresses = server.addresses(listener);
        entries.push(("brokers", &addresses));
        let broker = broker(&entries).unwrap();
        let publishing =
            async || broker.publish("logins", vec![message("hello", &[])], due()).await;
        in_the_end(&format!("{listener:?}, {}", entries[0].1), async || {
            publishing().await.map_err(|error| error.to_string())
        })
        .await;
    }))
    .await;
}

#[tokio::test]
async fn errors_name_cause_and_remedy() {
    let server = server();
    let trusted = server.certificate().unwrap();
    let login = server.addresses(Listener::Login);
    let tls = server.addresses(Listener::Tls);
    let open = server.addresses(Listener::Open);
    let other_name = tls.replace("localhost", "127.0.0.1");
    let password = |mechanism| {
        vec![
            ("brokers", &*login),
            ("saslUsername", USER.0),
            ("saslPassword", "secret word"),
            ("saslMechanism", mechanism),
            ("disableTls", "true"),
        ]
    };
    let certificate =
        |at| vec![("brokers", at), ("authType", "certificate"), ("caCert", &*trusted)];
    let guest = vec![
        ("brokers", &*login),
        ("saslUsername", GUEST),
        ("saslPassword", USER.1),
        ("disableTls", "true"),
    ];
    let unknown = format!("{}:9092", unknown_host());
    let closed = format!("127.0.0.1:{}", ports::free());
    let wrong = [
        // Either the topic or the group is refused first.
        (guest.clone(), "grant it with kafka-acls"),
        (password("PLAIN"), "check saslUsername"),
        (password("SHA-256"), "check saslUsername"),
        (certificate(&other_name), "another name"),
        (certificate(&open), "speaks no TLS"),
        (vec![("brokers", &*tls), ("authType", "mtls")], "not trusted"),
        (vec![("brokers", &*unknown)], "no host of that name"),
        (vec![("brokers", &*closed)], "nothing listens"),
        (vec![("brokers", &*open)], "no such topic"),
    ];
    join_all(wrong.map(async |(entries, remedy)| {
        let broker = broker(&entries).unwrap();
        in_the_end(remedy, async || {
            let publishing = broker.publish("missing", vec![message("hello", &[])], due());
            let (published, reader) =
                tokio::join!(publishing, broker.read("missing", "missing", "m"));
            for error in [published.unwrap_err().to_string(), reader.err().unwrap().to_string()] {
                assert!(!error.contains("secret word") && !error.contains(USER.1), "{error}");
                if !error.contains(remedy) || !error.contains("tried.yaml:1") {
                    return Err(error);
                }
            }
            Ok(())
        })
        .await;
    }))
    .await;
    // A topic that the user sees, and may not read.
    server.topic("write-only", 1).await.unwrap();
    server.let_guest_write("write-only").unwrap();
    let writer = broker(&guest).unwrap();
    publishes_soon(&writer, "write-only").await;
    let error = writer.read("write-only", "guests", "m").await.err().unwrap();
    assert!(error.to_string().contains("kafka-acls --group"), "{error}");
    server.let_guest_join("guests").unwrap();
    soon("the error about the topic", async {
        let reading = async || writer.read("write-only", "guests", "m").await.err().unwrap();
        while !reading().await.to_string().contains("kafka-acls --topic") {}
    })
    .await;
}

/// A JWT without a signature for the user `shop`, valid until the year 2100.
const JWT: &str = "eyJhbGciOiJub25lIn0.eyJzdWIiOiJzaG9wIiwiZXhwIjo0MTAyNDQ0ODAwfQ.";

#[tokio::test]
async fn a_login_by_oidc_sends_its_extensions_and_renews_its_token() {
    let server = server();
    server.topic("tokens", 1).await.unwrap();
    let provider = App::start(|request| {
        // RFC 6749, section 4.4.2; a strict provider reads no other body.
        if request.header("content-type") != Some("application/x-www-form-urlencoded") {
            return Reply::status(415);
        }
        // `shop:a%3Ab`
        if request.header("authorization") == Some("Basic c2hvcDphJTNBYg==") {
            Reply::json(&json!({"access_token": JWT, "expires_in": 4}))
        } else {
            Reply::status(401)
        }
    });
    let provider = provider.unwrap();
    let endpoint = format!("http://127.0.0.1:{}/oauth/token", provider.port);
    let with = |brokers: &str, secret| {
        let entries = [
            ("brokers", brokers),
            ("authType", "oidc"),
            ("disableTls", "true"),
            ("oidcTokenEndpoint", &endpoint),
            ("oidcClientID", "shop"),
            ("oidcClientSecret", secret),
            ("oidcScopes", "openid,kafka"),
            ("oidcExtensions", r#"{"logicalCluster": "lkc-1"}"#),
        ];
        broker(&entries).unwrap()
    };
    let (relay, sent) = recording_relay(server.addresses(Listener::Login)).await;
    let right = with(&relay, "a:b");
    let wrong = with(&server.addresses(Listener::Login), "wrong");
    let hello = || vec![message("hello", &[])];
    let reader = right.read("tokens", "tokens", "m").await.unwrap();
    right.publish("tokens", hello(), due()).await.unwrap();
    assert_eq!(read(&*reader, 1).await[0].data, "hello");
    let login = format!("auth=Bearer {JWT}\u{1}logicalCluster=lkc-1\u{1}");
    assert!(String::from_utf8_lossy(&sent.lock().unwrap()).contains(&login));
    let request = &provider.seen()[0];
    assert_eq!((&*request.method, &*request.path), ("POST", "/oauth/token"));
    assert_eq!(request.body, b"grant_type=client_credentials&scope=openid%20kafka");

    let error = wrong.publish("tokens", hello(), due()).await.unwrap_err().to_string();
    assert!(error.contains("401") && error.contains("check oidcClientID"), "{error}");
    // The first token has expired meanwhile, and a new client needs a valid one.
    right.read("tokens", "tokens-later", "m").await.unwrap();
}

/// An address that leads to `target`, and what clients send to it.
async fn recording_relay(target: String) -> (String, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let sent = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&sent);
    let relaying = async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut broker = TcpStream::connect(&target).await.unwrap();
            let record = Arc::clone(&record);
            let both_ways = async move {
                let (mut from_client, mut to_client) = client.split();
                let (mut from_broker, mut to_broker) = broker.split();
                let forth = async {
                    let mut buffer = vec![0; 4_096];
                    while let Ok(count @ 1..) = from_client.read(&mut buffer).await {
                        record.lock().unwrap().extend(&buffer[..count]);
                        drop(to_broker.write_all(&buffer[..count]).await);
                    }
                };
                tokio::select! {
                    () = forth => {}
                    _ = tokio::io::copy(&mut from_broker, &mut to_client) => {}
                }
            };
            drop(world().spawn("relay", Box::pin(both_ways)));
        }
    };
    drop(world().spawn("relay", Box::pin(relaying)));
    (address.to_string(), sent)
}
