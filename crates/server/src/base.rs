//! The part of the API that every runtime has, described like a block.

use crate::{
    Block, Description, calls,
    errors::catalogue,
    grpc::Rpc,
    health,
    http::{openapi, route::Route},
    metadata, metrics, policies, registry, unsupported,
};

pub(crate) struct Base;

static ROUTES: &[&[Route]] = &[
    calls::ROUTES,
    health::ROUTES,
    metadata::ROUTES,
    registry::ROUTES,
    policies::ROUTES,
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
            ..Description::default()
        }
    }
}
