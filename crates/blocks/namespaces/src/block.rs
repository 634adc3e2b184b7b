//! The description of the block.

use crate::api::{self, Store, problems};
use outrigger_keyspace::Space;
use outrigger_server::{
    Block, Description, FromStore, Host,
    http::route::Route,
    metrics::Sample,
    ownership::{Owned, Ownership, StoredRow},
    problems::{Apps, ListedProblem},
};
use std::sync::Arc;

static ROUTES: &[&[Route]] = &[api::ROUTES];

/// The block of namespaces.
#[derive(Debug)]
pub struct NamespacesBlock;

impl Block for NamespacesBlock {
    fn describe(&self) -> Description {
        Description {
            name: "namespaces",
            routes: ROUTES,
            errors: api::codes::ALL,
            gauges: &problems::GAUGES,
            tables: Some(0x1400..=0x14ff),
            ..Description::default()
        }
    }

    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Store(space.whole()));
    }

    fn ownership(&self, _: StoredRow<'_>) -> Owned {
        Ok(Ownership::of_store())
    }

    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(problems::all(host, apps))
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, _: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(problems::gauges(host))
    }
}
