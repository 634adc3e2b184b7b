//! Lock store components and the operations that HTTP and gRPC share: key prefix, metrics, and mapping of lock errors to
//! API errors.

use crate::{api::codes, metrics};
use http::StatusCode;
use outrigger_coordination::{AnyLocks, Groups, Held, LockError, LockRequest, Locks, Released};
use outrigger_kernel::Deadline;
use outrigger_server::{
    Component, Host, components,
    errors::{Entry, Fault, malformed},
    key_prefix::KeyPrefix,
    scoping::Scoping,
};
use std::{fmt::Display, sync::Arc, time::Duration};
use tonic::Code;

/// The capabilities of an embedded lock store.
pub const LOCK_CAPABILITIES: &[&str] =
    &["FENCING", "RENEW", "WAIT", "SHARED", "REENTRANT", "SESSIONS", "BARRIERS", "GROUPS"];

/// A lock store.
#[derive(Debug)]
pub struct LockComponent {
    /// The component's name.
    pub name: Arc<str>,
    /// The backing store.
    pub locks: AnyLocks,
    /// The key prefix of resource and group names.
    pub prefix: KeyPrefix,
}

impl Component for LockComponent {}

/// What `keyPrefix: namespace` means without a [`Scoping`]. Dapr's locks have no namespace prefix, and take the word literally.
pub(super) fn unscoped_prefix() -> KeyPrefix {
    KeyPrefix::Literal("namespace".to_owned())
}

/// A lock store, bound to one app.
pub(crate) struct LockStore<'a> {
    host: &'a Host,
    pub(crate) component: Arc<LockComponent>,
    prefix: KeyPrefix,
}

impl<'a> LockStore<'a> {
    /// Finds the store called `name`.
    pub(crate) fn find(host: &'a Host, name: &str) -> Result<Self, Fault> {
        let entries = [&codes::LOCK_NOT_CONFIGURED, &codes::LOCK_NOT_FOUND];
        let components = host.components.load();
        let component: Arc<LockComponent> = components::find(&components, "lock", name, entries)?;
        let prefix = match components.of::<Scoping>().get(name).map(|scoping| scoping.applies()) {
            None | Some(Ok(true)) => component.prefix.clone(),
            Some(Ok(false)) => unscoped_prefix(),
            Some(Err(why)) => {
                return Err(Fault::new(&codes::LOCK_TAKE, format!("lock store {name}: {why}")));
            }
        };
        Ok(Self { host, component, prefix })
    }

    /// The name of a resource or group with its key prefix.
    pub(crate) fn physical(&self, name: &str) -> Result<String, Fault> {
        let Self { host, component, prefix } = self;
        let physical = prefix.physical(&host.app_id, &host.namespace, &component.name, name);
        physical.map_err(|error| {
            malformed(&format!("{name:?} cannot be the name of a lock or a group: {error}"))
        })
    }

    /// What the names of this app's locks and groups begin with.
    pub(crate) fn prefix(&self) -> String {
        let Self { host, component, prefix } = self;
        prefix.start(&host.app_id, &host.namespace, &component.name)
    }

    /// The name that this app has for a stored one; `None` if it is another app's.
    pub(crate) fn own_name(&self, physical: &str) -> Option<String> {
        let Self { host, component, prefix } = self;
        prefix.strip(&host.app_id, &host.namespace, &component.name, physical).map(str::to_owned)
    }

    /// The embedded locks, for a `feature` that external lock stores lack.
    pub(crate) fn embedded(&self, feature: &'static str) -> Result<&Locks, Fault> {
        let locks = self.component.locks.embedded(feature);
        locks.map_err(|error| self.fault(&codes::LOCK_NOT_SUPPORTED, &error))
    }

    /// The groups of this store.
    pub(crate) fn groups(&self) -> Result<Groups, Fault> {
        self.embedded("groups").map(Locks::groups)
    }

    /// Runs an operation on the store and records its metrics.
    pub(crate) async fn counted<T, E>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let component = (metrics::OPERATIONS, &self.component.name);
        self.host.metrics.counted(&*self.host.world, component, operation, work).await
    }

    /// Builds the API error of a failed operation on the store.
    pub(crate) fn fault(&self, entry: &'static Entry, error: &dyn Display) -> Fault {
        Fault::new(entry, format!("lock store {}: {error}", self.component.name))
    }
}

/// Acquires a lock, waiting in its queue until `until` if that is given; `None` if it was not acquired.
pub(super) async fn acquire(
    store: &LockStore<'_>,
    request: LockRequest,
    until: Option<Deadline>,
    deadline: Deadline,
) -> Result<Option<Held>, Fault> {
    let locks = &store.component.locks;
    let acquiring = async {
        match until {
            None => locks.try_acquire(&request, deadline).await,
            Some(until) => none_on_timeout(locks.acquire(&request, until.earliest(deadline)).await),
        }
    };
    run(store, "try_lock", &codes::LOCK_TAKE, Box::pin(acquiring)).await
}

/// Releases a lock.
pub(super) async fn release(
    store: &LockStore<'_>,
    resource: &str,
    owner: &str,
    token: Option<u64>,
    deadline: Deadline,
) -> Result<Released, Fault> {
    let resource = store.physical(resource)?;
    let releasing = store.component.locks.release((&resource, owner), token, deadline);
    run(store, "unlock", &codes::LOCK_RELEASE, Box::pin(releasing)).await
}

/// Maps a timeout to `None`.
pub(super) fn none_on_timeout<T>(result: Result<T, LockError>) -> Result<Option<T>, LockError> {
    match result {
        Err(LockError::TimedOut) => Ok(None),
        result => result.map(Some),
    }
}

/// Runs a lock or barrier operation, records its metrics and maps its error.
pub(super) async fn run<T>(
    store: &LockStore<'_>,
    operation: &'static str,
    entry: &'static Entry,
    work: impl Future<Output = Result<T, LockError>>,
) -> Result<T, Fault> {
    store.counted(operation, work).await.map_err(|error| {
        let fault = |entry| store.fault(entry, &error);
        match error {
            LockError::Resource(_)
            | LockError::Owner(_)
            | LockError::Ttl(_)
            | LockError::Permits(_)
            | LockError::Parties(_) => malformed(&error.to_string()),
            LockError::Unsupported(_) => fault(&codes::LOCK_NOT_SUPPORTED),
            LockError::SessionGone => fault(&codes::SESSION_GONE),
            LockError::Deadlock(_) => fault(&codes::LOCK_DEADLOCK),
            LockError::TooManyWaiting | LockError::TooManySharing => fault(entry)
                .status(StatusCode::SERVICE_UNAVAILABLE, Code::ResourceExhausted)
                .retry_after(Duration::from_secs(1)),
            LockError::TimedOut => {
                fault(entry).status(StatusCode::GATEWAY_TIMEOUT, Code::DeadlineExceeded)
            }
            LockError::Store(ref failure) => fault(entry).of_store(failure),
        }
    })
}
