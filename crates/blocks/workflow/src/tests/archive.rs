//! The archive: what moves to the bucket, what still finds it, and what deletes it.

use super::{
    Setup,
    encryption::{SECRET, configure, has_secret, keys, lack, problems, reencrypt},
    end,
    repairable::Code,
    start,
};
use crate::{
    Rerun, Retention, Retry, Until, Workflows,
    client::PurgeMode,
    names::EngineName,
    tables::Keys,
    vault::{Archive, Lack, Storage},
};
use futures_util::TryStreamExt;
use object_store::{
    ObjectStore, ObjectStoreExt,
    memory::InMemory,
    throttle::{ThrottleConfig, ThrottledStore},
};
use outrigger_keyspace::{Direction, KeySpace, Level};
use std::{sync::Arc, time::Duration};

const AFTER: Duration = Duration::from_mins(1);
/// In seconds: long enough for an instance to become due, and for a pass to find it.
pub(super) const ARCHIVED_WITHIN: u64 = 90;

pub(super) type Bucket = Arc<dyn ObjectStore>;

pub(super) fn bucket() -> Bucket {
    Arc::new(InMemory::new())
}

pub(super) fn with_archive(objects: &Bucket, storage: Storage) -> Storage {
    let objects = Arc::clone(objects);
    let archive = Archive { objects, location: "memory".to_owned(), after: Some(AFTER) };
    Storage { archive: Some(archive), ..storage }
}

fn archiving(objects: &Bucket) -> Storage {
    with_archive(objects, Storage::default())
}

/// The number of histories in `bucket`. None may show the planted text.
pub(super) async fn histories(bucket: &Bucket) -> usize {
    let objects: Vec<_> = bucket.list(None).try_collect().await.unwrap();
    for object in &objects {
        assert!(!has_secret(&bucket.get(&object.location).await.unwrap().bytes().await.unwrap()));
    }
    objects.iter().filter(|object| object.size > 0).count()
}

async fn is_archived(workflows: &Workflows, id: &str) -> bool {
    workflows.get(id, Until::Now, false).await.unwrap().unwrap().instance.is_archived()
}

impl Setup {
    /// The size of the record and the history of an instance in the store.
    async fn stored_bytes(&self, id: &str) -> usize {
        let keys = Keys::from_text("shop", id);
        let snapshot = self.engine.snapshot(Level::Linearizable).await.unwrap();
        let mut bytes = 0;
        for range in [keys.history(), keys.record_range()] {
            let page = snapshot.scan(&range, usize::MAX, Direction::Forward).await.unwrap();
            bytes += page.entries.iter().map(|entry| entry.value.bytes.len()).sum::<usize>();
        }
        bytes
    }
}

#[tokio::test(start_paused = true)]
async fn finished_instances_move_and_read_as_before() {
    let setup = Setup::new();
    let bucket = bucket();
    let shop = setup.shop_with(Storage::default()).await;
    let large = SECRET.repeat(1_000);
    shop.start(start("large", "echo", &large)).await.unwrap();
    shop.start(start("steps", "sequence", "1")).await.unwrap();
    shop.start(start("open", "deaf", "1")).await.unwrap();
    end(&shop, "steps").await;
    let history = shop.history("steps").await.unwrap();

    configure(&shop, archiving(&bucket));
    setup.pass(AFTER.as_secs() - 5).await;
    assert_eq!(histories(&bucket).await, 0);
    setup.pass(ARCHIVED_WITHIN).await;
    assert_eq!(histories(&bucket).await, 2);
    assert!(setup.stored_bytes("large").await < 400);
    assert!(!setup.shows_secret().await);

    let found = shop.get("large", Until::Ended, true).await.unwrap().unwrap();
    assert_eq!((found.input.unwrap(), found.instance.output.unwrap()), (large.clone(), large));
    assert_eq!(shop.history("steps").await.unwrap(), history);
    let rerun = Rerun { of: "steps".to_owned(), event: 2, ..Rerun::default() };
    assert_eq!(end(&shop, &shop.rerun(rerun).await.unwrap()).await.1.unwrap(), "4");
    assert_eq!(*setup.log.runs.lock(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_purge_retention_and_a_new_instance_with_the_id_delete_the_object() {
    let setup = Setup::new();
    let bucket = bucket();
    let shop = setup.shop_with(archiving(&bucket)).await;
    for id in ["purged", "replaced"] {
        shop.start(start(id, "echo", "1")).await.unwrap();
        end(&shop, id).await;
    }
    shop.set_retention(Retention { completed: Some(10 * AFTER), ..Retention::default() });
    shop.start(start("expired", "echo", "1")).await.unwrap();
    setup.pass(ARCHIVED_WITHIN).await;
    assert_eq!(histories(&bucket).await, 3);

    shop.purge("purged", PurgeMode { recurse: true, force: false }).await.unwrap();
    shop.start(start("replaced", "deaf", "2")).await.unwrap();
    setup.pass(5).await;
    assert_eq!(histories(&bucket).await, 1);
    assert_eq!(shop.get("replaced", Until::Now, true).await.unwrap().unwrap().input.unwrap(), "2");
    setup.pass(10 * AFTER.as_secs()).await;
    assert_eq!(histories(&bucket).await, 0);
}

#[tokio::test(start_paused = true)]
async fn without_its_bucket_an_app_keeps_histories_and_deletions_and_says_so() {
    let setup = Setup::new();
    let right = bucket();
    let wrong = bucket();
    let shop = setup.shop_with(archiving(&right)).await;
    shop.start(start("parent", "family", "1")).await.unwrap();
    setup.pass(ARCHIVED_WITHIN).await;
    assert_eq!(histories(&right).await, 3);

    configure(&shop, archiving(&wrong));
    assert_eq!(lack(shop.history("parent").await), Some(Lack::Archive));
    assert_eq!(shop.purge("parent", PurgeMode { recurse: true, force: false }).await, Ok(3));
    shop.start(start("later", "echo", "1")).await.unwrap();
    setup.pass(ARCHIVED_WITHIN).await;
    assert_eq!(problems(&shop), ["workflow-archive-failing"; 3]);
    assert!(!is_archived(&shop, "later").await);
    assert_eq!(histories(&wrong).await, 0);

    configure(&shop, archiving(&right));
    setup.pass(ARCHIVED_WITHIN).await;
    assert_eq!(problems(&shop), [""; 0]);
    assert!(is_archived(&shop, "later").await);
    assert_eq!(histories(&right).await, 1);
}

#[tokio::test(start_paused = true)]
async fn an_upload_loses_against_a_new_instance_with_the_id() {
    let setup = Setup::new();
    let upload = Duration::from_secs(10);
    let slow = ThrottleConfig { wait_put_per_call: upload, ..ThrottleConfig::default() };
    let bucket: Bucket = Arc::new(ThrottledStore::new(InMemory::new(), slow));
    let shop = setup.shop_with(archiving(&bucket)).await;
    shop.start(start("a", "echo", "old")).await.unwrap();
    end(&shop, "a").await;

    let replacing = async {
        // The check of the bucket is the first upload.
        setup.pass(upload.as_secs() * 3 / 2).await;
        shop.start(start("a", "deaf", "new")).await.unwrap();
    };
    let (archived, ()) = tokio::join!(shop.archive_now("a"), replacing);
    assert_eq!(archived, Err(crate::error::WorkflowError::NotEnded("a".to_owned())));
    assert_eq!(histories(&bucket).await, 1);

    setup.pass(2 * upload.as_secs()).await;
    assert_eq!(histories(&bucket).await, 0);
    assert_eq!(shop.get("a", Until::Now, true).await.unwrap().unwrap().input.unwrap(), "new");
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_commit_keeps_the_history_and_leaves_one_object() {
    // The mark of the bucket, the note to delete the object, and the move; each crash comes with a commit that takes effect.
    for commits in 0..=3 {
        let setup = Setup::new();
        let bucket = bucket();
        let shop = setup.shop_with(Storage::default()).await;
        shop.start(start("a", "sequence", "1")).await.unwrap();
        end(&shop, "a").await;
        let history = shop.history("a").await.unwrap();
        shop.close().await;

        let crashing = setup.without_worker(commits);
        crashing.hub().vault.configure(Arc::new(archiving(&bucket)));
        tokio::select! {
            biased;
            done = crashing.archive_now("a") => panic!("{commits}: {done:?}"),
            () = setup.pass(5) => {}
        }

        // Until the object of the lost attempt may be deleted.
        setup.pass(3_600).await;
        let next = setup.app_with("shop", archiving(&bucket)).await;
        setup.pass(ARCHIVED_WITHIN).await;
        assert!(is_archived(&next, "a").await, "{commits}");
        assert_eq!(next.history("a").await.unwrap(), history, "{commits}");
        assert_eq!(histories(&bucket).await, 1, "{commits}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_keys_of_the_app_protect_what_was_archived_before_them() {
    let setup = Setup::new();
    let bucket = bucket();
    let shop = setup.shop_with(archiving(&bucket)).await;
    shop.start(start("a", "sequence", SECRET)).await.unwrap();
    setup.pass(ARCHIVED_WITHIN).await;

    let history = shop.history("a").await.unwrap();
    for storage in [keys(Some('a'), None), keys(Some('b'), Some('a'))] {
        configure(&shop, with_archive(&bucket, storage));
        assert_eq!(reencrypt(&shop, false).await, (2, 0));
    }
    configure(&shop, with_archive(&bucket, keys(Some('b'), None)));
    assert_eq!(shop.history("a").await.unwrap(), history);
    let without_key = setup.app_with("shop", archiving(&bucket)).await;
    assert_eq!(lack(without_key.history("a").await), Some(Lack::Key));
}

#[tokio::test(start_paused = true)]
async fn a_retry_brings_back_the_history_with_a_late_event_and_the_output_of_a_child() {
    let setup = Setup::new();
    let bucket = bucket();
    let code = Arc::<Code>::default();
    let shop = setup.app_with("shop", with_archive(&bucket, keys(Some('a'), None))).await;
    setup.repairable(&shop, &code);
    // The child's output is the name of its step, and too large to stay in its record.
    let step = "bad".repeat(100);
    shop.start(start("a", "order", &format!("@{step} #go"))).await.unwrap();
    setup.pass(ARCHIVED_WITHIN).await;
    assert_eq!(histories(&bucket).await, 2);
    shop.raise("a", "go", Some(SECRET.to_owned())).await.unwrap();

    code.fix();
    shop.retry("a:0000", Retry { is_alone: true, ..Retry::default() }).await.unwrap();
    setup.pass(ARCHIVED_WITHIN).await;
    assert!(is_archived(&shop, "a:0000").await);
    shop.retry("a", Retry::default()).await.unwrap();
    assert_eq!(end(&shop, "a").await.1.unwrap(), format!("{step} {SECRET}"));
    setup.pass(5).await;
    // The objects of both retried instances stay, since earlier backups point to them.
    assert_eq!(histories(&bucket).await, 3);
    assert!(!setup.shows_secret().await);
}

#[tokio::test(start_paused = true)]
async fn a_history_that_cannot_be_read_is_listed_for_a_while() {
    let setup = Setup::new();
    let bucket = bucket();
    let shop = setup.app_with("shop", archiving(&bucket)).await;
    setup.repairable(&shop, &Arc::default());
    shop.start(start("a", "order", "step")).await.unwrap();
    setup.pass(ARCHIVED_WITHIN).await;
    for object in bucket.list(None).try_collect::<Vec<_>>().await.unwrap() {
        bucket.delete(&object.location).await.unwrap();
    }
    assert!(shop.hub().vault.problems().is_empty());

    shop.history("a").await.unwrap_err();
    assert_eq!(shop.hub().vault.problems()[0].what, "an archived history could not be read");
    setup.pass(601).await;
    assert!(shop.hub().vault.problems().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_archived_instance_gets_a_new_tag_and_does_not_hide_that_its_output_has_moved() {
    let setup = Setup::new();
    let shop = setup.app_with("shop", archiving(&bucket())).await;
    setup.repairable(&shop, &Arc::default());

    // The input is one word, and so is the name of the step and the output.
    let input = format!(r#"{{"customer":"{}"}}"#, "a".repeat(300));
    shop.start(start("a", "order", &input)).await.unwrap();
    setup.pass(ARCHIVED_WITHIN).await;
    assert!(is_archived(&shop, "a").await);

    super::search::tags::load_document(&shop);
    setup.pass(15).await;
    let mut bare = crate::read::record(shop.space(), &EngineName::from_text("shop"), "a")
        .await
        .unwrap()
        .unwrap();
    assert!(bare.tags.contains_key("customer"));
    assert!(bare.whole_output().is_err());
    let snapshot = shop.space().snapshot(Level::Linearizable).await.unwrap();
    bare.fetch_details(&*snapshot, &Keys::from_text("shop", "a")).await.unwrap();
    assert_eq!(bare.whole_output(), Ok(Some(&*input)));
}

#[tokio::test(start_paused = true)]
async fn an_outline_needs_no_bucket() {
    let setup = Setup::new();
    let shop = setup.shop_with(archiving(&bucket())).await;
    shop.start(start("large", "echo", &SECRET.repeat(1_000))).await.unwrap();
    setup.pass(ARCHIVED_WITHIN).await;
    configure(&shop, Storage::default());
    assert_eq!(lack(shop.get("large", Until::Now, false).await), Some(Lack::Archive));
    assert!(shop.outline("large", Until::Ended).await.unwrap().unwrap().has_ended());
}

#[tokio::test(start_paused = true)]
async fn the_marker_is_written_once() {
    let setup = Setup::new();
    let bucket = bucket();
    let shop = setup.shop_with(archiving(&bucket)).await;
    let mut versions = Vec::new();
    for id in ["a", "b"] {
        shop.start(start(id, "echo", "1")).await.unwrap();
        setup.pass(ARCHIVED_WITHIN).await;
        versions.push(bucket.head(&"shop/archive".into()).await.unwrap().e_tag);
    }
    assert_eq!(histories(&bucket).await, 2);
    assert_eq!(versions[0], versions[1]);
}
