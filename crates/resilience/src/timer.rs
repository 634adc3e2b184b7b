//! The one timer of a call, created lazily when there is something to wait for.

use outrigger_kernel::{BoxFuture, Mono, World};
use std::task::{Context, Poll};

/// A timer that fires at the instant it was last polled with.
#[derive(Default)]
pub(crate) struct Timer(Option<(Mono, BoxFuture<'static, ()>)>);

impl Timer {
    /// Waits until `at`. The maximum instant means never and needs no timer.
    pub(crate) fn poll(&mut self, world: &dyn World, at: Mono, cx: &mut Context<'_>) -> Poll<()> {
        if at.0 == u64::MAX {
            return Poll::Pending;
        }
        if self.0.as_ref().is_none_or(|(set, _)| *set != at) {
            self.0 = Some((at, world.sleep(at.since(world.mono()))));
        }
        let Some((_, sleep)) = &mut self.0 else { return Poll::Pending };
        let fired = sleep.as_mut().poll(cx);
        if fired.is_ready() {
            self.0 = None;
        }
        fired
    }
}
