//! Offline access to the configuration and flags in a data folder that no runtime uses yet. Requests are answered
//! in-process, as a runtime would answer them.

use crate::{failure::Failure, node};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use outrigger_api::{
    Components, ConfigurationComponent, Host, HostParts, Settings, Surface, handle,
    metrics::Metrics, trace::NoTelemetry,
};
use outrigger_calls::{Body, Directory, Invoker, OutboundClient, OutboundSettings, body::streamed};
use outrigger_configuration::{AnyStore, Store, flags::Flags};
use outrigger_engine_remote::Shared;
use outrigger_kernel::World;
use outrigger_keyspace::{KeySpace, Space};
use outrigger_resources::Configuration;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

/// How long other processes that have joined meanwhile get to finish their requests.
const GRACE: Duration = Duration::from_secs(5);

/// A configuration store in a data folder.
#[derive(Clone, Debug)]
pub(crate) struct StoreInFolder {
    /// The folder.
    pub(crate) folder: PathBuf,
    /// The store's name; `None` if no configuration store is defined.
    pub(crate) name: Option<String>,
}

impl StoreInFolder {
    /// Handles one request. The folder is open only for its duration.
    ///
    /// # Errors
    /// When the folder cannot be opened.
    pub(super) async fn respond(
        &self,
        request: Request<Full<Bytes>>,
        world: &Arc<dyn World>,
    ) -> Result<Response<Body>, Failure> {
        let shared = node::share(&self.folder, Arc::clone(world)).await?;
        let host = self.host(&shared, world);
        let response = Box::pin(handle(host, Surface::Full, request.map(streamed))).await;
        shared.close(GRACE).await;
        Ok(response)
    }

    fn host(&self, shared: &Arc<Shared>, world: &Arc<dyn World>) -> Arc<Host> {
        let space = Space::new(Arc::clone(shared) as Arc<dyn KeySpace>, Arc::clone(world));
        let configurations = self.name.iter().map(|name| {
            let store = Store::new(space.clone(), name);
            let flags = Arc::new(Flags::of(&store));
            let store = AnyStore::Embedded(store);
            (
                name.clone(),
                Arc::new(ConfigurationComponent { name: name.as_str().into(), store, flags }),
            )
        });
        let configurations: BTreeMap<_, _> = configurations.collect();
        let outbound = OutboundClient::new(OutboundSettings::default(), Arc::clone(world));
        let host = Host::new(HostParts {
            app_id: String::new(),
            namespace: String::new(),
            world: Arc::clone(world),
            directory: Directory::new(),
            invoker: Invoker::new(outbound, Arc::clone(world)),
            forwarding: None,
            app: None,
            settings: Settings::default(),
            configuration: Configuration::default(),
            metrics: Metrics::new(None, env!("CARGO_PKG_VERSION")).for_app("", ""),
            telemetry: Arc::new(NoTelemetry),
            on_shutdown: Box::new(|_| {}),
        });
        host.use_components(Arc::new(Components { configurations, ..Components::default() }));
        host
    }
}
