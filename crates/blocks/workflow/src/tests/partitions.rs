//! The view over several stores at its edges: before the first move, before the stores can be reached, and while one is down.

use super::{Setup, end, start, stores::Stores};
use crate::{
    Workflows,
    tables::{INBOX, Keys, Message},
    transaction::transact,
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, StoreFault, TransactError, Tx, Watch};
use outrigger_work::Scan;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

#[tokio::test(start_paused = true)]
async fn a_result_that_no_turn_takes_needs_no_relay() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    // Without a mover and relays, the partitions stay in the main store and no parcel arrives.
    workflows.hub().directory().set_access(Stores::new(&setup));
    workflows.add_stores(&["a".to_owned()]).await.unwrap();

    setup.log.duration_ms.store(2_000, Ordering::SeqCst);
    workflows.start(start("order-1", "sequence", "1")).await.unwrap();
    setup.pass(1).await;
    workflows.suspend("order-1", None).await.unwrap();
    setup.pass(3).await;
    workflows.resume("order-1", None).await.unwrap();

    assert_eq!(end(&workflows, "order-1").await.1.as_deref(), Some("4"));
    assert_eq!(*setup.log.runs.lock(), 3);
}

async fn has_changed(setup: &Setup, watch: &mut Watch) -> bool {
    let deadline = Deadline::after(&*setup.world, Duration::from_secs(1));
    within(&*setup.world, deadline, watch.changed()).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_watch_may_be_older_than_the_way_to_its_store() {
    let setup = Setup::new();
    let stores = Stores::new(&setup);
    let first = stores.process(&setup);
    setup.add_stores(&first, &["a"]).await;

    let late = setup.without_worker(i64::MAX);
    assert!(late.hub().has_stores().await.unwrap());
    let mut watch = late.hub().space.watch(Keys::new(late.name(), "order-1").history());
    late.reach_stores(Arc::clone(&stores) as _);
    // The range may have changed while it could not be watched.
    assert!(has_changed(&setup, &mut watch).await);
    assert!(!has_changed(&setup, &mut watch).await);

    first.start(start("order-1", "empty", "1")).await.unwrap();
    assert!(has_changed(&setup, &mut watch).await);
}

/// Sends a message to each of `recipients`, in a commit of the partition of `sender`.
async fn send(workflows: &Workflows, sender: &Keys, recipients: &[Keys], text: &str) {
    let message = &Message { run: text.to_owned(), ..Message::default() };
    let body = |tx: Tx| async move {
        tx.get_raw(&sender.record).await?;
        for recipient in recipients {
            // Without its mark, nobody takes it.
            let [appended, _mark] = recipient.enqueue_writes(message);
            tx.write(appended);
        }
        Ok::<_, TransactError<StoreFault>>(())
    };
    transact(&workflows.hub().space, body).await.unwrap();
}

async fn received(workflows: &Workflows, recipient: &Keys) -> Vec<String> {
    let snapshot = workflows.hub().space.snapshot(Level::Linearizable).await.unwrap();
    let rows = Scan::new(&*snapshot, &INBOX, recipient.inbox()).rows().await.unwrap();
    rows.into_iter().map(|row| row.value.run).collect()
}

#[tokio::test(start_paused = true)]
async fn parcels_pass_those_for_a_store_that_is_down_and_keep_their_order() {
    let setup = Setup::new();
    let stores = Stores::new(&setup);
    let workflows = stores.process(&setup);
    setup.add_stores(&workflows, &["a", "b", "c"]).await;

    let all = (0..60).map(|number| Keys::new(workflows.name(), &format!("order-{number}")));
    let all = Vec::from_iter(all);
    // The partitions of `b`, the second store, lie between those of the others.
    let is_in_b =
        |keys: &&Keys| workflows.hub().directory().store_number(&keys.engine, &keys.instance) == 2;
    let (waiting, others): (Vec<&Keys>, Vec<&Keys>) = all.iter().partition(is_in_b);
    assert!(!waiting.is_empty());

    stores.set_down("b", true);
    let sent = Vec::from_iter((0..40).map(|number| number.to_string()));
    for text in &sent {
        send(&workflows, others[0], &all, text).await;
        setup.pass(1).await;
    }
    for recipient in &others {
        assert_eq!(received(&workflows, recipient).await, sent);
    }

    stores.set_down("b", false);
    setup.pass(2).await;
    for recipient in &all {
        assert_eq!(received(&workflows, recipient).await, sent);
    }
}
