//! HTTP routes of the secrets API.

use super::operation;
use crate::{
    errors::Fault,
    server::http::{
        Exchange, Reply,
        json::json,
        route::{GET, Route, V1, app_route},
    },
};

pub(crate) static ROUTES: &[Route] = &[
    app_route(GET, V1, "secrets/{store}/bulk", "GetBulkSecret", |x, _| Box::pin(get_bulk(x))),
    app_route(GET, V1, "secrets/{store}/{key+}", "GetSecret", |x, _| Box::pin(get(x))),
];

async fn get(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, name] = x.name_and_key()?;
    json(&operation::get(x.host, &store, &name, &x.metadata()).await?)
}

async fn get_bulk(x: &Exchange<'_>) -> Result<Reply, Fault> {
    json(&operation::get_bulk(x.host, &x.names()?[0], &x.metadata()).await?)
}
