//! The connection to a pluggable component: made lazily, and initialised with the component's settings.

use super::{Offer, PACKAGE, TRANSACTIONS, intern::intern};
use http::{HeaderValue, Request, Response, Uri, uri::PathAndQuery};
use hyper::{body::Incoming, client::conn::http2::SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use outrigger_proto::components::v1::{
    FeaturesRequest, FeaturesResponse, InitRequest, InitResponse, MetadataRequest,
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

/// An HTTP/2 connection to a component, as the generated clients want it. Clones share it.
#[derive(Clone)]
pub(super) struct Channel {
    sender: SendRequest<Body>,
    instance: HeaderValue,
}

impl Channel {
    /// Connects. The error is the end of a sentence about the component.
    pub(super) async fn open(
        socket: &Path,
        component: &str,
        world: &Arc<dyn World>,
    ) -> Result<Self, String> {
        let stream = UnixStream::connect(socket).await;
        let stream = stream.map_err(|error| format!("takes no connection: {error}"))?;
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
pub(super) enum Failed {
    /// It did not reach the component.
    Away(String),
    /// The component did not answer: whether it did anything is not known.
    Silent(String),
    /// The component returned an error.
    Refused(Box<Status>),
}

impl Failed {
    /// Whether the component certainly did nothing.
    pub(super) fn did_nothing(&self) -> bool {
        match self {
            Self::Away(_) => true,
            Self::Silent(_) => false,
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

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Away(why) | Self::Silent(why) => f.write_str(why),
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
    settings: BTreeMap<String, String>,
    /// How long it may take to get ready.
    in_time: Duration,
    world: Arc<dyn World>,
    live: Mutex<Live>,
    features: OnceLock<&'static [&'static str]>,
}

#[derive(Default)]
struct Live {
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
        in_time: Duration,
        world: &Arc<dyn World>,
    ) -> Self {
        Self {
            offer,
            component: component.to_owned(),
            settings,
            in_time,
            world: Arc::clone(world),
            live: Mutex::default(),
            features: OnceLock::new(),
        }
    }

    /// Whether `other` is the same component with the same settings.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        (&self.offer, &self.component, &self.settings)
            == (&other.offer, &other.component, &other.settings)
    }

    /// The component's name.
    pub(super) fn component(&self) -> &str {
        &self.component
    }

    pub(super) fn world(&self) -> &Arc<dyn World> {
        &self.world
    }

    /// Whether it has `service`.
    pub(super) fn has(&self, service: &str) -> bool {
        self.offer.services.contains(&service)
    }

    /// The features that it reported on the first connection.
    pub(super) fn features(&self) -> &'static [&'static str] {
        self.features.get().copied().unwrap_or_default()
    }

    /// An initialised connection.
    pub(super) async fn ready(&self) -> Result<Channel, String> {
        let asked = self.world.mono();
        let mut live = self.live.lock().await;
        if let Some(channel) = live.channel.as_ref().filter(|one| !one.sender.is_closed()) {
            return Ok(channel.clone());
        }
        if let Some((_, why)) = live.failed.as_ref().filter(|(at, _)| *at >= asked) {
            return Err(why.clone());
        }
        let due = Deadline::after(&*self.world, self.in_time);
        let made = within(&*self.world, due, self.connect()).await;
        let made = made.unwrap_or_else(|_| Err("does not answer".to_owned()));
        let shown = self.offer.socket.display();
        let made = made.map_err(|why| format!("the pluggable component at {shown} {why}"));
        live.channel = made.as_ref().ok().cloned();
        live.failed = made.as_ref().err().map(|why| (self.world.mono(), why.clone()));
        made
    }

    async fn connect(&self) -> Result<Channel, String> {
        let channel = Channel::open(&self.offer.socket, &self.component, &self.world).await?;
        // `Init` and `Features` have the same messages in all services.
        let mut features = Vec::new();
        for service in self.offer.services.iter().filter(|one| **one != TRANSACTIONS) {
            let metadata = MetadataRequest { properties: self.settings.clone() };
            let settings = InitRequest { metadata: Some(metadata) };
            let response = call::<_, InitResponse>(&channel, service, "Init", settings).await;
            response.map_err(|status| format!("refuses its settings: {}", status.message()))?;
            let question = match *service {
                super::INPUT => continue,
                super::OUTPUT => "ListOperations",
                _ => "Features",
            };
            let response =
                call::<_, FeaturesResponse>(&channel, service, question, FeaturesRequest {}).await;
            match response {
                Ok(response) => features.extend(response.features),
                Err(status) if status.code() == Code::Unimplemented => {}
                Err(status) => {
                    return Err(format!("does not say what it can do: {}", status.message()));
                }
            }
        }
        self.features.get_or_init(|| intern(features));
        Ok(channel)
    }

    /// Calls the component and waits for its answer until `due`.
    pub(super) async fn call<T, F>(
        &self,
        due: Deadline,
        work: impl FnOnce(Channel) -> F,
    ) -> Result<T, Failed>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let silent = || format!("the pluggable component at {} is silent", self.socket());
        let channel = within(&*self.world, due, self.ready()).await;
        let channel = channel.unwrap_or_else(|_| Err(silent())).map_err(Failed::Away)?;
        match within(&*self.world, due, work(channel)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(self.failed(status)),
            Err(_) => Err(Failed::Silent(silent())),
        }
    }

    /// What went wrong: a status that the component sent, or the end of the connection.
    pub(super) fn failed(&self, status: Status) -> Failed {
        match status.source() {
            None => Failed::Refused(Box::new(status)),
            Some(error) => Failed::Silent(format!(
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
    let answer = client.unary(tonic::Request::new(message), path, ProstCodec::<Q, A>::default());
    Ok(answer.await?.into_inner())
}
