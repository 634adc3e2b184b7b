//! The gRPC server: routes a call to its service and method, and applies token check, access lists, metrics and tracing.
//!
//! ```text
//!   router -- token? -+-- the API: the method's row --> its handler
//!                     +-- health, reflection
//!                     '-- any other service: passed on to another app, undecoded
//! ```
//!
//! Every method of the API is a row beside its handler, like the routes of HTTP. All are methods that the SDKs call,
//! and the SDKs have no admin token, so an operator's action gets an HTTP route and no method.

mod body;
mod error_metadata;

pub use body::Arriving;

use crate::{
    calls,
    errors::{Fault, catalogue},
    health::GrpcHealth,
    host::Host,
    http::AdminAudit,
    idempotency,
    listener::body_memory::Sending,
    telemetry::access_log,
    trace::{Started, Trace},
    unsupported,
};
use body::Rest;
use bytes::Bytes;
use error_metadata::with_metadata_first;
use http::{HeaderMap, Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use outrigger_calls::grpc::{GRPC_TIMEOUT, parse_timeout};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::DESCRIPTORS;
use outrigger_resources::ApiProtocol;
use prost::Message;
use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    sync::{Arc, LazyLock, OnceLock, Weak},
    task::{Context, Poll},
};
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming, body::Body, codec::CompressionEncoding};
use tonic_health::pb::health_server::HealthServer;
use tonic_prost::ProstCodec;
use tower_service::Service;

/// The result of a handler. A [`Fault`] becomes a status of this runtime; other statuses are those of apps.
pub type Answer<A> = Result<tonic::Response<A>, Status>;
/// A call that is being served.
pub type Serving = BoxFuture<'static, Response<Body>>;
/// Serves a call of one method.
pub type Serve = fn(Call, Request<Arriving>) -> Serving;

/// A method of the API.
#[derive(Debug)]
pub struct Rpc {
    /// The method's name; an unstable one ends in a suffix such as `Alpha1`.
    name: &'static str,
    service: &'static str,
    /// The API it belongs to, as allow and deny lists name it.
    api: &'static str,
    /// The size limit of its message, as a multiple of the limit on request bodies.
    bodies: usize,
    is_light: bool,
    serve: Serve,
}

impl Rpc {
    /// Makes it a method of another service than Dapr's main one, named with its package.
    pub const fn of_service(self, service: &'static str) -> Self {
        Self { service, ..self }
    }

    /// Raises the size limit, for messages with many items, each of which may be as large as a request body.
    pub const fn of_many(self) -> Self {
        Self { bodies: 16, ..self }
    }

    /// Marks a frequent method whose handler only waits for other tasks: it may share a task with
    /// others.
    pub const fn light(self) -> Self {
        Self { is_light: true, ..self }
    }
}

/// The method `name`, of the API that allow and deny lists call `api`.
pub const fn rpc(name: &'static str, api: &'static str, serve: Serve) -> Rpc {
    Rpc { name, service: API, api, bodies: 1, is_light: false, serve }
}

/// The service of most SDKs.
const API: &str = "dapr.proto.runtime.v1.Dapr";

/// The methods of all blocks, by their paths.
pub(crate) struct Methods {
    by_path: HashMap<String, &'static Rpc>,
    services: BTreeSet<&'static str>,
}

impl Methods {
    pub(crate) fn new(rpcs: impl Iterator<Item = &'static Rpc>) -> Self {
        let by_path: HashMap<_, _> =
            rpcs.map(|rpc| (format!("/{}/{}", rpc.service, rpc.name), rpc)).collect();
        let services = by_path.values().map(|rpc| rpc.service).collect();
        Self { by_path, services }
    }

    /// The API of each method.
    pub(crate) fn apis(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.by_path.values().map(|rpc| (rpc.api, version_of(rpc.name)))
    }
}

/// The version of a method, as allow and deny lists name it.
fn version_of(method: &str) -> &'static str {
    match method {
        name if name.ends_with("Alpha1") => "v1alpha1",
        name if name.ends_with("Beta1") => "v1beta1",
        _ => "v1",
    }
}

/// The context of a call, for its handler.
#[derive(Clone)]
pub struct Call {
    /// The app's host.
    pub host: Arc<Host>,
    /// The trace that the call belongs to.
    pub trace: Arc<Trace>,
    /// When the call times out.
    pub deadline: Deadline,
    /// The deadline that the client set, if any.
    pub named_deadline: Option<Deadline>,
    /// When the call arrived.
    pub started: Started,
    /// Cancelled when the server stops; ends work that outlives its call.
    pub stop: CancellationToken,
    /// Alive while the call's connection is open.
    pub connection: Weak<()>,
    /// Whether the call has the admin token, or the runtime has none.
    pub is_of_operator: bool,
    method: Option<(&'static str, &'static Rpc)>,
    /// Where the handler of a sampled call may give its span another name than the method's.
    pub(crate) span_name: Option<Arc<OnceLock<String>>>,
}

impl Call {
    fn new(router: &GrpcRouter, headers: &HeaderMap) -> Self {
        let host = Arc::clone(&router.host);
        let world = &*host.world;
        let named = headers.get(&GRPC_TIMEOUT).and_then(parse_timeout);
        let named_deadline = named.map(|budget| Deadline::after(world, budget));
        let default_deadline = || Deadline::after(world, host.settings.request_timeout);
        let trace = Trace::from_headers(world, headers, host.settings.sampling_rate.get());
        Self {
            span_name: trace.context.sampled.then(Arc::default),
            trace: Arc::new(trace),
            deadline: named_deadline.unwrap_or_else(default_deadline),
            named_deadline,
            started: Started::now(world),
            stop: router.stop.clone(),
            connection: Weak::clone(&router.connection),
            is_of_operator: host.settings.admin_token.as_ref().is_none_or(|it| it.is_in(headers)),
            method: None,
            host,
        }
    }

    /// The name of the method.
    pub(crate) fn name(&self) -> &'static str {
        self.method.map_or("", |(_, rpc)| rpc.name)
    }

    /// Serves a unary call.
    pub fn unary<Q, A, F>(
        self,
        request: Request<Arriving>,
        handle: fn(Self, tonic::Request<Q>) -> F,
    ) -> Serving
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
        F: Future<Output = Answer<A>> + Send + 'static,
    {
        let request = request.map(|body| body.counted_in(&self.host.settings.body_memory));
        Box::pin(async move {
            let handler = Handler { handle, bytes: A::encoded_len, call: self };
            let mut answer = handler.call.codec().unary(handler, request).await;
            match answer.extensions_mut().remove::<Sending>() {
                None => answer,
                Some(sending) => answer.map(|body| {
                    let part = move |frame: Frame<Bytes>| frame.map_data(|data| sending.part(data));
                    Body::new(body.map_frame(part))
                }),
            }
        })
    }

    /// Serves a server-streaming call.
    pub fn streaming<Q, A, S, F>(
        self,
        request: Request<Arriving>,
        handle: fn(Self, tonic::Request<Q>) -> F,
    ) -> Serving
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
        S: Stream<Item = Result<A, Status>> + Send + 'static,
        F: Future<Output = Answer<S>> + Send + 'static,
    {
        let serving = async move {
            let handler = Handler { handle, bytes: |_| 0, call: self };
            handler.call.codec().server_streaming(handler, request).await
        };
        Box::pin(serving)
    }

    /// Serves a bidirectional streaming call.
    pub fn both_streaming<Q, A, S, F>(
        self,
        request: Request<Arriving>,
        handle: fn(Self, tonic::Request<Streaming<Q>>) -> F,
    ) -> Serving
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
        S: Stream<Item = Result<A, Status>> + Send + 'static,
        F: Future<Output = Answer<S>> + Send + 'static,
    {
        Box::pin(async move {
            let handler = Handler { handle, bytes: |_| 0, call: self };
            handler.call.codec().streaming(handler, request).await
        })
    }

    fn codec<A, Q>(&self) -> tonic::server::Grpc<ProstCodec<A, Q>>
    where
        A: Message + 'static,
        Q: Message + Default + 'static,
    {
        let bodies = self.method.map_or(1, |(_, rpc)| rpc.bodies);
        tonic::server::Grpc::new(ProstCodec::default())
            .max_decoding_message_size(self.host.settings.max_body_bytes.saturating_mul(bodies))
            .max_encoding_message_size(usize::MAX)
            .accept_compressed(CompressionEncoding::Gzip)
    }

    /// Checks the API allow and deny lists, runs the handler, and records metrics and logs. `bytes` gives the
    /// response's size in memory.
    async fn answer<A>(
        self,
        handling: impl Future<Output = Answer<A>>,
        bytes: fn(&A) -> usize,
    ) -> Answer<A> {
        let host = &self.host;
        let method = self.method;
        let Some((path, rpc)) = method else { return handling.await };
        let version = version_of(rpc.name);
        let is_permitted =
            host.configuration.load().api.permits(rpc.api, version, ApiProtocol::Grpc);
        let answer = if !is_permitted {
            // A method that the lists deny looks unimplemented.
            Err(Status::unimplemented(format!("{} is not served here", rpc.name)))
        } else if let Err(fault) = crate::hold::admit(host, rpc.api, version, rpc.name) {
            Err(fault.into_status())
        } else {
            handling.await.and_then(|mut answer| {
                let counted = Sending::new(&host.settings.body_memory, bytes(answer.get_ref()))?;
                counted.map(|sending| answer.extensions_mut().insert(sending));
                Ok(answer)
            })
        };
        let code = answer.as_ref().map_or_else(Status::code, |_| Code::Ok);
        let message = answer.as_ref().err().map_or("", Status::message);
        let took = self.started.elapsed(&*host.world);
        host.metrics.grpc_served(path, code, took);
        access_log::grpc(&self, rpc.name, took, code, message);
        if let Some(fault) = answer.as_ref().err().and_then(Fault::of) {
            host.metrics.failed(rpc.api, fault.code());
        }
        answer
    }
}

/// Adapts a handler to the `Service` that tonic's codec expects.
struct Handler<Q, A, F> {
    call: Call,
    handle: fn(Call, tonic::Request<Q>) -> F,
    bytes: fn(&A) -> usize,
}

impl<Q, A: 'static, F> Service<tonic::Request<Q>> for Handler<Q, A, F>
where
    F: Future<Output = Answer<A>> + Send + 'static,
{
    type Response = tonic::Response<A>;
    type Error = Status;
    type Future = BoxFuture<'static, Answer<A>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<Q>) -> Self::Future {
        let handling = Box::pin((self.handle)(self.call.clone(), request));
        Box::pin(self.call.clone().answer(handling, self.bytes))
    }
}

/// Every service of the port. Cheap to clone: one clone per connection.
#[derive(Clone)]
pub(crate) struct GrpcRouter {
    host: Arc<Host>,
    stop: CancellationToken,
    health: HealthServer<GrpcHealth>,
    connection: Weak<()>,
}

impl GrpcRouter {
    /// The services of `host`. Open streams end at `stop`.
    pub(crate) fn new(host: Arc<Host>, stop: CancellationToken) -> Self {
        let health = HealthServer::new(GrpcHealth(Arc::clone(&host)));
        let health = health.accept_compressed(CompressionEncoding::Gzip);
        Self { host, stop, health, connection: Weak::new() }
    }

    /// The same services, for a call on the connection that holds `open`.
    pub(crate) fn for_connection(&self, open: &Arc<()>) -> Self {
        Self { connection: Arc::downgrade(open), ..self.clone() }
    }

    /// Whether the method at `path` is [light](Rpc::light).
    pub(crate) fn is_light(&self, path: &str) -> bool {
        self.host.blocks.methods.by_path.get(path).is_some_and(|rpc| rpc.is_light)
    }

    /// Serves one call. Errors become a response with a status.
    pub(crate) async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let rest = Rest::default();
        let answer = self.route(request.map(|body| rest.of(body))).await;
        if answer.body().is_end_stream() {
            rest.drain(&*self.host.world).await;
        }
        answer
    }

    async fn route(&self, request: Request<Arriving>) -> Response<Body> {
        let path = request.uri().path();
        let service = path.strip_prefix('/').and_then(|p| p.split_once('/')).unwrap_or_default().0;
        let is_probe = service == "grpc.health.v1.Health";
        if !is_probe && !self.host.settings.admits(request.headers()) {
            return Status::unauthenticated("invalid api token").into_http();
        }
        if let Some(reflect) = reflection(service) {
            return reflect(request).await;
        }
        match service {
            _ if self.host.blocks.methods.services.contains(service) => self.api(request).await,
            "grpc.health.v1.Health" => served(self.health.clone().call(request).await),
            // Any other service is proxied to the app that the call names.
            _ => Box::pin(calls::proxy(Call::new(self, request.headers()), request)).await,
        }
    }

    async fn api(&self, request: Request<Arriving>) -> Response<Body> {
        let path = request.uri().path();
        let fault = if let Some((path, rpc)) = self.host.blocks.methods.by_path.get_key_value(path)
        {
            let mut call = Call::new(self, request.headers());
            call.method = Some((path, rpc));
            // gRPC has no methods that are known to be safe, so reads are told by their names.
            if let Some(AdminAudit(record)) = AdminAudit::of(&self.host, request.headers())
                && !["Get", "List", "Query", "Wait"].iter().any(|verb| rpc.name.starts_with(verb))
            {
                record(&self.host, rpc.name, format!("gRPC {path}")).await;
            }
            let answer =
                if rpc.api != "invoke" && idempotency::has_key(&self.host, request.headers()) {
                    Box::pin(idempotency::detached(&self.host, request, |it| (rpc.serve)(call, it)))
                        .await
                        .unwrap_or_else(|fault| fault.into_status().into_http())
                } else {
                    (rpc.serve)(call, request).await
                };
            // Replace the codec's `OUT_OF_RANGE` for an oversized message with an error that has a code.
            if answer.headers().get("grpc-status").is_none_or(|status| status != "11") {
                return with_metadata_first(answer);
            }
            let limit = self.host.settings.max_body_bytes.saturating_mul(rpc.bodies);
            let text = Status::from_header_map(answer.headers()).map(|it| it.message().to_owned());
            let size =
                text.iter().flat_map(|it| it.split(' ')).find_map(|it| it.parse::<u64>().ok());
            // The words of grpc-go, which clients look for.
            let sizes =
                size.map_or_else(|| limit.to_string(), |size| format!("{size} vs. {limit}"));
            let message = format!("grpc: received message larger than max ({sizes})");
            Fault::new(&catalogue::BODY_TOO_LARGE, "")
                .worded(message)
                .with("setting", "--max-body-size")
        } else {
            let operation = path.rsplit('/').next().unwrap_or_default();
            unsupported::fault(operation, &self.host.components.load())
        };
        self.host.metrics.failed("grpc", fault.code());
        fault.into_status().into_http()
    }
}

fn served(answer: Result<Response<Body>, Infallible>) -> Response<Body> {
    match answer {
        Ok(answer) => answer,
        Err(never) => match never {},
    }
}

/// A type-erased reflection service, because its concrete type cannot be named.
type Erased = Box<dyn Fn(Request<Arriving>) -> Serving + Send + Sync>;

/// The reflection service called `service`, if it is one. It takes a megabyte, so it is built on first use and shared
/// by the ports of all apps.
///
/// The descriptors are compiled in, so unreadable ones are a build mistake; the API is then served without reflection.
fn reflection(service: &str) -> Option<&'static Erased> {
    static V1: LazyLock<Option<Erased>> = LazyLock::new(|| {
        let service = descriptors().build_v1().ok()?;
        Some(erased(service.accept_compressed(CompressionEncoding::Gzip)))
    });
    static V1ALPHA: LazyLock<Option<Erased>> = LazyLock::new(|| {
        let service = descriptors().build_v1alpha().ok()?;
        Some(erased(service.accept_compressed(CompressionEncoding::Gzip)))
    });
    match service {
        "grpc.reflection.v1.ServerReflection" => V1.as_ref(),
        "grpc.reflection.v1alpha.ServerReflection" => V1ALPHA.as_ref(),
        _ => None,
    }
}

fn descriptors() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

fn erased<S>(service: S) -> Erased
where
    S: Service<Request<Arriving>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + Sync + 'static,
    S::Future: Send,
{
    Box::new(move |request| {
        let mut service = service.clone();
        Box::pin(async move { served(service.call(request).await) })
    })
}
