//! A broker leaves the embedded store, which has stood in for it. A real pod has no stand-in, so this one only serves the files.

use super::{Dice, STRICT, Scenario, build, start};
use crate::{
    components::moves::record_external,
    feed::tests::{
        Pod, component,
        queues::{Redis, spec},
    },
};
use outrigger_changes::{Detail, Occasion, Plan};
use serde_json::json;
use std::sync::Arc;

const SEEDS: std::ops::Range<u64> = 0..12;
const WITH_STAND_INS: (&str, &str) = ("OUTRIGGER__COMPONENTS__MODE", "auto");

async fn check(seed: u64) -> Vec<Plan> {
    let dice = Dice::new(seed);
    let folder = tempfile::tempdir().unwrap();
    let down = Redis::new();
    let url = format!("amqp://{}", down.address());
    let mut entries = vec![("connectionString", url.as_str())];
    let variables =
        if dice.below(3) == 0 { vec![WITH_STAND_INS, STRICT] } else { vec![WITH_STAND_INS] };
    let mut pod = Pod::among(folder.path(), "pod", &variables);
    start(&mut pod, &[component("bus", &[(1, &spec("pubsub.rabbitmq", &entries))])]).await;
    for topic in ["unread", "later?metadata.deliverAfter=1h"] {
        if dice.flip() {
            pod.post(&format!("/v1.0/publish/bus/{topic}"), json!(1)).await;
        }
    }

    // No reload happens without a runtime.
    let mut occasions = vec![Occasion::Start];
    if dice.below(4) == 0 {
        pod.register().await;
        occasions.push(Occasion::Reload);
    }

    entries.push(("embedded", "false"));
    if dice.flip() {
        entries.push(("adopts", "embedded:bus"));
    }
    let (built, _) =
        build(&pod, &[component("bus", &[(2, &spec("pubsub.rabbitmq", &entries))])]).await;
    let sidecar = Arc::clone(&pod.node.sidecars()[0]);
    let mut check = Box::pin(pod.node.plan(sidecar.settings())).await.unwrap();
    check.steps.retain(|step| matches!(step.detail, Detail::Move(_)));

    // The store refuses a process with the stand-in after the move, so another makes the start. It waits with its store open.
    let mut next = Pod::among(folder.path(), "next", &variables);
    assert!(next.send(&[&component("bus", &[])]).await.waits.is_some());
    for occasion in occasions {
        let node = if occasion == Occasion::Start { &next.node } else { &pod.node };
        let expected =
            check.admit("shop", occasion).map_err(|step| step.failure(occasion).to_string());
        let outcome = record_external(node, &built.unrecorded, occasion).await;
        assert_eq!(outcome.map_err(|failure| failure.to_string()), expected, "seed {seed}");
    }
    vec![check]
}

#[tokio::test]
async fn a_move_from_the_embedded_store_gets_one_verdict() {
    Scenario::Moves.run(SEEDS.map(check)).await;
}
