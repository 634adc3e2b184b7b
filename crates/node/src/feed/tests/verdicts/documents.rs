//! Changes of a RabbitMQ queue, of a store that has the name of a default one, and of a broker that another app reads.

use super::{Dice, Plans, Scenario, default_component, for_billing, start};
use crate::feed::tests::{
    Pod, component,
    queues::{Redis, spec},
    saga,
};
use outrigger_changes::Plan;
use outrigger_kubernetes::feed::Offer;
use serde_json::json;

const SEEDS: std::ops::Range<u64> = 0..12;

fn embedded_broker() -> Offer {
    component("pubsub", &[(1, &spec("pubsub.outrigger", &[]))])
}

/// Nothing listens at `address`. The first of each choice is the one before.
fn resources(address: &str, mut choose: impl FnMut(usize) -> usize) -> Vec<Offer> {
    let url = format!("amqp://{address}");
    let entry = [("prefetchCount", "1"), ("prefetchCount", "2"), ("maxLen", "10")][choose(3)];
    let rabbitmq = spec("pubsub.rabbitmq", &[("connectionString", &url), entry]);
    let mut all = vec![component("bus", &[(1, &rabbitmq)])];
    all.push(match choose(3) {
        0 | 1 => component("statestore", &[(1, &spec("state.outrigger", &[]))]),
        _ => default_component("statestore"),
    });
    if choose(2) == 0 {
        all.push(embedded_broker());
    }
    all
}

async fn check(seed: u64) -> Vec<Plan> {
    let dice = Dice::new(seed);
    let folder = tempfile::tempdir().unwrap();
    let down = Redis::new();
    let mut pod = Pod::among(folder.path(), "pod", &[]);
    start(&mut pod, &resources(&down.address(), |_| 0)).await;
    pod.register().await;
    pod.post("/v1.0/publish/pubsub/orders?metadata.deliverAfter=1h", json!(1)).await;

    let mut subscriber = None;
    if dice.flip() {
        let mut billing =
            Pod::among(folder.path(), "billing", &[("OUTRIGGER__APP__ID", "billing")]);
        billing.send(&[&embedded_broker(), &for_billing(saga("bill", 1, "true"))]).await;
        billing.until_rename_is_recognised().await;
        subscriber = Some(billing);
    }

    let after = resources(&down.address(), |count| dice.below(count));
    let (_, plans) = Plans::of(&pod, &after).await;
    plans.assert_agree(seed);
    drop(subscriber);
    plans.into_vec()
}

#[tokio::test]
async fn a_change_of_a_queue_of_a_default_or_of_a_shared_broker_gets_one_verdict() {
    Scenario::Documents.run(SEEDS.map(check)).await;
}
