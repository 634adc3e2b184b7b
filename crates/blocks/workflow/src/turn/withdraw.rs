//! What follows when a durable function no longer waits for a timer, a child or an activity.

use super::result::{Outgoing, Turn, TurnContext};
use crate::{
    events::{decoded, unnumbered_event},
    functions::reserved::cancellation,
    history::Note,
    tables::{Message, Origin},
};
use outrigger_proto::workflows::history_event::EventType;
use std::collections::HashSet;

impl Turn {
    /// Withdraws the steps with these `numbers`, which earlier turns have stored.
    pub(super) fn withdraw(&mut self, context: &TurnContext<'_>, numbers: &[i32]) {
        let record = &mut self.record;
        record.withdrawn.retain(|number| record.activities.contains(number));
        if numbers.is_empty() {
            return;
        }

        let mut children = HashSet::new();
        let mut timers = Vec::new();
        for &number in numbers {
            if record.children.contains(&number) {
                children.insert(number);
            } else if !record.activities.contains(&number) {
                timers.push(number);
            } else if !record.withdrawn.contains(&number) {
                record.withdrawn.push(number);
            }
        }
        self.cancel_children(context, children);

        if !timers.is_empty() {
            let pending = &mut self.record.timers;
            let deleted =
                pending.extract_if(.., |timer| timers.contains(&timer.number.cast_signed()));
            self.cleared.extend(deleted);
            if let Some(summary) = &mut self.record.summary {
                timers.iter().for_each(|number| _ = summary.close(*number));
            }
            // The record does not have the waits without a timeout, so only the history can say that they are over.
            self.events.push(Note::Withdrawn { timers }.at(context.now_us));
        }
    }

    fn cancel_children(&mut self, context: &TurnContext<'_>, mut numbers: HashSet<i32>) {
        let cancel = unnumbered_event(context.now_us, EventType::EventRaised(cancellation()));
        for event in context.past.iter().rev().filter_map(|event| decoded(event).ok()) {
            if numbers.is_empty() {
                return;
            }
            let Some(EventType::ChildWorkflowInstanceCreated(child)) = &event.event_type else {
                continue;
            };
            if !numbers.remove(&event.event_id) {
                continue;
            }

            // Another instance may have the id of the child by now.
            let origin = Origin {
                engine: context.engine.to_text(),
                instance: context.instance.to_owned(),
                run: self.record.run.clone(),
                number: event.event_id,
            };
            self.outgoing.push(Outgoing {
                engine: context.target_of(&event),
                instance: child.instance_id.clone(),
                message: Message { origin: Some(origin), ..Message::new(&cancel, "") },
            });
        }
    }
}
