//! The part of the API that every runtime has, described like a block.

use crate::{
    Block, Description, FromStore, Host, backlog, calls,
    errors::catalogue,
    grpc::Rpc,
    health,
    http::{openapi, route::Route},
    metadata,
    metrics::{self, Sample},
    policies,
    problems::{self, Apps, ListedProblem},
    registry, unsupported,
};
use futures_util::future::join;
use std::sync::Arc;

pub(crate) struct Base;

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
        let (errors, metrics) = (catalogue::ALL, metrics::DECLARED);
        Description {
            name: "runtime",
            routes: ROUTES,
            rpcs: RPCS,
            errors,
            metrics,
            gauges: &[problems::GAUGE, backlog::GAUGE],
            ..Description::default()
        }
    }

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
