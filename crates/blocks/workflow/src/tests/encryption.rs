//! Encryption at rest: what the store holds, and what processes with other keys or none can do.

use super::{Setup, end, start};
use crate::{
    Destination, Instance, Order, Until, WorkflowBlock, WorkflowError, Workflows,
    client::PurgeMode,
    names::EngineName,
    read,
    restored::{rule, unfinished_of},
    tables::{Batch, Keys, put},
    vault::{Lack, Storage},
};
use outrigger_cipher::EncryptionKey;
use outrigger_keyspace::{Direction, KeyRange, KeySpace, Level, Record, Space};
use outrigger_proto::workflows::OrchestrationStatus;
use outrigger_server::recovery::{Recovery, Ruling};
use std::sync::Arc;

/// The planted text. The fake worker adds small numbers to it, so [`Setup::shows_secret`] looks for its start.
pub(super) const SECRET: &str = "424242424242000";

pub(super) fn keys(primary: Option<char>, secondary: Option<char>) -> Storage {
    let key = |digit: char| {
        EncryptionKey::from_hex(&format!("key-{digit}"), &digit.to_string().repeat(64)).unwrap()
    };
    Storage { primary: primary.map(key), secondary: secondary.map(key), ..Storage::default() }
}

pub(super) fn configure(workflows: &Workflows, storage: Storage) {
    workflows.hub().vault.configure(Arc::new(storage));
    workflows.start_vault(None);
}

pub(super) fn lack<T: std::fmt::Debug>(result: Result<T, WorkflowError>) -> Option<Lack> {
    match result {
        Err(WorkflowError::Store(fault)) => Lack::of(&fault),
        other => panic!("{other:?}"),
    }
}

pub(super) fn problems(workflows: &Workflows) -> Vec<String> {
    workflows.hub().vault.problems().into_iter().map(|problem| problem.kind).collect()
}

pub(super) fn has_secret(bytes: &[u8]) -> bool {
    let start = &SECRET.as_bytes()[..12];
    bytes.windows(start.len()).any(|window| window == start)
}

impl Setup {
    /// A process of `app` without a worker.
    pub(super) async fn app_with(&self, app: &str, storage: Storage) -> Workflows {
        let workflows = self.app(app);
        configure(&workflows, storage);
        self.pass(1).await;
        workflows
    }

    pub(super) async fn shop_with(&self, storage: Storage) -> Workflows {
        let shop = self.app_with("shop", storage).await;
        self.add_worker(&shop);
        shop
    }

    /// Whether any key or value of the store has the planted text.
    pub(super) async fn shows_secret(&self) -> bool {
        let snapshot = self.engine.snapshot(Level::Linearizable).await.unwrap();
        let page = snapshot.scan(&KeyRange::all(), usize::MAX, Direction::Forward).await.unwrap();
        assert!(!page.more);
        page.entries.iter().any(|entry| has_secret(&entry.key) || has_secret(&entry.value.bytes))
    }

    fn space_as_stored(&self) -> Space {
        Space::new(Arc::clone(&self.engine) as _, Arc::clone(&self.world) as _)
    }
}

/// How many rows were outdated, and how many could not be read.
pub(super) async fn reencrypt(workflows: &Workflows, is_dry_run: bool) -> (u64, u64) {
    let mut counts = (0, 0);
    let mut after = None;
    loop {
        let page = workflows.reencrypt(after.as_deref(), is_dry_run).await.unwrap();
        counts.0 += page.outdated;
        counts.1 += page.unreadable.values().sum::<u64>();
        after = page.next;
        if after.is_none() {
            return counts;
        }
    }
}

async fn status(workflows: &Workflows, id: &str) -> OrchestrationStatus {
    let (page, _) = workflows.list((Order::Id, None), 100, None).await.unwrap();
    page.into_iter().find(|(found, _)| found == id).unwrap().1.status()
}

#[tokio::test(start_paused = true)]
async fn no_table_shows_inputs_events_or_results() {
    for key in [None, Some('a')] {
        let setup = Setup::new();
        let is_shown = key.is_none();
        let shop = setup.app_with("shop", keys(key, None)).await;
        let topic = Destination { pubsub: "events".to_owned(), topic: "ends".to_owned() };
        shop.set_destinations(&[("family".to_owned(), topic)].into());
        shop.start(start("waiting", "event", "1")).await.unwrap();
        shop.raise("waiting", "go", Some(SECRET.to_owned())).await.unwrap();
        assert_eq!(setup.shows_secret().await, is_shown, "the inbox");
        shop.start(start("a", "family", SECRET)).await.unwrap();
        assert_eq!(setup.shows_secret().await, is_shown, "the start");

        setup.add_worker(&shop);
        assert_eq!(end(&shop, "a").await.1.unwrap(), "424242424242004");
        assert_eq!(end(&shop, "waiting").await.1.unwrap(), "424242424242001");
        assert_eq!(shop.get("a", Until::Now, true).await.unwrap().unwrap().input.unwrap(), SECRET);
        assert_eq!(setup.shows_secret().await, is_shown, "records, histories and announcements");

        // As a release without encryption reads it.
        let snapshot = setup.engine.snapshot(Level::Linearizable).await.unwrap();
        let turn = snapshot.get(&Keys::from_text("shop", "a").batch(0)).await.unwrap().unwrap();
        assert_eq!(Batch::decode_record(turn.bytes).is_ok(), is_shown);
    }
}

#[tokio::test(start_paused = true)]
async fn encryption_is_switched_on_rotated_and_switched_off_under_a_running_instance() {
    let setup = Setup::new();
    let shop = setup.shop_with(Storage::default()).await;
    shop.start(start("done", "sequence", SECRET)).await.unwrap();
    shop.start(start("open", "approval", SECRET)).await.unwrap();
    setup.pass(5).await;

    let off = Storage { allows_unencrypted: true, ..keys(None, Some('b')) };
    for (during, afterwards, is_shown) in [
        (keys(Some('a'), None), keys(Some('a'), None), false),
        (keys(Some('b'), Some('a')), keys(Some('b'), None), false),
        (off, Storage::default(), true),
    ] {
        configure(&shop, during);
        let (outdated, _) = reencrypt(&shop, true).await;
        assert!(outdated > 0);
        assert_eq!(reencrypt(&shop, false).await, (outdated, 0));
        configure(&shop, afterwards);
        assert_eq!(reencrypt(&shop, true).await, (0, 0));
        assert_eq!(setup.shows_secret().await, is_shown);
        assert_eq!(end(&shop, "done").await.1.unwrap(), "424242424242003");
    }

    shop.raise("open", "go", Some("7".to_owned())).await.unwrap();
    assert_eq!(end(&shop, "open").await.1.unwrap(), "7");
    assert_eq!(*setup.log.runs.lock(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_runtime_with_a_wrong_key_or_none_runs_nothing_and_loses_nothing() {
    for wrong in [None, Some('b')] {
        let setup = Setup::new();
        let first = setup.shop_with(keys(Some('a'), None)).await;
        first.start(start("old", "approval", SECRET)).await.unwrap();
        setup.pass(5).await;
        first.close().await;

        let second = setup.shop_with(keys(wrong, None)).await;
        second.start(start("new", "sequence", SECRET)).await.unwrap();
        second.raise("old", "go", Some(SECRET.to_owned())).await.unwrap();
        setup.pass(60).await;
        assert_eq!(problems(&second), ["workflow-key-missing"]);
        let next = second.hub().vault.problems().remove(0).next;
        assert!(next.starts_with("add the key") && next.ends_with("EncryptionKey"), "{next}");
        assert_eq!(*setup.log.runs.lock(), 1);
        assert_eq!(lack(second.history("old").await), Some(Lack::Key));
        assert!(!setup.shows_secret().await);

        configure(&second, keys(Some('a'), None));
        assert_eq!(end(&second, "old").await.1.unwrap(), SECRET);
        assert_eq!(end(&second, "new").await.1.unwrap(), "424242424242003");
        assert_eq!(problems(&second), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_waits_for_an_old_key_that_was_removed_too_early() {
    let setup = Setup::new();
    let shop = setup.shop_with(keys(Some('a'), None)).await;
    // Its timer wakes it only once.
    shop.start(start("old", "timer", SECRET)).await.unwrap();
    configure(&shop, keys(Some('b'), Some('a')));
    setup.pass(2).await;
    configure(&shop, keys(Some('b'), None));
    shop.start(start("new", "sequence", "1")).await.unwrap();
    setup.pass(63).await;
    assert_eq!(end(&shop, "new").await.1.unwrap(), "4");
    assert_eq!(status(&shop, "old").await, OrchestrationStatus::Running);
    assert_eq!(problems(&shop), ["workflow-unreadable"]);
    assert_eq!(reencrypt(&shop, false).await, (0, 1));

    configure(&shop, keys(Some('b'), Some('a')));
    assert_eq!(end(&shop, "old").await.1.unwrap(), "424242424242001");
    assert_eq!(problems(&shop), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn apps_with_different_keys_call_each_other() {
    let setup = Setup::new();
    let shop = setup.app_with("shop", keys(Some('a'), None)).await;
    let pay = setup.app_with("pay", keys(Some('b'), None)).await;
    setup.scripted(&shop);
    let script =
        format!("child:pay:payment:activity:shop:mail+event activity:pay:charge #{SECRET}");
    shop.start(start("a", "order", &script)).await.unwrap();
    setup.pass(5).await;
    // The child's start carries the parent's history.
    assert!(!setup.shows_secret().await);
    let ran = setup.scripted(&pay);
    setup.pass(5).await;

    let (children, _) = pay.list((Order::Id, None), 10, None).await.unwrap();
    let child = &children[0].0;
    let from_outside = setup.app("web").for_app(Some("pay")).unwrap();
    from_outside.raise(child, "paid", Some(SECRET.to_owned())).await.unwrap();
    assert_eq!(end(&pay, child).await.1.unwrap(), "mail paid");
    setup.pass(5).await;
    assert_eq!(ran.lock().len(), 1);
    assert!(!setup.shows_secret().await);
    assert_eq!(lack(from_outside.get(child, Until::Now, false).await), Some(Lack::Key));
    assert_eq!(status(&from_outside, child).await, OrchestrationStatus::Completed);
}

#[tokio::test(start_paused = true)]
async fn an_app_without_the_key_starts_and_terminates_instances() {
    let setup = Setup::new();
    let shop = setup.shop_with(keys(Some('a'), None)).await;
    let from_outside = setup.app("web").for_app(Some("shop")).unwrap();
    from_outside.start(start("a", "approval", SECRET)).await.unwrap();
    assert!(!setup.shows_secret().await);
    from_outside.terminate("a", Some(SECRET.to_owned()), true).await.unwrap();
    assert_eq!(end(&shop, "a").await, ("Terminated".to_owned(), Some(SECRET.to_owned())));
    assert!(!setup.shows_secret().await);
}

#[tokio::test(start_paused = true)]
async fn a_restore_and_its_rulings_need_no_key() {
    let setup = Setup::new();
    let before = setup.app_with("shop", keys(Some('a'), None)).await;
    setup.scripted(&before);
    // The child's record has its parent's history, and its request to `pay` is only a message.
    let script = format!("child:shop:payment:activity:pay:charge #{SECRET}");
    setup.app_with("pay", keys(Some('b'), None)).await.close().await;
    before.start(start("a", "order", &script)).await.unwrap();
    setup.pass(5).await;
    before.close().await;

    let space = setup.space_as_stored();
    WorkflowBlock.suspend(&space).await.unwrap();
    let stopped = unfinished_of(&space, None, 10).await.unwrap();
    assert_eq!(stopped.len(), 2);
    for work in &stopped {
        rule(&setup.app("shop"), &work.id, Ruling::Resume).await.unwrap();
    }
    assert_eq!(unfinished_of(&space, None, 10).await.unwrap(), []);
    assert!(!setup.shows_secret().await);

    let shop = setup.app_with("shop", keys(Some('a'), None)).await;
    setup.scripted(&shop);
    let ran = setup.scripted(&setup.app_with("pay", keys(Some('b'), None)).await);
    let child = &stopped.iter().find(|work| work.id != "a").unwrap().id;
    assert_eq!(end(&shop, child).await.1.unwrap(), "charge");
    assert!(has_secret(&ran.lock()[0].encode_record()));
}

#[tokio::test(start_paused = true)]
async fn a_record_is_indexed_alike_with_and_without_its_key() {
    let setup = Setup::new();
    let shop = setup.app_with("shop", keys(Some('a'), None)).await;
    let mut record = Instance {
        ended_us: 1,
        custom_status: Some(SECRET.to_owned()),
        stall_reason: SECRET.to_owned(),
        failure: Some(crate::events::failure("ValueError", SECRET.to_owned())),
        ..Instance::default()
    };
    record.set_state(OrchestrationStatus::Terminated);
    shop.hub().space.write(vec![put(Keys::from_text("shop", "a").record, &record)]).await.unwrap();
    assert!(!setup.shows_secret().await);

    assert_eq!(
        read::record(&shop.hub().space, &EngineName::from_text("shop"), "a")
            .await
            .unwrap()
            .unwrap(),
        record
    );

    let outside = setup.app("web");
    let without_key = read::record(&outside.hub().space, &EngineName::from_text("shop"), "a")
        .await
        .unwrap()
        .unwrap();
    assert_eq!(without_key.custom_status, None);
    assert_eq!(without_key.indexed(), record.indexed());
}

#[tokio::test(start_paused = true)]
async fn a_purge_reaches_the_children_of_a_child_in_an_encrypted_app() {
    let setup = Setup::new();
    let pay = setup.app_with("pay", keys(Some('b'), None)).await;
    let shop = setup.app_with("shop", Storage::default()).await;
    setup.scripted(&shop);
    setup.scripted(&pay);
    let script = "child:pay:charge:child:pay:capture:timer";
    shop.start(start("a", "order", script)).await.unwrap();
    end(&shop, "a").await;
    assert_eq!(shop.purge("a", PurgeMode { recurse: true, force: false }).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_key_is_not_complete_while_a_restore_holds_requests_back() {
    let setup = Setup::new();
    setup.app_with("pay", keys(Some('a'), None)).await.close().await;
    let shop = setup.app_with("shop", Storage::default()).await;
    setup.scripted(&shop);
    shop.start(start("a", "order", "activity:pay:charge")).await.unwrap();
    setup.pass(5).await;
    shop.close().await;
    WorkflowBlock.suspend(&setup.space_as_stored()).await.unwrap();

    let pay = setup.app_with("pay", keys(Some('b'), Some('a'))).await;
    assert_eq!(pay.reencrypt(None, false).await.unwrap().withheld, 1);
    rule(&setup.app("shop"), "a", Ruling::Resume).await.unwrap();
    assert_eq!(reencrypt(&pay, false).await, (1, 0));
}
