//! The headers that steer a call through the runtimes on its way.

use crate::RareHeaders;
use http::HeaderName;
use outrigger_resilience::header;

/// Marks a call from outside. Its value is the host that the app sees in the request.
pub const GATEWAY: HeaderName = HeaderName::from_static("outrigger-gateway");
/// Who the client is.
pub const SUBJECT: HeaderName = HeaderName::from_static(outrigger_resilience::header::SUBJECT);
/// The claims of the client's token or key, as JSON in base64url.
pub const CLAIMS: HeaderName = HeaderName::from_static("outrigger-claims");
/// The claim that names the cookie which external authorisation may renew.
pub const SESSION_COOKIE_CLAIM: &str = "session_cookie";
/// Calls with the same value go to the same instance. After a `~` it may name a [`SessionInstance`] in hexadecimal, which comes first.
pub const SESSION: HeaderName = HeaderName::from_static("outrigger-session");
/// The version that must take the call, if the app has had a rollout.
pub const VERSION: HeaderName = HeaderName::from_static("outrigger-version");
/// In a `GET`: the protocol to which the connection to the app is upgraded. In the response: that it was. The two bodies are then
/// the two directions of that connection.
pub const UPGRADE: HeaderName = HeaderName::from_static("outrigger-upgrade");
/// In a 404: the path is one at which the runtime calls the app, and the app has not seen the request.
pub const CALLBACK: HeaderName = HeaderName::from_static("outrigger-callback");
/// Differs between the rules of a gateway that change a request differently, so that they share no cached response.
pub const VARIANT: HeaderName = HeaderName::from_static("outrigger-variant");
/// With `manual`, a call of an endpoint gets a redirect as its response. The endpoint does not see this header.
pub(crate) const REDIRECTS: HeaderName = HeaderName::from_static("outrigger-redirects");
/// The header in which a call lists the capabilities it requires of its callee, separated by commas.
pub(crate) const REQUIREMENTS: HeaderName = HeaderName::from_static("outrigger-needs");
/// The header that marks a response as not the target's current one.
pub(crate) const DEGRADED: HeaderName = HeaderName::from_static("outrigger-degraded");
/// `prepare`, `commit` or `abort`, in the calls of a transaction's coordinator.
pub const TRANSACTION_PHASE: &str = "outrigger-transaction-phase";

/// An extension of a request that a running handler has made.
#[derive(Clone, Copy, Debug)]
pub struct Nested;

/// Whether the calls that fill an app's concurrency limit may be waiting for this one, which therefore must not wait for them.
/// An app that `is_serial` may rely on that in place of a lock, so only what its own handler has called may pass.
pub(crate) fn is_awaited(head: &http::request::Parts, is_serial: bool) -> bool {
    static PHASE: HeaderName = HeaderName::from_static(TRANSACTION_PHASE);
    head.extensions.get::<Nested>().is_some()
        || !is_serial
            && head
                .headers
                .get_rare(&PHASE)
                .is_some_and(|phase| phase == "commit" || phase == "abort")
}

/// An extension of the response to a call with a [`SESSION`]: a hash of the name of the instance that has answered.
#[derive(Clone, Copy, Debug)]
pub struct SessionInstance(pub u64);

/// The header in which a callee says whether to retry, and this runtime tells its caller.
pub const RETRY: HeaderName = HeaderName::from_static(header::RETRY);

/// In a response: the criticality below which the overloaded app refuses calls.
pub(crate) const LEVEL: HeaderName = HeaderName::from_static(header::LEVEL);

pub(crate) const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");
pub(crate) const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
