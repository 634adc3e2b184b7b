//! The outcomes of the calls that reach an app, as its own runtime sees them.

use super::{grpc::GRPC_STATUS, observed};
use crate::{Body, CallError};
use http::{HeaderMap, Response};
use outrigger_kernel::{Mono, World};
use std::{sync::Arc, time::Duration};

/// Is told of each call of an app.
pub trait CallWatch: Send + Sync {
    /// A call begins. The result is dropped when its response does.
    fn begin(&self) -> Box<dyn Send + Sync>;

    /// A call has ended. Its response `took` so long to begin.
    fn end(&self, took: Duration, has_failed: bool);
}

/// One call. It is reported when this is dropped, so also if its caller has given up.
pub(crate) struct Watched {
    watch: Option<Arc<dyn CallWatch>>,
    open: Option<Box<dyn Send + Sync>>,
    world: Arc<dyn World>,
    began: Mono,
    took: Option<Duration>,
    has_failed: bool,
}

/// Whether the gRPC status is one of unknown, deadline exceeded, unimplemented, internal, unavailable and data loss.
fn is_failure(headers: &HeaderMap) -> bool {
    headers
        .get(GRPC_STATUS)
        .is_some_and(|code| ["2", "4", "12", "13", "14", "15"].iter().any(|it| code == it))
}

impl Watched {
    pub(crate) fn begin(watch: Arc<dyn CallWatch>, world: &Arc<dyn World>) -> Box<Self> {
        Box::new(Self {
            open: Some(watch.begin()),
            watch: Some(watch),
            world: Arc::clone(world),
            began: world.mono(),
            took: None,
            has_failed: false,
        })
    }

    pub(crate) fn end(mut self: Box<Self>, result: &mut Result<Response<Body>, CallError>) {
        (self.open, self.took) = (None, Some(self.world.mono().since(self.began)));
        match result {
            Err(error) if error.nothing_sent() || matches!(error, CallError::RequestBody(_)) => {
                self.watch = None
            }
            Err(_) => self.has_failed = true,
            Ok(response)
                if response.status().is_server_error() || is_failure(response.headers()) =>
            {
                self.has_failed = true
            }
            Ok(response) => {
                let body = std::mem::take(response.body_mut());
                *response.body_mut() = observed(body, move |frame, _| {
                    self.has_failed |= frame.as_ref().is_some_and(|it| {
                        it.as_ref().map_or(true, |it| it.trailers_ref().is_some_and(is_failure))
                    });
                });
            }
        }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.end(
                self.took.unwrap_or_else(|| self.world.mono().since(self.began)),
                self.has_failed,
            );
        }
    }
}
