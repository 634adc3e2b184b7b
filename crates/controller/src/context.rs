//! The settings, and what all parts of a running controller share.

use crate::{
    api::{Api, WORKLOADS},
    certificate::Credentials,
    metrics::Metrics,
    namespaces::Namespaces,
    watch::Watched,
};
use outrigger_kernel::World;
use outrigger_kubernetes::connection::Connection;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The settings of a replica.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The namespace that the controller runs in.
    pub namespace: String,
    /// The name of its Service, Secret and Lease.
    pub name: String,
    /// The name of this replica.
    pub pod_name: String,
    /// The image of sidecars and gateways.
    pub image: String,
    /// The Secrets for pulling the image, which each namespace must have.
    pub pull_secrets: Vec<String>,
    /// The store's nodes, as pods of any namespace reach them.
    pub store: String,
    /// What pods recognise the store's nodes by. It is public.
    pub store_root: String,
    /// The HTTPS port for webhooks and sidecars.
    pub port: u16,
    /// The HTTP port for probes and metrics.
    pub metrics_port: u16,
}

impl Settings {
    /// The name under which the API server and the sidecars reach the controller.
    pub(crate) fn host(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }

    /// The name of both webhook configurations. Webhooks run in the order of these names, and ours must follow Dapr's.
    pub(crate) fn webhook_configuration(&self) -> String {
        format!("outrigger.{}.{}", self.namespace, self.name)
    }
}

pub(crate) struct Context {
    pub(crate) api: Api,
    pub(crate) world: Arc<dyn World>,
    pub(crate) settings: Settings,
    /// Whether this replica holds the Lease.
    pub(crate) leader: watch::Receiver<bool>,
    pub(crate) namespaces: Namespaces,
    /// A watch for each kind of [`WORKLOADS`].
    pub(crate) workloads: [Watched; WORKLOADS.len()],
    /// Cancelled when responses that never end by themselves have to end.
    pub(crate) stopping: CancellationToken,
    pub(crate) metrics: Metrics,
    pub(crate) credentials: watch::Receiver<Credentials>,
}

impl Context {
    pub(crate) fn is_leader(&self) -> bool {
        *self.leader.borrow()
    }

    /// The certificate that has signed those of all replicas, in PEM.
    pub(crate) fn root(&self) -> String {
        self.credentials.borrow().root.certificate.clone()
    }

    /// Changes whenever [`Context::root`] may have changed.
    pub(crate) fn root_changes(&self) -> watch::Receiver<Credentials> {
        self.credentials.clone()
    }

    pub(crate) fn connection(&self) -> Connection {
        Connection {
            image: self.settings.image.clone(),
            pull_secrets: self.settings.pull_secrets.clone(),
            controller: format!("https://{}", self.settings.host()),
            controller_root: self.root(),
            store: self.settings.store.clone(),
            store_root: self.settings.store_root.clone(),
        }
    }
}
