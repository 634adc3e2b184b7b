//! Tells a hook of the calls that the app has received and has not responded to, because it has crashed or hangs.
//! A framework's error page for an uncaught exception counts too: the handler has not responded.

use super::watched::ABANDONED_AFTER;
use crate::CallError;
use http::HeaderValue;
use outrigger_kernel::{Mono, TraceContext, World};

/// Is given the trace of such a call.
pub(crate) type UnansweredHook = Box<dyn Fn(TraceContext) + Send + Sync>;

/// A call in progress. It is reported when this is dropped, so also if its caller has given up.
pub(crate) struct Unanswered<'a> {
    hook: &'a UnansweredHook,
    world: &'a dyn World,
    began: Mono,
    trace: TraceContext,
    /// `None` until the call has a result.
    has_broken_off: Option<bool>,
}

impl<'a> Unanswered<'a> {
    pub(crate) fn begin(
        hook: Option<&'a UnansweredHook>,
        trace: Option<&HeaderValue>,
        world: &'a dyn World,
    ) -> Option<Box<Self>> {
        let hook = hook?;
        let trace = TraceContext::parse(trace?.to_str().ok()?)?;
        Some(Box::new(Self { hook, world, began: world.mono(), trace, has_broken_off: None }))
    }

    /// Ends a call whose handler has failed before it could respond.
    pub(crate) fn end_uncaught(mut self) {
        self.has_broken_off = Some(true);
    }

    pub(crate) fn end(mut self, error: Option<&CallError>) {
        self.has_broken_off = Some(error.is_some_and(|error| {
            !error.nothing_sent() && !matches!(error, CallError::RequestBody(_))
        }));
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self
            .has_broken_off
            .unwrap_or_else(|| self.world.mono().since(self.began) >= ABANDONED_AFTER)
        {
            (self.hook)(self.trace);
        }
    }
}
