//! [`Outage`]: logs the failure of a service once, and keeps its cause for `outrigger doctor`.

use arc_swap::ArcSwapOption;
use std::{fmt::Display, sync::Arc};

/// Why a service that a policy asks has failed the last time, if it has.
#[derive(Debug, Default)]
pub(super) struct Outage(ArcSwapOption<String>);

impl Outage {
    pub(super) fn note<T>(&self, policy: &str, result: &Result<T, impl Display>) {
        let was_down = self.0.load().is_some();
        match result {
            Err(error) if !was_down => {
                tracing::warn!(target: "outrigger_gateway::policy", policy, %error, "a service that a RoutePolicy needs has failed");
                self.0.store(Some(Arc::new(error.to_string())));
            }
            Ok(_) if was_down => self.0.store(None),
            _ => {}
        }
    }

    pub(super) fn cause(&self) -> Option<String> {
        self.0.load().as_deref().cloned()
    }
}
