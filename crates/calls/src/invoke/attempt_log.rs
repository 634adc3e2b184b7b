//! [`AttemptLog`]: what a policy did with one call, for the caller's telemetry.

use crate::{Body, CallError};
use http::Response;
use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};

/// What a policy did with one call. It stays empty for a call without a policy.
#[derive(Debug, Default)]
pub struct AttemptLog {
    attempts: AtomicU32,
    /// The number of attempts that the callee may have received.
    sent: AtomicU32,
    /// Whether the call is a `POST` without an idempotency key.
    is_unsafe_to_repeat: AtomicBool,
    decision: OnceLock<&'static str>,
}

impl AttemptLog {
    /// The number of attempts; at least 1.
    pub fn attempts(&self) -> u32 {
        self.attempts.load(Relaxed).max(1)
    }

    /// Why the policy made no further attempt, if one was possible.
    pub fn decision(&self) -> Option<&'static str> {
        self.decision.get().copied()
    }

    /// Whether the callee may have received a `POST` without an idempotency key more than once.
    pub fn was_resent_unsafely(&self) -> bool {
        self.is_unsafe_to_repeat.load(Relaxed) && self.sent.load(Relaxed) > 1
    }

    /// Records the start of an attempt. It counts as sent, since one that times out is dropped without a result.
    pub(super) fn begin(&self, is_unsafe_to_repeat: bool) {
        self.attempts.fetch_add(1, Relaxed);
        self.sent.fetch_add(1, Relaxed);
        self.is_unsafe_to_repeat.store(is_unsafe_to_repeat, Relaxed);
    }

    pub(super) fn end(&self, result: &Result<Response<Body>, CallError>) {
        if result.as_ref().is_err_and(CallError::nothing_sent) {
            self.sent.fetch_sub(1, Relaxed);
        }
    }

    /// The error of the whole call, given that of its last attempt. It does not deny what an earlier attempt has sent.
    pub(super) fn error_of_call(&self, last: CallError) -> CallError {
        if self.sent.load(Relaxed) == 0 { last } else { last.already_sent() }
    }

    pub(super) fn decide(&self, reason: &'static str) {
        self.decision.get_or_init(|| reason);
    }
}
