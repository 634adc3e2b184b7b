//! [`CallInfo`]: who makes a call, and of which operation.

use crate::Caller;

/// The caller and operation of a call, for access lists and per-caller limits.
#[derive(Clone, Debug)]
pub(crate) struct CallInfo {
    pub(crate) caller: Option<Caller>,
    /// The method name inside a message, if the operation is not the path.
    pub(crate) operation: Option<String>,
    /// Whether this is a describe request, which the runtime answers itself.
    pub(crate) is_describe: bool,
}

impl CallInfo {
    /// The info for a describe request of `caller` to a peer runtime.
    pub(crate) fn describe(caller: Caller) -> Self {
        Self { caller: Some(caller), operation: None, is_describe: true }
    }
}
