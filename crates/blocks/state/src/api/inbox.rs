//! Idempotent state transactions (inbox pattern): a transaction with an id is applied once, however often it is sent.
//!
//! The id is a key of the store, `inbox:<id>`, which the transaction's own commit writes if it is absent. So an event
//! handler changes state once, even if the event is delivered several times.

use super::{
    operation::{StateStore, WriteOptions},
    outbox::Transaction,
};
use crate::{AnyStore, Change, Concurrency, Consistency, Set, StoredKey};
use bytes::Bytes;
use outrigger_coordination::Fence;
use outrigger_kernel::Deadline;
use outrigger_server::{
    errors::{Fault, malformed},
    idempotency::{RequestKey, inbox::InboxCall, once, workflow_step::commit_step},
    names,
    trace::Trace,
};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// How long an id is kept by default, in seconds: a week, as long as a topic without groups keeps its events.
const DEFAULT_TTL: u64 = 604_800;
/// What the key of an id begins with, and its value.
pub(super) const PREFIX: &str = StoredKey::INBOX;
const MARKER: &[u8] = b"true";
/// What the key begins with under which a client keeps the result for duplicates.
pub(super) const RECEIPT_PREFIX: &str = "outrigger-receipt:";

impl Transaction<'_> {
    /// Like [`Self::commit_once`], unless the request has an idempotency key that is known.
    pub(super) async fn commit_with(
        self,
        (key, metadata): (Option<Box<RequestKey>>, &BTreeMap<String, String>),
        fences: Vec<Fence>,
        trace: &Trace,
        deadline: Deadline,
    ) -> Result<bool, Fault> {
        let store = self.store;
        let mut is_duplicate = false;
        let found = &mut is_duplicate;
        let change = |deadline| async move {
            *found = self.commit_once(metadata, fences, trace, deadline).await?;
            Ok(())
        };
        once(key, store.commit(), deadline, change).await?;
        Ok(is_duplicate)
    }

    /// Commits the transaction, unless `metadata` has an id that was committed before. Returns true for such a
    /// duplicate.
    async fn commit_once(
        mut self,
        metadata: &BTreeMap<String, String>,
        fences: Vec<Fence>,
        trace: &Trace,
        deadline: Deadline,
    ) -> Result<bool, Fault> {
        let store = self.store;
        let sibling = self.changes.first().map(Change::key);
        let marker = entry(metadata, names::INBOX_ID).map(|id| store.marker(id, sibling, metadata));
        let (key, change) = marker.transpose()?.unzip();
        if let (Some(id), Some(Change::Set(marker))) = (entry(metadata, names::INBOX_ID), &change) {
            self.expire_receipt_with(id, marker);
        }
        self.changes.extend(change);

        let id = entry(metadata, names::INBOX_ID);
        let result = if let Some(token) = entry(metadata, names::WORKFLOW_STEP) {
            let result = id.and_then(|id| self.result_in_receipt(id));
            let result = result.ok_or_else(|| {
                malformed("the transaction of a step needs an inboxId and its receipt")
            })?;
            let committing = Box::pin(self.commit(fences, trace, deadline));
            Box::pin(commit_step(store.host, token, result, store.commit(), committing)).await
        } else if let Some(call) = id.and_then(|id| InboxCall::named_by(store.host, id)) {
            let committing = Box::pin(self.commit(fences, trace, deadline));
            Box::pin(call.while_open(store.host, store.commit(), committing)).await
        } else {
            self.commit(fences, trace, deadline).await
        };
        store.is_duplicate(key.as_deref(), result, deadline).await
    }

    /// The JSON of the result in the receipt of `id`.
    fn result_in_receipt(&self, id: &str) -> Option<String> {
        #[derive(Deserialize)]
        struct Receipt<'a> {
            #[serde(borrow)]
            result: &'a RawValue,
        }

        self.changes.iter().find_map(|change| match change {
            Change::Set(set) if self.store.is_receipt_of(id, set) => {
                let receipt: Receipt<'_> = serde_json::from_slice(&set.data).ok()?;
                Some(receipt.result.get().to_owned())
            }
            _ => None,
        })
    }

    /// Gives the receipt of `id` the lifetime of its marker, which only the runtime knows.
    fn expire_receipt_with(&mut self, id: &str, marker: &Set) {
        for change in &mut self.changes {
            if let Change::Set(set) = change
                && self.store.is_receipt_of(id, set)
            {
                set.ttl = marker.ttl;
            }
        }
    }
}

impl StateStore<'_> {
    fn is_receipt_of(&self, id: &str, set: &Set) -> bool {
        self.logical_key(&set.key).strip_prefix(RECEIPT_PREFIX) == Some(id)
    }

    /// The physical key of the id `id`, and the change that writes it if it is absent, in a transaction with the key `sibling`.
    /// `metadata` is that of the request.
    pub(super) fn marker(
        &self,
        id: &str,
        sibling: Option<&str>,
        metadata: &BTreeMap<String, String>,
    ) -> Result<(String, Change), Fault> {
        let key = format!("{PREFIX}{id}");
        let of_call = InboxCall::named_by(self.host, id)
            .map_or(0, |_| InboxCall::lifetime(self.host).as_secs());
        let ttl = entry(metadata, names::INBOX_TTL)
            .map_or_else(|| DEFAULT_TTL.max(of_call).to_string(), str::to_owned);

        // A store may place a key by its metadata, and the marker is read with the transaction's.
        let mut own = metadata.clone();
        for left_out in [names::TTL_IN_SECONDS, names::WORKFLOW_STEP] {
            own.retain(|name, _| !name.eq_ignore_ascii_case(left_out));
        }
        own.insert(names::TTL_IN_SECONDS.to_owned(), ttl);

        let write_options = WriteOptions {
            etag: None,
            consistency: Consistency::Unspecified,
            concurrency: Some(Concurrency::FirstWrite),
            metadata: own,
        };

        let mut change = self.set(
            &key,
            Bytes::from_static(MARKER),
            Some(names::JSON.to_owned()),
            write_options,
        )?;
        let (key, _) = change.key_and_etag();
        if let (AnyStore::External(store), Some(sibling)) = (self.store(), sibling) {
            *key = store.beside(std::mem::take(key), sibling);
        }
        Ok((key.clone(), change))
    }

    /// Whether a write with the marker `key` has failed because it was done before.
    pub(super) async fn is_duplicate(
        &self,
        key: Option<&str>,
        result: Result<(), Fault>,
        deadline: Deadline,
    ) -> Result<bool, Fault> {
        let Err(fault) = result else { return Ok(false) };
        let Some(key) = key else { return Err(fault) };
        match self.get_physical(key.to_owned(), self.logical_key(key), deadline).await {
            Ok(Some(_)) => Ok(true),
            _ => Err(fault),
        }
    }
}

/// Whether an entry is the marker of an id.
pub(super) fn is_marker(key: &str, value: &[u8]) -> bool {
    key.starts_with(PREFIX) && value == MARKER
}

pub(super) fn entry<'a>(metadata: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    let found = metadata.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
}
