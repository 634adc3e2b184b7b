//! The two sides of a comparison, a writer and a reader, and what can be wrong between them.

use super::Verdict;
use serde_json::Value;

/// How a value travels.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Way {
    pub(super) is_request: bool,
    pub(super) old_writes: bool,
    /// Whether it is sent as text, in which a number is also a string.
    pub(super) is_text: bool,
}

impl Way {
    /// Turns old and new into writer and reader, and back.
    pub(super) fn order<T>(self, [one, other]: [T; 2]) -> [T; 2] {
        if self.old_writes { [one, other] } else { [other, one] }
    }

    /// Chooses the words for a reader that takes less than before, or for a writer that sends more.
    pub(super) fn say<T>(self, takes_less: T, sends_more: T) -> T {
        if self.old_writes { takes_less } else { sends_more }
    }
}

/// The schemas that all apply for the writer, and those for the reader.
pub(super) type Pair<'a> = [Vec<&'a Value>; 2];

/// A value that the writer may send, and the reader may not take.
pub(super) struct Fault {
    pub(super) verdict: Verdict,
    /// Its place below the value that was compared.
    pub(super) place: String,
    pub(super) message: String,
}
