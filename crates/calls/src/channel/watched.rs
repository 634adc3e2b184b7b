//! The outcomes of the calls that reach an app, as its own runtime sees them.

use crate::{
    Body, CallError, WorkKind,
    grpc_wire::GRPC_STATUS,
    identity::{RequestIdentity, lacks_route},
    observed_body::observed,
    work_watch::CallWatch,
};
use http::{HeaderMap, Response};
use outrigger_kernel::{Mono, World};
use std::{sync::Arc, time::Duration};

/// A call whose caller gives up after this time, without a response or the rest of one, has failed.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// One call. It is reported when this is dropped, so also if its caller has given up.
pub(crate) struct Watched {
    watch: Option<Arc<dyn CallWatch>>,
    open: Option<Box<dyn Send + Sync>>,
    world: Arc<dyn World>,
    began: Mono,
    took: Option<Duration>,
    has_failed: bool,
    kind: WorkKind,
}

/// Whether the gRPC status is one of unknown, deadline exceeded, unimplemented, internal, unavailable and data loss.
fn is_failure(headers: &HeaderMap) -> bool {
    headers.get(GRPC_STATUS).is_some_and(|code| {
        ["2", "4", "12", "13", "14", "15"].iter().any(|failure| code == failure)
    })
}

/// Whether a response below 500 neither completes the step of a saga nor is the app's decision against it.
fn stops_saga(response: &Response<Body>) -> bool {
    // Permission denied, resource exhausted and unauthenticated.
    let by_grpc = response
        .headers()
        .get(GRPC_STATUS)
        .is_some_and(|code| ["7", "8", "16"].iter().any(|refusal| code == refusal));
    by_grpc
        || lacks_route(response.status())
        || matches!(response.status().as_u16(), 300..=399 | 401 | 403 | 407 | 408 | 425 | 429)
}

impl Watched {
    /// `None` for a retry and a preview. They reach one version only, so the two would be compared on different calls.
    pub(crate) fn begin(
        watch: &Arc<dyn CallWatch>,
        headers: &HeaderMap,
        world: &Arc<dyn World>,
    ) -> Option<Box<Self>> {
        let identity = RequestIdentity::of(headers);
        if identity.is_retry() || headers.contains_key(crate::marks::VERSION) {
            return None;
        }

        let watch = watch.of_kind(identity.kind()).unwrap_or_else(|| Arc::clone(watch));
        Some(Box::new(Self {
            open: Some(watch.begin()),
            watch: Some(watch),
            world: Arc::clone(world),
            began: world.mono(),
            took: None,
            has_failed: false,
            kind: identity.kind(),
        }))
    }

    pub(crate) fn end(mut self: Box<Self>, result: &mut Result<Response<Body>, CallError>) {
        self.took = Some(self.world.mono().since(self.began));
        // A body without a length may be a stream.
        let has_length = result
            .as_ref()
            .is_ok_and(|response| response.headers().contains_key(http::header::CONTENT_LENGTH));
        if !has_length {
            self.open = None;
        }

        match result {
            Err(error) if error.nothing_sent() || matches!(error, CallError::RequestBody(_)) => {
                self.watch = None
            }
            Err(_) => self.has_failed = true,
            Ok(response)
                if response.status().is_server_error()
                    || is_failure(response.headers())
                    || self.kind == WorkKind::SagaSteps && stops_saga(response) =>
            {
                self.has_failed = true
            }
            Ok(response) => {
                let body = std::mem::take(response.body_mut());
                *response.body_mut() = observed(body, move |frame, is_last| {
                    if is_last {
                        self.open = None;
                    }
                    self.has_failed |= match frame {
                        Some(Ok(frame)) => frame.trailers_ref().is_some_and(is_failure),
                        Some(Err(_)) => true,
                        None => false,
                    };
                });
            }
        }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            let age = self.world.mono().since(self.began);
            let waited = age.saturating_sub(self.took.unwrap_or_default());
            let is_abandoned = self.open.is_some() && waited >= ABANDONED_AFTER;
            watch.end(self.took.unwrap_or(age), self.has_failed || is_abandoned);
        }
    }
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn a_response_whose_rest_is_given_up_on_has_failed() {
    use http_body_util::BodyExt;
    use parking_lot::Mutex;

    #[derive(Default)]
    struct Ends(Mutex<Vec<bool>>);

    impl CallWatch for Ends {
        fn begin(&self) -> Box<dyn Send + Sync> {
            Box::new(())
        }

        fn end(&self, _: Duration, has_failed: bool) {
            self.0.lock().push(has_failed);
        }
    }

    let world: Arc<dyn World> = outrigger_sim::SimWorld::new(1);
    let ends: Arc<Ends> = Arc::default();
    for is_read in [true, false] {
        let watched = Watched::begin(&(Arc::clone(&ends) as _), &HeaderMap::new(), &world).unwrap();
        let response =
            Response::builder().header("content-length", 2).body(crate::body::full("ok"));
        let mut result = Ok(response.unwrap());
        watched.end(&mut result);
        world.sleep(2 * ABANDONED_AFTER).await;
        if is_read {
            result.unwrap().into_body().collect().await.unwrap();
        }
    }
    assert_eq!(*ends.0.lock(), [false, true]);
}
