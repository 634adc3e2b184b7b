//! The layer that splits a bulk read, so that a shard which fails is an error only of its own keys.

use super::{Commit, Items, Layer, Read};
use crate::{
    api::operation::StateStore,
    error::GetError,
    limits::{ANSWER_BYTES_MAX, KEYS_PER_READ_MAX},
};
use futures_util::future::join_all;
use outrigger_server::errors::Fault;
use std::collections::BTreeMap;

pub(in crate::api::operation) struct ByShard<L>(pub(super) L);

impl<L: Layer> Layer for ByShard<L> {
    async fn read(&self, store: &StateStore<'_>, read: Read<'_>) -> Result<Items, Fault> {
        let has_shards = || {
            read.single.is_none()
                && read.keys.len() <= KEYS_PER_READ_MAX
                && read.keys.first().is_some_and(|key| store.shard_of(key).is_some())
        };
        if !has_shards() {
            match self.0.read(store, read).await {
                // The store has only now read its map.
                Err(_) if has_shards() => {}
                items => return items,
            }
        }
        Box::pin(self.read_each(store, read)).await
    }

    fn write(
        &self,
        store: &StateStore<'_>,
        commit: &mut Commit,
    ) -> impl Future<Output = Result<(), Fault>> {
        self.0.write(store, commit)
    }
}

impl<L: Layer> ByShard<L> {
    async fn read_each(&self, store: &StateStore<'_>, read: Read<'_>) -> Result<Items, Fault> {
        let keys = read.keys;
        let mut groups = BTreeMap::<_, (Vec<usize>, Vec<String>)>::new();
        for (index, key) in keys.iter().enumerate() {
            let (indexes, keys) = groups.entry(store.shard_of(key)).or_default();
            indexes.push(index);
            keys.push(key.clone());
        }

        let reads = Vec::from_iter(
            groups.values().map(|(_, keys)| self.0.read(store, Read { keys, ..read })),
        );
        let results = join_all(reads).await;
        let has_answer = results.iter().any(Result::is_ok);
        let mut all = vec![Ok(None); keys.len()];
        for ((indexes, _), result) in groups.into_values().zip(results) {
            match result {
                Ok(items) => {
                    indexes.into_iter().zip(items).for_each(|(index, item)| all[index] = item)
                }
                Err(fault) if !has_answer || fault.http().is_client_error() => return Err(fault),
                Err(fault) => indexes.into_iter().for_each(|index| all[index] = Err(fault.clone())),
            }
        }

        let bytes: usize = all.iter().flatten().flatten().map(|item| item.data.len()).sum();
        if keys.len() > 1 && bytes > ANSWER_BYTES_MAX {
            return read.result(store, Ok(Err(GetError::AnswerTooLarge)));
        }
        Ok(all)
    }
}
