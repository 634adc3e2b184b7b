//! Corrects the count of the messages that a topic has dropped at its limit.
//!
//! A drop counts every message that the group's stored state shows as unhandled. That includes those in flight, and those whose verdict
//! is yet to be committed. Only the dispatcher knows which of them were handled after all, so it counts these, and readers subtract them.

use super::{Ledger, Pending};
use crate::{dead_letter::was_given_up, tables::limits::Drops};
use bytes::Bytes;
use outrigger_keyspace::{Stamp, Write};
use std::collections::VecDeque;

/// Most handled messages that are remembered. They have to last from the beginning of a drop until its notice is read.
const REMEMBERED_MAX: usize = 4_096;

/// The messages that the group has handled lately, and that a drop may yet turn out to have counted.
pub(super) struct Handled {
    /// The key of the topic's row in [`HANDLED_LATE`](crate::tables::limits::HANDLED_LATE).
    counter: Bytes,
    /// See [`Drops::counted_at_revision`].
    counted_at_revision: u64,
    messages: VecDeque<(Stamp, Commit)>,
}

/// The commit that stores a verdict.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Commit {
    Next,
    Running,
    At(u64),
}

impl Handled {
    pub(super) fn begin_commit(&mut self) {
        self.advance(Commit::Next, Commit::Running);
    }

    fn advance(&mut self, from: Commit, to: Commit) {
        for (_, commit) in &mut self.messages {
            if *commit == from {
                *commit = to;
            }
        }
    }

    /// Forgets the messages about which the drops up to `dropped_to` have decided. Returns how many of them were counted.
    fn take_counted(&mut self, dropped_to: Stamp) -> i64 {
        let mut counted = 0;
        self.messages.retain(|&(stamp, commit)| {
            match commit {
                // The drop may or may not have seen it. The revision will tell.
                Commit::Running => return true,
                // The last drop has seen the verdict, and so will all later ones.
                Commit::At(revision) if revision <= self.counted_at_revision => return false,
                Commit::At(_) | Commit::Next => {}
            }
            let is_dropped = stamp <= dropped_to;
            counted += i64::from(is_dropped);
            !is_dropped
        });
        counted
    }
}

impl Ledger {
    /// Takes note of what the topic has dropped. Messages that are handled nevertheless are added to `counter`, if there is one.
    pub(crate) fn note_drops(&mut self, drops: Drops, counter: Option<Bytes>) {
        let through = Stamp::from(drops.through);
        self.dropped_to = (through != Stamp::default()).then_some(through);

        let Some(counter) = counter else { return };
        let handled = self.handled.get_or_insert_with(|| {
            Box::new(Handled { counter, counted_at_revision: 0, messages: VecDeque::new() })
        });
        handled.counted_at_revision = drops.counted_at_revision;
        self.correct_drop_count();
    }

    /// Takes note that `message` was acknowledged or given up.
    pub(crate) fn note_handled(&mut self, message: &Pending) {
        let Some(handled) = &mut self.handled else { return };
        // A redriven message is never dropped, however old it is.
        if was_given_up(&message.value) {
            return;
        }

        if self.dropped_to.is_some_and(|last| message.stamp <= last) {
            let write = Write::Add { key: handled.counter.clone(), delta: 1 };
            return self.push_light(vec![write], None);
        }
        if handled.messages.len() == REMEMBERED_MAX {
            handled.messages.pop_front();
        }
        handled.messages.push_back((message.stamp, Commit::Next));
    }

    /// Takes note that the last plan was committed at `revision`.
    pub(crate) fn note_revision(&mut self, revision: u64) {
        let Some(handled) = &mut self.handled else { return };
        handled.advance(Commit::Running, Commit::At(revision));
        self.correct_drop_count();
    }

    fn correct_drop_count(&mut self) {
        let Some(handled) = &mut self.handled else { return };
        let delta = handled.take_counted(self.dropped_to.unwrap_or_default());
        if delta > 0 {
            let write = Write::Add { key: handled.counter.clone(), delta };
            self.push_light(vec![write], None);
        }
    }
}

#[cfg(test)]
#[test]
fn only_verdicts_that_a_drop_has_not_seen_correct_its_count() {
    let stamp = |revision| Stamp { revision, index: 0 };
    let messages = VecDeque::from([
        (stamp(1), Commit::At(20)),
        (stamp(2), Commit::At(21)),
        (stamp(3), Commit::Running),
        (stamp(4), Commit::Next),
        (stamp(5), Commit::At(21)),
    ]);
    let mut handled = Handled { counter: Bytes::new(), counted_at_revision: 20, messages };
    assert_eq!(handled.take_counted(stamp(4)), 2, "the second and the fourth");
    assert_eq!(handled.take_counted(stamp(4)), 0, "none is counted twice");

    handled.advance(Commit::Running, Commit::At(22));
    assert_eq!(handled.take_counted(stamp(4)), 1, "the third");

    handled.counted_at_revision = 30;
    assert_eq!(handled.take_counted(stamp(5)), 0, "the next drop has seen the fifth");
    assert!(handled.messages.is_empty());
}
