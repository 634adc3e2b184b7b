//! The kinds `Saga` and `Workflow`: the steps of a saga, and what starts a saga or a workflow in code.
//!
//! A [`Definition`] is stored in its JSON form for as long as instances may need it, so its fields keep their names.

mod errors;
mod options;
mod read;
mod reader;
mod steps;
mod template;
#[cfg(test)]
mod tests;

pub use errors::{EvaluationFailure, TemplateError, ValueError};
pub use options::{Flow, Options, Overlap, Rate, SchedulePolicy};
pub use template::{Expression, Template};

use crate::{issue::Origin, value::Head};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The `apiVersion` of both kinds.
pub const API_VERSION: &str = "outrigger.dev/v1";

/// A document of kind `Saga` or `Workflow`.
#[derive(Clone, Debug, PartialEq)]
pub struct WorkflowResource {
    /// Name, namespace, labels and scopes.
    pub head: Head,
    /// `triggers`: what starts instances, each with its name, which may be empty.
    pub triggers: Vec<(String, Trigger)>,
    /// `announce`: the topic that is told of their start and end.
    pub announce: Option<TopicName>,
    /// The steps; `None` for a workflow in code.
    pub saga: Option<Definition>,
}

/// A topic of a broker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicName {
    /// The name of the pub/sub component.
    pub pubsub: String,
    /// The topic.
    pub topic: String,
}

/// What starts instances.
#[derive(Clone, Debug, PartialEq)]
pub enum Trigger {
    /// The events of a topic. The templates have the variable `event`.
    Topic {
        /// The topic.
        topic: TopicName,
        /// Which events start an instance.
        when: Option<Template>,
        /// The id of the instance; by default it follows from that of the event.
        id: Option<Template>,
        /// The input; by default the event's data.
        input: Option<Template>,
        /// Where an event goes that cannot start an instance.
        dead_letter_topic: Option<String>,
    },
    /// A schedule.
    Schedule {
        /// Its text, which is valid.
        schedule: String,
        /// The input. It has the variable `time`.
        input: Option<Template>,
    },
}

/// What a saga does.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    /// The steps, in their order.
    pub steps: Vec<Step>,
    /// The output; by default the outputs of all steps.
    pub output: Option<Template>,
    /// How long an instance may take.
    pub deadline: Option<Duration>,
    /// Whether it compensates at the deadline, and is not merely listed as a problem.
    pub compensates_at_deadline: bool,
}

/// One step of a saga.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// Its name, which is unique in its document.
    pub name: String,
    /// The condition on which it runs.
    pub when: Option<Template>,
    /// How long it may take.
    pub timeout: Option<Duration>,
    /// Whether the saga only goes forward once it has succeeded.
    pub is_pivot: bool,
    /// The state keys that it marks as pending first.
    pub locks: Option<Locks>,
    /// What it does.
    pub kind: StepKind,
    /// What undoes it.
    pub compensation: Option<Action>,
}

/// What a step does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StepKind {
    /// It calls or publishes.
    Act(Box<Action>),
    /// It waits for an event that is raised on the instance.
    Signal {
        /// The name of the event.
        name: String,
        /// The condition on which the event fails the step.
        fails_if: Option<Template>,
    },
    /// It waits for a duration, or until a time.
    Sleep(Template),
    /// It runs another saga, as a part of the same instance.
    Saga {
        /// The name of that saga.
        name: String,
        /// Its input; by default that of this saga.
        input: Option<Template>,
        /// Its steps, once the documents are linked.
        definition: Box<Definition>,
        /// Where the name stands.
        #[serde(skip)]
        origin: Option<Origin>,
    },
    /// It runs steps at the same time.
    Parallel(Vec<Step>),
    /// It runs steps one after the other.
    Sequence(Vec<Step>),
}

/// A call or a publish, with its policy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Action {
    /// Where it goes.
    pub target: Target,
    /// The body or the event's data; by default the saga's input.
    pub input: Option<Template>,
    /// The condition on which an answer counts as a refusal.
    pub fails_if: Option<Template>,
    /// How long it may take.
    pub timeout: Option<Duration>,
    /// How it is repeated.
    pub retry: Retries,
}

/// Where an action goes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Target {
    /// To an app or an endpoint.
    Call {
        /// Its id or name.
        app: String,
        /// The HTTP method.
        method: String,
        /// The path, with the query.
        path: Template,
        /// More headers.
        headers: BTreeMap<String, Template>,
    },
    /// To a topic.
    Publish {
        /// The topic.
        topic: TopicName,
        /// The type of the event.
        event_type: Option<String>,
        /// The topic of the same broker on which the answer comes.
        reply_topic: Option<String>,
        /// Which of the events that it causes there is the answer.
        reply_when: Option<Template>,
    },
}

/// How an action is repeated after failures. What is not set has a default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retries {
    /// The most attempts that may fail.
    pub attempts: Option<u32>,
    /// The first pause. Each further one is twice as long.
    pub initial_interval: Option<Duration>,
    /// The longest pause.
    pub max_interval: Option<Duration>,
}

/// State keys that are pending until the saga ends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Locks {
    /// The state store.
    pub store: String,
    /// The app whose keys they are; `None` for the saga's own.
    pub app: Option<String>,
    /// A key, or a list of them.
    pub keys: Template,
    /// How long the step waits for keys that another saga has marked.
    pub wait: Option<Duration>,
}

impl Step {
    /// The steps directly inside it.
    #[must_use]
    pub fn inner(&self) -> &[Self] {
        match &self.kind {
            StepKind::Saga { definition, .. } => &definition.steps,
            StepKind::Parallel(steps) | StepKind::Sequence(steps) => steps,
            StepKind::Act(_) | StepKind::Signal { .. } | StepKind::Sleep(_) => &[],
        }
    }

    /// It and all steps inside it, each before those that it holds.
    #[must_use]
    pub fn all(&self) -> Vec<&Self> {
        [self].into_iter().chain(self.inner().iter().flat_map(Self::all)).collect()
    }
}

impl Definition {
    /// All its calls and publishes, compensations included.
    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        self.steps.iter().flat_map(Step::all).flat_map(|step| {
            let own = if let StepKind::Act(action) = &step.kind { Some(&**action) } else { None };
            own.into_iter().chain(&step.compensation)
        })
    }

    /// Whether one of its steps marks state keys as pending.
    #[must_use]
    pub fn has_locks(&self) -> bool {
        self.steps.iter().flat_map(Step::all).any(|step| step.locks.is_some())
    }

    /// The topics on which it expects answers.
    #[must_use]
    pub fn reply_topics(&self) -> Vec<TopicName> {
        let topics = self.actions().filter_map(|action| match &action.target {
            Target::Publish { topic, reply_topic: Some(reply), .. } => {
                Some(TopicName { pubsub: topic.pubsub.clone(), topic: reply.clone() })
            }
            _ => None,
        });
        topics.collect()
    }
}
