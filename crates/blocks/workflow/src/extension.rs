//! [`Extension`]: a kind of workflow whose worker is a block of the runtime, and not the app.
//!
//! Each extension of an app has an engine of its own, stored as `APP:NAME`. With one engine for all, the block's worker would own slots
//! in processes that have no worker for the app's code. Clients see the instances of all engines as one list, with one set of ids.
//!
//! The instances of an extension are started only by the names that it [defines](crate::Workflows::define), and are never rerun. They can be
//! [commanded](crate::Workflows::command), can [hold keys](crate::Workflows::hold), and are [found by their custom status](crate::Workflows::noted).

use crate::{
    error::WorkflowError,
    names::EngineName,
    record::Instance,
    retry::{Retry, RetryError},
};
use bytes::Bytes;
use outrigger_kernel::StorageName;

/// The version of an extension's activity request that may have been handed to a worker before.
pub const REPEATED: &str = "repeated";
/// The prefix of the events with which an operator steers an instance. Clients cannot raise them.
pub const COMMAND_PREFIX: &str = "outrigger.";

/// Describes an extension.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Extension {
    /// Its name in the store.
    pub name: &'static str,
    /// What one of its instances is called.
    pub noun: &'static str,
    /// The error for an operation that does not apply to its instances, such as `rerun`.
    pub refusal: fn(&'static str) -> WorkflowError,
    /// What [`Workflows::retry`](crate::Workflows::retry) does with its instances, if it applies to them.
    pub retry: Option<RetryRule>,
    /// Tells from the record of an instance whether it waits for an operator.
    pub operator_wait: Option<fn(&Instance) -> Option<OperatorWait>>,
}

impl Extension {
    /// See the fields.
    #[must_use]
    pub const fn new(
        name: &'static str,
        noun: &'static str,
        refusal: fn(&'static str) -> WorkflowError,
    ) -> Self {
        Self { name, noun, refusal, retry: None, operator_wait: None }
    }

    /// The same with a rule for retries.
    #[must_use]
    pub const fn with_retry(self, rule: RetryRule) -> Self {
        Self { retry: Some(rule), ..self }
    }

    /// The same with instances that may wait for an operator.
    #[must_use]
    pub const fn with_operator_wait(self, rule: fn(&Instance) -> Option<OperatorWait>) -> Self {
        Self { operator_wait: Some(rule), ..self }
    }

    /// The name under which its instances of `app` are stored.
    pub(crate) fn engine_name(&self, app: &StorageName) -> EngineName {
        EngineName::of_extension(app, self.name)
    }

    /// Refuses an event of a client whose `name` is that of a command.
    pub(crate) fn check_event_name(&self, name: &str) -> Result<(), WorkflowError> {
        if name.starts_with(COMMAND_PREFIX) {
            return Err((self.refusal)("sent an event with such a name"));
        }
        Ok(())
    }
}

/// The [command](crate::Workflows::command) that retries an instance of an extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetryCommand {
    /// The step that it is about.
    pub step: String,
    /// Its name.
    pub name: &'static str,
    /// Its data.
    pub input: String,
}

/// How an extension retries an instance with this record and this history.
pub type RetryRule = fn(&Instance, &[Bytes], &Retry) -> Result<RetryCommand, RetryError>;

/// A step of an extension's instance that has failed, and waits for an operator. Searches see it as the instance's error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorWait {
    /// The name of the step.
    pub step: String,
    /// Why it has failed.
    pub message: String,
    /// When it has failed, in microseconds since 1970.
    pub since_us: u64,
}
