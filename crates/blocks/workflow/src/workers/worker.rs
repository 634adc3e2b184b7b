//! One connected worker: what kind it is, how much room it has, and what it is sent for a turn.

use super::{
    budget::Memory,
    cached::{CachedFunctions, CachedHistories},
    class::Kind,
    wire::{TurnRequest, WorkItem},
};
use crate::functions::messages::{StepTimeouts, WorkflowQuery};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, HashSet},
    sync::{Arc, Weak},
};
use tokio::sync::mpsc;

pub(super) struct Worker {
    pub(super) number: u64,
    pub(super) items: mpsc::Sender<Queued>,
    pub(super) connection: Weak<()>,
    pub(super) library: Library,
    pub(super) returns_tokens: bool,
    pub(super) concurrency: [usize; 2],
    pub(super) in_flight: [usize; 2],
    /// The activities that the worker has reported as unknown.
    pub(super) lacks: HashSet<String>,
}

/// What a worker is built with.
pub(super) enum Library {
    /// One of the SDKs, or an extension.
    Sdk,
    /// One of the SDKs that caches histories.
    CachingSdk(CachedHistories),
    /// One of Outrigger's libraries, with the timeouts of its steps by name.
    Functions(CachedFunctions, BTreeMap<String, StepTimeouts>),
}

/// A work item on its way to a worker.
pub(crate) struct Queued {
    pub(crate) item: WorkItem,
    /// For the worker of durable functions: the token of the turn that the history in `item` follows.
    pub(crate) after: Option<u64>,
    pub(crate) purpose: Purpose,
    /// The item counts against the memory budget until the connection takes it.
    pub(super) _memory: Option<Memory>,
}

/// A turn before it is tailored to a worker's cache.
#[derive(Clone, Debug, Default)]
pub(crate) struct Task {
    pub(crate) request: TurnRequest,
    /// The whole history. Only the part that the worker lacks is sent.
    pub(crate) past: Arc<Vec<Bytes>>,
    /// How often the instance has been retried.
    pub(crate) retries: u32,
    pub(crate) purpose: Purpose,
}

/// Why a worker gets a history. Only the workers of durable functions are told.
#[derive(Clone, Debug, Default)]
pub(crate) enum Purpose {
    #[default]
    Turn,
    /// To find out whether its code agrees with the history.
    Check,
    Query(Box<WorkflowQuery>),
}

impl Worker {
    pub(super) fn room(&self, kind: Kind) -> usize {
        self.concurrency[kind as usize].saturating_sub(self.in_flight[kind as usize])
    }

    pub(super) fn has_functions(&self) -> bool {
        matches!(self.library, Library::Functions(..))
    }

    /// The turn with the part of the history that this worker lacks, and [`Queued::after`].
    pub(super) fn turn(&mut self, task: &Task) -> (TurnRequest, Option<u64>) {
        let mut request = task.request.clone();
        let instance = &task.request.instance_id;
        let cached = match (&mut self.library, &task.purpose) {
            (Library::CachingSdk(histories), _) => {
                if task.retries > 0 {
                    // A retry edits the history, perhaps in another process.
                    histories.forget(instance);
                }
                histories.complete(&mut request, &task.past);
                return (request, None);
            }
            (Library::Functions(functions, _), Purpose::Turn) => {
                functions.take(instance, &task.past, task.retries)
            }
            (Library::Functions(functions, _), Purpose::Query(_)) => {
                functions.current(instance, &task.past, task.retries)
            }
            (Library::Functions(..), Purpose::Check) | (Library::Sdk, _) => None,
        };
        request.past_events = task.past[cached.map_or(0, |turn| turn.events)..].to_vec();
        (request, cached.map(|turn| turn.token))
    }

    /// Has the next turn of `instance` carry its whole history.
    pub(super) fn forget(&mut self, instance: &str) {
        match &mut self.library {
            Library::Sdk => {}
            Library::CachingSdk(histories) => histories.forget(instance),
            Library::Functions(functions, _) => functions.forget(instance),
        }
    }

    pub(super) fn timeouts_of(&self, step: &str) -> StepTimeouts {
        match &self.library {
            Library::Functions(_, timeouts) => timeouts.get(step).copied().unwrap_or_default(),
            _ => StepTimeouts::default(),
        }
    }
}
