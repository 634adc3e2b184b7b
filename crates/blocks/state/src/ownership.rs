//! Whose each row of [this crate's tables](crate::tables) is.

use crate::{
    KEY_SEPARATOR, StoredKey,
    tables::{
        COUNTERS, ENTRIES, INDEX_BUILDS, INDEX_DEFINITIONS, INDEX_ROWS, INVALIDATIONS, MARKS, Tail,
    },
};
use outrigger_kernel::AppName;
use outrigger_server::ownership::{Owned, Owner, Ownership, StoredRow};

pub(crate) fn of(mut row: StoredRow<'_>) -> Owned {
    let first = row.text()?;
    if [ENTRIES.number(), COUNTERS.number()].contains(&row.table) {
        let Tail(key) = row.part()?;
        return Ok(of_key(first, &key));
    }

    // An index is moved, restored and removed with its entries.
    if [INDEX_DEFINITIONS.number(), INDEX_BUILDS.number(), INDEX_ROWS.number()].contains(&row.table)
    {
        return Ok(of_prefix(first, &row.text()?));
    }

    if row.table == MARKS.number() {
        let mut ownership =
            Ownership::new("semantic-locks", first.clone(), Owner::namespace_of(&first));
        let namespace = AppName::from_storage_name(&first).namespace();
        ownership.user =
            Some(AppName::new(namespace, &MARKS.decode(row.value.clone())?.app_id).storage_name());
        return Ok(ownership);
    }

    if row.table == INVALIDATIONS.number() {
        return Ok(Ownership::of_store());
    }
    Ok(Ownership::of_app("pending-writes", first))
}

fn of_key(store: String, key: &str) -> Ownership {
    let with_prefix = match StoredKey::parse(key) {
        StoredKey::ActorValue { app, .. } | StoredKey::ActorFence { app, .. } => {
            return Ownership::of_app("actors", app.to_owned());
        }
        StoredKey::ShardMarker { .. } => {
            return Ownership::new("shard-markers", store, Owner::Anyone);
        }
        StoredKey::Value { prefix, .. }
        | StoredKey::InboxId { prefix, .. }
        | StoredKey::EncryptionMark { prefix, .. }
        | StoredKey::ShardGuard { prefix }
        | StoredKey::ShardProgress { prefix } => prefix,
        StoredKey::CounterPart { counter, .. } => counter,
        StoredKey::Outbox { shard_prefix, .. } => shard_prefix.unwrap_or_default(),
        StoredKey::CopyMark { .. } | StoredKey::Foreign(_) => key,
    };
    of_prefix(store, with_prefix)
}

fn of_prefix(store: String, with_prefix: &str) -> Ownership {
    let (prefix, _) = with_prefix.split_once(KEY_SEPARATOR).unwrap_or_default();
    Ownership::of_key_prefix("state", store, prefix)
}
