//! Configuration operations shared by HTTP and gRPC: get, subscribe, update, history.

use super::{
    callback::AppCaller,
    feeds::{Callback, Feed, NoFeed},
};
use crate::{
    components,
    errors::{Entry, Fault, catalogue, malformed},
    host::Host,
    metrics::ComponentKind,
};
use http::StatusCode;
use outrigger_configuration::{
    AnyFollower, AnyStore, ApplyError, Change, GetError, Signature, Version, flags::Flags,
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::StoreFault;
use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;
use tonic::Code;

/// What every configuration store here can do.
pub const CAPABILITIES: &[&str] = &["WRITE", "HISTORY", "TRANSACTIONAL"];

/// A configuration store.
#[derive(Debug)]
pub struct ConfigurationComponent {
    /// Its name.
    pub name: Arc<str>,
    /// The backing store.
    pub store: AnyStore,
    /// Its feature flags: in the embedded store, also where another system keeps the values.
    pub flags: Arc<Flags>,
}

/// A configuration store, bound to one app.
pub(super) struct ConfigurationStore<'a> {
    host: &'a Host,
    component: Arc<ConfigurationComponent>,
}

/// The store called `name`.
pub(super) fn find<'a>(host: &'a Host, name: &str) -> Result<ConfigurationStore<'a>, Fault> {
    let entries = [&catalogue::CONFIGURATION_NOT_CONFIGURED, &catalogue::CONFIGURATION_NOT_FOUND];
    let all = host.components.load();
    let component =
        components::find(&all, |all| &all.configurations, "configuration", name, entries)?;
    Ok(ConfigurationStore { host, component })
}

impl ConfigurationStore<'_> {
    /// The values of `keys`; of all where none is named.
    pub(super) async fn get(&self, keys: &[String]) -> Result<BTreeMap<String, Version>, Fault> {
        let answer = self.counted("get", self.component.store.get(keys)).await;
        answer.map_err(|error| unread(&self.component, &error, &catalogue::CONFIGURATION_GET))
    }

    /// The versions of a key, newest first.
    pub(super) async fn history(&self, key: &str, limit: usize) -> Result<Vec<Version>, Fault> {
        let answer = self.counted("history", self.component.store.history(key, limit)).await;
        answer.map_err(|error| unread(&self.component, &error, &catalogue::CONFIGURATION_GET))
    }

    /// Makes changes, all or none.
    pub(super) async fn apply(
        &self,
        changes: &[Change],
        signature: &Signature,
        deadline: Deadline,
    ) -> Result<BTreeMap<String, Version>, Fault> {
        let applying = self.component.store.apply(changes, signature, deadline);
        let answer = self.counted("set", Box::pin(applying)).await;
        answer.map_err(|error| unchanged(&self.component, &error))
    }

    /// Follows `keys` (all where none is named) until `until`, or until the feed is ended by its id.
    pub(super) async fn follow(
        &self,
        keys: &[String],
        until: CancellationToken,
    ) -> Result<(AnyFollower, Feed), Fault> {
        let follower = self.follower(keys).await?;
        let feed = self.host.feeds.open(&*self.host.world, until, None).map_err(|_| too_many())?;
        Ok((follower, feed))
    }

    /// Follows `keys` by calling the app back; answers the id that ends it. For an app that is called back for them already it
    /// is the same id.
    pub(super) async fn call_back(&self, keys: &[String]) -> Result<String, Fault> {
        let Self { host, component } = self;
        let refused = |message: &str| Fault::new(&catalogue::CONFIGURATION_SUBSCRIBE, message);
        let Some(app) = &host.app else {
            return Err(refused("there is no app to notify of changes: it was given no port"));
        };
        if host.settings.app.is_grpc() {
            return Err(refused("an app that speaks gRPC subscribes over gRPC"));
        }
        let follower = self.follower(keys).await?;
        let callback = Callback {
            name: Arc::clone(&component.name),
            store: component.store.clone(),
            keys: keys.iter().cloned().collect(),
        };
        let feed = match host.feeds.open(&*host.world, CancellationToken::new(), Some(callback)) {
            Ok(feed) => feed,
            Err(NoFeed::Open(id)) => return Ok(id),
            Err(NoFeed::TooMany) => return Err(too_many()),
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

    async fn follower(&self, keys: &[String]) -> Result<AnyFollower, Fault> {
        let follower = self.counted("subscribe", self.component.store.follow(keys)).await;
        follower
            .map_err(|error| unread(&self.component, &error, &catalogue::CONFIGURATION_SUBSCRIBE))
    }

    async fn counted<T, E>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let place = (ComponentKind::Configuration, &self.component.name);
        self.host.metrics.counted(&*self.host.world, place, operation, work).await
    }
}

fn too_many() -> Fault {
    let message = "this app follows configuration too many times at once; unsubscribe first";
    Fault::new(&catalogue::CONFIGURATION_SUBSCRIBE, message)
        .status(StatusCode::TOO_MANY_REQUESTS, Code::ResourceExhausted)
}

fn not_supported(store: &ConfigurationComponent, error: &dyn Display) -> Fault {
    let message = format!("configuration store {}: {error}", store.name);
    Fault::new(&catalogue::CONFIGURATION_NOT_SUPPORTED, message)
}

pub(crate) fn unread(
    store: &ConfigurationComponent,
    error: &GetError,
    entry: &'static Entry,
) -> Fault {
    match error {
        GetError::Key(_) | GetError::TooManyKeys { .. } => malformed(&error.to_string()),
        GetError::Elsewhere => not_supported(store, error),
        GetError::Store(failure) if failure.lacks_majority() => {
            Fault::new(entry, "").of_store(failure)
        }
        GetError::AnswerTooLarge | GetError::Store(_) => {
            Fault::new(entry, format!("configuration store {}: {error}", store.name))
        }
    }
}

pub(crate) fn unchanged(store: &ConfigurationComponent, error: &ApplyError) -> Fault {
    let failed = |entry| Fault::new(entry, format!("configuration store {}: {error}", store.name));
    match error {
        ApplyError::Elsewhere => not_supported(store, error),
        ApplyError::Version { .. } => failed(&catalogue::CONFIGURATION_VERSION),
        ApplyError::NoSuchVersion { .. }
        | ApplyError::Key(_)
        | ApplyError::Twice { .. }
        | ApplyError::TooMany { .. }
        | ApplyError::ValueTooLarge { .. }
        | ApplyError::TooLarge { .. }
        | ApplyError::NoteTooLong => malformed(&error.to_string()),
        ApplyError::TooLate | ApplyError::Store(StoreFault::Elapsed | StoreFault::Contended) => {
            failed(&catalogue::CONFIGURATION_SET)
                .status(StatusCode::GATEWAY_TIMEOUT, Code::DeadlineExceeded)
        }
        ApplyError::Store(failure @ StoreFault::Unavailable(_)) if !failure.lacks_majority() => {
            failed(&catalogue::CONFIGURATION_SET)
                .status(StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable)
                .retry_after(Duration::from_secs(1))
        }
        ApplyError::Store(failure) => failed(&catalogue::CONFIGURATION_SET).of_store(failure),
    }
}
