//! [`ResponseCache`] as a layer, with single flight for misses.
//!
//! For services whose responses have their body in one piece (`http::Response<D>` with `D` cheap to clone, such as
//! `Bytes`). A caller that streams bodies decides by the head whether to collect one, and uses the cache directly.

use super::With;
use crate::{
    SingleFlight, SingleFlightSettings,
    cache::{CacheSettings, Hit, Lookup, RequestHead, ResponseCache, ResponseHead, Stored, Times},
};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use outrigger_kernel::{BoxFuture, World};
use parking_lot::Mutex;
use std::{
    sync::Arc,
    task::{Context, Poll},
};
use tower_layer::Layer;
use tower_service::Service;

/// Serves responses from a cache, by the rules of RFC 9111. `bytes` returns the length of a body.
/// [`CacheLayer::scoped`] separates callers by a `scope` read from each request; otherwise all share one scope.
pub struct CacheLayer<D, E> {
    shared: Arc<Shared<D, E>>,
}

struct Shared<D, E> {
    world: Arc<dyn World>,
    cache: ResponseCache<D>,
    flights: SingleFlight<String, Fetched<D, E>>,
    bytes: fn(&D) -> usize,
    scope: fn(&http::Extensions) -> &str,
}

/// The result of a flight, for all its waiters.
#[derive(Clone)]
enum Fetched<D, E> {
    Cached(Arc<Stored<D>>),
    /// A stale response, served because the origin failed.
    StaleOnError(Arc<Stored<D>>),
    /// The response is only for the caller that sent the request; the others send their own.
    NotShared,
    Failed(E),
}

impl<D, E> CacheLayer<D, E>
where
    D: Clone + Send + Sync + 'static,
    E: Clone + Send + 'static,
{
    /// An empty cache.
    pub fn new(world: Arc<dyn World>, settings: CacheSettings, bytes: fn(&D) -> usize) -> Self {
        Self::scoped(world, settings, bytes, |_| "")
    }

    /// An empty cache that separates callers by `scope`.
    pub fn scoped(
        world: Arc<dyn World>,
        settings: CacheSettings,
        bytes: fn(&D) -> usize,
        scope: fn(&http::Extensions) -> &str,
    ) -> Self {
        let flights = SingleFlight::new(SingleFlightSettings::default());
        let cache = ResponseCache::new(settings);
        Self { shared: Arc::new(Shared { world, cache, flights, bytes, scope }) }
    }

    /// The cache.
    #[must_use]
    pub fn cache(&self) -> &ResponseCache<D> {
        &self.shared.cache
    }
}

impl<D, E> Clone for CacheLayer<D, E> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

opaque!(CacheLayer<D, E>);

impl<S, D, E> Layer<S> for CacheLayer<D, E> {
    type Service = WithCache<S, D, E>;

    fn layer(&self, inner: S) -> Self::Service {
        With { inner, layer: self.clone() }
    }
}

/// A service with a cache in front of it.
pub type WithCache<S, D, E> = With<S, CacheLayer<D, E>>;

impl<S, B, D> Service<Request<B>> for WithCache<S, D, S::Error>
where
    S: Service<Request<B>, Response = Response<D>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Clone + Send + 'static,
    B: Default + Send + 'static,
    D: Clone + Default + Send + Sync + 'static,
{
    type Response = Response<D>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<D>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        // The ready service makes the call; the clone that stays here is polled for readiness again.
        let next = self.inner.clone();
        let ready = std::mem::replace(&mut self.inner, next);
        Box::pin(answer(Arc::clone(&self.layer.shared), ready, request))
    }
}

async fn answer<S, B, D>(
    shared: Arc<Shared<D, S::Error>>,
    mut inner: S,
    request: Request<B>,
) -> Result<Response<D>, S::Error>
where
    S: Service<Request<B>, Response = Response<D>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Clone + Send + 'static,
    B: Default + Send + 'static,
    D: Clone + Default + Send + Sync + 'static,
{
    let request_copy = RequestCopy::new(&shared, &request);
    let now = shared.world.mono();
    match shared.cache.lookup(&request_copy.head(), now, shared.world.random()) {
        Lookup::Bypass => {
            let response = inner.call(request).await?;
            shared.cache.after(&request_copy.head(), response.status(), shared.world.mono());
            Ok(response)
        }
        Lookup::NotCached => {
            let mut response = Response::new(D::default());
            *response.status_mut() = StatusCode::GATEWAY_TIMEOUT;
            Ok(response)
        }
        Lookup::Hit(hit) => {
            if hit.is_due {
                refresh(&shared, inner, &request_copy);
            }
            Ok(respond(&hit))
        }
        Lookup::Miss | Lookup::Ask(_) => {
            // Receives an uncacheable response for the caller that began the flight.
            let unshared = Arc::new(Mutex::new(None));
            let key = shared.cache.flight_key(&request_copy.head());
            let fetch = || {
                fetch(
                    Arc::clone(&shared),
                    inner.clone(),
                    request_copy.clone(),
                    Some(Arc::clone(&unshared)),
                )
            };

            let fetched = match shared.flights.join(key, now, fetch) {
                Ok(joined) => joined.await.unwrap_or(Fetched::NotShared),
                Err(_) => Fetched::NotShared,
            };
            let now = shared.world.mono();
            match fetched {
                Fetched::Cached(stored) | Fetched::StaleOnError(stored)
                    if stored.fits(&request_copy.parts.headers) =>
                {
                    Ok(respond(&stored.answer(&request_copy.head(), now)))
                }
                // The response varies with a header in which this request differs from the one that was sent.
                Fetched::Cached(_) | Fetched::StaleOnError(_) => send(inner, request).await,
                Fetched::Failed(error) => Err(error),
                Fetched::NotShared => {
                    let unshared = unshared.lock().take();
                    match unshared {
                        Some(response) => Ok(response),
                        None => send(inner, request).await,
                    }
                }
            }
        }
    }
}

/// Waits for a service to be ready and calls it: a clone of a ready service may not be ready.
async fn send<S, R>(mut inner: S, request: R) -> Result<S::Response, S::Error>
where
    S: Service<R>,
{
    std::future::poll_fn(|cx| inner.poll_ready(cx)).await?;
    inner.call(request).await
}

/// A copy of a request's head; a `GET` has no body.
#[derive(Clone)]
struct RequestCopy {
    parts: http::request::Parts,
    uri: String,
    scope: String,
}

impl RequestCopy {
    fn new<B, D, E>(shared: &Shared<D, E>, request: &Request<B>) -> Self {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.method = request.method().clone();
        parts.uri = request.uri().clone();
        parts.version = request.version();
        parts.headers = request.headers().clone();
        parts.extensions = request.extensions().clone();
        let scope = (shared.scope)(&parts.extensions).to_owned();
        Self { uri: parts.uri.to_string(), parts, scope }
    }

    fn head(&self) -> RequestHead<'_> {
        let method = &self.parts.method;
        let headers = &self.parts.headers;
        RequestHead { scope: &self.scope, method, uri: &self.uri, headers }
    }
}

fn refresh<S, B, D>(shared: &Arc<Shared<D, S::Error>>, inner: S, request_copy: &RequestCopy)
where
    S: Service<Request<B>, Response = Response<D>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Clone + Send + 'static,
    B: Default + Send + 'static,
    D: Clone + Default + Send + Sync + 'static,
{
    let key = shared.cache.flight_key(&request_copy.head());
    let fetch = || fetch(Arc::clone(shared), inner, request_copy.clone(), None);
    let Ok(joined) = shared.flights.join(key, shared.world.mono(), fetch) else { return };
    if joined.is_first() {
        drop(shared.world.spawn("cache refresh", Box::pin(async move { drop(joined.await) })));
    }
}

type UnsharedSlot<D> = Arc<Mutex<Option<Response<D>>>>;

/// The load of a flight.
async fn fetch<S, B, D>(
    shared: Arc<Shared<D, S::Error>>,
    inner: S,
    request_copy: RequestCopy,
    unshared: Option<UnsharedSlot<D>>,
) -> Fetched<D, S::Error>
where
    S: Service<Request<B>, Response = Response<D>>,
    S::Error: Clone,
    B: Default,
    D: Clone,
{
    let asked_at = shared.world.mono();
    // Another flight may have ended between the first lookup and the joining. A random value of 0 makes a refresh due
    // whenever one can be, because this load may be such a refresh.
    let cached = match shared.cache.lookup(&request_copy.head(), asked_at, 0) {
        Lookup::Hit(hit) if unshared.is_some() || !hit.is_due => {
            return Fetched::Cached(hit.stored);
        }
        Lookup::Hit(hit) => Some(hit.stored),
        Lookup::Ask(stored) => Some(stored),
        _ => None,
    };

    let mut request = Request::from_parts(request_copy.parts.clone(), B::default());
    // The response is for all waiters, so each client's conditions are checked against it afterwards.
    request.headers_mut().remove(header::IF_NONE_MATCH);
    request.headers_mut().remove(header::IF_MODIFIED_SINCE);
    for (name, value) in cached.iter().flat_map(|stored| stored.conditions()) {
        request.headers_mut().insert(name, value);
    }
    debug_assert_eq!(request.method(), Method::GET);

    let sent = send(inner, request).await;
    let now = shared.world.mono();
    let response = match sent {
        Ok(response) if response.status().is_server_error() => Ok(response),
        Ok(response) => {
            return shared.store(&request_copy, cached.as_deref(), response, asked_at, unshared);
        }
        Err(error) => Err(error),
    };
    if let Some(hit) = shared.cache.stale_if_error(&request_copy.head(), now) {
        return Fetched::StaleOnError(hit.stored);
    }

    match response {
        Ok(response) => {
            shared.store(&request_copy, cached.as_deref(), response, asked_at, unshared)
        }
        Err(error) => Fetched::Failed(error),
    }
}

impl<D: Clone, E> Shared<D, E> {
    /// Stores the response if it is cacheable, and otherwise hands it to the caller that began the flight.
    fn store(
        &self,
        request_copy: &RequestCopy,
        cached: Option<&Stored<D>>,
        response: Response<D>,
        asked_at: outrigger_kernel::Mono,
        unshared: Option<UnsharedSlot<D>>,
    ) -> Fetched<D, E> {
        let now = self.world.mono();
        let wall = self.world.wall();
        let random = self.world.random();
        let times = Times { asked_at, now, wall, random };
        let head = request_copy.head();
        let (response, result) = match cached {
            Some(stored) if response.status() == StatusCode::NOT_MODIFIED => {
                let result = self.cache.confirm(&head, stored, response.headers(), times);
                let mut whole = Response::new(stored.body.clone());
                *whole.status_mut() = stored.status;
                *whole.headers_mut() = stored.headers.clone();
                (whole, result)
            }
            _ => {
                let status = response.status();
                let headers = response.headers();
                let bytes = (self.bytes)(response.body());
                let response_head = ResponseHead { status, headers };
                let result =
                    self.cache.keep(&head, &response_head, response.body().clone(), bytes, times);
                (response, result)
            }
        };
        if let Ok(stored) = result {
            return Fetched::Cached(stored);
        }

        if let Some(unshared) = unshared {
            *unshared.lock() = Some(response);
        }
        Fetched::NotShared
    }
}

fn respond<D: Clone + Default>(hit: &Hit<D>) -> Response<D> {
    let body = if hit.not_modified { D::default() } else { hit.stored.body.clone() };
    let mut response = Response::new(body);
    *response.status_mut() =
        if hit.not_modified { StatusCode::NOT_MODIFIED } else { hit.stored.status };
    *response.headers_mut() = hit.stored.headers.clone();
    if hit.not_modified {
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    response.headers_mut().insert(header::AGE, HeaderValue::from(hit.age.as_secs()));
    response
}
