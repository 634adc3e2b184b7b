//! Keeps the failure of one shard from the requests for others: each has its own circuit breaker.

use super::StateStore;
use crate::AnyStore;
use outrigger_server::policies::ComponentPolicy;
use std::sync::Arc;

/// The store's policy for one of its shards.
pub(in crate::api) struct ShardPolicy {
    /// `STORE/SHARD`, for metrics.
    pub(super) name: String,
    pub(super) policy: Arc<ComponentPolicy>,
}

impl StateStore<'_> {
    pub(super) fn shard_of(&self, key: &str) -> Option<String> {
        let AnyStore::External(store) = &self.component.store else { return None };
        store.shard_of(key)
    }

    /// The policy for a request with these physical `keys`, if they are all in one shard.
    pub(in crate::api) fn shard_policy<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k str>,
    ) -> Option<ShardPolicy> {
        let outbound = &self.component.outbound;
        outbound.breaker()?;
        let mut shards = keys.into_iter().map(|key| self.shard_of(key));
        let shard = shards.next()??;
        if shards.any(|other| other.as_ref() != Some(&shard)) {
            return None;
        }
        Some(ShardPolicy {
            policy: outbound.for_shard(&shard, self.host)?,
            name: format!("{}/{shard}", self.component.name),
        })
    }
}
