//! Delivers one event of an input binding to the app, and carries out the actions in the app's response.
//!
//! | app protocol | subscription check | delivery | success |
//! |---|---|---|---|
//! | HTTP | `OPTIONS` of the route: 2xx or 405 means subscribed | `POST` to the route, metadata as headers | 2xx |
//! | gRPC | `ListInputBindings` | `OnBindingEvent` | status OK |
//!
//! The response may name a state store with items to save, and output bindings with data to send. These actions are a
//! part of the attempt: if one fails, the event is not handled.

use super::operation::{BindingComponent, invoke};
use crate::{Event, IsWanted, Request as Outgoing, Unhandled, metrics};
use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header::CONTENT_TYPE};
use outrigger_calls::{AppChannel, CallError, body};
use outrigger_events::api::attach;
use outrigger_kernel::{Deadline, Elapsed, sandbox::InFlight, within};
use outrigger_proto::{
    common::v1::StateItem,
    runtime::v1::{
        self as pb, app_callback_client::AppCallbackClient,
        binding_event_response::BindingEventConcurrency,
    },
};
use outrigger_resilience::Class;
use outrigger_resources::spellings::url;
use outrigger_server::{
    Host,
    calls::{
        app_grpc::{AppService, call_error},
        presence::Presence,
    },
    errors::Fault,
    http::json::any_case,
    metrics::{Served, policies::Direction},
    names,
    observation::{EdgeKind, Observation, Outcome, WatchedWork, WorkKind},
    trace::{FinishedSpan, SpanKind, SpanStatus, Started, Trace, add_binary},
};
use outrigger_state::api::{save_items, save_json};
use outrigger_work::{Caller, NoAnswer, Unavailable};
use serde_json::value::RawValue;
use std::{sync::Arc, time::Duration};
use tokio_util::task::TaskTracker;
use tonic::{Code, metadata::MetadataMap};

/// The timeout for asking the app whether it subscribes to a binding.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// The route label in metrics, instead of the app's own paths.
const ROUTE: &str = "binding";
/// What output bindings get from a response without `data`.
const NO_DATA: &[u8] = b"null";

/// Why the app has not said whether it subscribes to a binding.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error(transparent)]
    Timeout(#[from] Elapsed),
    #[error(transparent)]
    Grpc(Box<tonic::Status>),
    #[error(transparent)]
    Route(#[from] http::Error),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the app answered OPTIONS with {0}")]
    Status(StatusCode),
}

/// Whether the app subscribes to the events of `component`.
pub(super) async fn subscribes(
    host: &Host,
    component: &BindingComponent,
) -> Result<bool, ProbeError> {
    if component.input.as_ref().is_some_and(|input| input.source.publishes()) {
        return Ok(true);
    }
    let (Some(channel), Some(input)) = (&host.app, &component.input) else { return Ok(false) };
    if input.is_wanted {
        return Ok(true);
    }

    let _in_flight = InFlight::new(&*host.world, "the start of an input binding");
    let due = Deadline::after(&*host.world, PROBE_TIMEOUT);
    if channel.target().protocol.is_grpc() {
        let mut client = AppCallbackClient::new(AppService::new(channel, due));
        let response = within(&*host.world, due, client.list_input_bindings(())).await;
        return match response? {
            Ok(list) => Ok(list.into_inner().bindings.iter().any(|name| **name == *component.name)),
            Err(status) if status.code() == Code::Unimplemented => Ok(false),
            Err(status) => Err(ProbeError::Grpc(Box::new(status))),
        };
    }

    let request = Request::builder().method(Method::OPTIONS).uri(path(&input.route));
    let request = request.header(CONTENT_TYPE, names::JSON).body(body::empty());
    let response = channel.probe(request?, due);
    let status = response.await?.status();
    match status {
        StatusCode::NOT_FOUND | StatusCode::NOT_IMPLEMENTED => Ok(false),
        _ if status.is_success() || status == StatusCode::METHOD_NOT_ALLOWED => Ok(true),
        _ => Err(ProbeError::Status(status)),
    }
}

/// Delivers `event` to the app, and returns its response. An app that is unavailable is waited for, unless the source
/// keeps the event in its care with `is_wanted`.
pub(super) async fn deliver(
    host: &Arc<Host>,
    component: &BindingComponent,
    event: Event,
    presence: &Presence,
    requests: &TaskTracker,
    is_wanted: Option<IsWanted<'_>>,
) -> Result<Option<Bytes>, Unhandled> {
    let (Some(channel), Some(input)) = (&host.app, &component.input) else {
        return Err(Unhandled::Failed("the app has no port".to_owned()));
    };

    let world = &*host.world;
    let name = &component.name;
    let started = Started::now(world);
    let entry = |name: &str| event.metadata.get(name);
    let parent = entry(names::TRACEPARENT).map(String::as_str);
    let trace_state = entry(names::TRACESTATE).map(String::as_str);
    let trace = Trace::from_event(world, parent, trace_state, host.settings.sampling_rate.get());
    let mut headers = HeaderMap::new();
    attach(&mut headers, &event.metadata);
    trace.write(&mut headers, host.telemetry.exports());

    let route = &*input.route;
    let event = &event;
    let headers = &headers;
    let call = BindingCall { host, channel, presence, name, route, event, headers };
    let deadline = Deadline::after(world, host.settings.call_timeout);
    let (policy, state) = input.inbound.watched(Direction::Inbound, host, ("Binding", name));
    let caller = Caller { world, policy, state: &state, leaving: &presence.leaving };
    let waits = is_wanted.is_none();
    let is_wanted = is_wanted.unwrap_or(&|| true);
    let attempt = |due| requests.track_future(call.attempt(due, is_wanted, &trace));
    let work = host.metrics.begin_work(WorkKind::Bindings, &host.world);
    let response = caller.call_waiting(waits, deadline, class, attempt).await;
    let response = match response {
        Err(NoAnswer::Away(reason)) if !waits => return Err(Unhandled::Unreachable(reason)),
        Err(open @ NoAnswer::Open(_)) if !waits && presence.leaving.is_cancelled() => {
            return Err(Unhandled::Unreachable(open.to_string()));
        }
        response => response.map_err(|missing| missing.to_string()),
    };
    let response = response.and_then(|response| response.map_err(|failure| failure.reason));
    WatchedWork::end(work, response.is_err());

    let took = started.elapsed(world);
    let outcome = Outcome::of(response.as_ref().err());
    metrics::input_binding_called(&host.metrics, name, response.is_ok(), took);
    super::problems::note(host, name, response.as_ref().err());

    let observation = Observation::new(EdgeKind::Trigger, ("", name), took, outcome);
    host.metrics.observe(&Observation { trace: Some(trace.context), ..observation });
    if trace.context.sampled {
        let failure = response.as_ref().err().cloned();
        host.telemetry.span(FinishedSpan {
            name: format!("bindings/{name}").into(),
            kind: SpanKind::Consumer,
            app_id: Arc::clone(&host.app_id),
            context: trace.context,
            parent: trace.parent,
            start: started.wall(),
            duration: took,
            attributes: vec![("messaging.destination.name", (&**name).into())],
            status: failure.map_or(SpanStatus::Unset, SpanStatus::Error),
            links: Vec::new(),
        });
    }

    let content = response.map_err(|reason| {
        tracing::warn!(binding = %name, reason, "the app did not handle an event of a binding");
        Unhandled::Failed(reason)
    })?;
    Ok(Some(content).filter(|content| !content.is_empty()))
}

/// The path of a route.
fn path(route: &str) -> String {
    format!("/{}", url::legal(route.trim_start_matches('/')))
}

/// Why the app did not handle an event.
struct DeliveryFailure {
    /// What the failure means to the policy.
    class: Class,
    reason: String,
}

fn class<T>(response: &Result<T, DeliveryFailure>) -> Class {
    response.as_ref().err().map_or(Class::Success, |failure| failure.class)
}

type DeliveryResult = Result<(Bytes, Option<ResponseActions>), DeliveryFailure>;

/// The delivery of one event to the app.
#[derive(Clone, Copy)]
struct BindingCall<'a> {
    host: &'a Host,
    channel: &'a Arc<AppChannel>,
    presence: &'a Presence,
    name: &'a str,
    route: &'a str,
    event: &'a Event,
    headers: &'a HeaderMap,
}

impl BindingCall<'_> {
    /// Calls the app, and carries out the actions in its response.
    async fn attempt(
        self,
        due: Deadline,
        is_wanted: IsWanted<'_>,
        trace: &Trace,
    ) -> Result<Result<Bytes, DeliveryFailure>, Unavailable> {
        let (content, actions) = match self.send(due, is_wanted).await? {
            Ok(response) => response,
            Err(failure) => return Ok(Err(failure)),
        };
        if let Some(actions) = actions
            && let Err(fault) = actions.execute(self.host, trace).await
        {
            let reason = format!("the actions in the app's response failed: {fault}");
            return Ok(Err(DeliveryFailure { class: Class::Failure, reason }));
        }
        Ok(Ok(content))
    }

    async fn send(
        self,
        due: Deadline,
        is_wanted: IsWanted<'_>,
    ) -> Result<DeliveryResult, Unavailable> {
        let _turn = self.presence.turn(self.channel, due).await?;
        if !is_wanted() {
            return Err(Unavailable("the event was withdrawn".to_owned()));
        }
        let _call = super::problems::track(self.host, self.name);
        if self.channel.protocol().is_grpc() { self.grpc(due).await } else { self.http(due).await }
    }

    fn without_response(self, error: &CallError) -> Result<DeliveryResult, Unavailable> {
        self.presence.check_error(error)?;
        Ok(Err(DeliveryFailure { class: Class::Failure, reason: error.to_string() }))
    }

    async fn http(self, due: Deadline) -> Result<DeliveryResult, Unavailable> {
        let failed = |class, reason: String| Ok(Err(DeliveryFailure { class, reason }));
        let data = self.event.data.clone();
        let world = &*self.host.world;
        let length = data.len();
        let started = Started::now(world);
        let mut request = match Request::post(path(self.route)).body(body::full(data)) {
            Ok(request) => request,
            Err(error) => return failed(Class::Permanent, error.to_string()),
        };
        *request.headers_mut() = self.headers.clone();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(names::JSON));

        let response = match self.channel.send_admitted(request, due).await {
            Ok(response) => response,
            Err(error) => return self.without_response(&error),
        };
        let status = response.status();
        let content = body::collect(response.into_body(), self.host.settings.max_body_bytes).await;
        let content = match content {
            Ok(content) => content,
            Err(error) => return failed(Class::Failure, error.to_string()),
        };
        self.host.metrics.app_called(&Served {
            method: &Method::POST,
            path: ROUTE,
            status,
            request_bytes: u64::try_from(length).ok(),
            response_bytes: u64::try_from(content.len()).ok(),
            took: started.elapsed(world),
        });
        if !status.is_success() {
            return failed(Class::Http(status.as_u16()), format!("the app answered {status}"));
        }
        let actions = ResponseActions::of_json(&content, self.host);
        Ok(Ok((content, actions)))
    }

    async fn grpc(self, due: Deadline) -> Result<DeliveryResult, Unavailable> {
        let world = &*self.host.world;
        let event = self.event;
        let mut request = tonic::Request::new(pb::BindingEventRequest {
            name: self.name.to_owned(),
            data: event.data.clone(),
            metadata: event.metadata.clone(),
        });
        let mut headers = self.headers.clone();
        add_binary(&mut headers);
        *request.metadata_mut() = MetadataMap::from_headers(headers);

        let started = Started::now(world);
        let limit = self.host.settings.max_body_bytes;
        let service = AppService::admitted(self.channel, due);
        let mut client = AppCallbackClient::new(service)
            .max_decoding_message_size(limit)
            .max_encoding_message_size(usize::MAX);
        let response = client.on_binding_event(request).await;
        let code = response.as_ref().map_or_else(tonic::Status::code, |_| Code::Ok);
        let method = "/dapr.proto.runtime.v1.AppCallback/OnBindingEvent";
        self.host.metrics.grpc_called(method, code, started.elapsed(world));

        let status = match response {
            Ok(response) => return Ok(Ok(ResponseActions::of_grpc(response.into_inner()))),
            Err(status) => status,
        };
        if let Some(error) = call_error(&status) {
            return self.without_response(error);
        }

        let reason = format!("the app answered {code:?}: {}", status.message());
        let code = u16::try_from(i32::from(code)).unwrap_or_default();
        Ok(Err(DeliveryFailure { class: Class::Grpc(code), reason }))
    }
}

any_case! {
    /// The response of an HTTP app that requests actions.
    AppResponse<'a> {
        store: String = "storeName",
        /// In the format of `POST state/{store}`.
        state: &'a RawValue = "state",
        to: Vec<String> = "to",
        content: &'a RawValue = "data",
        concurrency: String = "concurrency",
    }
}

fn may_name_component(text: &str) -> bool {
    text.contains(char::is_alphabetic)
        && text.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
}

/// The state items to save, in the app's wire format.
enum StateItems {
    Json(Bytes),
    Grpc(Vec<StateItem>),
}

/// The actions in an app's response.
struct ResponseActions {
    /// The state store, and the items to save there.
    save: Option<(String, StateItems)>,
    /// The output bindings that get `data`.
    to: Vec<String>,
    data: Bytes,
    /// Whether they are invoked concurrently, or sequentially until one fails.
    parallel: bool,
}

impl ResponseActions {
    /// `None` if the response contains no actions. An ordinary response may have fields of the same names, such as the `state` of an
    /// address or the `to` of a mail, and those must not fail the event.
    fn of_json(content: &Bytes, host: &Host) -> Option<Self> {
        let parsed: AppResponse<'_> = serde_json::from_slice(content).ok()?;
        let piece = |json: &RawValue| content.slice_ref(json.get().as_bytes());
        let components = host.components.load();
        let exists =
            |name: &str| components.registered.iter().any(|registered| registered.name == name);
        let save = parsed.store.zip(parsed.state);
        let save =
            save.filter(|(store, state)| exists(store) || state.get().starts_with(['[', '{']));
        let has_other_field = save.is_some() || parsed.content.is_some();
        let means_binding =
            |name: &String| exists(name) || has_other_field && may_name_component(name);
        let actions = Self {
            save: save.map(|(store, items)| (store, StateItems::Json(piece(items)))),
            to: parsed.to.filter(|names| names.iter().any(means_binding)).unwrap_or_default(),
            data: parsed.content.map_or(Bytes::from_static(NO_DATA), piece),
            parallel: parsed.concurrency.is_some_and(|word| word.eq_ignore_ascii_case("parallel")),
        };
        (actions.save.is_some() || !actions.to.is_empty()).then_some(actions)
    }

    fn of_grpc(response: pb::BindingEventResponse) -> (Bytes, Option<Self>) {
        let parallel = response.concurrency() == BindingEventConcurrency::Parallel;
        let pb::BindingEventResponse { store_name, states, to, data, .. } = response;
        let save = (!states.is_empty()).then_some((store_name, StateItems::Grpc(states)));
        let has_actions = save.is_some() || !to.is_empty();
        (data.clone(), has_actions.then_some(Self { save, to, data, parallel }))
    }

    async fn execute(self, host: &Host, trace: &Trace) -> Result<(), Fault> {
        let deadline = Deadline::after(&*host.world, host.settings.request_timeout);
        match self.save {
            Some((store, StateItems::Json(list))) => {
                save_json(host, trace, &store, &list, deadline).await?;
            }
            Some((store, StateItems::Grpc(items))) => {
                save_items(host, trace, &store, items, deadline).await?;
            }
            None => {}
        }

        let send = |name: String| {
            let operation = "create".to_owned();
            let data = self.data.clone();
            let request = Outgoing { operation, data, ..Outgoing::default() };
            async move { invoke(host, &name, request, trace, deadline).await.map(drop) }
        };
        if self.parallel {
            return join_all(self.to.into_iter().map(send)).await.into_iter().collect();
        }

        for name in self.to {
            send(name).await?;
        }
        Ok(())
    }
}
