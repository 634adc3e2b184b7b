//! Metrics of resiliency policies.

use super::{AppMetrics, labels::LabelValue};
use outrigger_resilience::{Part, Phase, Watch};
use std::{fmt, sync::Arc};

/// The direction of a call under a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Calls of the app.
    Inbound,
    /// Calls that the app makes.
    Outbound,
}

/// Counts what one policy does for one target.
struct PolicyWatch {
    metrics: AppMetrics,
    names: Arc<str>,
    target: Arc<str>,
    direction: Direction,
}

impl AppMetrics {
    /// Counts what the policy for `target` does. `names` are the resources that define the policy.
    pub fn policy_watch(
        &self,
        names: &[String],
        target: String,
        direction: Direction,
    ) -> Arc<dyn Watch> {
        let names = names.join(",").into();
        Arc::new(PolicyWatch { metrics: self.clone(), names, target: target.into(), direction })
    }

    /// Records that a resiliency resource was loaded.
    pub(crate) fn policy_loaded(&self, name: &str) {
        self.node.families.policies_loaded.of(&self.app, [LabelValue::shared(name)]).add(1);
    }
}

impl PolicyWatch {
    fn direction_label(&self) -> &'static str {
        match self.direction {
            Direction::Inbound => "inbound",
            Direction::Outbound => "outbound",
        }
    }

    fn labels(&self, part: &'static str, status: &'static str) -> [LabelValue; 5] {
        [
            self.direction_label().into(),
            (&self.names).into(),
            part.into(),
            status.into(),
            (&self.target).into(),
        ]
    }

    /// The labels of a policy part and its state; a part that has a state is also recorded as a gauge.
    fn labels_with_state(&self, part: Part) -> [LabelValue; 5] {
        let phase = match part {
            Part::Timeout => return self.labels("timeout", ""),
            Part::Retry => return self.labels("retry", ""),
            Part::Breaker(phase) => phase,
        };
        for other in [Phase::Closed, Phase::HalfOpen, Phase::Open] {
            let level = u64::from(other == phase);
            let labels = self.labels(BREAKER, word(other));
            self.metrics.node.families.breaker_state.of(&self.metrics.app, labels).set(level);
        }
        self.labels(BREAKER, word(phase))
    }
}

const BREAKER: &str = "circuitbreaker";

pub(crate) fn word(phase: Phase) -> &'static str {
    match phase {
        Phase::Closed => "closed",
        Phase::HalfOpen => "half-open",
        Phase::Open => "open",
    }
}

impl Watch for PolicyWatch {
    fn applied(&self, part: Part) {
        let labels = self.labels_with_state(part);
        self.metrics.node.families.policies_applied.of(&self.metrics.app, labels).add(1);
    }

    fn activated(&self, part: Part) {
        if matches!(part, Part::Breaker(_)) {
            self.metrics.troubled.notify_one();
        }
        let labels = self.labels_with_state(part);
        self.metrics.node.families.policies_activated.of(&self.metrics.app, labels).add(1);
    }

    fn decided(&self, reason: &'static str) {
        let labels = [self.direction_label().into(), reason.into(), (&self.target).into()];
        self.metrics.node.families.policy_decisions.of(&self.metrics.app, labels).add(1);
    }
}

impl fmt::Debug for PolicyWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PolicyWatch({})", self.target)
    }
}
