//! A transaction of state that is the effect of a workflow's step. The blocks of state and of workflows meet here.
//!
//! If both have the same store, one commit has the state, its events and the result of the step. Otherwise the inbox of the state store
//! keeps a second attempt from repeating the effect. An attempt that its workflow has given up is refused: in the commit itself
//! if the store is the same, and otherwise just before it.

use super::store_fault;
use crate::{
    Host,
    errors::{Fault, catalogue},
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Space, StoreFault};
use outrigger_work::idempotency::Receipt;
use std::{
    fmt,
    sync::{Arc, OnceLock},
};

/// The steps that an app's workers are running. It is a [part](crate::host::HostState::part) of the host, as `Arc<dyn WorkflowSteps>`.
pub trait WorkflowSteps: Send + Sync {
    /// Prepares a commit in `space` for the attempt with this `token`, whose `result` is JSON. `None` if the attempt has been given up.
    fn open<'a>(
        &'a self,
        token: &'a str,
        result: String,
        space: Option<&'a Space>,
    ) -> BoxFuture<'a, Result<Option<OpenStep>, StoreFault>>;
}

/// An attempt that may commit. It is dropped after the commit, whatever its outcome.
pub struct OpenStep {
    receipt: Option<Receipt>,
    on_end: Option<Box<dyn FnOnce() + Send + Sync>>,
}

impl OpenStep {
    /// For a step whose result is stored later, in a commit of its own.
    #[must_use]
    pub fn apart() -> Self {
        Self { receipt: None, on_end: None }
    }

    /// For a step whose result `receipt` adds to the commit.
    #[must_use]
    pub fn joined(receipt: Receipt, on_end: impl FnOnce() + Send + Sync + 'static) -> Self {
        Self { receipt: Some(receipt), on_end: Some(Box::new(on_end)) }
    }
}

impl Drop for OpenStep {
    fn drop(&mut self) {
        if let Some(on_end) = self.on_end.take() {
            on_end();
        }
    }
}

impl fmt::Debug for OpenStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenStep")
    }
}

/// Runs `change` for the attempt with this `token`. If that is a commit in `space`, it finds a receipt in `slot` that stores `result`.
///
/// # Errors
/// If the attempt has been given up, or `change` fails.
pub async fn commit_step(
    host: &Host,
    token: &str,
    result: String,
    (space, slot): (Option<&Space>, &OnceLock<Receipt>),
    change: BoxFuture<'_, Result<(), Fault>>,
) -> Result<(), Fault> {
    if let Some(steps) = host.part::<Arc<dyn WorkflowSteps>>().get()
        && let Some(step) =
            steps.open(token, result, space).await.map_err(|fault| store_fault(host, &fault))?
    {
        if let Some(receipt) = &step.receipt {
            drop(slot.set(receipt.clone()));
        }
        let changed = change.await;
        if !step.receipt.as_ref().is_some_and(Receipt::is_taken) {
            return changed;
        }
    }
    let why = "the workflow no longer waits for this attempt of its step, so nothing was changed";
    Err(Fault::new(&catalogue::IDEMPOTENCY_UNDONE, why))
}
