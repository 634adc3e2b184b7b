//! Output bindings over HTTP.

use super::operation::{headers, invoke};
use crate::{
    errors::Fault,
    server::http::{
        Exchange, Reply, data, empty,
        json::{Metadata, any_case, parse},
        route::{Route, V1, WRITE, app_route},
    },
};
use bytes::Bytes;
use outrigger_bindings::Request;
use outrigger_calls::Body;
use serde_json::value::RawValue;

pub(crate) static ROUTES: &[Route] =
    &[app_route(WRITE, V1, "bindings/{name}", "InvokeBinding", |x, body| Box::pin(post(x, body)))];

any_case! {
    /// `POST bindings/{name}`.
    InvokeBody<'a> besides [] {
        operation: String = "operation",
        /// Kept as the client wrote it.
        content: &'a RawValue = "data",
        metadata: Metadata = "metadata",
    }
}

async fn post(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [name, _] = x.names()?;
    let body = x.read(body).await?;
    let parsed: InvokeBody<'_> = parse(&body)?;
    let content = parsed.content.map(|content| body.slice_ref(content.get().as_bytes()));
    let request = Request {
        operation: parsed.operation.unwrap_or_default(),
        data: content.unwrap_or(Bytes::from_static(b"null")),
        metadata: parsed.metadata.unwrap_or_default().0,
    };
    let response = invoke(x.host, &name, request, x.trace, x.deadline).await?;
    let mut reply = response.data.map_or_else(empty, |content| data(content, None));
    reply.headers_mut().extend(headers(&response.metadata));
    Ok(reply)
}
