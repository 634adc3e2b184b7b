//! Takes parts of the cluster down, and brings them back even if the test fails.

use super::{CONTROLLER_PODS, Namespace, SYSTEM, TIMEOUT_FLAG, commands::cluster, kubectl, until};
use anyhow::{Result, ensure};

const API_SERVER: &str = "api-server";
const CONTROLLER: &str = "deployment/outrigger-controller";

/// A part that is down until this is dropped.
#[must_use]
pub(crate) struct Outage(Option<Cause>);

enum Cause {
    PowerOff(String),
    Drained(String),
    ApiServer,
    Controller,
}

/// Ends all processes of `node` without closing their connections.
pub(crate) fn power_off(node: &str) -> Result<Outage> {
    cluster(&["stop", node])?;
    Ok(Outage(Some(Cause::PowerOff(node.to_owned()))))
}

/// Evicts the pods of `node`, as their disruption budgets allow.
pub(crate) fn drain(node: &str) -> Result<Outage> {
    let outage = Outage(Some(Cause::Drained(node.to_owned())));
    kubectl(&["drain", node, "--delete-emptydir-data", "--force", TIMEOUT_FLAG])?;
    Ok(outage)
}

pub(crate) fn stop_api_server() -> Result<Outage> {
    cluster(&["stop", API_SERVER])?;
    Ok(Outage(Some(Cause::ApiServer)))
}

pub(crate) fn stop_controller() -> Result<Outage> {
    let outage = Outage(Some(Cause::Controller));
    let system = Namespace::existing(SYSTEM);
    system.kubectl(&["scale", CONTROLLER, "--replicas=0"])?;
    until("the controller's pods to end", || {
        let left =
            system.kubectl(&["get", "pods", "--selector", CONTROLLER_PODS, "--output=name"])?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;
    Ok(outage)
}

impl Outage {
    /// Brings the part back, and waits until the shared release is ready.
    pub(crate) fn end(mut self) -> Result<()> {
        self.repair()
    }

    fn repair(&mut self) -> Result<()> {
        let system = Namespace::existing(SYSTEM);
        match self.0.take() {
            None => return Ok(()),
            Some(Cause::PowerOff(node)) => cluster(&["start", &node])?,
            Some(Cause::ApiServer) => cluster(&["start", API_SERVER])?,
            Some(Cause::Drained(node)) => drop(kubectl(&["uncordon", &node])?),
            Some(Cause::Controller) => {
                drop(system.kubectl(&["scale", CONTROLLER, "--replicas=2"])?)
            }
        }
        // After a short loss of power, pods count as ready until their node reports again.
        until("the pods of the shared release to run", || {
            for pod in system.pods("app.kubernetes.io/instance")? {
                system.kubectl(&["exec", &pod.name, "--", "sleep", "0"])?;
            }
            Ok(())
        })?;
        system.rollout(CONTROLLER)?;
        system.rollout("statefulset/outrigger")
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        if let Err(error) = self.repair() {
            eprintln!("the cluster stays broken: {error:#}");
        }
    }
}
