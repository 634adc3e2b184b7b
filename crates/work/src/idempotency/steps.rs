//! Keeps a compensation from overtaking its step.
//!
//! Where the entry of a request is depends on the app that handles it, and on that app's settings. So the step of a saga also has a
//! record at a place that only the saga determines. It lists the entries of the step, and says whether the step is undone.

use super::{Decided, Entry, Keys, Known, Request};
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Record, StoreFault, Tx, Write};
use std::time::Duration;

/// Several steps of a saga can be given one key. A saga has no more steps than this.
const ENTRIES_MAX: usize = 200;

impl Keys {
    /// Keeps the step with this record from being handled for `lifetime`. Returns `false` instead while it is being handled.
    ///
    /// # Errors
    /// When the store fails.
    pub fn close_step<'a>(
        &'a self,
        step: &'a Bytes,
        lifetime: Duration,
    ) -> BoxFuture<'a, Result<bool, StoreFault>> {
        Box::pin(
            self.transact(
                move |tx| async move { self.undo(&tx, lifetime, Some(step), None).await },
            ),
        )
    }

    /// The entries that the step with this record has ever claimed. Even one that is free again may have had an effect.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn entries_of_step(&self, step: &Bytes) -> Result<Vec<Bytes>, StoreFault> {
        Ok(self.stored(step).await?.unwrap_or_default().entries)
    }

    /// Lists `request` in the record of its step, if it has one. Returns `false` if the step is undone.
    pub(super) async fn join_step(&self, tx: &Tx, request: &Request) -> Decided<bool> {
        let Some(step) = &self.details.step else { return Ok(true) };
        let mut record = self.read(tx, step).await?.unwrap_or_default();
        if record.is_undone {
            return Ok(false);
        }
        if !record.entries.contains(&request.key) && record.entries.len() < ENTRIES_MAX {
            record.entries.push(request.key.clone());
        }
        // It outlasts the claim, which has a second lease when it is suspected.
        tx.write(self.put(request.lifetime + 2 * self.lease, step, &record));
        Ok(true)
    }

    /// Marks a step, its entries and one more `entry` as undone. Returns `false` instead while one of them is being handled.
    pub(super) async fn undo(
        &self,
        tx: &Tx,
        lifetime: Duration,
        step: Option<&Bytes>,
        entry: Option<&Bytes>,
    ) -> Decided<bool> {
        let mut entries = match step {
            Some(step) => self.read(tx, step).await?.unwrap_or_default().entries,
            None => Vec::new(),
        };
        if let Some(entry) = entry
            && !entries.contains(entry)
        {
            entries.push(entry.clone());
        }

        let mut undone = Vec::from_iter(step);
        let mut answered = Vec::new();
        for key in &entries {
            match self.inspect(tx, lifetime, key).await?.map(|entry| entry.state(self.space.now()))
            {
                Some(Known::UnderWay) => return Ok(false),
                Some(Known::Answered(_)) => answered.push(key),
                _ => undone.push(key),
            }
        }

        for key in answered {
            // It keeps its response for clients, and its expiry.
            let Some(stored) = tx.get_raw(key).await? else { continue };
            let entry = Entry { is_undone: true, ..Entry::decode_record(stored.bytes)? };
            tx.write(Write::Put {
                key: key.clone(),
                value: entry.encode_record(),
                expires_at: stored.expires_at,
            });
        }

        for key in undone {
            tx.write(self.put(lifetime, key, &Entry { is_undone: true, ..Entry::default() }));
        }
        Ok(true)
    }
}
