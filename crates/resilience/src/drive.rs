//! [`run`]: executes an operation under a policy's retry, circuit breaker and timeout, and does the waiting for these
//! state machines.
//!
//! One attempt asks the breaker, runs the call under the attempt's timeout, and reports the outcome to the breaker.
//! After a failed attempt:
//!
//! 1. there is no retry policy, or it allows no retry: the outcome is returned as it is;
//! 2. the backoff would end at or past the deadline: the outcome is returned at once;
//! 3. the breaker would reject the next attempt: the outcome is returned;
//! 4. otherwise the outcome is dropped (no connection is held while waiting), and the next attempt begins.
//!
//! An attempt whose future is dropped half-way, because its caller cancelled or timed out, is recorded as a failure: a
//! hanging target produces no other outcome.
//!
//! [`run`] is the short form of [`crate::Stack::call`], for one target and an operation that may be repeated.

use crate::{Attempt, CallContext, GaveUp, Idempotency, Policy, PolicyState, Report, Stack};
use outrigger_kernel::{Deadline, World};
use std::future::Future;

/// Runs `op` under `policy`: retry( breaker( timeout( op ))), all of it before `deadline`.
///
/// `state` is the target's state; `class` classifies an outcome. The last outcome is returned whatever its class.
///
/// `op` is retried as the policy says, so it must be idempotent. For other operations, such as an order without an
/// idempotency key, use [`Stack::call`] with a [`CallContext`], which retries them only if they were never sent.
///
/// # Errors
/// [`GaveUp`] if there is no outcome: the call was rejected or timed out.
pub async fn run<O, V, C, F, Fut>(
    world: &dyn World,
    policy: &Policy,
    state: &PolicyState,
    deadline: Deadline,
    class: C,
    mut op: F,
) -> Result<O, GaveUp>
where
    V: Into<Report>,
    C: Fn(&O) -> V,
    F: FnMut(Attempt) -> Fut,
    Fut: Future<Output = O>,
{
    let stack = Stack::new(world, policy, state);
    let context = CallContext::until(deadline).idempotent(Idempotency::Declared);
    stack.call(context, &(), class, |attempt, ()| op(attempt)).await.result
}

#[cfg(test)]
mod plain_tests;
#[cfg(test)]
mod tests;
