//! Snapshots: the app's state of a stream at a version, so that a reader need not begin at the first event.

use crate::{
    stream::{Stream, StreamError, check_name},
    tables::{HEADS, SNAPSHOTS, Snapshot},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Snapshot as View, TransactError, Tx};

impl Stream {
    /// Stores `snapshot` for `schema`, which may be empty, unless there is a newer one.
    ///
    /// # Errors
    /// If the stream has no such version; see [`StreamError`].
    pub async fn save_snapshot(
        &self,
        schema: &str,
        snapshot: &Snapshot,
        deadline: Deadline,
    ) -> Result<(), StreamError> {
        check_schema(schema)?;
        let key = &self.key_with(schema.to_owned());
        let body = |tx: Tx| async move {
            // An append need not conflict with this. A deletion does, since it deletes the snapshots.
            let head = tx.peek(&HEADS, &self.names).await?.unwrap_or_default();
            let is_forgotten =
                head.version == 0 && tx.get_raw(&self.forgotten_key()).await?.is_some();
            if head.is_deleted || is_forgotten {
                return Err(TransactError::Refused(StreamError::Deleted));
            } else if !(1..=head.version).contains(&snapshot.version) {
                return Err(TransactError::Refused(StreamError::Version(head.version)));
            }

            if tx
                .get(&SNAPSHOTS, key)
                .await?
                .is_none_or(|(stored, _)| stored.version <= snapshot.version)
            {
                tx.put(&SNAPSHOTS, key, snapshot, None);
            }
            Ok(())
        };

        self.broker
            .space()
            .transact(deadline, body)
            .await
            .map(drop)
            .map_err(TransactError::into_error)
    }

    pub(crate) async fn snapshot(
        &self,
        view: &dyn View,
        schema: &str,
    ) -> Result<Option<Snapshot>, StreamError> {
        check_schema(schema)?;
        let found = view.get(&SNAPSHOTS.key(&self.key_with(schema.to_owned()))).await?;
        Ok(found.map(|value| SNAPSHOTS.decode(value.bytes)).transpose()?)
    }
}

fn check_schema(schema: &str) -> Result<(), StreamError> {
    if schema.is_empty() { Ok(()) } else { check_name("the schema of a snapshot", schema) }
}
