//! The adapter for workflows. A piece of work is an activity; it belongs to a run of an instance.
//!
//! | file | what |
//! |---|---|
//! | `script.rs` | the workflows of a run |
//! | `worker.rs`, `replay.rs` | the app: workers, and how they run a turn |
//! | `clients.rs` | requests, and the checks of their answers |
//! | `lives.rs` | what is stored of each instance, and the checks of its changes |

mod clients;
mod lives;
mod replay;
mod script;
mod worker;

use super::{
    Block, finds, hold,
    model::{Host, Model, Servers},
    plan::{MILLI, SECOND},
    run::STOPPING,
};
use crate::cluster::locked;
use clients::Request;
use futures_util::future::join_all;
use lives::Life;
use outrigger_kernel::{StorageName, World};
use outrigger_work::planted::Bug;
use outrigger_workflow::{Limit, Limits, Obstacle, WORKER_CONCURRENCY, Workflows};
use script::{APPS, Activity, Author, Code, Flow, LIMITED, TIMED};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::watch;
use worker::{Seat, Staff};

#[test]
fn activities_start_once() {
    hold::<Shop>();
}

#[test]
fn finds_a_finished_activity_that_is_repeated() {
    finds::<Shop>(Bug::RepeatFinishedActivity, "starts again");
}

#[test]
fn finds_claims_that_are_ignored() {
    finds::<Shop>(Bug::IgnoreActivityClaims, "starts again");
}

#[test]
fn finds_activities_that_start_after_the_end() {
    finds::<Shop>(Bug::StartActivitiesAfterEnd, "starts after the end");
}

#[test]
fn finds_a_turn_that_is_forgotten_after_a_resume() {
    finds::<Shop>(Bug::ForgetTurnAfterResume, "overdue");
}

#[test]
fn finds_strangers_that_count_as_children() {
    finds::<Shop>(Bug::ChildrenById, "no request was for it");
}

#[test]
fn finds_a_turn_that_only_one_worker_is_offered() {
    finds::<Shop>(Bug::AskOneWorker, "overdue");
}

#[test]
fn finds_an_id_that_is_refused_after_the_end() {
    finds::<Shop>(Bug::RefuseIdAfterEnd, "wrong answer: Err(Exists");
}

/// One or two apps with workflows.
struct Shop {
    model: Arc<Model>,
    apps: usize,
    flows: Vec<Flow>,
    limits: Limits,
    /// The time limit of the activity [`TIMED`].
    time_limit: Duration,
    /// How many activities a worker takes at once.
    capacity: usize,
    /// How many of 1,000 turns are slow.
    slow_turns: u32,
    has_old_workers: bool,
    servers: Servers<Vec<Workflows>>,
    /// For each app, how many clients keep its workers away.
    unavailable: [watch::Sender<usize>; 2],
    staff: Mutex<Staff>,
    lives: Mutex<Vec<Life>>,
    requests: Mutex<Vec<Request>>,
}

impl Block for Shop {
    const NAME: &'static str = "work::workflows";
    const SEEDS: u64 = 70;
    const SOMETIMES: &'static [&'static str] = &[
        "a child whose id is taken",
        "a repeat after a fault",
        "a request without a worker",
        "a run that continues as new",
        "a saturated limit",
        "a termination with children",
        "a worker that lacks the code",
        "an activity that ran out of time",
        "an id that is used again",
        "an instance that is stuck without a worker",
    ];

    fn begin(model: &Arc<Model>) -> Arc<Self> {
        let apps = model.pick(&[1, 1, 2]);
        let has_old_workers = model.chance(200);
        let ids = model.pick(&[1, 2, 4]);
        let mut author = Author { model, apps, ids, has_old_workers, flows: Vec::new() };
        let roots: Vec<usize> = (0..2 + model.below(5)).map(|_| author.flow(None, 0)).collect();
        let flows = author.flows;
        let time_limit = model.time().max(50 * MILLI);
        let most = |per_mille| model.chance(per_mille).then(|| model.pick(&[1, 1, 2]));
        let limit = |per_mille| Limit {
            per_process: most(per_mille).map(|most| most as usize),
            global: most(per_mille),
            by_name: BTreeMap::new(),
        };
        let mut limits = Limits { turns: limit(70), activities: limit(200), ..Limits::default() };
        limits.activities.by_name.extend(most(500).map(|most| (LIMITED.to_owned(), most)));
        limits.activity_timeouts.insert(TIMED.to_owned(), time_limit);

        let shop = Arc::new(Self {
            model: Arc::clone(model),
            apps,
            limits,
            time_limit,
            capacity: if model.chance(100) { 2 } else { WORKER_CONCURRENCY[1] },
            slow_turns: model.pick(&[0, 0, 30, 200]),
            has_old_workers,
            servers: Servers::new(model),
            unavailable: Default::default(),
            staff: Mutex::default(),
            lives: Mutex::new(vec![Life::default(); flows.len()]),
            requests: Mutex::default(),
            flows,
        });
        (0..apps).for_each(|app| shop.update(app, |_| {}));
        for flow in &shop.flows {
            let runs = (0..=flow.steps.len()).map(|step| flow.run_name(step));
            runs.for_each(|run| model.ledger.excuse(&format!("{run} does not run"), true));
            model.ledger.note(&format!("{flow:?}"));
        }
        model.ledger.note(&format!("{:?}; capacity {}", shop.limits, shop.capacity));
        drop(model.judge.spawn("lives", Box::pin(Arc::clone(&shop).follow())));

        let most = model.pick(&[0, 3, 5]);
        for root in roots {
            model.spawn(model.time(), Arc::clone(&shop).order(root, model.below(most + 1)));
        }
        if model.chance(300) {
            let lasts = model.time() + model.pick(&[Duration::ZERO, 20 * SECOND]);
            model.spawn(model.time(), Arc::clone(&shop).deploy(model.below(apps), lasts));
        }
        shop
    }

    async fn serve(self: Arc<Self>, host: Host) {
        let model = &self.model;
        let open = |app: &&str| {
            Workflows::with_lease(
                host.space.clone(),
                &StorageName::from_text(*app),
                model.plan.lease,
            )
        };

        let apps: Vec<Workflows> = APPS[..self.apps].iter().map(open).collect();
        for (app, workflows) in apps.iter().enumerate() {
            workflows.set_limits(self.limits.clone());
            // Some processes only take requests.
            let workers =
                if host.node > 0 && model.chance(150) { 0 } else { model.pick(&[1, 1, 2]) };
            let old = (workers > 0 && self.has_old_workers).then_some(true);
            for is_old in old.into_iter().chain(std::iter::repeat_n(false, workers)) {
                let seat = Seat { app, node: host.node, is_old };
                host.spawn(Arc::clone(&self).staff(host.clone(), workflows.clone(), seat));
            }
        }

        self.servers.serve(&host, apps.clone()).await;
        join_all(apps.iter().map(|workflows| workflows.drain(model.plan.grace()))).await;
        join_all(apps.iter().map(Workflows::close)).await;
    }

    async fn conclude(self: Arc<Self>) {
        for app in 0..self.apps {
            let mut listed = self.stuck(app).await;
            let is_live =
                |(number, flow): &(usize, &Flow)| flow.app == app && self.life(*number).is_live();
            for (number, flow) in self.flows.iter().enumerate().filter(is_live) {
                let why = listed.remove(&flow.id);
                let has_cause = match why {
                    Some(Obstacle::Stalled(_)) => flow.code == Code::None,
                    Some(Obstacle::Failing { .. }) => flow.is_hopeless(),
                    _ => false,
                };
                if !has_cause {
                    let what =
                        format!("overdue: the end of {}; {:?}", flow.name, self.life(number));
                    self.model.ledger.broken(format!("{what} is listed as stuck: {why:?}"));
                }
            }

            if !listed.is_empty() {
                self.model.ledger.broken(format!("listed as stuck, but ended: {listed:?}"));
            }
        }
    }
}

impl Shop {
    fn number_of(&self, name: &str) -> Option<usize> {
        self.flows.iter().position(|flow| flow.name == name)
    }

    /// The instances of an app that are listed as stuck, by id.
    async fn stuck(&self, app: usize) -> BTreeMap<String, Obstacle> {
        let listed = Workflows::new(self.model.space.clone(), &StorageName::from_text(APPS[app]))
            .stuck()
            .await;
        let stuck = listed.map(|findings| findings.items).unwrap_or_default();
        stuck.into_iter().map(|stuck| (stuck.id, stuck.why)).collect()
    }

    /// The excuse that a slow turn is in the way of a flow: of its own id, or under a limit any.
    fn slow_turn(&self, flow: usize) -> String {
        let Flow { app, id, .. } = &self.flows[flow];
        let id = if self.limits.turns == Limit::default() { id } else { "any" };
        format!("a turn of {}/{id} is slow", APPS[*app])
    }

    /// Why the app of a flow may be unable to run its turns.
    fn app_excuses(&self, flow: usize) -> Vec<String> {
        let app = APPS[self.flows[flow].app];
        let old = (self.flows[flow].code == Code::New)
            .then(|| format!("a process has old workers of {app} only"));
        let always = [format!("{app} has no worker"), self.slow_turn(flow), STOPPING.to_owned()];
        always.into_iter().chain(old).collect()
    }

    /// Why the run that has `step` may get no turn.
    fn turn_excuses(&self, flow: usize, step: usize) -> Vec<String> {
        let mut excuses = self.app_excuses(flow);
        excuses.push(format!("{} does not run", self.flows[flow].run_name(step)));
        excuses
    }

    /// Why an activity may not start.
    fn activity_excuses(&self, flow: usize, step: usize, activity: &Activity) -> Vec<String> {
        let app = APPS[activity.app];
        let mut excuses = self.turn_excuses(flow, step);
        excuses.extend([format!("{app} has no worker"), format!("{app} is at its limit")]);
        excuses.push(format!("{} of {app} is at its limit", activity.name));
        excuses
    }

    /// Expects `what` of a turn of the run that has `step`.
    fn expect_turn(&self, flow: usize, step: usize, what: &str, due: Duration) {
        self.model.ledger.expect(what, due, self.turn_excuses(flow, step));
        if self.runs(flow, step) {
            locked(&self.lives)[flow].awaits.push(what.to_owned());
        }
    }
}
