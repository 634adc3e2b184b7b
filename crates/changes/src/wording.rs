//! A [`Step`] in words: as a line of a plan, and as the error of a change that it holds back.

use crate::{
    planner::{Detail, Plan, Step},
    rules::{Occasion, Rule, Until, Verdict},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::Origin;
use outrigger_server::queues::{Backlog, Content, Work};
use std::{fmt, path::Path};

/// The code of a change that may apply later, with the same resources.
pub const POSTPONED: &str = "OUTR-0039";
/// The code of a change that would leave work behind.
pub const LEFT_BEHIND: &str = "OUTR-0040";
/// How the operator of a pod allows leftovers.
pub const ALLOW_LEFTOVERS_IN_POD: &str = "dapr.io/env: OUTRIGGER__RESOURCES__ALLOW_LEFTOVERS=true";

const HOLDS_UP_OTHERS: &str =
    "until then no other change of the files applies: undo this one if another is urgent";

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Apply => "apply",
            Self::Wait(Until::WorkIsDone) => "wait for the work",
            Self::Wait(Until::SagasEnd) => "wait for the sagas",
            Self::Wait(Until::ServerResponds) => "wait for the server",
            Self::Wait(Until::Restart) => "wait for a restart",
            Self::Wait(Until::Confirmed) => "wait for confirmation",
            Self::Wait(Until::ResourcesArrive) => "wait for the resources",
            Self::Refuse => "refuse",
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, subject, detail } = self;
        let detail = match detail {
            Detail::Text(text) => text,
            Detail::Work(Backlog { queue, .. })
                if *rule == Rule::UnorderedWorkStays
                    && matches!(queue.content, Content::Delayed(_)) =>
            {
                return write!(
                    f,
                    "delayed events of {} are published only until the app's runtimes stop, and the next start is refused",
                    queue.name
                );
            }
            Detail::Work(backlog) => return f.write_str(&left_behind(backlog)),
            Detail::Move(moving) => return write!(f, "{moving}"),
        };

        match rule {
            Rule::Added => write!(f, "{subject} is added as {detail}"),
            Rule::Removed => write!(f, "{subject} is removed; any data stays where it is"),
            Rule::Relocated => write!(f, "{subject} changes {detail}; no data is copied"),
            Rule::ServerSilent => {
                write!(f, "the component {subject} works, and would not with its new settings")
            }
            Rule::QueueRedefined => write!(f, "a reload cannot change {detail}"),
            Rule::SessionHeld => write!(f, "component {subject} cannot be used"),
            Rule::DefaultTakesOver => {
                write!(f, "the component {subject} would be replaced by the default one")
            }
            Rule::ActorsMove | Rule::ActorsLoseStore => {
                write!(f, "its actors have their state in {subject}")
            }
            Rule::SagaUnchecked => {
                f.write_str("a saga may have been renamed, and the store does not answer")
            }
            _ => f.write_str(detail),
        }
    }
}

impl Plan {
    /// Lets the change of the app `app_id` go ahead on this `occasion`, with a warning for a saga that may repeat events.
    ///
    /// # Errors
    /// The step that holds it back.
    pub fn admit(&self, app_id: &str, occasion: Occasion) -> Result<(), &Step> {
        if let Some(step) = self.steps.iter().find(|step| occasion.is_held_by(step.rule)) {
            return Err(step);
        }
        for step in self.steps.iter().filter(|step| step.rule == Rule::SagaMayRepeat) {
            tracing::warn!(app_id, "{step}; --strict-resources refuses this");
        }
        Ok(())
    }
}

impl Step {
    /// What a user can do, if the step does not apply or leaves work behind.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        if let Some(backlog) = self.backlog() {
            return Some(backlog.remedy.clone());
        }
        match self.rule {
            _ if self.rule.verdict() == Verdict::Apply => None,
            Rule::QueueRedefined => {
                Some("restart as the manual says under \"Change a queue that exists\"".to_owned())
            }
            Rule::ActorsMove | Rule::ActorsLoseStore => {
                Some("stop the app, and copy their state to the new store".to_owned())
            }
            _ => {
                let issue = self.failure(Occasion::Start).into_issue(&Origin::file(Path::new("")));
                Some(issue.remedy).filter(|remedy| !remedy.is_empty())
            }
        }
    }

    /// The error of a change that this step holds back on `occasion`.
    #[must_use]
    pub fn failure(&self, occasion: Occasion) -> Failure {
        let Self { rule, subject, detail } = self;
        let detail = match detail {
            Detail::Text(text) => text,
            Detail::Work(backlog) => return failure_of_work(subject, backlog, occasion),
            Detail::Move(moving) => return moving.failure(LEFT_BEHIND),
        };
        let is_new_pod = matches!(occasion, Occasion::NewPod { .. });
        let what = self.to_string();
        match rule {
            Rule::ServerSilent if is_new_pod => {
                let what = format!(
                    "the component {subject} works in another pod, and would not with its new settings"
                );
                Failure::new(POSTPONED, Exit::Failed, what).why(detail)
            }
            Rule::ServerSilent => Failure::new(POSTPONED, Exit::Failed, what)
                .why(detail)
                .help("correct them; if they are right, they apply as soon as that system answers")
                .help(HOLDS_UP_OTHERS),
            Rule::QueueRedefined => Failure::new("OUTR-0016", Exit::Usage, what)
                .why("RabbitMQ cannot redefine a queue, so undo the change, or restart as the manual says under \"Change a queue that exists\""),
            Rule::SessionHeld => Failure::new("OUTR-0015", Exit::Usage, what).why(detail),
            Rule::DefaultTakesOver => Failure::new("OUTR-0015", Exit::Usage, what)
                .help("put its file back, or restart the runtime to use the default components"),
            Rule::ActorsMove | Rule::ActorsLoseStore => Failure::new(LEFT_BEHIND, Exit::Failed, what)
                .help(format!("to leave that store, scale the app to zero until its resources are ready, and start it once with {ALLOW_LEFTOVERS_IN_POD}")),
            Rule::LeftOut => Failure::new("OUTR-0012", Exit::Usage, what),
            Rule::SagaUnchecked => Failure::new(POSTPONED, Exit::Failed, what)
                .help("the change is checked again as soon as it does"),
            Rule::SagaRenamed if !subject.is_empty() => {
                let is_pod = is_new_pod || occasion == Occasion::RunningPod;
                let consent = if is_pod { ALLOW_LEFTOVERS_IN_POD } else { "--allow-leftovers" };
                Failure::new(LEFT_BEHIND, Exit::Failed, what)
                    .help(format!("give it a name that has never run, and `renamed: {{{subject}: NAME}}`"))
                    .help(format!("or start with {consent}, if these are two sagas with equal steps"))
            }
            _ => Failure::new(LEFT_BEHIND, Exit::Failed, what),
        }
    }
}

fn failure_of_work(component: &str, backlog: &Backlog, occasion: Occasion) -> Failure {
    let content = in_words(&backlog.queue.content);
    match occasion {
        Occasion::Start => Failure::new(LEFT_BEHIND, Exit::Failed, left_behind(backlog))
            .why("the app has acknowledged them, and no component of these files would pass them on")
            .help(&backlog.remedy)
            .help("or start with the earlier files until they are gone")
            .help("or start with --allow-leftovers: they then stay unhandled, and newer work overtakes them"),
        Occasion::Reload | Occasion::RunningPod => {
            let what =
                format!("{content} wait in {component}, and the change would leave them behind");
            Failure::new(POSTPONED, Exit::Failed, what)
                .help(&backlog.remedy)
                .help("the change applies as soon as none waits")
                .help(HOLDS_UP_OTHERS)
        }
        Occasion::NewPod { .. } => {
            let what = format!(
                "{content} may wait in {component}, and these resources would leave them behind"
            );
            Failure::new(LEFT_BEHIND, Exit::Failed, what)
                .help(&backlog.remedy)
                .help("or let a pod with the former resources pass them on")
                .help(format!("to give them up, scale the app to zero and start it once with {ALLOW_LEFTOVERS_IN_POD}"))
        }
    }
}

fn left_behind(Backlog { queue, work, .. }: &Backlog) -> String {
    let verb = if matches!(work, Work::Unseen | Work::Unreachable) { "may be" } else { "are" };
    format!("{} {verb} left behind under the name {}", in_words(&queue.content), queue.name)
}

pub(crate) fn in_words(content: &Content) -> &'static str {
    match content {
        Content::Outbox(_) => "events of the outbox",
        Content::Writes(_) => "pending writes",
        Content::Locks => "locks of sagas",
        Content::Delayed(_) => "delayed events",
    }
}

/// What a user can do to empty a queue that a running component has.
pub(crate) fn how_to_empty(content: &Content) -> &'static str {
    match content {
        Content::Outbox(_) => {
            "let its broker take them (`outrigger doctor` tells why it does not), or give its successor the entry adopts"
        }
        Content::Writes(_) => {
            "first change only its entry writes to through, in all runtimes, and let its store take them"
        }
        Content::Locks => "keep that name until those sagas have ended",
        Content::Delayed(_) => "give its successor the entry adopts, as `outrigger doctor` says",
    }
}
