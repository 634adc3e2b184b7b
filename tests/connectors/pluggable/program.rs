//! A pluggable component for tests: in memory, with a log of its calls.

use anyhow::Result;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use outrigger_proto::{
    COMPONENT_DESCRIPTORS,
    components::v1::{
        self as pb,
        input_binding_server::{InputBinding, InputBindingServer},
        output_binding_server::{OutputBinding, OutputBindingServer},
        pub_sub_server::{PubSub, PubSubServer},
        secret_store_server::{SecretStore, SecretStoreServer},
        state_store_server::{StateStore, StateStoreServer},
        transactional_state_operation::Request as Step,
        transactional_state_store_server::{
            TransactionalStateStore, TransactionalStateStoreServer,
        },
    },
    rpc,
};
use prost::Message;
use std::{
    collections::BTreeMap,
    convert::Infallible,
    path::Path,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    net::UnixListener,
    runtime::{Handle, Runtime},
    sync::broadcast,
};
use tokio_stream::{Stream, StreamExt, wrappers::BroadcastStream};
use tonic::{Code, Request, Response, Status, Streaming, server::NamedService};
use tower_service::Service;

type RpcResult<T> = Result<Response<T>, Status>;
type RpcStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A running program. Dropping it ends it and all its connections.
pub(crate) struct Program {
    log: CallLog,
    _runtime: Runtime,
}

/// The log of calls, one line for each.
#[derive(Clone, Default)]
struct CallLog(Arc<Mutex<Vec<String>>>);

impl CallLog {
    fn lines(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the metadata of a call, if it has any.
    fn metadata(&self, call: &str, metadata: &BTreeMap<String, String>) {
        let entries = metadata.iter().map(|(name, value)| format!(" {name}={value}"));
        self.lines().extend(
            (!metadata.is_empty()).then(|| format!("{call}{}", String::from_iter(entries))),
        );
    }

    /// Records the settings of a component, and rejects `place=nowhere`.
    fn settings<T>(
        &self,
        service: &str,
        request: &Request<T>,
        sent: Option<pb::MetadataRequest>,
    ) -> Result<(), Status> {
        let settings = sent.unwrap_or_default().properties;
        let instance = request.metadata().get("x-component-instance");
        let instance = instance.and_then(|name| name.to_str().ok()).unwrap_or("?");
        for (name, value) in &settings {
            self.lines().push(format!("{service} {instance} {name}={value}"));
        }
        match settings.get("place").map(String::as_str) {
            Some("nowhere") => Err(Status::invalid_argument("there is no place nowhere")),
            _ => Ok(()),
        }
    }
}

impl Program {
    pub(crate) fn start(socket: &Path) -> Result<Self> {
        let runtime = Runtime::new()?;
        let log = CallLog::default();
        drop(std::fs::remove_file(socket));
        let listener = runtime.block_on(async { UnixListener::bind(socket) })?;
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(COMPONENT_DESCRIPTORS)
            .build_v1alpha()?;
        let store = Store { log: log.clone(), values: Arc::default(), expiries: Arc::default() };
        let broker = Broker { log: log.clone(), topic: broadcast::channel(16).0 };
        let services = Arc::new([
            served(reflection),
            served(StateStoreServer::new(store.clone())),
            served(TransactionalStateStoreServer::new(store.clone())),
            optional("dapr.proto.components.v1.TransactionalStoreMultiMaxSize", |()| 3_i64),
            optional("dapr.proto.components.v1.QueriableStateStore", move |query: QueryRequest| {
                store.page(query)
            }),
            served(PubSubServer::new(broker)),
            served(InputBindingServer::new(Bell(log.clone()))),
            served(OutputBindingServer::new(Bell(log.clone()))),
            served(SecretStoreServer::new(Secrets(log.clone()))),
        ]);
        drop(runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let services = Arc::clone(&services);
                let answer = service_fn(move |request: http::Request<Incoming>| {
                    let wanted = request.uri().path().split('/').nth(1).unwrap_or_default();
                    let found = services.iter().find(|(name, _)| *name == wanted);
                    let answer = found.map(|(_, call)| call(request));
                    async move {
                        match answer {
                            Some(answer) => answer.await,
                            None => Ok(Status::unimplemented("no such service").into_http()),
                        }
                    }
                });
                drop(Handle::current().spawn(async move {
                    let connection = http2::Builder::new(TokioExecutor::new());
                    drop(connection.serve_connection(TokioIo::new(stream), answer).await);
                }));
            }
        }));
        Ok(Self { log, _runtime: runtime })
    }

    pub(crate) fn calls(&self) -> Vec<String> {
        self.log.lines().clone()
    }

    /// How often `line` is in the log.
    pub(crate) fn count(&self, line: &str) -> usize {
        self.log.lines().iter().filter(|entry| *entry == line).count()
    }
}

type Called =
    Pin<Box<dyn Future<Output = Result<http::Response<tonic::body::Body>, Infallible>> + Send>>;
type Served = (&'static str, Box<dyn Fn(http::Request<Incoming>) -> Called + Send + Sync>);

/// A service with its name.
fn served<S>(service: S) -> Served
where
    S: Service<
            http::Request<Incoming>,
            Response = http::Response<tonic::body::Body>,
            Error = Infallible,
        > + NamedService
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send,
{
    let call = move |request| -> Called {
        let mut service = service.clone();
        Box::pin(async move { service.call(request).await })
    };
    (S::NAME, Box::new(call))
}

/// A service with one method, which only the instance `extended` has.
fn optional<Q: Message + Default + 'static, A: Message + 'static>(
    name: &'static str,
    respond: impl Fn(Q) -> A + Clone + Send + Sync + 'static,
) -> Served {
    let call = move |request: http::Request<Incoming>| -> Called {
        let respond = respond.clone();
        Box::pin(async move {
            if request.headers()["x-component-instance"] != "extended" {
                return Ok(Status::unimplemented("").into_http());
            }
            // A gRPC frame is a flag, four bytes of length, and the message.
            let frame = request.into_body().collect().await.unwrap().to_bytes();
            let message = respond(Q::decode(&frame[5..]).unwrap()).encode_to_vec();
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            let frame = [&[0][..], &length[..], &message[..]].concat();
            let mut trailers = http::HeaderMap::new();
            trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
            let body =
                Full::new(Bytes::from(frame)).with_trailers(std::future::ready(Some(Ok(trailers))));
            Ok(http::Response::new(tonic::body::Body::new(body)))
        })
    };
    (name, Box::new(call))
}

#[derive(Message)]
struct QueryRequest {
    #[prost(message, required, tag = "1")]
    query: Query,
}

#[derive(Message)]
struct Query {
    #[prost(btree_map = "string, message", tag = "1")]
    filter: BTreeMap<String, prost_types::Any>,
    #[prost(message, required, tag = "3")]
    page: Pagination,
}

#[derive(Message)]
struct Pagination {
    #[prost(uint32, tag = "1")]
    limit: u32,
    #[prost(string, tag = "2")]
    token: String,
}

#[derive(Message)]
struct QueryResponse {
    /// Key and data have the same numbers as in the items of a query.
    #[prost(message, repeated, tag = "1")]
    items: Vec<pb::BulkStateItem>,
    #[prost(string, tag = "2")]
    token: String,
}

fn done<T: Default>() -> RpcResult<T> {
    Ok(Response::new(T::default()))
}

fn features(all: &[&str]) -> RpcResult<pb::FeaturesResponse> {
    let features = all.iter().map(|one| (*one).to_owned()).collect();
    Ok(Response::new(pb::FeaturesResponse { features }))
}

/// Each value with the number of the write that stored it.
type Values = BTreeMap<String, (Bytes, u64)>;

#[derive(Clone)]
struct Store {
    /// By etag.
    expiries: Arc<Mutex<BTreeMap<u64, Instant>>>,
    log: CallLog,
    values: Arc<Mutex<(Values, u64)>>,
}

impl Store {
    /// A page of all entries. The filter is only logged, and the token is an offset.
    fn page(&self, request: QueryRequest) -> QueryResponse {
        let Query { filter, page } = request.query;
        for (operator, operand) in filter {
            self.log
                .lines()
                .push(format!("{operator} {}", String::from_utf8_lossy(&operand.value)));
        }
        let offset: usize = page.token.parse().unwrap_or(0);
        let values = self.values.lock().unwrap().0.clone();
        let entries = values.into_iter().skip(offset).take(page.limit as usize);
        let items = Vec::from_iter(entries.map(|(key, (data, _))| pb::BulkStateItem {
            key,
            data,
            ..Default::default()
        }));
        QueryResponse { token: (offset + items.len()).to_string(), items }
    }

    /// Applies all steps atomically.
    fn apply(&self, steps: Vec<Step>) -> Result<(), Status> {
        let mut values = self.values.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut next, mut count) = values.clone();
        for step in steps {
            let (call, key, etag, metadata) = match &step {
                Step::Set(set) => ("set", &set.key, &set.etag, &set.metadata),
                Step::Delete(delete) => ("delete", &delete.key, &delete.etag, &delete.metadata),
            };
            self.log.metadata(call, metadata);
            if key.ends_with("damaged") {
                return Err(own_status());
            }
            let now = next.get(key).map(|(_, etag)| etag.to_string());
            if etag.is_some() && etag.as_ref().map(|etag| &etag.value) != now.as_ref() {
                return Err(mismatch());
            }
            match step {
                Step::Set(set) => {
                    let is_first_write = set.options.is_some_and(|it| it.concurrency == 1);
                    if is_first_write && set.etag.is_none() && now.is_some() {
                        return Err(mismatch());
                    }
                    count += 1;
                    if let Some(seconds @ 1..) =
                        set.metadata.get("ttlInSeconds").and_then(|it| it.parse().ok())
                    {
                        self.expiries
                            .lock()
                            .unwrap()
                            .insert(count, current_time() + Duration::from_secs(seconds));
                    }
                    next.insert(set.key, (set.value, count));
                }
                Step::Delete(delete) => drop(next.remove(&delete.key)),
            }
        }
        *values = (next, count);
        Ok(())
    }

    fn value(&self, request: &pb::GetRequest) -> (Bytes, Option<pb::Etag>) {
        self.log.metadata(
            if request.consistency == 2 { "strong get" } else { "get" },
            &request.metadata,
        );
        let values = self.values.lock().unwrap_or_else(PoisonError::into_inner);
        let is_live =
            |etag| self.expiries.lock().unwrap().get(etag).is_none_or(|at| current_time() < *at);
        let found = values.0.get(&request.key).filter(|(_, etag)| is_live(etag)).cloned();
        let etag = found.as_ref().map(|(_, etag)| pb::Etag { value: etag.to_string() });
        (found.unwrap_or_default().0, etag)
    }
}

/// An error that names its HTTP status, as Dapr's `StatusFromKitError` writes it.
fn own_status() -> Status {
    let metadata = [("kit_error", "true"), ("http_code", "506")];
    let metadata = metadata.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
    let detail = prost_types::Any {
        type_url: "type.googleapis.com/google.rpc.ErrorInfo".to_owned(),
        value: rpc::ErrorInfo { metadata: metadata.collect(), ..Default::default() }
            .encode_to_vec(),
    };
    let status = rpc::Status { code: 15, message: String::new(), details: vec![detail] };
    Status::with_details(Code::DataLoss, "it is damaged", status.encode_to_vec().into())
}

fn mismatch() -> Status {
    let violation = rpc::bad_request::FieldViolation {
        field: "etag".to_owned(),
        description: "an old one".to_owned(),
    };
    let bad = rpc::BadRequest { field_violations: vec![violation] };
    let detail = prost_types::Any {
        type_url: "type.googleapis.com/google.rpc.BadRequest".to_owned(),
        value: bad.encode_to_vec(),
    };
    let message = "the etag does not fit".to_owned();
    let status = rpc::Status { code: 9, message: message.clone(), details: vec![detail] };
    Status::with_details(Code::FailedPrecondition, message, status.encode_to_vec().into())
}

#[tonic::async_trait]
impl StateStore for Store {
    async fn init(&self, mut request: Request<pb::InitRequest>) -> RpcResult<pb::InitResponse> {
        let settings = request.get_mut().metadata.take();
        self.log.settings("StateStore", &request, settings)?;
        done()
    }

    async fn features(
        &self,
        request: Request<pb::FeaturesRequest>,
    ) -> RpcResult<pb::FeaturesResponse> {
        match request.metadata().get("x-component-instance").and_then(|it| it.to_str().ok()) {
            Some("plain") => features(&["ETAG"]),
            Some("partitioned") => features(&["ETAG", "TRANSACTIONAL", "TTL", "PARTITION_KEY"]),
            _ => features(&["ETAG", "TRANSACTIONAL", "TTL", "DELETE_WITH_PREFIX", "QUERY_API"]),
        }
    }

    async fn get(&self, request: Request<pb::GetRequest>) -> RpcResult<pb::GetResponse> {
        if request.get_ref().key.ends_with("damaged") {
            return Err(own_status());
        }
        let is_flat = request.metadata().get("x-component-instance").is_some_and(|it| it == "flat");
        if is_flat && request.get_ref().key.matches("||").count() > 1 {
            return Err(Status::invalid_argument("it cannot hold that key"));
        }
        let (data, etag) = self.value(request.get_ref());
        Ok(Response::new(pb::GetResponse { data, etag, ..Default::default() }))
    }

    async fn set(&self, request: Request<pb::SetRequest>) -> RpcResult<pb::SetResponse> {
        self.apply(vec![Step::Set(request.into_inner())])?;
        done()
    }

    async fn delete(&self, request: Request<pb::DeleteRequest>) -> RpcResult<pb::DeleteResponse> {
        self.apply(vec![Step::Delete(request.into_inner())])?;
        done()
    }

    async fn bulk_get(
        &self,
        request: Request<pb::BulkGetRequest>,
    ) -> RpcResult<pb::BulkGetResponse> {
        let item = |message: pb::GetRequest| {
            let (data, etag) = self.value(&message);
            pb::BulkStateItem { key: message.key, data, etag, ..Default::default() }
        };
        // Not in request order: the protocol promises none.
        let items = request.into_inner().items.into_iter().rev().map(item).collect();
        Ok(Response::new(pb::BulkGetResponse { items }))
    }

    async fn bulk_set(
        &self,
        request: Request<pb::BulkSetRequest>,
    ) -> RpcResult<pb::BulkSetResponse> {
        let items = request.into_inner().items;
        let strong = items
            .iter()
            .filter(|item| item.options.is_some_and(|options| options.consistency == 2));
        self.log.lines().push(format!("bulk set, {} strong", strong.count()));
        self.apply(items.into_iter().map(Step::Set).collect())?;
        done()
    }

    async fn bulk_delete(
        &self,
        _: Request<pb::BulkDeleteRequest>,
    ) -> RpcResult<pb::BulkDeleteResponse> {
        Err(Status::unimplemented(""))
    }

    async fn ping(&self, _: Request<pb::PingRequest>) -> RpcResult<pb::PingResponse> {
        done()
    }
}

#[tonic::async_trait]
impl TransactionalStateStore for Store {
    async fn transact(
        &self,
        request: Request<pb::TransactionalStateRequest>,
    ) -> RpcResult<pb::TransactionalStateResponse> {
        self.log.metadata("transact", &request.get_ref().metadata);
        let steps = request.into_inner().operations.into_iter().filter_map(|one| one.request);
        self.apply(steps.collect())?;
        done()
    }
}

struct Broker {
    log: CallLog,
    topic: broadcast::Sender<pb::PublishRequest>,
}

#[tonic::async_trait]
impl PubSub for Broker {
    type PullMessagesStream = RpcStream<pb::PullMessagesResponse>;

    async fn init(
        &self,
        mut request: Request<pb::PubSubInitRequest>,
    ) -> RpcResult<pb::PubSubInitResponse> {
        let settings = request.get_mut().metadata.take();
        self.log.settings("PubSub", &request, settings)?;
        done()
    }

    async fn features(&self, _: Request<pb::FeaturesRequest>) -> RpcResult<pb::FeaturesResponse> {
        features(&[])
    }

    async fn publish(
        &self,
        request: Request<pb::PublishRequest>,
    ) -> RpcResult<pb::PublishResponse> {
        // The topic `code-N` fails with that code.
        if let Some(code) = request.get_ref().topic.strip_prefix("code-") {
            self.log.lines().push(format!("failed with {code}"));
            return Err(Status::new(code.parse::<i32>().unwrap_or(2).into(), "as asked"));
        }
        self.log
            .metadata(&format!("publish {}", request.get_ref().topic), &request.get_ref().metadata);
        self.topic.send(request.into_inner()).map_err(|_| Status::unavailable("no subscriber"))?;
        done()
    }

    async fn bulk_publish(
        &self,
        _: Request<pb::BulkPublishRequest>,
    ) -> RpcResult<pb::BulkPublishResponse> {
        Err(Status::unimplemented(""))
    }

    async fn pull_messages(
        &self,
        request: Request<Streaming<pb::PullMessagesRequest>>,
    ) -> RpcResult<Self::PullMessagesStream> {
        let batch = request.metadata().get("x-subscription-batch").and_then(|it| it.to_str().ok());
        self.log.lines().extend(batch.map(|messages| format!("batches of {messages}")));
        let mut requests = request.into_inner();
        let first = requests.message().await?.and_then(|first| first.topic).unwrap_or_default();
        let messages = BroadcastStream::new(self.topic.subscribe());
        self.log.lines().push(format!("pulls {}", first.name));
        let log = self.log.clone();
        drop(Handle::current().spawn(async move {
            while let Ok(Some(answer)) = requests.message().await {
                let failed = answer.ack_error.is_some();
                log.lines().push(if failed { "failed" } else { "done" }.to_owned());
            }
        }));
        let message = move |published: Result<pb::PublishRequest, _>| {
            let published = published.ok().filter(|published| published.topic == first.name)?;
            let pb::PublishRequest { data, topic, metadata, content_type, .. } = published;
            let id = "transient".to_owned();
            Some(Ok(pb::PullMessagesResponse {
                data,
                topic_name: topic,
                metadata,
                content_type,
                id,
            }))
        };
        Ok(Response::new(Box::pin(messages.filter_map(message))))
    }

    async fn pause(&self, _: Request<pb::PauseRequest>) -> RpcResult<pb::PauseResponse> {
        done()
    }

    async fn resume(&self, _: Request<pb::ResumeRequest>) -> RpcResult<pb::ResumeResponse> {
        done()
    }

    async fn ping(&self, _: Request<pb::PingRequest>) -> RpcResult<pb::PingResponse> {
        done()
    }
}

/// Rings when it is asked to, and once by itself. The instance `queue` rings without end.
struct Bell(CallLog);

#[tonic::async_trait]
impl OutputBinding for Bell {
    async fn init(
        &self,
        _: Request<pb::OutputBindingInitRequest>,
    ) -> RpcResult<pb::OutputBindingInitResponse> {
        done()
    }

    async fn invoke(&self, request: Request<pb::InvokeRequest>) -> RpcResult<pb::InvokeResponse> {
        let message = request.into_inner();
        if message.operation != "ring" {
            return Err(Status::invalid_argument("it only rings"));
        }
        let times = message.metadata.get("times").cloned().unwrap_or_default();
        let data = format!("{} {times} times", String::from_utf8_lossy(&message.data)).into();
        Ok(Response::new(pb::InvokeResponse { data, ..Default::default() }))
    }

    async fn list_operations(
        &self,
        _: Request<pb::ListOperationsRequest>,
    ) -> RpcResult<pb::ListOperationsResponse> {
        Ok(Response::new(pb::ListOperationsResponse { operations: vec!["ring".to_owned()] }))
    }

    async fn ping(&self, _: Request<pb::PingRequest>) -> RpcResult<pb::PingResponse> {
        done()
    }
}

#[tonic::async_trait]
impl InputBinding for Bell {
    type ReadStream = RpcStream<pb::ReadResponse>;

    async fn init(
        &self,
        _: Request<pb::InputBindingInitRequest>,
    ) -> RpcResult<pb::InputBindingInitResponse> {
        done()
    }

    async fn read(
        &self,
        request: Request<Streaming<pb::ReadRequest>>,
    ) -> RpcResult<Self::ReadStream> {
        if request.metadata().get("x-component-instance").is_some_and(|it| it == "queue") {
            return Ok(Response::new(backlog(request.into_inner(), self.0.clone())));
        }
        let mut requests = request.into_inner();
        let log = self.0.clone();
        drop(Handle::current().spawn(async move {
            while let Ok(Some(answer)) = requests.message().await {
                let text = String::from_utf8_lossy(&answer.response_data).into_owned();
                log.lines().push(format!("answered {text}"));
            }
        }));
        let event = pb::ReadResponse {
            data: "\"ring\"".into(),
            message_id: "1".into(),
            ..Default::default()
        };
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(event)).chain(tokio_stream::pending()))))
    }

    async fn ping(&self, _: Request<pb::PingRequest>) -> RpcResult<pb::PingResponse> {
        done()
    }
}

/// Two events, and another for each answer. Only the first has the data `0`.
fn backlog(answers: Streaming<pb::ReadRequest>, log: CallLog) -> RpcStream<pb::ReadResponse> {
    let answered = answers.map_while(Result::ok).map(move |answer| {
        log.lines()
            .push(if answer.response_error.is_some() { "failed" } else { "done" }.to_owned());
    });
    let mut next_number = 0;
    Box::pin(tokio_stream::iter([(), ()]).chain(answered).map(move |()| {
        let message_id = format!("{next_number}");
        next_number += 1;
        Ok(pb::ReadResponse { data: message_id.clone().into(), message_id, ..Default::default() })
    }))
}

struct Secrets(CallLog);

impl Secrets {
    fn login(metadata: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let version = metadata.get("version_id").cloned().unwrap_or_default();
        [("inner".to_owned(), format!("i{version}")), ("outer".to_owned(), "o".to_owned())].into()
    }
}

#[tonic::async_trait]
impl SecretStore for Secrets {
    async fn init(
        &self,
        mut request: Request<pb::SecretStoreInitRequest>,
    ) -> RpcResult<pb::SecretStoreInitResponse> {
        let settings = request.get_mut().metadata.take();
        self.0.settings("SecretStore", &request, settings)?;
        done()
    }

    async fn features(&self, _: Request<pb::FeaturesRequest>) -> RpcResult<pb::FeaturesResponse> {
        features(&["MULTIPLE_KEY_VALUES_PER_SECRET"])
    }

    async fn get(
        &self,
        request: Request<pb::GetSecretRequest>,
    ) -> RpcResult<pb::GetSecretResponse> {
        let message = request.into_inner();
        match message.key.as_str() {
            "login" => {
                Ok(Response::new(pb::GetSecretResponse { data: Self::login(&message.metadata) }))
            }
            "denied" => Err(Status::permission_denied("no credentials")),
            _ => Err(Status::not_found("no such secret")),
        }
    }

    async fn bulk_get(
        &self,
        request: Request<pb::BulkGetSecretRequest>,
    ) -> RpcResult<pb::BulkGetSecretResponse> {
        let secrets = Self::login(&request.into_inner().metadata);
        let data = [("login".to_owned(), pb::SecretResponse { secrets })].into();
        Ok(Response::new(pb::BulkGetSecretResponse { data }))
    }

    async fn ping(&self, _: Request<pb::PingRequest>) -> RpcResult<pb::PingResponse> {
        done()
    }
}

#[expect(clippy::disallowed_methods, reason = "it stands for another program, with its own clock")]
fn current_time() -> Instant {
    Instant::now()
}
