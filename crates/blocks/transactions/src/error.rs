//! [`ParticipantError`]: why a participant could not be reached, or has not confirmed the decision.

/// The text is stored in the record of the transaction, and shown to operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParticipantError {
    /// The host of the coordinator is gone.
    #[error("the runtime is stopping")]
    Stopping,
    /// The app has no such output binding.
    #[error("there is no output binding {name}{why_left_out}")]
    NoBinding {
        /// The name of the binding.
        name: String,
        /// What the loader says about a component of that name that it has left out; else empty.
        why_left_out: String,
    },
    /// The system behind the binding of this name cannot take part.
    #[error("the binding {0} has no prepared transactions; those of PostgreSQL have")]
    NotTwoPhase(String),
    /// The deadline has passed.
    #[error("it has not answered in time")]
    Elapsed,
    /// What the call of an app, or a database, has failed with.
    #[error("{0}")]
    Failed(String),
}
