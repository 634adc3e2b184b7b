//! Keeps the claims of a large token from making a request too large for its backend.
//!
//! The header with the claims repeats the token, so it doubles its size. Most servers take 8 KiB of headers; others take more, and
//! their apps may rely on all claims. So claims are left out only for a backend that has refused a head of that size.

use crate::identity::Identity;
use http::{HeaderMap, HeaderName, StatusCode, header};
use outrigger_calls::{header_value, marks};
use outrigger_server::http::Reply;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Every server takes this, together with what the runtimes add.
const HEAD_BYTES_SAFE: usize = 7_000;
/// A claim up to this size is never left out.
const CLAIM_BYTES_KEPT: usize = 256;
const RESOURCE_EXHAUSTED: &str = "8";
const OMITTED: HeaderName = HeaderName::from_static("outrigger-claims-omitted");

/// The size of the smallest head that a backend has refused.
#[derive(Debug)]
pub(crate) struct HeadLimit(AtomicUsize);

impl Default for HeadLimit {
    fn default() -> Self {
        Self(AtomicUsize::new(usize::MAX))
    }
}

/// The headers of a large request without its large claims.
pub(crate) struct Shortened {
    pub(crate) headers: HeaderMap,
    pub(crate) full_bytes: usize,
}

impl HeadLimit {
    pub(crate) fn refuses(&self, bytes: usize) -> bool {
        bytes >= self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn note_refusal(&self, backend: &str, bytes: usize) {
        if self.0.fetch_min(bytes, Ordering::Relaxed) == usize::MAX {
            tracing::warn!(
                backend,
                bytes,
                "a backend refuses headers of this size, so such requests get no large claims in {}",
                marks::CLAIMS
            );
        }
    }
}

impl Shortened {
    /// `None` if the request is small enough for every server, or has no large claim left.
    pub(crate) fn of(
        headers: &HeaderMap,
        target_bytes: usize,
        identity: &Identity,
    ) -> Option<Self> {
        let lines =
            headers.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
        let full_bytes = target_bytes + lines.sum::<usize>();
        if full_bytes <= HEAD_BYTES_SAFE
            || !headers.contains_key(marks::CLAIMS)
            || headers.contains_key(OMITTED)
        {
            return None;
        }

        let claims = identity.claims.as_object()?.clone().into_iter();
        let (kept, omitted): (serde_json::Map<_, _>, _) = claims.partition(|(name, value)| {
            name == "sub" || value.to_string().len() <= CLAIM_BYTES_KEPT
        });
        let names = omitted.keys().cloned().reduce(|all, next| format!("{all}, {next}"))?;
        let mut headers = headers.clone();
        Identity::of(kept.into()).write_to(&mut headers);
        headers.insert(OMITTED, header_value(names).ok()?);
        Some(Self { headers, full_bytes })
    }
}

/// Whether a server may have refused the head for its size. Tomcat, nginx and others say 400, on a page of their own. So may a
/// handler that has had an effect, so a 400 counts only for a safe method.
pub(crate) fn is_refusal_of_head(method: &http::Method, reply: &Reply) -> bool {
    let is_of_app = || {
        reply
            .headers()
            .get(header::CONTENT_TYPE)
            .is_some_and(|media_type| !media_type.as_bytes().starts_with(b"text/"))
    };

    // gRPC's C core has no code of its own for this.
    let text =
        |name| reply.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let is_of_grpc =
        text("grpc-status") == RESOURCE_EXHAUSTED && text("grpc-message").contains("metadata size");
    is_of_grpc
        || reply.status() == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
        || reply.status() == StatusCode::BAD_REQUEST && method.is_safe() && !is_of_app()
}
