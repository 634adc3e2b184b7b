//! gRPC methods of the secrets API.

use super::operation;
use outrigger_proto::runtime::v1 as pb;
use outrigger_server::grpc::{Answer, Call, Rpc, rpc};
use tonic::{Request, Response};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("GetSecret", "secrets", |x, request| x.unary(request, get)),
    rpc("GetBulkSecret", "secrets", |x, request| x.unary(request, get_bulk)),
];

async fn get(x: Call, request: Request<pb::GetSecretRequest>) -> Answer<pb::GetSecretResponse> {
    let request = request.into_inner();
    let data =
        operation::get(&x.host, &request.store_name, &request.key, &request.metadata).await?;
    Ok(Response::new(pb::GetSecretResponse { data }))
}

async fn get_bulk(
    x: Call,
    request: Request<pb::GetBulkSecretRequest>,
) -> Answer<pb::GetBulkSecretResponse> {
    let request = request.into_inner();
    let all =
        operation::get_bulk(&x.host, &request.store_name, &request.metadata).await?.into_iter();
    let data = all.map(|(name, secrets)| (name, pb::SecretResponse { secrets })).collect();
    Ok(Response::new(pb::GetBulkSecretResponse { data }))
}
