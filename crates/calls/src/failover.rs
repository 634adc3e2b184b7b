//! Sends a request to one instance of a target, and to the next if that one has certainly received nothing of it.

use crate::{
    Body, CallError, Instances, RareHeaders, Timeouts,
    balancing::Preferred,
    directory::{Requirements, Try},
    http_client::{Outgoing, Upload},
    marks::{self, SessionInstance},
};
use http::{HeaderName, Response};
use outrigger_kernel::World;
use std::sync::Arc;

static SESSION: HeaderName = marks::SESSION;

/// The extension of a request that is not the first attempt of its call.
#[derive(Clone)]
pub(crate) struct Retried;

/// Calls one of the instances, the preferred one first. Fails over to the next if an instance is unreachable.
pub(crate) async fn any_instance(
    instances: &Instances,
    request: &mut Outgoing,
    timeouts: &Timeouts,
    preferred: Option<&Preferred>,
) -> Result<Response<Body>, CallError> {
    let attempt = match request.head.extensions.get() {
        Some(Retried) => Try::Retry,
        None => Try::First,
    };
    let has_session = request.head.headers.has_rare(&SESSION);
    if instances.split.is_some() {
        // The trace may choose the version.
        request.merge_added();
    }
    let mut tried = Vec::new();
    let required = Requirements::of_call(&request.head.headers, instances, None, attempt);
    loop {
        let first = preferred.filter(|first| tried.is_empty() && instances.has(&first.channel));
        let channel = match first {
            Some(preferred) => Arc::clone(&preferred.channel),
            None => instances.pick(&tried, &required)?,
        };
        let world = &*channel.world;
        let was_direct = channel.is_called_directly();
        let mut result = channel.send_invocation(request, timeouts).await;
        if has_session && let Ok(response) = &mut result {
            response.extensions_mut().insert(SessionInstance::of(&channel));
        }

        let is_silent = is_silent(&result, *timeouts, world);
        let may_fail_over = result.as_ref().is_err_and(|error| {
            (is_silent || error.is_of_one_instance()) && is_unsent(error, request)
        });
        if !may_fail_over {
            return result;
        }

        let is_last = tried.len() + 1 >= instances.channels().len();
        if is_silent && is_last && was_direct && !channel.is_called_directly() {
            // Only its direct route is silent, and the relay has taken over.
            continue;
        }
        if let Some(lookup) = &instances.lookup {
            // The instance may be gone, and new ones may exist.
            lookup.refresh_soon();
        }

        if matches!(result, Err(CallError::Connect { .. })) {
            let others = instances.channels().iter().filter(|other| !Arc::ptr_eq(other, &channel));
            tried.extend(others.filter(|other| other.shares_host(&channel)).cloned());
        }
        tried.push(channel);
        if tried.len() >= instances.channels().len() {
            return result;
        }
        if let Some(preferred) = first {
            preferred.record_unreachable();
        }
    }
}

/// Whether the host has vanished: no connection came up, and it is not the call's time that has run out.
pub(crate) fn is_silent(
    result: &Result<Response<Body>, CallError>,
    timeouts: Timeouts,
    world: &dyn World,
) -> bool {
    matches!(result, Err(CallError::Timeout { waiting_for: crate::Phase::Connection, .. }))
        && timeouts.ends(world).is_none_or(|end| !end.expired(world.mono()))
}

/// Whether nothing of the request reached the callee, and its body is still available.
fn is_unsent(error: &CallError, request: &Outgoing) -> bool {
    error.nothing_sent() && !matches!(request.upload, Upload::Gone)
}

/// Whether no instance was reachable, though one may be a moment later.
pub(crate) fn is_unreachable(
    result: &Result<Response<Body>, CallError>,
    request: &Outgoing,
) -> bool {
    result.as_ref().is_err_and(|error| {
        error.is_of_one_instance()
            && !matches!(error, CallError::Tls { .. })
            && is_unsent(error, request)
    })
}
