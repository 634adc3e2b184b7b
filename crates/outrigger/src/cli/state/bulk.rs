//! What the commands share that write many entries of a store while apps use it.

use crate::{cli::store::GRACE, launch};
use outrigger_command::{
    Context,
    failure::{Exit, Failure},
};
use outrigger_kernel::{Deadline, World};
use outrigger_node::{Node, left_out::node_settings, state_stores::OpenStateStore};
use outrigger_settings::{app::AppSettings, flags::Flags, node::ComponentsMode};
use outrigger_state::{
    AnyStore, ApplyError, Change, Concurrency, EncryptionMark, Item, Listed, Listing, Set, Ttl,
};
use std::{sync::Arc, time::Duration};

/// Maximum attempts for a page whose entries apps keep changing.
pub(super) const ATTEMPTS_MAX: u32 = 20;
/// How often progress is reported.
pub(super) const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// Timeout for writing a page.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `work` with a node that serves no app, and the settings of the app that `flags` describe.
pub(super) async fn with_node<T>(
    flags: &Flags,
    context: Context,
    work: impl AsyncFnOnce(&Node, &AppSettings) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let (layers, _) = flags.layers_in(&context)?;
    let launch = launch::one_app(&layers, &context.environment, &[])?;
    // An unreachable external system must not be replaced by the embedded store.
    let settings = node_settings(&layers, &context.environment, ComponentsMode::Real)?;
    let node = Node::open_enrolled(
        &[&launch.apps[0].settings.namespace],
        settings,
        context.environment,
        context.world,
        Arc::new(|_, _| {}),
    )
    .await?;
    node.open_store().await?;

    let done = work(&node, &launch.apps[0].settings).await;
    node.close_store(GRACE).await;
    done
}

/// The page of the store called `name` that follows `after`. It is smaller where values are large.
pub(super) async fn list(
    store: &OpenStateStore,
    name: &str,
    prefix: &str,
    after: Option<&str>,
) -> Result<Listing, Failure> {
    store.store.page(prefix, after).await.map_err(|error| failed(name, "read", &error))
}

/// The mark which says that the values with this `prefix` are encrypted, in the store of the component `name`.
pub(super) fn mark_of(
    store: &OpenStateStore,
    name: &str,
    prefix: &str,
    world: Arc<dyn World>,
) -> EncryptionMark {
    let encryption = store.encryption.clone();
    EncryptionMark::new(world, store.store.clone(), encryption, prefix.to_owned(), name)
}

/// Records in the store of the component `name` that it is encrypted. Without a primary key, removes that record.
pub(super) async fn update_mark(
    store: &OpenStateStore,
    name: &str,
    world: Arc<dyn World>,
) -> Result<(), Failure> {
    let deadline = Deadline::after(&*world, WRITE_TIMEOUT);
    let mark = mark_of(store, name, &store.prefix, world);
    let updated = if store.encryption.primary.is_some() {
        mark.before_write(deadline).await
    } else {
        mark.remove(deadline).await
    };
    updated.map_err(|error| failed(name, "written", &error))
}

/// The write that replaces `current` with `entry`, unless an app has changed it; `None` if the entry has expired meanwhile.
pub(super) fn rewrite(entry: &Listed, current: Option<&Item>, world: &dyn World) -> Option<Change> {
    let Item { data, content_type, expires_at, .. } = &entry.item;
    let left = expires_at.map(|at| at.since(world.wall()));
    if left.is_some_and(|left| left.is_zero()) {
        return None;
    }

    Some(Change::Set(Set {
        key: entry.key.clone(),
        data: data.clone(),
        content_type: content_type.clone(),
        etag: current.map(|current| current.etag.clone()),
        concurrency: Concurrency::IfAbsent,
        ttl: left.map_or(Ttl::Never, Ttl::After),
        ..Set::default()
    }))
}

/// Encrypts `changes` and applies them to the store called `name`. Returns `false` if an app has changed one of the entries.
pub(super) async fn write(
    store: &OpenStateStore,
    name: &str,
    mut changes: Vec<Change>,
    world: &dyn World,
) -> Result<bool, Failure> {
    if changes.is_empty() {
        return Ok(true);
    }
    store.encryption.encrypt(&mut changes).map_err(|error| failed(name, "written", &error))?;

    let deadline = Deadline::after(world, WRITE_TIMEOUT);
    let applied = match &store.store {
        AnyStore::External(store) => store.apply_bulk(changes, deadline).await,
        AnyStore::Embedded(store) => store.apply(changes, deadline).await.map(drop),
    };
    match applied {
        Ok(()) => Ok(true),
        Err(
            ApplyError::EtagMismatch { .. }
            | ApplyError::SomeEtagMismatch
            | ApplyError::MismatchInPart { .. },
        ) => Ok(false),
        Err(error) => Err(failed(name, "written", &error)),
    }
}

/// Decrypts the item at `key` of the store called `name`.
pub(super) fn decrypt(
    store: &OpenStateStore,
    name: &str,
    key: &str,
    item: Item,
) -> Result<Item, Failure> {
    let decrypted = store.encryption.decrypt(item);
    decrypted.map_err(|error| failed(name, "read", &format!("the value of {key:?}: {error}")))
}

pub(super) fn failed(store: &str, what: &str, why: &dyn std::fmt::Display) -> Failure {
    Failure::new("OUTR-0030", Exit::Failed, format!("{store} cannot be {what}")).why(why).help(
        "what was written stays; if the cause can be removed, run the same command again to go on",
    )
}
