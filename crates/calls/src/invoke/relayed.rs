//! Reports the calls that other processes make to the apps of this one, for metrics.

use super::Invoker;
use crate::{Body, CallError, Caller};
use http::{Method, Response, StatusCode};
use outrigger_kernel::Mono;
use std::{fmt, time::Duration};

/// A call from another process whose response has begun, or that has failed.
#[derive(Debug)]
pub struct Relayed<'a> {
    /// The id of the called app.
    pub callee: &'a str,
    /// The id of the calling app.
    pub caller: &'a str,
    /// The request's method.
    pub method: &'a Method,
    /// The response's status; 500 without a response.
    pub status: StatusCode,
    /// The time until then.
    pub took: Duration,
}

pub(super) struct Observer(Box<dyn Fn(&Relayed<'_>) + Send + Sync>);

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

impl Invoker {
    /// Sets the function that is told of each call from another process. Only the first call has an effect.
    pub fn observe_relayed(&self, observer: impl Fn(&Relayed<'_>) + Send + Sync + 'static) {
        self.relayed.get_or_init(|| Observer(Box::new(observer)));
    }

    /// Tells the observer of a relayed call that began at `started`.
    pub(crate) fn report_relayed(
        &self,
        caller: Option<&Caller>,
        callee: &str,
        method: &Method,
        started: Mono,
        answer: &Result<Response<Body>, CallError>,
    ) {
        let Some(observer) = self.relayed.get() else { return };
        let caller = caller.map_or("unknown", |caller| &caller.app_id);
        let status = answer.as_ref().map_or(StatusCode::INTERNAL_SERVER_ERROR, Response::status);
        let took = self.world().mono().since(started);
        observer.0(&Relayed { callee, caller, method, status, took });
    }
}
