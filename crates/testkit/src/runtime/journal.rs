//! The record of all interactions, and the choice of those that get a fault.

use super::message::header;
use crate::{
    fault::Fault,
    fault_kind::FaultKind,
    interaction::{Interaction, Kind},
};
use bytes::Bytes;
use http::request::Parts;
use outrigger_kernel::{Mono, World};
use outrigger_resources::json::Json;
use outrigger_server::names;
use parking_lot::Mutex;
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Past this size the journal keeps nothing more, and refuses to be read.
pub(super) const BYTES_MAX: usize = 512 << 20;
/// About what an entry takes besides its payload.
const ENTRY_BYTES: usize = 1 << 10;
/// An outage ends after this many attempts, which is more than a saga makes by default.
const OUTAGE_ATTEMPTS: usize = 30;
/// A read or write that takes longer than this waits for something, such as a lock or the end of a saga.
const WAITS_AFTER: Duration = Duration::from_millis(20);

pub(super) struct Journal {
    world: Arc<dyn World>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_number: u64,
    open: BTreeMap<u64, Entry>,
    ended: BTreeMap<u64, Entry>,
    bytes: usize,
    faults: Vec<ArmedFault>,
    /// When an interaction other than a read last began or ended.
    progressed_at: Mono,
    /// Whether the last interaction that the runtime would retry has failed, and the clock has not jumped since.
    awaits_retry: bool,
}

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) interaction: Interaction,
    /// Only of a request that the runtime has sent.
    pub(super) request: Option<RecordedRequest>,
    trace_id: String,
    began: Mono,
}

#[derive(Clone, Serialize)]
pub(super) struct RecordedRequest {
    pub(super) method: String,
    pub(super) path: String,
    query: String,
    headers: BTreeMap<String, String>,
    body: Json,
}

struct ArmedFault {
    fault: Fault,
    /// How many interactions have matched it.
    seen: usize,
    outage: Option<Outage>,
}

/// The request whose retries fail too.
struct Outage {
    subject: String,
    idempotency_key: String,
    attempts_left: usize,
}

impl ArmedFault {
    fn hits(&mut self, interaction: &Interaction, key: &str) -> bool {
        let is_its_turn = self.seen + 1 == self.fault.occurrence.get();
        // An interaction takes one fault, so a second waits for the next.
        if !self.fault.matches(interaction) || is_its_turn && interaction.fault.is_some() {
            return false;
        }

        self.seen += 1;
        if is_its_turn && self.fault.kind == FaultKind::Outage {
            self.outage = Some(Outage {
                subject: interaction.subject.clone(),
                idempotency_key: key.to_owned(),
                attempts_left: OUTAGE_ATTEMPTS,
            });
        }

        match &mut self.outage {
            Some(outage)
                if outage.attempts_left > 0
                    && outage.subject == interaction.subject
                    && outage.idempotency_key == key =>
            {
                outage.attempts_left -= 1;
                true
            }
            _ => is_its_turn,
        }
    }
}

impl Journal {
    pub(super) fn new(world: Arc<dyn World>) -> Arc<Self> {
        Arc::new(Self { world, state: Mutex::default() })
    }

    /// Records the start of an interaction, and decides on its fault.
    pub(super) fn begin(
        self: &Arc<Self>,
        mut interaction: Interaction,
        head: &Parts,
        payload: &Bytes,
    ) -> Open {
        let mut state = self.state.lock();
        let trace_id =
            header(&head.headers, names::TRACEPARENT).split('-').nth(1).unwrap_or_default();
        interaction.cause = state.cause(&interaction.from, trace_id);
        let key = header(&head.headers, names::IDEMPOTENCY_KEY);
        for armed in &mut state.faults {
            if armed.hits(&interaction, key) {
                interaction.fault.get_or_insert(armed.fault.kind);
            }
        }

        let request = interaction.kind.is_callback().then(|| RecordedRequest {
            method: head.method.to_string(),
            // The subject of a call is its path as the caller has given it, also over gRPC and below the URL of an endpoint.
            path: if interaction.kind == Kind::Delivery {
                head.uri.path().to_owned()
            } else {
                interaction.subject.clone()
            },
            query: head.uri.query().unwrap_or_default().to_owned(),
            headers: head
                .headers
                .keys()
                .map(|name| (name.to_string(), header(&head.headers, name.as_str()).to_owned()))
                .collect(),
            body: if payload.is_empty() { Json::NULL } else { Json::or_text(payload) },
        });
        state.bytes += payload.len();
        drop(state);
        self.open(Entry {
            interaction,
            request,
            trace_id: trace_id.to_owned(),
            began: Mono::default(),
        })
    }

    /// Records the start of `entry`, which may be a second arrival of an earlier one.
    pub(super) fn open(self: &Arc<Self>, mut entry: Entry) -> Open {
        let mut state = self.state.lock();
        entry.began = self.world.mono();
        if entry.interaction.kind != Kind::Read {
            state.progressed_at = entry.began;
        }
        state.bytes += ENTRY_BYTES;
        state.next_number += 1;
        let number = state.next_number;
        state.open.insert(number, entry.clone());
        Open { journal: Arc::clone(self), number, entry }
    }

    /// All entries in the order of their starts; `None` if some were not kept.
    pub(super) fn entries(&self) -> Option<Vec<Entry>> {
        let state = self.state.lock();
        let entries = BTreeMap::from_iter(state.ended.iter().chain(&state.open));
        (state.bytes <= BYTES_MAX).then(|| entries.into_values().cloned().collect())
    }

    /// The latest interaction that is in flight and does not merely wait.
    pub(super) fn in_flight(&self) -> Option<Interaction> {
        let now = self.world.mono();
        let waits = |entry: &Entry| {
            matches!(entry.interaction.kind, Kind::Read | Kind::Write)
                && entry.interaction.fault.is_none()
                && now.since(entry.began) > WAITS_AFTER
        };
        self.state
            .lock()
            .open
            .values()
            .rfind(|entry| !waits(entry))
            .map(|entry| entry.interaction.clone())
    }

    /// The time since anything but a read has happened.
    pub(super) fn quiet_for(&self) -> Duration {
        self.world.mono().since(self.state.lock().progressed_at)
    }

    pub(super) fn note_progress(&self) {
        self.state.lock().progressed_at = self.world.mono();
    }

    pub(super) fn note_jump(&self) {
        self.note_progress();
        self.state.lock().awaits_retry = false;
    }

    pub(super) fn latest_callback(&self) -> Option<Interaction> {
        self.state
            .lock()
            .ended
            .values()
            .map(|entry| &entry.interaction)
            .rfind(|interaction| interaction.kind.is_callback())
            .cloned()
    }

    pub(super) fn awaits_lock(&self) -> bool {
        self.state.lock().open.values().any(|entry| entry.interaction.operation == "lock")
    }

    pub(super) fn awaits_retry(&self) -> bool {
        self.state.lock().awaits_retry
    }

    pub(super) fn arm(&self, fault: Fault) {
        self.state.lock().faults.push(ArmedFault { fault, seen: 0, outage: None });
    }

    pub(super) fn pending_faults(&self) -> Vec<Fault> {
        let state = self.state.lock();
        let pending = state.faults.iter().filter(|armed| armed.seen < armed.fault.occurrence.get());
        pending.map(|armed| armed.fault.clone()).collect()
    }

    pub(super) fn disarm(&self) {
        self.state.lock().faults.clear();
    }

    /// Returns whether there was one.
    pub(super) fn end_outages(&self) -> bool {
        self.state.lock().faults.iter_mut().filter_map(|armed| armed.outage.take()).count() > 0
    }
}

impl State {
    /// What the app `app_id` is handling, if all its handlers that could have sent a request with this trace agree.
    fn cause(&self, app_id: &str, trace_id: &str) -> String {
        let is_handler =
            |entry: &&Entry| entry.interaction.kind.is_callback() && entry.interaction.to == app_id;
        let mut handlers = Vec::from_iter(self.open.values().filter(is_handler));
        if handlers.iter().any(|entry| entry.trace_id == trace_id) {
            handlers.retain(|entry| entry.trace_id == trace_id);
        }
        handlers.dedup_by_key(|entry| entry.interaction.subject.clone());
        match handlers[..] {
            [only] => only.interaction.subject.clone(),
            _ => String::new(),
        }
    }
}

/// An interaction that is in flight until this is dropped.
pub(super) struct Open {
    journal: Arc<Journal>,
    number: u64,
    pub(super) entry: Entry,
}

impl Open {
    /// The entry for a second arrival of the request.
    pub(super) fn repetition(&self) -> Entry {
        let mut entry = self.entry.clone();
        entry.interaction.fault = None;
        entry.interaction.status = None;
        entry
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let mut state = self.journal.state.lock();
        let Interaction { kind, status, fault, .. } = self.entry.interaction;
        if kind != Kind::Read {
            state.progressed_at = self.journal.world.mono();
        }

        if kind.is_retried_by_runtime() {
            state.awaits_retry =
                status.is_none_or(|status| status >= 500) || fault == Some(FaultKind::LoseResponse);
        }
        if let Some(mut entry) = state.open.remove(&self.number)
            && state.bytes <= BYTES_MAX
        {
            entry.interaction.status = status;
            state.ended.insert(self.number, entry);
        }
    }
}
