//! Tests of the planner. None needs a runtime.

mod ledger;
mod properties;
mod slow_stores;
mod table;

use crate::{Facts, Plan, Record, Setup, plan};
use outrigger_kernel::Wall;
use outrigger_server::queues::{Backlog, Content, Place, Queue, Work};

const DUE: Work = Work::Due(Wall(1));

/// The arguments of the planner.
#[derive(Clone, Debug, Default)]
struct Case {
    before: Setup,
    wanted: Setup,
    facts: Facts,
}

impl Case {
    /// The component `old` is removed, and has this `work` in its queue.
    fn removal(content: Content, work: Work) -> Self {
        let queue = Queue { name: "old".to_owned(), content };
        let mut case = Self::default();
        case.before.records.insert("old".to_owned(), record(&[&queue]));
        case.facts.backlog.push(Backlog { queue, work, remedy: String::new() });
        case
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn running(self) -> Self {
        self.with(|case| case.facts.is_running = true)
    }

    fn wanting(self, name: &str, record: Record) -> Self {
        self.with(|case| drop(case.wanted.records.insert(name.to_owned(), record)))
    }

    fn having(self, name: &str, record: Record) -> Self {
        self.with(|case| drop(case.before.records.insert(name.to_owned(), record)))
    }

    fn plan(&self) -> Plan {
        plan(&self.before, &self.wanted, &self.facts)
    }
}

fn database(location: &str) -> Place {
    Place::External(Some(location.to_owned()))
}

/// A store in the database `one`.
fn record(queues: &[&Queue]) -> Record {
    Record {
        type_name: "state.redis".to_owned(),
        place: Some(database("one")),
        queues: queues.iter().copied().cloned().collect(),
        ..Record::default()
    }
}
