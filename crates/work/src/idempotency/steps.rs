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

    /// Whether the closed step with this record shares all its effects with steps that were closed before it.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn is_undone_by_another(&self, step: &Bytes) -> Result<bool, StoreFault> {
        Ok(self.stored(step).await?.is_some_and(|it| it.is_undone_by_another))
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
        let record = match step {
            Some(step) => self.read(tx, step).await?.unwrap_or_default(),
            None => Entry::default(),
        };
        let mut entries = record.entries;
        let mut were_all_undone = !entries.is_empty();
        entries.extend(entry.filter(|it| !entries.contains(it)).cloned());
        let mut undone = Vec::new();
        let mut answered = Vec::new();
        for key in &entries {
            let entry = self.inspect(tx, lifetime, key).await?;
            were_all_undone &=
                entry.as_ref().is_some_and(|it| it.is_undone && it.response.is_some());
            match entry.map(|it| it.state(self.space.now())) {
                Some(Known::UnderWay) => return Ok(false),
                Some(Known::Answered(_)) => answered.push(key),
                _ => undone.push(key),
            }
        }
        if let Some(step) = step {
            let is_undone_by_another = record.is_undone_by_another || were_all_undone;
            tx.write(self.put(
                lifetime,
                step,
                &Entry { is_undone: true, is_undone_by_another, ..Entry::default() },
            ));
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
