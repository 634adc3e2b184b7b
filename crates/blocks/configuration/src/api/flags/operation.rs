//! Finds the app's feature flags, and connects them to roll-out metrics and call fallbacks.

use super::choice;
use crate::{
    ApplyError,
    api::{ConfigurationComponent, apply_fault, codes, get_fault},
    flags::{FlagError, Flags, Target},
};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use outrigger_calls::{Body, ResponseHook, grpc::is_grpc};
use outrigger_kernel::World;
use outrigger_server::{
    Components, Host,
    errors::{Fault, malformed},
    names,
    trace::Trace,
};
use serde_json::Value;
use std::sync::{Arc, Weak};
use tonic::Code;

static FLAGS_HEADER: HeaderName = HeaderName::from_static(names::FLAGS);

/// Finds the store that has the app's flags.
pub(crate) fn find(host: &Host) -> Result<Arc<ConfigurationComponent>, Fault> {
    let components = host.components.load();
    choice::in_use(&components).cloned().ok_or_else(|| {
        let message = "flags are kept in a configuration store, and there is none";
        Fault::new(&codes::CONFIGURATION_NOT_CONFIGURED, message)
    })
}

/// Counts the outcomes of calls to the app of `host` for the flag variants that its responses name. gRPC responses are
/// not counted, as their status arrives later, in the trailers.
pub(crate) fn response_hook(host: Weak<Host>) -> ResponseHook {
    let run = move |answer: &mut Response<Body>| {
        let named = answer.headers().get_all(&FLAGS_HEADER).iter().cloned();
        let named: Vec<HeaderValue> = named.collect();
        answer.headers_mut().remove(&FLAGS_HEADER);
        if is_grpc(answer.headers()) {
            return;
        }
        let Some(Ok(store)) = host.upgrade().map(|host| find(&host)) else { return };
        for served in named.iter().filter_map(|value| value.to_str().ok()) {
            store.flags.observe(served, !answer.status().is_server_error());
        }
    };
    ResponseHook { header: FLAGS_HEADER.clone(), run: Box::new(run) }
}

/// Has the call whose handler asks in `trace` count against `variant`, should the app crash or hang before it can name that.
pub(crate) fn note_served(host: &Arc<Host>, trace: &Trace, flag: &str, variant: &str) {
    if trace.parent.is_some()
        && let Some(app) = &host.app
        && find(host)
            .is_ok_and(|store| store.flags.note_served(trace.context.trace_id, flag, variant))
    {
        let host = Arc::downgrade(host);
        app.on_no_response(move |trace| {
            if let Some(Ok(store)) = host.upgrade().map(|host| find(&host)) {
                store.flags.observe_unanswered(trace.trace_id);
            }
        });
    }
}

/// Maps the error of a flag operation on `store` to an API error.
pub(crate) fn fault(store: &ConfigurationComponent, error: &FlagError) -> Fault {
    match error {
        FlagError::NotFound(_) => Fault::new(&codes::FLAG_NOT_FOUND, error.to_string()),
        FlagError::Document(_) if error.is_transient() => {
            Fault::new(&codes::FLAG_INVALID, error.to_string())
                .status(StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable)
        }
        FlagError::Document(_)
        | FlagError::TooMany
        | FlagError::TooLarge
        | FlagError::Apply(ApplyError::ValueTooLarge { .. }) => {
            Fault::new(&codes::FLAG_INVALID, error.to_string())
        }
        FlagError::NoVariant(_) => malformed(&error.to_string()),
        FlagError::Get(error) => get_fault(store, error, &codes::CONFIGURATION_GET),
        FlagError::Apply(error) => apply_fault(store, error),
    }
}

/// Connects flag-controlled fallbacks to the flag store. A call never waits for a read: until the store has been read once,
/// a flag counts as off. The flags of a store that can be unavailable are loaded ahead of their first use.
pub(crate) fn connect(components: &Components, world: &Arc<dyn World>) {
    let Some(store) = choice::in_use(components) else { return };
    let mut is_needed = false;
    for fallback in
        components.calls.fallbacks().filter(|candidate| candidate.settings().flag.is_some())
    {
        let flags = Arc::clone(&store.flags);
        let clock = Arc::clone(world);
        fallback.set_flag_source(move |flag| is_on(&flags, flag, &*clock));
        is_needed = true;
    }

    if is_needed || store.flags.can_be_unavailable() {
        store.flags.preload();
    }
}

/// Whether a flag is `true` for a target without attributes.
fn is_on(flags: &Flags, name: &str, world: &dyn World) -> bool {
    let Some(cached) = flags.cached() else { return false };
    let answer = cached.get(name).zip(Target::new(&Value::Null).ok());
    let answer = answer.and_then(|(flag, target)| {
        let value = flag.resolve(&target, world.wall()).ok()?.value;
        Some(value == Some(&Value::Bool(true).into()))
    });
    answer.unwrap_or(false)
}
