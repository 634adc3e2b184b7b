//! One turn, as an SDK runs it: replays a script over the history, and returns the new actions. On its way it checks the
//! history, and tells the ledger what each action must lead to.

use super::{
    Shop,
    script::{APPS, Activity, Flow, NEVER, Step, TIMED},
};
use crate::{cluster::locked, work::ledger::ON_ITS_WAY};
use outrigger_kernel::Wall;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus as Status, history_event::EventType,
    workflow_action::WorkflowActionType as Action,
};
use outrigger_workflow::{micros, timestamp};
use std::{collections::BTreeSet, time::Duration};

pub(super) struct Replay<'a> {
    shop: &'a Shop,
    number: usize,
    flow: &'a Flow,
    /// The events that the workflow sees.
    events: Vec<&'a EventType>,
    /// The numbers of the actions that are in the history.
    recorded: BTreeSet<i32>,
    is_suspended: bool,
    /// Whether the turn only checks the code. Its actions then lead to nothing.
    is_check: bool,
    step: usize,
    next_id: i32,
    actions: Vec<pb::WorkflowAction>,
}

impl<'a> Replay<'a> {
    /// Events that arrive while the instance is suspended are held back until it is resumed.
    pub(super) fn new(shop: &'a Shop, number: usize, history: &'a [HistoryEvent]) -> Self {
        let mut events = Vec::new();
        let mut held = Vec::new();
        let mut is_suspended = false;
        let mut step = 0;
        for event in history.iter().filter_map(|event| event.event_type.as_ref()) {
            match event {
                EventType::ExecutionStarted(started) => {
                    step = started.input.as_ref().and_then(|step| step.parse().ok()).unwrap_or(0);
                }
                EventType::ExecutionSuspended(_) => is_suspended = true,
                EventType::ExecutionResumed(_) => {
                    is_suspended = false;
                    events.append(&mut held);
                }
                EventType::ExecutionTerminated(_) => events.push(event),
                _ if is_suspended => held.push(event),
                _ => events.push(event),
            }
        }

        let recorded = history.iter().map(|event| event.event_id).collect();
        let flow = &shop.flows[number];
        let actions = Vec::new();
        Self {
            shop,
            number,
            flow,
            events,
            recorded,
            is_suspended,
            is_check: false,
            step,
            next_id: 0,
            actions,
        }
    }

    pub(super) fn only_checking(self, is_check: bool) -> Self {
        Self { is_check, ..self }
    }

    pub(super) fn actions(mut self) -> Vec<pb::WorkflowAction> {
        let ledger = &self.shop.model.ledger;
        let flow = self.flow;
        if self.events.iter().any(|event| matches!(event, EventType::ExecutionTerminated(_))) {
            self.complete(Status::Terminated, String::new());
        } else if !self.is_suspended {
            let first_turn = format!("the first turn of {}", flow.run_name(self.step));
            ledger.not_before(&first_turn, flow.not_before);
            ledger.happens(&first_turn);
            self.check_raised();
            while flow.steps.get(self.step).is_some_and(|step| self.is_done(step)) {
                self.step += 1;
            }
            if self.step == flow.steps.len() {
                self.complete(Status::Completed, flow.name.clone());
                self.expect(&format!("the end of {}", flow.name), Duration::ZERO);
            }
        }
        self.actions
    }

    fn is_done(&mut self, step: &Step) -> bool {
        match step {
            Step::Call(activities, awaited) => {
                let all = activities.iter().enumerate();
                all.filter(|(index, activity)| self.call(*index, activity)).count() >= *awaited
            }
            Step::Timer(time) => self.timer(*time),
            Step::Event => self.raised().any(|raised| raised.name == self.step.to_string()),
            Step::Child(child, is_awaited) => self.child(*child) || !is_awaited,
            Step::Again => {
                self.complete(Status::ContinuedAsNew, (self.step + 1).to_string());
                let next = format!("the first turn of {}", self.flow.run_name(self.step + 1));
                self.expect(&next, Duration::ZERO);
                false
            }
        }
    }

    /// Takes the next action, unless the history has it. Returns its number, and whether it will take effect.
    fn act(&mut self, app: usize, action: Action) -> (i32, bool) {
        let id = self.next_id;
        self.next_id += 1;
        let is_new = !self.recorded.contains(&id);
        if is_new {
            let target_app_id = (app != self.flow.app).then(|| APPS[app].to_owned());
            let router = Some(pb::TaskRouter { target_app_id, ..Default::default() });
            self.actions.push(pb::WorkflowAction {
                id,
                router,
                workflow_action_type: Some(action),
            });
        }
        (id, is_new && !self.is_check)
    }

    fn expect(&self, what: &str, due: Duration) {
        self.shop.expect_turn(self.number, self.step, what, due);
    }

    /// The event that answers an action. There must not be two.
    fn answer<T>(&self, what: &str, find: impl Fn(&'a EventType) -> Option<T>) -> Option<T> {
        let mut found = self.events.iter().copied().filter_map(find);
        let answer = found.next()?;
        if found.next().is_some() {
            self.shop.model.ledger.broken(format!("{what} is in the history twice"));
        }
        self.shop.model.ledger.happens(what);
        Some(answer)
    }

    fn call(&mut self, index: usize, activity: &Activity) -> bool {
        let shop = self.shop;
        let ledger = &self.shop.model.ledger;
        let work = format!("{}/{}/{index}", self.flow.name, self.step);
        let name = activity.name.to_owned();
        let task_execution_id = work.clone();
        let task = pb::ScheduleTaskAction { name, task_execution_id, ..Default::default() };
        let (id, is_new) = self.act(activity.app, Action::ScheduleTask(task));
        if is_new {
            let excuses = shop.activity_excuses(self.number, self.step, activity);
            ledger.expect(&work, Duration::ZERO, excuses);
        }

        let result = self.answer(&format!("the result of {work}"), |event| match event {
            EventType::TaskCompleted(done) if done.task_scheduled_id == id => {
                Some(Ok(done.result.clone().unwrap_or_default()))
            }
            EventType::TaskFailed(failed) if failed.task_scheduled_id == id => {
                Some(Err(failed.failure_details.clone().unwrap_or_default().error_message))
            }
            _ => None,
        });
        let Some(result) = result else { return false };

        let own = if activity.fails { Err(work.clone()) } else { Ok(work.clone()) };
        let is_timed = activity.name == TIMED;
        let has_faults = ledger.has_faults_since(Duration::ZERO);
        let is_right = if result == own {
            !is_timed || has_faults || activity.takes < shop.time_limit + ON_ITS_WAY
        } else if locked(&shop.staff).unknown.contains(&work) {
            ledger.happens(&work);
            result.is_err()
        } else {
            ledger.seen("an activity that ran out of time");
            let is_late = has_faults || activity.takes + ON_ITS_WAY > shop.time_limit;
            is_timed && is_late && result.as_ref().is_err_and(|why| !why.starts_with("flow-"))
        };
        if !is_right {
            ledger.broken(format!("{work}, {activity:?}, has the wrong result {result:?}"));
        }
        true
    }

    fn timer(&mut self, time: Duration) -> bool {
        let model = &self.shop.model;
        let what = format!("the timer {}/{}", self.flow.name, self.step);
        let due = model.ledger.now() + time;
        let fire_at = Some(timestamp(model.wall(due).0 * 1_000));
        let timer = pb::CreateTimerAction { fire_at, ..Default::default() };
        let (id, is_new) = self.act(self.flow.app, Action::CreateTimer(timer));
        if is_new && time != NEVER {
            self.expect(&what, due);
        }

        let fired = self.answer(&what, |event| match event {
            EventType::TimerFired(fired) if fired.timer_id == id => fired.fire_at,
            _ => None,
        });
        let Some(due) = fired else { return false };
        model.ledger.not_before(&what, model.time_of(Wall(micros(&due) / 1_000)));
        true
    }

    fn child(&mut self, number: usize) -> bool {
        let child = &self.shop.flows[number];
        let instance_id = child.id.clone();
        let name = child.name.clone();
        let create = pb::CreateChildWorkflowAction { instance_id, name, ..Default::default() };
        let (id, is_new) = self.act(child.app, Action::CreateChildWorkflow(create));
        let ledger = &self.shop.model.ledger;
        let created = format!("the creation or refusal of {}", child.name);
        if is_new {
            let mut excuses = self.shop.turn_excuses(self.number, self.step);
            excuses.extend(self.shop.app_excuses(number));
            ledger.expect(&created, Duration::ZERO, excuses);
        }

        let result = self.answer(&format!("the result of {}", child.name), |event| match event {
            EventType::ChildWorkflowInstanceCompleted(done) if done.task_scheduled_id == id => {
                Some(done.result.as_ref())
            }
            EventType::ChildWorkflowInstanceFailed(failed) if failed.task_scheduled_id == id => {
                Some(None)
            }
            _ => None,
        });
        let Some(result) = result else { return false };

        ledger.happens(&created);
        self.shop.check_child(number, result);
        true
    }

    fn raised(&self) -> impl Iterator<Item = &'a pb::EventRaisedEvent> {
        self.events.iter().filter_map(|event| match event {
            EventType::EventRaised(raised) => Some(raised),
            _ => None,
        })
    }

    /// Checks that each event was raised for this instance. Its input is the number of its request.
    fn check_raised(&self) {
        for raised in self.raised() {
            let request = raised.input.as_ref().and_then(|number| number.parse().ok());
            let request: usize = request.unwrap_or_default();
            let what = format!("the event {request} of {}", self.flow.name);
            self.answer(&what, |event| {
                matches!(event, EventType::EventRaised(other) if other == raised).then_some(())
            });
            if !self.shop.is_for(request, self.number) {
                self.shop.model.ledger.broken(format!("{what} is not its own"));
            }
        }
    }

    fn complete(&mut self, status: Status, result: String) {
        let carried = self.raised().filter(|_| status == Status::ContinuedAsNew).map(|raised| {
            let event_type = Some(EventType::EventRaised(raised.clone()));
            HistoryEvent { event_id: -1, event_type, ..Default::default() }
        });
        let done = pb::CompleteWorkflowAction {
            workflow_status: status.into(),
            result: Some(result),
            carryover_events: carried.collect(),
            ..Default::default()
        };
        self.next_id = 1_000;
        self.act(self.flow.app, Action::CompleteWorkflow(done));
    }
}
