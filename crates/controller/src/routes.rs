//! The paths of the controller's two ports.

use crate::{
    admission::{Verdict, served_object},
    api::ApiError,
    bodies::Budget,
    context::Context,
    conversion,
    injection::{self, Inject},
    metrics::Metrics,
    object::Object,
    resources::Resources,
    server::{self, Body, Handler, text},
};
use http::{HeaderValue, Request, Response, StatusCode, header::CONTENT_TYPE};
use hyper::body::Incoming;
use outrigger_kernel::{BoxFuture, Deadline, within};
use outrigger_kubernetes::names::STORE_ROOT_PATH;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::Semaphore;

const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Further reviews wait.
const CONCURRENT_REVIEWS_MAX: usize = 64;
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone, Copy)]
enum Webhook {
    Inject,
    Validate,
    Convert,
}

/// What is read of an `AdmissionReview` or a `ConversionReview`.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Review {
    api_version: String,
    kind: String,
    request: ReviewRequest,
}

#[derive(Deserialize, Serialize)]
struct ReviewRequest {
    uid: String,
    kind: Option<Value>,
    namespace: Option<String>,
    object: Option<Object>,
    objects: Option<Vec<Object>>,
    #[serde(rename = "desiredAPIVersion")]
    desired_api_version: Option<String>,
}

/// The HTTPS port, for the API server and for sidecars.
pub(crate) struct Routes {
    context: Arc<Context>,
    injector: Box<dyn Inject>,
    resources: Arc<Resources>,
    bodies: Budget,
    reviews: Semaphore,
}

impl Handler for Routes {
    fn handle(&self, peer: IpAddr, request: Request<Incoming>) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            let webhook = match request.uri().path() {
                "/inject" => Webhook::Inject,
                "/validate" => Webhook::Validate,
                conversion::PATH => Webhook::Convert,
                STORE_ROOT_PATH => {
                    let root = json!(self.context.settings.store_root);
                    return text(StatusCode::OK, format!("{root}\n"));
                }
                _ => return self.resources.serve(request).await,
            };
            self.review(webhook, peer, request.into_body()).await
        })
    }
}

impl Routes {
    pub(crate) fn new(
        context: Arc<Context>,
        injector: Box<dyn Inject>,
        resources: Arc<Resources>,
    ) -> Self {
        Self {
            context,
            injector,
            resources,
            bodies: Budget::default(),
            reviews: Semaphore::new(CONCURRENT_REVIEWS_MAX),
        }
    }

    async fn review(&self, webhook: Webhook, peer: IpAddr, body: Incoming) -> Response<Body> {
        let world = &*self.context.world;
        let body =
            within(world, Deadline::after(world, BODY_TIMEOUT), self.bodies.read(peer, body)).await;
        let body = match body.unwrap_or(Err(StatusCode::REQUEST_TIMEOUT)) {
            Ok(body) => body,
            Err(status) => return text(status, "the body cannot be read"),
        };
        let _permit = self.reviews.acquire().await;
        let Ok(review) = serde_json::from_slice::<Review>(body.bytes()).map(|review| json!(review))
        else {
            return text(StatusCode::BAD_REQUEST, "the body is not a review");
        };
        let request = &review["request"];
        let response = match webhook {
            Webhook::Inject => injection::review_pod(&self.context, &*self.injector, request).await,
            Webhook::Validate => self.validate(request).await.map(Verdict::into_response),
            Webhook::Convert => Ok(conversion::review(request)),
        };
        let mut response = match response {
            Ok(response) => response,
            // The webhook's failure policy decides.
            Err(error) => return text(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        };
        if response["allowed"] == false {
            self.context.metrics.refusals.inc();
        }

        response["uid"] = request["uid"].clone();
        let review = json!({ "apiVersion": review["apiVersion"], "kind": review["kind"], "response": response });
        server::json(StatusCode::OK, &review)
    }

    async fn validate(&self, request: &Value) -> Result<Verdict, ApiError> {
        let object = served_object(&self.context, request).await?;
        // An invalid object must be able to lose its finalizers.
        let Some(object) =
            object.filter(|object| object["metadata"]["deletionTimestamp"].is_null())
        else {
            return Ok(Verdict::default());
        };
        match request["kind"]["group"].as_str() {
            Some("apps" | "batch") => {
                injection::review_workload(&self.context, &*self.injector, &object).await
            }
            _ => Ok(self.resources.validate(&object)),
        }
    }
}

/// The HTTP port, for probes and metrics.
#[derive(Default)]
pub(crate) struct Probes {
    /// It stays set while the API server is down, when the replica still serves what it knows.
    pub(crate) is_ready: AtomicBool,
    pub(crate) metrics: Metrics,
}

impl Handler for Probes {
    fn handle(&self, _: IpAddr, request: Request<Incoming>) -> BoxFuture<'_, Response<Body>> {
        let response = match request.uri().path() {
            "/readyz" if !self.is_ready.load(Ordering::Relaxed) => {
                text(StatusCode::SERVICE_UNAVAILABLE, "not ready")
            }
            "/readyz" | "/healthz" => text(StatusCode::OK, "ok"),
            "/metrics" => {
                let mut response = text(StatusCode::OK, self.metrics.render());
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(OPEN_METRICS));
                response
            }
            _ => text(StatusCode::NOT_FOUND, "this port has /healthz, /readyz and /metrics"),
        };
        Box::pin(std::future::ready(response))
    }
}
