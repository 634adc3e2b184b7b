//! Calls an app through the policy stack, and tells an app that is *unavailable* from one that *failed*.
//!
//! An app is unavailable if it certainly received nothing: it refuses connections, as during a restart, or is unhealthy. That
//! is no attempt. If it counted, a restart of a few seconds would use up the retries of all work that is due. The same
//! holds for a call that an open circuit breaker keeps from the app.

use crate::LoopBackoff;
use outrigger_kernel::{Deadline, World, sandbox::InFlight};
use outrigger_resilience::{Class, GaveUp, Open, Policy, PolicyState};
use std::{fmt, time::Duration};
use tokio_util::sync::CancellationToken;

/// How often to check whether a half-open breaker admits another request.
const PROBING_PAUSE: Duration = Duration::from_millis(100);
/// The first and the longest backoff before an app that is unavailable is called again.
const UNAVAILABLE_BACKOFF: LoopBackoff =
    LoopBackoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The app certainly received nothing, and may be back later. Holds the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unavailable(pub String);

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// The app is unavailable. Holds the reason.
    #[error("{0}")]
    Away(String),
    /// The circuit breaker is open, so nothing was sent.
    #[error(transparent)]
    Open(Open),
    /// The policy gave the call up, as at a timeout. It counts as failed.
    #[error(transparent)]
    Failed(GaveUp),
}

/// Calls an app.
#[derive(Clone, Copy)]
pub struct Caller<'a> {
    /// Clocks and randomness.
    pub world: &'a dyn World,
    /// The policy around the attempts.
    pub policy: &'a Policy,
    /// The policy's state.
    pub state: &'a PolicyState,
    /// Cancelled when a drain begins. Attempts in flight go on, but the app is no longer waited for.
    pub leaving: &'a CancellationToken,
}

impl Caller<'_> {
    /// Calls the app, and does not wait if it is unavailable: for work that can wait in the store. `class` classifies an
    /// answer for the policy, and `attempt` is given its deadline.
    ///
    /// # Errors
    /// See [`NoAnswer`].
    pub async fn try_call<T, F: Future<Output = Result<T, Unavailable>>>(
        self,
        due: Deadline,
        class: impl Fn(&T) -> Class,
        mut attempt: impl FnMut(Deadline) -> F,
    ) -> Result<T, NoAnswer> {
        let Self { world, policy, state, leaving } = self;
        let _in_flight = InFlight::new(world, "a call of an app, or its retry policy");
        let class = |sent: &Result<T, Unavailable>| match sent {
            Ok(answer) if !leaving.is_cancelled() => class(answer),
            _ => Class::Ignored,
        };
        let attempt = |made: outrigger_resilience::Attempt| attempt(made.deadline);
        match outrigger_resilience::run(world, policy, state, due, class, attempt).await {
            Ok(sent) => sent.map_err(|Unavailable(reason)| NoAnswer::Away(reason)),
            Err(GaveUp::Open(open)) => Err(NoAnswer::Open(open)),
            Err(gave_up) => Err(NoAnswer::Failed(gave_up)),
        }
    }

    /// Like [`Caller::try_call`], but waits while the app is unavailable or the breaker is open, until `due` or a drain.
    ///
    /// # Errors
    /// See [`NoAnswer`].
    pub fn call<T, F: Future<Output = Result<T, Unavailable>>>(
        self,
        due: Deadline,
        class: impl Fn(&T) -> Class,
        attempt: impl FnMut(Deadline) -> F,
    ) -> impl Future<Output = Result<T, NoAnswer>> {
        self.call_waiting(true, due, class, attempt)
    }

    /// Like [`Caller::call`], but an app that is unavailable is waited for only with `waits_for_app`.
    ///
    /// # Errors
    /// See [`NoAnswer`].
    pub async fn call_waiting<T, F: Future<Output = Result<T, Unavailable>>>(
        self,
        waits_for_app: bool,
        due: Deadline,
        class: impl Fn(&T) -> Class,
        mut attempt: impl FnMut(Deadline) -> F,
    ) -> Result<T, NoAnswer> {
        let mut backoff = UNAVAILABLE_BACKOFF;
        let left = || due.remaining(self.world.mono());
        loop {
            let no_answer = match self.try_call(due, &class, &mut attempt).await {
                Ok(answer) => return Ok(answer),
                Err(no_answer) => no_answer,
            };
            let pause = match no_answer {
                NoAnswer::Failed(_) => return Err(no_answer),
                NoAnswer::Away(_) => {
                    let pause = backoff.fail();
                    // The remaining time must cover the pause and an attempt, or a timeout would hide the reason.
                    if !waits_for_app || left() <= pause * 2 {
                        return Err(no_answer);
                    }
                    pause
                }
                NoAnswer::Open(Open::Tripped { wait }) => wait,
                NoAnswer::Open(_) => PROBING_PAUSE,
            };

            tokio::select! {
                biased;
                () = self.leaving.cancelled() => return Err(no_answer),
                () = self.world.sleep(pause.min(left())) => {}
            }
            if left().is_zero() {
                return Err(no_answer);
            }
        }
    }
}

impl fmt::Debug for Caller<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Caller({:?})", self.policy)
    }
}

#[cfg(test)]
mod tests {
    use super::{Caller, NoAnswer, Unavailable};
    use outrigger_kernel::{Deadline, World};
    use outrigger_resilience::{BreakerSettings, Class, Policy, PolicyState};
    use outrigger_sim::SimWorld;
    use std::{future::ready, time::Duration};
    use tokio_util::sync::CancellationToken;

    #[tokio::test(start_paused = true)]
    async fn an_app_that_is_unavailable_is_waited_for_until_the_deadline_or_a_drain() {
        let world = SimWorld::new(1);
        let leaving = CancellationToken::new();
        let policy = Policy { breaker: Some(BreakerSettings::default()), ..Policy::default() };
        let state = PolicyState::new(&policy);
        let caller = Caller { world: &*world, policy: &policy, state: &state, leaving: &leaving };

        // Calls an app that is unavailable for a minute. Returns the result and the seconds that it took.
        let call = async |seconds| {
            let start = world.mono();
            let passed = || world.mono().since(start).as_secs();
            let attempt =
                |_| ready(if passed() < 60 { Err(Unavailable("down".into())) } else { Ok(()) });
            let due = Deadline::after(&*world, Duration::from_secs(seconds));
            (caller.call(due, |()| Class::Success, attempt).await, passed())
        };

        let unavailable = Err(NoAnswer::Away("down".into()));
        assert_eq!(call(100).await, (Ok(()), 60));
        assert_eq!(call(10).await, (unavailable.clone(), 8));
        leaving.cancel();
        assert_eq!(call(100).await, (unavailable, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_breaker_is_waited_for_even_if_the_app_is_not() {
        let world = SimWorld::new(1);
        let leaving = CancellationToken::new();
        let policy = Policy { breaker: Some(BreakerSettings::default()), ..Policy::default() };
        let state = PolicyState::new(&policy);
        let caller = Caller { world: &*world, policy: &policy, state: &state, leaving: &leaving };
        let start = world.mono();
        let due = Deadline::after(&*world, Duration::from_secs(3_600));
        while caller.try_call(due, |()| Class::Failure, |_| ready(Ok(()))).await.is_ok() {}
        let unavailable = |_| ready(Err(Unavailable("down".into())));
        let result = caller.call_waiting(false, due, |()| Class::Success, unavailable).await;
        assert_eq!(result, Err(NoAnswer::Away("down".into())));
        assert!((1..=120).contains(&world.mono().since(start).as_secs()));
    }
}
