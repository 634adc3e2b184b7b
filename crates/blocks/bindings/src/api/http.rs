//! Output bindings over HTTP.

use super::operation::{headers, invoke};
use bytes::Bytes;
use outrigger_server::{
    any_case,
    errors::Fault,
    http::{
        Exchange, Request,
        answer::{Content, WithHeaders},
        json::Metadata,
    },
    routes,
};
use serde_json::value::RawValue;

routes! {
    /// Invokes an output binding. The response has the binding's result, or the status 204 if there is none. The binding's
    /// metadata comes in headers called `metadata.NAME`.
    InvokeBinding: App WRITE V1 "bindings/{name}" {
        json: InvokeBody<'a>,
        answer: WithHeaders<Option<Content>>,
        handler: post,
    }
}

any_case! {
    /// A request to an output binding.
    InvokeBody<'a> besides [] {
        /// One of the binding's operations, such as `create`. It is required.
        operation: String = "operation",
        /// The payload, which the binding gets as it is written.
        content: &'a RawValue = "data",
        /// The options of the operation.
        metadata: Metadata = "metadata",
    }
}

async fn post(
    x: &Exchange<'_>,
    request: Request<'_, InvokeBinding>,
) -> Result<WithHeaders<Option<Content>>, Fault> {
    let [name] = request.path()?;
    let parsed = request.json().await?;
    let content = parsed.content.map(|content| x.content().slice_ref(content.get().as_bytes()));
    let request = crate::Request {
        operation: parsed.operation.unwrap_or_default(),
        data: content.unwrap_or(Bytes::from_static(b"null")),
        metadata: parsed.metadata.unwrap_or_default().0,
    };
    let response = invoke(x.host, &name, request, x.trace, x.deadline).await?;
    let content = response.data.map(|data| Content { data, media_type: None });
    Ok(WithHeaders(content, headers(&response.metadata).into_iter().collect()))
}
