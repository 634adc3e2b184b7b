//! [`ApiServer`]: single requests to the Kubernetes API, for those who need no watches.

use super::{StatusBody, access::Access};
use bytes::Bytes;
use http::{StatusCode, header::AUTHORIZATION};
use outrigger_kernel::World;
use serde_json::Value;
use std::{io, sync::Arc};

/// A client of the Kubernetes API.
pub struct ApiServer(Access);

impl ApiServer {
    /// A client with the pod's service account, or outside a pod with the file that `kubectl` reads.
    ///
    /// # Errors
    /// If neither can be read.
    pub fn find(world: &Arc<dyn World>) -> io::Result<Self> {
        Access::find(None, world).map(Self).map_err(io::Error::other)
    }

    /// The object at `path`, if there is one.
    ///
    /// # Errors
    /// If the server is unreachable, or refuses.
    pub async fn get(&self, path: &str) -> io::Result<Option<Value>> {
        let response = self.0.service.get(path, (AUTHORIZATION, &self.bearer()?)).await;
        match response.map_err(io::Error::other)? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            response => object_in(response).map(Some),
        }
    }

    /// Posts `object` to `path`, and returns what the server has made of it.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn create(&self, path: &str, object: &Value) -> io::Result<Value> {
        let response =
            self.0.service.post_json(path, (AUTHORIZATION, &self.bearer()?), object).await;
        object_in(response.map_err(io::Error::other)?)
    }

    fn bearer(&self) -> io::Result<String> {
        Ok(format!("Bearer {}", self.0.token().map_err(io::Error::other)?))
    }
}

fn object_in((status, content): (StatusCode, Bytes)) -> io::Result<Value> {
    if status.is_success() {
        return Ok(serde_json::from_slice(&content)?);
    }
    let body: StatusBody = serde_json::from_slice(&content).unwrap_or_default();
    Err(io::Error::other(format!("{status}: {}", body.message)))
}
