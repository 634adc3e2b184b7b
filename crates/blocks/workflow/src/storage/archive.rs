//! Moves the history of a finished instance to the bucket.
//!
//! The rows of the history are replaced by one row with a pointer, which the view replaces by the object when it is read. So
//! whatever deletes a history also deletes the pointer, and with it the only key to the object.
//!
//! ```text
//!   commit: delete the object in an hour --> upload --> commit, if the instance is unchanged: pointer; do not delete it
//! ```
//!
//! Each attempt has an object name of its own. So an attempt that fails at any point, or loses against a purge, a retry or a new
//! instance with the id, leaves the history where it was, and its object is deleted.

use crate::{
    events::decoded,
    family, history,
    hub::Hub,
    record::{Archived, Instance, Sealed},
    tables::{DISCARDED, INSTANCES, Keys, Mark, put},
    transaction::transact,
    vault::{Archive, Object, VaultError, pointer_to},
};
use outrigger_cipher::{EncryptionKey, random_key_bytes};
use outrigger_keyspace::{Level, Record, StoreFault, TransactError, Tx, Write};
use std::time::Duration;

/// When the object of an attempt is deleted, and how long the attempt may take. The difference keeps a deletion from racing it.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);
const ATTEMPT_MAX: Duration = Duration::from_mins(30);
/// A larger history stays in the store, since its object is read in one response.
const OBJECT_BYTES_MAX: usize = 256 << 20;

/// An instance that is about to be archived.
struct Attempt {
    /// The record as it will be.
    record: Instance,
    /// The revision of the record that was read. Every change of the history changes it.
    revision: u64,
    object: Object,
    /// The writes that go with the move.
    writes: Vec<Write>,
}

/// Moves the history of `id` to `archive`. Returns `false` if the instance has not ended, or has changed meanwhile.
pub(super) async fn archive_instance(
    hub: &Hub,
    archive: &Archive,
    id: &str,
) -> Result<bool, StoreFault> {
    let keys = Keys::new(&hub.engine, id);
    let name = hub.new_id();
    let Some(attempt) = prepare_attempt(hub, &keys, &name).await? else { return Ok(false) };
    let Attempt { record, revision, object, mut writes } = attempt;
    let key = random_key_bytes().ok_or(VaultError::Cipher)?;
    let sealed = EncryptionKey::from_bytes("", &key)
        .and_then(|key| key.seal(&object.encode_record()))
        .ok_or(VaultError::Cipher)?;
    drop(object);
    if sealed.len() > OBJECT_BYTES_MAX {
        let why = format!("the history of {id} has more than {OBJECT_BYTES_MAX} bytes");
        return Err(VaultError::Archive(why).into());
    }

    let vault = &hub.vault;
    let began = hub.space.now();
    let abandoned =
        DISCARDED.key(&(vault.app.clone(), began.plus(ABANDONED_AFTER).0, name.clone()));
    hub.space.write_making_room(vec![put(abandoned.clone(), &Mark {})]).await?;
    vault.bucket.upload(archive, &name, sealed.into()).await?;

    let value = pointer_to(&name, &key);
    writes.push(Write::DeleteRange { range: keys.history() });
    writes.push(Write::Put { key: keys.batch(0), value, expires_at: None });
    writes.push(put(keys.record.clone(), &record));

    let body = async |tx: Tx| {
        let found = tx.get(&INSTANCES, &keys.pair()).await?;
        // However the transaction comes to run again, it must not discard the object after its own commit.
        if found.as_ref().is_some_and(|(found, _)| found.archived == record.archived) {
            return Ok(true);
        }

        let is_unchanged = found.is_some_and(|(_, stored)| stored.revision == revision);
        // A commit in a partition cannot depend on the main store. There the time alone keeps it from racing the deletion.
        let deletion = if hub.directory().is_mapped(&vault.app) {
            hub.space.snapshot(Level::Linearizable).await?.get(&abandoned).await?
        } else {
            tx.get_raw(&abandoned).await?
        };
        let is_in_time = hub.space.now() < began.plus(ATTEMPT_MAX) && deletion.is_some();
        tx.making_room();
        tx.write(Write::Delete { key: abandoned.clone() });
        if is_unchanged && is_in_time {
            writes.iter().for_each(|write| tx.write(write.clone()));
        } else {
            tx.put(&DISCARDED, &(vault.app.clone(), 0, name.clone()), &Mark {}, None);
        }
        Ok::<_, TransactError<StoreFault>>(is_unchanged && is_in_time)
    };
    Ok(transact(&hub.space, body).await?.0)
}

/// `None` unless the instance has ended and is not archived.
async fn prepare_attempt(
    hub: &Hub,
    keys: &Keys,
    name: &str,
) -> Result<Option<Attempt>, StoreFault> {
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let Some(stored) = snapshot.get(&keys.record).await? else { return Ok(None) };
    let mut record = INSTANCES.decode(stored.bytes)?;
    if !record.has_ended() || record.is_archived() {
        return Ok(None);
    }
    Sealed::refuse(record.sealed.as_deref())?;

    let events = history::encoded(&*snapshot, keys).await?;
    let mut writes = Vec::new();
    // Its children are remembered in the store, so that a purge needs no bucket.
    for (origin, child) in family::requested(&*snapshot, keys, &record).await? {
        if origin.is_in(keys) && family::find(&*snapshot, &origin, &child).await?.is_some() {
            writes.push(put(origin.key(), &child));
        }
    }

    // Without a summary, the cause of a failure would change with the stack trace.
    if record.failure.is_some() && record.summary.is_none() {
        let before = record.indexed();
        record.summarize(&events.iter().map(decoded).collect::<Result<Vec<_>, _>>()?);
        writes.extend(keys.index_writes(Some(before), Some(record.indexed())));
    }
    let mut object = Object { events, ..Object::default() };
    let has_details = record.move_details(&mut object);
    let archived = Archived { object: name.to_owned(), has_details };
    record.archived = Some(Box::new(archived));
    Ok(Some(Attempt { record, revision: stored.revision, object, writes }))
}
