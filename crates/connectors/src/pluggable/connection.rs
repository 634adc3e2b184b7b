//! The connection to a pluggable component: made lazily, and initialised with the component's settings.

use super::{Offer, PACKAGE, TRANSACTIONS, intern::intern};
use http::{HeaderValue, Request, Response, Uri, uri::PathAndQuery};
use hyper::{body::Incoming, client::conn::http2::SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use outrigger_proto::components::v1::{
    FeaturesRequest, FeaturesResponse, InitRequest, InitResponse, MetadataRequest, PingRequest,
    PingResponse,
};
use std::{
    collections::BTreeMap,
    error::Error,
    fmt,
    path::Path,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};
use tokio::{net::UnixStream, sync::Mutex};
use tonic::{Code, Status, body::Body, client::Grpc, codegen::Service};
use tonic_prost::ProstCodec;

/// Metadata that selects the instance, where one program serves several components of a type.
const INSTANCE: &str = "x-component-instance";
/// Largest message that a component may send.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// An HTTP/2 connection to a component, in the form that the generated clients need. Clones share it.
#[derive(Clone)]
pub(super) struct Channel {
    sender: SendRequest<Body>,
    instance: HeaderValue,
}

impl Channel {
    /// Connects. The error text is to follow "the pluggable component at PATH".
    pub(super) async fn open(
        socket: &Path,
        component: &str,
        world: &Arc<dyn World>,
    ) -> Result<Self, String> {
        let stream = UnixStream::connect(socket).await;
        let stream = stream.map_err(|error| format!("does not accept connections: {error}"))?;
        let handshake =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (sender, connection) =
            handshake.await.map_err(|error| format!("does not speak gRPC: {error}"))?;
        let drive = async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "the connection to a pluggable component ended");
            }
        };
        drop(world.spawn("pluggable component", Box::pin(drive)));
        // A name that is no valid header value is not sent.
        let instance = HeaderValue::from_str(component);
        Ok(Self { sender, instance: instance.unwrap_or(HeaderValue::from_static("")) })
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let path = request.uri().path_and_query().cloned();
        let uri = Uri::builder().scheme("http").authority("localhost");
        if let Ok(uri) = uri.path_and_query(path.unwrap_or(PathAndQuery::from_static("/"))).build()
        {
            *request.uri_mut() = uri;
        }
        request.headers_mut().insert(INSTANCE, self.instance.clone());
        Box::pin(self.sender.send_request(request))
    }
}

/// Why a call failed.
#[derive(Debug)]
pub(super) enum CallFailure {
    /// The request did not reach the component.
    Unreachable(String),
    /// The component did not respond, so the outcome is unknown.
    NoResponse(String),
    /// The component returned an error.
    Refused(Box<Status>),
}

impl CallFailure {
    /// Whether the component certainly did nothing.
    pub(super) fn did_nothing(&self) -> bool {
        match self {
            Self::Unreachable(_) => true,
            Self::NoResponse(_) => false,
            Self::Refused(status) => matches!(
                status.code(),
                Code::InvalidArgument
                    | Code::NotFound
                    | Code::PermissionDenied
                    | Code::ResourceExhausted
                    | Code::FailedPrecondition
                    | Code::Unimplemented
                    | Code::Unavailable
                    | Code::Unauthenticated
            ),
        }
    }

    pub(super) fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Refused(status) if status.code() == Code::Unimplemented)
    }
}

impl fmt::Display for CallFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(why) | Self::NoResponse(why) => f.write_str(why),
            Self::Refused(status) if status.message().is_empty() => {
                write!(f, "the pluggable component answered {:?}", status.code())
            }
            Self::Refused(status) => f.write_str(status.message()),
        }
    }
}

/// A pluggable component that serves one component file.
pub struct Link {
    offer: Offer,
    component: String,
    /// The name under which the program keeps these settings.
    instance: String,
    settings: BTreeMap<String, String>,
    /// Timeout for connecting and initialising.
    init_timeout: Duration,
    world: Arc<dyn World>,
    state: Mutex<ConnectionState>,
    features: OnceLock<&'static [&'static str]>,
}

#[derive(Default)]
struct ConnectionState {
    channel: Option<Channel>,
    /// Time and cause of the last failed connect, shared by all callers that waited for that attempt.
    failed: Option<(Mono, String)>,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({} at {})", self.component, self.offer.socket.display())
    }
}

impl Link {
    pub(super) fn new(
        offer: Offer,
        component: &str,
        settings: BTreeMap<String, String>,
        init_timeout: Duration,
        world: &Arc<dyn World>,
    ) -> Self {
        Self {
            offer,
            component: component.to_owned(),
            instance: component.to_owned(),
            settings,
            init_timeout,
            world: Arc::clone(world),
            state: Mutex::default(),
            features: OnceLock::new(),
        }
    }

    /// Whether `other` is the same component with the same settings.
    pub(super) fn has_same_config(&self, other: &Self) -> bool {
        (&self.offer, &self.component, &self.settings)
            == (&other.offer, &other.component, &other.settings)
    }

    /// Gives it an instance that none of `others` has. A program has one set of settings for each instance, so this link would
    /// replace theirs.
    pub(super) fn avoid(&mut self, others: &[Arc<Self>]) {
        for number in 2_u32.. {
            let is_same =
                |other: &Arc<Self>| other.offer == self.offer && other.instance == self.instance;
            if !others.iter().any(is_same) {
                return;
            }
            self.instance = format!("{}~{number}", self.component);
        }
    }

    /// The component's name.
    pub(super) fn component(&self) -> &str {
        &self.component
    }

    pub(super) fn world(&self) -> &Arc<dyn World> {
        &self.world
    }

    /// Whether the component implements `service`.
    pub(super) fn has(&self, service: &str) -> bool {
        self.offer.services.contains(&service)
    }

    /// The features that the component reported on the first connection, without those that are not served.
    pub(super) fn features(&self) -> &'static [&'static str] {
        self.features.get().copied().unwrap_or_default()
    }

    /// An initialised connection.
    pub(super) async fn ready(&self) -> Result<Channel, String> {
        let called_at = self.world.mono();
        let mut state = self.state.lock().await;
        if let Some(channel) = state.channel.as_ref().filter(|one| !one.sender.is_closed()) {
            return Ok(channel.clone());
        }
        if let Some((_, why)) = state.failed.as_ref().filter(|(at, _)| *at >= called_at) {
            return Err(why.clone());
        }
        let due = Deadline::after(&*self.world, self.init_timeout);
        let connected = within(&*self.world, due, self.connect()).await;
        let connected = connected.unwrap_or_else(|_| Err("does not answer".to_owned()));
        let shown = self.offer.socket.display();
        let connected =
            connected.map_err(|why| format!("the pluggable component at {shown} {why}"));
        state.channel = connected.as_ref().ok().cloned();
        state.failed = connected.as_ref().err().map(|why| (self.world.mono(), why.clone()));
        connected
    }

    /// Asks the component whether it is healthy. One that does not implement `Ping` is, if it says so.
    ///
    /// # Errors
    /// Why it is not.
    pub async fn ping(self: Arc<Self>) -> Result<(), String> {
        let channel = self.ready().await?;
        let Some(service) = self.offer.services.iter().find(|one| **one != TRANSACTIONS) else {
            return Ok(());
        };
        match call::<_, PingResponse>(&channel, service, "Ping", PingRequest {}).await {
            Err(status) if status.code() != Code::Unimplemented => {
                Err(self.failed(status).to_string())
            }
            _ => Ok(()),
        }
    }

    async fn connect(&self) -> Result<Channel, String> {
        let channel = Channel::open(&self.offer.socket, &self.instance, &self.world).await?;
        // `Init` and `Features` have the same messages in all services.
        let mut features = Vec::new();
        for service in self.offer.services.iter().filter(|one| **one != TRANSACTIONS) {
            let metadata = MetadataRequest { properties: self.settings.clone() };
            let settings = InitRequest { metadata: Some(metadata) };
            let response = call::<_, InitResponse>(&channel, service, "Init", settings).await;
            response.map_err(|status| format!("refuses its settings: {}", status.message()))?;
            let method = match *service {
                super::INPUT => continue,
                super::OUTPUT => "ListOperations",
                _ => "Features",
            };
            let response =
                call::<_, FeaturesResponse>(&channel, service, method, FeaturesRequest {}).await;
            match response {
                Ok(response) => features.extend(response.features),
                Err(status) if status.code() == Code::Unimplemented => {}
                Err(status) => {
                    return Err(format!("does not list its features: {}", status.message()));
                }
            }
        }
        features.retain(|feature| match feature.as_str() {
            // Without the service, its changes would be applied one by one.
            "TRANSACTIONAL" => self.has(TRANSACTIONS),
            "ACTOR" | "DELETE_WITH_PREFIX" | "KEYS_LIKE" | "QUERY_API" => false,
            _ => true,
        });
        self.features.get_or_init(|| intern(features));
        Ok(channel)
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
        let timeout_message =
            || format!("the pluggable component at {} did not answer in time", self.socket());
        let channel = within(&*self.world, due, self.ready()).await;
        let channel =
            channel.unwrap_or_else(|_| Err(timeout_message())).map_err(CallFailure::Unreachable)?;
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
            Some(error) => CallFailure::NoResponse(format!(
                "the pluggable component at {} went away: {error}",
                self.socket()
            )),
        }
    }

    fn socket(&self) -> std::path::Display<'_> {
        self.offer.socket.display()
    }
}

async fn call<Q, A>(channel: &Channel, service: &str, method: &str, message: Q) -> Result<A, Status>
where
    Q: prost::Message + Send + Sync + 'static,
    A: prost::Message + Default + Send + Sync + 'static,
{
    let path = PathAndQuery::try_from(format!("/{PACKAGE}{service}/{method}"));
    let path = path.map_err(|error| Status::internal(error.to_string()))?;
    let mut client = Grpc::new(channel.clone());
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let response = client.unary(tonic::Request::new(message), path, ProstCodec::<Q, A>::default());
    Ok(response.await?.into_inner())
}
