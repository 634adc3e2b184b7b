//! `middleware.http.ratelimit`: limits the requests per second of each client.

use super::{HandlerSettings, SetupError};
use crate::errors::{Fault, catalogue};
use outrigger_kernel::Mono;
use outrigger_resilience::{Algorithm, KeyedRateLimiter, Quota};
use std::time::Duration;

/// The default rate.
const PER_SECOND_DEFAULT: f64 = 100.0;
/// The approximate maximum number of clients that are tracked.
const CLIENTS_MAX: usize = 10_000;

pub(super) struct RateLimit(KeyedRateLimiter);

impl RateLimit {
    pub(super) fn new(settings: HandlerSettings<'_>, seed: u64) -> Result<Self, SetupError> {
        let configured = settings.text("maxRequestsPerSecond");
        let rate = configured.map_or(Ok(PER_SECOND_DEFAULT), str::parse).ok();
        let rate = rate
            .filter(|rate| (0.001..=1e6).contains(rate))
            .ok_or_else(|| SetupError::Rate(configured.unwrap_or_default().to_owned()))?;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "0 to a million"
        )]
        let burst = rate as u32;
        let quota = Quota::new(1, Duration::from_secs_f64(1.0 / rate)).with_burst(burst);
        Ok(Self(KeyedRateLimiter::new(Algorithm::Gcra, quota, CLIENTS_MAX, seed)))
    }

    pub(super) fn pass(&self, client: &str, now: Mono) -> Result<(), Fault> {
        let decision = self.0.decide(&[client], 1, now);
        if decision.allowed {
            return Ok(());
        }
        let message = "the client has sent more requests than the pipeline allows";
        let fault = Fault::new(&catalogue::MIDDLEWARE_RATE, message);
        Err(decision.retry_after.map_or(fault.clone(), |pause| fault.retry_after(pause)))
    }
}
