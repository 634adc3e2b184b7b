//! The workflows of a run. Each has its own name and script, and is started once at most, so that every step has a name.

use super::super::model::Model;
use std::time::Duration;

pub(super) const APPS: [&str; 2] = ["shop", "bank"];
/// The activity that may have a concurrency limit of its own.
pub(super) const LIMITED: &str = "mail";
/// The activity that has a time limit.
pub(super) const TIMED: &str = "lookup";
/// The activity that old workers do not have.
pub(super) const NEW: &str = "refund";
/// The time of a timer that no run lives to see.
pub(super) const NEVER: Duration = Duration::from_secs(3_000 * 86_400);

/// A workflow, and its one instance.
#[derive(Debug)]
pub(super) struct Flow {
    pub(super) name: String,
    pub(super) app: usize,
    /// The instance id. Others may have the same.
    pub(super) id: String,
    /// The flow that starts it, and at which step.
    pub(super) parent: Option<(usize, usize)>,
    /// The time before which it must not begin.
    pub(super) not_before: Duration,
    pub(super) code: Code,
    pub(super) steps: Vec<Step>,
}

/// Which workers have a workflow's code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
    All,
    New,
    None,
}

#[derive(Debug)]
pub(super) enum Step {
    /// Starts activities together, and waits for this many of them.
    Call(Vec<Activity>, usize),
    Timer(Duration),
    /// Waits for the event that is named after the step.
    Event,
    /// Starts a flow as a child, and waits for it or not.
    Child(usize, bool),
    /// Continues as new. The input of the next run is the number of the next step.
    Again,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Activity {
    pub(super) name: &'static str,
    pub(super) app: usize,
    pub(super) takes: Duration,
    pub(super) fails: bool,
}

impl Flow {
    /// The first step of the run that has `step`.
    pub(super) fn run_of(&self, step: usize) -> usize {
        let again = self.steps[..step].iter().rposition(|step| matches!(step, Step::Again));
        again.map_or(0, |again| again + 1)
    }

    /// The name of the run that has `step`.
    pub(super) fn run_name(&self, step: usize) -> String {
        format!("{} from step {}", self.name, self.run_of(step))
    }

    /// Whether it retries an activity that always fails.
    pub(super) fn is_hopeless(&self) -> bool {
        matches!(self.steps.last(), Some(Step::Timer(NEVER)))
    }
}

/// Draws the flows of a run.
pub(super) struct Author<'a> {
    pub(super) model: &'a Model,
    pub(super) apps: usize,
    /// How many ids the flows share.
    pub(super) ids: usize,
    pub(super) has_old_workers: bool,
    pub(super) flows: Vec<Flow>,
}

impl Author<'_> {
    /// Adds a flow with its descendants, and returns its number.
    pub(super) fn flow(&mut self, parent: Option<(usize, usize)>, depth: usize) -> usize {
        let model = self.model;
        let number = self.flows.len();
        let app = self.app(parent.map_or(0, |(parent, _)| self.flows[parent].app));
        let is_shared = model.chance(if parent.is_some() { 500 } else { 600 });
        let id = if is_shared { model.below(self.ids) } else { 100 + number };
        let is_new = self.has_old_workers && model.chance(600);
        let is_scheduled = parent.is_none() && model.chance(100);
        self.flows.push(Flow {
            name: format!("flow-{number}"),
            app,
            id: format!("order-{id}"),
            parent,
            not_before: if is_scheduled { model.time() } else { Duration::ZERO },
            code: if is_new { Code::New } else { Code::All },
            steps: Vec::new(),
        });
        self.flows[number].steps = match model.below(30) {
            0 if parent.is_none() => {
                self.flows[number].code = Code::None;
                Vec::new()
            }
            1 if parent.is_none() => {
                let attempt = Activity { name: "pay", app, takes: model.time(), fails: true };
                let retry = |pause| [Step::Call(vec![attempt], 1), Step::Timer(pause)];
                [model.time(), NEVER].into_iter().flat_map(retry).collect()
            }
            _ => (0..=model.below(4)).map(|step| self.step((number, step), depth)).collect(),
        };
        number
    }

    fn step(&mut self, (flow, step): (usize, usize), depth: usize) -> Step {
        let model = self.model;
        match model.below(12) {
            0 | 1 => Step::Timer(model.time()),
            2 => Step::Event,
            3 => Step::Again,
            4..7 if depth < 2 => {
                Step::Child(self.flow(Some((flow, step)), depth + 1), model.chance(700))
            }
            _ => {
                let count = model.pick(&[1, 1, 1, 2, 3, 5]);
                let activity = |_| Activity {
                    name: model.pick(&["pay", NEW, LIMITED, LIMITED, TIMED]),
                    app: self.app(self.flows[flow].app),
                    takes: model.time(),
                    fails: model.chance(100),
                };
                Step::Call((0..count).map(activity).collect(), model.pick(&[count, count, 1, 0]))
            }
        }
    }

    fn app(&self, usual: usize) -> usize {
        if self.model.chance(400) { self.model.below(self.apps) } else { usual }
    }
}
