//! Which injected pods are ready. Only the kubelet can run every kind of probe, so a sidecar learns the result from its feed.

use super::view::Subscriber;
use crate::{
    api::{Api, POD},
    watch::{Selection, Watched},
};
use outrigger_kubernetes::names::INJECTED_LABEL;
use serde_json::Value;

/// The readiness of all injected pods. Each feed has a clone, which remembers what it has reported.
#[derive(Clone)]
pub(super) struct Readiness {
    pods: Watched,
    /// What holds until the watch has the pod.
    fetched: Option<bool>,
    reported: Option<bool>,
}

impl Readiness {
    pub(super) fn watch(api: &Api) -> Self {
        let selection = Selection {
            labels: Some(INJECTED_LABEL.to_owned()),
            trim: Some(|pod| *pod = is_ready(pod).into()),
            ..Selection::default()
        };
        Self { pods: api.watch(POD, selection), fetched: None, reported: None }
    }

    /// The clone for the feed of `pod`, which has just been fetched.
    pub(super) fn for_pod(&self, pod: Option<&Value>) -> Self {
        let watched = pod.filter(|pod| pod["metadata"]["labels"][INJECTED_LABEL].is_string());
        Self { fetched: watched.map(is_ready), ..self.clone() }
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
        let watched = self.pods.get(&subscriber.namespace, &subscriber.pod);
        let is_ready =
            watched.and_then(|value| value.as_bool()).or(self.reported).or(self.fetched)?;
        (self.reported != Some(is_ready)).then_some(is_ready)
    }
}

fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
