//! Notifies an app of configuration changes by HTTP callback, one request per key.
//!
//! A request without a response is retried with the latest values until the app accepts them. After a 4xx response that
//! change is not sent again, unless the status asks for a later attempt.

use super::{Item, feeds::Feed, follower::ComponentFollower};
use crate::Version;
use http::{HeaderValue, Method, Request, StatusCode, header::CONTENT_TYPE};
use outrigger_calls::{AppChannel, CallError, body};
use outrigger_kernel::{Deadline, World};
use outrigger_resilience::Backoff;
use outrigger_resources::spellings::url::segment;
use outrigger_server::{
    metrics::{AppMetrics, Served},
    names,
    trace::Started,
};
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Timeout of one callback.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff between retries of a callback.
const RETRY_BACKOFF: Backoff =
    Backoff::EqualJitter { base: Duration::from_millis(100), max: Duration::from_secs(10) };
/// The 4xx statuses that say nothing against the change itself. An app's rate limiter or server sends them.
const TRY_LATER: [StatusCode; 3] =
    [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_EARLY, StatusCode::TOO_MANY_REQUESTS];

pub(super) struct AppCaller {
    pub(super) world: Arc<dyn World>,
    pub(super) app: Arc<AppChannel>,
    pub(super) metrics: AppMetrics,
    pub(super) store: Arc<str>,
}

impl AppCaller {
    /// Notifies the app of changes until `feed` ends.
    pub(super) async fn run(self, mut follower: ComponentFollower, feed: Feed) {
        tokio::select! {
            () = feed.ended.cancelled() => {}
            () = self.notify_all(&mut follower, &feed.id) => {}
        }
    }

    async fn notify_all(&self, follower: &mut ComponentFollower, id: &str) {
        let mut pending = BTreeMap::new();
        let mut failures = 0_u32;
        loop {
            if pending.is_empty() {
                failures = 0;
                pending = follower.changed().await;
            } else {
                failures = failures.saturating_add(1);
                let pause = self.world.sleep(RETRY_BACKOFF.delay(failures, self.world.random()));
                tokio::select! {
                    () = pause => {}
                    newer = follower.changed() => pending.extend(newer),
                }
            }

            let mut failed = BTreeMap::new();
            for (key, version) in std::mem::take(&mut pending) {
                if !self.notify(id, &key, &version).await {
                    failed.insert(key, version);
                }
            }
            pending = failed;
        }
    }

    /// Notifies the app of one key. Returns false if the callback has to be retried.
    async fn notify(&self, id: &str, key: &str, version: &Version) -> bool {
        let (answer, refused) = match self.call(id, key, version).await {
            Ok(status) if status.is_success() => return true,
            Ok(status) => {
                (status.to_string(), status.is_client_error() && !TRY_LATER.contains(&status))
            }
            Err(error) => (error.to_string(), false),
        };

        let store = &*self.store;
        if refused {
            tracing::warn!(store, key, answer, "the app rejected a configuration update");
        } else {
            tracing::info!(store, key, answer, "a configuration update is sent to the app again");
        }
        refused
    }

    async fn call(&self, id: &str, key: &str, version: &Version) -> Result<StatusCode, CallError> {
        let items = BTreeMap::from([(key, Item::from(version.clone()))]);
        let content = json!({ "id": id, "items": items }).to_string();
        let path = format!("/configuration/{}/{}", segment(&self.store), segment(key));
        let started = Started::now(&*self.world);
        let sent = content.len();
        let mut request = Request::new(body::full(content));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = path.parse().unwrap_or_default();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(names::JSON));

        let deadline = Deadline::after(&*self.world, CALLBACK_TIMEOUT);
        let status = self.app.send(request, deadline).await?.status();
        self.metrics.app_called(&Served {
            method: &Method::POST,
            path: "configuration",
            status,
            request_bytes: u64::try_from(sent).ok(),
            response_bytes: None,
            took: started.elapsed(&*self.world),
        });
        Ok(status)
    }
}
