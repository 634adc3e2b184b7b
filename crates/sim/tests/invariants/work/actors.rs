//! The adapter for actors. A piece of work is a turn: a call, or one run of a reminder or a timer. Each ends with a write.

use super::{
    Block, finds, hold,
    model::{Host, Model, OnDrop, Servers},
    plan::{HOUR, MILLI, SECOND},
};
use crate::{actor_hosts::Hosts, cluster::locked};
use outrigger_actors::{
    ActorError, Actors, App, Call, Cause, Ownership, Reply, Request, Timer, TypeSettings,
};
use outrigger_jobs::{Job, NewJob};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::{StoreFault, Tx};
use outrigger_work::planted::Bug;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

const TYPE: &str = "Shopping-cart";
const NO_HOST: &str = "no host runs";

#[test]
fn turns_run_once_and_one_at_a_time() {
    hold::<Carts>();
}

#[test]
fn finds_planted_bugs() {
    finds::<Carts>(Bug::IgnoreActorClaims, "during another turn");
}

/// A call, a reminder or a timer. Its number is the name of its method, or its data.
#[derive(Clone, Debug)]
struct Spec {
    what: String,
    id: String,
    due: Duration,
    every: Duration,
    /// How long each of its turns takes.
    runs: Vec<Duration>,
}

#[derive(Default)]
struct State {
    specs: Vec<Spec>,
    /// How many turns each actor has, on all nodes.
    turns: BTreeMap<String, u32>,
    hosts: usize,
    /// When a host last came or went, and when there last was none.
    changed_at: Duration,
    hostless_at: Duration,
}

struct Carts {
    model: Arc<Model>,
    servers: Servers<(Host, Arc<Actors>)>,
    hosts: Arc<Hosts>,
    idle: Option<Duration>,
    state: Mutex<State>,
}

impl Block for Carts {
    const NAME: &'static str = "work::actors";
    const SEEDS: u64 = 40;
    const SOMETIMES: &'static [&'static str] =
        &["a turn that outlasts its slot", "a reminder", "a timer", "a removal", "a deactivation"];
    const CLAIMS_WORK: bool = false;

    fn begin(model: &Arc<Model>) -> Arc<Self> {
        let idle = model.chance(300).then(|| model.time().max(model.plan.horizon / 20));
        let carts = Arc::new(Self {
            model: Arc::clone(model),
            servers: Servers::new(model),
            hosts: Arc::default(),
            idle,
            state: Mutex::default(),
        });
        carts.count_hosts(0);
        for _ in 0..4 + model.below(8) {
            model.spawn(model.time(), Arc::clone(&carts).client());
        }
        carts
    }

    async fn serve(self: Arc<Self>, host: Host) {
        let actors = self.hosts.add(&host.process, host.space.clone(), self.model.plan.lease);
        let app = Arc::new(Cart {
            carts: Arc::clone(&self),
            host: host.clone(),
            actors: Arc::downgrade(&actors),
        });
        let settings =
            TypeSettings { idle: self.idle.unwrap_or(100_000 * HOUR), ..TypeSettings::default() };
        let serving = async {
            self.count_hosts(1);
            let _gone = OnDrop(|| self.count_hosts(-1));
            host.stop.cancelled().await;
        };
        let instance = host.node.to_string();
        let hosting = actors.host(
            (app, &instance),
            [(TYPE.to_owned(), settings)].into(),
            host.stop.child_token(),
        );
        futures_util::join!(
            self.servers.serve(&host, (host.clone(), Arc::clone(&actors))),
            serving,
            Box::pin(hosting)
        );
        actors.drain(self.model.plan.grace()).await;
        host.space.world().sleep(10 * MILLI).await;
    }

    async fn conclude(self: Arc<Self>) {}
}

impl Carts {
    fn count_hosts(&self, change: isize) {
        let ledger = &self.model.ledger;
        let mut state = locked(&self.state);
        state.changed_at = ledger.now();
        if state.hosts == 0 {
            state.hostless_at = ledger.now();
        }
        state.hosts = state.hosts.saturating_add_signed(change);
        ledger.excuse(NO_HOST, state.hosts == 0);
        let timers = state.specs.iter().filter(|spec| spec.what.starts_with("timer"));
        timers.for_each(|spec| ledger.excuse(&format!("{} is over", spec.what), true));
    }

    fn expect(&self, spec: &Spec, run: usize, due: Duration) {
        let excuses = vec![
            NO_HOST.to_owned(),
            format!("{} has a turn", spec.id),
            format!("{} is over", spec.what),
        ];
        self.model.ledger.expect(&format!("{}, run {run}", spec.what), due, excuses);
    }

    async fn client(self: Arc<Self>) {
        self.servers.until_open().await;
        let model = &self.model;
        let kind = self.model.pick(&["call", "call", "reminder", "timer"]);
        let (number, spec) = {
            let mut state = locked(&self.state);
            let number = state.specs.len();
            let is_call = kind == "call";
            state.specs.push(Spec {
                what: format!("{kind} {number}"),
                id: format!("cart-{}", model.below(4)),
                due: model.ledger.now() + if is_call { Duration::ZERO } else { model.time() },
                every: Duration::from_millis(model.time().as_millis() as u64).max(10 * MILLI),
                runs: (0..if is_call { 1 } else { 1 + model.below(3) })
                    .map(|_| model.time())
                    .collect(),
            });

            // A timer ends when its actor moves or is idle.
            let may_move = model.plan.has_faults
                || self.idle.is_some()
                || model.ledger.now() < state.changed_at + 5 * SECOND;
            model.ledger.excuse(&format!("{kind} {number} is over"), kind == "timer" && may_move);
            (number, state.specs[number].clone())
        };
        if kind == "call" {
            return self.call(number, spec).await;
        }

        let schedule = Some(format!("@every {}ms", spec.every.as_millis()));
        let repeats = Some(spec.runs.len() as u32);
        let new = NewJob {
            schedule,
            repeats,
            due: Some(model.wall(spec.due)),
            data: number.to_string().into(),
            ..NewJob::default()
        };

        if self.set(&spec, Job::planned(new, model.wall(spec.due)).ok()).await {
            self.expect(&spec, 0, spec.due);
            if model.chance(300) {
                model.sleep(model.time()).await;
                model.ledger.excuse(&format!("{} is over", spec.what), true);
                // A timer whose slot has moved is gone, and one of a former owner cannot be reached.
                if self.set(&spec, None).await && (kind == "reminder" || !model.plan.has_faults) {
                    model.ledger.seen("a removal");
                    model.ledger.end(&spec.what, model.ledger.now());
                }
            }
        }
    }

    /// Sets or removes a reminder or a timer, and returns whether that has succeeded.
    async fn set(&self, spec: &Spec, job: Option<Job>) -> bool {
        let Spec { what: name, id, .. } = spec.clone();
        let setting = async move |(host, actors): (Host, Arc<Actors>)| {
            if name.starts_with("reminder") {
                return actors.set_reminder((TYPE, &id), &name, job.as_ref(), true).await
                    == Ok(outrigger_actors::Setting::Done);
            }
            let set = actors.set_timer((TYPE, &id), Timer { name, job, ..Timer::default() });
            host.stop.run_until_cancelled(Box::pin(set)).await == Some(Ok(()))
        };
        self.servers.request(&format!("{spec:?}"), setting).await == Some(true)
    }

    async fn call(self: Arc<Self>, number: usize, spec: Spec) {
        let carts = Arc::clone(&self);
        let sent = self.model.ledger.now();
        let calling = async move |(host, actors): (Host, Arc<Actors>)| {
            host.spawn(async move {
                let ledger = &carts.model.ledger;
                carts.expect(&spec, 0, sent);
                let _over = OnDrop(|| ledger.excuse(&format!("{} is over", spec.what), true));
                let call = Call {
                    method: number.to_string(),
                    patience_ms: (100_000 * HOUR).as_millis() as u64,
                    ..Call::default()
                };
                let result = Box::pin(actors.call((TYPE, &spec.id), call)).await;
                let state = locked(&carts.state);
                if let (Err(error), false) = (
                    result,
                    ledger.has_faults_since(sent) || state.hosts == 0 || state.hostless_at > sent,
                ) {
                    ledger.broken(format!("{} fails: {error}", spec.what));
                }
            });
        };
        self.servers.request("a call", calling).await;
    }

    fn count_turns(&self, id: &str, change: i32) -> u32 {
        let mut state = locked(&self.state);
        let turns = state.turns.entry(id.to_owned()).or_default();
        *turns = turns.saturating_add_signed(change);
        self.model.ledger.excuse(&format!("{id} has a turn"), *turns > 0);
        *turns
    }
}

struct Cart {
    carts: Arc<Carts>,
    host: Host,
    actors: Weak<Actors>,
}

impl Cart {
    async fn turn(&self, number: usize, run: usize) -> Option<()> {
        let Carts { model, state, .. } = &*self.carts;
        let space = &self.host.space;
        let ledger = &model.ledger;
        let spec = locked(state).specs[number].clone();
        let name = format!("{}, run {run}", spec.what);
        ledger.not_before(&name, spec.due + spec.every * run as u32);
        let _running = ledger.start(&name, std::slice::from_ref(&spec.what), Some(self.host.node));
        let _counted = OnDrop(|| _ = self.carts.count_turns(&spec.id, -1));
        if self.carts.count_turns(&spec.id, 1) > 1 && !ledger.has_faults_since(Duration::ZERO) {
            ledger.broken(format!("{name} starts during another turn"));
        }
        model.sleep(spec.runs[run]).await;

        let commit = async |ownership: Ownership| {
            if matches!(ownership, Ownership::Claim(..)) {
                ledger.seen("a turn that outlasts its slot");
            }
            let holds = async |tx: Tx| ownership.holds::<StoreFault>(&tx).await;
            let held = space.transact(Deadline::after(&**space.world(), 5 * SECOND), holds).await;
            held.is_ok_and(|(is_owned, _)| is_owned).then_some(()).ok_or(())
        };

        let is_saved = Box::pin(self.actors.upgrade()?.write(
            (TYPE, &spec.id),
            commit,
            (|()| false, Duration::ZERO),
        ))
        .await
            == Ok(Ok(()));
        if !is_saved && !ledger.has_faults_since(Duration::ZERO) {
            ledger.broken(format!("the write of {name} is refused"));
        }

        if run + 1 < spec.runs.len() {
            self.carts.expect(&spec, run + 1, ledger.now() + spec.every);
        }
        Some(())
    }
}

impl App for Cart {
    fn call<'a>(
        &'a self,
        _: (&'a str, &'a str),
        request: Request<'a>,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Reply, ActorError>> {
        let (seen, number, run) = match request {
            Request::Method(call) => ("a call", call.method.as_bytes(), 0),
            Request::Reminder(_, job) => ("a reminder", &job.data[..], job.called),
            Request::Timer(Timer { job: Some(job), .. }) => ("a timer", &job.data[..], job.called),
            _ => ("a deactivation", &b""[..], 0),
        };
        self.carts.model.ledger.seen(seen);
        Box::pin(async move {
            if let Ok(number) = String::from_utf8_lossy(number).parse() {
                self.turn(number, run as usize)
                    .await
                    .ok_or_else(|| Cause::Unanswered.because("the runtime has ended"))?;
            }
            Ok(Reply::default())
        })
    }
}
