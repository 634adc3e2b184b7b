//! Offline access to the configuration and flags in a data folder that no runtime uses yet. Requests are answered
//! in-process, as a runtime would answer them.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use outrigger_calls::{
    BoxError, Directory, Invoker, OutboundClient, OutboundSettings, body::streamed,
};
use outrigger_command::{
    Context,
    client::{Address, Folder, whole},
    failure::Failure,
};
use outrigger_configuration::{
    AnyStore, Store,
    api::{ConfigurationComponent, flags::FLAG_STORE},
    flags::Flags,
};
use outrigger_kernel::{BoxFuture, World, namespace_or_default};
use outrigger_keyspace::{KeySpace, Space};
use outrigger_namespaces::{catalog, tables::prefix_of};
use outrigger_node::{resource_paths, resources};
use outrigger_resources::{Body, Configuration};
use outrigger_server::{
    Components, Host, HostParts, Settings, Surface, handle, metrics::Metrics, trace::NoTelemetry,
};
use outrigger_settings::{Layers, data_dir, flags};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// How long other processes that have joined meanwhile get to finish their requests.
const GRACE: Duration = Duration::from_secs(5);

/// A configuration store in a data folder.
#[derive(Clone, Debug)]
struct StoreInFolder {
    /// The folder.
    folder: PathBuf,
    /// The store's name; `None` if no configuration store is defined.
    name: Option<String>,
    namespace: String,
}

/// The configuration store `name` in the data folder; without a name, the store of the feature flags.
pub(super) fn store(context: &Context, name: Option<&str>) -> Result<Address, Failure> {
    let (layers, _) = flags::Flags::default().layers_in(context)?;
    let folder = data_dir::choose(layers.text("data.dir"), &context.environment)?;
    let name = match name {
        Some(name) => Some(name.to_owned()),
        None => store_of_flags(&layers)?,
    };
    let namespace = namespace_or_default(layers.text("namespace").unwrap_or_default()).to_owned();
    Ok(Address::Folder(Arc::new(StoreInFolder { folder, name, namespace })))
}

/// The store that holds the feature flags of an app started here.
fn store_of_flags(layers: &Layers) -> Result<Option<String>, Failure> {
    let configured: Vec<PathBuf> =
        layers.list("resources.paths").into_iter().map(PathBuf::from).collect();
    let loaded = resources::read(&resource_paths(&configured, Path::new("")));
    loaded.check()?;
    let stores = loaded.resources.iter().filter_map(|resource| match &resource.body {
        Body::Component(component) if component.block() == "configuration" => Some(component),
        _ => None,
    });
    let chosen =
        stores.clone().find_map(|store| store.literal(FLAG_STORE).filter(|name| !name.is_empty()));
    let first = stores.map(|store| store.head.name.as_str()).min();
    Ok(chosen.or(first).map(str::to_owned))
}

impl Folder for StoreInFolder {
    fn path(&self) -> &Path {
        &self.folder
    }

    /// The folder is open only for the duration of the request.
    fn respond<'a>(
        &'a self,
        request: Request<Full<Bytes>>,
        world: &'a Arc<dyn World>,
    ) -> BoxFuture<'a, Result<Response<Bytes>, BoxError>> {
        Box::pin(async move {
            let shared = outrigger_node::share(&self.folder, Arc::clone(world)).await?;
            let store = Space::new(Arc::clone(&shared) as Arc<dyn KeySpace>, Arc::clone(world));
            let responding = async {
                let range =
                    catalog::get(&store, &self.namespace).await?.usable_range(&self.namespace)?;
                let host = self.host(store.under(prefix_of(range)), world);
                Ok::<_, BoxError>(
                    Box::pin(handle(host, Surface::Full, request.map(streamed))).await,
                )
            };

            let response = responding.await;
            shared.close(GRACE).await;
            whole(response?).await
        })
    }
}

impl StoreInFolder {
    fn host(&self, space: Space, world: &Arc<dyn World>) -> Arc<Host> {
        let mut components = Components::default();
        if let Some(name) = &self.name {
            let store = Store::new(space, name);
            let flags = Arc::new(Flags::of(&store));
            let store = AnyStore::Embedded(store);
            components.insert(
                name.clone(),
                Arc::new(ConfigurationComponent { name: name.as_str().into(), store, flags }),
            );
        }

        let outbound = OutboundClient::new(OutboundSettings::default(), Arc::clone(world));
        let host = Host::new(HostParts {
            blocks: &outrigger_node::BLOCKS,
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
        host.use_components(Arc::new(components));
        host
    }
}
