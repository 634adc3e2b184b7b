//! Pluggable components: programs beside the runtime that offer a component by gRPC on a Unix socket.
//!
//! The protocol is Dapr's: the component is the server, its socket is in a known [folder](FOLDER), and the
//! socket's file name is the second half of the type, so that `mine.sock` serves `state.mine` if it has the service of a
//! state store. Which services it has is asked by gRPC reflection.
//!
//! A component is initialised on every new connection, so it may be restarted. The [`companion`] is one that the runtime starts itself.

pub(crate) mod bindings;
mod channel;
pub mod companion;
mod connection;
mod error;
mod groups;
mod intern;
pub(crate) mod pubsub;
pub(crate) mod secrets;
pub(crate) mod state;
mod state_services;

pub use channel::CallFailure;
pub use connection::Link;
pub use error::LinkError;

use crate::CONNECT_WITHIN;
use channel::Channel;
use companion::{Launch, Processes};
use connection::{Peer, Target};
use error::PeerFault;
use futures_util::{future::join_all, stream};
use http::uri::PathAndQuery;
use outrigger_kernel::{Deadline, StorageName, World, within};
use outrigger_resources::{Component, Settings, type_catalog::Block};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};
use tonic::{Request, Status, client::Grpc};
use tonic_prost::ProstCodec;
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, ServerReflectionResponse, server_reflection_request::MessageRequest,
    server_reflection_response::MessageResponse,
};

/// The setting with the consumer group of a broker.
pub const CONSUMER_ID: &str = "consumerID";

/// The default socket folder.
pub const FOLDER: &str = "/tmp/dapr-components-sockets";
/// The environment variable that overrides the socket folder.
pub const FOLDER_VARIABLE: &str = "DAPR_COMPONENTS_SOCKETS_FOLDER";

/// Maximum number of services read from one component's reflection response.
const SERVICES_MAX: usize = 256;

/// The services of the protocol, without their package name.
pub(crate) const STATE: &str = "StateStore";
pub(crate) const TRANSACTIONS: &str = "TransactionalStateStore";
pub(crate) const PUBSUB: &str = "PubSub";
pub(crate) const INPUT: &str = "InputBinding";
pub(crate) const OUTPUT: &str = "OutputBinding";
pub(crate) const SECRETS: &str = "SecretStore";

const PACKAGE: &str = "dapr.proto.components.v1.";

/// The pluggable components of this machine.
pub struct Sockets {
    folder: PathBuf,
    world: Arc<dyn World>,
    /// Connections in use, so that a reload keeps unchanged components. Each is listed once for every app that has it.
    links: Mutex<Vec<(StorageName, Weak<Link>)>>,
    companions: Processes,
}

/// A discovered pluggable component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The path of its socket.
    pub socket: PathBuf,
    /// The component's services that are relevant to the type.
    services: Vec<&'static str>,
}

impl fmt::Debug for Sockets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sockets({})", self.folder.display())
    }
}

impl Sockets {
    /// Looks for sockets in `folder`, which need not exist.
    #[must_use]
    pub fn new(folder: Option<&str>, world: Arc<dyn World>) -> Self {
        let folder = folder.filter(|folder| !folder.is_empty()).unwrap_or(FOLDER).into();
        Self { folder, world, links: Mutex::default(), companions: Processes::default() }
    }

    /// The socket folder.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The sockets whose names fit one of `type_names`, with a number that changes when the component is started again.
    #[must_use]
    pub fn named<'a>(
        &self,
        type_names: impl IntoIterator<Item = &'a str>,
    ) -> BTreeMap<&'a str, (PathBuf, u64)> {
        let entries = std::fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let socket = |path: PathBuf| {
            let metadata = std::fs::metadata(&path).ok()?;
            let created =
                metadata.ctime().wrapping_mul(1_000_000_000).wrapping_add(metadata.ctime_nsec());
            metadata.file_type().is_socket().then_some((path, created.cast_unsigned()))
        };

        let sockets: Vec<_> = entries.filter_map(|entry| socket(entry.path())).collect();
        let fitting = |type_name: &str| {
            let (_, name) = type_name.split_once('.')?;
            let fits = |(socket, _): &&(PathBuf, u64)| {
                socket.file_stem().is_some_and(|stem| stem.eq_ignore_ascii_case(name))
            };
            sockets.iter().find(fits).cloned()
        };
        let types = type_names.into_iter().collect::<BTreeSet<_>>().into_iter();
        types.filter_map(|name| Some((name, fitting(name)?))).collect()
    }

    /// Finds the components that serve `type_names`. A component that cannot be queried has an error instead.
    pub async fn find<'a>(
        &self,
        type_names: impl IntoIterator<Item = &'a str>,
    ) -> BTreeMap<&'a str, Result<Offer, LinkError>> {
        let query = self.named(type_names).into_iter().map(|(type_name, (socket, _))| async move {
            Some((type_name, self.offer(type_name, socket).await.transpose()?))
        });
        join_all(query).await.into_iter().flatten().collect()
    }

    async fn offer(&self, type_name: &str, socket: PathBuf) -> Result<Option<Offer>, LinkError> {
        let wanted = services_of(type_name);
        let failed = |fault| LinkError::new(&Peer::Socket(socket.clone()), fault);
        let query = async {
            let channel = Channel::open(&socket, &[], &self.world).await?;
            services(channel).await.map_err(|status| PeerFault::Reflection(Box::new(status)))
        };
        let due = Deadline::after(&*self.world, CONNECT_WITHIN);
        let answer = within(&*self.world, due, query).await;
        let offered = answer.unwrap_or(Err(PeerFault::Silent)).map_err(failed)?;
        let has = |service: &&&str| {
            offered.iter().any(|name| name.strip_prefix(PACKAGE) == Some(**service))
        };
        let services: Vec<&'static str> = wanted.iter().filter(has).copied().collect();
        if services.is_empty() {
            // A `mysql.sock` that is a state store leaves `bindings.mysql` to the runtime.
            if crate::has_connector(type_name) || companion::has_type(type_name) {
                return Ok(None);
            }
            let needed = wanted.first().copied().unwrap_or("such");
            return Err(failed(PeerFault::NoService(needed)));
        }
        Ok(Some(Offer { socket, services }))
    }

    /// Connects to the component behind `offer` and initialises it with `settings`.
    ///
    /// # Errors
    /// If the component rejects the settings, or does not respond within `init_timeout`.
    pub async fn open(
        &self,
        offer: Offer,
        component: &str,
        settings: BTreeMap<String, String>,
        init_timeout: Duration,
    ) -> Result<Arc<Link>, LinkError> {
        self.open_for(&StorageName::default(), offer, component, settings, init_timeout).await
    }

    /// As [`Sockets::open`], for one of several apps. Apps that give a component different settings get different instances.
    ///
    /// # Errors
    /// As [`Sockets::open`].
    pub async fn open_for(
        &self,
        app: &StorageName,
        offer: Offer,
        component: &str,
        settings: BTreeMap<String, String>,
        init_timeout: Duration,
    ) -> Result<Arc<Link>, LinkError> {
        let target = Target {
            peer: Peer::Socket(offer.socket),
            services: offer.services,
            component: component.to_owned(),
            settings,
        };
        let link = self.register(app, Link::new(target, init_timeout, &self.world));
        link.open().await?;
        Ok(link)
    }

    /// The link to `component` in the companion, which runs for as long as it has a link. [`Link::open`] must succeed before it is used.
    pub fn companion_link(
        &self,
        launch: &Launch,
        component: &Component,
        settings: BTreeMap<String, String>,
    ) -> Arc<Link> {
        let mut services = services_of(&component.type_name).to_vec();
        // A direction that is not used may lack its settings or its permissions.
        let direction = Settings::new(component, &settings).text("direction");
        match direction.map(|text| text.trim().to_ascii_lowercase()).as_deref() {
            Some("input") => services.retain(|service| *service != OUTPUT),
            Some("output") => services.retain(|service| *service != INPUT),
            _ => {}
        }

        let peer = Peer::Companion {
            process: self.companions.get(launch, &self.world),
            type_name: component.type_name.clone(),
            version: component.version.clone(),
        };
        let target = Target { peer, services, component: component.head.name.clone(), settings };
        // The companion tells instances apart by their connections, so apps need no names for them.
        self.register(
            &StorageName::default(),
            Link::new(target, component.init_timeout, &self.world),
        )
    }

    /// Stops the companion, and gives it `time` to end.
    pub async fn close(&self, time: Duration) {
        let due = Deadline::after(&*self.world, time);
        within(&*self.world, due, self.companions.close()).await.unwrap_or_default();
    }

    /// Returns a link in use that is like `new`, or else `new`.
    fn register(&self, app: &StorageName, mut new: Link) -> Arc<Link> {
        let mut links = self.links.lock();
        links.retain(|(_, link)| link.strong_count() > 0);
        let mut in_use = links.iter().filter_map(|(_, link)| link.upgrade());
        let link = in_use.find(|link| link.has_same_config(&new)).unwrap_or_else(|| {
            let of_others = links.iter().filter(|(user, _)| user != app);
            new.avoid(&of_others.filter_map(|(_, link)| link.upgrade()).collect::<Vec<_>>());
            new.note_rivals(links.iter().filter_map(|(_, link)| link.upgrade()));
            Arc::new(new)
        });

        let weak = Arc::downgrade(&link);
        if !links.iter().any(|(user, listed)| user == app && listed.ptr_eq(&weak)) {
            links.push((app.clone(), weak));
        }
        link
    }
}

/// The services that a component of this type can have.
fn services_of(type_name: &str) -> &'static [&'static str] {
    match Block::of(type_name) {
        Some(Block::State) => &[STATE, TRANSACTIONS],
        Some(Block::Pubsub) => &[PUBSUB],
        Some(Block::Bindings) => &[INPUT, OUTPUT],
        Some(Block::SecretStores) => &[SECRETS],
        _ => &[],
    }
}

/// Lists a component's services by gRPC reflection, `v1` or else `v1alpha`.
async fn services(channel: Channel) -> Result<Vec<String>, Status> {
    let mut response = Err(Status::unimplemented("it has no gRPC reflection"));
    for path in [
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    ] {
        response = services_at(channel.clone(), path).await;
        if !response.as_ref().is_err_and(|status| status.code() == tonic::Code::Unimplemented) {
            break;
        }
    }
    response
}

async fn services_at(channel: Channel, path: &'static str) -> Result<Vec<String>, Status> {
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;

    let codec = ProstCodec::<ServerReflectionRequest, ServerReflectionResponse>::default();
    let path = PathAndQuery::from_static(path);
    let response = client.streaming(Request::new(stream::iter([request])), path, codec).await?;
    let response =
        response.into_inner().message().await?.and_then(|response| response.message_response);
    match response {
        Some(MessageResponse::ListServicesResponse(list)) => {
            Ok(list.service.into_iter().take(SERVICES_MAX).map(|service| service.name).collect())
        }
        _ => Err(Status::internal("its response is not a list of services")),
    }
}
