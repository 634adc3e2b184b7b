//! Metrics of workflows and their activities, with the names and labels that Dapr's dashboards query.

use super::{AppMetrics, labels::LabelValue};
use std::time::Duration;

fn status(ok: bool) -> LabelValue {
    if ok { "success" } else { "failed" }.into()
}

impl AppMetrics {
    /// Records a client's request, such as `create_workflow`.
    pub(crate) fn workflow_operation(&self, operation: &'static str, ok: bool, took: Duration) {
        let families = &self.node.families;
        let labels = [operation.into(), status(ok)];
        self.timed(
            &families.workflow_operation,
            &families.workflow_operation_latency,
            labels,
            took,
        );
    }

    /// Records how long an instance waited for its first turn.
    pub(crate) fn workflow_started(&self, name: &str, waited: Duration) {
        let family = &self.node.families.workflow_scheduling;
        family.of(&self.app, [LabelValue::shared(name)]).observe(waited);
    }

    /// Records the size of a turn's history as a share of `limit`.
    pub(crate) fn workflow_payload(&self, name: &str, bytes: usize, limit: usize) {
        let family = &self.node.families.workflow_payload;
        family.of(&self.app, [LabelValue::shared(name)]).observe_ratio(bytes, limit);
    }

    pub(crate) fn workflow_ended(&self, name: &str, is_completed: bool, took: Duration) {
        let families = &self.node.families;
        let labels = [LabelValue::shared(name), status(is_completed)];
        self.timed(&families.workflow, &families.workflow_latency, labels, took);
    }

    /// Records the size of a scheduled activity as a share of `limit`.
    pub(crate) fn activity_payload(&self, workflow: &str, name: &str, bytes: usize, limit: usize) {
        let labels = [workflow, name].map(LabelValue::shared);
        self.node.families.activity_payload.of(&self.app, labels).observe_ratio(bytes, limit);
    }

    /// Records that an activity was handed to a worker, `waited` after it was scheduled.
    pub(crate) fn activity_started(&self, name: &str, waited: Duration) {
        let families = &self.node.families;
        let labels = [LabelValue::shared(name), status(true)];
        let (count, latency) = (&families.activity_operation, &families.activity_operation_latency);
        self.timed(count, latency, labels, waited);
    }

    pub(crate) fn activity_ended(&self, name: &str, ok: bool, took: Duration) {
        let families = &self.node.families;
        let labels = [LabelValue::shared(name), status(ok)];
        self.timed(&families.activity, &families.activity_latency, labels, took);
    }

    /// Records a decision of the access policy. `what` is the operation and `workflow` or `activity`.
    pub(crate) fn workflow_access(&self, caller: &str, what: [&'static str; 2], is_allowed: bool) {
        let families = &self.node.families;
        let family =
            if is_allowed { &families.workflow_allowed } else { &families.workflow_denied };
        family.of(&self.app, [LabelValue::shared(caller), what[0].into(), what[1].into()]).add(1);
    }
}
