//! [`FaultKind`]: the ways in which a test can make a request go wrong.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::fmt;

/// What goes wrong. `simulate` tries them in this order, in which the earlier ones find more mistakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultKind {
    /// The request has its effect, and the sender gets an error.
    LoseResponse,
    /// The request and its retries fail before their effect.
    Outage,
    /// The request fails before its effect.
    Fail,
    /// The request has its effect, and then the app is killed and restarted.
    KillAfter,
    /// The request waits until the others have overtaken it.
    Delay,
    /// The request arrives twice.
    Duplicate,
    /// The sender gets an error, and the request arrives five minutes later.
    Late,
    /// The app is killed and restarted, and the request does not arrive.
    KillBefore,
}

impl FaultKind {
    pub(crate) fn kills(self) -> bool {
        matches!(self, Self::KillAfter | Self::KillBefore)
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}
