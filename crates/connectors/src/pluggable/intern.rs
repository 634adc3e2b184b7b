//! Interning of the feature and operation names that a component reports at run time.
//!
//! The blocks take these as `&'static str`. There are few distinct lists, so each is leaked once.

use parking_lot::Mutex;
use std::collections::BTreeSet;

/// Limits on the words in a list and on the bytes of a word; words beyond them are dropped.
const WORDS_MAX: usize = 64;
const WORD_BYTES_MAX: usize = 64;
/// Maximum number of lists: bounds the leak if a component reports other names every time.
const LISTS_MAX: usize = 4096;

/// The interned copy of `words`.
pub(super) fn intern(words: Vec<String>) -> &'static [&'static str] {
    static KNOWN: Mutex<BTreeSet<&'static [&'static str]>> = Mutex::new(BTreeSet::new());
    let words = words.into_iter().filter(|word| word.len() <= WORD_BYTES_MAX);
    let words: Vec<String> = words.take(WORDS_MAX).collect();
    let mut lists = KNOWN.lock();
    if let Some(same) = lists.iter().find(|list| words.iter().eq(list.iter())) {
        return same;
    }
    if lists.len() >= LISTS_MAX {
        return &[];
    }

    let words: Vec<&'static str> = words.into_iter().map(|word| &*word.leak()).collect();
    let list: &'static [&'static str] = words.leak();
    lists.insert(list);
    list
}

#[cfg(test)]
mod tests {
    use super::intern;

    #[test]
    fn equal_lists_are_interned_once() {
        let list = || intern(vec!["ETAG".to_owned(), "x".repeat(65), "TTL".to_owned()]);
        assert_eq!(list(), ["ETAG", "TTL"]);
        assert!(std::ptr::eq(list(), list()));
    }
}
