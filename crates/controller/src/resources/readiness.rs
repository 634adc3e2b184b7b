//! Which injected pods are ready. Only the kubelet can run every kind of probe, so a sidecar learns the result from its feed.

use super::{stream::POD, view::Subscriber};
use crate::{
    api::Api,
    watch::{Selection, Watched},
};
use outrigger_kubernetes::names::INJECTED_LABEL;
use serde_json::Value;

/// The readiness of all injected pods. Each feed has a clone, which remembers what it has reported.
#[derive(Clone)]
pub(super) struct Readiness {
    pods: Watched,
    reported: Option<bool>,
}

impl Readiness {
    pub(super) fn watch(api: &Api) -> Self {
        let selection = Selection {
            labels: Some(INJECTED_LABEL.to_owned()),
            trim: Some(|pod| *pod = is_ready(pod).into()),
            ..Selection::default()
        };
        Self { pods: api.watch(POD, selection), reported: None }
    }

    /// Whether the subscriber's pod is ready, if that is known and has not been reported yet.
    pub(super) fn take_change(&mut self, subscriber: &Subscriber) -> Option<bool> {
        self.reported = Some(self.change(subscriber)?);
        self.reported
    }

    /// Returns when there is a change to take. Cancel-safe.
    pub(super) async fn changed(&mut self, subscriber: &Subscriber) {
        while self.change(subscriber).is_none() {
            self.pods.changed().await;
        }
    }

    fn change(&self, subscriber: &Subscriber) -> Option<bool> {
        let is_ready = self.pods.get(&subscriber.namespace, &subscriber.pod)?.as_bool()?;
        (self.reported != Some(is_ready)).then_some(is_ready)
    }
}

fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
