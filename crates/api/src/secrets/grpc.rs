//! gRPC methods of the secrets API.

use super::operation;
use crate::server::grpc::{Answer, Call, Rpc, rpc};
use outrigger_proto::runtime::v1 as pb;
use tonic::{Request, Response};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("GetSecret", "secrets", |x, request| x.unary(request, get)),
    rpc("GetBulkSecret", "secrets", |x, request| x.unary(request, get_bulk)),
];

async fn get(x: Call, request: Request<pb::GetSecretRequest>) -> Answer<pb::GetSecretResponse> {
    let asked = request.into_inner();
    let data = operation::get(&x.host, &asked.store_name, &asked.key, &asked.metadata).await?;
    Ok(Response::new(pb::GetSecretResponse { data }))
}

async fn get_bulk(
    x: Call,
    request: Request<pb::GetBulkSecretRequest>,
) -> Answer<pb::GetBulkSecretResponse> {
    let asked = request.into_inner();
    let all = operation::get_bulk(&x.host, &asked.store_name, &asked.metadata).await?.into_iter();
    let data = all.map(|(name, secrets)| (name, pb::SecretResponse { secrets })).collect();
    Ok(Response::new(pb::GetBulkSecretResponse { data }))
}
