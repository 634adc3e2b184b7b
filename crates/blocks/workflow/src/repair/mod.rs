//! Repair in place: a failed or paused instance goes on under its own id.
//!
//! A retry edits the history. It takes the failures of the steps to retry out of it, and takes back the turn in which the code raised.
//! The steps then have no result, so the instance's owner starts them as it starts any other, and the code never sees that they failed.
//!
//! | file | what |
//! |---|---|
//! | `steps.rs` | what a history says about its steps: pure |
//! | `plan.rs` | which steps run again, and how much of the history stays: pure |
//! | `reopen.rs` | the record, history and inbox of one instance after its retry |
//! | `requests.rs` | the requests to other apps and to children that a retried instance sends again: pure |
//! | `family.rs` | the parents and children that are retried with an instance, all in one commit |
//! | `note.rs` | what a retry leaves in the history |
//! | `pause.rs` | `onError: pause`: pure |
//! | `../runner/repairs.rs` | keeping the events of a failed instance; sending those requests; putting a result in the place of a failure |

mod error;
mod family;
pub(crate) mod note;
pub(crate) mod pause;
mod plan;
mod reopen;
mod requests;
mod steps;

pub use error::RetryError;
pub(crate) use plan::quotes;
pub(crate) use reopen::history_writes;
pub(crate) use requests::send_again;
pub(crate) use steps::outcome_of;

use crate::{
    access::Action,
    error::WorkflowError,
    hub::Workflows,
    tables::{Instance, Keys},
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::workflows::{OrchestrationStatus, TaskFailureDetails};
use outrigger_work::Pauses;
use std::time::Duration;

/// For how long a retry starts over while its instances keep changing.
const RETRY_WITHIN: Duration = Duration::from_secs(10);
/// The first and the longest pause before it starts over.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// A request to retry an instance. The default retries the steps that have failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retry {
    /// Who asks for it, for the history.
    pub by: String,
    /// The event number of the step to go on from. The steps that began after its end are discarded.
    pub from: Option<u32>,
    /// The result that the step gets instead of running again, as JSON.
    pub result: Option<String>,
    /// Whether the instance's parent is left as it is.
    pub is_alone: bool,
    /// Only if the instance had failed by this time, in microseconds since 1970, and has not been retried since. A request with a
    /// fixed time can be repeated safely: it takes effect once.
    pub if_failed_by_us: Option<u64>,
    /// Whether it may be an instance that a restore has brought back as failed.
    pub is_after_restore: bool,
    /// Whether the retry is refused if it would repeat a step that the app has decided against, as for a declined card.
    pub spares_refusals: bool,
}

/// What a retry has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retried {
    /// The steps of the instance that run again or have been given their result. Without any, only its code runs again.
    pub steps: Vec<String>,
    /// The ids of the parents and children that go on with it.
    pub relatives: Vec<String>,
    /// How many events for these instances were not kept, because there were too many.
    pub dropped_events: u32,
}

/// The [command](Workflows::command) that retries an instance of an extension.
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

/// The part of an instance's record that is about its repair.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Repair {
    /// How often it has been retried.
    #[prost(uint32, tag = "1")]
    pub retries: u32,
    /// When it was retried last.
    #[prost(uint64, tag = "2")]
    pub retried_us: u64,
    /// The retried steps whose results must stand where their failures stood. No turn runs until they are there.
    #[prost(int32, repeated, tag = "3")]
    pub gaps: Vec<i32>,
    /// How many raised events have been kept since it failed.
    #[prost(uint32, tag = "4")]
    pub kept_events: u32,
    /// Their size.
    #[prost(uint64, tag = "5")]
    pub kept_bytes: u64,
    /// How many more were dropped.
    #[prost(uint32, tag = "6")]
    pub dropped_events: u32,
    /// Since when it is paused by an error, or waits for an operator; 0 if it does not.
    #[prost(uint64, tag = "7")]
    pub paused_us: u64,
    /// The retried steps whose requests, to another app or to a child, are still to be sent. They wait for its place in a flow.
    #[prost(int32, repeated, tag = "8")]
    pub unsent: Vec<i32>,
}

impl Instance {
    /// How often it has been retried.
    #[must_use]
    pub fn retries(&self) -> u32 {
        self.repair.as_ref().map_or(0, |repair| repair.retries)
    }

    /// Whether it has ended with a failure.
    pub(crate) fn has_failed(&self) -> bool {
        self.status() == OrchestrationStatus::Failed
    }

    /// Whether it has failed or is paused, and so can be retried.
    pub(crate) fn needs_repair(&self) -> bool {
        self.has_failed() || self.status() == OrchestrationStatus::Stalled && self.failure.is_some()
    }

    /// See [`Repair::gaps`].
    pub(crate) fn gaps(&self) -> &[i32] {
        self.repair.as_ref().map_or(&[], |repair| &repair.gaps)
    }

    /// See [`Repair::unsent`].
    pub(crate) fn unsent(&self) -> &[i32] {
        self.repair.as_ref().map_or(&[], |repair| &repair.unsent)
    }

    /// When it has ended, has paused with an error, or has begun to wait for an operator.
    pub(crate) fn halted_us(&self) -> Option<u64> {
        let paused_us = self.repair.as_ref().map_or(0, |repair| repair.paused_us);
        [self.ended_us, paused_us].into_iter().find(|time_us| *time_us > 0)
    }

    /// The time of its last failure or retry, whichever is later.
    pub(crate) fn failed_or_retried_us(&self) -> u64 {
        let retried_us = self.repair.as_ref().map_or(0, |repair| repair.retried_us);
        retried_us.max(self.halted_us().unwrap_or(0))
    }

    /// The failure that clients are shown. The SDKs would take a saga that waits for an operator for one that has failed.
    pub(crate) fn shown_failure(&self) -> Option<&TaskFailureDetails> {
        self.failure.as_ref().filter(|_| self.has_ended() || self.is_stalled)
    }
}

impl Workflows {
    /// Lets a failed or paused instance go on, together with the children that it has failed of and the parents that have failed of it.
    /// Returns once that is on disk. The instance may be one of an extension.
    ///
    /// # Errors
    /// See [`RetryError`].
    pub fn retry<'a>(
        &'a self,
        id: &'a str,
        retry: Retry,
    ) -> BoxFuture<'a, Result<Retried, RetryError>> {
        Box::pin(async move {
            let engine = self.clone().holding(id).await?;
            let instance = engine.existing(id, Action::Rerun).await?;
            match engine.0.extension() {
                Some(extension) => {
                    let rule = extension.retry.ok_or_else(|| (extension.refusal)("retried"))?;
                    let command = rule(&instance, &engine.history(id).await?, &retry)?;
                    engine.command(id, command.name, command.input).await?;
                    Ok(Retried { steps: vec![command.step], ..Retried::default() })
                }
                None => engine.retry_code(id, &instance, retry).await,
            }
        })
    }

    /// The app and the id of each descendant of the instance `id` that an error has paused, if the instance waits for a child.
    pub(crate) async fn paused_descendants(
        &self,
        id: &str,
    ) -> Result<Vec<(String, String)>, WorkflowError> {
        let engine = self.clone().holding(id).await?;
        let instance = engine.existing(id, Action::Get).await?;
        if instance.has_ended() || instance.children.is_empty() {
            return Ok(Vec::new());
        }
        let if_paused = |keys: Keys, record: Instance| {
            let is_paused = record.needs_repair() && !record.has_ended();
            std::future::ready(Ok(is_paused.then(|| keys.pair())))
        };
        let found = engine.visit_descendants((id, &instance), Action::Get, if_paused).await?;
        Ok(found.into_iter().flatten().collect())
    }

    async fn retry_code(
        &self,
        id: &str,
        seen: &Instance,
        mut retry: Retry,
    ) -> Result<Retried, RetryError> {
        // If another retry gets ahead of this one, this one must not go for the failure that follows.
        retry.if_failed_by_us.get_or_insert(seen.failed_or_retried_us());
        let world = &**self.0.world();
        let deadline = Deadline::after(world, RETRY_WITHIN);
        let mut conflicts = 0;
        loop {
            if let Some(retried) = family::retry(self, id, &retry).await? {
                return Ok(retried);
            }
            if deadline.expired(world.mono()) {
                return Err(RetryError::Busy);
            }
            conflicts += 1;
            world.sleep(Pauses::new(FIRST_PAUSE, LONGEST_PAUSE).after(conflicts)).await;
        }
    }
}
