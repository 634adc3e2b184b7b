//! Counts, traces, the review and SLOs over HTTP.

pub(crate) mod codes;
mod edges;
pub mod http;
pub(crate) mod own_spans;
pub(crate) mod selection;
pub mod slos;

pub use crate::messages;

use crate::insight::Insight;
use outrigger_keyspace::StoreFault;
use outrigger_server::{Host, errors::Fault, http::route::Route};
use std::sync::Arc;

pub(crate) static ROUTES: &[&[Route]] = &[http::ROUTES, slos::ROUTES];

fn fault(error: StoreFault) -> Fault {
    Fault::new(&codes::INSIGHT_STORE, error.to_string()).of_store(&error)
}

/// Runs an operation on the store within the request's deadline, and not at all while the store is known to be unavailable.
async fn with_store<T>(
    x: &outrigger_server::http::Exchange<'_>,
    work: impl Future<Output = Result<T, StoreFault>>,
) -> Result<T, Fault> {
    if x.host.is_store_unavailable() {
        return Err(fault(StoreFault::Unavailable("it is away".to_owned())));
    }
    let done = outrigger_kernel::within(&*x.host.world, x.deadline, Box::pin(work)).await;
    done.unwrap_or(Err(StoreFault::Elapsed)).map_err(fault)
}

impl Insight {
    pub(crate) fn of(host: &Host) -> Result<&Arc<Self>, Fault> {
        let part = host.metrics.node().part().get();
        part.ok_or_else(|| Fault::new(&codes::INSIGHT_STORE, "this runtime has no store"))
    }
}
