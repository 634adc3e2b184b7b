//! The keys that are used most, found in bounded memory by the algorithm of Misra and Gries.
//!
//! A key with more than one use in 257 is always among them. Its uses are counted from when it last entered the table, so the
//! counts are lower bounds.

use foldhash::fast::RandomState;
use outrigger_kernel::Mono;
use std::{collections::HashMap, time::Duration};

const KEYS_MAX: usize = 256;
/// The uses of this period and of the one before are counted.
const PERIOD: Duration = Duration::from_secs(30);

/// How often a key was read, and written.
pub(crate) type Uses = [u64; 2];

/// The counts of one store.
#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    began: Mono,
    /// Each key with its weight, which other keys reduce.
    current: HashMap<Box<str>, (u64, Uses), RandomState>,
    earlier: HashMap<Box<str>, (u64, Uses), RandomState>,
}

impl HotKeys {
    pub(crate) fn count(&mut self, key: &str, is_write: bool, now: Mono) {
        self.advance(now);
        if let Some((weight, uses)) = self.current.get_mut(key) {
            *weight += 1;
            uses[usize::from(is_write)] += 1;
        } else if self.current.len() < KEYS_MAX {
            self.current.insert(key.into(), (1, [(!is_write).into(), is_write.into()]));
        } else {
            self.current.retain(|_, (weight, _)| {
                *weight -= 1;
                *weight > 0
            });
        }
    }

    /// The keys, the most used first.
    pub(crate) fn ranking(&mut self, now: Mono) -> Vec<(String, Uses)> {
        self.advance(now);
        let mut sums = HashMap::<&str, Uses>::new();
        for (key, (_, [reads, writes])) in self.earlier.iter().chain(&self.current) {
            let sum = sums.entry(key).or_default();
            *sum = [sum[0] + reads, sum[1] + writes];
        }
        let mut ranking: Vec<_> =
            sums.into_iter().map(|(key, uses)| (key.to_owned(), uses)).collect();
        ranking.sort_by(|(a, one), (b, other)| (other[0] + other[1], a).cmp(&(one[0] + one[1], b)));
        ranking
    }

    fn advance(&mut self, now: Mono) {
        let age = now.since(self.began);
        if age >= 2 * PERIOD {
            *self = Self { began: now, ..Self::default() };
        } else if age >= PERIOD {
            (self.began, self.earlier) =
                (self.began.plus(PERIOD), std::mem::take(&mut self.current));
        }
    }
}

#[cfg(test)]
#[test]
fn a_hot_key_stands_out_among_many_and_cools_down() {
    let mut keys = HotKeys::default();
    let at = |seconds| Mono(0).plus(Duration::from_secs(seconds));
    for number in 0..100_000 {
        keys.count(&number.to_string(), false, at(number / 2_500));
        if number % 100 == 0 {
            keys.count("hot", true, at(number / 2_500));
        }
    }
    let ranking = keys.ranking(at(45));
    assert!(ranking.len() <= 2 * KEYS_MAX);
    assert!(matches!(&ranking[0], (key, [0, 990..=1_000]) if key == "hot"), "{:?}", ranking[0]);
    assert_eq!(keys.ranking(at(100)), []);
}
