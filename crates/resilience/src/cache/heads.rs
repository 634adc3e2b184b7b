//! What a cache sees of an HTTP request and of its response.

use http::{HeaderMap, Method, StatusCode};

/// The parts of a request that the cache uses.
#[derive(Clone, Copy, Debug)]
pub struct RequestHead<'a> {
    /// The group that may share the response: a tenant, a user, or a constant for all callers.
    pub scope: &'a str,
    /// The method.
    pub method: &'a Method,
    /// The full URI, with the query.
    pub uri: &'a str,
    /// The headers.
    pub headers: &'a HeaderMap,
}

/// The parts of a response that the cache uses.
#[derive(Clone, Copy, Debug)]
pub struct ResponseHead<'a> {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: &'a HeaderMap,
}
