//! The gRPC server: checks the token of a call, and routes it to its service and method.
//!
//! ```text
//!   router -- token? -+-- the API: the method's row --> its handler
//!                     +-- health, reflection
//!                     '-- any other service: passed on to another app, undecoded
//! ```

use super::error_metadata::with_metadata_first;
use crate::{
    calls,
    errors::{Fault, catalogue},
    grpc::{
        Call, Serving,
        body::{Arriving, Rest},
    },
    health::GrpcHealth,
    host::Host,
    http::AdminAudit,
    idempotency,
    telemetry::trace::{Started, Trace},
    unsupported,
};
use http::{HeaderMap, Request, Response};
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

    /// Whether the method at `path` is [light](crate::grpc::Rpc::light).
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

    /// The context of a call with these headers.
    fn call(&self, headers: &HeaderMap) -> Call {
        let host = Arc::clone(&self.host);
        let world = &*host.world;
        let client_timeout = headers.get(&GRPC_TIMEOUT).and_then(parse_timeout);
        let named_deadline = client_timeout.map(|timeout| Deadline::after(world, timeout));
        let default_deadline = || Deadline::after(world, host.settings.request_timeout);
        let trace = Trace::from_headers(world, headers, host.settings.sampling_rate.get());
        Call {
            span_name: trace.context.sampled.then(Arc::default),
            trace: Arc::new(trace),
            deadline: named_deadline.unwrap_or_else(default_deadline),
            named_deadline,
            started: Started::now(world),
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

    async fn route(&self, request: Request<Arriving>) -> Response<Body> {
        let path = request.uri().path();
        let (service, _method) =
            path.strip_prefix('/').and_then(|path| path.split_once('/')).unwrap_or_default();
        let is_probe = service == HEALTH_SERVICE;
        if !is_probe && !self.host.settings.admits(request.headers()) {
            return Status::unauthenticated("invalid api token").into_http();
        }
        if let Some(reflect) = reflection(service) {
            return reflect(request).await;
        }

        match service {
            _ if self.host.blocks.methods.services.contains(service) => self.api(request).await,
            HEALTH_SERVICE => served(self.health.clone().call(request).await),
            // Any other service is proxied to the app that the call names.
            _ => Box::pin(calls::proxy(self.call(request.headers()), request)).await,
        }
    }

    async fn api(&self, request: Request<Arriving>) -> Response<Body> {
        let path = request.uri().path();
        let Some((path, rpc)) = self.host.blocks.methods.by_path.get_key_value(path) else {
            let operation = path.rsplit('/').next().unwrap_or_default();
            return self.refuse(unsupported::fault(operation, &self.host.components.load()));
        };
        let mut call = self.call(request.headers());
        call.method = Some((path, rpc));

        // gRPC has no methods that are known to be safe, so reads are told by their names.
        if let Some(AdminAudit(record)) = AdminAudit::of(&self.host, request.headers())
            && !["Get", "List", "Query", "Wait"].iter().any(|verb| rpc.name.starts_with(verb))
        {
            record(&self.host, rpc.name, format!("gRPC {path}")).await;
        }

        // The idempotency key of a call of another app is checked where that app runs.
        let answer = if rpc.api != "invoke" && idempotency::has_key(&self.host, request.headers()) {
            let serve = |request| (rpc.serve)(call, request);
            let answer = Box::pin(idempotency::detached(&self.host, request, serve)).await;
            answer.unwrap_or_else(|fault| fault.into_status().into_http())
        } else {
            (rpc.serve)(call, request).await
        };

        // Replace the codec's `OUT_OF_RANGE` for an oversized message with an error that has a code.
        if answer.headers().get("grpc-status").is_some_and(|status| status == OUT_OF_RANGE) {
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
