//! Idempotent state transactions (inbox pattern): a transaction with an id is applied once, however often it is sent.
//!
//! The id is a key of the store, `inbox:<id>`, which the transaction's own commit writes if it is absent. So an event
//! handler changes state once, even if the event is delivered several times.

use super::{operation::WriteOptions, outbox::Transaction};
use crate::Concurrency;
use bytes::Bytes;
use outrigger_coordination::Fence;
use outrigger_kernel::Deadline;
use outrigger_server::{
    errors::Fault,
    idempotency::{RequestKey, once},
    names,
    trace::Trace,
};
use std::collections::BTreeMap;

/// How long an id is kept by default, in seconds: a week, as long as a topic without groups keeps its events.
const DEFAULT_TTL: &str = "604800";

impl Transaction<'_> {
    /// Like [`Self::commit_once`], unless the request has an idempotency key that is known.
    pub(super) async fn commit_with(
        self,
        (key, metadata): (Option<Box<RequestKey>>, &BTreeMap<String, String>),
        fences: Vec<Fence>,
        trace: &Trace,
        deadline: Deadline,
    ) -> Result<bool, Fault> {
        let (store, mut is_duplicate) = (self.store, false);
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
        let entry = |name: &str| {
            let found = metadata.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
        };
        let Some(id) = entry(names::INBOX_ID) else {
            self.commit(fences, trace, deadline).await?;
            return Ok(false);
        };
        let (store, key) = (self.store, format!("inbox:{id}"));
        let ttl = entry(names::INBOX_TTL).unwrap_or(DEFAULT_TTL).to_owned();
        // A store may place a key by its metadata, and the marker is read with the transaction's.
        let mut own = metadata.clone();
        own.retain(|name, _| !name.eq_ignore_ascii_case(names::TTL_IN_SECONDS));
        own.insert(names::TTL_IN_SECONDS.to_owned(), ttl);
        let write_options = WriteOptions {
            etag: None,
            is_strong: false,
            concurrency: Some(Concurrency::FirstWrite),
            metadata: own,
        };
        let json = Some(names::JSON.to_owned());
        self.changes.push(store.set(&key, Bytes::from_static(b"true"), json, write_options)?);
        let Err(fault) = self.commit(fences, trace, deadline).await else { return Ok(false) };
        match store.get_stored(&key, deadline).await {
            Ok(Some(_)) => Ok(true),
            _ => Err(fault),
        }
    }
}
