//! The listener for other hosts, over real TLS on the loopback address: callers are authenticated, and nothing that a
//! caller sends changes its identity, its target or what the access list checks.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Uri};
use http_body_util::BodyExt;
use outrigger_calls::{
    AccessList, AppChannel, AppProtocol, AppTarget, Body, CallError, Caller, CanonicalPath,
    ChannelSettings, ClientTls, Directory, HeaderEdits, Invocation, Invoker, OutboundClient,
    OutboundSettings, PeerAddress, PeerCredentials, PeerInstance, Registration, Relay, Timeouts,
    access::{Action, CallerPolicy, Operation},
    body,
};
use outrigger_identity::{
    AUTHORITY_NAME, Authority, AuthoritySettings, ENROL_PATH, EnrolAnswer, EnrolRequest, Identity,
    KeyRequest, STORE, SealKey, Workload, joining,
};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_server::{Listener, SniResolver, SniTarget, serve_hosts};
use outrigger_sim::SimWorld;
use prost::Message;
use std::{sync::Arc, time::Duration};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::app::App;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A trust domain with a host in it that has the apps `b` and `other`.
struct Hosts {
    world: Arc<SimWorld>,
    authority: Authority,
    resolver: Arc<Resolver>,
    directory: Arc<Directory>,
    port: u16,
    stop: CancellationToken,
    _registrations: Vec<Registration>,
}

#[derive(Debug)]
struct Resolver {
    apps: Vec<Arc<Workload>>,
    authority: Authority,
}

impl SniResolver for Resolver {
    fn resolve(&self, name: &str) -> BoxFuture<'_, Option<SniTarget>> {
        if name == AUTHORITY_NAME {
            return Box::pin(async {
                let (tls, _) = self.authority.server().await.unwrap();
                Some(SniTarget::Authority { tls, authority: self.authority.clone() })
            });
        }

        let named = |workload: &&Arc<Workload>| {
            let identity = workload.identity();
            Identity::server_name(identity.namespace(), identity.app_id()) == name
        };
        let found = self.apps.iter().find(named).map(|workload| SniTarget::App {
            tls: workload.server().unwrap(),
            workload: Arc::clone(workload),
            namespace: workload.identity().namespace().to_owned(),
            app_id: workload.identity().app_id().to_owned(),
            skew: Duration::from_secs(900),
        });
        Box::pin(std::future::ready(found))
    }
}

/// A header name and value.
type Header = (&'static str, &'static str);

/// The credentials of a calling process.
#[derive(Debug)]
struct TestCredentials(Arc<Workload>);

impl PeerCredentials for TestCredentials {
    fn tls(
        &self,
        caller: &Caller,
        namespace: &str,
        app: &str,
    ) -> Result<Arc<ClientTls>, outrigger_calls::BoxError> {
        assert_eq!(caller.app_id, self.0.identity().app_id());
        let config = self.0.calling(namespace, app).unwrap();
        Ok(ClientTls::mutual(config, &Identity::server_name(namespace, app)).unwrap())
    }
}

impl Hosts {
    async fn new(world: &Arc<SimWorld>, app: &App) -> Self {
        let world = world.clone();
        let protocol = app.protocol;
        let space = Space::new(Memory::new(world.clone()), world.clone());
        let seal = SealKey::new().unwrap();
        let authority = Authority::new(space, seal, AuthoritySettings::default());
        authority.init("public").await.unwrap();

        let directory = Directory::new();
        let mut apps = Vec::new();
        let mut registrations = Vec::new();
        for name in ["b", "other"] {
            let own = authority.issue("", name).await.unwrap();
            apps.push(Workload::new(own, world.clone()).unwrap());
            let host = "127.0.0.1".to_owned();
            let target = AppTarget { protocol, host, port: app.port, socket: None };
            let channel = AppChannel::new(target, ChannelSettings::default(), world.clone());
            if name == "b" {
                channel.set_access(Some(Arc::new(only_a())));
            }
            registrations.push(directory.register(name, "", channel));
        }

        let resolver = Arc::new(Resolver { apps, authority: authority.clone() });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let stop = CancellationToken::new();
        let relay = Arc::new(Relay::new(directory.clone(), invoker(&world)));
        let serve = serve_hosts(
            resolver.clone(),
            relay,
            world.clone(),
            Listener::Tcp(listener),
            stop.clone(),
            Duration::from_secs(1),
        );
        drop(world.spawn("hosts", Box::pin(serve)));
        Self { world, authority, resolver, directory, port, stop, _registrations: registrations }
    }

    fn address(&self) -> PeerAddress {
        PeerAddress { host: "127.0.0.1".to_owned(), port: self.port }
    }

    async fn workload(&self, app: &str) -> Arc<Workload> {
        let own = self.authority.issue("", app).await.unwrap();
        Workload::new(own, self.world.clone()).unwrap()
    }

    /// Makes a well-formed call to `callee` as `caller`.
    async fn call(
        &self,
        caller: &str,
        callee: &str,
        path: &str,
    ) -> Result<Response<Body>, CallError> {
        let front = Directory::new();
        let credentials = Arc::new(TestCredentials(self.workload(caller).await));
        let app = ("default", callee);
        let channel = AppChannel::to_remote_peer(
            AppProtocol::H2c,
            self.address(),
            app,
            credentials,
            self.world.clone(),
        );

        front.set_peer_instances(vec![PeerInstance {
            app_id: callee.to_owned(),
            namespace: "default".to_owned(),
            channel: Some(channel),
            weight: 1,
            zone: None,
        }]);

        let target = front.resolve(callee, "default")?;
        let who = by(caller);
        let path = CanonicalPath::parse(path)?;
        invoker(&self.world)
            .invoke(Invocation {
                target: &target,
                caller: Some(&who),
                method: Method::GET,
                path: &path,
                operation: None,
                query: None,
                headers: HeaderMap::new(),
                edits: HeaderEdits::default(),
                body: body::empty(),
                policy: None,
                alternates: None,
                log: None,
                is_sent_once: false,
                reconnect: None,
                timeouts: Timeouts::until(Deadline::after(&*self.world, TIMEOUT)),
            })
            .await
    }

    /// Sends an arbitrary request with a valid certificate of `caller`, on a connection for `callee`.
    async fn raw(&self, caller: &str, callee: &str, request: Request<Body>) -> Response<Body> {
        let config = self.workload(caller).await.calling("", callee).unwrap();
        let tls = ClientTls::mutual(config, &Identity::server_name("", callee)).unwrap();
        let channel = AppChannel::secured(self.address(), tls, self.world.clone());
        channel.send(request, Deadline::after(&*self.world, TIMEOUT)).await.unwrap()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn invoker(world: &Arc<SimWorld>) -> Arc<Invoker> {
    Invoker::new(OutboundClient::new(OutboundSettings::default(), world.clone()), world.clone())
}

fn by(app: &str) -> Caller {
    Caller {
        app_id: app.to_owned(),
        namespace: "default".to_owned(),
        trust_domain: "public".to_owned(),
    }
}

fn only_a() -> AccessList {
    let open =
        |name: &str| Operation { name: name.to_owned(), verbs: Vec::new(), action: Action::Allow };
    let operations = vec![open("/path"), open("/open")];
    let policy = CallerPolicy { caller: by("a"), default: None, operations };
    AccessList::new(Some(Action::Deny), vec![policy])
}

fn request(
    path: &'static str,
    headers: &[(&'static str, &'static str)],
    body: Body,
) -> Request<Body> {
    let mut request = Request::new(body);
    *request.uri_mut() = Uri::from_static(path);
    for (name, value) in headers {
        let name = HeaderName::from_static(name);
        request.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    request
}

fn refused(response: &Response<Body>) -> &str {
    let verdict = response.headers().get("outrigger-peer-refused");
    verdict.and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[tokio::test]
async fn the_access_list_checks_the_authenticated_caller() {
    let world = SimWorld::new(7);
    let app = App::http(&(world.clone() as Arc<dyn World>), "[]").await;
    let hosts = Hosts::new(&world, &app).await;
    let response = hosts.call("a", "b", "/path").await.unwrap();
    assert_eq!(response.status(), 200);
    for (caller, path) in [("a", "/closed"), ("c", "/path"), ("b", "/path")] {
        let error = hosts.call(caller, "b", path).await.unwrap_err();
        assert_eq!(error.kind(), outrigger_kernel::Kind::Forbidden, "{caller} {path}: {error}");
    }

    // The host has no such app. Nothing was sent, so another instance can be tried.
    let error = hosts.call("a", "missing", "/path").await.unwrap_err();
    assert!(matches!(error, CallError::Tls { .. }) && error.nothing_sent(), "{error}");
    assert_eq!(hosts.resolver.apps.len(), 2);
    assert_eq!(hosts.directory.apps().len(), 2);
}

/// The runtime itself responds, regardless of the app's access list, and reports its own time.
#[tokio::test]
async fn a_host_reports_its_apps_protocol_and_its_clock() {
    let here = SimWorld::new(7);
    let there = SimWorld::new(8);
    there.jump_wall(-90_000);

    let app = App::http(&(there.clone() as Arc<dyn World>), "[]").await;
    let hosts = Hosts::new(&there, &app).await;
    let credentials = Arc::new(TestCredentials(hosts.workload("c").await));
    let b = ("default", "b");
    let channel =
        AppChannel::to_remote_peer(AppProtocol::H2c, hosts.address(), b, credentials, here.clone());
    let before = there.wall();
    let reply = channel.learn(by("c"), Deadline::after(&*here, TIMEOUT)).await.unwrap();
    assert_eq!((reply.protocol, channel.protocol()), (app.protocol, app.protocol));
    assert!((before..=there.wall()).contains(&reply.clock.unwrap()), "{reply:?}");
}

#[tokio::test]
async fn forged_headers_change_neither_identity_nor_access_checks() {
    let world = SimWorld::new(7);
    let mut app = App::http(&(world.clone() as Arc<dyn World>), "[]").await;
    let hosts = Hosts::new(&world, &app).await;
    let callee = ("outrigger-peer-callee", "default/b");
    let forgeries: [(&str, &str, &[Header], &str); 5] = [
        ("c", "/path", &[("outrigger-peer-caller", "public/default/a")], "forbidden"),
        ("a", "/closed", &[("outrigger-peer-operation", "%2Fpath")], "forbidden"),
        ("c", "/path", &[("dapr-caller-app-id", "a")], "forbidden"),
        ("a", "/path/../closed", &[], "invalid"),
        ("a", "/path", &[("outrigger-peer-due", "never")], "invalid"),
    ];

    for (caller, path, more, verdict) in forgeries {
        let headers: Vec<_> = more.iter().copied().chain([callee]).collect();
        let response = hosts.raw(caller, "b", request(path, &headers, body::empty())).await;
        assert!(refused(&response).starts_with(verdict), "{caller} {path} {more:?}: {response:?}");
        assert!(refused(&response).ends_with("unseen"));
    }

    // A connection is for one app.
    let response = hosts.raw("a", "other", request("/closed", &[callee], body::empty())).await;
    assert!(refused(&response).starts_with("invalid"), "{response:?}");

    // The app's own runtime sets the caller headers.
    let headers = [
        callee,
        ("dapr-caller-app-id", "root"),
        ("dapr-caller-namespace", "system"),
        ("dapr-api-token", "guess"),
    ];
    let response = hosts.raw("a", "b", request("/path", &headers, body::empty())).await;
    assert_eq!((response.status().as_u16(), refused(&response)), (200, ""));

    let seen = app.next().await;
    assert_eq!(seen.header("dapr-caller-app-id"), "a");
    assert_eq!(seen.header("dapr-caller-namespace"), "default");
    assert_eq!(seen.header("dapr-callee-app-id"), "b");
    assert_eq!(seen.header("dapr-api-token"), "");
    let nothing = hosts.raw("a", "b", request("/path", &[], body::empty())).await;
    assert_eq!(nothing.status(), 404);
}

#[tokio::test]
async fn a_grpc_invocation_is_checked_by_the_method_in_its_message() {
    let world = SimWorld::new(7);
    let app = App::grpc(&(world.clone() as Arc<dyn World>)).await;
    let hosts = Hosts::new(&world, &app).await;
    let message = |method: &str| {
        let message = outrigger_proto::common::v1::InvokeRequest {
            method: method.to_owned(),
            ..Default::default()
        };
        let content = message.encode_to_vec();
        let mut framed = vec![0];
        framed.extend_from_slice(&u32::try_from(content.len()).unwrap().to_be_bytes());
        framed.extend(content);
        framed
    };

    let headers = [
        ("outrigger-peer-callee", "default/b"),
        ("outrigger-peer-operation", "%2Fopen"),
        ("content-type", "application/grpc"),
    ];
    let send = async |content: Vec<u8>| {
        let path = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";
        let mut request = request(path, &headers, body::full(Bytes::from(content)));
        *request.method_mut() = Method::POST;
        let response = hosts.raw("a", "b", request).await;
        refused(&response).split(';').next().unwrap().to_owned()
    };
    assert_eq!(send(message("open")).await, "");
    assert_eq!(send(message("closed")).await, "forbidden");
    assert_eq!(send(message("open/../closed")).await, "invalid");

    let mut compressed = message("open");
    compressed[0] = 1;
    let short = message("open")[..4].to_vec();
    let two = [message("open"), message("closed")].concat();
    for bad in [compressed, short, two, Vec::new(), b"\0\0\0\0\x02\xff\xff".to_vec()] {
        assert_eq!(send(bad).await, "invalid");
    }
}

#[tokio::test]
async fn the_authority_enrols_only_callers_with_a_token() {
    let world = SimWorld::new(7);
    let app = App::http(&(world.clone() as Arc<dyn World>), "[]").await;
    let hosts = Hosts::new(&world, &app).await;
    let token = hosts.authority.token("", "a").await.unwrap();
    let send = async |enrolment: Vec<u8>, path: &'static str| {
        let config = joining(&token, hosts.world.clone()).unwrap();
        let tls = ClientTls::mutual(config, AUTHORITY_NAME).unwrap();
        let channel = AppChannel::secured(hosts.address(), tls, hosts.world.clone());
        let mut request = request(path, &[], body::full(Bytes::from(enrolment)));
        *request.method_mut() = Method::POST;
        let response =
            channel.send(request, Deadline::after(&*hosts.world, TIMEOUT)).await.unwrap();
        let status = response.status().as_u16();
        let read = response.into_body().collect().await.unwrap().to_bytes();
        (status, EnrolAnswer::decode(read).unwrap_or_default())
    };

    let key = KeyRequest::new().unwrap();
    let enrolment = EnrolRequest {
        secret: token.secret().to_vec(),
        key_request: key.request().to_vec(),
        app_id: "a".to_owned(),
        ..EnrolRequest::default()
    };
    let guessed = EnrolRequest { secret: vec![1; 32], ..enrolment.clone() };
    let without = EnrolRequest { secret: Vec::new(), ..enrolment.clone() };
    let reply = send(guessed.encode_to_vec(), ENROL_PATH).await;
    assert_eq!((reply.0, reply.1.code.as_str()), (403, "ERR_IDENTITY_TOKEN_UNKNOWN"));

    let reply = send(without.encode_to_vec(), ENROL_PATH).await;
    assert_eq!((reply.0, reply.1.code.as_str()), (403, "ERR_IDENTITY_NO_PROOF"));
    assert_eq!(send(b"\xff\xff\xff".to_vec(), ENROL_PATH).await.0, 400);
    assert_eq!(send(vec![0; 300 * 1024], ENROL_PATH).await.0, 400);
    assert_eq!(send(enrolment.encode_to_vec(), "/v1.0/metadata").await.0, 404);
    let (status, response) = send(enrolment.encode_to_vec(), ENROL_PATH).await;
    assert_eq!(status, 200, "{response:?}");
    assert_eq!(key.answered(response, "", "a").unwrap().identity().app_id(), "a");
}

#[tokio::test]
async fn the_certificate_of_a_named_host_is_not_for_calls() {
    let world = SimWorld::new(7);
    let app = App::http(&(world.clone() as Arc<dyn World>), "[]").await;
    let hosts = Hosts::new(&world, &app).await;
    let (token, _) = hosts.authority.host_token("south", Duration::from_secs(600)).await.unwrap();
    let key = KeyRequest::new().unwrap();
    let (namespace, app_id) = STORE;
    let request = EnrolRequest {
        secret: token.secret().to_vec(),
        key_request: key.request().to_vec(),
        namespace: namespace.to_owned(),
        app_id: app_id.to_owned(),
    };

    let answer = hosts.authority.enrol(&request, None).await.unwrap();
    let named = Workload::new(key.answered(answer, namespace, app_id).unwrap(), world.clone());
    for (caller, is_served) in [(hosts.workload("a").await, true), (named.unwrap(), false)] {
        let name = Identity::server_name("", "other");
        let tls = ClientTls::mutual(caller.calling("", "other").unwrap(), &name).unwrap();
        let channel = AppChannel::secured(hosts.address(), tls, world.clone());
        let sent = channel.send(Request::new(body::empty()), Deadline::after(&*world, TIMEOUT));
        assert_eq!(sent.await.is_ok(), is_served);
    }
}
