//! Configuration operations shared by HTTP and gRPC: get, subscribe, update, history.

use super::{
    callback::AppCaller,
    component::ConfigurationComponent,
    feeds::{Callback, Feed, OpenFeedError},
    follower::ComponentFollower,
};
use crate::{
    ApplyError, Change, GetError, Signature, Version,
    api::{Feeds, codes},
    metrics,
};
use http::StatusCode;
use outrigger_kernel::Deadline;
use outrigger_keyspace::StoreFault;
use outrigger_server::{
    Host, components,
    errors::{Entry, Fault, malformed},
};
use std::{collections::BTreeMap, fmt::Display, sync::Arc};
use tokio_util::sync::CancellationToken;
use tonic::Code;

/// The capabilities of an embedded configuration store.
pub const CAPABILITIES: &[&str] = &["WRITE", "HISTORY", "TRANSACTIONAL"];

/// A configuration store, bound to one app.
pub(super) struct ConfigurationStore<'a> {
    host: &'a Host,
    component: Arc<ConfigurationComponent>,
}

/// Finds the store called `name`.
pub(super) fn find<'a>(host: &'a Host, name: &str) -> Result<ConfigurationStore<'a>, Fault> {
    let entries = [&codes::CONFIGURATION_NOT_CONFIGURED, &codes::CONFIGURATION_NOT_FOUND];
    let all = host.components.load();
    let component = components::find(&all, "configuration", name, entries)?;
    Ok(ConfigurationStore { host, component })
}

impl ConfigurationStore<'_> {
    /// Reads the values of `keys`, or of all keys if `keys` is empty.
    pub(super) async fn get(&self, keys: &[String]) -> Result<BTreeMap<String, Version>, Fault> {
        let result = self.counted("get", self.component.store.get(keys)).await;
        result.map_err(|error| get_fault(&self.component, &error, &codes::CONFIGURATION_GET))
    }

    /// The versions of a key, newest first.
    pub(super) async fn history(&self, key: &str, limit: usize) -> Result<Vec<Version>, Fault> {
        let result = self.counted("history", self.component.store.history(key, limit)).await;
        result.map_err(|error| get_fault(&self.component, &error, &codes::CONFIGURATION_GET))
    }

    /// Applies the changes atomically.
    pub(super) async fn apply(
        &self,
        changes: &[Change],
        signature: &Signature,
        deadline: Deadline,
    ) -> Result<BTreeMap<String, Version>, Fault> {
        let applying = self.component.store.apply(changes, signature, deadline);
        let result = self.counted("set", Box::pin(applying)).await;
        result.map_err(|error| apply_fault(&self.component, &error))
    }

    /// Subscribes to `keys` (all if empty) until `until` is cancelled or the feed is ended by its id.
    pub(super) async fn follow(
        &self,
        keys: &[String],
        until: CancellationToken,
    ) -> Result<(ComponentFollower, Feed), Fault> {
        let follower = self.follower(keys).await?;
        let feed =
            Feeds::of(self.host).open(&*self.host.world, until, None).map_err(|_| too_many())?;
        Ok((follower, feed))
    }

    /// Subscribes to `keys` with callbacks to the app, and returns the subscription id. If the app has a subscription
    /// to the same keys, returns the id of that one.
    pub(super) async fn subscribe_with_callback(&self, keys: &[String]) -> Result<String, Fault> {
        let Self { host, component } = self;
        let refused = |message: &str| Fault::new(&codes::CONFIGURATION_SUBSCRIBE, message);
        let Some(app) = &host.app else {
            return Err(refused("there is no app to notify of changes: it was given no port"));
        };
        if host.settings.app.is_grpc() {
            return Err(refused("an app that speaks gRPC subscribes over gRPC"));
        }

        let follower = self.follower(keys).await?;
        let callback =
            Callback { name: Arc::clone(&component.name), keys: keys.iter().cloned().collect() };
        let feed =
            match Feeds::of(host).open(&*host.world, CancellationToken::new(), Some(callback)) {
                Ok(feed) => feed,
                Err(OpenFeedError::Open(id)) => return Ok(id),
                Err(OpenFeedError::TooMany) => return Err(too_many()),
            };

        let id = feed.id.clone();
        let caller = AppCaller {
            world: Arc::clone(&host.world),
            app: Arc::clone(app),
            metrics: host.metrics.clone(),
            store: Arc::clone(&component.name),
        };
        let _task = host.world.spawn("configuration", Box::pin(caller.run(follower, feed)));
        Ok(id)
    }

    async fn follower(&self, keys: &[String]) -> Result<ComponentFollower, Fault> {
        let follower = self.counted("subscribe", self.component.store.follow(keys)).await;
        let follower = follower
            .map_err(|error| get_fault(&self.component, &error, &codes::CONFIGURATION_SUBSCRIBE))?;
        let name = Arc::clone(&self.component.name);
        let store = self.component.store.clone();
        Ok(ComponentFollower {
            name,
            store,
            follower,
            stores: Feeds::of(self.host).stores.subscribe(),
        })
    }

    async fn counted<T, E>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let component = (metrics::OPERATIONS, &self.component.name);
        self.host.metrics.counted(&*self.host.world, component, operation, work).await
    }
}

fn too_many() -> Fault {
    let message = "this app has too many configuration subscriptions; unsubscribe first";
    Fault::new(&codes::CONFIGURATION_SUBSCRIBE, message)
        .status(StatusCode::TOO_MANY_REQUESTS, Code::ResourceExhausted)
}

fn not_supported(store: &ConfigurationComponent, error: &dyn Display) -> Fault {
    let message = format!("configuration store {}: {error}", store.name);
    Fault::new(&codes::CONFIGURATION_NOT_SUPPORTED, message)
}

pub(crate) fn get_fault(
    store: &ConfigurationComponent,
    error: &GetError,
    entry: &'static Entry,
) -> Fault {
    match error {
        GetError::Key(_) | GetError::TooManyKeys { .. } => malformed(&error.to_string()),
        GetError::Unsupported => not_supported(store, error),
        GetError::Store(failure) if failure.lacks_majority() => {
            Fault::new(entry, "").of_store(failure)
        }
        GetError::AnswerTooLarge | GetError::Store(_) => {
            Fault::new(entry, format!("configuration store {}: {error}", store.name))
        }
    }
}

pub(crate) fn apply_fault(store: &ConfigurationComponent, error: &ApplyError) -> Fault {
    let failed = |entry| Fault::new(entry, format!("configuration store {}: {error}", store.name));
    match error {
        ApplyError::Unsupported => not_supported(store, error),
        ApplyError::Version { .. } => failed(&codes::CONFIGURATION_VERSION),
        ApplyError::NoSuchVersion { .. }
        | ApplyError::Key(_)
        | ApplyError::Twice { .. }
        | ApplyError::TooMany { .. }
        | ApplyError::ValueTooLarge { .. }
        | ApplyError::TooLarge { .. }
        | ApplyError::NoteTooLong => malformed(&error.to_string()),
        ApplyError::TooLate | ApplyError::Store(StoreFault::Elapsed | StoreFault::Contended) => {
            failed(&codes::CONFIGURATION_SET)
                .status(StatusCode::GATEWAY_TIMEOUT, Code::DeadlineExceeded)
        }
        ApplyError::Store(failure) => {
            failed(&codes::CONFIGURATION_SET).of_store_or_unavailable(failure)
        }
    }
}
