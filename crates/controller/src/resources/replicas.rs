//! How the holder of the Lease learns what the sidecars of the other replicas have loaded.
//!
//! It asks them directly. Through the API server, each start of a pod would cost a write of all tallies.

use super::{
    Resources,
    stream::{self, Denial},
    tally::Tallies,
};
use crate::{
    api::{self, Kind},
    context::Context,
    server::Body,
    watch::{Selection, Watched},
};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use outrigger_kernel::{Deadline, within};
use outrigger_kubernetes::{
    feed::{self, Client, FeedError, Lines},
    names::TOKEN_DIR,
};
use parking_lot::Mutex;
use serde_json::Value;
use std::{path::Path, sync::Arc, time::Duration};

pub(super) const PATH: &str = "/tallies/v1";
const ENDPOINT_SLICE: Kind = Kind::new("discovery.k8s.io", "v1", "EndpointSlice", "endpointslices");
const RESPONSE_WITHIN: Duration = Duration::from_secs(5);
/// For how long the token of a replica is not reviewed again.
const TRUSTED_FOR: Duration = Duration::from_secs(60);
/// The body of the request.
const QUESTION: &[u8] = b"null\n";

/// The pods behind the controller's Service.
pub(super) struct Replicas {
    slices: Watched,
    /// The last token that proved to be a replica's.
    trusted: Mutex<Option<(String, Deadline)>>,
}

impl Replicas {
    pub(super) fn new(context: &Context) -> Self {
        let selection = Selection {
            namespace: Some(context.settings.namespace.clone()),
            labels: Some(format!("kubernetes.io/service-name={}", context.settings.name)),
            ..Selection::default()
        };
        Self { slices: context.api.watch(ENDPOINT_SLICE, selection), trusted: Mutex::default() }
    }

    /// One endpoint of each pod, which is in two slices if it has two addresses.
    fn endpoints(&self) -> Vec<Value> {
        let slices = self.slices.all();
        let mut endpoints = Vec::from_iter(
            slices.iter().flat_map(|slice| api::items(&slice["endpoints"])).cloned(),
        );
        endpoints.sort_by(|one, other| pod_name(one).cmp(pod_name(other)));
        endpoints.dedup_by(|one, other| pod_name(one) == pod_name(other));
        endpoints
    }

    /// The tallies of each other replica that serves.
    pub(super) async fn ask_all(&self, context: &Context) -> Vec<Result<Tallies, FeedError>> {
        self.slices.synced().await;
        let world = &*context.world;
        let mut responses = Vec::new();
        for endpoint in self.endpoints() {
            if pod_name(&endpoint) != context.settings.pod_name
                && endpoint["conditions"]["serving"] != false
                && let Some(address) = endpoint["addresses"][0].as_str()
            {
                let response =
                    within(world, Deadline::after(world, RESPONSE_WITHIN), ask(context, address))
                        .await;
                responses.push(response.unwrap_or(Err(FeedError::Silent)));
            }
        }
        responses
    }

    fn trusts(&self, token: &str, context: &Context) -> bool {
        let trusted = self.trusted.lock();
        trusted.as_ref().is_some_and(|(trusted_token, until)| {
            !until.expired(context.world.mono())
                && verify_slices_are_equal(trusted_token.as_bytes(), token.as_bytes()).is_ok()
        })
    }
}

fn pod_name(endpoint: &Value) -> &str {
    endpoint["targetRef"]["name"].as_str().unwrap_or_default()
}

async fn ask(context: &Context, address: &str) -> Result<Tallies, FeedError> {
    let client =
        Client::new(&context.settings.host(), &context.root(), Arc::clone(&context.world))?;
    let token = std::fs::read_to_string(Path::new(TOKEN_DIR).join("token"))?;
    let (_upstream, mut lines) = client
        .open((address, context.settings.port), PATH, &token, Bytes::from_static(QUESTION))
        .await?;
    lines.read(&*context.world).await
}

/// Gives another replica the tallies of this one.
pub(super) async fn respond(
    resources: &Resources,
    request: Request<Incoming>,
) -> Result<Response<Body>, Denial> {
    let Resources { context, replicas, .. } = resources;
    let (head, body) = request.into_parts();
    let token = stream::token(&head.headers)?;
    if !replicas.trusts(token, context) {
        let pod = stream::pod_of(resources, token).await?;
        if pod.namespace != context.settings.namespace
            || replicas.endpoints().iter().all(|endpoint| pod_name(endpoint) != pod.name)
        {
            return Err(Denial::NoReplica);
        }
        let until = Deadline::after(&*context.world, TRUSTED_FOR);
        *replicas.trusted.lock() = Some((token.to_owned(), until));
    }

    // Closing a connection with unread data resets it, which could cut the response off.
    Lines::new(body).read_up_to::<()>(QUESTION.len(), &*context.world).await?;
    let views = resources.views.borrow().clone().unwrap_or_default();
    let line = feed::line(&resources.sidecars.tallies(&views));
    Ok(Response::new(Full::new(line).boxed_unsync()))
}
