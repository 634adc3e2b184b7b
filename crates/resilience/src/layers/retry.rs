//! Retries as a layer of their own: [`Attempts`] decides as it does in a whole policy, and a [`Budget`] keeps retries
//! from multiplying the load on a failing target.
//!
//! A call that succeeds at once costs a clone of the service and of the request, and no reading of the clock. The state
//! for retries is allocated only after a failure.

use super::With;
use crate::{
    After, Attempts, Budget, CallContext, Class, Report, Restraint, Retry, Rules, timer::Timer,
};
use outrigger_kernel::{Mono, World};
use pin_project_lite::pin_project;
use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tower_layer::Layer;
use tower_service::Service;

/// Retries failed calls. `context` returns a request's idempotency and deadline; `class` classifies a result. The last
/// result is returned as it is.
///
/// ```
/// use outrigger_kernel::{Deadline, Mono, World};
/// use outrigger_resilience::{Budget, BudgetSettings, CallContext, Class, Idempotency, Retry, layers::RetryLayer};
/// use std::{sync::Arc, task::{Context, Poll}, time::Duration};
/// # use tower_layer::Layer;
/// # use tower_service::Service;
///
/// # #[derive(Clone)]
/// # struct Moody(Arc<std::sync::atomic::AtomicU16>);
/// # impl Service<u32> for Moody {
/// #     type Response = u16;
/// #     type Error = std::io::Error;
/// #     type Future = std::future::Ready<Result<u16, std::io::Error>>;
/// #     fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), std::io::Error>> { Poll::Ready(Ok(())) }
/// #     fn call(&mut self, _: u32) -> Self::Future {
/// #         let first = self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == 0;
/// #         std::future::ready(Ok(if first { 503 } else { 200 }))
/// #     }
/// # }
/// # let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
/// # runtime.block_on(async {
/// let world: Arc<dyn World> = outrigger_sim::SimWorld::new(7);
/// let layer = RetryLayer::new(
///     world,
///     Retry { max_retries: Some(2), ..Retry::default() },
///     // No deadline of its own: an outer layer has one.
///     |_request: &u32| CallContext::until(Deadline(Mono(u64::MAX))).idempotent(Idempotency::Declared),
///     |answer: &Result<u16, std::io::Error>| match answer {
///         Ok(200..400) => Class::Success,
///         Ok(status) => Class::Http(*status),
///         Err(_) => Class::Failure,
///     },
/// );
/// let layer = layer.within(Arc::new(Budget::new(BudgetSettings::default())));
/// let mut orders = layer.layer(Moody(Arc::default()));
/// assert_eq!(orders.call(17).await?, 200);
/// # Ok::<(), std::io::Error>(())
/// # })?;
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct RetryLayer<X, C>(Arc<RetryConfig<X, C>>);

/// The configuration that all calls through a layer share.
#[derive(Clone)]
struct RetryConfig<X, C> {
    world: Arc<dyn World>,
    retry: Retry,
    restraint: Option<Restraint>,
    budget: Option<Arc<Budget>>,
    context: X,
    class: C,
}

impl<X: Clone, C: Clone> RetryLayer<X, C> {
    /// A layer that retries idempotent calls, with [`Restraint::default`] and without a budget.
    pub fn new(world: Arc<dyn World>, retry: Retry, context: X, class: C) -> Self {
        let restraint = Some(Restraint::default());
        Self(Arc::new(RetryConfig { world, retry, restraint, budget: None, context, class }))
    }

    /// Sets the restraint. With `None` every matching failure is retried, even if the call is not idempotent.
    #[must_use]
    pub fn restrained(mut self, restraint: Option<Restraint>) -> Self {
        Arc::make_mut(&mut self.0).restraint = restraint;
        self
    }

    /// Sets the budget: one per target, which other layers may share.
    #[must_use]
    pub fn within(mut self, budget: Arc<Budget>) -> Self {
        Arc::make_mut(&mut self.0).budget = Some(budget);
        self
    }
}

impl<X, C> Clone for RetryLayer<X, C> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

opaque!(RetryLayer<X, C>);

impl<S, X, C> Layer<S> for RetryLayer<X, C> {
    type Service = WithRetry<S, X, C>;

    fn layer(&self, inner: S) -> Self::Service {
        With { inner, layer: self.clone() }
    }
}

/// A service whose failed calls are repeated.
pub type WithRetry<S, X, C> = With<S, RetryLayer<X, C>>;

impl<S, R, X, C, V> Service<R> for WithRetry<S, X, C>
where
    S: Service<R> + Clone,
    R: Clone,
    X: Fn(&R) -> CallContext,
    V: Into<Report>,
    C: Fn(&Result<S::Response, S::Error>) -> V,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = RetryFuture<S, S::Future, R, X, C>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    #[inline]
    fn call(&mut self, request: R) -> Self::Future {
        let config = &self.layer.0;
        let budget_guard = BudgetGuard::open(config);
        RetryFuture {
            context: (config.context)(&request),
            stage: RetryStage::Running { call: self.inner.call(request.clone()) },
            // The ready service has been called; this clone is polled for readiness before a retry.
            service: self.inner.clone(),
            request,
            budget_guard,
            retry_state: None,
        }
    }
}

/// Counts a call in the budget until it is dropped.
struct BudgetGuard<X, C> {
    config: Arc<RetryConfig<X, C>>,
    /// Whether a retry is in flight.
    extra: bool,
}

impl<X, C> BudgetGuard<X, C> {
    #[inline]
    fn open(config: &Arc<RetryConfig<X, C>>) -> Self {
        if let Some(budget) = &config.budget {
            budget.enter(|| config.world.mono());
        }
        Self { config: Arc::clone(config), extra: false }
    }

    /// Withdraws a retry from the budget. Returns whether the retry is allowed.
    fn withdraw(&mut self, now: Mono) -> bool {
        self.extra = self.config.budget.as_ref().is_some_and(|budget| budget.take(now).is_ok());
        self.extra || self.config.budget.is_none()
    }

    /// Ends the retry in flight, if there is one.
    fn end_retry(&mut self) {
        if std::mem::take(&mut self.extra)
            && let Some(budget) = &self.config.budget
        {
            budget.leave_extra();
        }
    }
}

impl<X, C> Drop for BudgetGuard<X, C> {
    #[inline]
    fn drop(&mut self) {
        if self.config.budget.is_some() {
            self.end_retry();
            self.config.budget.iter().for_each(|budget| budget.leave());
        }
    }
}

/// The state of a call that has failed at least once.
struct RetryState {
    attempts: Attempts,
    timer: Timer,
}

pin_project! {
    /// A call that is retried if it fails.
    pub struct RetryFuture<S, F, R, X, C> {
        #[pin]
        stage: RetryStage<F>,
        service: S,
        request: R,
        context: CallContext,
        budget_guard: BudgetGuard<X, C>,
        retry_state: Option<Box<RetryState>>,
    }
}

pin_project! {
    #[project = StageProjection]
    enum RetryStage<F> {
        Running { #[pin] call: F },
        Backoff { until: Mono },
        /// Waits for the service to be ready for the next attempt.
        WaitingForReady,
    }
}

impl<S, R, X, C, V> Future for RetryFuture<S, S::Future, R, X, C>
where
    S: Service<R>,
    R: Clone,
    V: Into<Report>,
    C: Fn(&Result<S::Response, S::Error>) -> V,
{
    type Output = Result<S::Response, S::Error>;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        loop {
            match this.stage.as_mut().project() {
                StageProjection::Running { call } => {
                    let answer = ready!(call.poll(cx));
                    let report = (this.budget_guard.config.class)(&answer).into();
                    let next = match report.class {
                        Class::Success => None,
                        _ => schedule_retry(
                            this.budget_guard,
                            this.context,
                            this.retry_state,
                            &report,
                        ),
                    };
                    let Some(until) = next else { return Poll::Ready(answer) };
                    // Drop the result, which may hold a connection, before waiting.
                    this.stage.set(RetryStage::Backoff { until });
                }
                StageProjection::Backoff { until } => {
                    let until = *until;
                    if let Some(retry_state) = this.retry_state {
                        ready!(retry_state.timer.poll(&*this.budget_guard.config.world, until, cx));
                    }
                    this.stage.set(RetryStage::WaitingForReady);
                }
                StageProjection::WaitingForReady => {
                    ready!(this.service.poll_ready(cx))?;
                    if let Some(retry_state) = this.retry_state {
                        retry_state.attempts.begin();
                    }
                    let call = this.service.call(this.request.clone());
                    this.stage.set(RetryStage::Running { call });
                }
            }
        }
    }
}

/// When to retry after an attempt that ended with `report`, if at all. Withdraws the retry from the budget.
#[cold]
fn schedule_retry<X, C>(
    budget_guard: &mut BudgetGuard<X, C>,
    context: &CallContext,
    retry_state: &mut Option<Box<RetryState>>,
    report: &Report,
) -> Option<Mono> {
    budget_guard.end_retry();
    let config = Arc::clone(&budget_guard.config);
    let RetryConfig { world, retry, restraint, .. } = &*config;
    let rules = Rules { retry: Some(retry), restraint: restraint.as_ref(), usual: None };
    let retry_state = retry_state.get_or_insert_with(|| {
        let mut attempts = Attempts::default();
        attempts.begin();
        Box::new(RetryState { attempts, timer: Timer::default() })
    });
    let now = world.mono();
    match retry_state.attempts.ended(&rules, context, report, now, || world.random()) {
        After::Retry { at, .. } => budget_guard.withdraw(now).then_some(at),
        After::HandBack(_) | After::Other => None,
    }
}

opaque!(RetryFuture<S, F, R, X, C>);
