//! Resources: from the API server to the sidecars, and their reports back into each resource's status.
//!
//! ```text
//! watches -> follow.rs -> tracked.rs -> view.rs -> stream.rs <-> sidecars
//!                                                     |
//! status, Events, last_good.rs <- writer.rs <- tally.rs, replicas.rs
//! ```
//!
//! Each replica serves its own sidecars from its own watches. Only the holder of the Lease writes.

mod examine;
mod follow;
mod packed;
mod readiness;
mod replicas;
mod stream;
mod summary;
mod tally;
#[cfg(test)]
mod tests;
mod tracked;
mod view;
mod writer;

pub use examine::Check;

use crate::{
    admission::Verdict,
    context::Context,
    document::document,
    gateways::Gateways,
    server::{self, Body},
};
use examine::ExaminedDocument;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use outrigger_kubernetes::feed;
use serde_json::Value;
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore, watch};

/// How many sidecars are authenticated at a time. Each needs a connection to the API server for that.
const REVIEWS_MAX: usize = 8;

/// The resources of all served namespaces, and the sidecars that this replica sends them to.
pub(crate) struct Resources {
    context: Arc<Context>,
    check: Check,
    /// `None` until each kind has been listed.
    views: watch::Sender<Option<Arc<view::Views>>>,
    /// What the status of each resource is made from.
    standings: watch::Sender<Vec<Arc<tracked::Standing>>>,
    sidecars: tally::Sidecars,
    replicas: replicas::Replicas,
    readiness: readiness::Readiness,
    reviews: Semaphore,
    /// Notified once, when the replica may become ready.
    pub(crate) listed: Notify,
}

/// Starts to watch the resources, and to write their status.
pub(crate) fn start(
    context: Arc<Context>,
    check: Check,
    gateways: Arc<Gateways>,
) -> Arc<Resources> {
    let resources = Arc::new(Resources {
        replicas: replicas::Replicas::new(&context),
        readiness: readiness::Readiness::watch(&context.api),
        context,
        check,
        views: watch::Sender::new(None),
        standings: watch::Sender::new(Vec::new()),
        sidecars: tally::Sidecars::default(),
        reviews: Semaphore::new(REVIEWS_MAX),
        listed: Notify::new(),
    });
    resources.spawn("resources", follow::run(Arc::clone(&resources), Arc::clone(&gateways)));
    resources.spawn("status of resources", writer::run(Arc::clone(&resources), gateways));
    resources.spawn(
        "contact with the API server",
        stream::end_all_while_cut_off(Arc::clone(&resources)),
    );
    resources
}

impl Resources {
    /// Responds to a sidecar or another replica.
    pub(crate) async fn serve(self: &Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let response = match request.uri().path() {
            feed::PATH => Box::pin(stream::open(self, request)).await,
            replicas::PATH => Box::pin(replicas::respond(self, request)).await,
            _ => return server::text(StatusCode::NOT_FOUND, "there is nothing at this path"),
        };
        response.unwrap_or_else(|denial| server::text(denial.status(), denial.to_string()))
    }

    /// Refuses what the loader refuses. An unknown type only gets a warning, since a pluggable component may offer it.
    ///
    /// Any pod can call the webhook, so the verdict must tell nothing about other objects, such as whether a Secret exists.
    pub(crate) fn validate(&self, object: &Value) -> Verdict {
        let examined = ExaminedDocument::new(&document(object), self.check);
        let refusal = (!examined.is_accepted()).then(|| examined.errors.join("\n"));
        let mut warnings = examined.warnings;
        warnings.extend(examined.unsupported);
        Verdict { refusal, warnings }
    }

    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let work = self.context.stopping.clone().run_until_cancelled_owned(Box::pin(work));
        drop(self.context.world.spawn(name, Box::pin(async { work.await.unwrap_or_default() })));
    }
}
