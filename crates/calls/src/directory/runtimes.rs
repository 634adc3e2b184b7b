//! Messages between runtimes that share a store. They take the ways of calls, and go to a service of the runtime instead of an app.

use super::{Directory, resolve::not_found};
use crate::{AppChannel, Body, CallError, Timeouts, body};
use bytes::Bytes;
use http::{Request, Response};
use outrigger_kernel::BoxFuture;
use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

/// A part of a runtime that other runtimes send messages to.
pub trait RuntimeService: Send + Sync {
    /// Answers a message. The future is dropped when its sender leaves.
    fn answer(self: Arc<Self>, message: Bytes) -> BoxFuture<'static, Bytes>;
}

impl Directory {
    /// Replaces the channels to the other runtimes, which are known by the ids of their processes. Each is that of an app with an empty id.
    pub fn set_runtimes(&self, runtimes: HashMap<String, Arc<AppChannel>>) {
        self.runtimes.store(Arc::new(runtimes));
    }

    /// Has `service` answer the messages for `name`, which is unique among all runtimes and can be a segment of a path.
    pub fn serve(&self, name: String, service: Weak<dyn RuntimeService>) {
        self.services.rcu(|services| {
            let living = services
                .iter()
                .filter(|(_, other)| other.strong_count() > 0)
                .map(|(name, other)| (name.clone(), other.clone()));
            living.chain([(name.clone(), service.clone())]).collect::<HashMap<_, _>>()
        });
    }

    /// Sends a message to the service `name` of `process`, which may be this one, and waits for the answer without a timeout.
    ///
    /// # Errors
    /// [`CallError`] when there is no answer.
    pub fn ask<'a>(
        &'a self,
        process: &'a str,
        name: &'a str,
        message: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, CallError>> {
        Box::pin(async move {
            if let Some(service) = self.service(name) {
                return Ok(service.answer(message).await);
            }

            let channel = self
                .runtimes
                .load()
                .get(process)
                .cloned()
                .ok_or_else(|| CallError::Away { app: process.to_owned() })?;

            let request = Request::post(format!("/{name}"))
                .body(body::full(message))
                .map_err(|_| not_found(name, ""))?;
            let response = channel.send_with(request, Timeouts::stream(Duration::MAX)).await?;
            let broken = |source| CallError::Broken {
                target: process.to_owned(),
                nothing_sent: false,
                source,
            };
            if !response.status().is_success() {
                return Err(broken(format!("it answered {}", response.status()).into()));
            }

            body::collect(response.into_body(), usize::MAX)
                .await
                .map_err(|error| broken(error.into()))
        })
    }

    /// Answers the message of another runtime for the service at `path`.
    pub(crate) async fn answer_runtime(
        &self,
        path: &str,
        message: Body,
    ) -> Result<Response<Body>, CallError> {
        let service = self
            .service(path.trim_start_matches('/'))
            .ok_or_else(|| CallError::Away { app: path.to_owned() })?;
        let message = body::collect(message, usize::MAX)
            .await
            .map_err(|error| CallError::RequestBody(error.into()))?;
        Ok(Response::new(body::full(service.answer(message).await)))
    }

    fn service(&self, name: &str) -> Option<Arc<dyn RuntimeService>> {
        self.services.load().get(name)?.upgrade()
    }
}
