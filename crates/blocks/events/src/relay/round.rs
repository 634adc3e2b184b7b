//! One round of publishing stored events: their batches, a witness if one keeps failing, and dead letters of those that are refused.

use super::{
    batches::forward_some,
    refusals::Refusals,
    stalls::{Stalls, Step},
};
use crate::{error::PublishError, message::NewMessage};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use std::time::Duration;

/// The timeout of one batch.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(30);

/// For each event: whether the relay is done with it.
pub(crate) type Results = Vec<Result<(), PublishError>>;

/// Publishes `messages` with `send`. Without `refusals`, none becomes a dead letter. Only an external broker has `stalls`.
pub(crate) async fn publish_round<'a>(
    world: &dyn World,
    topic: &str,
    messages: &[NewMessage],
    send: impl Fn(Vec<NewMessage>, Deadline) -> BoxFuture<'a, Result<(), PublishError>>,
    stalls: Option<&Stalls>,
    refusals: Option<&Refusals>,
) -> Results {
    let send_in_time = |indexes: Vec<usize>| {
        let started = world.mono();
        let due = Deadline::after(world, PUBLISHED_WITHIN);
        let batch = Vec::from_iter(indexes.iter().map(|at| &messages[*at]));
        let sending = within(world, due, send(batch.iter().copied().cloned().collect(), due));
        async move {
            let result = match sending.await {
                Ok(result) => result,
                Err(elapsed) => Err(PublishError::Unknown(elapsed.to_string())),
            };
            match stalls {
                Some(stalls) => stalls.note(topic, &batch, started, result),
                None => result,
            }
        }
    };

    let has_suspect = stalls.is_some_and(|stalls| stalls.has_suspect(topic, messages));
    let batch_max = if has_suspect { 1 } else { usize::MAX };
    let mut results = vec![Ok(()); messages.len()];
    let every_index = (0..messages.len()).collect();
    forward_some(messages, every_index, batch_max, &send_in_time, &mut results).await;

    let Some(stalls) = stalls else { return results };
    let is_worth_repeating = match stalls.next_step(topic, messages, &results) {
        Step::Wait => false,
        Step::PassOver => true,
        Step::SendWitness(at) => {
            let is_accepted = send_in_time(vec![at]).await.is_ok();
            if is_accepted {
                results[at] = Ok(());
            }
            is_accepted
        }
    };
    if is_worth_repeating {
        forward_some(messages, failed(&results), 1, &send_in_time, &mut results).await;
    }

    if let Some(refusals) = refusals
        && refusals.give_up_lasting(topic, messages, &mut results).await
    {
        // The messages that those have held back need not wait for the caller's next round.
        forward_some(messages, failed(&results), batch_max, &send_in_time, &mut results).await;
    }
    results
}

/// The indexes of the errors.
fn failed(results: &[Result<(), PublishError>]) -> Vec<usize> {
    (0..results.len()).filter(|at| results[*at].is_err()).collect()
}
