//! The test bed for the experiments with calls: servers that sleep, other proxies in front of them, and open-loop load.
//!
//! Capacity is simulated by sleeping: ten workers that take 50 ms each serve 200 calls a second with almost no
//! processor time, so that servers, proxies and load fit on two cores, and all variants can run at the same time.

mod flood;
mod proxies;
mod servers;

pub(crate) use flood::{CallResults, Flood};
pub(crate) use proxies::{haproxy, nginx};
pub(crate) use servers::{SleepServer, listen, relay};

use crate::process::{Folder, Server, outrigger, part};
use anyhow::Result;
use std::time::Duration;

/// Workers of a server, and how long each takes for a call: 200 calls a second.
pub(crate) const WORKERS: u32 = 10;
/// See [`WORKERS`].
pub(crate) const WORK: Duration = Duration::from_millis(50);
/// The capacity of such a server, in calls a second.
pub(crate) const CAPACITY: f64 = 200.0;

/// `count` seconds, scaled down by `OUTRIGGER_BENCH_PART`, and at least two.
pub(crate) fn seconds(count: u64) -> Duration {
    Duration::from_secs(part(count).max(2))
}

/// A Resiliency resource with these policies, all named in the target `app`.
pub(crate) fn resiliency(home: &Folder, policies: &str, target: &str) -> Result<String> {
    let text = format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nmetadata: {{name: bench}}\nspec:\n  policies:\n{policies}  \
         targets:\n    apps:\n      app: {target}\n"
    );
    home.write("resources/resiliency.yaml", &text)?;
    Ok(home.path().join("resources").to_string_lossy().into_owned())
}

/// Our runtime beside the app `app` on `port`, with resources in this folder.
pub(crate) fn ours(home: &Folder, port: u16, resources: &str) -> Result<Server> {
    let port = port.to_string();
    outrigger(home, &["--app-id", "app", "--app-port", &port, "--resources-path", resources])
}

/// The path that invokes the app through [`ours`].
pub(crate) const THROUGH: &str = "/v1.0/invoke/app/method/work";
