//! Keeps values that seldom repeat out of the header table of an HTTP/2 connection (RFC 7541).
//!
//! `h2` would add each of them, until they fill the table. It then compares every new value with some sixty earlier ones, and has to send
//! the headers that do repeat again, because they have lost their places.

use http::{HeaderMap, HeaderValue};
use outrigger_resilience::header;

/// A value that changes from one message to the next, of a header that only this runtime writes.
pub(crate) fn never_indexed(number: u64) -> HeaderValue {
    let mut value = HeaderValue::from(number);
    value.set_sensitive(true);
    value
}

/// Marks the changing values in `headers` that may have come from an app or a client.
pub fn never_index_changing_values(headers: &mut HeaderMap) {
    for (name, value) in headers {
        let is_changing = matches!(
            name.as_str(),
            "date"
                | header::TRACE
                | "grpc-trace-bin"
                | "x-request-id"
                | header::GRPC_TIMEOUT
                | header::TIMEOUT_MS
                | header::IDEMPOTENCY_KEY
        );
        if is_changing {
            value.set_sensitive(true);
        }
    }
}
