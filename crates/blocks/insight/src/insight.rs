//! [`Insight`]: the recorder and the SLOs of a process, and their background work.

use crate::{
    recorder::Recorder,
    slo::{alerts, status::Slos},
};
use futures_util::future::join;
use outrigger_server::{Host, registry::forward::other_processes};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tokio_util::sync::DropGuard;

/// What the apps of one process share.
pub(crate) struct Insight {
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) slos: Slos,
    pub(crate) served: Mutex<Served>,
}

/// The apps that are served.
#[derive(Default)]
pub(crate) struct Served {
    pub(crate) hosts: Vec<Weak<Host>>,
    /// Ends the background work. It is dropped with the last app.
    pub(crate) running: Option<DropGuard>,
}

impl Insight {
    pub(crate) async fn run(self: Arc<Self>) {
        let host = || self.served.lock().hosts.iter().find_map(Weak::upgrade);
        let others = || host().map_or(0, |host| other_processes(&host).len());
        let processes = || u32::try_from(others() + 1).unwrap_or(u32::MAX);
        join(Box::pin(self.recorder.run(processes)), Box::pin(alerts::run(&self.slos, host))).await;
    }
}
