//! The headers in which a request says how long its caller waits.

use super::Outgoing;
use crate::{
    Timeouts,
    grpc_wire::{GRPC_TIMEOUT, format_timeout, is_grpc},
};
use http::{HeaderMap, HeaderName, HeaderValue};
use outrigger_kernel::{Deadline, Mono, World, whole_millis};
use outrigger_resilience::{header, parse_grpc_timeout, parse_request_timeout, parse_timeout_ms};
use std::time::Duration;

const TIMEOUT_MS: HeaderName = HeaderName::from_static(header::TIMEOUT_MS);
const ENVOY_TIMEOUT_MS: HeaderName = HeaderName::from_static(header::ENVOY_TIMEOUT_MS);
const REQUEST_TIMEOUT: HeaderName = HeaderName::from_static(header::REQUEST_TIMEOUT);

/// The earliest deadline that the caller's timeout headers set, if any.
pub(crate) fn named_deadline(headers: &HeaderMap, now: Mono) -> Option<Deadline> {
    // Most requests have none, which one pass shows more cheaply than four lookups.
    let is_timeout = |name: &HeaderName| {
        matches!(
            name.as_str(),
            header::GRPC_TIMEOUT
                | header::TIMEOUT_MS
                | header::ENVOY_TIMEOUT_MS
                | header::REQUEST_TIMEOUT
        )
    };
    if !headers.keys().any(is_timeout) {
        return None;
    }

    let read = |name: &HeaderName, parse: fn(&str) -> Option<Duration>| {
        headers.get(name).and_then(|value| parse(value.to_str().ok()?))
    };
    let named = [
        read(&GRPC_TIMEOUT, parse_grpc_timeout),
        read(&TIMEOUT_MS, parse_timeout_ms),
        read(&ENVOY_TIMEOUT_MS, parse_timeout_ms),
        read(&REQUEST_TIMEOUT, parse_request_timeout),
    ];
    let left = named.into_iter().flatten().min()?;
    Some(Deadline(now.plus(left)))
}

/// Replaces the timeout headers, if there are any, with the time left until `deadline`: for a new call made from one
/// that has already used some of its time.
pub(crate) fn rewrite_timeout_headers(headers: &mut HeaderMap, deadline: Deadline, now: Mono) {
    if remove_timeout_headers(headers) {
        let left = whole_millis(deadline.remaining(now));
        headers.insert(TIMEOUT_MS, HeaderValue::from(left));
    }
}

/// Removes the timeout headers, and returns whether there were any.
pub(crate) fn remove_timeout_headers(headers: &mut HeaderMap) -> bool {
    let names = [&GRPC_TIMEOUT, &TIMEOUT_MS, &ENVOY_TIMEOUT_MS, &REQUEST_TIMEOUT];
    names.into_iter().filter(|name| headers.remove(*name).is_some()).count() > 0
}

impl Outgoing {
    /// Tells the callee how much time it has, at the moment of sending.
    pub(crate) fn write_time_left(&mut self, timeouts: Timeouts, world: &dyn World) {
        let headers = &mut self.head.headers;
        let mut grpc_deadline = self.budget;
        if let Some(wait) = timeouts.announced_wait() {
            let of_attempt = Deadline::after(world, wait);
            if is_grpc(headers) {
                grpc_deadline =
                    Some(self.budget.map_or(of_attempt, |budget| budget.earliest(of_attempt)));
            } else {
                let now = world.mono();
                let named = named_deadline(headers, now);
                let left = named.map_or(wait, |deadline| deadline.remaining(now).min(wait));
                let left_ms = whole_millis(left);
                headers.insert(TIMEOUT_MS, HeaderValue::from(left_ms));
            }
        }

        if let Some(deadline) = grpc_deadline {
            headers.insert(GRPC_TIMEOUT, format_timeout(deadline.remaining(world.mono())));
        }
    }
}
