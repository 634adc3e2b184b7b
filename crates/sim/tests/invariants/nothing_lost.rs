//! An acknowledged commit is applied exactly once, a refused one never, and one with an unknown outcome entirely or not
//! at all.
//!
//! Every transaction writes its own note and increments a counter. Its id makes it safe to resend, so however often the
//! network loses, duplicates and delays messages, notes and counter must agree in the end.

use crate::{
    cluster::{Member, locked},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_keyspace::{CommitError, Direction, KeyRange, Level, TransactError, Tx, Write};
use outrigger_sim::Stream;
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

const MILLI: Duration = Duration::from_millis(1);
const NOTES: &[u8] = b"note/";
const COUNT: &[u8] = b"count";
/// A number that every transaction reads and writes, so that they conflict.
const LAST: &[u8] = b"last";

#[test]
fn commits_are_applied_exactly_once() {
    seeds::hold::<Notes>();
}

#[derive(Default)]
struct Notes {
    nodes: usize,
    committed: Mutex<BTreeSet<u64>>,
    refused: Mutex<BTreeSet<u64>>,
    since_healing: Mutex<BTreeMap<String, u64>>,
}

impl Notes {
    async fn write(&self, member: &Member, number: u64) {
        let body = async |tx: Tx| {
            let last = tx.get_raw(&LAST.into()).await?.map_or(0, |value| value.revision);
            let put = |key: Vec<u8>, value: u64| Write::Put {
                key: key.into(),
                value: value.to_be_bytes().to_vec().into(),
                expires_at: None,
            };
            tx.write(put(LAST.to_vec(), last));
            tx.write(put([NOTES, &number.to_be_bytes()].concat(), last));
            tx.write(Write::Add { key: COUNT.into(), delta: 1 });
            Ok::<_, TransactError<Infallible>>(())
        };
        match member.space.transact(member.within(5_000 * MILLI), body).await {
            Ok((_, committed)) => {
                member.note(&format!("wrote {number:x} at {}", committed.revision));
                locked(&self.committed).insert(number);
                *locked(&self.since_healing).entry(member.name.clone()).or_default() += 1;
            }
            Err(TransactError::Elapsed | TransactError::Commit(CommitError::Unknown(_))) => {
                member.note(&format!("does not know of {number:x}"));
                member.seen("an unknown outcome");
            }
            Err(error) => {
                member.note(&format!("could not write {number:x}: {error}"));
                member.seen("a refusal");
                locked(&self.refused).insert(number);
            }
        }
    }
}

impl Invariant for Notes {
    const NAME: &'static str = "nothing_lost";
    const SOMETIMES: &'static [&'static str] = &["an unknown outcome", "a refusal"];

    fn new(swarm: &Swarm, _random: &mut Stream) -> Self {
        Self { nodes: swarm.nodes, ..Self::default() }
    }

    async fn work(self: Arc<Self>, member: Member) {
        loop {
            self.write(&member, member.draw()).await;
            member.sleep_between(Duration::ZERO, 150 * MILLI).await;
        }
    }

    fn healed(&self) {
        locked(&self.since_healing).clear();
    }

    fn missing(&self) -> Option<String> {
        let written = locked(&self.since_healing).len();
        (written < self.nodes).then(|| format!("{written} of {} nodes have written", self.nodes))
    }

    async fn conclude(self: Arc<Self>, observer: Member) {
        let Ok(snapshot) = observer.space.snapshot(Level::Linearizable).await else { return };
        let mut range = KeyRange::prefix(NOTES);
        let mut stored = BTreeSet::new();
        while let Ok(page) = snapshot.scan(&range, 1_000, Direction::Forward).await {
            let numbers = page.entries.iter().filter_map(|entry| {
                entry.key[NOTES.len()..].try_into().ok().map(u64::from_be_bytes)
            });
            stored.extend(numbers);
            match page.entries.last() {
                Some(last) if page.more => range = range.after(&last.key),
                _ => break,
            }
        }

        let count = snapshot.get(COUNT).await.ok().flatten();
        let count = count.and_then(|value| value.bytes[..].try_into().ok().map(u64::from_le_bytes));
        if count.unwrap_or(0) != stored.len() as u64 {
            observer.broken(format!("{} notes were counted as {count:?}", stored.len()));
        }
        if let Some(lost) = locked(&self.committed).difference(&stored).next() {
            observer.broken(format!("{lost:x} was committed and is not there"));
        }
        if let Some(ghost) = locked(&self.refused).intersection(&stored).next() {
            observer.broken(format!("{ghost:x} was refused and is there"));
        }
    }
}
