//! Output bindings over gRPC.

use super::operation::{headers, invoke};
use crate as bindings;
use http::HeaderMap;
use outrigger_proto::runtime::v1 as pb;
use outrigger_server::calls::app_grpc::keep_metadata_names;
use outrigger_server::grpc::{Answer, Call, Rpc, rpc};
use tonic::{Request, Response, metadata::MetadataMap};

pub(crate) static RPCS: &[Rpc] =
    &[rpc("InvokeBinding", "bindings", |x, request| x.unary(request, call))];

async fn call(
    x: Call,
    request: Request<pb::InvokeBindingRequest>,
) -> Answer<pb::InvokeBindingResponse> {
    let pb::InvokeBindingRequest { name, data, metadata, operation } = request.into_inner();
    let request = bindings::Request { operation, data, metadata };
    let output = invoke(&x.host, &name, request, &x.trace, x.deadline).await?;
    let mut reply_headers: HeaderMap = headers(&output.metadata).into_iter().collect();
    keep_metadata_names(&mut reply_headers);
    let data = output.data.unwrap_or_default();
    let metadata = output.metadata;
    let mut response = Response::new(pb::InvokeBindingResponse { data, metadata });
    *response.metadata_mut() = MetadataMap::from_headers(reply_headers);
    Ok(response)
}
