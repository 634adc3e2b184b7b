//! A random change gets the same verdict at a reload, at a start, in a new pod and from `outrigger check --plan`.
//!
//! The four find their facts in different ways, so this runs the real blocks. Each [`Scenario`] is a module, and fails unless its
//! changes reach all rules that it is responsible for.
#![cfg(all(feature = "redis", feature = "rabbitmq"))]

mod documents;
mod moves;
mod parts;
mod sagas;
mod servers;
mod work;

use super::{Pod, TIMEOUT};
use crate::{
    components::{self, Built},
    feed::{DEFAULT, Selection},
    other_runtimes::Others,
    pod_resources::{self, Staged, start::find_siblings},
    reload::change::Change,
    resources::Loaded,
};
use futures_util::future::{join_all, join4};
use outrigger_changes::{
    App, Plan, Rule, Verdict,
    ledger::Ledger,
    review::{self, Outside},
};
use outrigger_kernel::{Deadline, World};
use outrigger_kubernetes::feed::{Content, Item, Offer, key};
use outrigger_server::Components;
use outrigger_sim::SimWorld;
use serde_json::{Value, json};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How many changes are checked at once.
const CONCURRENCY: usize = 12;
/// Fewer where a pod spends most of its time limit on a database that is down. All checks share one thread, which is slow on a
/// busy machine.
const CONCURRENCY_WITH_OUTAGES: usize = CONCURRENCY / 2;
const STRICT: (&str, &str) = ("OUTRIGGER__RESOURCES__STRICT", "true");

#[derive(Clone, Copy, Debug, PartialEq)]
enum Scenario {
    Work,
    Servers,
    Documents,
    Sagas,
    Parts,
    Moves,
}

impl Scenario {
    /// The one whose changes have to reach `rule`.
    fn of(rule: Rule) -> Option<Self> {
        Some(match rule {
            Rule::Added
            | Rule::Removed
            | Rule::Relocated
            | Rule::WorkWaits
            | Rule::Stranded
            | Rule::GivenUp
            | Rule::UnorderedWorkStays
            | Rule::Withdrawn
            | Rule::Released
            | Rule::BrokerMissing
            | Rule::RenamedWithLocks => Self::Work,
            Rule::Unreachable
            | Rule::WorkUnseen
            | Rule::ServerSilent
            | Rule::ActorsMove
            | Rule::ActorsLoseStore => Self::Servers,
            Rule::OfOtherApps | Rule::QueueRedefined | Rule::DefaultTakesOver => Self::Documents,
            Rule::SagaRenamed | Rule::SagaMayRepeat | Rule::SagaUnchecked => Self::Sagas,
            Rule::HalfRenamed | Rule::LeftOut => Self::Parts,
            Rule::MoveNotAllowed | Rule::MoveLeavesWork | Rule::MoveLeavesRest => Self::Moves,
            // It takes a running companion. `tests/connectors/companion/process.rs` has the reload and the start.
            Rule::SessionHeld => return None,
        })
    }

    /// Runs `checks`, each of which returns the plans that it has compared.
    async fn run(self, checks: impl Iterator<Item = impl Future<Output = Vec<Plan>>>) {
        let at_once = if self == Self::Servers { CONCURRENCY_WITH_OUTAGES } else { CONCURRENCY };
        let mut checks = checks.map(Box::pin).peekable();
        let mut outcomes = Vec::new();
        while checks.peek().is_some() {
            outcomes.extend(join_all(checks.by_ref().take(at_once)).await);
        }

        let applies = |plans: &Vec<Plan>| plans.iter().all(|plan| obstacles(plan).is_empty());
        assert!(outcomes.iter().any(applies), "no change has applied");
        let mut missed = Rule::ALL.to_vec();
        missed.retain(|rule| Self::of(*rule) == Some(self));
        missed.retain(|rule| !outcomes.iter().flatten().any(|plan| has(plan, *rule)));
        assert_eq!(missed, [], "no change has reached these rules");
    }
}

struct Dice(Arc<SimWorld>);

impl Dice {
    fn new(seed: u64) -> Self {
        Self(SimWorld::new(seed))
    }

    fn below(&self, count: usize) -> usize {
        self.0.random() as usize % count
    }

    fn flip(&self) -> bool {
        self.below(2) == 1
    }
}

/// The plans for one change of a running app.
#[derive(Debug)]
struct Plans {
    reload: Plan,
    start: Plan,
    new_pod: Plan,
    check: Plan,
}

impl Plans {
    /// Builds the components of `offers` in `pod`, which is registered, and plans the change to them in each way.
    async fn of(pod: &Pod, offers: &[Offer]) -> (Components, Self) {
        let (built, loaded) = build(pod, offers).await;
        let wanted = built.components;
        let node = &*pod.node;
        let host = Arc::clone(&node.local_hosts()[0]);
        let change = Change { node, host: &host, loaded: &loaded };
        let as_pod = pod.app();
        let with_files = App { is_pod: false, ..pod.app() };
        let siblings = find_siblings(node, as_pod.name).await.unwrap();
        let others = Others { node, app: as_pod.name };

        let (reload, start, new_pod, check) = join4(
            Box::pin(change.plan(&wanted)),
            review::at_start(&with_files, &wanted, &others),
            review::from_outside(&as_pod, Outside::new(&wanted, &siblings)),
            review::from_outside(&with_files, Outside::new(&wanted, &others)),
        )
        .await;
        let (reload, _) = reload.unwrap();
        (wanted, Self { reload, start, new_pod: new_pod.unwrap(), check: check.unwrap() })
    }

    fn assert_agree(&self, seed: u64) {
        for other in [&self.start, &self.new_pod, &self.check] {
            assert_eq!(obstacles(other), obstacles(&self.reload), "seed {seed}: {self:#?}");
            assert_eq!(edits(other), edits(&self.reload), "seed {seed}: {self:#?}");
        }
    }

    fn into_vec(self) -> Vec<Plan> {
        vec![self.reload, self.start, self.new_pod, self.check]
    }
}

fn has(plan: &Plan, rule: Rule) -> bool {
    plan.steps.iter().any(|step| step.rule == rule)
}

/// The rules that hold the change back, each with the queue that it is about.
///
/// A silent server is left out. A start has no former server to compare it with, and a pod asks the others: see [`servers`].
fn obstacles(plan: &Plan) -> BTreeSet<(Rule, Option<&str>)> {
    let holding = plan.steps.iter().filter(|step| step.rule.verdict() != Verdict::Apply);
    let holding = holding.filter(|step| step.rule != Rule::ServerSilent);
    holding.map(|step| (step.rule, step.backlog().map(|it| it.queue.name.as_str()))).collect()
}

/// The components that are added, removed or relocated.
fn edits(plan: &Plan) -> BTreeSet<(Rule, &str)> {
    let steps = plan.steps.iter().map(|step| (step.rule, step.subject.as_str()));
    steps.filter(|(rule, _)| [Rule::Added, Rule::Removed, Rule::Relocated].contains(rule)).collect()
}

/// The newest version of each of `offers` that has one.
fn newest(offers: &[Offer]) -> Selection {
    let version =
        |offer: &Offer| Some((offer.item.key.clone(), Arc::clone(offer.versions.first()?)));
    offers.iter().filter_map(version).collect()
}

async fn build(pod: &Pod, offers: &[Offer]) -> (Built, Arc<Loaded>) {
    let sidecar = Arc::clone(&pod.node.sidecars()[0]);
    let settings = sidecar.settings();
    let Staged { loaded, configuration, .. } =
        pod_resources::read(&pod.feed, &pod.node, settings, &newest(offers)).unwrap();
    let building = components::build(&pod.node, settings, &configuration, &loaded, None);
    (Box::pin(building).await.unwrap(), loaded)
}

/// Starts `pod` with `offers`, and waits until the store has its records.
async fn start(pod: &mut Pod, offers: &[Offer]) {
    let report = pod.send(&Vec::from_iter(offers)).await;
    assert_eq!(report.waits, None);
    let world = &*pod.node.world;
    let deadline = Deadline::after(world, TIMEOUT);
    let names = BTreeSet::from_iter(pod.components());
    while !Ledger(&pod.app()).read().await.unwrap().setup.records.keys().eq(&names) {
        assert!(!deadline.expired(world.mono()));
        world.sleep(Duration::from_millis(5)).await;
    }
}

fn default_component(name: &str) -> Offer {
    let item = Item { key: key(DEFAULT, name), ..Item::default() };
    Offer { item, versions: vec![Arc::default()] }
}

/// `offer` for the app `billing` alone.
fn for_billing(mut offer: Offer) -> Offer {
    for Content(bytes) in Arc::make_mut(&mut offer.versions[0]).files.values_mut() {
        let mut document: Value = serde_json::from_slice(bytes).unwrap();
        document["scopes"] = json!(["billing"]);
        *bytes = document.to_string().into_bytes();
    }
    offer
}
