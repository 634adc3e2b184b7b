//! Object storage for a thread that may block, as the engine's backups do.

use bytes::Bytes;
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use outrigger_buckets::Buckets;
use outrigger_kernel::World;
use std::{fmt, io, sync::Arc, time::Duration};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The timeout of one request, which carries a part of 16 MiB or a payload.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Reaches buckets and folders. Its users block, and must not be called on the threads of the asynchronous runtime.
#[derive(Clone)]
pub struct Client {
    pub(crate) buckets: Buckets,
    pub(crate) world: Arc<dyn World>,
    runtime: Handle,
    stop: CancellationToken,
}

impl Client {
    /// A client on the current runtime, with the credentials in `variables`. Its requests fail from `stop` on.
    pub fn new(
        variables: impl Iterator<Item = (String, String)>,
        world: Arc<dyn World>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            buckets: Buckets::new(variables, REQUEST_TIMEOUT, &world),
            world,
            runtime: Handle::current(),
            stop,
        }
    }

    /// Its world.
    #[must_use]
    pub fn world(&self) -> &Arc<dyn World> {
        &self.world
    }

    pub(crate) fn wait<T>(
        &self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let result = self.runtime.block_on(self.stop.run_until_cancelled(request));
        Ok(result.ok_or_else(|| io::Error::other("the runtime is stopping"))??)
    }

    /// The whole object, if it exists.
    pub(crate) fn get(&self, store: &dyn ObjectStore, path: &Path) -> io::Result<Option<Bytes>> {
        if_found(self.wait(async { store.get(path).await?.bytes().await }))
    }
}

pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Client")
    }
}
