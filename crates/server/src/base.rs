//! The part of the API that every runtime has, described like a block.

use crate::{
    Block, Blocks, Description, FromStore, Host, backlog, calls,
    errors::catalogue,
    grpc::Rpc,
    health,
    http::route::Route,
    idempotency, metadata,
    metrics::{self, Sample},
    openapi,
    ownership::{Owned, Ownership, StoredRow},
    policies,
    problem::ListedProblem,
    problems, registry,
    roles::{Diagnostics, Lifecycle, Roles, Storage, diagnostics::Apps},
    unsupported,
};
use futures_util::future::join;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use std::sync::Arc;

impl Blocks {
    /// `blocks`, and what every runtime serves: calls, health, metadata, policies and the registry.
    #[must_use]
    pub fn new(blocks: &[&'static dyn Block]) -> Self {
        Self::of([&[&Base as &dyn Block], blocks].concat())
    }
}

struct Base;

static ROUTES: &[&[Route]] = &[
    calls::ROUTES,
    health::ROUTES,
    health::store::ROUTES,
    metadata::ROUTES,
    registry::ROUTES,
    policies::ROUTES,
    problems::ROUTES,
    openapi::ROUTES,
    unsupported::ROUTES,
];

static RPCS: &[&[Rpc]] = &[calls::RPCS, metadata::RPCS];

impl Block for Base {
    fn describe(&self) -> Description {
        let errors = catalogue::ALL;
        let metrics = metrics::DECLARED;
        Description {
            name: "runtime",
            routes: ROUTES,
            rpcs: RPCS,
            errors,
            metrics,
            gauges: &[problems::GAUGE, backlog::GAUGE],
            tables: Some(0x0b00..=0x0bff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for Base {
    fn open(&self, host: &Host, space: &Space) {
        idempotency::open(host, space);
        crate::hold::open(host, space);
    }

    fn closed<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(idempotency::finish(host))
    }
}

impl Storage for Base {
    fn ownership(&self, mut row: StoredRow<'_>) -> Owned {
        Ok(Ownership::of_app("idempotency-keys", row.text()?))
    }
}

impl Diagnostics for Base {
    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        problems::own_problems(host)
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, apps: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(async move {
            let (problems, backlogs) =
                join(problems::gauges(host, apps), backlog::gauges(host)).await;
            Ok([problems, backlogs].concat())
        })
    }
}
