//! [`Link`]: one instance of a pluggable component. Its connection is made lazily, and initialised with the component's settings.

use super::{
    CONSUMER_ID, INPUT, OUTPUT, PUBSUB, TRANSACTIONS,
    channel::{CallFailure, Channel},
    companion::{self, PROGRAM, Process},
    error::{LinkError, PeerFault},
    intern::intern,
};
use outrigger_kernel::{Deadline, Mono, World, within};
use outrigger_proto::components::v1::{
    FeaturesRequest, FeaturesResponse, InitRequest, InitResponse, MetadataRequest, PingRequest,
    PingResponse,
};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    error::Error,
    fmt,
    future::pending,
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};
use tokio::sync::Mutex;
use tonic::{Code, Status};

/// Metadata that selects the instance, where one program serves several components of a type.
const INSTANCE: &str = "x-component-instance";
/// Metadata that tells the companion which component to make.
const TYPE: &str = "x-component-type";
const VERSION: &str = "x-component-version";
/// Metadata of the companion's response to `Ping`: why the broker sends no events, although it is connected.
const STALL: &str = "x-component-stall";
/// After how long without an event the companion is asked for that.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The program behind a link.
#[derive(Clone, PartialEq)]
pub(super) enum Peer {
    /// A user's own program.
    Socket(PathBuf),
    Companion {
        process: Arc<Process>,
        type_name: String,
        version: String,
    },
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(socket) => write!(f, "the pluggable component at {}", socket.display()),
            Self::Companion { type_name, .. } => write!(f, "{type_name} in {PROGRAM}"),
        }
    }
}

/// What a link is made from. Components that agree in all of it share a link.
#[derive(Clone, PartialEq)]
pub(super) struct Target {
    pub(super) peer: Peer,
    /// The services that the component may have.
    pub(super) services: Vec<&'static str>,
    /// The component's name.
    pub(super) component: String,
    pub(super) settings: BTreeMap<String, String>,
}

impl Target {
    /// Whether the two would keep taking a session from each other.
    fn competes_with(&self, other: &Self) -> bool {
        let Some((process, (server, id))) = self.session() else { return false };
        let Some((other_process, (other_server, other_id))) = other.session() else { return false };
        // A changed component may only spell its server differently. Two bindings may well share an id, since each has a
        // session for each direction that it uses.
        let may_compete = self.component == other.component
            || (self.services.contains(&PUBSUB) && server == other_server);
        may_compete
            && (process, id) == (other_process, other_id)
            && self.services.iter().any(|service| other.services.contains(service))
    }

    fn session(&self) -> Option<(&Arc<Process>, (&str, &str))> {
        let Peer::Companion { process, type_name, .. } = &self.peer else { return None };
        Some((process, companion::exclusive_session(type_name, &self.settings)?))
    }
}

/// A pluggable component that serves one component file.
pub struct Link {
    target: Target,
    /// The name under which the program keeps these settings.
    instance: String,
    /// Timeout for connecting and initialising.
    init_timeout: Duration,
    world: Arc<dyn World>,
    state: Mutex<ConnectionState>,
    abilities: OnceLock<Abilities>,
    /// The instances of the same broker for other consumer groups.
    groups: parking_lot::Mutex<BTreeMap<String, Weak<Self>>>,
    /// Those of them that stay open without a reader.
    kept_open: parking_lot::Mutex<BTreeMap<String, Arc<Self>>>,
    /// Earlier links with its session. It does not connect while one of them is in use.
    rivals: Vec<Weak<Self>>,
}

/// What the component reported on the first connection.
struct Abilities {
    services: Vec<&'static str>,
    features: &'static [&'static str],
}

#[derive(Default)]
struct ConnectionState {
    channel: Option<Channel>,
    /// Time and cause of the last failed connect, shared by all callers that waited for that attempt.
    failed: Option<(Mono, LinkError)>,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({} to {})", self.target.component, self.target.peer)
    }
}

impl Link {
    pub(super) fn new(target: Target, init_timeout: Duration, world: &Arc<dyn World>) -> Self {
        Self {
            instance: target.component.clone(),
            target,
            init_timeout,
            world: Arc::clone(world),
            state: Mutex::default(),
            abilities: OnceLock::new(),
            groups: parking_lot::Mutex::default(),
            kept_open: parking_lot::Mutex::default(),
            rivals: Vec::new(),
        }
    }

    /// Whether this link can stand in for `new`. One that has never been initialised may need a longer timeout.
    pub(super) fn has_same_config(&self, new: &Self) -> bool {
        self.target == new.target
            && (self.abilities.get().is_some() || self.init_timeout == new.init_timeout)
    }

    /// Gives it an instance that none of `others` has. A program has one set of settings for each instance, so this link would
    /// replace theirs.
    pub(super) fn avoid(&mut self, others: &[Arc<Self>]) {
        for number in 2_u32.. {
            let is_same = |other: &Arc<Self>| {
                other.target.peer == self.target.peer
                    && other.target.services == self.target.services
                    && other.instance == self.instance
            };
            if !others.iter().any(is_same) {
                return;
            }
            self.instance = format!("{}~{number}", self.target.component);
        }
    }

    /// Remembers those of `others` that have its session.
    pub(super) fn note_rivals(&mut self, others: impl Iterator<Item = Arc<Self>>) {
        let rivals = others.filter(|other| self.target.competes_with(&other.target));
        self.rivals = rivals.map(|rival| Arc::downgrade(&rival)).collect();
    }

    /// The name of the running component that has this link's session.
    #[must_use]
    pub fn session_holder(&self) -> Option<String> {
        let mut rivals = self.rivals.iter().filter_map(Weak::upgrade);
        Some(rivals.find(|rival| rival.abilities.get().is_some())?.component().to_owned())
    }

    /// The component's name.
    pub(super) fn component(&self) -> &str {
        &self.target.component
    }

    pub(super) fn world(&self) -> &Arc<dyn World> {
        &self.world
    }

    pub(super) fn settings(&self) -> &BTreeMap<String, String> {
        &self.target.settings
    }

    /// Its type, if the companion serves it.
    pub(super) fn companion_type(&self) -> Option<&str> {
        match &self.target.peer {
            Peer::Companion { type_name, .. } => Some(type_name),
            Peer::Socket(_) => None,
        }
    }

    /// Whether the companion serves it, rather than a user's own program.
    #[must_use]
    pub fn is_to_companion(&self) -> bool {
        self.companion_type().is_some()
    }

    /// Where a state store has its keys, if that is known.
    #[must_use]
    pub fn location(&self) -> Option<String> {
        Some(companion::location(self.companion_type()?, &self.target.settings))
    }

    /// The only consumer group of a broker that is known to have just one.
    #[must_use]
    pub fn only_group(&self) -> Option<&str> {
        if companion::has_consumer_groups(self.companion_type()?) {
            return None;
        }
        self.target.settings.get(CONSUMER_ID).map(String::as_str)
    }

    /// The link on which `group` reads. The protocol has one group for each instance, so another group needs another instance.
    /// A user's own program gets none: it may ignore instances, and would then move the app to that group.
    pub(super) fn for_group(self: &Arc<Self>, group: &str) -> Arc<Self> {
        let is_own =
            self.target.settings.get(CONSUMER_ID).is_some_and(|own_group| own_group == group);
        let Some(type_name) = self.companion_type() else { return Arc::clone(self) };
        if is_own || !companion::has_consumer_groups(type_name) {
            return Arc::clone(self);
        }
        let mut groups = self.groups.lock();
        groups.retain(|_, link| link.strong_count() > 0);
        if let Some(link) = groups.get(group).and_then(Weak::upgrade) {
            return link;
        }

        let mut target = self.target.clone();
        // For Event Hubs, this entry would override the group.
        target.settings.retain(|name, _| !name.eq_ignore_ascii_case("consumerGroup"));
        let consumer_id = companion::consumer_id(type_name, group);
        if consumer_id != group {
            tracing::info!(group, consumer_id, "a consumer group has a shorter name at the broker");
        }
        target.settings.insert(CONSUMER_ID.to_owned(), consumer_id);
        let link = Arc::new(Self::new(target, self.init_timeout, &self.world));
        groups.insert(group.to_owned(), Arc::downgrade(&link));
        link
    }

    /// Keeps the link [of another group](Self::for_group) open until it is [released](Self::release).
    pub(super) fn keep_open(self: &Arc<Self>, group: &str) {
        let link = self.for_group(group);
        self.kept_open.lock().insert(group.to_owned(), link);
    }

    pub(super) fn release(&self, group: &str) {
        self.kept_open.lock().remove(group);
    }

    /// Its client id, if the broker has sessions that admit one connection at a time.
    pub(super) fn client_id(&self) -> Option<&str> {
        self.target.session().map(|(_, (_, id))| id)
    }

    fn services(&self) -> &[&'static str] {
        self.abilities.get().map_or(&[][..], |abilities| &abilities.services)
    }

    /// Whether the component implements `service`.
    pub(super) fn has(&self, service: &str) -> bool {
        self.services().contains(&service)
    }

    /// The features that the component reported on the first connection, without those that are not served.
    pub(super) fn features(&self) -> &'static [&'static str] {
        self.abilities.get().map(|abilities| abilities.features).unwrap_or_default()
    }

    /// Initialises the component, unless it is initialised.
    ///
    /// # Errors
    /// If the component rejects its settings, or does not respond in time.
    pub async fn open(&self) -> Result<(), LinkError> {
        self.ready().await.map(drop)
    }

    /// An initialised connection.
    pub(super) async fn ready(&self) -> Result<Channel, LinkError> {
        let called_at = self.world.mono();
        let mut state = self.state.lock().await;
        if let Some(channel) = state.channel.as_ref().filter(|channel| !channel.is_closed()) {
            return Ok(channel.clone());
        }
        if let Some((_, why)) = state.failed.as_ref().filter(|(at, _)| *at >= called_at) {
            return Err(why.clone());
        }

        let connected = Box::pin(self.connect()).await;
        let connected = connected.map_err(|fault| LinkError::new(&self.target.peer, fault));
        state.channel = connected.as_ref().ok().cloned();
        state.failed = connected.as_ref().err().map(|why| (self.world.mono(), why.clone()));
        connected
    }

    /// Asks the component whether it is healthy. One that does not implement `Ping` is, if it says so.
    ///
    /// # Errors
    /// Why it is not.
    pub async fn ping(self: Arc<Self>) -> Result<(), CallFailure> {
        self.ask_health().await.map(drop)
    }

    /// Keeps telling `report` why the component's session is stalled, whenever it is. A reader runs this while it waits for an event.
    pub(super) async fn watch_stall(&self, report: impl Fn(String)) -> Infallible {
        if self.target.session().is_none() {
            pending::<()>().await;
        }
        loop {
            self.world.sleep(STALL_CHECK_INTERVAL).await;
            if let Ok(Some(cause)) = Box::pin(self.ask_health()).await {
                report(cause);
            }
        }
    }

    /// Calls `Ping`, and returns the cause of a stall if the response has one.
    async fn ask_health(&self) -> Result<Option<String>, CallFailure> {
        let channel =
            self.ready().await.map_err(|error| CallFailure::Unreachable(error.to_string()))?;
        let Some(service) = self.services().iter().find(|service| **service != TRANSACTIONS) else {
            return Ok(None);
        };
        match channel.unary::<_, PingResponse>(service, "Ping", PingRequest {}).await {
            Ok(response) => {
                let cause = response.metadata().get(STALL).and_then(|value| value.to_str().ok());
                Ok(cause.map(str::to_owned))
            }
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            Err(status) => Err(self.failed(status)),
        }
    }

    async fn connect(&self) -> Result<Channel, PeerFault> {
        if self.abilities.get().is_none()
            && let Some(holder) = self.session_holder()
        {
            return Err(PeerFault::SessionTaken(holder));
        }

        let mut headers = vec![(INSTANCE, self.instance.as_str())];
        let socket = match &self.target.peer {
            Peer::Socket(socket) => socket.clone(),
            Peer::Companion { process, type_name, version } => {
                headers.extend([(TYPE, type_name.as_str()), (VERSION, version.as_str())]);
                process.socket().await.map_err(PeerFault::Companion)?
            }
        };

        let connecting = async {
            let channel = Channel::open(&socket, &headers, &self.world).await?;
            let abilities = self.initialise(&channel).await?;
            self.abilities.get_or_init(|| abilities);
            Ok(channel)
        };
        let timeout = self.init_timeout;
        let connected =
            within(&*self.world, Deadline::after(&*self.world, timeout), connecting).await;
        connected.unwrap_or(Err(PeerFault::InitTimeout(timeout)))
    }

    async fn initialise(&self, channel: &Channel) -> Result<Abilities, PeerFault> {
        let mut services = self.target.services.clone();
        let mut features = Vec::new();
        let mut properties = self.target.settings.clone();
        if let Some(type_name) = self.companion_type() {
            companion::remove_handlers_max(type_name, &mut properties);
        }

        // `Init` and `Features` have the same messages in all services.
        for &service in &self.target.services {
            if service == TRANSACTIONS {
                continue;
            }

            let metadata = MetadataRequest { properties: properties.clone() };
            let settings = InitRequest { metadata: Some(metadata) };
            if let Err(status) = channel.unary::<_, InitResponse>(service, "Init", settings).await {
                // The companion has both services of bindings, and a type may have only one direction.
                let is_optional = self.is_to_companion() && [INPUT, OUTPUT].contains(&service);
                services.retain(|other| *other != service);
                if is_optional && status.code() == Code::Unimplemented && !services.is_empty() {
                    continue;
                }
                return Err(PeerFault::Init(Box::new(status)));
            }

            let method = match service {
                INPUT => continue,
                OUTPUT => "ListOperations",
                _ => "Features",
            };
            match channel.unary::<_, FeaturesResponse>(service, method, FeaturesRequest {}).await {
                Ok(response) => features.extend(response.into_inner().features),
                Err(status) if status.code() == Code::Unimplemented => {}
                Err(status) => {
                    return Err(PeerFault::Features(Box::new(status)));
                }
            }
        }

        features.retain(|feature| match feature.as_str() {
            // Without the service, its changes would be applied one by one.
            "TRANSACTIONAL" => services.contains(&TRANSACTIONS),
            "ACTOR" | "DELETE_WITH_PREFIX" | "KEYS_LIKE" => false,
            _ => true,
        });
        Ok(Abilities { services, features: intern(features) })
    }

    /// Calls the component and waits for the response until `due`.
    pub(super) async fn call<T, F>(
        &self,
        due: Deadline,
        work: impl FnOnce(Channel) -> F,
    ) -> Result<T, CallFailure>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let timeout_message = || format!("{} did not answer in time", self.target.peer);
        let channel = match within(&*self.world, due, self.ready()).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return Err(CallFailure::Unreachable(error.to_string())),
            Err(_) => return Err(CallFailure::Unreachable(timeout_message())),
        };
        match within(&*self.world, due, work(channel)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(self.failed(status)),
            Err(_) => Err(CallFailure::NoResponse(timeout_message())),
        }
    }

    /// Classifies `status`: an error that the component sent, or a lost connection.
    pub(super) fn failed(&self, status: Status) -> CallFailure {
        match status.source() {
            None => CallFailure::Refused(Box::new(status)),
            Some(error) => {
                CallFailure::NoResponse(format!("{} went away: {error}", self.target.peer))
            }
        }
    }
}
