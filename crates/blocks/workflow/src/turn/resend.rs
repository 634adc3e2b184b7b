//! The requests that a retried instance sends again: for an activity of another app, or for the start of a child.

use super::{
    actions::remote,
    result::{Turn, TurnContext},
};
use crate::{
    events::{child_action, decoded},
    record::Instance,
};
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::history_event::EventType;
use std::collections::HashSet;

/// The record without [unsent](crate::Repair::unsent) steps, and the requests for them.
pub(crate) fn send_again(context: &TurnContext<'_>, record: Instance) -> Result<Turn, StoreFault> {
    let mut turn = Turn { record, ..Turn::default() };
    let unsent: HashSet<i32> =
        turn.record.repair.get_or_insert_default().unsent.drain(..).collect();
    for event in context.past {
        let event = decoded(event)?;
        if !unsent.contains(&event.event_id) {
            continue;
        }

        let engine = context.target_of(&event);
        match event.event_type {
            Some(EventType::TaskScheduled(_)) => {
                let request = remote(context, &turn, engine, &event);
                turn.outgoing.push(request);
            }
            Some(EventType::ChildWorkflowInstanceCreated(child)) => {
                let action = child_action(child);
                let router = event.router.unwrap_or_default();
                turn.start_child(context, engine, event.event_id, router, action);
                // The history and the record have the step already.
                turn.events.pop();
                turn.record.children.pop();
            }
            _ => {}
        }
    }
    Ok(turn)
}
