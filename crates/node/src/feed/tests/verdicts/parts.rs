//! A pod gets a part of a change, and waits, or all of it, and applies it as a runtime with files does.

use super::{Dice, Plans, Scenario, default_component, has, newest, obstacles, start};
use crate::{
    feed::{
        self, Received,
        tests::{Pod, component, invalid, queues::spec, saga, store},
    },
    reload::trial::partial,
};
use outrigger_changes::{Plan, Rule, Verdict, review};
use outrigger_kubernetes::feed::{Offer, Set};
use outrigger_server::Components;
use std::sync::Arc;

const SEEDS: std::ops::Range<u64> = 0..24;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Edit {
    /// The new name of a saga arrives before the old one is deleted.
    SagaAdded,
    /// The old name is deleted before the new one can be loaded.
    SagaDeleted,
    /// So is the store of actors.
    StoreDeleted,
    /// A store gets a type that does not exist before it gets the right one.
    Typo,
}

fn resources(edit: Option<Edit>, is_whole: bool) -> Vec<Offer> {
    let broker = component("pubsub", &[(1, &spec("pubsub.outrigger", &[]))]);
    let mut all = vec![broker, default_component("statestore")];
    all.extend(match edit {
        Some(Edit::SagaAdded | Edit::SagaDeleted) if is_whole => vec![saga("new", 1, "true")],
        Some(Edit::SagaAdded) => vec![saga("old", 1, "true"), saga("new", 1, "true")],
        Some(Edit::SagaDeleted) => vec![invalid("Saga", "new")],
        _ => vec![saga("old", 1, "true")],
    });
    all.push(match edit {
        Some(Edit::StoreDeleted) if is_whole => component("new-db", &[(1, &store("true"))]),
        Some(Edit::StoreDeleted) => invalid("Component", "new-db"),
        _ => component("db", &[(1, &store("true"))]),
    });
    all.push(match edit {
        Some(Edit::Typo) if is_whole => component("plain", &[(2, &spec("state.outrigger", &[]))]),
        Some(Edit::Typo) => component("plain", &[(2, &spec("state.in-memoryy", &[]))]),
        _ => component("plain", &[(1, &store("false"))]),
    });
    all
}

/// What `pod` adds to the plan of its reload, when it tries all changes from `before` to `after` together.
fn plan_part(pod: &Pod, before: &[Offer], after: &[Offer], wanted: &Components) -> Plan {
    let offers = after.iter().map(|offer| (offer.item.key.clone(), offer.clone())).collect();
    let set = Set { revision: 1, offers, defaults: Vec::new() };
    let mut attempts = feed::plan::Plan::new(newest(before));
    attempts.aim_at(Some(Arc::new(Received { connection: 0, set })));
    let changes = attempts.next_attempt().unwrap();
    let old = pod.node.local_hosts()[0].components.load_full();
    review::of_part(&pod.app(), &old, wanted, partial(&attempts, &changes, &old, wanted))
}

async fn check(seed: u64) -> Vec<Plan> {
    let dice = Dice::new(seed);
    let edit = [Edit::SagaAdded, Edit::SagaDeleted, Edit::StoreDeleted, Edit::Typo][dice.below(4)];
    let is_whole = dice.below(3) == 0;
    let folder = tempfile::tempdir().unwrap();
    let before = resources(None, true);
    let mut pod = Pod::among(folder.path(), "pod", &[]);
    start(&mut pod, &before).await;
    pod.register().await;
    pod.until_rename_is_recognised().await;

    let after = resources(Some(edit), is_whole);
    let (wanted, plans) = Plans::of(&pod, &after).await;
    let of_part = plan_part(&pod, &before, &after, &wanted);
    if is_whole {
        plans.assert_agree(seed);
        assert_eq!(of_part.verdict(), Verdict::Apply, "seed {seed}");
    } else {
        let step = &of_part.steps[0];
        let rule = if edit == Edit::Typo { Rule::LeftOut } else { Rule::HalfRenamed };
        assert_eq!(step.rule, rule, "seed {seed}");
        let report = pod.send(&Vec::from_iter(&after)).await;
        let mut reasons = report.refusals.values();
        assert!(
            reasons.any(|reason| reason.contains(&step.to_string())),
            "seed {seed}: {report:?}"
        );

        // In the other cases, a new pod has nothing to lose.
        assert_eq!(has(&plans.new_pod, rule), edit == Edit::SagaAdded, "seed {seed}");
    }

    // Files are always the whole change.
    for plan in [&plans.reload, &plans.start, &plans.check] {
        assert_eq!(obstacles(plan), [].into(), "seed {seed}");
    }
    [plans.into_vec(), vec![of_part]].concat()
}

#[tokio::test]
async fn only_a_part_of_a_change_makes_a_pod_wait_where_files_apply() {
    Scenario::Parts.run(SEEDS.map(check)).await;
}
