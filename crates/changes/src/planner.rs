//! [`plan`]: which [rules](Rule) apply to a change. It is a pure function, and does not know the occasion.

use crate::{
    moves::{LeftBehind, Move, Obstacle, Stage},
    partial::Partial,
    rules::{Rule, Verdict},
    setup::{Record, Setup},
};
use outrigger_server::queues::{Backlog, Content, Place, Queue, Work};

/// What has been found out about the world around a change.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The queues that have, or may have, work.
    pub backlog: Vec<Backlog>,
    /// The queues that the runtimes of the app have let go of, or do without.
    pub released: Vec<Queue>,
    /// Whether a runtime of the app runs. It may still have the former components.
    pub is_running: bool,
    /// The components that work as they were, and not as they are wanted.
    pub outages: Vec<Outage>,
    /// The components that cannot connect while this process runs those that they replace.
    pub held_sessions: Vec<Outage>,
    /// What the store says about the names of sagas.
    pub sagas: Vec<SagaFinding>,
    /// The components that leave the embedded store, where something is in the way.
    pub moves: Vec<Move>,
    /// Set if the wanted resources may be only a part of the change.
    pub partial: Option<Partial>,
    /// Whether the operator accepts that work stays behind.
    pub allows_leftovers: bool,
    /// Whether what may be right is refused too.
    pub is_strict: bool,
}

/// A component that cannot reach its server with its wanted settings.
#[derive(Clone, Debug)]
pub struct Outage {
    /// The name of the component.
    pub component: String,
    /// The error.
    pub why: String,
}

/// A saga whose trigger may not go on where it was.
#[derive(Clone, Debug)]
pub enum SagaFinding {
    /// The documents contradict the names in the store, in this way.
    Conflict(String),
    /// The saga `name` has the steps of `former`, but not its consumer groups.
    Renamed {
        /// The name that is gone.
        former: String,
        /// The new name.
        name: String,
        /// What would go wrong.
        hazard: String,
        /// Whether events are known to be affected.
        is_certain: bool,
    },
    /// One name has gone and another has come, and the store does not respond.
    Unchecked,
}

/// One thing that a change does.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// The rule that applies.
    pub rule: Rule,
    /// The name of the component or saga; empty if it is about no single one.
    pub subject: String,
    /// What the rule has applied to.
    pub detail: Detail,
}

/// What the message of a [`Step`] needs besides its rule and its subject.
#[derive(Clone, Debug, PartialEq)]
pub enum Detail {
    /// Some words, such as an error; empty if it needs none.
    Text(String),
    /// Queued work.
    Work(Backlog),
    /// A move from the embedded store.
    Move(Box<Move>),
}

/// All that a change does.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The steps, the most serious verdict first.
    pub steps: Vec<Step>,
}

impl Plan {
    /// The verdict on the whole change.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.steps.first().map_or(Verdict::Apply, |step| step.rule.verdict())
    }

    pub(crate) fn has(&self, rules: &[Rule]) -> bool {
        self.steps.iter().any(|step| rules.contains(&step.rule))
    }
}

impl Step {
    /// The queued work that it is about, if any.
    #[must_use]
    pub fn backlog(&self) -> Option<&Backlog> {
        match &self.detail {
            Detail::Work(backlog) => Some(backlog),
            Detail::Text(_) | Detail::Move(_) => None,
        }
    }

    fn new(rule: Rule, subject: &str, text: impl Into<String>) -> Self {
        Self { rule, subject: subject.to_owned(), detail: Detail::Text(text.into()) }
    }
}

/// Plans the change of an app from the components `before` to the `wanted` ones.
#[must_use]
pub fn plan(before: &Setup, wanted: &Setup, facts: &Facts) -> Plan {
    let mut steps = Vec::new();
    for (name, record) in &wanted.records {
        steps.extend(change_of_component(name, record, before));
    }
    for name in before.records.keys().filter(|name| !wanted.records.contains_key(*name)) {
        steps.push(Step::new(Rule::Removed, name, ""));
    }
    steps.extend(change_of_actors(before, wanted));
    for backlog in &facts.backlog {
        steps.extend(fate_of_work(backlog, before, wanted, facts));
    }

    for Outage { component, why } in &facts.outages {
        steps.push(Step::new(Rule::ServerSilent, component, why));
    }
    for Outage { component, why } in &facts.held_sessions {
        steps.push(Step::new(Rule::SessionHeld, component, why));
    }
    if !facts.allows_leftovers {
        steps.extend(facts.sagas.iter().map(|finding| fate_of_saga(finding, facts)));
    }
    steps.extend(facts.moves.iter().map(|moving| fate_of_move(moving, facts)));
    if let Some(partial) = &facts.partial {
        steps.extend(signs_of_part(partial, before, wanted, facts));
    }
    steps.sort_by_key(|step| std::cmp::Reverse(step.rule.verdict()));
    Plan { steps }
}

fn change_of_component(name: &str, wanted: &Record, before: &Setup) -> Option<Step> {
    let former = before.records.get(name);
    let was_declared =
        former.is_some_and(|record| !record.is_default) || before.replaced_defaults.contains(name);
    if wanted.is_default && was_declared {
        return Some(Step::new(Rule::DefaultTakesOver, name, ""));
    }
    let Some(former) = former else {
        return Some(Step::new(Rule::Added, name, description(wanted)));
    };
    let has_other_type = former.type_name != wanted.type_name;
    let mut fixed = wanted.fixed.iter();
    let redefined = fixed.find(|(key, value)| {
        former.fixed.get(*key).is_some_and(|former_value| former_value != *value)
    });
    if !has_other_type && let Some((entry, _)) = redefined {
        return Some(Step::new(Rule::QueueRedefined, name, entry));
    }
    if has_other_type || wanted.place.is_some() && former.place != wanted.place {
        let detail = format!("from {} to {}", description(former), description(wanted));
        return Some(Step::new(Rule::Relocated, name, detail));
    }
    None
}

fn description(record: &Record) -> String {
    let type_name = &record.type_name;
    match &record.place {
        Some(Place::External(Some(location))) => format!("{type_name} ({location})"),
        _ => type_name.clone(),
    }
}

fn change_of_actors(before: &Setup, wanted: &Setup) -> Option<Step> {
    let used = before.actor_store.as_ref()?;
    let rule = match &wanted.actor_store {
        Some(store) if store == used => return None,
        None if !wanted.records.contains_key(used) => Rule::ActorsLoseStore,
        _ => Rule::ActorsMove,
    };
    Some(Step::new(rule, used, ""))
}

fn signs_of_part(partial: &Partial, before: &Setup, wanted: &Setup, facts: &Facts) -> Vec<Step> {
    let mut steps = Vec::new();
    if let Some((saga, sign)) = partial.neither_name(before, wanted) {
        steps.push(Step::new(Rule::HalfRenamed, saga, sign));
    }
    for (component, why) in partial.broken_components(before) {
        steps.push(Step::new(Rule::LeftOut, component, why));
    }
    if let Some(sign) = partial.actors_fall_back(wanted) {
        steps.push(Step::new(Rule::HalfRenamed, "", sign));
    }
    if !facts.allows_leftovers
        && let Some(sign) = partial.both_names(before, wanted)
    {
        steps.push(Step::new(Rule::HalfRenamed, "", sign));
    }
    steps
}

/// `None` if a wanted component passes the work on, or the app has nothing to do with it.
fn fate_of_work(backlog: &Backlog, before: &Setup, wanted: &Setup, facts: &Facts) -> Option<Step> {
    let Backlog { queue, work, .. } = backlog;
    if *work == Work::Empty || wanted.owner_of(queue).is_some() {
        return None;
    }
    let owner = before.owner_of(queue).unwrap_or(&queue.name);
    let is_of_other_apps = *work == Work::OfOtherApps;
    let unlocks_keys = queue.content == Content::Locks && is_renamed(owner, before, wanted);
    if queue.content == Content::Locks && is_of_other_apps && !unlocks_keys {
        return None;
    }

    let missing_broker = missing_broker(queue, wanted);
    let is_attended = facts.is_running || *work == Work::Attended;
    let is_withdrawn = wanted.withdrawn.contains(owner)
        || wanted.withdrawn_adoptions.contains(&queue.name)
        || missing_broker.is_some_and(|broker| wanted.withdrawn.contains(broker));
    let rule = if is_withdrawn {
        Rule::Withdrawn
    } else if *work == Work::Unreachable {
        Rule::Unreachable
    } else if unlocks_keys && (is_attended || is_of_other_apps) {
        Rule::RenamedWithLocks
    } else if is_of_other_apps {
        Rule::OfOtherApps
    } else if missing_broker.is_some() {
        Rule::BrokerMissing
    } else if *work == Work::Unseen {
        Rule::WorkUnseen
    } else if is_attended && !queue.content.is_ordered() {
        Rule::UnorderedWorkStays
    } else if is_attended {
        Rule::WorkWaits
    } else if facts.allows_leftovers {
        Rule::GivenUp
    } else {
        Rule::Stranded
    };

    // A release ends a wait. It does not excuse work that is known to be stranded.
    let is_released = matches!(rule.verdict(), Verdict::Wait(_)) && facts.released.contains(queue);
    let mut backlog = backlog.clone();
    if let Some(broker) = missing_broker {
        backlog.remedy = format!("give the app the broker {broker}");
    }
    let rule = if is_released { Rule::Released } else { rule };
    Some(Step { rule, subject: owner.to_owned(), detail: Detail::Work(backlog) })
}

/// Whether the component `name` is gone, and a new one has its database.
fn is_renamed(name: &str, before: &Setup, wanted: &Setup) -> bool {
    if wanted.records.contains_key(name) {
        return false;
    }
    let Some(place) = before.records.get(name).and_then(|record| record.place.as_ref()) else {
        return false;
    };
    wanted.records.iter().any(|(other, record)| {
        !before.records.contains_key(other)
            && record.place.as_ref().is_some_and(|other_place| other_place.is_same_database(place))
    })
}

/// The broker without which a wanted outbox cannot take `queue` over.
fn missing_broker<'a>(queue: &Queue, wanted: &'a Setup) -> Option<&'a str> {
    if !matches!(queue.content, Content::Outbox(_)) {
        return None;
    }
    let mut idle = wanted.records.values().filter_map(|record| record.idle_outbox.as_ref());
    idle.find(|outbox| outbox.name == queue.name).map(|outbox| outbox.broker.as_str())
}

/// What is known to be wanted is not left behind: events that wait, and changes that a copy has missed.
fn fate_of_move(moving: &Move, facts: &Facts) -> Step {
    let rule = match &moving.obstacle {
        Obstacle::NotAsked | Obstacle::AppsRun => Rule::MoveNotAllowed,
        Obstacle::Leaves(..) if facts.allows_leftovers => Rule::MoveLeavesRest,
        // They can adopt their events only once some app has made the move.
        Obstacle::Leaves(LeftBehind::EventsOfOtherApps(_), _) => Rule::MoveLeavesRest,
        // Only the embedded broker could pass these on, and it is too late for that.
        Obstacle::Leaves(
            LeftBehind::Events { .. }
            | LeftBehind::UnadoptableEvents { .. }
            | LeftBehind::UnreadTopic(_),
            Stage::AfterMove,
        ) => Rule::MoveLeavesRest,
        // It may be the data of a trial.
        Obstacle::Leaves(LeftBehind::UnreadTopic(_) | LeftBehind::NeverCopied, _)
            if !facts.is_strict =>
        {
            Rule::MoveLeavesRest
        }
        Obstacle::Leaves(..) => Rule::MoveLeavesWork,
    };
    let subject = moving.component.head.name.clone();
    Step { rule, subject, detail: Detail::Move(Box::new(moving.clone())) }
}

fn fate_of_saga(finding: &SagaFinding, facts: &Facts) -> Step {
    match finding {
        SagaFinding::Conflict(conflict) => Step::new(Rule::SagaRenamed, "", conflict),
        SagaFinding::Renamed { former, name, hazard, is_certain } => {
            if *is_certain || facts.is_strict {
                let detail = format!("the saga {former} cannot be renamed to {name} now: {hazard}");
                Step::new(Rule::SagaRenamed, former, detail)
            } else {
                let detail = format!("the saga {name} has the steps of {former}, but {hazard}");
                Step::new(Rule::SagaMayRepeat, former, detail)
            }
        }
        SagaFinding::Unchecked => Step::new(Rule::SagaUnchecked, "", ""),
    }
}
