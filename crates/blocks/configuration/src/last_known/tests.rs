//! Configuration and flags while their store hangs or refuses.

use crate::{
    Action, AnyStore, ApplyError, Change, GetError, Signature, Store, Version,
    flags::{Document, Flags},
};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::{
    StoreFault,
    conformance::{Interruptible, Interruption},
};
use outrigger_sim::SimWorld;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const OUTAGES: [Interruption; 2] = [Interruption::Hangs, Interruption::Refuses];
const SECOND: Duration = Duration::from_secs(1);

async fn apply(store: &Store, changes: &[Change]) -> Result<(), ApplyError> {
    let deadline = Deadline::after(&**store.space().world(), 60 * SECOND);
    store.apply(changes, &Signature::default(), deadline).await.map(drop)
}

fn shown(versions: &BTreeMap<String, Version>) -> String {
    let show = |(key, one): (_, &Version)| format!("{key}={}", one.value.as_deref().unwrap_or("-"));
    versions.iter().map(show).collect::<Vec<_>>().join(" ")
}

#[tokio::test(start_paused = true)]
async fn reads_and_subscriptions_go_on_without_the_store_and_catch_up() {
    for outage in OUTAGES {
        let world: Arc<dyn World> = SimWorld::new(1);
        let (link, space) = Interruptible::open(Arc::clone(&world));
        let elsewhere = Store::new(link.uninterrupted(), "test");
        apply(&elsewhere, &["a", "b", "c"].map(|key| Change::set(key, "1"))).await.unwrap();
        let store = Store::new(space, "test").with_last_known();
        let any = AnyStore::from(store.clone());
        world.sleep(SECOND).await;
        let changes = [Change::set("a", "2"), Change::new("c", Action::Delete)];
        apply(&elsewhere, &changes).await.unwrap();
        let mut early = any.follow(&[]).await.unwrap();
        world.sleep(SECOND).await;

        link.interrupt(Some(outage));
        let began = world.mono();
        assert_eq!(shown(&any.get(&[]).await.unwrap()), "a=2 b=1");
        assert!(world.mono().since(began) <= SECOND);

        let changes = [Change::set("a", "3"), Change::new("b", Action::Forget)];
        apply(&elsewhere, &changes).await.unwrap();
        world.sleep(600 * SECOND).await;
        let began = world.mono();
        let keys = ["a", "c"].map(str::to_owned);
        assert_eq!(shown(&any.get(&keys).await.unwrap()), "a=2");
        assert!(matches!(any.get(&[String::new()]).await, Err(GetError::Key(_))));
        let mut late = any.follow(&[]).await.unwrap();
        assert_eq!(world.mono(), began, "{outage:?}");
        let refused = apply(&store, &[Change::set("d", "1")]).await;
        assert!(matches!(refused, Err(ApplyError::Store(StoreFault::Unavailable(_)))));
        assert!(world.mono().since(began) < SECOND, "{outage:?}");

        link.interrupt(None);
        assert_eq!(shown(&early.changed().await), "a=3 b=-");
        assert_eq!(shown(&late.changed().await), "a=3 b=-");
        world.sleep(SECOND).await;
        apply(&elsewhere, &[Change::set("a", "4")]).await.unwrap();
        assert_eq!(shown(&any.get(&[]).await.unwrap()), "a=4", "reads are linearizable again");
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_that_was_never_read_does_not_count_as_empty() {
    for outage in OUTAGES {
        let world: Arc<dyn World> = SimWorld::new(1);
        let (link, space) = Interruptible::open(Arc::clone(&world));
        link.interrupt(Some(outage));
        let store = Store::new(space, "test").with_last_known();
        assert!(matches!(AnyStore::from(store.clone()).get(&[]).await, Err(GetError::Store(_))));
        assert!(Flags::of(&store).current().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscription_to_a_store_that_was_never_read_begins_with_its_values() {
    for outage in OUTAGES {
        let world: Arc<dyn World> = SimWorld::new(1);
        let (link, space) = Interruptible::open(Arc::clone(&world));
        apply(&Store::new(link.uninterrupted(), "test"), &[Change::set("a", "1")]).await.unwrap();
        link.interrupt(Some(outage));
        let store = AnyStore::from(Store::new(space, "test").with_last_known());
        let mut follower = store.follow(&[]).await.unwrap();
        link.interrupt(None);
        assert_eq!(shown(&follower.changed().await), "a=1");
    }
}

#[tokio::test(start_paused = true)]
async fn flags_are_known_even_if_none_was_evaluated_before_the_outage() {
    for outage in OUTAGES {
        let world: Arc<dyn World> = SimWorld::new(1);
        let (link, space) = Interruptible::open(Arc::clone(&world));
        let elsewhere = Flags::of(&Store::new(link.uninterrupted(), "test"));
        let document = Document::parse("{}").unwrap();
        let soon = Deadline::after(&*world, SECOND);
        elsewhere.put("dark", document, None, &Signature::default(), soon).await.unwrap();
        let flags = Arc::new(Flags::of(&Store::new(space, "test")));
        flags.preload();
        world.sleep(SECOND).await;
        link.interrupt(Some(outage));
        world.sleep(600 * SECOND).await;
        assert!(flags.current().await.unwrap().get("dark").is_some());
    }
}
