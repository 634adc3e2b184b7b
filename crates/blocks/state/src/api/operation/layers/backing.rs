//! The innermost layer: the store itself, under its resiliency policy.

use super::{Commit, Items, Layer, Read};
use crate::{
    AnyStore, Change,
    api::operation::{StateStore, TRANSACT, apply_class, faults::end_attempt, read_class},
    codes,
};
use outrigger_server::{errors::Fault, policies::OpenAttempts};

pub(in crate::api::operation) struct Backing;

impl Layer for Backing {
    async fn read(&self, store: &StateStore<'_>, read: Read<'_>) -> Result<Items, Fault> {
        let shard = store.shard_policy(read.keys.iter().map(String::as_str));
        let reading = |_| store.store().read(read.keys, store.oldest);
        read.result(
            store,
            store.run(read.operation(), shard, read.deadline, read_class, reading).await,
        )
    }

    async fn write(&self, store: &StateStore<'_>, commit: &mut Commit) -> Result<(), Fault> {
        let Commit { kind, ref mut changes, ref fences, ref guard, ref mut also, deadline } =
            *commit;
        let backend = store.store();
        if kind.name == TRANSACT.name && !backend.is_transactional() {
            let name = &store.component.name;
            let message = format!("state store {name} doesn't support transactions");
            let fault = Fault::new(&codes::STATE_NO_TRANSACTIONS, message);
            return Err(fault.about("state", name, false));
        }

        let operation = kind.name;
        let shard = store.shard_policy(changes.iter().map(Change::key));
        let once = store.component.outbound.is_idle();
        let attempts = &OpenAttempts::default();
        let applying = |deadline| {
            let (changes, also) = if once {
                (std::mem::take(changes), std::mem::take(also))
            } else {
                (changes.clone(), also.clone())
            };
            let is_plain = fences.is_empty() && also.is_empty();
            async move {
                if let Some(mark) = &store.mark {
                    mark.before_write(deadline).await?;
                }
                attempts.begin();

                let result = match backend {
                    AnyStore::Embedded(backend) => {
                        let joined =
                            store.joined.as_ref().map(|joined| backend.through(&joined.space));
                        let backend = joined.as_ref().unwrap_or(backend);
                        let applied =
                            backend.apply_guarded(changes, (fences, guard), also, deadline).await;
                        applied.map(|applied| applied.revision)
                    }
                    AnyStore::External(backend) if is_plain && operation != TRANSACT.name => {
                        backend.apply_bulk(changes, deadline).await.map(|()| 0)
                    }
                    AnyStore::External(_) => {
                        Box::pin(backend.apply_with(changes, fences.clone(), also, deadline)).await
                    }
                };
                end_attempt(attempts, &result);
                result
            }
        };

        let result = store.run(operation, shard, deadline, apply_class, applying).await;
        store.end_write(kind, attempts, result)
    }
}
