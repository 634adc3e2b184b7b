//! Folds the retries of a history for the table of `workflow history`.

use crate::api::messages::WorkflowEvent;

/// The events of an attempt that fails and is retried: wanted, failed, timer set, timer fired.
const ATTEMPT_EVENTS: usize = 4;

/// Of attempts in a row that fail with the same error, keeps the first, and one row that counts the others.
pub(super) fn folded(events: &[WorkflowEvent]) -> Vec<WorkflowEvent> {
    let mut shown = Vec::new();
    let mut rest = events;
    while let Some(first) = rest.first() {
        let failure = failure_of(rest);
        let same = rest
            .chunks(ATTEMPT_EVENTS)
            .take_while(|attempt| failure.is_some() && failure_of(attempt) == failure);
        let attempts = same.count();
        if attempts < 3 {
            shown.push(first.clone());
            rest = &rest[1..];
            continue;
        }
        shown.extend_from_slice(&rest[..ATTEMPT_EVENTS]);

        let last = &rest[(attempts - 1) * ATTEMPT_EVENTS + 1];
        shown.push(WorkflowEvent {
            event: format!("failed {} times more", attempts - 1),
            error: None,
            ..last.clone()
        });
        rest = &rest[attempts * ATTEMPT_EVENTS..];
    }
    shown
}

/// The name and the error of the retried attempt that `events` begin with.
fn failure_of(events: &[WorkflowEvent]) -> Option<(&String, &String)> {
    let [wanted, failed, set, fired, ..] = events else { return None };
    let is_retried =
        wanted.number == failed.number && set.event == "timer set" && fired.event == "timer fired";
    if !is_retried {
        return None;
    }
    wanted.name.as_ref().zip(failed.error.as_ref())
}

#[cfg(test)]
#[test]
fn only_equal_failures_in_a_row_are_folded() {
    let event = |event: &str, error: Option<&str>| WorkflowEvent {
        event: event.to_owned(),
        name: Some("pay".to_owned()),
        error: error.map(str::to_owned),
        ..WorkflowEvent::default()
    };

    let attempt = |error| {
        [
            event("wanted", None),
            event("failed", Some(error)),
            event("timer set", None),
            event("timer fired", None),
        ]
    };
    let shown = folded(&["away", "away", "away", "away", "refused"].map(attempt).concat());
    assert_eq!((shown.len(), &*shown[4].event), (9, "failed 3 times more"));
    assert_eq!(shown[6].error.as_deref(), Some("refused"));
}
