//! Publishes stored messages to a broker that may refuse some of them, so that none is repeated and none overtakes.
//!
//! Kafka and NATS take a batch message by message: if one is too large, the later ones of its key are published all the
//! same. So a message travels with others only once the broker has accepted one that is as large. What a broker has taken
//! of a batch counts as published, whatever has become of the rest.

use crate::{NewMessage, PublishError};
use std::collections::{BTreeMap, VecDeque};

/// Every broker accepts a message of this size.
const SMALL_BYTES: usize = 4 << 10;
/// The size of a batch, unless it is one message. On a slow link a larger one would time out at every attempt.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Publishes `messages` with `send`, in as few batches as is safe, and returns the result of each. A refused message
/// holds back the later ones of its key, and any other failure all later ones; these get the same error.
pub async fn forward<F: Future<Output = Result<(), PublishError>>>(
    messages: &[NewMessage],
    send: impl Fn(Vec<NewMessage>) -> F,
) -> Vec<Result<(), PublishError>> {
    let mut results = vec![Ok(()); messages.len()];
    let every_index = (0..messages.len()).collect();
    let send =
        move |indexes: Vec<usize>| send(indexes.iter().map(|at| messages[*at].clone()).collect());
    forward_some(messages, every_index, usize::MAX, send, &mut results).await;
    results
}

/// The same for the messages with these `indexes`, in batches of at most `batch_max`. `send` gets the indexes of a batch.
pub(super) async fn forward_some<F: Future<Output = Result<(), PublishError>>>(
    messages: &[NewMessage],
    indexes: Vec<usize>,
    mut batch_max: usize,
    send: impl Fn(Vec<usize>) -> F,
    results: &mut [Result<(), PublishError>],
) {
    let mut refused = BTreeMap::<&str, PublishError>::new();
    let mut accepted_bytes = SMALL_BYTES;
    let mut left = VecDeque::with_capacity(indexes.len());
    for at in indexes {
        results[at] = Ok(());
        left.push_back((at, &messages[at]));
    }

    while let Some(&(at, first)) = left.front() {
        let mut bytes = 0;
        let is_safe = |(_, message): &&(usize, &NewMessage)| {
            bytes += size(message);
            bytes <= BATCH_BYTES_MAX
                && size(message) <= accepted_bytes
                && !refused.contains_key(&*message.key)
        };

        let count = left.iter().take(batch_max).take_while(is_safe).count().max(1);
        let result = match refused.get(&*first.key) {
            Some(error) => Err(error.clone()),
            None => send(left.range(..count).map(|(at, _)| *at).collect()).await,
        };
        match result {
            Ok(()) => {
                accepted_bytes = accepted_bytes.max(size(first));
                left.drain(..count);
            }
            Err(error @ PublishError::Partly(_)) if count > 1 => {
                let gravest = error.gravest().clone();
                let outcomes = PublishError::each(Err(error), count);
                let has_refusal = outcomes
                    .iter()
                    .any(|result| result.as_ref().is_err_and(|error| error.is_refusal()));
                let mut outcomes = outcomes.into_iter();
                left.retain(|_| outcomes.next() != Some(Ok(())));

                // A refused message can take others down with it, which get through alone.
                if has_refusal && !matches!(gravest, PublishError::Unknown(_)) {
                    batch_max = 1;
                } else {
                    left.drain(..).for_each(|(at, _)| results[at] = Err(gravest.clone()));
                }
            }
            Err(error) if !error.is_refusal() => {
                left.drain(..).for_each(|(at, _)| results[at] = Err(error.clone()));
            }
            Err(_) if count > 1 => batch_max = 1,
            Err(error) => {
                if !first.key.is_empty() {
                    refused.insert(&first.key, error.clone());
                }
                results[at] = Err(error);
                left.pop_front();
            }
        }
    }
}

pub(super) fn size(message: &NewMessage) -> usize {
    let metadata: usize = message.metadata.iter().map(|(name, text)| name.len() + text.len()).sum();
    message.data.len() + message.key.len() + metadata
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::future::ready;

    #[tokio::test]
    async fn a_message_that_is_too_large_repeats_no_other_and_is_not_overtaken() {
        let all = [("k", 1), ("j", 9), ("k", 50), ("k", 2), ("", 50), ("", 8), ("j", 7), ("", 3)];
        let message = |(key, kilobytes): (&str, usize)| NewMessage {
            key: key.to_owned(),
            data: vec![0; kilobytes << 10].into(),
            ..NewMessage::default()
        };
        let batches = Mutex::new(Vec::new());
        let send = |batch: Vec<NewMessage>| {
            let sizes = batch.iter().map(|one| one.data.len() >> 10);
            let taken: Vec<_> = sizes.filter(|kilobytes| *kilobytes < 10).collect();
            let is_whole = taken.len() == batch.len();
            batches.lock().extend((!taken.is_empty()).then_some(taken));
            ready(is_whole.then_some(()).ok_or(PublishError::External("too large".to_owned())))
        };

        let results = forward(&all.map(message), send).await;
        assert_eq!(*batches.lock(), [vec![1], vec![9], vec![8, 7, 3]]);
        let published: Vec<_> = results.iter().map(Result::is_ok).collect();
        assert_eq!(published, [true, true, false, false, false, true, true, true]);
    }

    #[tokio::test]
    async fn batches_are_bounded_by_bytes() {
        let message = NewMessage { data: vec![0; 100 << 10].into(), ..NewMessage::default() };
        let counts = Mutex::new(Vec::new());
        let send = |batch: Vec<NewMessage>| {
            counts.lock().push(batch.len());
            ready(Ok(()))
        };
        forward(&vec![message; 5], send).await;
        assert_eq!(*counts.lock(), [1, 2, 2]);
    }

    #[tokio::test]
    async fn what_a_broker_has_taken_of_a_batch_is_not_repeated() {
        use PublishError::{External, Full, Unavailable, Unknown};
        let message =
            |text: &'static str| NewMessage { data: text.into(), ..NewMessage::default() };
        for failure in [External, Full, Unavailable, Unknown] {
            let taken = Mutex::new(Vec::new());
            let take = |one: NewMessage| {
                if one.data == "bad" {
                    return Err(failure("no".to_owned()));
                }
                taken.lock().push(one.data);
                Ok(())
            };

            let send = |batch: Vec<NewMessage>| {
                ready(PublishError::of_each(batch.into_iter().map(take).collect()))
            };
            let results = forward(&["a", "bad", "b"].map(message), send).await;
            assert_eq!(*taken.lock(), ["a", "b"]);
            assert_eq!(results, [Ok(()), Err(failure("no".to_owned())), Ok(())]);
        }
    }

    #[tokio::test]
    async fn messages_that_fail_because_of_a_refused_one_are_sent_alone() {
        let message =
            |text: &'static str| NewMessage { data: text.into(), ..NewMessage::default() };
        let send = |batch: Vec<NewMessage>| {
            let result = |one: &NewMessage| match (one.data == "bad", batch.len()) {
                (true, _) => Err(PublishError::External("no key".to_owned())),
                (false, 1) => Ok(()),
                (false, _) => Err(PublishError::Unavailable("another is invalid".to_owned())),
            };
            ready(PublishError::of_each(batch.iter().map(result).collect()))
        };
        let results = forward(&["a", "bad", "b"].map(message), send).await;
        assert_eq!(results.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true]);
    }
}
