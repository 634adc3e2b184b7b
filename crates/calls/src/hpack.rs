//! Keeps values that seldom repeat out of the header table of an HTTP/2 connection (RFC 7541).
//!
//! `h2` would add each of them, until they fill the table. It then compares every new value with some sixty earlier ones, and has to send
//! the headers that do repeat again, because they have lost their places.

use http::HeaderMap;
use outrigger_resilience::header;

/// Marks the values in `headers` that change from one message to the next as never indexed.
pub fn never_index_changing_values(headers: &mut HeaderMap) {
    for (name, value) in headers {
        let is_changing = matches!(
            name.as_str(),
            "date"
                | "traceparent"
                | "grpc-trace-bin"
                | "x-request-id"
                | header::GRPC_TIMEOUT
                | header::TIMEOUT_MS
        );
        if is_changing {
            value.set_sensitive(true);
        }
    }
}
