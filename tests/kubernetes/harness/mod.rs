//! What the tests do to the cluster, through `kubectl`, `helm` and HTTP.
//!
//! The program runs in the network of `cargo xtask cluster`. The tests share one release with the controller, and leave it
//! working. Each has the cluster to itself, except those that `xtask/src/test/kubernetes.rs` lists as concurrent.
//! `KEEP_NAMESPACES` keeps their namespaces for a look afterwards.

mod commands;
mod namespace;
mod outage;
mod pod;
mod release;

pub(crate) use commands::{helm, kubectl, load_image, outrigger};
pub(crate) use namespace::Namespace;
pub(crate) use outage::{drain, power_off, stop_api_server, stop_controller};
pub(crate) use pod::{Endpoint, Pod, app};
pub(crate) use release::Release;

use anyhow::{Context, Result};
use outrigger_tests::{tools, wait::WaitLimit};
use std::{path::PathBuf, time::Duration};

/// The namespace of the shared release.
pub(crate) const SYSTEM: &str = "outrigger-system";
pub(crate) const RELEASE: &str = "outrigger";
pub(crate) const NODES: [&str; 3] = ["node1", "node2", "node3"];
pub(crate) const STORE_PODS: &str = "app.kubernetes.io/name=outrigger";
pub(crate) const CONTROLLER_PODS: &str = "app.kubernetes.io/name=outrigger-controller";

pub(crate) const IMAGE: &str = "localhost/outrigger:test";
pub(crate) const RELEASED_IMAGE: &str = "localhost/outrigger:released";
/// The image of `pod_app.rs`.
pub(crate) const APP_IMAGE: &str = "localhost/pod-app:test";
pub(crate) const APP_PORT: u16 = 8080;

const WAIT_MAX: Duration = Duration::from_secs(240);
/// The limit of the commands of `kubectl` that wait.
const TIMEOUT_FLAG: &str = "--timeout=5m";
/// Pauses start short, for tests that report how long something took. They grow, since many probes start `kubectl`.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Repeats `probe` until it succeeds. After some minutes, returns its last error.
pub(crate) fn until<T>(what: &str, mut probe: impl FnMut() -> Result<T>) -> Result<T> {
    commands::xtask_of_cluster()?;
    let limit = WaitLimit::of(WAIT_MAX);
    let mut pause = PAUSE_MIN;
    loop {
        let result = probe();
        if result.is_ok() || limit.is_over() {
            return result.with_context(|| format!("waited {WAIT_MAX:?} in vain for {what}"));
        }
        std::thread::sleep(pause);
        pause = (pause + pause / 4).min(PAUSE_MAX);
    }
}

/// The folder with the definitions of Gateway API's standard channel, and those of `TCPRoute` and `TLSRoute`.
pub(crate) fn gateway_api_definitions() -> PathBuf {
    tools::root().join(".tools/gateway-api")
}
