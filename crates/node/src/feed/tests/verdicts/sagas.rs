//! A saga gets another name, another condition, or both.

use super::{Dice, Plans, STRICT, Scenario, has, start};
use crate::{
    feed::tests::{Pod, component, queues::spec, saga},
    other_runtimes::Others,
};
use outrigger_changes::{
    App, Occasion, Plan, Rule,
    review::{self, Outside, Reload},
};
use outrigger_keyspace::conformance::{Interruptible, Interruption};
use outrigger_server::Components;
use std::sync::Arc;

const SEEDS: std::ops::Range<u64> = 0..24;

async fn check(seed: u64) -> Vec<Plan> {
    let dice = Dice::new(seed);
    let folder = tempfile::tempdir().unwrap();
    let broker = component("pubsub", &[(1, &spec("pubsub.outrigger", &[]))]);
    let mut pod = Pod::among(folder.path(), "pod", if dice.flip() { &[STRICT] } else { &[] });
    start(&mut pod, &[broker.clone(), saga("old", 1, "true")]).await;
    pod.register().await;
    pod.until_rename_is_recognised().await;

    let name = ["old", "renamed", "renamed"][dice.below(3)];
    let when = ["true", "event.data.order > 1", "event.data.order > 2"][dice.below(3)];
    let (wanted, plans) = Plans::of(&pod, &[broker, saga(name, 2, when)]).await;
    plans.assert_agree(seed);
    for other in [&plans.start, &plans.new_pod, &plans.check] {
        assert_eq!(has(other, Rule::SagaMayRepeat), has(&plans.reload, Rule::SagaMayRepeat));
    }

    let in_outage = check_in_outage(&pod, &wanted).await;
    assert_eq!(has(&in_outage, Rule::SagaUnchecked), name != "old", "seed {seed}");
    [plans.into_vec(), vec![in_outage]].concat()
}

/// Returns the plan of a reload while the store is down. A new pod then waits in any case, and a start goes on.
async fn check_in_outage(pod: &Pod, wanted: &Components) -> Plan {
    let (store, space) = Interruptible::open(Arc::clone(&pod.node.world));
    store.interrupt(Some(Interruption::Refuses));
    let as_pod = App { space: Some(space), ..pod.app() };
    let with_files = App { is_pod: false, ..as_pod.clone() };
    let others = Others { node: &pod.node, app: as_pod.name };

    assert!(review::from_outside(&as_pod, Outside::new(wanted, &others)).await.is_err());
    let at_start = review::at_start(&with_files, wanted, &others).await;
    assert_eq!(at_start.admit("shop", Occasion::Start), Ok(()));

    let old = pod.node.local_hosts()[0].components.load_full();
    let reload = Reload { old: &old, new: wanted, changed: Vec::new(), others: &others };
    review::at_reload(&as_pod, reload).await.unwrap().0
}

#[tokio::test]
async fn a_change_of_a_saga_gets_one_verdict() {
    Scenario::Sagas.run(SEEDS.map(check)).await;
}
