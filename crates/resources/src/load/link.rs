//! Puts the steps of each saga that another one runs into that one, and checks what only the whole shows.

use crate::{
    codes,
    issue::{Issue, Origin},
    resource::{Body, Resource},
    saga::{Definition, Step, StepKind},
    spellings::nearest,
    value::Head,
};
use std::collections::BTreeMap;

/// The most steps of a saga, with those of the sagas that it runs.
const STEPS_MAX: usize = 200;
/// How deeply sagas may be nested, the outermost included.
const DEPTH_MAX: usize = 4;

/// The sagas and workflows as they were read, by name.
type Documents = BTreeMap<String, Vec<(Head, Option<Definition>, Origin)>>;

/// Links the sagas among `resources`, and removes those that cannot run.
pub(crate) fn link(resources: &mut Vec<Resource>, issues: &mut Vec<Issue>) {
    let mut documents = Documents::new();
    for Resource { origin, body } in &*resources {
        if let Body::Workflow(workflow) = body {
            documents.entry(workflow.head.name.clone()).or_default().push((
                workflow.head.clone(),
                workflow.saga.clone(),
                origin.clone(),
            ));
        }
    }

    let mut seen = BTreeMap::<String, usize>::new();
    let mut triggers = BTreeMap::<String, Vec<Head>>::new();
    resources.retain_mut(|Resource { origin, body }| {
        let Body::Workflow(workflow) = body else { return true };
        let head = &workflow.head;
        let is_near = |other: &Head| head.shares_apps_with(other);
        let namesakes = seen.entry(head.name.clone()).or_default();
        let mut earlier = documents[&head.name][..*namesakes].iter();
        *namesakes += 1;
        if let Some((.., first)) = earlier.find(|(other, ..)| is_near(other)) {
            let message =
                format!("the saga or workflow {} is defined at {first} already", head.name);
            issues.push(Issue::error(codes::DUPLICATE_NAME, origin.clone(), message));
            return false;
        }

        // Consumer groups and the ids of instances are made of these names.
        let names = workflow.triggers.iter().map(|(name, _)| match &**name {
            "" => head.name.clone(),
            name => format!("{}--{name}", head.name),
        });
        let is_taken =
            |name: &String| triggers.get(name).is_some_and(|heads| heads.iter().any(is_near));
        if let Some(name) = names.clone().find(is_taken) {
            let message = format!("a trigger of another saga or workflow is called {name} too");
            let issue = Issue::error(codes::DUPLICATE_NAME, origin.clone(), message);
            issues.push(issue.remedy("Give one of the two another `name`."));
            return false;
        }
        names.for_each(|name| triggers.entry(name).or_default().push(head.clone()));

        let Some(saga) = &mut workflow.saga else { return true };
        let mut linker = Linker {
            documents: &documents,
            is_near: &is_near,
            callers: vec![head.name.clone()],
            count: 0,
        };

        let of_shape = |why: ShapeError| {
            Issue::error(codes::BAD_SAGA, origin.clone(), format!("the saga {} {why}", head.name))
        };
        let issue = match linker.steps(&mut saga.steps) {
            Err(LinkError::Step(issue)) => *issue,
            Err(LinkError::TooLarge) => of_shape(ShapeError::TooLarge),
            Ok(()) => match check(saga) {
                Ok(()) => return true,
                Err(why) => of_shape(why),
            },
        };
        issues.push(issue);
        false
    });
}

struct Linker<'a> {
    documents: &'a Documents,
    /// Whether a document is for some of the same apps.
    is_near: &'a dyn Fn(&Head) -> bool,
    /// The sagas whose steps are being linked, the outermost first.
    callers: Vec<String>,
    count: usize,
}

/// Why the steps of a saga cannot be linked.
enum LinkError {
    TooLarge,
    /// A step names a saga that it cannot run.
    Step(Box<Issue>),
}

impl Linker<'_> {
    fn steps(&mut self, steps: &mut [Step]) -> Result<(), LinkError> {
        for step in steps {
            self.count += 1;
            if self.count > STEPS_MAX || self.callers.len() > DEPTH_MAX {
                return Err(LinkError::TooLarge);
            }

            match &mut step.kind {
                StepKind::Parallel(steps) | StepKind::Sequence(steps) => self.steps(steps)?,
                StepKind::Saga { name, definition, origin: Some(origin), .. } => {
                    if self.callers.contains(name) {
                        let message = format!(
                            "a saga runs itself: {} runs {name}",
                            self.callers.join(" runs ")
                        );
                        return Err(LinkError::Step(
                            Issue::error(codes::SAGA_CYCLE, origin.clone(), message).into(),
                        ));
                    }

                    let namesakes = self.documents.get(name).into_iter().flatten();
                    let mut reachable = namesakes.filter(|(head, ..)| (self.is_near)(head));
                    let Some(inner) = reachable.find_map(|(_, saga, _)| saga.as_ref()) else {
                        let message = format!("there is no valid saga {name} for the same apps");
                        let issue = Issue::error(codes::BAD_SAGA, origin.clone(), message);
                        let near = nearest(
                            name,
                            self.documents.keys().map(String::as_str).filter(|other| other != name),
                        );
                        return Err(LinkError::Step(issue.did_you_mean(near).into()));
                    };
                    **definition = inner.clone();
                    self.callers.push(name.clone());
                    self.steps(&mut definition.steps)?;
                    self.callers.pop();
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// A mistake that only the linked saga shows. The text follows the saga's name.
#[derive(Debug, thiserror::Error)]
enum ShapeError {
    #[error("has more than {STEPS_MAX} steps, or sagas in more than {DEPTH_MAX} levels")]
    TooLarge,
    #[error("waits for the signal {0} twice: give each wait a signal of its own")]
    RepeatedSignal(String),
    #[error("has the pivot {0} beside other steps: put it after them")]
    ParallelPivot(String),
}

fn check(saga: &Definition) -> Result<(), ShapeError> {
    let mut signals = Vec::new();
    for step in saga.steps.iter().flat_map(Step::all) {
        match &step.kind {
            StepKind::Signal { name, .. } if signals.contains(&name.to_lowercase()) => {
                return Err(ShapeError::RepeatedSignal(name.clone()));
            }
            StepKind::Signal { name, .. } => signals.push(name.to_lowercase()),
            StepKind::Parallel(_) => {
                if let Some(pivot) = step.all().into_iter().find(|inner| inner.is_pivot) {
                    return Err(ShapeError::ParallelPivot(pivot.name.clone()));
                }
            }
            _ => {}
        }
    }
    Ok(())
}
