//! [`Findings`]: the result of an operation over many instances, which has a limit on its effort.

/// What an operation over many instances has come to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Findings<T> {
    /// The instances, their groups or their number.
    pub items: T,
    /// `false` if the operation has not got to all instances.
    pub is_complete: bool,
}
