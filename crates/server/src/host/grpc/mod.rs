//! What gRPC handlers are written with: the rows of methods, and [`Call`], which applies access lists, metrics and tracing.
//!
//! Every method of the API is a row beside its handler, like the routes of HTTP. All are methods that the SDKs call,
//! and the SDKs have no admin token, so an operator's action gets an HTTP route and no method.

pub(crate) mod body;
pub(crate) mod log;
mod single;

pub use body::Arriving;

use crate::{
    errors::Fault,
    host::Host,
    request::BODIES_OF_MANY,
    trace::{Started, Trace},
};
use foldhash::fast::RandomState;
use http::{Request, Response, request::Parts};
use log::Record;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resources::ApiProtocol;
use prost::Message;
use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll},
};
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming, body::Body, metadata::MetadataMap};
use tonic_prost::ProstCodec;
use tower_service::Service;

/// The result of a handler. A [`Fault`] becomes a status of this runtime; other statuses are those of apps.
pub type Answer<A> = Result<tonic::Response<A>, Status>;
/// A call that is being served.
pub type Serving = BoxFuture<'static, Response<Body>>;
/// Serves a call of one method.
pub type Serve = fn(Call, Request<Arriving>) -> Serving;

/// The path of a method, and its row.
pub(crate) type Method = (&'static str, &'static Rpc);

/// A method of the API.
#[derive(Debug)]
pub struct Rpc {
    /// The method's name; an unstable one ends in a suffix such as `Alpha1`.
    pub(crate) name: &'static str,
    service: &'static str,
    /// The API it belongs to, as allow and deny lists name it.
    pub(crate) api: &'static str,
    /// The size limit of its message, as a multiple of the limit on request bodies.
    pub(crate) bodies: usize,
    pub(crate) is_light: bool,
    pub(crate) serve: Serve,
}

impl Rpc {
    /// Makes it a method of another service than Dapr's main one, named with its package.
    pub const fn of_service(self, service: &'static str) -> Self {
        Self { service, ..self }
    }

    /// Raises the size limit, for messages with many items, each of which may be as large as a request body.
    pub const fn of_many(self) -> Self {
        Self { bodies: BODIES_OF_MANY, ..self }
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
    pub(crate) by_path: HashMap<String, &'static Rpc, RandomState>,
    pub(crate) services: BTreeSet<&'static str>,
}

impl Methods {
    pub(crate) fn new(rpcs: impl Iterator<Item = &'static Rpc>) -> Self {
        let by_path: HashMap<_, _, _> =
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
    pub(crate) method: Option<Method>,
    /// Where the handler of a sampled call may give its span another name than the method's.
    pub(crate) span_name: Option<Arc<OnceLock<String>>>,
}

impl Call {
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
        let (head, body) = request.into_parts();
        let Parts { headers, extensions, .. } = head;
        let body = body.counted_in(&self.host.settings.body_memory);
        Box::pin(async move {
            let (message, headers) = match single::read(headers, body, self.bytes_max()).await {
                Ok(read) => read,
                Err(refusal) => return *refusal,
            };

            let record = Record::of(&self);
            let answer = match self.admit() {
                Ok(()) => {
                    let metadata = MetadataMap::from_headers(headers);
                    handle(self, tonic::Request::from_parts(metadata, extensions, message)).await
                }
                Err(refusal) => Err(refusal),
            };
            let memory = &record.host.settings.body_memory;
            let response = answer.and_then(|answer| single::respond(answer, memory));
            record.served(response.as_ref().err());
            response.unwrap_or_else(Status::into_http)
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
            let handler = Handler { handle, call: self };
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
            let handler = Handler { handle, call: self };
            handler.call.codec().streaming(handler, request).await
        })
    }

    fn codec<A, Q>(&self) -> tonic::server::Grpc<ProstCodec<A, Q>>
    where
        A: Message + 'static,
        Q: Message + Default + 'static,
    {
        single::codec(self.bytes_max())
    }

    /// The size limit of a message of the client.
    fn bytes_max(&self) -> usize {
        let bodies = self.method.map_or(1, |(_, rpc)| rpc.bodies);
        self.host.settings.max_body_bytes.saturating_mul(bodies)
    }

    /// Checks the API allow and deny lists, and whether the store is on hold.
    fn admit(&self) -> Result<(), Status> {
        let Some((_, rpc)) = self.method else { return Ok(()) };
        let version = version_of(rpc.name);
        if !self.host.configuration.load().api.permits(rpc.api, version, ApiProtocol::Grpc) {
            // A method that the lists deny looks unimplemented.
            return Err(Status::unimplemented(format!("{} is not served here", rpc.name)));
        }
        crate::hold::admit(&self.host, rpc.api, version, rpc.name).map_err(Fault::into_status)
    }
}

/// Adapts the handler of a stream to the `Service` that tonic's codec expects.
struct Handler<Q, F> {
    call: Call,
    handle: fn(Call, tonic::Request<Q>) -> F,
}

impl<Q, A: 'static, F> Service<tonic::Request<Q>> for Handler<Q, F>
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
        let record = Record::of(&self.call);
        let handling =
            self.call.admit().map(|()| Box::pin((self.handle)(self.call.clone(), request)));
        Box::pin(async move {
            let answer = async { handling?.await }.await;
            record.served(answer.as_ref().err());
            answer
        })
    }
}
