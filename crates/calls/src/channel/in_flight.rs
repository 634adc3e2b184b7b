//! Counts a call as in flight until its response body ends.

use crate::{AppChannel, Body, observed_body::observed};
use http::Response;
use http_body::Body as _;
use outrigger_resilience::{Bulkhead, EndpointHandle};
use std::sync::Arc;

/// Holds a bulkhead permit and counts the instance as busy until the response body ends. Must be called before the
/// attempt ends.
///
/// For breakers, retries and latency statistics a call ends with the response headers. The target stays busy for
/// longer, with a download or a stream of events perhaps for hours.
pub(crate) fn busy_until_end(
    response: Response<Body>,
    bulkhead: Option<&Bulkhead>,
    endpoint_handle: Option<&EndpointHandle<Arc<AppChannel>>>,
) -> Response<Body> {
    if response.body().is_end_stream() || (bulkhead.is_none() && endpoint_handle.is_none()) {
        return response;
    }
    let mut held =
        Some((bulkhead.map(Bulkhead::force_acquire), endpoint_handle.map(EndpointHandle::busy)));
    response.map(|body| {
        observed(body, move |_, is_last| {
            if is_last {
                drop(held.take());
            }
        })
    })
}
