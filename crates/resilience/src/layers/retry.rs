//! Retries around a service, as a layer that can do nothing else: [`Attempts`] decides as it does in a whole policy, a
//! [`Budget`] keeps a target that fails from being asked twice as often.
//!
//! A call that is answered well at once costs a clone of the service and of the request, and no reading of the clock. What
//! further attempts need is allocated when there is one.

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

/// Repeats failed calls. `context` says what a request says of itself: whether it may be repeated, and until when its answer is
/// of use; `class` says what an answer means. The last answer is handed back as it is.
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

/// What holds for all calls through a layer.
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
    /// Retries of what may be repeated, with [`Restraint::default`] and without a budget.
    pub fn new(world: Arc<dyn World>, retry: Retry, context: X, class: C) -> Self {
        let restraint = Some(Restraint::default());
        Self(Arc::new(RetryConfig { world, retry, restraint, budget: None, context, class }))
    }

    /// The same with another restraint; with none every failure that matches is retried, whatever the call is.
    #[must_use]
    pub fn restrained(mut self, restraint: Option<Restraint>) -> Self {
        Arc::make_mut(&mut self.0).restraint = restraint;
        self
    }

    /// The same with a budget, one for each target, which other layers may share.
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
        let terms = &self.layer.0;
        let account = BudgetGuard::open(terms);
        RetryFuture {
            context: (terms.context)(&request),
            stage: RetryStage::Runs { call: self.inner.call(request.clone()) },
            // The one that was ready has been called; this one is asked before it is.
            service: self.inner.clone(),
            request,
            account,
            further: None,
        }
    }
}

/// A call's part in the budget, given back however it ends.
struct BudgetGuard<X, C> {
    terms: Arc<RetryConfig<X, C>>,
    /// Whether a further attempt is being made.
    extra: bool,
}

impl<X, C> BudgetGuard<X, C> {
    #[inline]
    fn open(terms: &Arc<RetryConfig<X, C>>) -> Self {
        if let Some(budget) = &terms.budget {
            budget.enter(|| terms.world.mono());
        }
        Self { terms: Arc::clone(terms), extra: false }
    }

    /// Pays for a further attempt, if there is something left for it.
    fn pay(&mut self, now: Mono) -> bool {
        self.extra = self.terms.budget.as_ref().is_some_and(|budget| budget.take(now).is_ok());
        self.extra || self.terms.budget.is_none()
    }

    /// The further attempt has ended.
    fn settle(&mut self) {
        if std::mem::take(&mut self.extra)
            && let Some(budget) = &self.terms.budget
        {
            budget.leave_extra();
        }
    }
}

impl<X, C> Drop for BudgetGuard<X, C> {
    #[inline]
    fn drop(&mut self) {
        if self.terms.budget.is_some() {
            self.settle();
            self.terms.budget.iter().for_each(|budget| budget.leave());
        }
    }
}

/// What a call needs to be made again.
struct RetryState {
    attempts: Attempts,
    timer: Timer,
}

pin_project! {
    /// A call that is made again if it fails.
    pub struct RetryFuture<S, F, R, X, C> {
        #[pin]
        stage: RetryStage<F>,
        service: S,
        request: R,
        context: CallContext,
        account: BudgetGuard<X, C>,
        further: Option<Box<RetryState>>,
    }
}

pin_project! {
    #[project = Now]
    enum RetryStage<F> {
        Runs { #[pin] call: F },
        Rests { until: Mono },
        /// Waits for the service to be ready for the next attempt.
        Asks,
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
                Now::Runs { call } => {
                    let answer = ready!(call.poll(cx));
                    let report = (this.account.terms.class)(&answer).into();
                    let next = match report.class {
                        Class::Success => None,
                        _ => again(this.account, this.context, this.further, &report),
                    };
                    let Some(until) = next else { return Poll::Ready(answer) };
                    // The answer, which may hold a connection, is not kept while waiting.
                    this.stage.set(RetryStage::Rests { until });
                }
                Now::Rests { until } => {
                    let until = *until;
                    if let Some(further) = this.further {
                        ready!(further.timer.poll(&*this.account.terms.world, until, cx));
                    }
                    this.stage.set(RetryStage::Asks);
                }
                Now::Asks => {
                    ready!(this.service.poll_ready(cx))?;
                    if let Some(further) = this.further {
                        further.attempts.begin();
                    }
                    let call = this.service.call(this.request.clone());
                    this.stage.set(RetryStage::Runs { call });
                }
            }
        }
    }
}

/// When the call is made again after an attempt that ended so, if it is. Paid for.
#[cold]
fn again<X, C>(
    account: &mut BudgetGuard<X, C>,
    context: &CallContext,
    further: &mut Option<Box<RetryState>>,
    report: &Report,
) -> Option<Mono> {
    account.settle();
    let terms = Arc::clone(&account.terms);
    let RetryConfig { world, retry, restraint, .. } = &*terms;
    let rules = Rules { retry: Some(retry), restraint: restraint.as_ref(), usual: None };
    let further = further.get_or_insert_with(|| {
        let mut attempts = Attempts::default();
        attempts.begin();
        Box::new(RetryState { attempts, timer: Timer::default() })
    });
    let now = world.mono();
    match further.attempts.ended(&rules, context, report, now, || world.random()) {
        After::Retry { at, .. } => account.pay(now).then_some(at),
        After::HandBack(_) | After::Other => None,
    }
}

opaque!(RetryFuture<S, F, R, X, C>);
