//! Fallbacks for failed gRPC calls.

use super::servers::{LONG, Server, fed, invocation, pieces, soon};
use crate::{
    Alternate, Alternates,
    AppProtocol::Grpc,
    Body, CallError, CallFallback, CallOptions, CallPolicy, CanonicalPath, Directory,
    FallbackSettings, GrpcFallback, HeaderEdits, Invocation, Invoker, OutboundClient,
    OutboundSettings, Registration, StaticAnswer, Target, Timeouts, body, grpc,
    grpc_wire::{self, Code},
};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response};
use http_body::Frame;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resilience::{Policy, Step, cache::StoreBounds};
use outrigger_sim::SimWorld;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

/// Echoes each message with its own name, while it is up.
async fn echo(world: &Arc<SimWorld>, name: &'static str, up: &Arc<AtomicBool>) -> Server {
    let up = Arc::clone(up);
    Server::http2(world, move |request: Request<Incoming>| {
        let is_up = up.load(SeqCst);
        async move {
            let sent = request.into_body().collect().await.unwrap().to_bytes();
            if !is_up {
                return grpc_wire::refusal(Code::Unavailable, "down");
            }
            let (headers, trailers) = grpc_wire::ok_response();
            let message = grpc_wire::framed(&[name.as_bytes(), &sent[5..]].concat());
            let mut answer =
                Response::new(pieces([Frame::data(message), Frame::trailers(trailers)]));
            *answer.headers_mut() = headers;
            answer
        }
    })
    .await
}

struct Fixture {
    world: Arc<SimWorld>,
    invoker: Arc<Invoker>,
    target: Target,
    spare: Spare,
    up: Arc<AtomicBool>,
    _kept: ([Registration; 2], [Server; 2]),
}

#[derive(Debug)]
struct Spare(Target);

impl Alternates for Spare {
    fn find<'f>(
        &'f self,
        _name: &'f str,
        _: &http::HeaderMap,
        _deadline: Deadline,
    ) -> BoxFuture<'f, Result<Alternate<'f>, CallError>> {
        let target = self.0.clone();
        Box::pin(async { Ok(Alternate { target, policy: None, edits: HeaderEdits::default() }) })
    }
}

impl Fixture {
    async fn new() -> Self {
        let world = SimWorld::new(1);
        let up = Arc::new(AtomicBool::new(true));
        let own = echo(&world, "own", &up).await;
        let other = echo(&world, "spare", &Arc::new(AtomicBool::new(true))).await;
        let directory = Directory::new();
        let entries = [("app", &own), ("spare", &other)];
        let entries = entries
            .map(|(id, server)| directory.register(id, "default", server.channel(&world, Grpc)));
        let target = directory.resolve("app", "default").unwrap();
        let spare = Spare(directory.resolve("spare", "default").unwrap());
        let outbound = OutboundClient::new(OutboundSettings::default(), world.clone());
        let invoker = Invoker::new(outbound, world.clone());
        Self { world, invoker, target, spare, up, _kept: (entries, [own, other]) }
    }

    /// Makes a call; returns its status, its message and its degraded marker.
    async fn outcome_of(&self, policy: &CallPolicy, method: &str, message: Body) -> [String; 3] {
        let path = CanonicalPath::parse_grpc(method).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", "9S".parse().unwrap());

        let answer = self.invoker.proxy(Invocation {
            target: &self.target,
            caller: None,
            method: Method::POST,
            path: &path,
            operation: None,
            query: None,
            headers,
            edits: HeaderEdits::default(),
            body: message,
            policy: Some(policy),
            reconnect: None,
            timeouts: Timeouts::stream(LONG),
            alternates: Some(&self.spare),
            log: None,
            is_sent_once: false,
        });

        let answer = soon(&self.world, answer).await;
        let (head, rest) = answer.unwrap_or_else(|error| grpc::refused(&error)).into_parts();
        let whole = soon(&self.world, rest.collect()).await.unwrap();
        let trailers = whole.trailers().cloned().unwrap_or_default();
        let text = |headers: &HeaderMap, name: &str| {
            headers.get(name).map(|value| value.to_str().unwrap().to_owned())
        };
        let status = text(&head.headers, "grpc-status").or_else(|| text(&trailers, "grpc-status"));
        let message = whole.to_bytes();
        assert!(message.is_empty() || grpc_wire::is_one_message(&message));
        let message = String::from_utf8(message.get(5..).unwrap_or_default().to_vec()).unwrap();
        [status.unwrap(), message, text(&head.headers, "outrigger-degraded").unwrap_or_default()]
    }
}

fn under(steps: Vec<Step<String, StaticAnswer>>, all_methods: bool) -> CallPolicy {
    let safe = vec!["shop.Catalogue/*".to_owned(), "shop.Cart/Show".to_owned()];
    let settings = FallbackSettings {
        steps: Vec::new(),
        statuses: Vec::new(),
        all_methods,
        grpc: GrpcFallback { steps, statuses: vec![14..=14], safe },
        flag: None,
        bounds: StoreBounds::default(),
        body_max: 1_000,
    };

    CallPolicy::new(Policy::default(), 10).with(CallOptions {
        fallback: Some(CallFallback::new("soft", settings)),
        ..CallOptions::default()
    })
}

/// A message that is known to be the only one when the body has ended.
fn message(text: &'static str) -> Body {
    pieces([Frame::data(grpc_wire::framed(text.as_bytes())), Frame::data(Bytes::new())])
}

#[tokio::test]
async fn the_last_good_answer_is_for_the_same_message_of_a_safe_method() {
    let fixture = Fixture::new().await;
    let policy = under(vec![Step::LastGood { age_max: Duration::from_secs(60) }], true);
    for method in ["/shop.Catalogue/List", "/shop.Cart/Show", "/shop.Cart/Pay"] {
        let own = ["0", "own a", ""].map(str::to_owned);
        assert_eq!(fixture.outcome_of(&policy, method, message(" a")).await, own);
    }
    fixture.up.store(false, SeqCst);
    for method in ["/shop.Catalogue/List", "/shop.Cart/Show"] {
        let kept = fixture.outcome_of(&policy, method, message(" a")).await;
        assert_eq!(kept, ["0", "own a", "last-good; age=0"].map(str::to_owned));
    }

    let down = ["14", "", ""].map(str::to_owned);
    assert_eq!(fixture.outcome_of(&policy, "/shop.Catalogue/List", message(" b")).await, down);
    assert_eq!(fixture.outcome_of(&policy, "/shop.Cart/Pay", message(" a")).await, down);
}

#[tokio::test]
async fn an_alternate_app_is_called_only_when_that_is_safe() {
    let fixture = Fixture::new().await;
    let spare = Step::Alternate { target: "spare".to_owned(), time_min: Duration::ZERO };
    let sorry = Step::Answer(StaticAnswer::grpc_message(b"sorry"));
    let policy = under(vec![spare.clone(), sorry], true);
    fixture.up.store(false, SeqCst);
    let elsewhere = ["0", "spare a", "alternate; target=\"spare\""].map(str::to_owned);
    let fixed = ["0", "sorry", "static"].map(str::to_owned);
    assert_eq!(fixture.outcome_of(&policy, "/shop.Cart/Show", message(" a")).await, elsewhere);

    // The payment may have been executed.
    assert_eq!(fixture.outcome_of(&policy, "/shop.Cart/Pay", message(" a")).await, fixed);
    // The call was refused before it was sent.
    let Target::App(instances) = &fixture.target else { panic!("an app") };
    instances.channels()[0].set_healthy(false);
    assert_eq!(fixture.outcome_of(&policy, "/shop.Cart/Pay", message(" a")).await, elsewhere);
    // Without `all_methods` it does not apply.
    let policy = under(vec![spare], false);
    assert_eq!(fixture.outcome_of(&policy, "/shop.Cart/Pay", message(" a")).await[0], "14");
    assert_eq!(fixture.outcome_of(&policy, "/shop.Cart/Show", message(" a")).await, elsewhere);
}

#[tokio::test]
async fn a_constant_is_a_message_or_a_status() {
    let fixture = Fixture::new().await;
    fixture.up.store(false, SeqCst);
    let answers = [
        (StaticAnswer::grpc_message(b""), ["0", "", "static"]),
        (StaticAnswer::grpc_status(Code::NotFound, "not now"), ["5", "", "static"]),
    ];
    for (answer, expected) in answers {
        let policy = under(vec![Step::Answer(answer)], false);
        let outcome = fixture.outcome_of(&policy, "/shop.Catalogue/List", message("x")).await;
        assert_eq!(outcome, expected.map(str::to_owned));
    }
}

#[tokio::test]
async fn a_bidirectional_stream_is_not_delayed() {
    let world = SimWorld::new(1);
    let server = Server::http2(&world, |request: Request<Incoming>| async move {
        Response::new(body::streamed(request.into_body()))
    })
    .await;
    let directory = Directory::new();
    let _kept = directory.register("app", "default", server.channel(&world, Grpc));
    let fixture = Fixture::new().await;
    let target = directory.resolve("app", "default").unwrap();
    let steps = vec![
        Step::LastGood { age_max: Duration::from_secs(60) },
        Step::Alternate { target: "spare".to_owned(), time_min: Duration::ZERO },
    ];
    let policy = under(steps, true);
    let (mut feed, content) = fed();
    let path = CanonicalPath::parse_grpc("/shop.Catalogue/Talk").unwrap();
    let answer = fixture.invoker.proxy(Invocation {
        policy: Some(&policy),
        alternates: Some(&fixture.spare),
        ..invocation(&target, &path, content, Timeouts::stream(LONG))
    });
    let mut answer = soon(&world, answer).await.unwrap().into_body();
    for text in ["one", "two"] {
        feed.send_data(text.into()).await.unwrap();
        let frame = soon(&world, answer.frame()).await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), text);
    }
}
