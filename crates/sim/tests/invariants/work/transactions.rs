//! The adapter for two-phase commit, and a crash of either side at each of its messages and commits. Of three participants, the first
//! is an app, which remembers an abort; the others are databases, which do not.

#![expect(clippy::unwrap_used, reason = "a failure here is the test's failure")]

use super::{
    Block, finds, hold,
    model::{Host, Model, Servers},
    plan::{MILLI, SECOND},
};
use crate::cluster::locked;
use outrigger_kernel::{BoxFuture, Deadline, StorageName, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Status, Watch,
    memory::Memory,
};
use outrigger_resources::json::Json;
use outrigger_sim::simulation::Simulation;
use outrigger_transactions::{
    Branch, Coordinator, Decision, No, ParticipantError, Participants, Party, Proposal,
};
use outrigger_work::{
    LEASE,
    planted::{Bug, PLANTED},
};
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

const NAMES: [&str; 3] = ["app", "db-1", "db-2"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Prepared,
    Committed,
    Aborted,
}

/// What the participants hold, and what goes wrong.
struct Bank {
    world: Arc<dyn World>,
    /// The participant and the state of each branch.
    branches: Mutex<BTreeMap<String, (String, State)>>,
    /// Asked before and after each message and commit.
    trouble: Box<dyn Fn() -> Option<Trouble> + Send + Sync>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    /// The coordinator goes no further.
    Halts,
    /// The other side crashes, so there is no answer.
    Breaks,
    /// There is no answer, and a prepare that is on its way arrives this much later.
    IsLate(Duration),
}

impl Bank {
    /// Sends a message, whose effect is `apply`. `None` if there is no answer.
    async fn send<T>(
        &self,
        apply: impl AsyncFnOnce() -> T,
        late: impl FnOnce(Duration),
    ) -> Option<T> {
        let passes = async |trouble| match trouble {
            Some(Trouble::Halts) => std::future::pending().await,
            trouble => trouble.is_none().then_some(()),
        };
        let trouble = (self.trouble)();
        if let Some(Trouble::IsLate(by)) = trouble {
            late(by);
        }
        passes(trouble).await?;
        self.world.sleep(MILLI).await;
        let answer = apply().await;
        passes((self.trouble)()).await.map(|()| answer)
    }

    fn prepare(&self, party: &str, branch: &str) -> State {
        locked(&self.branches)
            .entry(branch.to_owned())
            .or_insert((party.to_owned(), State::Prepared))
            .1
    }

    fn in_doubt(&self) -> bool {
        locked(&self.branches).values().any(|(_, state)| *state == State::Prepared)
    }

    /// Checks the transactions with this id, whose client was told `answer`.
    fn check(&self, id: &str, answer: Decision) -> Result<(), String> {
        let branches = locked(&self.branches);
        let states: Vec<_> = branches
            .iter()
            .filter(|(name, _)| name.ends_with(&format!(":{id}")))
            .map(|(_, it)| it.1)
            .collect();
        match (states.iter().filter(|it| **it == State::Committed).count(), answer) {
            _ if states.contains(&State::Prepared) => Err(format!("{id} is in doubt: {states:?}")),
            (0, Decision::Abort | Decision::Undecided)
            | (3, Decision::Commit | Decision::Undecided) => Ok(()),
            _ => Err(format!("{id} is not atomic: {states:?}, and the answer was {answer:?}")),
        }
    }
}

struct Reach(Arc<Bank>);

impl Participants for Reach {
    fn prepare<'a>(
        &'a self,
        Branch { name, party, .. }: Branch<'a>,
        work: &'a Json,
    ) -> BoxFuture<'a, Result<String, No>> {
        let late = move |by| {
            let bank = Arc::clone(&self.0);
            let party = party.name.clone();
            let name = name.to_owned();
            let arriving = async move {
                bank.world.sleep(by).await;
                bank.prepare(&party, &name);
            };
            drop(self.0.world.spawn("late", Box::pin(arriving)));
        };
        Box::pin(async move {
            match self
                .0
                .send(
                    async || work.is_null() && self.0.prepare(&party.name, name) == State::Prepared,
                    late,
                )
                .await
            {
                Some(true) => Ok(String::new()),
                Some(false) => Err(No::Refused("no".to_owned())),
                None => Err(No::Unknown("no answer".to_owned())),
            }
        })
    }

    fn finish<'a>(
        &'a self,
        Branch { name, party, .. }: Branch<'a>,
        commits: bool,
    ) -> BoxFuture<'a, Result<(), ParticipantError>> {
        let apply = async move || match locked(&self.0.branches).entry(name.to_owned()) {
            std::collections::btree_map::Entry::Occupied(mut held)
                if held.get().1 == State::Prepared =>
            {
                held.get_mut().1 = if commits { State::Committed } else { State::Aborted };
            }
            entry if party.name == NAMES[0] => {
                _ = entry.or_insert((party.name.clone(), State::Aborted))
            }
            _ => {}
        };
        Box::pin(async move {
            self.0
                .send(apply, drop)
                .await
                .ok_or_else(|| ParticipantError::Failed("no answer".to_owned()))
        })
    }

    fn prepared<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Vec<(String, String)>> {
        let branches = locked(&self.0.branches);
        let prepared = branches
            .iter()
            .filter(|(_, (party, state))| *state == State::Prepared && party != NAMES[0]);
        Box::pin(std::future::ready(
            prepared.map(|(name, (party, _))| (party.clone(), name.clone())).collect(),
        ))
    }
}

/// A transaction in which the participant `refusing` votes no.
fn proposal(id: &str, refusing: usize) -> Proposal {
    let party = |(at, name): (usize, &str)| {
        (
            Party { name: name.to_owned(), ..Party::default() },
            if at == refusing { Json::or_text(b"no") } else { Json::NULL },
        )
    };

    let parties = NAMES.into_iter().enumerate().map(party).collect();
    Proposal {
        id: id.to_owned(),
        fingerprint: "".into(),
        parties,
        timeout: 30 * SECOND,
        trace: String::new(),
    }
}

/// The store, whose commits are messages too.
struct Store(Arc<Bank>, Arc<dyn KeySpace>);

impl KeySpace for Store {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        self.1.snapshot(level)
    }

    fn commit(
        &self,
        transaction: outrigger_keyspace::Transaction,
    ) -> BoxFuture<'_, Result<Committed, CommitError>> {
        let sending = self.0.send(async move || self.1.commit(transaction).await, drop);
        Box::pin(async {
            sending.await.unwrap_or_else(|| Err(CommitError::Unknown("no answer".to_owned())))
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.1.watch(range)
    }

    fn now(&self) -> Wall {
        self.1.now()
    }

    fn status(&self) -> Status {
        self.1.status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.1.checkpoint(target)
    }
}

/// Runs one transaction with trouble at these points. Returns how many points it has passed.
fn with_trouble(refusing: usize, troubles: [(usize, Trouble); 2]) -> Result<usize, String> {
    let run = Simulation::new(0);
    let world = run.node("others").process();
    let node = run.node("coordinator");

    // The number of points so far, whether the coordinator has halted, and its answer.
    let state = Arc::new(Mutex::new((0, false, Decision::Undecided)));
    let own = Arc::clone(&state);
    let trouble = Box::new(move || {
        let (count, has_halted, _) = &mut *locked(&own);
        if !*has_halted {
            *count += 1;
        }
        let trouble = troubles.iter().find(|(at, _)| at == count).map(|(_, trouble)| *trouble);
        *has_halted |= trouble == Some(Trouble::Halts);
        if *has_halted { Some(Trouble::Halts) } else { trouble }
    });

    let bank =
        Arc::new(Bank { world: Arc::clone(&world) as _, branches: Mutex::default(), trouble });
    let store = Arc::new(Store(Arc::clone(&bank), Memory::new(world)));
    let mut request = Some(proposal("t", refusing));
    let mut last = None;
    while last.is_none() {
        let process = node.start();
        let request = request.take();
        let answered = Arc::clone(&state);
        let space = Space::new(Arc::clone(&store) as _, Arc::clone(&process) as _);
        let reach = Box::new(Reach(Arc::clone(&bank)));
        let open = Arc::new(Mutex::new(None));
        let listed = Arc::clone(&open);
        let serving = async move {
            let coordinator =
                Coordinator::new(&space, &StorageName::from_text("bank"), LEASE, reach);
            if let Some(request) = request {
                locked(&answered).2 = Decision::Undecided;
                let decision = coordinator.run(request).await.map(|it| it.decision());
                locked(&answered).2 = decision.unwrap_or(Decision::Undecided);
            }
            space.world().sleep(35 * SECOND).await;
            let count = coordinator.open(&StorageName::from_text("bank")).await.unwrap().len();
            *locked(&listed) = Some(count);
        };
        drop(process.spawn("serve", Box::pin(serving)));
        run.run_until(100 * SECOND, || locked(&state).1 || locked(&open).is_some());
        node.kill();
        last = locked(&open).filter(|_| !locked(&state).1);
        locked(&state).1 = false;
    }

    let (points, _, answer) = *locked(&state);
    bank.check("t", answer)?;
    if last == Some(0) { Ok(points) } else { Err("a transaction stays open".to_owned()) }
}

/// Tries each kind of trouble at each point, and each second one at each point after it.
fn with_all_troubles() -> Result<usize, String> {
    let kinds = [Trouble::Halts, Trouble::Breaks, Trouble::IsLate(7 * SECOND)];
    let never = (0, Trouble::Halts);
    let mut runs = 0;
    for refusing in 0..=NAMES.len() {
        for first in
            (1..=with_trouble(refusing, [never; 2])?).flat_map(|at| kinds.map(|kind| (at, kind)))
        {
            let points = with_trouble(refusing, [first, never])?;
            for second in (first.0 + 1..=points).flat_map(|at| kinds.map(|kind| (at, kind))) {
                with_trouble(refusing, [first, second])
                    .map_err(|why| format!("{refusing} {first:?} {second:?}: {why}"))?;
                runs += 1;
            }
        }
    }
    Ok(runs)
}

#[test]
fn a_crash_of_either_side_at_any_two_points_is_settled() {
    assert!(with_all_troubles().unwrap() > 1_000);
}

#[test]
fn a_copy_of_the_store_leaves_the_transactions_of_the_original_alone() {
    let run = Simulation::new(0);
    let world = run.node("both").process();
    let trouble = Box::new(|| None);
    let bank =
        Arc::new(Bank { world: Arc::clone(&world) as _, branches: Mutex::default(), trouble });
    let space = Space::new(Memory::new(Arc::clone(&world) as _), Arc::clone(&world) as _);
    let own = Arc::clone(&bank);
    let state = Arc::new(Mutex::new(None));
    let found = Arc::clone(&state);
    let serving = async move {
        let copy = Coordinator::new(
            &space,
            &StorageName::from_text("bank"),
            LEASE,
            Box::new(Reach(Arc::clone(&own))),
        );
        let branch = format!("{}:1:later", copy.run(proposal("t", 3)).await.unwrap().name);
        own.prepare(NAMES[1], &branch);
        space.world().sleep(35 * SECOND).await;
        *locked(&found) = Some(locked(&own.branches)[&branch].1);
    };
    drop(world.spawn("serve", Box::pin(serving)));
    run.run_until(100 * SECOND, || locked(&state).is_some());
    assert!(*locked(&state) == Some(State::Prepared));
}

#[test]
fn finds_a_commit_before_the_decision() {
    PLANTED.set(Some(Bug::CommitBeforeDecision));
    assert!(with_all_troubles().unwrap_err().contains("is not atomic"));
}

#[test]
fn transactions_are_atomic() {
    hold::<Transfers>();
}

#[test]
fn finds_a_prepare_that_comes_after_its_abort() {
    finds::<Transfers>(Bug::IgnoreLatePrepares, "is in doubt");
}

/// Transactions through several processes, which pause, stop and lose the store.
struct Transfers {
    model: Arc<Model>,
    bank: Arc<Bank>,
    servers: Servers<Coordinator>,
    answers: Mutex<Vec<(String, Decision)>>,
}

impl Block for Transfers {
    const NAME: &'static str = "work::transactions";
    const SEEDS: u64 = 60;
    const SOMETIMES: &'static [&'static str] = &["a commit", "an abort"];

    fn begin(model: &Arc<Model>) -> Arc<Self> {
        let drawing = Arc::clone(model);
        let trouble = Box::new(move || {
            let late = Trouble::IsLate(drawing.time().min(20 * SECOND));
            drawing.chance(50).then(|| drawing.pick(&[Trouble::Breaks, late]))
        });
        let bank = Arc::new(Bank {
            world: Arc::clone(&model.judge) as _,
            branches: Mutex::default(),
            trouble,
        });
        let own = Arc::new(Self {
            model: Arc::clone(model),
            bank,
            servers: Servers::new(model),
            answers: Mutex::default(),
        });

        // Two clients send each id.
        for number in 0..12 {
            let own = Arc::clone(&own);
            let id = format!("t{}", number / 2);
            let request = proposal(&id, model.below(12));
            let client = async move {
                let answer = own
                    .servers
                    .request(&id, async move |it| it.run(request).await.map(|it| it.decision()))
                    .await;
                let answer = answer.and_then(Result::ok).unwrap_or(Decision::Undecided);
                own.model.ledger.seen(if answer == Decision::Commit {
                    "a commit"
                } else {
                    "an abort"
                });
                locked(&own.answers).push((id, answer));
            };
            model.spawn(model.time().min(600 * SECOND), client);
        }
        own
    }

    async fn serve(self: Arc<Self>, host: Host) {
        let coordinator = Coordinator::new(
            &host.space,
            &StorageName::from_text("bank"),
            LEASE,
            Box::new(Reach(Arc::clone(&self.bank))),
        );
        self.servers.serve(&host, coordinator.clone()).await;
        coordinator.close(2 * SECOND).await;
    }

    async fn conclude(self: Arc<Self>) {
        self.model.sleep(21 * SECOND).await;
        let deadline = Deadline::after(&*self.model.judge, 90 * SECOND + self.model.plan.horizon);
        while self.bank.in_doubt() && !deadline.expired(self.model.judge.mono()) {
            self.model.sleep(SECOND).await;
        }
        let answers = locked(&self.answers);
        if let Err(why) = answers.iter().try_for_each(|(id, answer)| self.bank.check(id, *answer)) {
            self.model.ledger.broken(why);
        }
    }
}
