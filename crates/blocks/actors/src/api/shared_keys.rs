//! Keeps two actors from using one stored key.
//!
//! Type, id and key are joined by `||`, as in Dapr. So the key `b||c` of the actor `a` is also the key `c` of the actor `a||b`.
//! Escaping would hide the state that such actors have stored. Instead, the first actor that writes such a key is noted as its owner.

use super::{codes, faults::of_store, names::Actor, service::find};
use crate::tables::{KEY_OWNERS, KeyOwner};
use base64::{Engine, engine::general_purpose::STANDARD};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{StoreFault, TransactError, Tx, Write};
use outrigger_server::{
    Host,
    errors::{Fault, catalogue},
    idempotency::digest,
};
use outrigger_state::{Change, KEY_SEPARATOR, StoredKey, Ttl, expiry};
use std::collections::BTreeMap;

/// What a request does with a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Set(Ttl),
    Delete,
}

/// The keys of a request that another actor could name too, by their hashes. Nearly always there is none.
pub(super) struct SharedKeys(BTreeMap<String, Access>);

impl SharedKeys {
    pub(super) fn of_read(physical: &str) -> Self {
        Self(hash_if_ambiguous(physical).map(|hash| (hash, Access::Read)).into_iter().collect())
    }

    pub(super) fn of_save(changes: &[Change]) -> Self {
        let access = |change: &Change| {
            if let Change::Set(set) = change { Access::Set(set.ttl) } else { Access::Delete }
        };
        Self(
            changes
                .iter()
                .filter_map(|change| Some((hash_if_ambiguous(change.key())?, access(change))))
                .collect(),
        )
    }

    /// Fails if another actor owns one of them, and makes `actor` the owner of those that it sets.
    pub(super) async fn claim(
        &self,
        host: &Host,
        (actor_type, id): Actor<'_>,
        deadline: Deadline,
    ) -> Result<(), Fault> {
        if self.0.is_empty() {
            return Ok(());
        }

        let shared = &find(host)?.actors.shared;
        let claimant = &KeyOwner { actor_type: actor_type.to_owned(), id: id.to_owned() };
        let claim = async |tx: Tx| {
            let mut missing = Vec::new();
            for (hash, access) in &self.0 {
                let key = (shared.app.clone(), hash.clone());
                let found = tx.get(&KEY_OWNERS, &key).await?;
                if found.as_ref().is_some_and(|(owner, _)| owner != claimant) {
                    return Ok(false);
                }
                let Access::Set(ttl) = access else { continue };
                let expires_at = expiry(*ttl, shared.space.now());
                if found.is_none_or(|(_, row)| row.expires_at != expires_at) {
                    missing.push((key, expires_at));
                }
            }

            missing
                .into_iter()
                .for_each(|(key, expires_at)| tx.put(&KEY_OWNERS, &key, claimant, expires_at));
            Ok::<_, TransactError<StoreFault>>(true)
        };

        match Box::pin(shared.space.transact(deadline, claim)).await {
            Ok((true, _)) => Ok(()),
            Ok((false, _)) => Err(Fault::new(
                &catalogue::BAD_REQUEST,
                "another actor has a key that is stored under the same name: use ids and keys without ||",
            )),
            Err(error) => {
                Err(of_store(&codes::STATE_GET, "getting the owner of a key", &error.into_error()))
            }
        }
    }

    /// Gives up the keys that a save has deleted. If this fails, they only stay reserved.
    pub(super) async fn release(&self, host: &Host) {
        let Ok(service) = find(host) else { return };
        let shared = &service.actors.shared;
        let deleted = self.0.iter().filter(|(_, access)| **access == Access::Delete);
        let writes = Vec::from_iter(deleted.map(|(hash, _)| Write::Delete {
            key: KEY_OWNERS.key(&(shared.app.clone(), hash.clone())),
        }));
        if !writes.is_empty() {
            drop(shared.space.write(writes).await);
        }
    }
}

/// A hash of the `physical` key, if that can be split into type, id and key in several ways.
fn hash_if_ambiguous(physical: &str) -> Option<String> {
    let is_plain = match StoredKey::parse(physical) {
        StoredKey::ActorValue { id, key, .. } => {
            !id.starts_with('|') && !key.starts_with('|') && !key.contains(KEY_SEPARATOR)
        }
        _ => false,
    };
    (!is_plain).then(|| STANDARD.encode(digest([physical.as_bytes()])))
}
