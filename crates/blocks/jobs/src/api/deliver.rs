//! Calls the app's job handler over HTTP or gRPC when a job is due.
//!
//! | app protocol | call | success |
//! |---|---|---|
//! | HTTP | `POST /job/{name}` with the data | 2xx; 404 is not retried |
//! | gRPC | `OnJobEvent` | status OK; `NotFound` and `Unimplemented` are not retried |

use super::{controls::shown_time, data};
use crate::{
    metrics,
    progress::CallFailure,
    runner::{Confirm, Handler},
    store::Jobs,
    tables::Job,
};
use http::{HeaderMap, HeaderValue, Request, StatusCode, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use outrigger_calls::{AppChannel, CallError, Health, body, header_value};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::{
    common::v1::{HttpExtension, http_extension::Verb},
    runtime::v1::{
        JobEventRequest, app_callback_alpha_client::AppCallbackAlphaClient,
        app_callback_client::AppCallbackClient,
    },
};
use outrigger_resilience::{Class, Policy, PolicyState};
use outrigger_resources::spellings::url;
use outrigger_server::{
    Host,
    calls::{
        app_grpc::{AppService, call_error},
        presence::Presence,
    },
    names,
    observation::{EdgeKind, Observation, Outcome, WatchedWork, WorkKind},
    trace::{FinishedSpan, SpanKind, SpanStatus, Started, Trace, add_binary},
};
use outrigger_work::{Caller, NoAnswer, Unavailable};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Extensions, metadata::MetadataMap};

/// The header, or the gRPC metadata, with the time that a call is for. A backfill's calls differ in nothing else.
const JOB_TIME: &str = "outrigger-job-time";

/// Calls the app of `host` for its jobs, while it is healthy. After `stop`, returns when the calls in flight have ended.
pub(crate) async fn run_jobs(
    host: Arc<Host>,
    health: Option<watch::Receiver<Health>>,
    stop: CancellationToken,
) {
    let (Some(jobs), Some(channel)) = (host.part::<Jobs>().get().cloned(), host.app.clone()) else {
        return;
    };
    let presence = Presence::new(host.app.clone(), health, stop.clone());
    jobs.run(Arc::new(AppJobHandler { host, channel, presence }), stop).await;
}

struct AppJobHandler {
    host: Arc<Host>,
    channel: Arc<AppChannel>,
    presence: Presence,
}

type Attempt = Result<Result<(), CallFailure>, Unavailable>;

impl Handler for AppJobHandler {
    fn call<'a>(
        &'a self,
        name: &'a str,
        job: &'a Job,
        confirm: Confirm<'a>,
    ) -> BoxFuture<'a, Result<(), CallFailure>> {
        Box::pin(async move {
            let world = &*self.host.world;
            let leaving = &self.presence.leaving;
            let settings = &self.host.settings;
            let deadline = || Deadline::after(world, settings.call_timeout);
            let turn = self.presence.turn(&self.channel, deadline()).await;
            let _turn = turn.map_err(|Unavailable(why)| CallFailure::Away(why))?;
            confirm.await?;
            let started = Started::now(world);
            let due = deadline();
            let trace = Trace::root(world, settings.sampling_rate.get());

            // Only the deadline applies here. Retries are the job's own, and wait in the store.
            let policy = &Policy::default();
            let state = &PolicyState::default();
            let attempt = |due| self.send(name, job, &trace, due);
            let caller = Caller { world, policy, state, leaving };
            let work = self.host.metrics.begin_work(WorkKind::Jobs, &self.host.world);
            let done = match caller.try_call(due, |_| Class::Ignored, attempt).await {
                Ok(done) => done,
                Err(NoAnswer::Failed(why)) => Err(CallFailure::Failed(why.to_string())),
                Err(error) => return Err(CallFailure::Away(error.to_string())),
            };
            WatchedWork::end(work, done.is_err());
            self.record(name, &trace, started, &done);
            done
        })
    }

    fn until_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.presence.until_ready())
    }

    fn until_unready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.presence.until_unready())
    }

    fn calls_max(&self) -> Option<usize> {
        self.host.settings.app.max_concurrency.map(|max| max as usize)
    }
}

impl AppJobHandler {
    async fn send(&self, name: &str, job: &Job, trace: &Trace, due: Deadline) -> Attempt {
        let mut headers = HeaderMap::new();
        trace.write(&mut headers, self.host.telemetry.exports());
        if let Ok(time) = header_value(shown_time(job.scheduled_time())) {
            headers.insert(JOB_TIME, time);
        }
        if self.channel.protocol().is_grpc() {
            self.grpc(name, job, headers, due).await
        } else {
            self.http(name, job, headers, due).await
        }
    }

    /// Records the metrics and the span of a call.
    fn record(&self, name: &str, trace: &Trace, started: Started, done: &Result<(), CallFailure>) {
        let duration = started.elapsed(&*self.host.world);
        metrics::job_done(&self.host.metrics, done.is_ok(), duration);
        self.host.metrics.observe(&Observation {
            operation: name,
            subject: name,
            trace: Some(trace.context),
            ..Observation::new(
                EdgeKind::Job,
                ("", "jobs"),
                duration,
                Outcome::of(done.as_ref().err()),
            )
        });
        if !trace.context.sampled {
            return;
        }

        let failure = done.as_ref().err().map(ToString::to_string);
        self.host.telemetry.span(FinishedSpan {
            // Job names often hold an id, so they are no part of the span's name.
            name: "job".into(),
            kind: SpanKind::Consumer,
            app_id: Arc::clone(&self.host.app_id),
            context: trace.context,
            parent: trace.parent,
            start: started.wall(),
            duration,
            attributes: vec![("job.name", name.into())],
            status: failure.map_or(SpanStatus::Unset, SpanStatus::Error),
            links: Vec::new(),
        });
    }

    fn without_response(&self, error: &CallError) -> Attempt {
        self.presence.check_error(error)?;
        Ok(Err(CallFailure::Failed(error.to_string())))
    }

    async fn http(&self, name: &str, job: &Job, headers: HeaderMap, due: Deadline) -> Attempt {
        let request = Request::post(format!("/job/{}", url::segment(name)))
            .header(CONTENT_TYPE, HeaderValue::from_static(names::JSON))
            .body(body::full(data::body(job)));
        let mut request = match request {
            Ok(request) => request,
            Err(error) => return Ok(Err(CallFailure::Final(error.to_string()))),
        };
        request.headers_mut().extend(headers);

        let response = self.channel.send_admitted(request, due).await;
        let (status, mut rest) = match response {
            Ok(response) => (response.status(), response.into_body()),
            Err(error) => return self.without_response(&error),
        };

        // The status decides, but a handler that streams its response is still at work until the end of it.
        while let Some(Ok(_)) = rest.frame().await {}
        Ok(match status {
            _ if status.is_success() => Ok(()),
            StatusCode::NOT_FOUND => Err(CallFailure::Final(format!("the app answered {status}"))),
            _ => Err(CallFailure::Failed(format!("the app answered {status}"))),
        })
    }

    async fn grpc(&self, name: &str, job: &Job, mut headers: HeaderMap, due: Deadline) -> Attempt {
        let data = data::any(job);
        let event = JobEventRequest {
            name: name.to_owned(),
            content_type: data.type_url.clone(),
            data: Some(data),
            method: format!("job/{name}"),
            http_extension: Some(HttpExtension {
                verb: Verb::Post.into(),
                querystring: String::new(),
            }),
        };
        add_binary(&mut headers);

        let metadata = MetadataMap::from_headers(headers);
        let request =
            || tonic::Request::from_parts(metadata.clone(), Extensions::new(), event.clone());
        let service = || AppService::admitted(&self.channel, due);
        let response = AppCallbackClient::new(service()).on_job_event(request()).await;
        let response = match response {
            // Fall back to the alpha method for older apps.
            #[expect(deprecated, reason = "apps serve it")]
            Err(status) if status.code() == Code::Unimplemented => {
                AppCallbackAlphaClient::new(service()).on_job_event_alpha1(request()).await
            }
            response => response,
        };
        let Err(status) = response else { return Ok(Ok(())) };
        if let Some(error) = call_error(&status) {
            return self.without_response(error);
        }

        let why = format!("the app answered {:?}: {}", status.code(), status.message());
        Ok(Err(match status.code() {
            Code::NotFound | Code::Unimplemented => CallFailure::Final(why),
            _ => CallFailure::Failed(why),
        }))
    }
}
