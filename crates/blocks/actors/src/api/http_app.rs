//! The callbacks of an app that speaks HTTP.
//!
//! | request | for |
//! |---|---|
//! | `GET /dapr/config` | its types and their settings |
//! | `PUT /actors/TYPE/ID/method/NAME`, `.../method/remind/NAME`, `.../method/timer/NAME` | a turn; only 200 is success |
//! | `DELETE /actors/TYPE/ID` | a deactivation |

use super::{
    CHAIN_HEADER,
    faults::result_too_large,
    guarded,
    headers::{find_header, from_headers, to_headers},
    names::Types,
    store::UsedStore,
    times,
};
use crate::{ActorError, App, Cause, Reply, Request, TypeSettings, metrics};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, StatusCode, Uri,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use outrigger_calls::{
    AppChannel, Body, CallError, Health, SentOnce, Timeouts, body, header_value,
};
use outrigger_kernel::{BoxFuture, Deadline, Kind, within};
use outrigger_resources::spellings::{duration, url};
use outrigger_server::{
    HealthWatch, Host, any_case, calls::presence::until_health, http::json::parse, names,
    trace::Trace,
};
use serde::Serialize;
use serde_json::{Value, value::RawValue};
use std::{
    future::pending,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::watch;

/// The default of `maxStackDepth`.
pub(super) const STACK_DEPTH_DEFAULT: u32 = 32;
/// How often the app's port is tried while it is closed.
const CLOSED_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How often it is tried while the app hosts actors.
const HOSTING_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// After how many of those tries the app is asked for its types again.
const PROBES_PER_CONFIG: u64 = 10;
/// The timeout of the request for the configuration.
const CONFIG_TIMEOUT: Duration = Duration::from_secs(10);
/// How often it is made again if the app answers with a server error.
const CONFIG_RETRIES: u32 = 6;
/// How often an app is asked for its types once it has failed all of those requests.
const FAILING_APP_INTERVAL: Duration = Duration::from_secs(10);
/// The most bytes of an app's error that are passed on.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// An app that hosts its actors behind HTTP routes.
pub(super) struct HttpApp {
    store: Arc<UsedStore>,
    host: Weak<Host>,
    channel: Arc<AppChannel>,
    health: HealthWatch,
    /// Whether a reminder has failed, perhaps since the app no longer has its type. The next probe then asks for its types.
    has_reminder_failed: AtomicBool,
    /// Whether it has no types only because it fails to name them.
    is_config_failing: AtomicBool,
}

any_case! {
    /// The response to `GET /dapr/config`, or an entry of its `entitiesConfig`.
    Config<'a> {
        /// The types.
        entities: Vec<String> = "entities",
        /// A duration.
        idle: Value = "actorIdleTimeout",
        /// A duration.
        drain: Value = "drainOngoingCallTimeout",
        /// Whether turns may finish when their actors move.
        drains: bool = "drainRebalancedActors",
        /// The settings of reentrancy.
        reentrancy: Reentrancy<'a> = "reentrancy",
        /// Other settings for some of the types.
        by_type: Vec<Config<'a>> = "entitiesConfig",
    }
}

any_case! {
    /// The settings of reentrancy.
    Reentrancy<'a> {
        /// Whether calls of one chain may enter its turn.
        enabled: bool = "enabled",
        /// How deeply they may be nested.
        depth_max: i64 = "maxStackDepth",
    }
}

impl Config<'_> {
    fn types(&self) -> Types {
        let mut types = Types::new();
        for name in self.entities.iter().flatten() {
            // Of several entries for one type, the last counts.
            let own = self.by_type.iter().flatten().rfind(|config| config.names(name));
            types.insert(name.clone(), own.unwrap_or(self).settings(self));
        }
        types
    }

    fn names(&self, actor_type: &str) -> bool {
        self.entities.iter().flatten().any(|entity| entity == actor_type)
    }

    /// Only the settings of draining are inherited from the `general` ones.
    fn settings(&self, general: &Self) -> TypeSettings {
        let timeout = duration_setting(self.drain.as_ref())
            .or_else(|| duration_setting(general.drain.as_ref()));
        let drain = match self.drains().or(general.drains()) {
            Some(false) => Some(Duration::ZERO),
            Some(true) | None => timeout,
        };

        let idle = match duration_setting(self.idle.as_ref()) {
            Some(idle) if !idle.is_zero() => idle,
            _ => TypeSettings::default().idle,
        };

        let depth_max = match &self.reentrancy {
            Some(reentrancy) if reentrancy.enabled == Some(true) => {
                let depth_max = reentrancy.depth_max.and_then(|max| u32::try_from(max).ok());
                Some(depth_max.unwrap_or(STACK_DEPTH_DEFAULT))
            }
            _ => None,
        };
        TypeSettings { idle, drain, depth_max }
    }

    fn drains(&self) -> Option<bool> {
        match &self.drain {
            // The Go SDK always says `false`, with an empty timeout.
            Some(timeout) if timeout == "" => None,
            _ => self.drains,
        }
    }
}

/// `None` if the setting is missing, empty or no duration.
fn duration_setting(value: Option<&Value>) -> Option<Duration> {
    let text = value?.as_str()?;
    if text.is_empty() {
        return None;
    }
    match duration(text) {
        Ok(length) => Some(length),
        Err(error) => {
            tracing::warn!(%error, "a setting of the app's actors is ignored");
            None
        }
    }
}

/// The types in the body of a successful response to `GET /dapr/config`; none if it cannot be read.
fn types_in(content: &Bytes) -> Types {
    const TYPES_MEMBER: &[u8] = b"\"entities\"";

    match parse::<Config<'_>>(content) {
        Ok(config) => config.types(),
        Err(fault) => {
            // An app without actors may answer every path with some page, which is no error.
            let mut windows = content.windows(TYPES_MEMBER.len());
            if windows.any(|window| window.eq_ignore_ascii_case(TYPES_MEMBER)) {
                tracing::error!(%fault, "the app's response to /dapr/config cannot be read, so it hosts no actors");
            }
            Types::new()
        }
    }
}

/// The body of the request for a reminder or a timer.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Firing<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    callback: Option<&'a str>,
    due_time: &'a str,
    period: &'a str,
}

/// The name of the machine on which the app of `host` runs.
pub(super) fn machine(host: &Host) -> String {
    match &*host.settings.app.address {
        "" | "127.0.0.1" | "localhost" | "::1" => {
            nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
        }
        address => address.to_owned(),
    }
}

/// Whether a response to `GET /dapr/config` with this status settles which types the app has.
fn is_conclusive(status: StatusCode) -> bool {
    !status.is_server_error() || status == StatusCode::NOT_IMPLEMENTED
}

impl HttpApp {
    /// Whether the app of `host` is asked for its actors.
    pub(super) fn is_asked(host: &Host) -> bool {
        host.settings.ask_for_actors
            && host.app.as_ref().is_some_and(|channel| !channel.protocol().is_grpc())
    }

    pub(super) fn new(
        host: &Arc<Host>,
        health: HealthWatch,
        store: &Arc<UsedStore>,
    ) -> Option<Arc<Self>> {
        if !Self::is_asked(host) {
            return None;
        }
        let channel = host.app.clone()?;
        Some(Arc::new(Self {
            store: Arc::clone(store),
            host: Arc::downgrade(host),
            channel,
            health,
            has_reminder_failed: false.into(),
            is_config_failing: false.into(),
        }))
    }

    pub(super) fn instance(&self) -> String {
        format!(
            "{}:{}",
            self.host.upgrade().map(|host| machine(&host)).unwrap_or_default(),
            self.channel.target().port
        )
    }

    /// Waits until the app is healthy and has named its types. One that answers anything else has none. While it fails, `published` is
    /// that it has none, unless it has named some before.
    pub(super) async fn until_configured(&self, published: &watch::Sender<Option<Types>>) -> Types {
        let Some(host) = self.host.upgrade() else { return pending().await };
        let mut failures = 0;
        loop {
            until_health(&self.health, Health::Healthy).await;
            match self.ask_config(&host).await {
                Some(Ok((StatusCode::OK, content))) => return types_in(&content),
                Some(Ok((status, _))) if is_conclusive(status) => return Types::new(),
                // An app that does not listen yet has not failed.
                Some(Err(CallError::Connect { .. })) => {
                    self.channel.wait_until_open(CLOSED_PROBE_INTERVAL).await
                }
                _ if failures == CONFIG_RETRIES => {
                    tracing::warn!(
                        "the app has not answered /dapr/config, so it hosts no actors until it does"
                    );
                    self.is_config_failing.store(true, Relaxed);
                    return Types::new();
                }
                _ => {
                    failures += 1;
                    published.send_modify(|published| _ = published.get_or_insert_default());
                }
            }

            let backoff = outrigger_work::LoopBackoff::new(CLOSED_PROBE_INTERVAL, Duration::MAX);
            host.world.sleep(backoff.after(failures + 1)).await;
        }
    }

    /// `None` if the app does not answer in time.
    async fn ask_config(&self, host: &Host) -> Option<Result<(StatusCode, Bytes), CallError>> {
        let due = Deadline::after(&*host.world, CONFIG_TIMEOUT);
        let asking = async {
            let request = http::Request::get("/dapr/config").header(names::APP_ID, &*host.app_id);
            let request = request.body(body::empty()).unwrap_or_default();
            let (head, content) = self.channel.probe(request, due).await?.into_parts();
            match body::collect(content, host.settings.max_body_bytes).await {
                Err(body::CollectError::Broken(source)) => Err(CallError::Broken {
                    target: host.app_id.to_string(),
                    nothing_sent: false,
                    source,
                }),
                // A body that is too large counts as empty.
                content => Ok((head.status, content.unwrap_or_default())),
            }
        };
        within(&*host.world, due, asking).await.ok()
    }

    /// Waits until an app that has failed to name its types, as during a slow start, no longer fails.
    async fn until_recovered(&self) {
        let Some(host) = self.host.upgrade() else { return pending().await };
        loop {
            match self.ask_config(&host).await {
                Some(Ok((status, _))) if is_conclusive(status) => return,
                _ => host.world.sleep(FAILING_APP_INTERVAL).await,
            }
        }
    }

    /// Waits until nothing listens at the port of an app that has `types`, or it names others after a restart that was too quick to see.
    pub(super) async fn until_replaced(&self, types: Types) {
        if self.is_config_failing.swap(false, Relaxed) && types.is_empty() {
            return self.until_recovered().await;
        }
        if types.is_empty() {
            return pending().await;
        }
        let Some(host) = self.host.upgrade() else { return pending().await };

        let mut was_silent = false;
        for probe in 1_u64.. {
            host.world.sleep(HOSTING_PROBE_INTERVAL).await;
            if self.channel.refuses_connections().await {
                return;
            }
            let has_reminder_failed = self.has_reminder_failed.swap(false, Relaxed);
            if !has_reminder_failed && !probe.is_multiple_of(PROBES_PER_CONFIG) {
                continue;
            }

            let answer = self.ask_config(&host).await;
            let is_silent = matches!(answer, None | Some(Err(CallError::Timeout { .. })));
            if is_silent && !was_silent {
                tracing::warn!(
                    "the app does not answer, and keeps its actors unless it fails a check of --enable-app-health-check"
                );
            }
            was_silent = is_silent;

            if let Some(Ok((StatusCode::OK, content))) = answer
                && parse::<Config<'_>>(&content).is_ok_and(|config| config.types() != types)
            {
                return;
            }
        }
    }

    async fn send(
        &self,
        host: &Host,
        actor: (&str, &str),
        request: Request<'_>,
        chain: &str,
    ) -> Result<Reply, ActorError> {
        let mut sent = http_request(guarded::path_of(actor), request)?;
        // The headers of a method already have the trace of its caller.
        if !matches!(request, Request::Method(_)) {
            Trace::root(&*host.world, host.settings.sampling_rate.get())
                .write(sent.headers_mut(), host.telemetry.exports());
        }
        if !chain.is_empty()
            && let Ok(chain) = header_value(chain)
        {
            sent.headers_mut().insert(CHAIN_HEADER, chain);
        }
        // Only a handler that passes its chain on shows that a call is its own.
        if matches!(request, Request::Method(call) if !call.chain.is_empty()) {
            sent.extensions_mut().insert(outrigger_calls::marks::Nested);
        }

        let timeouts = Timeouts::stream(Duration::MAX);
        let response = self.channel.send_with(sent, timeouts).await;
        let response = response.map_err(|error| {
            let cause = if !error.nothing_sent() {
                Cause::Unanswered
            } else if error.kind() == Kind::Exhausted {
                Cause::Full
            } else {
                Cause::Moved
            };
            cause.because(error.to_string())
        });

        let (head, content) = response?.into_parts();
        let (body, end) = body::collect_partly(content, host.settings.max_body_bytes).await;
        let body = match end {
            Ok(()) => body,
            Err(body::CollectError::Broken(_)) if is_whole(request, &head.headers, &body) => body,
            Err(error @ body::CollectError::Broken(_)) => {
                return Err(Cause::Unanswered.because(error.to_string()));
            }
            // The body is too large, which matters only where it is a result.
            Err(_) if matches!(request, Request::Method(_)) => return Err(result_too_large(host)),
            Err(_) => Bytes::new(),
        };

        let cancels = find_header(&head.headers, "x-daprremindercancel").is_some();
        let is_error = !matches!(request, Request::Method(_))
            && head.headers.contains_key(super::ERROR_HEADER);
        match (head.status, request) {
            (StatusCode::OK, _) if !is_error => {
                Ok(Reply { headers: from_headers(head.headers), body, cancels })
            }
            (StatusCode::NOT_FOUND, Request::Method(call)) => {
                Err(Cause::Failed.because(format!("actor method not found: {}", call.method)))
            }
            (status, _) => {
                let text = String::from_utf8_lossy(&body[..body.len().min(ERROR_BYTES_MAX)]);
                Err(Cause::Failed
                    .because(format!("error from actor service: ({}) {text}", status.as_u16())))
            }
        }
    }
}

/// Whether a response that has ended before its `Content-Length` lacks nothing that is needed. Only that of a method has a result, which
/// is whole if it is a JSON value. A number could lack digits.
fn is_whole(request: Request<'_>, headers: &HeaderMap, body: &[u8]) -> bool {
    let media_type =
        headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    let is_json =
        media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(names::JSON));
    let may_lack_digits = body.last().is_some_and(u8::is_ascii_digit);
    let is_value = is_json && !may_lack_digits && serde_json::from_slice::<&RawValue>(body).is_ok();
    headers.contains_key(CONTENT_LENGTH) && (is_value || !matches!(request, Request::Method(_)))
}

/// The request for the actor at `path`.
fn http_request(path: String, request: Request<'_>) -> Result<http::Request<Body>, ActorError> {
    let firing = |kind: &str, name: &str, firing: Firing<'_>| {
        let uri = format!("{path}/method/{kind}/{}", url::segment(name));
        let content = Bytes::from(serde_json::to_vec(&firing).unwrap_or_default());
        (uri, content)
    };
    let (uri, content) = match request {
        Request::Method(call) => (guarded::address_of(path, call), call.body.clone()),
        Request::Reminder(name, job) => firing(
            "remind",
            name,
            Firing { data: times::data(job), callback: None, due_time: "", period: "" },
        ),
        Request::Timer(timer) => {
            let job = timer.job.as_ref();
            let callback = Some(&*timer.callback);
            let due_time =
                job.and_then(|job| job.written.as_ref()?.due.as_deref()).unwrap_or_default();
            firing(
                "timer",
                &timer.name,
                Firing {
                    data: job.and_then(times::data),
                    callback,
                    due_time,
                    period: &timer.period,
                },
            )
        }
        Request::Deactivate { .. } => (path, Bytes::new()),
    };

    let method =
        if matches!(request, Request::Deactivate { .. }) { Method::DELETE } else { Method::PUT };
    // Not with a builder, which moves the whole head for each of its parts.
    let mut built = http::Request::new(body::full(content));
    *built.method_mut() = method;
    *built.uri_mut() =
        Uri::try_from(uri).map_err(|error| Cause::Failed.because(error.to_string()))?;
    built.extensions_mut().insert(SentOnce);

    match request {
        Request::Method(call) => *built.headers_mut() = to_headers(&call.headers),
        Request::Deactivate { .. } => {}
        _ => drop(built.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(names::JSON))),
    }
    Ok(built)
}

impl App for HttpApp {
    fn call<'a>(
        &'a self,
        actor: (&'a str, &'a str),
        request: Request<'a>,
        chain: &'a str,
    ) -> BoxFuture<'a, Result<Reply, ActorError>> {
        Box::pin(async move {
            let host = self.host.upgrade().ok_or_else(ActorError::moved)?;
            if matches!(request, Request::Reminder(..)) {
                Box::pin(self.store.admit(&host, actor, request)).await?;
            }
            // Pinned here, since each future that took it by value would have room for it again.
            let sending = pin!(self.send(&host, actor, request, chain));
            let result = guarded::send(&host, actor, request, sending).await;
            if result.is_err() && matches!(request, Request::Reminder(..)) {
                self.has_reminder_failed.store(true, Relaxed);
            }
            let (actor_type, _) = actor;
            metrics::asked(&host.metrics, actor_type, request, &result);
            result
        })
    }

    fn has_ended(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.channel.refuses_connections())
    }

    fn is_healthy(&self) -> bool {
        self.health.as_ref().is_none_or(|health| *health.borrow() == Health::Healthy)
    }
}

#[cfg(test)]
#[test]
fn settings_as_the_sdks_write_them() {
    let types = |json: &str| {
        parse::<Config<'_>>(json.as_bytes()).unwrap().types().into_values().collect::<Vec<_>>()
    };
    let usual = TypeSettings::default();
    let seconds = Duration::from_secs;
    let go = r#"{"entities":["A"],"actorIdleTimeout":"","drainOngoingCallTimeout":"","drainRebalancedActors":false}"#;
    assert_eq!(types(go), std::slice::from_ref(&usual));
    assert_eq!(
        types(r#"{"Entities":["A"],"drainRebalancedActors":false}"#)[0].drain,
        Some(Duration::ZERO)
    );

    let python = r#"{"entities":["A","B"],"actorIdleTimeout":"0h0m5s0ms","drainOngoingCallTimeout":"1m","reentrancy":null,
        "entitiesConfig":[{"entities":["B","C"],"reentrancy":{"enabled":true}}]}"#;
    let drain = Some(seconds(60));
    assert_eq!(
        types(python),
        [
            TypeSettings { idle: seconds(5), drain, depth_max: None },
            TypeSettings { drain, depth_max: Some(32), ..usual }
        ]
    );
}
