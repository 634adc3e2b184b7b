//! gRPC methods of the metadata and shutdown APIs.

use super::operation;
use crate::grpc::{Answer, Call, Rpc, rpc};
use outrigger_proto::runtime::v1 as pb;
use tonic::{Request, Response};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("GetMetadata", "metadata", |x, request| x.unary(request, get)),
    rpc("SetMetadata", "metadata", |x, request| x.unary(request, set)),
    rpc("Shutdown", "shutdown", |x, request| x.unary(request, shut_down)),
];

async fn get(x: Call, _: Request<pb::GetMetadataRequest>) -> Answer<pb::GetMetadataResponse> {
    Ok(Response::new(operation::get(&x.host)))
}

async fn set(x: Call, request: Request<pb::SetMetadataRequest>) -> Answer<()> {
    let request = request.into_inner();
    Ok(Response::new(operation::set(&x.host, &request.key, &request.value)?))
}

async fn shut_down(x: Call, request: Request<pb::ShutdownRequest>) -> Answer<()> {
    operation::shut_down(&x.host, request.metadata().as_ref());
    Ok(Response::new(()))
}
