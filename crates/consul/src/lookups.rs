//! The [`Source`] of each app that is called.
//!
//! The caller of a source keeps its last result through failures, backs off, and asks at most once a second. That is also the
//! rate limit that Consul asks of blocking queries. A blocking query here only signals a change: the lookup that follows it
//! supplies the next index, so an index that has gone backwards is never waited on twice.

use crate::{
    agent::{Agent, AgentError, AgentRequest, REQUEST_TIMEOUT},
    catalog::{CatalogError, Listing},
    settings::query::QuerySettings,
};
use outrigger_calls::discovery::{AppSources, Endpoint, FindError, Found, Source};
use outrigger_kernel::{AppName, BoxFuture, Mono, World};
use outrigger_resources::spellings::url::segment;
use parking_lot::Mutex;
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// The most blocking queries of one resolver. Each holds one of the 200 connections that an agent allows a host by default.
pub(crate) const WATCHES_MAX: usize = 16;
/// How often an app without a blocking query is polled: while it is called, and while it is not.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long the result for a watched app is valid, unless its blocking query ends first.
const WATCHED_FOR: Duration = Duration::from_secs(300);
/// How long the last instances of an app are kept after Consul has stopped listing any. An agent that restarts takes its
/// services out of the catalog until it has joined again.
const UNLISTED_GRACE: Duration = Duration::from_secs(30);
/// The agent lengthens a wait by a random part of up to this fraction.
const WAIT_JITTER_DIVISOR: u32 = 16;

/// The apps whose last lookup has failed, as `id.namespace`, each with the cause.
pub type FailingLookups = BTreeMap<String, String>;

#[derive(Debug, thiserror::Error)]
enum LookupError {
    #[error(transparent)]
    Agent(#[from] AgentError),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// The sources of all apps. Clones share the limit on watches and the list of failures.
#[derive(Clone)]
pub(crate) struct Lookups(Arc<Shared>);

struct Shared {
    settings: QuerySettings,
    agent: Arc<dyn Agent>,
    world: Arc<dyn World>,
    watches: Arc<Semaphore>,
    failing: watch::Sender<FailingLookups>,
}

impl Lookups {
    pub(crate) fn new(
        settings: QuerySettings,
        agent: Arc<dyn Agent>,
        world: Arc<dyn World>,
    ) -> Self {
        let watches = Arc::new(Semaphore::new(WATCHES_MAX));
        let failing = watch::Sender::new(FailingLookups::new());
        Self(Arc::new(Shared { settings, agent, world, watches, failing }))
    }

    pub(crate) fn failing(&self) -> watch::Receiver<FailingLookups> {
        self.0.failing.subscribe()
    }
}

impl AppSources for Lookups {
    fn source(&self, app_id: &str, namespace: &str) -> Option<Arc<dyn Source>> {
        // No app has such an id, and the agent would take it for another path.
        if app_id.is_empty() || app_id.contains(['.', '/']) {
            return None;
        }
        Some(Arc::new(AppSource {
            shared: Arc::clone(&self.0),
            path: format!("/v1/health/service/{}", segment(app_id)),
            address: AppName::new(namespace, app_id).address(),
            namespace: namespace.to_owned(),
            state: Mutex::default(),
        }))
    }
}

impl fmt::Debug for Lookups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0.agent, f)
    }
}

/// The instances of one app.
struct AppSource {
    shared: Arc<Shared>,
    path: String,
    address: String,
    namespace: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The instances of the last listing; `None` while the app is not known to Consul.
    instances: Option<Vec<Endpoint>>,
    /// Since when Consul has responded without listing the app, during the grace period.
    unlisted_since: Option<Mono>,
    /// Only a listed app is watched, so that misspelt names take no watches from the others.
    watch: Option<Watch>,
}

struct Watch {
    /// The version of the last listing.
    index: u64,
    permit: OwnedSemaphorePermit,
}

impl AppSource {
    fn request(&self) -> AgentRequest {
        let settings = &self.shared.settings;
        let mut request = AgentRequest::get(self.path.clone());
        request.parameters.clone_from(&settings.parameters);
        request.token.clone_from(&settings.token);
        request
    }

    async fn look_up(&self) -> Result<Found, LookupError> {
        let settings = &self.shared.settings;
        let mut request = self.request();
        // The agent's cache may not have the change yet that a blocking query has reported.
        let is_watched = self.state.lock().watch.is_some();
        if settings.uses_agent_cache && !is_watched {
            request.parameters.push("cached".to_owned());
            request.cache_control.clone_from(&settings.cache_control);
        }

        let response = self.shared.agent.send(request).await?;
        Ok(match Listing::read(&response, &self.namespace, &settings.port_key)? {
            Listing::Listed(instances) => self.listed(instances, response.index),
            Listing::Unlisted => self.unlisted(),
        })
    }

    fn listed(&self, endpoints: Vec<Endpoint>, index: Option<u64>) -> Found {
        let mut state = self.state.lock();
        state.instances = Some(endpoints.clone());
        state.unlisted_since = None;

        let earlier = state.watch.take();
        if let Some(index) = index
            && self.shared.settings.wait.is_some()
        {
            let free = || Arc::clone(&self.shared.watches).try_acquire_owned().ok();
            let permit = earlier.map(|watch| watch.permit).or_else(free);
            // A query with the index 0 would not block.
            state.watch = permit.map(|permit| Watch { index: index.max(1), permit });
        }
        let valid_for = if state.watch.is_some() { WATCHED_FOR } else { POLL_INTERVAL };
        Found { endpoints, valid_for: Some(valid_for) }
    }

    fn unlisted(&self) -> Found {
        let now = self.shared.world.mono();
        let mut state = self.state.lock();
        state.watch = None;
        let since = *state.unlisted_since.get_or_insert(now);
        if now.since(since) >= UNLISTED_GRACE {
            state.instances = None;
        }
        let endpoints = state.instances.clone().unwrap_or_default();
        Found { endpoints, valid_for: Some(POLL_INTERVAL) }
    }

    /// Waits until the listing has changed since `index`, or for `wait`.
    async fn block(&self, index: u64, wait: Duration) {
        let mut request = self.request();
        request.parameters.push(format!("index={index}"));
        request.parameters.push(format!("wait={}ms", wait.as_millis()));
        request.timeout = wait + wait / WAIT_JITTER_DIVISOR + REQUEST_TIMEOUT;
        // The lookup that follows reports an agent that keeps failing.
        if let Err(error) = self.shared.agent.send(request).await {
            tracing::debug!(app = self.address, %error, "a blocking query has failed");
        }
    }

    fn clear_failure(&self) {
        self.shared.failing.send_if_modified(|failing| failing.remove(&self.address).is_some());
    }

    fn record_failure(&self, cause: &str) {
        // The grace period counts only time in which Consul responds.
        self.state.lock().unlisted_since = None;
        self.shared.failing.send_if_modified(|failing| {
            failing.insert(self.address.clone(), cause.to_owned()).as_deref() != Some(cause)
        });
    }
}

impl Source for AppSource {
    fn find(&self) -> BoxFuture<'_, Result<Found, FindError>> {
        Box::pin(async move {
            let found = self.look_up().await.map_err(|error| FindError(error.to_string()));
            match &found {
                Ok(_) => self.clear_failure(),
                Err(FindError(cause)) => self.record_failure(cause),
            }
            found
        })
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        let state = self.state.lock();
        match (&state.watch, self.shared.settings.wait) {
            (Some(watch), Some(wait)) => Box::pin(self.block(watch.index, wait)),
            _ if state.instances.is_some() => self.shared.world.sleep(IDLE_POLL_INTERVAL),
            _ => Box::pin(std::future::pending()),
        }
    }
}

impl Drop for AppSource {
    fn drop(&mut self) {
        self.clear_failure();
    }
}

impl fmt::Debug for AppSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.shared.agent)
    }
}
