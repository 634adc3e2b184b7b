//! Calls to apps of another process, which is a second directory behind a Unix socket here.

use super::servers::{LONG, Server, Spawner, fed, hangs, pieces, soon, text, within_long};
use crate::{
    AccessList, AppChannel,
    AppProtocol::{self, Grpc, H2c, Http},
    Body, CallError, Caller, CanonicalPath, Directory, HeaderEdits, Invocation, Invoker,
    OutboundClient, OutboundSettings, PeerApp, PeerInstance, Registration, Relay, Timeouts,
    access::{Action, CallerPolicy, Operation},
    body,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response};
use http_body::Frame;
use http_body_util::BodyExt;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use outrigger_kernel::{Deadline, Kind, TaskHandle, World, logical};
use outrigger_sim::SimWorld;
use std::{
    convert::Infallible,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};
use tokio::net::UnixListener;

/// Another process: its apps, and its listener.
struct Owner {
    world: Arc<SimWorld>,
    directory: Arc<Directory>,
    registrations: Vec<Registration>,
    folder: tempfile::TempDir,
    accept_task: Option<TaskHandle>,
}

fn invoker(world: &Arc<SimWorld>) -> Arc<Invoker> {
    let outbound = OutboundClient::new(OutboundSettings::default(), world.clone());
    Invoker::new(outbound, world.clone())
}

impl Owner {
    fn new(world: &Arc<SimWorld>, protocol: AppProtocol) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let directory = Directory::new();
        let listener = UnixListener::bind(folder.path().join("socket")).unwrap();
        let relay = Arc::new(Relay::new(directory.clone(), invoker(world)));
        let spawner = world.clone();
        let accept_task = async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                let relay = relay.clone();
                let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
                    let relay = relay.clone();
                    async move {
                        assert!(Relay::is_peer_request(request.headers()));
                        Ok::<_, Infallible>(relay.answer(request.map(body::streamed)).await)
                    }
                });

                let tasks = Spawner(spawner.clone());
                let serve = async move {
                    let socket = TokioIo::new(socket);
                    if protocol.is_http2() {
                        let server = hyper::server::conn::http2::Builder::new(tasks);
                        drop(server.serve_connection(socket, service).await);
                    } else {
                        let server = hyper::server::conn::http1::Builder::new();
                        drop(server.serve_connection(socket, service).await);
                    }
                };
                drop(spawner.spawn("connection", Box::pin(serve)));
            }
        };

        let accept_task = Some(world.spawn("accept", Box::pin(accept_task)));
        let world = world.clone();
        Self { world, directory, registrations: Vec::new(), folder, accept_task }
    }

    fn host(&mut self, app: &str, server: &Server, protocol: AppProtocol) -> Arc<AppChannel> {
        let channel = server.channel(&self.world, protocol);
        self.registrations.push(self.directory.register(app, "default", channel.clone()));
        channel
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("socket")
    }
}

/// A calling process, with its view of the other processes.
struct CallerProcess {
    world: Arc<SimWorld>,
    directory: Arc<Directory>,
    invoker: Arc<Invoker>,
    gone: Arc<AtomicUsize>,
}

impl CallerProcess {
    fn new(world: &Arc<SimWorld>) -> Self {
        let directory = Directory::new();
        let gone = Arc::default();
        Self { world: world.clone(), directory, invoker: invoker(world), gone }
    }

    fn way(&self, app: &str, protocol: AppProtocol, socket: PathBuf) -> Arc<AppChannel> {
        let gone = self.gone.clone();
        let on_gone = move || {
            gone.fetch_add(1, Ordering::SeqCst);
        };
        let peer = PeerApp::new(app, "default", on_gone);
        AppChannel::to_local_peer(protocol, socket, peer, self.world.clone())
    }

    fn knows(&self, app: &str, ways: Vec<Option<Arc<AppChannel>>>) {
        let named = |channel| PeerInstance {
            app_id: app.to_owned(),
            namespace: "default".to_owned(),
            channel,
            weight: 1,
            zone: None,
        };
        self.directory.set_peer_instances(ways.into_iter().map(named).collect());
    }

    async fn call(&self, call: Call<'_>) -> Result<Response<Body>, CallError> {
        let path = match call.grpc {
            true => CanonicalPath::parse_grpc(call.path)?,
            false => CanonicalPath::parse(call.path)?,
        };
        let target = self.directory.resolve("app", "default")?;
        let caller = Caller {
            app_id: call.caller.to_owned(),
            namespace: "default".to_owned(),
            trust_domain: "public".to_owned(),
        };
        let invocation = Invocation {
            target: &target,
            caller: Some(&caller),
            method: call.method,
            path: &path,
            operation: None,
            query: Some("q=1"),
            headers: call.headers,
            edits: HeaderEdits::default(),
            body: call.body,
            policy: None,
            reconnect: None,
            timeouts: call.timeouts.unwrap_or(within_long(&self.world)),
            alternates: None,
            log: None,
            is_sent_once: false,
        };
        if call.grpc {
            return soon(&self.world, self.invoker.proxy(invocation))
                .await
                .or_else(|e| Ok(crate::grpc::refused(&e)));
        }
        soon(&self.world, self.invoker.invoke(invocation)).await
    }
}

struct Call<'a> {
    caller: &'a str,
    method: Method,
    path: &'a str,
    headers: HeaderMap,
    body: Body,
    grpc: bool,
    timeouts: Option<Timeouts>,
}

impl Default for Call<'_> {
    fn default() -> Self {
        Self {
            caller: "friend",
            method: Method::GET,
            path: "/open",
            headers: HeaderMap::new(),
            body: body::empty(),
            grpc: false,
            timeouts: None,
        }
    }
}

fn inner(headers: &HeaderMap) -> usize {
    headers.keys().filter(|name| name.as_str().starts_with("outrigger-peer")).count()
}

async fn echo(world: &Arc<SimWorld>, name: &'static str) -> Server {
    Server::http1(world, move |request| async move {
        let line =
            format!("{name} {} {} {}", request.method(), request.uri(), inner(request.headers()));
        // The app tries to pass for a peer runtime.
        Response::builder()
            .header("outrigger-peer-refused", "not-found;5;unseen")
            .header("content-length", line.len())
            .body(body::full(line))
            .unwrap()
    })
    .await
}

#[tokio::test]
async fn a_call_arrives_unchanged_and_without_peer_headers() {
    let world = SimWorld::new(1);
    let server = echo(&world, "app").await;
    let mut owner = Owner::new(&world, Http);
    owner.host("app", &server, Http);
    let front = CallerProcess::new(&world);
    front.knows("app", vec![Some(front.way("app", Http, owner.socket()))]);
    let mut headers = HeaderMap::new();
    headers.insert("outrigger-peer-caller", HeaderValue::from_static("public/default/root"));
    let answer = front.call(Call { headers, ..Call::default() }).await.unwrap();
    assert_eq!(inner(answer.headers()), 0);
    assert_eq!(text(answer.into_body()).await, "app GET /open?q=1 0");
}

#[tokio::test]
async fn the_owner_knows_the_caller_and_applies_its_own_rules() {
    let world = SimWorld::new(1);
    let server = echo(&world, "app").await;
    let mut owner = Owner::new(&world, Http);
    let channel = owner.host("app", &server, Http);
    let friend = Caller {
        app_id: "friend".to_owned(),
        namespace: "default".to_owned(),
        trust_domain: "public".to_owned(),
    };
    let open = Operation { name: "/open".to_owned(), verbs: Vec::new(), action: Action::Allow };
    let policy = CallerPolicy { caller: friend, default: None, operations: vec![open] };
    channel.set_access(Some(Arc::new(AccessList::new(Some(Action::Deny), vec![policy]))));

    let front = CallerProcess::new(&world);
    front.knows("app", vec![Some(front.way("app", Http, owner.socket()))]);
    assert!(front.call(Call::default()).await.is_ok());

    let spoofed = || {
        let mut headers = HeaderMap::new();
        headers.insert("outrigger-peer-caller", HeaderValue::from_static("public/default/friend"));
        headers
    };
    for call in [
        Call { path: "/closed", ..Call::default() },
        Call { caller: "stranger", ..Call::default() },
        Call { caller: "stranger", headers: spoofed(), ..Call::default() },
        Call { path: "/open/../closed", ..Call::default() },
    ] {
        let refused = front.call(call).await.unwrap_err();
        assert!(matches!(refused.kind(), Kind::Forbidden | Kind::Invalid), "{refused}");
    }
    assert_eq!(server.accepted(), 1);
}

#[tokio::test]
async fn grpc_streams_both_ways_with_trailers_and_the_remaining_time() {
    let world = SimWorld::new(1);
    let server = Server::http2(&world, |request| async move {
        let budget = request.headers()["grpc-timeout"].clone();
        let mut incoming = request.into_body();
        let (mut feed, content) = fed();
        let spawner = SimWorld::new(2);
        let world = SimWorld::new(3);
        let answer = async move {
            let _world = world;
            while let Some(Ok(frame)) = incoming.frame().await {
                if let Ok(data) = frame.into_data() {
                    feed.send_data(data).await.unwrap();
                }
            }
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            trailers.insert("x-budget", budget);
            feed.send_trailers(trailers).await.unwrap();
        };
        drop(spawner.spawn("answer", Box::pin(answer)));
        Response::builder().header("content-type", "application/grpc").body(content).unwrap()
    })
    .await;
    let mut owner = Owner::new(&world, Grpc);
    owner.host("app", &server, Grpc);

    let front = CallerProcess::new(&world);
    front.knows("app", vec![Some(front.way("app", Grpc, owner.socket()))]);
    let (mut feed, content) = fed();
    let mut headers = HeaderMap::new();
    headers.insert("content-type", HeaderValue::from_static("application/grpc"));
    headers.insert("te", HeaderValue::from_static("trailers"));
    headers.insert("grpc-timeout", HeaderValue::from_static("15S"));

    let call = Call {
        method: Method::POST,
        path: "/test.Echo/Talk",
        headers,
        body: content,
        grpc: true,
        timeouts: Some(Timeouts::stream(LONG)),
        ..Call::default()
    };
    let answer = front.call(call).await.unwrap();
    assert_eq!(answer.headers().get("grpc-status"), None, "{answer:?}");

    let mut answer = answer.into_body();
    for word in ["one", "two"] {
        feed.send_data(Bytes::from(word)).await.unwrap();
        let frame = soon(&world, answer.frame()).await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), word);
    }
    assert!(hangs(&world, answer.frame()).await);
    drop(feed);
    let trailers = soon(&world, answer.frame()).await.unwrap().unwrap().into_trailers().unwrap();
    assert_eq!(trailers["grpc-status"], "0");
    let left = crate::grpc::parse_timeout(&trailers["x-budget"]).unwrap();
    assert!(left < Duration::from_secs(15) && left > Duration::from_secs(5), "{left:?}");
}

#[tokio::test]
async fn a_call_fails_over_from_unavailable_instances() {
    let world = SimWorld::new(1);
    let well = echo(&world, "well").await;
    let ill = echo(&world, "ill").await;
    let mut owners: Vec<Owner> = (0..4).map(|_| Owner::new(&world, Http)).collect();
    owners[0].host("app", &well, Http);

    // Four instances: an unhealthy app, a process that no longer hosts the app, an app that does not listen, a dead
    // process.
    owners[1].host("app", &ill, Http).set_healthy(false);
    let deaf = Server::http1(&world, |_| async { Response::new(body::empty()) }).await;
    owners[3].host("app", &deaf, Http);
    drop(deaf);
    let gone = Owner::new(&world, Http);
    let gone_at = gone.socket();
    gone.accept_task.unwrap().abort();
    tokio::task::yield_now().await;

    let front = CallerProcess::new(&world);
    let sockets = owners.iter().map(Owner::socket).chain([gone_at]);
    let ways: Vec<_> = sockets.map(|socket| Some(front.way("app", Http, socket))).collect();
    front.knows("app", ways.clone());
    for _ in 0..10 {
        let call = Call { method: Method::POST, body: body::full("x"), ..Call::default() };
        let answer = front.call(call).await.unwrap();
        assert_eq!(text(answer.into_body()).await, "well POST /open?q=1 0");
    }
    assert_eq!(front.gone.load(Ordering::SeqCst), 1, "asked once, and never again");
    let dead = ways[4].as_ref().unwrap();
    assert!(!dead.is_healthy());

    // An app of this process does not see the peer headers of the attempt at the closed socket either.
    let here = front.directory.register("app", "default", well.channel(&world, Http));
    for socket in ["missing", "missing-too"] {
        let socket = owners[0].folder.path().join(socket);
        front.knows("app", vec![Some(front.way("app", Http, socket))]);
        for _ in 0..2 {
            let answer = front.call(Call::default()).await.unwrap();
            assert_eq!(text(answer.into_body()).await, "well GET /open?q=1 0");
        }
    }
    drop(here);

    // Without a healthy instance, the error of the last one is returned.
    front.knows("app", vec![ways[1].clone()]);
    let refused = front.call(Call::default()).await.unwrap_err();
    assert_eq!(refused.kind(), Kind::Unavailable);
    assert!(refused.to_string().contains("healthy state"), "{refused}");
    front.knows("app", vec![ways[2].clone()]);
    assert_eq!(front.call(Call::default()).await.unwrap_err().kind(), Kind::NotFound);
}

#[tokio::test]
async fn round_robin_covers_own_and_peer_instances() {
    let world = SimWorld::new(1);
    let here = echo(&world, "here").await;
    let there = echo(&world, "there").await;
    let mut owner = Owner::new(&world, Http);
    owner.host("app", &there, Http);

    let front = CallerProcess::new(&world);
    front.knows("app", vec![Some(front.way("app", Http, owner.socket()))]);
    let registration = front.directory.register("app", "default", here.channel(&world, Http));
    let mut said = Vec::new();
    for _ in 0..4 {
        said.push(text(front.call(Call::default()).await.unwrap().into_body()).await);
    }
    assert_eq!(said.iter().filter(|line| line.starts_with("here")).count(), 2, "{said:?}");

    // Peer calls reach only the apps of this process, so that no call loops.
    assert_eq!(front.directory.hosted("app", "default").unwrap().channels().len(), 1);
    drop(registration);
    assert!(front.directory.hosted("app", "default").is_err());
    assert!(front.call(Call::default()).await.is_ok());
}

#[tokio::test]
async fn a_sent_call_is_not_retried_and_the_owner_enforces_its_deadline() {
    let world = SimWorld::new(1);
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let server = Server::http1(&world, move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        async { std::future::pending().await }
    })
    .await;
    let mut owners = [Owner::new(&world, Http), Owner::new(&world, Http)];
    owners.iter_mut().for_each(|owner| drop(owner.host("app", &server, Http)));

    let front = CallerProcess::new(&world);
    let ways = owners.iter().map(|owner| Some(front.way("app", Http, owner.socket()))).collect();
    front.knows("app", ways);
    let short = Timeouts::until(Deadline::after(&*world, Duration::from_millis(200)));
    let call = Call { method: Method::POST, timeouts: Some(short), ..Call::default() };
    let late = front.call(call).await.unwrap_err();
    assert_eq!((late.kind(), late.nothing_sent()), (Kind::Timeout, false), "{late}");
    assert_eq!(calls.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn logical_clocks_order_a_call_before_its_effects_despite_skew() {
    let stamp = |world: &Arc<SimWorld>| logical::stamp(&**world, world.wall());
    let fast = SimWorld::new(1);
    let slow = SimWorld::new(2);
    slow.jump_wall(-300);
    let server = echo(&slow, "app").await;
    let mut owner = Owner::new(&slow, Http);
    owner.host("app", &server, Http);
    let front = CallerProcess::new(&fast);
    front.knows("app", vec![Some(front.way("app", Http, owner.socket()))]);
    let before = stamp(&fast);
    assert!(stamp(&slow) < before);

    front.call(Call::default()).await.unwrap();
    let there = stamp(&slow);
    assert!(there > before);

    // In the other direction the response carries the stamp. A clock that is far ahead is not trusted.
    fast.jump_wall(-200);
    front.call(Call::default()).await.unwrap();
    assert!(stamp(&fast) > there);
    fast.jump_wall(60_000);
    front.call(Call::default()).await.unwrap();
    assert_eq!(slow.hybrid().unwrap().refused(), 1);
    assert!(stamp(&slow) < stamp(&fast));
}

/// A body of one byte, which has not arrived at the first look.
struct Late(u8);

impl http_body::Body for Late {
    type Data = Bytes;
    type Error = body::BoxError;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.0 += 1;
        if self.0 == 1 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready((self.0 == 2).then(|| Ok(Frame::data("1".into()))))
    }

    fn size_hint(&self) -> http_body::SizeHint {
        http_body::SizeHint::with_exact((self.0 < 2).into())
    }
}

#[tokio::test]
async fn a_call_whose_body_comes_late_moves_on_from_a_runtime_that_refuses_it() {
    let world = SimWorld::new(1);
    let server = echo(&world, "app").await;
    let front = CallerProcess::new(&world);
    let mut owners = [Owner::new(&world, Http), Owner::new(&world, Http)];
    owners[1].host("app", &server, Http);
    front.knows("app", owners.iter().map(|it| Some(front.way("app", Http, it.socket()))).collect());
    for _ in 0..4 {
        let call = Call { method: Method::POST, body: Body::new(Late(0)), ..Call::default() };
        assert_eq!(front.call(call).await.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn a_streamed_body_moves_on_whole_from_a_runtime_that_refuses_it() {
    let world = SimWorld::new(1);
    let checks = |request: http::Request<hyper::body::Incoming>| async {
        let whole = request.into_body().collect().await.unwrap().to_bytes();
        assert!(whole.chunks(1_000).zip(0..).all(|(piece, n)| piece == [n as u8; 1_000]));
        Response::new(body::full(whole.len().to_string()))
    };
    for (protocol, server) in
        [(Http, Server::http1(&world, checks).await), (H2c, Server::http2(&world, checks).await)]
    {
        let mut owners = [Owner::new(&world, protocol), Owner::new(&world, protocol)];
        owners[1].host("app", &server, protocol);
        for count in [2, 100, 3_000, 9_000] {
            let front = CallerProcess::new(&world);
            let way = |owner: &Owner| Some(front.way("app", protocol, owner.socket()));
            front.knows("app", owners.iter().map(way).collect());
            let body = pieces((0..count).map(|n: u32| Frame::data(vec![n as u8; 1_000].into())));
            let answer = front.call(Call { method: Method::POST, body, ..Call::default() }).await;
            assert_eq!(text(answer.unwrap().into_body()).await, format!("{count}000"));
        }
    }
}

#[tokio::test]
async fn an_instance_that_has_refused_a_call_is_passed_over_for_a_while() {
    let world = SimWorld::new(1);
    let one = echo(&world, "one").await;
    let two = echo(&world, "two").await;
    let mut owners = [Owner::new(&world, Http), Owner::new(&world, Http)];
    let starting = owners[0].host("app", &one, Http);
    owners[1].host("app", &two, Http);

    let front = CallerProcess::new(&world);
    let ways: Vec<_> = owners.iter().map(|it| front.way("app", Http, it.socket())).collect();
    front.knows("app", ways.iter().cloned().map(Some).collect());
    let called = async || text(front.call(Call::default()).await.unwrap().into_body()).await;
    starting.set_healthy(false);
    assert!(called().await.starts_with("two"));
    assert!(ways[0].is_unavailable() && !ways[1].is_unavailable());
    starting.set_healthy(true);
    soon(&world, async { while !called().await.starts_with("one") {} }).await;
}

#[tokio::test]
async fn an_instance_that_lacks_one_capability_keeps_its_other_calls() {
    let world = SimWorld::new(1);
    let server = echo(&world, "one").await;
    let mut owner = Owner::new(&world, Http);
    owner.host("app", &server, Http).set_unready(&["pay".to_owned()].into());
    let front = CallerProcess::new(&world);
    let way = front.way("app", Http, owner.socket());
    front.knows("app", vec![Some(way.clone())]);
    let mut call = Call::default();
    call.headers.insert("outrigger-needs", HeaderValue::from_static("pay"));
    assert_eq!(front.call(call).await.unwrap_err().kind(), Kind::Unavailable);
    assert!(!way.is_unavailable());
}
