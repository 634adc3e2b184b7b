//! The gRPC server: checks the token of a call, and routes it to its service and method.
//!
//! ```text
//!   router -- token? -+-- the API: the method's row --> its handler
//!                     +-- health, reflection
//!                     '-- any other service: passed on to another app, undecoded
//! ```

use super::error_metadata::with_metadata_first;
use crate::{
    RareHeaders, calls,
    errors::{Fault, catalogue},
    grpc::{
        Call, Method, Serving,
        body::{Arriving, Rest},
    },
    health::GrpcHealth,
    host::Host,
    http::AdminAudit,
    idempotency,
    telemetry::trace::{Started, Trace},
    unsupported,
};
use http::{HeaderMap, HeaderName, Request, Response};
use http_body::Body as _;
use hyper::body::Incoming;
use outrigger_calls::grpc::{GRPC_TIMEOUT, parse_timeout};
use outrigger_kernel::Deadline;
use outrigger_proto::DESCRIPTORS;
use std::{
    convert::Infallible,
    sync::{Arc, LazyLock, Weak},
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, body::Body, codec::CompressionEncoding};
use tonic_health::pb::health_server::HealthServer;
use tower_service::Service;

const HEALTH_SERVICE: &str = "grpc.health.v1.Health";
/// The status of an oversized message, as the header `grpc-status` has it.
const OUT_OF_RANGE: &str = "11";

/// Every service of the port.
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

    /// The same services, for the calls on the connection that holds `open`.
    pub(crate) fn for_connection(&self, open: &Arc<()>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(&self.host),
            // Each call clones it under its lock, which other connections thus do not share.
            stop: self.stop.child_token(),
            health: self.health.clone(),
            connection: Arc::downgrade(open),
        })
    }

    /// The method of the API at `path`.
    pub(crate) fn method(&self, path: &str) -> Option<Method> {
        let (path, rpc) = self.host.blocks.methods.by_path.get_key_value(path)?;
        Some((path, rpc))
    }

    /// Serves one call, of the `method` that its path names, if any. Errors become a response with a status.
    ///
    /// Boxed: every future around it would otherwise hold it twice, and copy it. Its rare branches are boxed to keep it small.
    pub(crate) fn answer(
        self: Arc<Self>,
        method: Option<Method>,
        request: Request<Incoming>,
    ) -> Serving {
        Box::pin(async move {
            let rest = Rest::default();
            let answer = match method {
                Some(_) if !self.host.settings.admits(request.headers()) => {
                    drop(rest.of(request.into_body()));
                    unauthenticated()
                }
                Some(method) => {
                    let serving = self.start(method, request.map(|body| rest.of(body)));
                    self.complete(method, serving.await)
                }
                None => Box::pin(self.other(request.map(|body| rest.of(body)))).await,
            };
            if answer.body().is_end_stream() {
                Box::pin(rest.drain(&*self.host.world)).await;
            }
            answer
        })
    }

    /// The context of a call with these headers.
    fn call(&self, headers: &HeaderMap) -> Call {
        let host = Arc::clone(&self.host);
        let world = &*host.world;
        let client_timeout = headers.get_rare(&GRPC_TIMEOUT).and_then(parse_timeout);
        let now = world.mono();
        let named_deadline = client_timeout.map(|timeout| Deadline(now.plus(timeout)));
        let default_deadline = || Deadline(now.plus(host.settings.request_timeout));
        let trace = Trace::from_headers(world, headers, host.settings.sampling_rate.get());
        Call {
            span_name: trace.context.sampled.then(Arc::default),
            started: Started::of_span(world, &trace, now),
            trace: Arc::new(trace),
            deadline: named_deadline.unwrap_or_else(default_deadline),
            named_deadline,
            stop: self.stop.clone(),
            connection: Weak::clone(&self.connection),
            is_of_operator: host
                .settings
                .admin_token
                .as_ref()
                .is_none_or(|token| token.is_in(headers)),
            method: None,
            host,
        }
    }

    /// Serves a call that is not for a method of the API.
    async fn other(&self, request: Request<Arriving>) -> Response<Body> {
        let path = request.uri().path();
        let (service, _method) =
            path.strip_prefix('/').and_then(|path| path.split_once('/')).unwrap_or_default();
        let is_probe = service == HEALTH_SERVICE;
        if !is_probe && !self.host.settings.admits(request.headers()) {
            return unauthenticated();
        }
        if let Some(reflect) = reflection(service) {
            return reflect(request).await;
        }

        match service {
            _ if self.host.blocks.methods.services.contains(service) => {
                let operation = path.rsplit('/').next().unwrap_or_default();
                self.refuse(unsupported::fault(operation, &self.host.components.load()))
            }
            HEALTH_SERVICE => served(self.health.clone().call(request).await),
            // Any other service is proxied to the app that the call names.
            _ => Box::pin(calls::proxy(self.call(request.headers()), request)).await,
        }
    }

    /// Hands a call to its method.
    fn start(&self, (path, rpc): Method, request: Request<Arriving>) -> Serving {
        let mut call = self.call(request.headers());
        call.method = Some((path, rpc));

        // gRPC has no methods that are known to be safe, so reads are told by their names.
        let is_read =
            || ["Get", "List", "Query", "Wait"].iter().any(|verb| rpc.name.starts_with(verb));
        let mut audit = AdminAudit::of(&self.host, request.headers());
        if audit.is_some() && is_read() {
            audit = None;
        }
        // The idempotency key of a call of another app is checked where that app runs.
        let has_key = rpc.api != "invoke" && idempotency::has_key(&self.host, request.headers());
        if audit.is_none() && !has_key {
            return (rpc.serve)(call, request);
        }

        let host = Arc::clone(&self.host);
        Box::pin(async move {
            if let Some(AdminAudit(record)) = audit {
                record(&host, rpc.name, format!("gRPC {path}")).await;
            }
            if !has_key {
                return (rpc.serve)(call, request).await;
            }
            let serve = |request| (rpc.serve)(call, request);
            let answer = idempotency::detached(&host, request, serve).await;
            answer.unwrap_or_else(|fault| fault.into_status().into_http())
        })
    }

    /// Gives the error of a method its final form.
    fn complete(&self, (_, rpc): Method, answer: Response<Body>) -> Response<Body> {
        static STATUS: HeaderName = Status::GRPC_STATUS;
        let Some(status) = answer.headers().get_rare(&STATUS) else { return answer };
        // Replace the codec's `OUT_OF_RANGE` for an oversized message with an error that has a code.
        if status == OUT_OF_RANGE {
            let limit = self.host.settings.max_body_bytes.saturating_mul(rpc.bodies);
            return self.refuse(too_large(answer.headers(), limit));
        }
        with_metadata_first(answer)
    }

    fn refuse(&self, fault: Fault) -> Response<Body> {
        self.host.metrics.failed("grpc", fault.code());
        fault.into_status().into_http()
    }
}

fn unauthenticated() -> Response<Body> {
    Status::unauthenticated("invalid api token").into_http()
}

/// The error for a message above `limit`, which the codec has refused with these headers.
fn too_large(refusal: &HeaderMap, limit: usize) -> Fault {
    let size = Status::from_header_map(refusal)
        .and_then(|status| status.message().split(' ').find_map(|word| word.parse::<u64>().ok()));
    // The words of grpc-go, which clients look for.
    let sizes = size.map_or_else(|| limit.to_string(), |size| format!("{size} vs. {limit}"));
    let message = format!("grpc: received message larger than max ({sizes})");
    Fault::new(&catalogue::BODY_TOO_LARGE, "").worded(message).with("setting", "--max-body-size")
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
