//! HTTP routes of the secrets API.

use super::operation;
use crate::Secret;
use outrigger_server::{
    errors::Fault,
    http::{Exchange, Request, answer::Json},
    routes,
};
use std::collections::BTreeMap;

routes! {
    /// Returns every secret that the app may read, by name.
    GetBulkSecret: Read GET V1 "secrets/{store}/bulk" {
        answer: Json<BTreeMap<String, Secret>>,
        handler: get_bulk,
    }
    /// Returns the values of a secret, by name. Most stores have one value, under the secret's own name.
    GetSecret: Read GET V1 "secrets/{store}/{key+}" {
        answer: Json<Secret>,
        handler: get,
    }
}

async fn get(x: &Exchange<'_>, _: Request<'_, GetSecret>) -> Result<Json<Secret>, Fault> {
    let [store, name] = x.name_and_key()?;
    operation::get(x.host, &store, &name, &x.metadata()).await.map(Json)
}

async fn get_bulk(
    x: &Exchange<'_>,
    request: Request<'_, GetBulkSecret>,
) -> Result<Json<BTreeMap<String, Secret>>, Fault> {
    let [store] = request.path()?;
    operation::get_bulk(x.host, &store, &x.metadata()).await.map(Json)
}
