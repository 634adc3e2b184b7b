//! Replay checker: replays a history's commits in revision order on the reference model.
//!
//! Every read must equal the model at the revision it was read at, and, for a transaction that was committed, still at
//! the revision just before its own: that is serializability, with the revisions as witness. And revisions must agree
//! with real time: a transaction that began after a commit returned must see that commit. Linear in the length of the
//! history.

use super::{Outcome, Seen};
use crate::{Entry, Value, Write, conformance::model::Model};
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};

/// A fault that a correct engine never shows. Transactions are identified by their index in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Two commits were given the same revision.
    RevisionTwice {
        /// One of the two transactions.
        transaction: usize,
    },
    /// A later commit carries an earlier time.
    TimeWentBack {
        /// The later transaction.
        transaction: usize,
    },
    /// A read differs from the state after the commits up to its revision.
    WrongRead {
        /// The transaction that read.
        transaction: usize,
        /// The key, or the start of the scanned range.
        key: Bytes,
    },
    /// A commit was accepted although something it read had changed.
    ChangedSinceRead {
        /// The commit.
        transaction: usize,
        /// The changed key, or the start of the changed range.
        key: Bytes,
    },
    /// A transaction read or committed at a revision older than a commit that returned before the transaction began.
    BehindRealTime {
        /// The transaction.
        transaction: usize,
    },
    /// A commit that was sent twice with the same id got two different results.
    AnsweredInTwoWays {
        /// The transaction.
        transaction: usize,
    },
}

/// The faults in the history; empty if it is serializable in the order of its revisions and of real time.
#[must_use]
pub fn check(history: &[Seen]) -> Vec<Fault> {
    let mut faults = Vec::new();
    let commits = in_order(history, &mut faults);
    check_snapshots(history, &commits, &mut faults);
    check_decisions(history, &commits, &mut faults);
    check_real_time(history, &mut faults);
    check_repeats(history, &mut faults);
    faults
}

/// The committed transactions, by revision.
fn in_order(history: &[Seen], faults: &mut Vec<Fault>) -> BTreeMap<u64, usize> {
    let seen_values = revisions_of_values(history);
    let mut commits = BTreeMap::new();
    for (transaction, seen) in history.iter().enumerate() {
        let revision = match seen.outcome {
            // Without writes there is no commit to order: the reads are checked against their snapshot.
            _ if seen.writes.is_empty() => continue,
            Outcome::Refused => continue,
            Outcome::Committed(committed) => committed.revision,
            // The transaction counts as committed if and only if a read saw one of its writes.
            Outcome::Unknown => {
                let Some(revision) = seen.writes.iter().find_map(|w| seen_values.get(value(w)?))
                else {
                    continue;
                };
                *revision
            }
        };
        if commits.insert(revision, transaction).is_some() {
            faults.push(Fault::RevisionTwice { transaction });
        }
    }

    let mut last = None;
    for &transaction in commits.values() {
        if let Outcome::Committed(committed) = history[transaction].outcome {
            if last.is_some_and(|last| committed.time < last) {
                faults.push(Fault::TimeWentBack { transaction });
            }
            last = Some(committed.time);
        }
    }
    commits
}

fn value(write: &Write) -> Option<&Bytes> {
    match write {
        Write::Put { value, .. } | Write::PutStamped { value, .. } => Some(value),
        _ => None,
    }
}

fn revisions_of_values(history: &[Seen]) -> HashMap<&Bytes, u64> {
    let single = history.iter().flat_map(|seen| seen.reads.iter().filter_map(|(_, v)| v.as_ref()));
    let scanned =
        history.iter().flat_map(|seen| seen.scans.iter()).flat_map(|(_, entries)| entries);
    single.chain(scanned.map(|e| &e.value)).map(|value| (&value.bytes, value.revision)).collect()
}

/// Every transaction, committed or not, must have read the state after the commits up to its read revision.
fn check_snapshots(history: &[Seen], commits: &BTreeMap<u64, usize>, faults: &mut Vec<Fault>) {
    let mut readers: Vec<usize> = (0..history.len()).collect();
    readers.sort_by_key(|transaction| history[*transaction].read_revision);
    let mut model = Model::default();
    let mut ahead = commits.iter().peekable();
    for transaction in readers {
        let seen = &history[transaction];
        while let Some((revision, writer)) = ahead.next_if(|(r, _)| **r <= seen.read_revision) {
            replay(&mut model, &history[*writer], *revision);
        }
        if let Some(key) = difference(&model, seen) {
            faults.push(Fault::WrongRead { transaction, key });
        }
    }
}

/// A commit's reads must still be valid just before it.
fn check_decisions(history: &[Seen], commits: &BTreeMap<u64, usize>, faults: &mut Vec<Fault>) {
    let mut model = Model::default();
    for (revision, &transaction) in commits {
        let seen = &history[transaction];
        if seen.read_revision >= *revision {
            faults.push(Fault::BehindRealTime { transaction });
        }
        if let Some(key) = difference(&model, seen) {
            faults.push(Fault::ChangedSinceRead { transaction, key });
        }
        replay(&mut model, seen, *revision);
    }
}

/// Applies a commit to the model. A commit whose writes cannot be applied is skipped; later reads then show the fault.
fn replay(model: &mut Model, seen: &Seen, revision: u64) {
    if let Outcome::Committed(committed) = seen.outcome {
        model.advance(committed.time);
    }
    if model.clone().apply(&seen.writes, revision).is_ok() {
        let _applied: Result<(), _> = model.apply(&seen.writes, revision);
    }
}

fn difference(model: &Model, seen: &Seen) -> Option<Bytes> {
    let wrong = |(key, found): &&(Bytes, Option<Value>)| model.map.get(key) != found.as_ref();
    if let Some((key, _)) = seen.reads.iter().find(wrong) {
        return Some(key.clone());
    }
    seen.scans.iter().find_map(|(range, found)| {
        let inside = model.map.iter().filter(|(key, _)| range.contains(key));
        let expected: Vec<Entry> =
            inside.map(|(k, v)| Entry { key: k.clone(), value: v.clone() }).collect();
        (expected != *found).then(|| range.start.clone())
    })
}

/// A transaction that began after a commit returned must read at that revision or later, and commit later.
fn check_real_time(history: &[Seen], faults: &mut Vec<Fault>) {
    let mut answers: Vec<(u64, u64)> = history
        .iter()
        .filter_map(|seen| match seen.outcome {
            Outcome::Committed(committed) => Some((seen.answered, committed.revision)),
            _ => None,
        })
        .collect();
    answers.sort_unstable();
    let mut by_start: Vec<usize> = (0..history.len()).collect();
    by_start.sort_by_key(|transaction| history[*transaction].invoked);

    let mut answers = answers.into_iter().peekable();
    let mut known = 0;
    for transaction in by_start {
        let seen = &history[transaction];
        while let Some((_, revision)) = answers.next_if(|(at, _)| *at < seen.invoked) {
            known = known.max(revision);
        }
        let behind = match seen.outcome {
            Outcome::Committed(at) if !seen.writes.is_empty() => at.revision <= known,
            _ => false,
        };
        if behind || seen.read_revision < known {
            faults.push(Fault::BehindRealTime { transaction });
        }
    }
}

/// A resent commit must get the same result. That it was applied only once shows in the reads of other transactions.
fn check_repeats(history: &[Seen], faults: &mut Vec<Fault>) {
    for (transaction, seen) in history.iter().enumerate() {
        // A commit without writes is not remembered: its result is the revision at which it was checked.
        let consistent = match (seen.outcome, seen.again) {
            _ if seen.writes.is_empty() => continue,
            (_, None) | (Outcome::Unknown, _) | (_, Some(Outcome::Unknown)) => continue,
            (first, Some(again)) => first == again,
        };
        if !consistent {
            faults.push(Fault::AnsweredInTwoWays { transaction });
        }
    }
}
