//! [`SagaStep`]: what the runtime of a saga can ask about the key of a step, whichever app has handled it.

use super::{digest, entry_key, keys, store_fault};
use crate::{Host, errors::Fault};
use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_keyspace::Table;
use outrigger_resources::Idempotency;

/// The records of steps, under the saga's app and a hash of the saga's id and the step's key.
const STEPS: Table<(StorageName,), ()> = Table::new(0x0b01);

/// The record of a step, which exists if an app with the same store checks its key.
#[derive(Debug)]
pub struct SagaStep(pub(super) Bytes);

impl SagaStep {
    /// The step with this `key` of the `saga`, as its header names that, of `app`.
    #[must_use]
    pub fn new(app: &StorageName, saga: &[u8], key: &[u8]) -> Self {
        Self([STEPS.key(&(app.clone(),)), digest([saga, key])].concat().into())
    }

    /// Keeps the step from being handled from now on. Returns `false` instead while it is being handled.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn close(&self, host: &Host) -> Result<bool, Fault> {
        keys(host)?
            .close_step(&self.0, Idempotency::DEFAULT.lifetime)
            .await
            .map_err(|fault| store_fault(host, &fault))
    }

    /// Whether the step may have had an effect at `app`.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn has_reached(&self, host: &Host, app: &StorageName) -> Result<bool, Fault> {
        let entries = keys(host)?
            .entries_of_step(&self.0)
            .await
            .map_err(|fault| store_fault(host, &fault))?;
        Ok(entries.iter().any(|entry| entry.starts_with(&entry_key(app, &[]))))
    }
}
