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
//! | `family.rs` | the parents and children that are retried with an instance |
//! | `store.rs` | the one commit that decides the retry of all of them |
//! | `../history/note.rs` | what a retry leaves in the history |
//! | `../turn/pause.rs`, `../turn/resend.rs` | `onError: pause`; the requests that a retried instance sends again: pure |
//! | `../runner/repairs.rs` | keeping the events of a failed instance; sending those requests; putting a result in the place of a failure |

mod family;
mod plan;
mod reopen;
mod steps;
mod store;

use crate::{
    descendants::visit_descendants,
    error::WorkflowError,
    hub::Action,
    names::EngineName,
    record::Instance,
    retry::{Retried, Retry, RetryError},
    tables::Keys,
    workflows::Workflows,
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_work::LoopBackoff;
use std::time::Duration;

/// For how long a retry starts over while its instances keep changing.
const RETRY_WITHIN: Duration = Duration::from_secs(10);
/// The first and the longest pause before it starts over.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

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
            match engine.hub().extension() {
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

    /// The engine and the id of each descendant of the instance `id` that an error has paused, if the instance waits for a child.
    pub(crate) async fn paused_descendants(
        &self,
        id: &str,
    ) -> Result<Vec<(EngineName, String)>, WorkflowError> {
        let engine = self.clone().holding(id).await?;
        let instance = engine.existing(id, Action::Get).await?;
        if instance.has_ended() || instance.children.is_empty() {
            return Ok(Vec::new());
        }
        let if_paused = |keys: Keys, record: Instance| {
            let is_paused = record.needs_repair() && !record.has_ended();
            std::future::ready(Ok(is_paused.then(|| keys.pair())))
        };
        let found =
            visit_descendants(engine.hub(), (id, &instance), Action::Get, if_paused).await?;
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
        let world = &**self.hub().world();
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
            world.sleep(LoopBackoff::new(FIRST_PAUSE, LONGEST_PAUSE).after(conflicts)).await;
        }
    }
}
