//! Changes of a server, of an external outbox and of the store of actors. They are few, so all combinations are checked.

use super::{Plans, Scenario, has, obstacles};
use crate::feed::tests::{
    NO_RELOAD, Pod, component,
    queues::{Redis, spec},
    servers::working_redis,
    store,
};
use outrigger_changes::{Occasion, Plan, Rule};
use outrigger_kubernetes::feed::Offer;

/// What a change does to a store without work, to an external outbox and to the store of actors. The first of each is no change.
#[derive(Clone, Copy, Debug)]
struct Edits {
    server: usize,
    outbox: usize,
    actors: usize,
}

/// `addresses` are those of two servers that work, and of one that is down. The databases of the outbox are down.
fn edited_resources(edits: Edits, addresses: &[String; 3], databases: &[Redis; 2]) -> Vec<Offer> {
    // A running pod tells versions apart by their generations.
    let at = |name: &str, edit: usize, spec| component(name, &[(1 + i64::from(edit > 0), &spec)]);
    let host = ("redisHost", addresses[edits.server].as_str());
    let mut offers = vec![
        at("bus", 0, spec("pubsub.outrigger", &[])),
        at("plain", edits.server, spec("state.redis", &[host])),
    ];

    let outbox = [("outboxPublishPubsub", "bus"), ("outboxPublishTopic", "placed")];
    let adopting = [outbox[0], outbox[1], ("adopts", "orders")];
    match edits.outbox {
        0 => offers.push(at("orders", 0, databases[0].spec("state.redis", &outbox))),
        1 => offers.push(at("orders", 1, databases[1].spec("state.redis", &outbox))),
        2 => offers.push(at("renamed", 1, databases[0].spec("state.redis", &adopting))),
        _ => {}
    }

    match edits.actors {
        0 => offers.push(at("old", 0, store("true"))),
        1 => offers.extend([at("old", 1, store("false")), at("new", 1, store("true"))]),
        _ => {}
    }
    offers
}

/// Starts a real pod beside the former one, since only that can say whether its servers respond, and let go of its outbox.
async fn check_with_pods(edits: Edits) -> Vec<Plan> {
    let folder = tempfile::tempdir().unwrap();
    let down = Redis::new();
    let addresses = [working_redis().await, working_redis().await, down.address()];
    let databases = [Redis::new(), Redis::new()];
    let before =
        edited_resources(Edits { server: 0, outbox: 0, actors: 0 }, &addresses, &databases);
    let former = Pod::hosting_actors(folder.path(), NO_RELOAD, &Vec::from_iter(&before)).await;
    former.register().await;
    former.until_queue_is_stored().await;

    let after = edited_resources(edits, &addresses, &databases);
    let (_, plans) = Plans::of(&former, &after).await;
    let at_reload = &plans.reload;
    assert_eq!(has(at_reload, Rule::ServerSilent), edits.server == 2, "{edits:?}");
    assert_eq!(has(at_reload, Rule::ActorsMove), edits.actors == 1, "{edits:?}");
    assert_eq!(has(at_reload, Rule::ActorsLoseStore), edits.actors == 2, "{edits:?}");

    // A start cannot look into a former outbox. It reports that where the reload has looked, and found the database down.
    let mut of_start = obstacles(&plans.start);
    let is_unseen = of_start.remove(&(Rule::WorkUnseen, Some("orders")));
    assert_eq!(is_unseen, matches!(edits.outbox, 1 | 3), "{edits:?}");
    assert_eq!(is_unseen, has(at_reload, Rule::Unreachable), "{edits:?}");
    assert_eq!(of_start, obstacles(at_reload), "{edits:?}");

    // A plan has the running pod look.
    assert_eq!(is_unseen, has(&plans.check, Rule::Unreachable), "{edits:?}");
    assert_eq!(obstacles(&plans.check), obstacles(at_reload), "{edits:?}");

    let occasion = Occasion::NewPod { is_confirmed: false };
    let expected = at_reload.admit("shop", occasion).err();
    let waits = Pod::among(folder.path(), "new", &[]).send(&Vec::from_iter(&after)).await.waits;
    assert_eq!(waits.is_some(), expected.is_some(), "{edits:?}: {waits:?}");
    if let Some((reason, step)) = waits.zip(expected) {
        assert!(reason.contains(step.failure(occasion).what()), "{edits:?}: {reason}");
    }
    plans.into_vec()
}

#[tokio::test]
async fn a_change_of_a_server_of_an_external_outbox_or_of_the_store_of_actors_gets_one_verdict() {
    let mut all = Vec::new();
    for server in 0..3 {
        for outbox in 0..4 {
            all.extend((0..3).map(|actors| Edits { server, outbox, actors }));
        }
    }
    Scenario::Servers.run(all.into_iter().map(check_with_pods)).await;
}
