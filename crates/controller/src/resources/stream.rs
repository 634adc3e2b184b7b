//! The feed of one sidecar: finds out whose it is, sends the changes, and takes the reports.

use super::{
    Resources,
    readiness::Readiness,
    view::{Subscriber, View},
};
use crate::{
    api::{ApiError, Kind, NAMESPACE, POD},
    server::Body,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream::poll_fn};
use http::{HeaderMap, Request, Response, StatusCode, header::AUTHORIZATION};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use outrigger_kernel::{Deadline, within};
use outrigger_kubernetes::{
    feed::{
        self, FeedError, Frame, HEARTBEAT, HEARTBEAT_INTERVAL, Lines, REPORT_BYTES_MAX, SILENCE_MAX,
    },
    review::{self, Refusal, ReviewedPod},
};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::sync::mpsc::{self, Sender, error::SendError};

const TOKEN_REVIEW: Kind = Kind::new("authentication.k8s.io", "v1", "TokenReview", "tokenreviews");
const HELLO_BYTES_MAX: usize = 4096;
/// How many lines may wait for the network.
const QUEUED_LINES_MAX: usize = 16;
/// A stream ends after one to two times this, so that the pod has to prove itself again and the replicas even out.
const LIFETIME: Duration = Duration::from_secs(1800);

/// How often the API server is probed, and after how many failures in a row this replica counts as cut off.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const FAILED_PROBES_MAX: u32 = 3;

/// Why a request is not served.
#[derive(Debug, thiserror::Error)]
pub(super) enum Denial {
    #[error("the request has no bearer token")]
    NoToken,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("only the controller's replicas may ask for this")]
    NoReplica,
    #[error("the token cannot be verified: {0}")]
    Unverified(#[from] ApiError),
    #[error("the controller has not read all resources yet")]
    Starting,
    #[error(transparent)]
    Malformed(#[from] FeedError),
}

impl Denial {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::NoToken => StatusCode::UNAUTHORIZED,
            Self::Refused(_) | Self::NoReplica => StatusCode::FORBIDDEN,
            Self::Unverified(_) | Self::Starting => StatusCode::SERVICE_UNAVAILABLE,
            Self::Malformed(_) => StatusCode::BAD_REQUEST,
        }
    }
}

pub(super) fn token(headers: &HeaderMap) -> Result<&str, Denial> {
    let token =
        headers.get(AUTHORIZATION).and_then(|header| header.to_str().ok()?.strip_prefix("Bearer "));
    token.filter(|token| token.len() <= review::TOKEN_BYTES_MAX).ok_or(Denial::NoToken)
}

/// The pod that `token` belongs to.
pub(super) async fn pod_of(resources: &Resources, token: &str) -> Result<ReviewedPod, Denial> {
    let _turn = resources.reviews.acquire().await;
    let response = resources.context.api.create(TOKEN_REVIEW, &review::token_review(token)).await?;
    Ok(review::reviewed_pod(&response)?)
}

/// Starts the feed that `request` asks for.
pub(super) async fn open(
    resources: &Arc<Resources>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Denial> {
    let context = &resources.context;
    let world = &*context.world;
    if resources.views.borrow().is_none() {
        return Err(Denial::Starting);
    }
    let (head, body) = request.into_parts();
    let pod = pod_of(resources, token(&head.headers)?).await?;
    if !context.namespaces.is_served(&pod.namespace) {
        return Err(Refusal::NotServed(pod.namespace).into());
    }

    let turn = resources.reviews.acquire().await;
    let object = context.api.get(POD, &pod.namespace, &pod.name).await?;
    drop(turn);

    let app_id = pod.app_id(object.as_ref())?;
    let readiness = resources.readiness.for_pod(object.as_ref());
    let is_gateway =
        object.is_some_and(|object| object["metadata"]["labels"][feed::GATEWAY_LABEL].is_string());
    let mut lines = Lines::new(body);
    let hello = within(
        world,
        Deadline::after(world, SILENCE_MAX),
        lines.read_up_to(HELLO_BYTES_MAX, world),
    )
    .await;

    let hello = hello.map_err(FeedError::from)??;
    let subscriber =
        Subscriber { namespace: pod.namespace, pod: pod.name, app_id, is_gateway, hello };

    // A queue of frames would take three times the memory.
    let (sender, mut queued) = mpsc::channel::<Bytes>(QUEUED_LINES_MAX);
    let frames = poll_fn(move |context| queued.poll_recv(context))
        .map(|line| Ok::<_, Infallible>(hyper::body::Frame::data(line)));
    let feeding = run(Arc::clone(resources), Arc::new(subscriber), readiness, lines, sender);
    resources.spawn("feed", feeding);
    Ok(Response::new(StreamBody::new(frames).boxed_unsync()))
}

async fn run(
    resources: Arc<Resources>,
    subscriber: Arc<Subscriber>,
    readiness: Readiness,
    mut lines: Lines,
    sender: Sender<Bytes>,
) {
    let context = &resources.context;
    let world = &*context.world;
    let lifetime = LIFETIME + Duration::from_secs(world.random() % LIFETIME.as_secs());
    let dismissed = resources.sidecars.join(&subscriber);
    context.metrics.feeds.inc();

    let receiving = async {
        loop {
            match lines.read_up_to(REPORT_BYTES_MAX, world).await {
                Ok(report) => resources.sidecars.report(&subscriber, report),
                Err(error) => break error,
            }
        }
    };

    tokio::select! {
        error = receiving => tracing::debug!(%error, pod = subscriber.pod, "a feed has ended"),
        _ = send(&resources, &subscriber, readiness, sender) => {}
        () = dismissed.cancelled() => {}
        () = world.sleep(lifetime) => {}
    }
    context.metrics.feeds.dec();
    resources.sidecars.leave(&subscriber);
}

/// A replica without the API server sees no changes, so it lets its sidecars look for one that does. It cannot admit them again meanwhile.
pub(super) async fn end_all_while_cut_off(resources: Arc<Resources>) {
    let context = &resources.context;
    let mut failures = 0;
    loop {
        context.world.sleep(PROBE_INTERVAL).await;
        let probe = context.api.get(NAMESPACE, "", &context.settings.namespace).await;
        failures = if probe.is_ok() { 0 } else { failures + 1 };
        if failures >= FAILED_PROBES_MAX {
            resources.sidecars.dismiss_all();
        }
    }
}

/// Sends changes for as long as the namespace is served. A slow sidecar skips views, so nothing piles up for it.
async fn send(
    resources: &Resources,
    subscriber: &Subscriber,
    mut readiness: Readiness,
    sender: Sender<Bytes>,
) -> Result<(), SendError<Bytes>> {
    let world = &*resources.context.world;
    let mut views = resources.views.subscribe();
    let mut namespaces = resources.context.namespaces.clone();
    let mut sent = Arc::<View>::default();
    let mut sent_defaults = None;
    let mut heartbeat = world.sleep(HEARTBEAT_INTERVAL);
    while namespaces.is_served(&subscriber.namespace) {
        // Before the first set, so that a new pod never starts as ready.
        if let Some(is_ready) = readiness.take_change(subscriber) {
            sender.send(feed::line(&Frame::PodReady(is_ready))).await?;
        }

        let view =
            views.borrow_and_update().as_ref().and_then(|views| views.of(&subscriber.namespace));
        if let Some(view) = view.filter(|view| view.is_complete_for(subscriber)) {
            let mut defaults = Vec::new();
            if namespaces.has_default_components(&subscriber.namespace) {
                // Even a Component that is invalid, or for other apps, takes the name.
                defaults.extend(
                    subscriber
                        .hello
                        .defaults
                        .iter()
                        .filter(|name| !view.has_component(name))
                        .cloned(),
                );
            }

            let mut has_news = sent_defaults.as_ref() != Some(&defaults);
            for key in view.changes_since(&sent) {
                for line in view.lines(key, &sent, subscriber) {
                    sender.send(line).await?;
                    has_news = true;
                }
            }

            if has_news {
                sent_defaults = Some(defaults.clone());
                sender
                    .send(feed::line(&Frame::Complete { revision: view.revision, defaults }))
                    .await?;
            }
            sent = view;
        }

        tokio::select! {
            _ = views.changed() => {}
            () = namespaces.changed() => {}
            () = readiness.changed(subscriber) => {}
            () = &mut heartbeat => {
                sender.send(Bytes::from_static(HEARTBEAT)).await?;
                heartbeat = world.sleep(HEARTBEAT_INTERVAL);
            }
        }
    }
    Ok(())
}
