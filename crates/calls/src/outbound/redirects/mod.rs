//! Following the redirects of an external service (RFC 9110, section 15.4).
//!
//! | a redirect to | gets |
//! |---|---|
//! | the same origin, or from plain text to TLS on the same host | the whole request |
//! | another port | the request, without the headers that could be credentials |
//! | another host | only a `GET` or `HEAD`, without those headers and without the client certificate |
//! | plain text, from TLS | nothing |
//!
//! A redirect that is not followed is the response. Only 307 and 308 have a write sent again. After a 303 it has been carried
//! out, and a `GET` fetches the result. A 301 or 302 does not say whether it has, so the page that it names proves nothing.

mod location;

use super::OutboundClient;
use crate::{
    Base, Body, BoxError, CallError, ClientTls, Instances, Timeouts,
    balancing::Preferred,
    body,
    failover::any_instance,
    http_client::{Outgoing, Reach, Spare, Upload, is_local_host, is_public},
    remove_headers,
};
use http::{HeaderName, Method, Response, StatusCode, header::LOCATION};
use outrigger_kernel::BoxFuture;
use std::sync::Arc;

/// The most redirects that one request follows.
const REDIRECTS_MAX: usize = 10;

/// The extension of a request that says where it follows redirects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirects {
    /// Only to the host that it was sent to. As in a browser, a write continues as a `GET` after 301 and 302 too.
    SameHost,
    /// To other hosts too, without credentials.
    AnyHost,
    /// The same, but a 307 names another node of the service, which gets the credentials.
    Cluster,
}

/// The extension of a response that comes from another URL than the request's.
#[derive(Clone, Copy)]
struct Redirected;

pub(crate) fn is_redirected(response: &Response<Body>) -> bool {
    response.extensions().get::<Redirected>().is_some()
}

/// The service that a request is meant for.
#[derive(Clone, Copy)]
pub(crate) struct FirstHop<'a> {
    pub(crate) base: &'a Base,
    pub(crate) tls: Option<&'a Arc<ClientTls>>,
    pub(crate) instances: &'a Arc<Instances>,
    pub(crate) preferred: Option<&'a Preferred>,
}

/// A request that a redirect asks for.
struct Hop<'a> {
    origin: Base,
    tls: Option<&'a Arc<ClientTls>>,
    request: Outgoing,
    /// Whether it fetches the result of a write.
    follows_write: bool,
    /// Whether it goes to another host that is not a node of the same service.
    is_foreign: bool,
}

impl OutboundClient {
    /// Sends a request that is addressed already, and follows its redirects.
    pub(crate) fn send_following<'a>(
        &'a self,
        redirects: Redirects,
        first: FirstHop<'a>,
        request: &'a mut Outgoing,
        timeouts: Timeouts,
    ) -> BoxFuture<'a, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            let spare = Spare::of(request, &self.retry_memory);
            let response =
                any_instance(first.instances, request, &timeouts, first.preferred).await?;
            if !response.status().is_redirection() {
                return Ok(response);
            }
            Box::pin(self.follow(redirects, first, spare, response, timeouts)).await
        })
    }

    async fn follow(
        &self,
        redirects: Redirects,
        first: FirstHop<'_>,
        mut spare: Spare,
        mut response: Response<Body>,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        let mut origin = first.base.clone();
        let mut tls = first.tls;
        let mut instances = Arc::clone(first.instances);
        let mut reach = Reach::from(self.settings.scope);
        let mut write_response = None;
        let mut followed = 0;
        let result: Result<_, BoxError> = loop {
            let Some(mut hop) = redirects.next(&origin, tls, spare, &response) else {
                break Ok(response);
            };

            // Its body holds a connection, which the next request may need.
            let mut redirect = response.map(drop);
            remove_headers(redirect.headers_mut(), describes_body);
            if hop.follows_write {
                write_response = Some(redirect.clone());
            }

            if followed == REDIRECTS_MAX {
                break Err(format!("more than {REDIRECTS_MAX} redirects").into());
            }
            followed += 1;
            if hop.is_foreign {
                reach = reach.max(self.reach_from(&origin, &instances));
            }

            if !is_same_origin(&hop.origin, &origin) {
                instances = self.shared_within(reach, &hop.origin, hop.tls).instances();
            }

            spare = Spare::of(&mut hop.request, &self.retry_memory);
            response = match any_instance(&instances, &mut hop.request, &timeouts, None).await {
                Ok(response) => response,
                // The host may be out of reach, or have another authority. The caller can still use its URL.
                Err(error) if hop.is_foreign && error.nothing_sent() => {
                    tracing::debug!(%error, "a redirect is not followed");
                    break Ok(redirect.map(|()| body::empty()));
                }
                Err(error) => break Err(error.into()),
            };
            response.extensions_mut().insert(Redirected);
            origin = hop.origin;
            tls = hop.tls;
        };

        match (result, write_response) {
            (Ok(response), None) => Ok(response),
            (Ok(response), Some(_)) if response.status().is_success() => Ok(response),
            // The write has not failed, so nothing may look like a reason to repeat it.
            (_, Some(redirect)) => Ok(redirect.map(|()| body::empty())),
            (Err(error), None) => Err(after_redirect(first.base, error)),
        }
    }

    /// Where `service` may redirect to: no further inside than it is itself. What is behind a proxy counts as public.
    fn reach_from(&self, service: &Base, instances: &Instances) -> Reach {
        let mut addresses = instances.channels().iter().filter_map(|channel| channel.home()?.1);
        if is_local_host(service.host()) {
            Reach::Anywhere
        } else if self.proxy_route(service).is_some()
            || addresses.any(|address| is_public(address.ip()))
        {
            Reach::Public
        } else {
            Reach::NotLocal
        }
    }
}

impl Redirects {
    /// The request that follows the `response` of `from` to `sent`, if any.
    fn next<'a>(
        self,
        from: &Base,
        tls: Option<&'a Arc<ClientTls>>,
        sent: Spare,
        response: &Response<Body>,
    ) -> Option<Hop<'a>> {
        let is_write = !matches!(sent.head().method, Method::GET | Method::HEAD);
        let keeps_method = match response.status().as_u16() {
            301 | 302 if is_write && self != Self::SameHost => return None,
            301..=303 => false,
            307 | 308 => true,
            _ => return None,
        };

        let named = response.headers().get(LOCATION)?;
        let (origin, target) = location::resolve(from, &sent.head().uri, named.as_bytes())?;
        let is_node = self == Self::Cluster && response.status() == StatusCode::TEMPORARY_REDIRECT;
        let is_foreign = !is_node && !is_same_host(&origin, from);
        if from.https() && !origin.https() {
            return None;
        }
        if is_foreign && (self == Self::SameHost || (is_write && keeps_method)) {
            return None;
        }

        let mut request = sent.restore();
        request.head.uri = target;
        let follows_write = is_write && !keeps_method;
        if follows_write {
            request.head.method = Method::GET;
            // The key belongs to the write. A service would refuse it with another request.
            request.headers_mut().remove("idempotency-key");
        }
        if !keeps_method {
            request.upload = Upload::Empty;
            remove_headers(request.headers_mut(), describes_body);
        }

        let has_body = !matches!(request.upload, Upload::Empty);
        if matches!(request.upload, Upload::Gone) || (is_foreign && has_body) {
            return None;
        }
        let is_upgrade = !is_foreign && origin.https() && !from.https();
        if !(is_node || is_upgrade || is_same_origin(&origin, from)) {
            remove_headers(request.headers_mut(), |name| !is_harmless(name));
        }
        let tls = if is_foreign { tls.map(ClientTls::anonymous) } else { tls };
        Some(Hop { origin, tls, request, follows_write, is_foreign })
    }
}

/// The error of a request that has reached `service`, whatever became of later hops.
fn after_redirect(service: &Base, error: BoxError) -> CallError {
    let target = service.root().to_owned();
    if matches!(error.downcast_ref::<CallError>(), Some(CallError::Timeout { .. })) {
        return CallError::Timeout { target, waiting_for: crate::Phase::Answer };
    }
    let source = format!("its redirect could not be followed: {error}").into();
    CallError::Broken { target, nothing_sent: false, source }
}

fn is_same_host(one: &Base, other: &Base) -> bool {
    one.host().eq_ignore_ascii_case(other.host())
}

fn is_same_origin(one: &Base, other: &Base) -> bool {
    is_same_host(one, other) && one.port() == other.port() && one.https() == other.https()
}

fn describes_body(name: &HeaderName) -> bool {
    name.as_str().starts_with("content-")
}

/// Whether a header may go to another origin. An API key can have any name, so only known ones do.
fn is_harmless(name: &HeaderName) -> bool {
    const NAMES: [&str; 6] =
        ["accept", "cache-control", "idempotency-key", "range", "traceparent", "user-agent"];
    const PREFIXES: [&str; 3] = ["accept-", "content-", "if-"];
    NAMES.contains(&name.as_str())
        || PREFIXES.iter().any(|prefix| name.as_str().starts_with(prefix))
}

#[cfg(test)]
#[tokio::test]
async fn no_redirect_leads_from_tls_to_plain_text() {
    let from = Base::parse("https://a.test").unwrap();
    for (location, is_followed) in [("https://a.test/b", true), ("http://a.test/b", false)] {
        let mut request = Outgoing::new(http::Request::new(body::empty()));
        let sent = Spare::of(&mut request, &Default::default());
        let response = Response::builder().status(307).header(LOCATION, location);
        let next =
            Redirects::Cluster.next(&from, None, sent, &response.body(body::empty()).unwrap());
        assert_eq!(next.is_some(), is_followed, "{location}");
    }
}
