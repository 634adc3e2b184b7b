//! HTTP routes of the metadata and shutdown APIs.

use super::{messages::RuntimeMetadata, operation};
use crate::{
    errors::{Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json},
    },
};

crate::routes! {
    /// Describes the runtime and its app.
    GetMetadata: Read GET V1 "metadata" {
        console: Read,
        answer: Json<RuntimeMetadata>,
        handler: get,
    }
    /// Sets an attribute of the app to the text in the body.
    SetMetadata: App PUT V1 "metadata/{key}" {
        content: "text/plain",
        answer: Empty,
        handler: set,
    }
    /// Stops the runtime. With the header `dapr-force-shutdown: true` it does not wait for requests in flight.
    Shutdown: App POST V1 "shutdown" {
        headers: ["dapr-force-shutdown"],
        answer: Empty,
        handler: shut_down,
    }
}

async fn get(
    x: &Exchange<'_>,
    _: Request<'_, GetMetadata>,
) -> Result<Json<RuntimeMetadata>, Fault> {
    Ok(Json(operation::get(x.host).into()))
}

async fn set(x: &Exchange<'_>, request: Request<'_, SetMetadata>) -> Result<Empty, Fault> {
    let path = request.path();
    let value = str::from_utf8(request.bytes().await?)
        .map_err(|_| malformed("the value is not UTF-8 text"))?;
    operation::set(x.host, &path?[0], value)?;
    Ok(Empty)
}

async fn shut_down(x: &Exchange<'_>, _: Request<'_, Shutdown>) -> Result<Empty, Fault> {
    operation::shut_down(x.host, &x.parts.headers);
    Ok(Empty)
}
