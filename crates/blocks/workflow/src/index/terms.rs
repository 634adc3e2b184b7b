//! The terms under which the index has an instance, and those that a filter looks up. Pure.
//!
//! A term is a hash, so a key has a bounded length and no text of the instance. Terms are chosen so that an instance that runs
//! without trouble writes few rows: its name, its tags, and two statuses.

use super::{
    cause::{CauseId, hash, short_type},
    filter::{Filter, name_of_status, unquoted},
};
use crate::record::{Instance, WaitKind, listed, name_hash};
use outrigger_proto::workflows::OrchestrationStatus;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const USUAL_TERMS: usize = 8;

fn status(status: OrchestrationStatus) -> u64 {
    hash(&["status", name_of_status(status)])
}

/// Takes the place of the status *running* while a worker has an activity that it got at once. The names of such activities are not
/// indexed, since they change with every turn. A search reads the records of these instances instead: the capacity of the workers
/// limits their number.
fn busy() -> u64 {
    hash(&["busy"])
}

/// For an instance that has an error although it is running, such as a saga that waits for an operator.
fn running_with_error() -> u64 {
    hash(&["running with error"])
}

fn awaited(name: u64) -> u64 {
    xxh3_64_with_seed(&name.to_be_bytes(), hash(&["awaited"]))
}

fn custom_status(text: &str) -> u64 {
    hash(&["custom status", &unquoted(text)])
}

fn error_type(name: &str) -> u64 {
    hash(&["error", &short_type(name)])
}

fn failed_step(name: &str) -> u64 {
    hash(&["failed step", name])
}

fn cause(id: &str) -> u64 {
    hash(&["cause", id])
}

/// The terms of a workflow name and of tags.
fn labels<'a>(
    name: Option<&str>,
    tags: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Vec<u64> {
    let tags = tags.into_iter().map(|(name, value)| hash(&["tag", name, value]));
    // With room for the terms that a usual instance has besides.
    let mut terms = Vec::with_capacity(USUAL_TERMS);
    terms.extend(name.map(|name| hash(&["name", name])));
    terms.extend(tags);
    terms
}

/// Whether the instances with this status are also indexed by status and label together. Without that, a search for the few
/// failures of a large tenant would have to step through all failures.
fn is_exceptional(status: OrchestrationStatus) -> bool {
    use OrchestrationStatus::{Completed, Pending, Running};
    !matches!(status, Pending | Running | Completed)
}

fn combined(label: u64, with: OrchestrationStatus) -> u64 {
    xxh3_64_with_seed(&label.to_be_bytes(), status(with))
}

/// The rows that an instance has for searches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) created_us: u64,
    /// In ascending order.
    terms: Vec<u64>,
    /// When it has failed and why, if `doctor` is to mention that.
    pub(crate) failure: Option<(u64, CauseId)>,
}

impl Terms {
    pub(crate) fn of(instance: &Instance) -> Self {
        let state = instance.status();
        let mut terms = labels(Some(&instance.name), &instance.tags);
        if is_exceptional(state) {
            terms.extend(terms.clone().into_iter().map(|label| combined(label, state)));
        }

        let mut is_busy = false;
        for wait in instance.awaited() {
            if wait.kind() == WaitKind::Direct && state == OrchestrationStatus::Running {
                is_busy = true;
            } else {
                terms.push(awaited(wait.name));
            }
        }

        terms.push(if is_busy { busy() } else { status(state) });
        if state == OrchestrationStatus::Running && instance.failure.is_some() {
            terms.push(running_with_error());
        }
        match &instance.sealed {
            Some(sealed) => terms.extend(&sealed.terms),
            None => terms.extend(Self::of_payload(instance)),
        }
        terms.sort_unstable();
        terms.dedup();

        let failure = instance
            .error()
            .filter(|error| state == OrchestrationStatus::Failed && !error.is_declined);
        Self {
            created_us: instance.created_us,
            terms,
            failure: failure.map(|failure| (failure.at_us, failure.cause)),
        }
    }

    /// The terms that depend on what encryption hides. An encrypted record has them, so that a process without the key can move
    /// and delete its rows.
    pub(crate) fn of_payload(instance: &Instance) -> Vec<u64> {
        let mut terms = Vec::from_iter(instance.custom_status.as_deref().map(custom_status));
        if let Some(error) = instance.error() {
            terms.extend(error.types().map(error_type));
            terms.extend(error.step.map(failed_step));
            terms.push(cause(&error.cause.to_string()));
        }
        terms
    }

    /// The terms whose rows `other` does not have.
    pub(crate) fn without<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = u64> + 'a {
        let shared: &[u64] = if self.created_us == other.created_us { &other.terms } else { &[] };
        self.terms.iter().copied().filter(move |term| shared.binary_search(term).is_err())
    }
}

impl Filter {
    /// The terms to look up. An instance that matches has at least one term of each list.
    pub(crate) fn conditions(&self) -> Vec<Vec<u64>> {
        let labels = labels(self.name.as_deref(), &self.tags);
        let mut conditions = Vec::new();
        if self.status.is_empty()
            || labels.is_empty()
            || !self.status.iter().all(|state| is_exceptional(*state))
        {
            conditions.extend(labels.into_iter().map(|label| vec![label]));
            conditions.push(with_status(&self.status));
        } else {
            let with_each =
                |label| self.status.iter().map(|state| combined(label, *state)).collect();
            conditions.extend(labels.into_iter().map(with_each));
        }

        let single = [
            self.custom_status.as_deref().map(custom_status),
            self.error.as_deref().map(error_type),
            self.failed_step.as_deref().map(failed_step),
            self.cause.as_deref().map(cause),
        ];
        conditions.extend(single.into_iter().flatten().map(|term| vec![term]));
        match &self.waiting_for {
            Some(name) => conditions.push(vec![awaited(name_hash(name)), busy()]),
            None if self.waiting_since.is_some() => conditions.push(with_status(&OPEN)),
            None => {}
        }

        if self.reads_errors() {
            conditions.push([with_status(&WITH_ERRORS), vec![running_with_error()]].concat());
        }
        conditions.retain(|terms| !terms.is_empty());
        conditions
    }

    /// Whether every instance that meets the [conditions](Self::conditions) matches.
    pub(crate) fn is_decided_by_index(&self) -> bool {
        !self.concerns_waits() && !self.reads_errors()
    }
}

/// The statuses of instances that may wait for a step or an event.
const OPEN: [OrchestrationStatus; 3] =
    [OrchestrationStatus::Running, OrchestrationStatus::Stalled, OrchestrationStatus::Suspended];
/// The statuses of workflows in code that may have an error.
pub(crate) const WITH_ERRORS: [OrchestrationStatus; 3] =
    [OrchestrationStatus::Failed, OrchestrationStatus::Stalled, OrchestrationStatus::Suspended];

fn with_status(statuses: &[OrchestrationStatus]) -> Vec<u64> {
    let busy = statuses.contains(&OrchestrationStatus::Running).then(busy);
    statuses.iter().map(|state| status(*state)).chain(busy).collect()
}

/// The place of an instance in the indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Indexed {
    pub(crate) created_us: u64,
    pub(crate) status: Option<u32>,
    pub(crate) terms: Terms,
}

impl Instance {
    /// Where the indexes have the instance.
    pub(crate) fn indexed(&self) -> Indexed {
        Indexed {
            created_us: self.created_us,
            status: listed(self.status()),
            terms: Terms::of(self),
        }
    }
}
