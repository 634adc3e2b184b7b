//! [`Scope`]: keys of a state store that belong to another block, and that the state API cannot name.

use super::{
    StateComponent,
    operation::{JoinedCondition, StateStore, TRANSACT, WriteOptions, find},
    search::Search,
};
use crate::{
    AnyStore, Capabilities, Change, Item, KEY_SEPARATOR, KeyPrefix, PARTITION_KEY, StoredKey, codes,
};
use bytes::Bytes;
use outrigger_coordination::Fence;
use outrigger_kernel::{AppName, BoxFuture, Deadline};
use outrigger_keyspace::Space;
use outrigger_server::{
    Components, Host, errors::Fault, http::Exchange, scoping::Scoping, trace::Trace,
};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// The most entries of a page.
const PAGE: usize = 1_000;

/// The keys of an app that begin with one text, under the encryption, policy and metrics of their store.
pub struct Scope<'a>(StateStore<'a>);

impl AnyStore {
    /// How the keys of an app's [`Scope`]s begin. Only in the embedded store do they name its namespace.
    #[must_use]
    pub fn scope_prefix(&self, namespace: &str, app_id: &str) -> String {
        let namespace = if matches!(self, Self::Embedded(_)) { namespace } else { "" };
        outrigger_server::storage_name(namespace, app_id) + KEY_SEPARATOR
    }
}

impl StateComponent {
    /// How the keys of an app's [`Scope`]s begin in this one of its `components`, once its [`Scoping`] is decided.
    #[must_use]
    pub fn scope_prefix(&self, components: &Components, app: AppName<'_>) -> String {
        if Scoping::applies_to(components, &self.name) == Ok(false) {
            return self.store.scope_prefix(app.namespace(), app.id());
        }
        KeyPrefix::Namespace.start(app.id(), app.namespace(), &self.name)
    }
}

/// A page of keys with their items, and the token for the next page.
type Listing = (Vec<(String, Item)>, Option<String>);

impl<'a> Scope<'a> {
    /// The keys `APP||START...` of the store `name`, whatever its key prefix is. In an embedded store, `APP` has the namespace in front.
    ///
    /// # Errors
    /// If there is no such store, or its [`Scoping`] is undecided.
    pub fn open(host: &'a Host, trace: &'a Trace, name: &str, start: &str) -> Result<Self, Fault> {
        let mut store = find(host, trace, name)?.without_cache();
        let components = host.components.load();
        Scoping::applies_to(&components, name)
            .map_err(|why| Fault::new(&codes::STATE_GET, format!("state store {name}: {why}")))?;

        let scope = store.component.scope_prefix(&components, host.name()) + start;
        if store.component.store.is_partitioned() {
            // As in Dapr, the keys of an actor are in the partition `APP||TYPE||ID`.
            let partition = scope.strip_suffix(KEY_SEPARATOR).unwrap_or(&scope);
            let metadata = BTreeMap::from([(PARTITION_KEY.to_owned(), partition.to_owned())]);
            store.pass_metadata(&metadata);
        }
        store.scope = Some(scope);
        Ok(Self(store))
    }

    /// What its store can do.
    #[must_use]
    pub fn capabilities(&self) -> Capabilities {
        self.0.component.store.capabilities()
    }

    /// Whether its commits can have conditions on `space`.
    #[must_use]
    pub fn is_in(&self, space: &Space) -> bool {
        self.0.space().is_some_and(|own| Arc::ptr_eq(own.engine(), space.engine()))
    }

    /// Whether it is in shards, a Redis or a PostgreSQL where the actors of `actor_type` can have [fences](StoredKey::ActorFence).
    pub async fn takes_fences(&self, actor_type: &str) -> bool {
        let AnyStore::External(store) = self.0.store() else { return false };
        // Every shard takes such transactions.
        let Some(store) = store.guarded() else { return store.shards().is_some() };
        let app = &*self.0.host().app_id;
        let unused = |number| {
            StoredKey::ActorFence { app, actor_type, id: &format!("outrigger:probe-{number}") }
                .to_string()
        };
        store.takes_fences(&unused).await
    }

    /// The form of `key` in the store.
    #[must_use]
    pub fn physical(&self, key: &str) -> String {
        self.0.key_start() + key
    }

    /// The etag of `key`, even if its value cannot be decrypted.
    ///
    /// # Errors
    /// As the state API.
    pub fn etag<'f>(
        &'f self,
        key: &'f str,
        deadline: Deadline,
    ) -> BoxFuture<'f, Result<Option<String>, Fault>> {
        Box::pin(async move { Ok(self.0.get_stored(key, deadline).await?.map(|item| item.etag)) })
    }

    /// Reads one key.
    ///
    /// # Errors
    /// As the state API.
    pub fn get<'f>(
        &'f self,
        key: &'f str,
        deadline: Deadline,
    ) -> BoxFuture<'f, Result<Option<Item>, Fault>> {
        Box::pin(async move { self.0.get(key, deadline).await })
    }

    /// The page of entries at `token`, which is empty for the first, and the token of the next.
    ///
    /// # Errors
    /// As the state API.
    pub fn list<'f>(
        &'f self,
        token: &'f str,
        deadline: Deadline,
    ) -> BoxFuture<'f, Result<Listing, Fault>> {
        Box::pin(async move {
            let (found, next) = Search::new(&self.0, "", deadline)?.list(token, PAGE).await?;
            Ok((
                found
                    .into_iter()
                    .map(|(key, item)| Ok((key, item?)))
                    .collect::<Result<_, Fault>>()?,
                next,
            ))
        })
    }

    /// The change that sets `key` to a value with its content type, or else deletes it.
    ///
    /// # Errors
    /// As the state API.
    pub fn change(
        &self,
        key: &str,
        value: Option<(Bytes, Option<String>)>,
        etag: Option<String>,
        metadata: BTreeMap<String, String>,
    ) -> Result<Change, Fault> {
        let options = WriteOptions { etag, metadata, ..WriteOptions::default() };
        match value {
            Some((data, content_type)) => self.0.set(key, data, content_type, options),
            None => self.0.delete(key, options),
        }
    }

    /// Makes the fences in the query of `x` conditions of the write, and returns those of its headers.
    ///
    /// # Errors
    /// As the state API.
    pub fn fences_of(&self, x: &Exchange<'_>) -> Result<Vec<Fence>, Fault> {
        self.0.fences_of(x)
    }

    /// Applies `changes` atomically, if the fences hold and the key `unchanged` of the key space has that revision.
    ///
    /// # Errors
    /// As the state API.
    pub fn apply(
        mut self,
        changes: Vec<Change>,
        fences: Vec<Fence>,
        unchanged: Option<(Bytes, u64)>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            self.0.joined = match (self.0.space(), unchanged) {
                (Some(space), Some((key, revision))) => {
                    Some(JoinedCondition { space: space.clone(), key, revision: Some(revision) })
                }
                _ => None,
            };
            self.0.apply(TRANSACT, changes, fences, deadline).await
        })
    }
}

impl fmt::Debug for Scope<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Scope({:?})", self.0.scope)
    }
}
