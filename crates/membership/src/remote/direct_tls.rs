//! [`DirectTls`]: how the runtimes of one store prove themselves to each other in direct calls.

use outrigger_calls::ClientTls;
use outrigger_engine_raft::tls;
use outrigger_identity::{Identity, STORE, Workload, peer};
use outrigger_server::DirectCallers;
use rustls::{ClientConfig, ServerConfig};
use std::{io, sync::Arc};

pub(crate) struct DirectTls {
    pub(crate) client: Arc<ClientTls>,
    pub(crate) callers: DirectCallers,
}

impl DirectTls {
    /// For a runtime of a cluster that has its secret, or the token of a host.
    pub(super) fn of_cluster(credentials: &tls::Credentials) -> io::Result<Self> {
        let (client, server) = credentials.for_calls()?;
        Self::new(client, server)
    }

    /// For a runtime of a cluster. `client` and `server` accept only the runtimes of that cluster.
    pub(super) fn new(client: ClientConfig, server: ServerConfig) -> io::Result<Self> {
        let client = ClientTls::mutual(client, tls::RUNTIME_NAME).map_err(io::Error::other)?;
        let callers = DirectCallers { tls: Arc::new(server), admits: |_| true, workload: None };
        Ok(Self { client, callers })
    }

    /// For a runtime with a certificate for a store, which it also shows to the store's host.
    pub(super) fn of_store(workload: &Arc<Workload>) -> io::Result<Self> {
        let client = workload.calling(STORE.0, STORE.1).map_err(io::Error::other)?;
        let client = ClientTls::mutual(client, &Identity::server_name(STORE.0, STORE.1));
        let callers = DirectCallers {
            workload: Some(Arc::clone(workload)),
            tls: workload.server().map_err(io::Error::other)?,
            admits: |chain| matches!(peer(Some(chain)), Ok(Some((identity, _))) if identity.is_app(STORE.0, STORE.1)),
        };
        Ok(Self { client: client.map_err(io::Error::other)?, callers })
    }
}
