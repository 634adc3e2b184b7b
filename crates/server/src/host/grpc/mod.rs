//! What gRPC handlers are written with: the rows of methods, and [`Call`], which applies access lists, metrics and tracing.
//!
//! Every method of the API is a row beside its handler, like the routes of HTTP. All are methods that the SDKs call,
//! and the SDKs have no admin token, so an operator's action gets an HTTP route and no method.

pub(crate) mod body;
pub(crate) mod log;

pub use body::Arriving;

use crate::{
    body_memory::ResponseReservation,
    errors::Fault,
    host::Host,
    trace::{Started, Trace},
};
use bytes::Bytes;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::BodyExt;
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
use tonic::{Code, Status, Streaming, body::Body, codec::CompressionEncoding};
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
    pub(crate) by_path: HashMap<String, &'static Rpc>,
    pub(crate) services: BTreeSet<&'static str>,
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
    pub(crate) method: Option<(&'static str, &'static Rpc)>,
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
        let request = request.map(|body| body.counted_in(&self.host.settings.body_memory));
        Box::pin(async move {
            let handler = Handler { handle, bytes: A::encoded_len, call: self };
            let mut answer = handler.call.codec().unary(handler, request).await;
            match answer.extensions_mut().remove::<ResponseReservation>() {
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
                let size = bytes(answer.get_ref());
                if let Some(sending) = ResponseReservation::new(&host.settings.body_memory, size)? {
                    answer.extensions_mut().insert(sending);
                }
                Ok(answer)
            })
        };

        let code = answer.as_ref().map_or_else(Status::code, |_| Code::Ok);
        let message = answer.as_ref().err().map_or("", Status::message);
        let took = self.started.elapsed(&*host.world);
        host.metrics.grpc_served(path, code, took);
        log::served(&self, rpc.name, took, code, message);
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
