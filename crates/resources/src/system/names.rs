//! A set of names in which a typo finds its original, in a time that does not grow with the set.

use crate::spellings::{fold, is_slip, nearest};
use std::{
    cell::{Cell, OnceCell},
    collections::{BTreeSet, HashMap},
};

/// How many comparisons a set spends on suggestions for names that are more than one slip away.
const COMPARISONS_MAX: usize = 100_000;
/// Longer names are found only if they differ in case and punctuation.
const INDEXED_BYTES_MAX: usize = 64;
/// From this length on, two real names seldom differ in just one letter. Shorter ones do: `cart` and `card`.
const DISTINCTIVE_LETTERS: usize = 6;

#[derive(Default)]
pub(super) struct Names<'a> {
    all: BTreeSet<&'a str>,
    /// The names by their [`variants`]. Two names that are one slip apart have a variant in common.
    by_variant: OnceCell<HashMap<String, Vec<&'a str>>>,
    comparisons: Cell<usize>,
}

impl<'a> FromIterator<&'a str> for Names<'a> {
    fn from_iter<I: IntoIterator<Item = &'a str>>(names: I) -> Self {
        Self { all: names.into_iter().collect(), ..Self::default() }
    }
}

impl<'a> Names<'a> {
    pub(super) fn contains(&self, name: &str) -> bool {
        self.all.contains(name)
    }

    /// Another name of which `written` looks like a typo.
    pub(super) fn original_of(&self, written: &str) -> Option<&'a str> {
        let by_variant = self.by_variant.get_or_init(|| {
            let mut index = HashMap::<_, Vec<_>>::new();
            for name in &self.all {
                variants(name)
                    .into_iter()
                    .for_each(|variant| index.entry(variant).or_default().push(*name));
            }
            index
        });

        let mut candidates = variants(written)
            .into_iter()
            .filter_map(|variant| by_variant.get(&variant))
            .flatten()
            .copied();
        candidates
            .find(|name| *name != written && is_slip(written, name) && !are_siblings(written, name))
    }

    /// The first secret that is nested in `outer`, as `db:password` is in `db`.
    pub(super) fn nested_in(&self, outer: &str) -> Option<&'a str> {
        let start = format!("{outer}:");
        self.all.iter().copied().find(|name| name.starts_with(&start))
    }

    /// The name that is most like `written`, as a suggestion.
    pub(super) fn nearest(&self, written: &str) -> Option<&'a str> {
        self.comparisons.set(self.comparisons.get() + self.all.len());
        if self.comparisons.get() > COMPARISONS_MAX {
            return None;
        }
        nearest(written, self.all.iter().copied().filter(|name| *name != written))
    }
}

/// `name` folded, and that with each of its letters left out. Digits stay: `cart1` is no typo of `cart2`.
fn variants(name: &str) -> Vec<String> {
    let folded = fold(name);
    let mut variants = vec![folded.clone()];
    if folded.len() <= INDEXED_BYTES_MAX {
        for (at, letter) in folded.char_indices().filter(|(_, c)| c.is_alphabetic()) {
            variants.push([&folded[..at], &folded[at + letter.len_utf8()..]].concat());
        }
    }
    variants
}

/// Whether two names are alike on purpose: `service-a` and `service-b`, `topicA` and `topicB`, `eu-shop` and `us-shop`.
fn are_siblings(one: &str, other: &str) -> bool {
    /// The words of a name, without the tags of one or two letters.
    fn stem(name: &str) -> Vec<&str> {
        let name = name.strip_suffix(char::is_uppercase).unwrap_or(name);
        name.split(|c: char| !c.is_alphabetic()).filter(|word| word.len() > 2).collect()
    }
    fold(one) != fold(other) && stem(one) == stem(other)
}

/// Whether `written`, which is one slip from `original`, can hardly be a name of its own.
pub(super) fn is_plain_typo(written: &str, original: &str) -> bool {
    let mut written = fold(written).into_bytes();
    let mut original = fold(original).into_bytes();
    // `payment` and `payments` may both exist, and so may `workera` and `workerb`.
    let common = written.iter().zip(&original).take_while(|(one, other)| one == other).count();
    let differs_inside = common + 1 < written.len().max(original.len());
    written.sort_unstable();
    original.sort_unstable();
    written == original || differs_inside && original.len() >= DISTINCTIVE_LETTERS
}
