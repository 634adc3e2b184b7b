//! How a delivery has ended.

use crate::consumer::Verdict;

/// How a delivery ended.
pub(crate) enum Outcome {
    /// The consumer returned verdicts.
    Verdicts(Vec<Verdict>),
    /// The consumer panicked or timed out; all messages are retried.
    Failed(String),
    /// The dispatcher cancelled the delivery, so it does not count as an attempt.
    Cancelled,
}

impl Outcome {
    /// A verdict for each of `count` messages.
    pub(crate) fn verdicts(self, count: usize) -> Vec<Verdict> {
        match self {
            Self::Verdicts(mut verdicts) => {
                verdicts.resize_with(count, || Verdict::retry("the consumer gave no verdict"));
                verdicts
            }
            Self::Failed(reason) => vec![Verdict::retry(reason); count],
            Self::Cancelled => vec![Verdict::Release; count],
        }
    }
}
