//! Delivers one event of an input binding to the app, and carries out the actions in the app's response.
//!
//! | the app speaks | is asked | gets | has handled it with |
//! |---|---|---|---|
//! | HTTP | `OPTIONS` of the route: 2xx or 405 is yes | `POST` to the route, metadata as headers | 2xx |
//! | gRPC | `ListInputBindings` | `OnBindingEvent` | an answer |
//!
//! The response may name a state store with items to save, and output bindings with data to send. A failure of these
//! actions is logged; the event still counts as handled.

use super::operation::{BindingComponent, invoke};
use crate::{
    calls::app_grpc::{AppService, call_error},
    errors::Fault,
    events::attach,
    host::Host,
    metrics::{Served, policies::Direction},
    names,
    server::http::json::any_case,
    state,
    trace::{FinishedSpan, SpanKind, SpanStatus, Started, Trace, add_binary},
};
use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header::CONTENT_TYPE};
use outrigger_bindings::{Event, Request as Outgoing};
use outrigger_calls::{AppChannel, Timeouts, body};
use outrigger_kernel::{Deadline, within};
use outrigger_proto::{
    common::v1::StateItem,
    runtime::v1::{
        self as pb, app_callback_client::AppCallbackClient,
        binding_event_response::BindingEventConcurrency,
    },
};
use outrigger_resilience::Class;
use serde_json::value::RawValue;
use std::{sync::Arc, time::Duration};
use tonic::{Code, metadata::MetadataMap};

/// How long the app has to say whether it wants a binding.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// The route label in metrics, instead of the app's own paths.
const ROUTE: &str = "binding";

/// Whether the app wants the events of `component`. The error says why it does not answer.
pub(super) async fn wants(host: &Host, component: &BindingComponent) -> Result<bool, String> {
    if component.input.as_ref().is_some_and(|input| input.source.publishes()) {
        return Ok(true);
    }
    let (Some(channel), Some(input)) = (&host.app, &component.input) else { return Ok(false) };
    if input.is_wanted {
        return Ok(true);
    }
    let due = Deadline::after(&*host.world, ANSWER_WAIT);
    if channel.target().protocol.is_grpc() {
        let mut client = AppCallbackClient::new(AppService::new(channel, due));
        let answer = within(&*host.world, due, client.list_input_bindings(())).await;
        return match answer.map_err(|elapsed| elapsed.to_string())? {
            Ok(list) => Ok(list.into_inner().bindings.iter().any(|name| **name == *component.name)),
            Err(status) if status.code() == Code::Unimplemented => Ok(false),
            Err(status) => Err(status.to_string()),
        };
    }
    let request = Request::builder().method(Method::OPTIONS).uri(path(&input.route));
    let request = request.header(CONTENT_TYPE, names::JSON).body(body::empty());
    let asked = channel.probe(request.map_err(|error| error.to_string())?, due);
    let status = asked.await.map_err(|error| error.to_string())?.status();
    Ok(status.is_success() || status == StatusCode::METHOD_NOT_ALLOWED)
}

/// Has the app handle `event`; answers what it answered. The error says why it did not handle it.
pub(super) async fn deliver(
    host: &Arc<Host>,
    component: &BindingComponent,
    event: Event,
) -> Result<Option<Bytes>, String> {
    let (Some(channel), Some(input)) = (&host.app, &component.input) else {
        return Err("the app has no port".to_owned());
    };
    let (world, name) = (&*host.world, &component.name);
    let (started, said) = (Started::now(world), |name: &str| event.metadata.get(name));
    let parent = (said(names::TRACEPARENT), said(names::TRACESTATE));
    let (parent, state) = (parent.0.map(String::as_str), parent.1.map(String::as_str));
    let trace = Trace::from_event(world, parent, state, host.settings.sampling_rate.get());
    let mut headers = HeaderMap::new();
    attach(&mut headers, &event.metadata);
    trace.write(&mut headers, host.telemetry.exports());
    let call =
        BindingCall { host, channel, name, route: &input.route, event: &event, headers: &headers };
    let deadline = Deadline::after(world, host.settings.call_timeout);
    let place = ("Binding", &**name);
    let attempt = |due| call.make(due);
    let answer = input.inbound.run_in(Direction::Inbound, host, place, deadline, class, attempt);
    let answer = answer.await.map_err(|gave_up| gave_up.to_string());
    let answer = answer.and_then(|answer| answer.map_err(|refusal| refusal.1));
    host.metrics.input_binding_called(name, answer.is_ok(), started.elapsed(world));
    if trace.context.sampled {
        let failure = answer.as_ref().err().cloned();
        host.telemetry.span(FinishedSpan {
            name: format!("bindings/{name}").into(),
            kind: SpanKind::Consumer,
            app_id: Arc::clone(&host.app_id),
            context: trace.context,
            parent: trace.parent,
            start: started.wall(),
            duration: started.elapsed(world),
            attributes: vec![("messaging.destination.name", (&**name).into())],
            status: failure.map_or(SpanStatus::Unset, SpanStatus::Error),
            links: Vec::new(),
        });
    }
    let (content, actions) = answer.inspect_err(|reason| {
        tracing::warn!(binding = %name, reason, "the app did not handle an event of a binding");
    })?;
    if let Some(actions) = actions
        && let Err(fault) = actions.execute(host, &trace).await
    {
        tracing::warn!(binding = %name, reason = %fault, "the actions in the app's response failed");
    }
    Ok(Some(content).filter(|content| !content.is_empty()))
}

/// The path of a route.
fn path(route: &str) -> String {
    format!("/{}", route.trim_start_matches('/'))
}

/// Why the app did not handle an event: the failure class for the policy, and a message.
struct DeliveryFailure(Class, String);

fn class<T>(answer: &Result<T, DeliveryFailure>) -> Class {
    answer.as_ref().err().map_or(Class::Success, |refusal| refusal.0)
}

type DeliveryResult = Result<(Bytes, Option<ResponseActions>), DeliveryFailure>;

/// One event on its way to the app.
#[derive(Clone, Copy)]
struct BindingCall<'a> {
    host: &'a Host,
    channel: &'a Arc<AppChannel>,
    name: &'a str,
    route: &'a str,
    event: &'a Event,
    headers: &'a HeaderMap,
}

impl BindingCall<'_> {
    async fn make(self, due: Deadline) -> DeliveryResult {
        if self.channel.target().protocol.is_grpc() {
            self.grpc(due).await
        } else {
            self.http(due).await
        }
    }

    async fn http(self, due: Deadline) -> DeliveryResult {
        let away = |reason: String| DeliveryFailure(Class::Failure, reason);
        let data = self.event.data.clone();
        let (world, length) = (&*self.host.world, data.len());
        let started = Started::now(world);
        let request = Request::post(path(self.route)).body(body::full(data));
        let mut request =
            request.map_err(|error| DeliveryFailure(Class::Permanent, error.to_string()))?;
        *request.headers_mut() = self.headers.clone();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(names::JSON));
        let answer = self.channel.send_with(request, Timeouts::until(due).end_by(due)).await;
        let answer = answer.map_err(|error| away(error.to_string()))?;
        let status = answer.status();
        let content = body::collect(answer.into_body(), self.host.settings.max_body_bytes).await;
        let content = content.map_err(|error| away(error.to_string()))?;
        self.host.metrics.app_called(&Served {
            method: &Method::POST,
            path: ROUTE,
            status,
            request_bytes: u64::try_from(length).ok(),
            response_bytes: u64::try_from(content.len()).ok(),
            took: started.elapsed(world),
        });
        if !status.is_success() {
            let reason = format!("the app answered {status}");
            return Err(DeliveryFailure(Class::Http(status.as_u16()), reason));
        }
        let actions = ResponseActions::of_json(&content);
        Ok((content, actions))
    }

    async fn grpc(self, due: Deadline) -> DeliveryResult {
        let (world, event) = (&*self.host.world, self.event);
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
        let mut client = AppCallbackClient::new(AppService::new(self.channel, due))
            .max_decoding_message_size(limit)
            .max_encoding_message_size(usize::MAX);
        let answer = client.on_binding_event(request).await;
        let code = answer.as_ref().map_or_else(tonic::Status::code, |_| Code::Ok);
        self.host.metrics.grpc_called("OnBindingEvent", code, started.elapsed(world));
        match answer {
            Ok(answer) => Ok(ResponseActions::of_grpc(answer.into_inner())),
            Err(status) => Err(match call_error(&status) {
                Some(error) => DeliveryFailure(Class::Failure, error.to_string()),
                None => {
                    let code = u16::try_from(i32::from(code)).unwrap_or_default();
                    let reason = format!("the app answered {code:?}: {}", status.message());
                    DeliveryFailure(Class::Grpc(code), reason)
                }
            }),
        }
    }
}

any_case! {
    /// The answer of an app that speaks HTTP, where it asks for something.
    AppResponse<'a> {
        store: String = "storeName",
        /// As `POST state/{store}` has it.
        state: &'a RawValue = "state",
        to: Vec<String> = "to",
        content: &'a RawValue = "data",
        concurrency: String = "concurrency",
    }
}

/// What to save.
enum StateItems {
    Json(Bytes),
    Grpc(Vec<StateItem>),
}

/// The actions in an app's response.
struct ResponseActions {
    /// The state store, and what to save there.
    save: Option<(String, StateItems)>,
    /// The output bindings that get `data`.
    to: Vec<String>,
    data: Bytes,
    /// Whether they are invoked concurrently, or sequentially until one fails.
    at_once: bool,
}

impl ResponseActions {
    /// `None` if the response contains no actions.
    fn of_json(content: &Bytes) -> Option<Self> {
        let asked: AppResponse<'_> = serde_json::from_slice(content).ok()?;
        let piece = |json: &RawValue| content.slice_ref(json.get().as_bytes());
        let save = asked.store.zip(asked.state.map(|state| StateItems::Json(piece(state))));
        let actions = Self {
            save,
            to: asked.to.unwrap_or_default(),
            data: asked.content.map_or(Bytes::from_static(b"null"), piece),
            at_once: asked.concurrency.is_some_and(|word| word.eq_ignore_ascii_case("parallel")),
        };
        (actions.save.is_some() || !actions.to.is_empty()).then_some(actions)
    }

    fn of_grpc(answer: pb::BindingEventResponse) -> (Bytes, Option<Self>) {
        let at_once = answer.concurrency() == BindingEventConcurrency::Parallel;
        let pb::BindingEventResponse { store_name, states, to, data, .. } = answer;
        let save = (!states.is_empty()).then_some((store_name, StateItems::Grpc(states)));
        let asks = save.is_some() || !to.is_empty();
        (data.clone(), asks.then_some(Self { save, to, data, at_once }))
    }

    async fn execute(self, host: &Host, trace: &Trace) -> Result<(), Fault> {
        let deadline = Deadline::after(&*host.world, host.settings.request_timeout);
        match self.save {
            Some((store, StateItems::Json(list))) => {
                state::save_json(host, &store, &list, deadline).await?;
            }
            Some((store, StateItems::Grpc(items))) => {
                state::save_items(host, &store, items, deadline).await?;
            }
            None => {}
        }
        let send = |name: String| {
            let (operation, data) = ("create".to_owned(), self.data.clone());
            let request = Outgoing { operation, data, ..Outgoing::default() };
            async move { invoke(host, &name, request, trace, deadline).await.map(drop) }
        };
        if self.at_once {
            return join_all(self.to.into_iter().map(send)).await.into_iter().collect();
        }
        for name in self.to {
            send(name).await?;
        }
        Ok(())
    }
}
