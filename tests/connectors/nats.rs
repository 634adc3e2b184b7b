//! Tests specific to NATS. The conformance tests of brokers are in `pubsub.rs`.

use crate::{
    component::{component, due, unknown_host, world},
    pubsub::open,
};
use outrigger_events::{ExternalBroker, NewMessage, PublishError};
use outrigger_kernel::World;
use outrigger_tests::{
    Folder, Start,
    servers::{Nats, make_certificate},
};
use serde_json::json;
use std::{sync::Arc, time::Duration};

/// The error for a topic without a stream, which shows that the login succeeded.
const LOGGED_IN: &str = "nats stream add";
const REFUSED: &str = "refuses the login";

/// The error of a publish to a topic without a stream.
async fn failure(entries: &[(&str, &str)]) -> String {
    let broker = open("pubsub.jetstream", entries);
    broker.publish("nowhere", vec![NewMessage::default()], due()).await.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_are_accepted_or_refused() {
    let by_token = Nats::start(&["--auth", "open-sesame"]).unwrap();
    let by_name = Nats::start(&["--user", "shop", "--pass", "open-sesame"]).unwrap();
    let by_odd = Nats::start(&["--user", "a=b", "--pass", "c=d@e/f"]).unwrap();
    let url = |login: &str, server: &Nats| format!("nats://{login}127.0.0.1:{}", server.port);
    for (url, token, expected) in [
        (url("", &by_token), "open-sesame", LOGGED_IN),
        (url("open-sesame@", &by_token), "", LOGGED_IN),
        (url("", &by_token), "abracadabra", REFUSED),
        (url("", &by_token), "", REFUSED),
        (url("shop:open-sesame@", &by_name), "", LOGGED_IN),
        (url("a=b:c=d%40e%2Ff@", &by_odd), "", LOGGED_IN),
        (url("shop:abracadabra@", &by_name), "", REFUSED),
        (format!("nats://shop:open-sesame@{}:4222", unknown_host()), "", "no host of that name"),
    ] {
        let failure = failure(&[("natsURL", &url), ("token", token)]).await;
        assert!(
            failure.contains(expected) && failure.contains("tried.yaml:1"),
            "{url} {token}: {failure}"
        );
        assert!(!failure.contains("sesame") && !failure.contains("abracadabra"), "{failure}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_checked() {
    let folder = Folder::new("nats-tls").unwrap();
    make_certificate(folder.path()).unwrap();
    let path = |name: &str| folder.join(name).display().to_string();
    let key = path("server.key");
    let certificate = path("server.crt");
    let server = Nats::start(&["--tls", "--tlscert", &certificate, "--tlskey", &key]).unwrap();
    let url = format!("tls://localhost:{}", server.port);
    let strange = failure(&[("natsURL", &url)]).await;
    assert!(strange.contains("does not trust") && strange.contains("SSL_CERT_FILE"), "{strange}");
    // The trusted authorities are named in the environment of a process.
    let by_address = url.replace("localhost", "127.0.0.1");
    let mut start = Start::sidecar("shop").environment("SSL_CERT_FILE", certificate);
    for (name, url) in [("named", &url), ("misnamed", &by_address)] {
        let text = crate::postgres_node::component(name, "pubsub.jetstream", &[("natsURL", url)]);
        start = start.resource(&format!("{name}.yaml"), &text);
    }
    let node = start.ready().unwrap();
    for (name, expected) in [("named", LOGGED_IN), ("misnamed", "certificate for another name")] {
        let answer = node.post(&format!("/v1.0/publish/{name}/nowhere"), &json!({})).unwrap();
        assert!(answer.text().contains(expected), "{answer:?}");
    }
}

/// A server with a configuration file.
fn configured(settings: &str) -> Nats {
    let folder = Folder::new("nats-settings").unwrap();
    let file = folder.write("nats.conf", settings).unwrap();
    Nats::start(&["-c", &file.to_string_lossy()]).unwrap()
}

fn connector(url: &str) -> Arc<dyn ExternalBroker> {
    connector_with(&[("natsURL", url)])
}

pub(crate) fn connector_with(entries: &[(&str, &str)]) -> Arc<dyn ExternalBroker> {
    let opened = component("pubsub.jetstream", entries, |settings, means| {
        outrigger_connectors::pubsub::open("pubsub.jetstream", settings, means)
    });
    opened.unwrap().unwrap()
}

/// A timeout has another message, so each of these comes from the server's report.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_permission_is_reported_without_a_timeout() {
    let server = configured(
        r#"no_auth_user: admin
        authorization { users = [
            { user: admin, password: sesame }
            { user: topic, password: sesame, permissions: { publish: { deny: "shop.closed" } } }
            { user: inbox, password: sesame, permissions: { subscribe: { deny: ">" } } }
            { user: api, password: sesame, permissions: { publish: { deny: "$JS.API.>" } } }
            { user: pull, password: sesame, permissions: { publish: { deny: "$JS.API.CONSUMER.MSG.>" } } }
            { user: ack, password: sesame, permissions: { publish: { deny: "$JS.ACK.>" } } }
        ] }"#,
    );
    server.make_stream("shop").unwrap();
    let user = |name: &str| connector(&format!("nats://{name}:sesame@127.0.0.1:{}", server.port));
    let one = || vec![NewMessage::default()];
    let denies = |error: &str, what: &str| {
        assert!(error.contains(&format!("does not let this user {what}")), "{error}");
        assert!(error.contains("tried.yaml:1") && !error.contains("sesame"), "{error}");
    };

    let topic = user("topic");
    let (closed, open) = tokio::join!(
        topic.publish("shop.closed", one(), due()),
        topic.publish("shop.open", one(), due())
    );
    open.unwrap();
    let Err(PublishError::External(closed)) = closed else { panic!("{closed:?}") };
    denies(&closed, "publish to shop.closed");

    // The server reports this once for each connection.
    let inbox = user("inbox");
    for _ in 0..3 {
        let error = inbox.publish("shop.other", one(), due()).await.unwrap_err();
        denies(&error.to_string(), "subscribe to _INBOX.>");
    }

    let error = user("api").read("shop.open", "api", "m").await.err().unwrap();
    denies(&error.to_string(), "publish to $JS.API.STREAM.NAMES");
    let pull = user("pull");
    let ack = user("ack");
    let reader = pull.read("shop.open", "pull", "m").await.unwrap();
    denies(
        &reader.next(1).await.err().unwrap().to_string(),
        "publish to $JS.API.CONSUMER.MSG.NEXT.shop",
    );
    let reader = ack.read("shop.open", "ack", "m").await.unwrap();
    let receipt = reader.next(1).await.unwrap()[0].receipt;
    denies(&reader.settle(vec![receipt]).await.unwrap_err().to_string(), "publish to $JS.ACK.");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storage_limit_is_reported_as_full() {
    let server = configured("jetstream { max_file_store: 1MB }");
    server.make_limited_stream("small", 1_000).unwrap();
    server.make_stream("large").unwrap();
    let broker = connector(&server.address());
    let message = NewMessage { data: vec![0; 300_000].into(), ..NewMessage::default() };
    for (topic, remedy) in [("small.a", "nats stream edit"), ("large.a", "max_file_store")] {
        let mut outcome = Ok(());
        for _ in 0..10 {
            outcome = broker.publish(topic, vec![message.clone()], due()).await;
        }
        let Err(PublishError::Full(error)) = outcome else { panic!("{topic}: {outcome:?}") };
        assert!(error.contains(remedy) && error.contains("tried.yaml:1"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_refuses_exactly_the_sizes_that_a_publish_does() {
    let server = configured("max_payload: 4096\njetstream {}");
    server.make_stream("sizes").unwrap();
    let broker = connector(&server.address());
    let mut refused = 0;
    for bytes in 4_060..4_090 {
        let metadata = [("tenant".to_owned(), "a".to_owned())].into();
        let message = NewMessage { data: vec![0; bytes].into(), metadata, ..NewMessage::default() };
        let checked = broker.check("sizes.a", &message).await;
        let published = broker.publish("sizes.a", vec![message], due()).await;
        assert_eq!(checked.is_ok(), published.is_ok(), "{bytes}: {checked:?} {published:?}");
        refused += usize::from(checked.is_err());
    }
    assert!((1..30).contains(&refused), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_are_given_back_go_to_another_member_at_once() {
    let server = configured("jetstream {}");
    server.make_stream("left").unwrap();
    let broker = connector(&server.address());
    let leaving = broker.read("left.a", "g", "one").await.unwrap();
    broker.publish("left.a", vec![NewMessage::default()], due()).await.unwrap();
    // Its request has room for nine more.
    let receipt = leaving.next(10).await.unwrap()[0].receipt;
    leaving.give_back(vec![receipt]).await;
    let staying = broker.read("left.a", "g", "two").await.unwrap();
    assert_eq!(staying.next(10).await.unwrap().len(), 1);
}

/// A deleted consumer answers as one does during an election: with 503.
#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledgement_that_no_leader_takes_is_a_failure() {
    let server = configured("jetstream {}");
    server.make_stream("leaderless").unwrap();
    let broker = connector(&server.address());
    let reader = broker.read("leaderless.a", "g", "one").await.unwrap();
    broker.publish("leaderless.a", vec![NewMessage::default()], due()).await.unwrap();
    let receipt = reader.next(1).await.unwrap()[0].receipt;

    let names = server.ask("CONSUMER.NAMES.leaderless", "").unwrap();
    let name = names["consumers"][0].as_str().unwrap();
    server.ask(&format!("CONSUMER.DELETE.leaderless.{name}"), "").unwrap();
    reader.keep(vec![receipt]).await.unwrap();
    let error = reader.settle(vec![receipt]).await.unwrap_err().to_string();
    assert!(error.contains("no responders"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_arrive_between_two_reads_are_kept_too() {
    let server = configured("jetstream {}");
    server.make_stream("ahead").unwrap();
    let broker = connector_with(&[("natsURL", &server.address()), ("ackWait", "2s")]);
    let publish = || broker.publish("ahead.a", vec![NewMessage::default()], due());
    let busy = broker.read("ahead.a", "g", "one").await.unwrap();
    publish().await.unwrap();
    // Its request has room for one more, which comes while nobody reads.
    let held = busy.next(2).await.unwrap()[0].receipt;
    publish().await.unwrap();
    let idle = broker.read("ahead.a", "g", "two").await.unwrap();
    let keeping = async {
        for _ in 0..20 {
            busy.keep(vec![held]).await.unwrap();
            world().sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        () = keeping => {}
        again = idle.next(1) => assert!(again.unwrap().is_empty(), "it was delivered twice"),
    }
    assert_eq!(busy.next(2).await.unwrap()[0].receipt.number, held.number + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_has_the_result_of_each_message() {
    let server = Nats::shared().unwrap();
    let config = json!({
        "name": "bounded", "subjects": ["bounded"], "max_msgs": 2, "max_msg_size": 100, "discard": "new",
    });
    server.ask("STREAM.CREATE.bounded", &config.to_string()).unwrap();
    let message = |bytes| NewMessage { data: vec![0; bytes].into(), ..NewMessage::default() };
    let broker = connector(&server.address());
    let result = broker.publish("bounded", [1, 200, 1, 1].map(message).to_vec(), due()).await;
    let each = PublishError::each(result, 4);
    use PublishError::{External, Full};
    assert!(matches!(each[..], [Ok(()), Err(External(_)), Ok(()), Err(Full(_))]), "{each:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_keeps_the_last_message_of_a_subject_is_compacted() {
    let server = Nats::shared().unwrap();
    for (name, kept) in [("latest", 1), ("several", 100)] {
        let config = json!({"name": name, "subjects": [name], "max_msgs_per_subject": kept});
        server.ask(&format!("STREAM.CREATE.{name}"), &config.to_string()).unwrap();
        assert_eq!(connector(&server.address()).is_compacted(name).await, kept == 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_topics_that_create_one_consumer_at_once_one_is_refused() {
    let server = Nats::shared().unwrap();
    server.make_stream("rivals").unwrap();
    let broker = connector_with(&[("natsURL", &server.address()), ("durableName", "one")]);
    let both =
        tokio::join!(broker.read("rivals.a", "app", "m"), broker.read("rivals.b", "app", "n"));
    let errors: Vec<_> = [both.0.err(), both.1.err()].into_iter().flatten().collect();
    let [error] = &errors[..] else { panic!("{errors:?}") };
    assert!(error.to_string().contains("one durableName serves one topic"), "{error}");
}
