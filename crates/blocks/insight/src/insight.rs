//! [`Insight`]: the recorder and the SLOs of a process, and their background work.

use crate::{
    recorder::Recorder,
    slo::{alerts, status::Slos},
};
use futures_util::future::join;
use outrigger_server::{Host, registry::forward::other_processes};
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, Weak};
use tokio_util::sync::DropGuard;

/// What the apps of one process share.
pub(crate) struct Insight {
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) slos: Slos,
    /// The apps that are served. The background work ends with the last of them.
    pub(crate) served: Mutex<(Vec<Weak<Host>>, Option<DropGuard>)>,
}

impl Insight {
    pub(crate) fn served(&self) -> MutexGuard<'_, (Vec<Weak<Host>>, Option<DropGuard>)> {
        self.served.lock()
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let host = || self.served().0.iter().find_map(Weak::upgrade);
        let others = || host().map_or(0, |host| other_processes(&host).len());
        let processes = || u32::try_from(others() + 1).unwrap_or(u32::MAX);
        join(Box::pin(self.recorder.run(processes)), Box::pin(alerts::run(&self.slos, host))).await;
    }
}
