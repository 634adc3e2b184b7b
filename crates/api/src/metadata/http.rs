//! HTTP routes of the metadata and shutdown APIs.

use super::operation::{get, set, shut_down, to_json};
use crate::{
    errors::{Fault, malformed},
    server::http::{
        Exchange, Reply, empty,
        json::json,
        route::{GET, POST, PUT, Route, V1, app_route},
    },
};
use outrigger_calls::Body;

pub(crate) static ROUTES: &[Route] = &[
    app_route(GET, V1, "metadata", "GetMetadata", |x, _| {
        Box::pin(async { json(&to_json(&get(x.host))) })
    }),
    app_route(PUT, V1, "metadata/{key}", "SetMetadata", |x, body| Box::pin(put(x, body))),
    app_route(POST, V1, "shutdown", "Shutdown", |x, _| {
        Box::pin(async {
            shut_down(x.host, &x.parts.headers);
            Ok(empty())
        })
    }),
];

async fn put(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let body = x.read(body).await?;
    let value = str::from_utf8(&body).map_err(|_| malformed("the value is not UTF-8 text"))?;
    set(x.host, &x.names()?[0], value)?;
    Ok(empty())
}
