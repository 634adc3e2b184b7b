//! The kinds of work that a runtime hands to its app, and how a block reports one piece of it to a [`CallWatch`].

use outrigger_kernel::{Mono, World};
use std::{fmt, sync::Arc, time::Duration};

/// A kind of work that a rollout judges by itself. Events are reported with their topics, as observations. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u32)]
pub enum WorkKind {
    /// Calls of apps and clients.
    Calls = 0,
    /// Calls that are steps or compensations of sagas.
    SagaSteps = 1,
    /// Calls of jobs.
    Jobs = 2,
    /// Events of input bindings.
    Bindings = 3,
    /// Activities of workflows.
    Activities = 4,
    /// The ends of workflows.
    Workflows = 5,
    /// Methods, reminders and timers of actors.
    Actors = 6,
}

/// Work that the app has. If it is dropped without an [end](Self::end), as when the app was down, it does not count.
pub struct WatchedWork {
    watch: Arc<dyn CallWatch>,
    world: Arc<dyn World>,
    began: Mono,
    _open: Box<dyn Send + Sync>,
}

impl WatchedWork {
    /// `None` if `watch` does not count this kind now.
    #[must_use]
    pub fn begin(watch: &dyn CallWatch, kind: WorkKind, world: &Arc<dyn World>) -> Option<Self> {
        let watch = watch.of_kind(kind)?;
        Some(Self { _open: watch.begin(), watch, world: Arc::clone(world), began: world.mono() })
    }

    /// Reports the outcome of `work`. A refusal for a business reason is no failure.
    pub fn end(work: Option<Self>, has_failed: bool) {
        if let Some(work) = work {
            work.watch.end(work.world.mono().since(work.began), has_failed);
        }
    }
}

impl fmt::Debug for WatchedWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WatchedWork")
    }
}

/// Is told of each call of an app.
pub trait CallWatch: Send + Sync {
    /// A call begins. The result is dropped when its response is complete, or has begun as a stream.
    fn begin(&self) -> Box<dyn Send + Sync>;

    /// A call has ended. Its response `took` so long to begin.
    fn end(&self, took: Duration, has_failed: bool);

    /// The watch for one kind of work, if this one tells kinds apart.
    fn of_kind(&self, _kind: WorkKind) -> Option<Arc<dyn CallWatch>> {
        None
    }
}
