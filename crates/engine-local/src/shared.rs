//! State shared by the engine's threads: the published view, the time, the watches, and the fatal error if there is one.

use crate::{hints::Hints, log::Frame, stats::EngineCounters, time::Time, view::View};
use outrigger_keyspace::watch::Registry;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) struct Shared {
    /// The last published view; `None` once closed.
    pub(crate) view: watch::Sender<Option<Arc<View>>>,
    pub(crate) failure: Failure,
    pub(crate) registry: Registry,
    pub(crate) time: Time,
    pub(crate) hints: Arc<Hints>,
    pub(crate) frames: FramePool,
    pub(crate) statistics: EngineCounters,
}

/// A pool of frames, so that their buffers are reused.
#[derive(Default)]
pub(crate) struct FramePool(Mutex<Vec<Frame>>);

impl FramePool {
    /// As many as there can be batches in progress.
    const KEPT_MAX: usize = 3;

    pub(crate) fn take(&self) -> Frame {
        self.0.lock().pop().unwrap_or_default()
    }

    pub(crate) fn put_back(&self, mut frame: Frame) {
        frame.clear();
        let mut kept = self.0.lock();
        if kept.len() < Self::KEPT_MAX {
            kept.push(frame);
        }
    }
}

/// Why the engine has stopped for good, if it has. The first reason counts.
pub(crate) struct Failure(watch::Sender<Option<String>>);

impl Failure {
    pub(crate) fn none() -> Self {
        Self(watch::channel(None).0)
    }

    pub(crate) fn reason(&self) -> Option<String> {
        self.0.borrow().clone()
    }

    pub(crate) fn happened(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Records `reason` unless there is an earlier reason; returns the first reason.
    pub(crate) fn note(&self, reason: String) -> String {
        let mut first = String::new();
        self.0.send_modify(|noted| {
            if noted.is_none() {
                tracing::error!(
                    reason,
                    "the local engine has stopped; restart to see what is stored"
                );
            }
            first.clone_from(noted.get_or_insert(reason));
        });
        first
    }

    /// A receiver for the failure. It never gets one if the engine ends without a failure.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.0.subscribe()
    }
}
