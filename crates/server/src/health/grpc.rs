//! The standard gRPC health service, `grpc.health.v1`.

use crate::host::Host;
use futures_util::{Stream, StreamExt};
use std::{pin::Pin, sync::Arc};
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
    health_server::Health as HealthService,
};

/// The name of our own service; the empty name stands for the process.
const DAPR: &str = "dapr.proto.runtime.v1.Dapr";

/// The `grpc.health.v1` service of one host.
#[derive(Clone)]
pub(crate) struct GrpcHealth(pub(crate) Arc<Host>);

fn serving(serving: bool) -> HealthCheckResponse {
    let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl HealthService for GrpcHealth {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match request.into_inner().service.as_str() {
            "" => Ok(Response::new(serving(self.0.health.is_ready()))),
            DAPR => Ok(Response::new(serving(self.0.health.is_outbound_ready()))),
            other => Err(Status::not_found(format!("there is no service {other:?}"))),
        }
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let service = request.into_inner().service;
        let states = WatchStream::new(self.0.health.changes());
        let stream = states.map(move |state| {
            Ok(match service.as_str() {
                "" => serving(state.is_ready()),
                DAPR => serving(state.is_outbound_ready),
                _ => HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() },
            })
        });
        Ok(Response::new(Box::pin(stream)))
    }
}
