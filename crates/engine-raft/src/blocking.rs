//! [`Blocking`]: where disk work runs.

use std::{io, sync::Arc};
use tokio::{runtime::Handle, sync::oneshot};

type Job = Box<dyn FnOnce() + Send>;

/// Runs blocking disk work.
#[derive(Clone)]
pub struct Blocking(pub Arc<dyn Fn(Job) + Send + Sync>);

impl Blocking {
    /// Uses the blocking threads of the current tokio runtime.
    #[must_use]
    pub fn on_threads() -> Self {
        let runtime = Handle::current();
        Self(Arc::new(move |job| drop(runtime.spawn_blocking(job))))
    }

    pub(crate) fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        (self.0)(Box::new(job));
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, receiver) = oneshot::channel();
        self.spawn(move || drop(sender.send(job())));
        receiver.await.map_err(io::Error::other)?
    }
}
