//! How the declaration of a queue adapts to a server that refuses it. Pure: no I/O.
//!
//! The first declaration is Dapr's, so that both can use one queue. Servers differ in their defaults and in what they permit, and tell
//! that only in the text of a refusal. No change here makes a queue less durable than its component asks.

use super::{
    message::text_value,
    options::{QUEUE_MODE, QUEUE_TYPE},
};
use lapin::types::FieldTable;

/// The name of the feature that RabbitMQ denies by default since 4.3.
const TRANSIENT_QUEUES: &str = "transient_nonexcl_queues";

/// One attempt to declare a queue.
pub(super) struct Definition {
    pub(super) durable: bool,
    pub(super) auto_delete: bool,
    pub(super) arguments: FieldTable,
    /// The types that are left to try. There are none if the component names one.
    other_types: &'static [&'static str],
}

/// How long a queue is to last.
#[derive(Clone, Copy)]
pub(super) struct Lifetime {
    pub(super) durable: bool,
    pub(super) auto_delete: bool,
}

impl Definition {
    pub(super) fn new(Lifetime { durable, auto_delete }: Lifetime, arguments: FieldTable) -> Self {
        let has_type = arguments.contains_key(QUEUE_TYPE);
        Self {
            durable,
            auto_delete,
            arguments,
            other_types: if has_type { &[] } else { &["classic", "quorum"] },
        }
    }

    /// Changes what the server's `refusal` is about. Returns `false` if that may not change, or has changed already.
    pub(super) fn adapt(&mut self, refusal: &str) -> bool {
        let is_about = |name: &str| refusal.contains(&format!("arg '{name}'"));
        // After a denial, the next start finds the durable queue.
        if !self.durable && (refusal.contains(TRANSIENT_QUEUES) || is_about("durable")) {
            self.durable = true;
            return true;
        }

        // Quorum queues have no mode, nor has any queue since 4.3.
        if is_about(QUEUE_MODE) && self.arguments.contains_key(QUEUE_MODE) {
            let mut arguments = self.arguments.inner().clone();
            arguments.remove(QUEUE_MODE);
            self.arguments = arguments.into();
            return true;
        }

        // The queue exists: an operator has made it, or the default type has changed since.
        if is_about(QUEUE_TYPE)
            && let [next, rest @ ..] = self.other_types
        {
            self.arguments.insert(QUEUE_TYPE.into(), text_value(*next));
            self.other_types = rest;
            return true;
        }
        false
    }
}

#[cfg(test)]
#[test]
fn a_transient_queue_becomes_durable_but_never_the_reverse() {
    let denial = "INTERNAL_ERROR - Feature `transient_nonexcl_queues` is deprecated.";
    let conflict = "PRECONDITION_FAILED - inequivalent arg 'durable' for queue 'q' in vhost '/'";
    for refusal in [denial, conflict] {
        let transient = Lifetime { durable: false, auto_delete: false };
        let mut definition = Definition::new(transient, FieldTable::default());
        assert!(definition.adapt(refusal) && definition.durable && !definition.auto_delete);
        assert!(!definition.adapt(refusal));
    }
}
