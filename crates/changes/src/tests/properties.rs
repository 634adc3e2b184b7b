//! What holds for random changes, and for two searches that see different things.

use super::{Case, DUE, database, record};
use crate::{
    Occasion, Rule, Setup, Unchecked, Verdict, review::merge_searches, survey::SearchResult,
};
use outrigger_kernel::{Wall, World};
use outrigger_server::queues::{Backlog, Content, Place, Queue, Work};
use outrigger_sim::SimWorld;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn pick<T: Clone>(dice: &SimWorld, among: &[T]) -> T {
    among[dice.random() as usize % among.len()].clone()
}

fn random_queue(dice: &SimWorld) -> Queue {
    let place = pick(dice, &[Place::Embedded, database("one"), database("two")]);
    let contents = [Content::Outbox(place.clone()), Content::Delayed(place), Content::Locks];
    Queue { name: pick(dice, &NAMES).to_owned(), content: pick(dice, &contents) }
}

fn random_setup(dice: &SimWorld) -> Setup {
    let mut setup = Setup::default();
    for name in NAMES {
        match dice.random() % 6 {
            0 => {}
            1 => setup.withdrawn.extend([name.to_owned()]),
            _ => drop(setup.records.insert(name.to_owned(), record(&[&random_queue(dice)]))),
        }
    }
    setup
}

/// Each queue that the app has had has work.
fn random_case(seed: u64) -> Case {
    let dice = &*SimWorld::new(seed);
    let mut case =
        Case { before: random_setup(dice), wanted: random_setup(dice), ..Case::default() };
    case.facts.is_running = pick(dice, &[false, true]);
    for queue in case.before.records.values().flat_map(|it| it.queues.clone()) {
        let work = pick(dice, &[DUE, Work::Attended]);
        case.facts.backlog.push(Backlog { queue, work, remedy: String::new() });
    }
    case
}

#[tokio::test]
async fn work_is_passed_on_or_the_plan_says_where_it_stays() {
    for seed in 0..2_000 {
        let case = random_case(seed);
        let plan = case.plan();
        for backlog in &case.facts.backlog {
            let has_heir =
                case.wanted.records.values().any(|it| it.queues.contains(&backlog.queue));
            let step = plan.steps.iter().find(|step| step.backlog() == Some(backlog));
            assert_eq!(step.is_none(), has_heir, "seed {seed}");
            let Some(step) = step.filter(|it| it.rule != Rule::Withdrawn) else { continue };
            let is_attended = case.facts.is_running || backlog.work == Work::Attended;
            assert_eq!(step.rule.verdict() == Verdict::Refuse, !is_attended, "seed {seed}");

            if backlog.queue.content.is_ordered() {
                let new_pod = Occasion::NewPod { is_confirmed: false };
                for occasion in [Occasion::Reload, Occasion::RunningPod, new_pod] {
                    assert!(plan.admit("shop", occasion).is_err(), "seed {seed}");
                }
            }
        }
    }
}

#[tokio::test]
async fn the_same_components_always_apply() {
    for seed in 0..200 {
        let case = random_case(seed).with(|case| case.wanted = case.before.clone());
        assert_eq!(case.plan().steps, [], "seed {seed}");
    }
}

/// Runtimes of earlier releases write no records. Without one, a queue is taken to belong to the component of its name, so that
/// component must not be a withdrawn namesake. Only the records show the rename of a store with locks, which therefore holds
/// back no process that reads them.
#[tokio::test]
async fn missing_records_never_make_a_verdict_milder() {
    for seed in 0..2_000 {
        let mut case = random_case(seed);
        for backlog in &case.facts.backlog {
            if case.before.owner_of(&backlog.queue) != Some(&backlog.queue.name) {
                case.wanted.withdrawn.remove(&backlog.queue.name);
            }
        }
        let unrecorded = case.clone().with(|case| case.before = Setup::default());
        let mut recorded = case.plan();
        recorded.steps.retain(|step| step.rule != Rule::RenamedWithLocks);
        assert!(unrecorded.plan().verdict() >= recorded.verdict(), "seed {seed}");
    }
}

#[test]
fn work_that_was_seen_is_gone_only_when_a_second_search_says_so() {
    let with = |work| Case::removal(Content::Outbox(database("one")), work).facts.backlog;
    let merged = |backlog, is_complete: bool| {
        let ordered_failure = (!is_complete).then_some(Unchecked::Timeout);
        let second = SearchResult { backlog, ordered_failure, ..SearchResult::default() };
        Vec::from_iter(merge_searches(&with(DUE), &second, Wall(10)).iter().map(|it| it.work))
    };
    assert_eq!(merged(Vec::new(), true), []);
    assert_eq!(merged(Vec::new(), false), [DUE]);
    assert_eq!(merged(with(Work::Unreachable), true), [Work::Unreachable, DUE]);
    assert_eq!(merged(with(Work::Due(Wall(11))), true), [Work::Attended]);
}
