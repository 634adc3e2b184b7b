//! Clients of a simulated cluster, and the check of their history.

use crate::Cluster;
use bytes::Bytes;
use outrigger_keyspace::{
    CommitError, Entry, KeySpace, Level, Transaction, Write,
    conformance::history::append::{self, Fate, Op},
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

const LISTS: u64 = 4;

#[derive(Default)]
pub(super) struct History {
    /// A transaction's index in this list is the element that it appends, and the suffix of its stamped key.
    transactions: Vec<(append::Transaction, bool)>,
    events: u64,
    pub(super) is_over: bool,
}

impl History {
    fn tick(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    /// Checks that the history is strictly serializable, and that `rows`, the final state, has each commit exactly once.
    pub(super) fn verify(&mut self, rows: &[Entry]) {
        let mut counts = vec![0; self.transactions.len()];
        for row in rows.iter().filter(|row| row.key.starts_with(b"stamped")) {
            counts[numbers(&row.value.bytes)[0] as usize] += 1;
        }
        for ((seen, writes), count) in self.transactions.iter().zip(&counts) {
            let allowed = match seen.outcome {
                Fate::Committed if *writes => 1..=1,
                Fate::Unknown => 0..=1,
                _ => 0..=0,
            };
            assert!(allowed.contains(count), "it happened {count} times: {seen:?}");
        }

        let value = |key: &[u8]| {
            rows.iter().find(|row| row.key == key).map(|row| numbers(&row.value.bytes))
        };
        assert_eq!(value(b"counter"), Some(vec![counts.iter().sum()]));
        assert!(rows.iter().all(|row| row.value.expires_at.is_none()), "a key has not expired");

        let ops = (0..LISTS)
            .map(|key| Op::Read { key, list: value(&list_key(key)).unwrap_or_default() })
            .collect();
        let last = append::Transaction {
            invoked: self.tick(),
            answered: self.tick(),
            ops,
            outcome: Fate::Committed,
        };
        let all: Vec<_> =
            self.transactions.iter().map(|(seen, _)| seen.clone()).chain([last]).collect();
        assert_eq!(append::check(&all), []);
    }
}

fn list_key(key: u64) -> Bytes {
    format!("list {key}").into()
}

fn numbers(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().map(|number| u64::from_le_bytes(*number)).collect()
}

/// Issues reads, read-and-append transactions and blind writes until the history is closed.
pub(super) async fn client(node: Arc<Cluster>, history: Arc<Mutex<History>>) {
    let below = |bound: u64| node.core.world.random() % bound;
    while !history.lock().is_over {
        node.core.world.sleep(Duration::from_millis(below(300))).await;
        let invoked = history.lock().tick();
        let key = below(LISTS);
        let (reads, writes) = [(true, false), (true, true), (false, true)][below(3) as usize];
        let mut transaction = Transaction::default();
        let mut ops = Vec::new();
        let mut list = Bytes::new();
        if reads {
            let Ok(snapshot) = node.snapshot(Level::Linearizable).await else { continue };
            list = snapshot
                .get(&list_key(key))
                .await
                .unwrap()
                .map(|value| value.bytes)
                .unwrap_or_default();
            (transaction.read_revision, transaction.read_keys) =
                (snapshot.revision(), vec![list_key(key)]);
            ops.push(Op::Read { key, list: numbers(&list) });
        }

        let place = history.lock().transactions.len();
        let value = Bytes::copy_from_slice(&(place as u64).to_le_bytes());
        if reads && writes {
            ops.push(Op::Append { key, element: place as u64 });
            let value = [list, value.clone()].concat().into();
            transaction.writes.push(Write::Put { key: list_key(key), value, expires_at: None });
        }

        let expires_at = Some(node.now().plus(Duration::from_millis(below(1_000))));
        transaction.writes.extend([
            Write::Add { key: "counter".into(), delta: 1 },
            Write::Put {
                key: format!("lease {}", below(30)).into(),
                value: value.clone(),
                expires_at,
            },
            Write::PutStamped {
                prefix: "stamped".into(),
                suffix: Bytes::new(),
                value,
                expires_at: None,
            },
        ]);

        // The outcome stays unknown if this process is killed.
        let open = append::Transaction { invoked, answered: u64::MAX, ops, outcome: Fate::Unknown };
        history.lock().transactions.push((open, writes));
        let outcome = match if writes { node.commit(transaction).await.map(drop) } else { Ok(()) } {
            Ok(()) => Fate::Committed,
            Err(CommitError::Unknown(_)) => continue,
            Err(_) => Fate::Refused,
        };
        let mut history = history.lock();
        let answered = history.tick();
        let (seen, _) = &mut history.transactions[place];
        (seen.answered, seen.outcome) = (answered, outcome);
    }
}
