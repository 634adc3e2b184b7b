//! The client of the Kubernetes API server, for the reviews of tokens.

use outrigger_credentials::pod::ApiServer;
use outrigger_kernel::World;
use std::{io, sync::Arc};

#[cfg(not(feature = "kubernetes"))]
pub(crate) fn find(_: &Arc<dyn World>) -> io::Result<Box<dyn ApiServer>> {
    Err(io::Error::other("this binary was built without the feature kubernetes"))
}

#[cfg(feature = "kubernetes")]
pub(crate) fn find(world: &Arc<dyn World>) -> io::Result<Box<dyn ApiServer>> {
    use outrigger_connectors::kubernetes;
    use outrigger_kernel::BoxFuture;
    use serde_json::Value;

    struct Client(kubernetes::ApiServer);

    impl ApiServer for Client {
        fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<Option<Value>>> {
            Box::pin(self.0.get(path))
        }

        fn create<'a>(
            &'a self,
            path: &'a str,
            object: &'a Value,
        ) -> BoxFuture<'a, io::Result<Value>> {
            Box::pin(self.0.create(path, object))
        }
    }

    Ok(Box::new(Client(kubernetes::ApiServer::find(world)?)))
}
