//! The features that touch several instances, or an instance and the main store, in an app with several stores.

use super::{
    Setup,
    archive::{ARCHIVED_WITHIN, bucket, histories, with_archive},
    batches::{self, named, raising, start_many},
    encryption::{self, SECRET, has_secret, keys, reencrypt},
    end,
    flow::{self, BY_TENANT, ONE_AT_A_TIME, of_tenant},
    repairable::Code,
    search::tags::load_document,
    start,
    stores::Stores,
};
use crate::{
    Filter, Instance, Order, Purge, PurgeMode, Rerun, Retry, StoreAccess, Until, WorkflowError,
    Workflows,
    api::{
        problems::{backlog, problems},
        receipts::KeyedStart,
    },
    batch::Verb,
    flow::tables::PLACES,
    obstacles::check_documents,
    partitions::Skipped,
    tables::INSTANCES,
    vault::Storage,
};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Direction, KeyRange, KeySpace, Level, Space};
use outrigger_proto::workflows::{EventRaisedEvent, OrchestrationStatus};
use outrigger_resources::Body;
use outrigger_server::{Components, problems::Apps};
use outrigger_work::idempotency::Request;
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

const WITH_CHILDREN: PurgeMode = PurgeMode { recurse: true, force: false };
const ALONE: PurgeMode = PurgeMode { recurse: false, force: false };

/// A process without a worker, of an app whose instances are in the stores `a` and `b`.
async fn spread(setup: &Setup) -> (Arc<Stores>, Workflows) {
    let stores = Stores::new(setup);
    let shop = reaching(setup, &stores);
    setup.add_stores(&shop, &["a", "b"]).await;
    (stores, shop)
}

fn reaching(setup: &Setup, stores: &Arc<Stores>) -> Workflows {
    let shop = setup.without_worker(i64::MAX);
    shop.reach_stores(Arc::clone(stores) as _);
    shop
}

async fn record(workflows: &Workflows, id: &str) -> Instance {
    workflows.outline(id, Until::Now).await.unwrap().unwrap()
}

async fn count(workflows: &Workflows) -> u64 {
    workflows.count(&Filter::default()).await.unwrap().instances
}

async fn rows(engine: &dyn KeySpace, range: KeyRange) -> Vec<outrigger_keyspace::Entry> {
    let snapshot = engine.snapshot(Level::Linearizable).await.unwrap();
    snapshot.scan(&range, 10_000, Direction::Forward).await.unwrap().entries
}

/// The ids of the instances in one store.
async fn ids_in(stores: &Stores, name: &str) -> Vec<String> {
    let records = rows(&**stores.space(name).engine(), INSTANCES.range(&())).await;
    records.iter().map(|row| INSTANCES.decode_key(&row.key).unwrap().1).collect()
}

#[tokio::test(start_paused = true)]
async fn families_are_rerun_terminated_and_purged() {
    let setup = Setup::new();
    let (_stores, shop) = spread(&setup).await;
    setup.add_worker(&shop);
    let finished = start_many(&shop, "family", 8).await;
    let open = start_many(&shop, "grandparent", 4).await;
    let rerun = Rerun { of: finished[0].clone(), id: "copy".to_owned(), ..Rerun::default() };
    let output = end(&shop, &finished[0]).await;
    assert_eq!(end(&shop, &shop.rerun(rerun).await.unwrap()).await, output);
    setup.pass(5).await;
    assert_eq!(count(&shop).await, 3 * 13);

    for id in &open {
        // The grandchild is found although its parent is gone.
        let child = format!("{id}:0000");
        shop.terminate(&child, None, false).await.unwrap();
        assert_eq!(shop.purge(&child, ALONE).await, Ok(1));
        assert_eq!(shop.purge(id, PurgeMode { recurse: true, force: true }).await, Ok(2));
    }
    assert_eq!(shop.purge("copy", WITH_CHILDREN).await, Ok(3));
    shop.purge_all(Purge::default()).await.unwrap();
    setup.pass(5).await;
    assert_eq!(count(&shop).await, 0);
}

/// Stores that a process loses after a number of requests.
struct Lost {
    stores: Arc<Stores>,
    left: AtomicI64,
}

impl StoreAccess for Lost {
    fn store(&self, _: &StorageName, name: &str) -> Space {
        self.stores.space(if self.left.fetch_sub(1, Ordering::SeqCst) > 0 { name } else { "lost" })
    }
}

/// Lets families of three generations fail, and retries each by a process that loses the stores a little later than the one before.
/// No relay runs meanwhile. Returns the ids of their roots.
async fn interrupt_retries(
    setup: &Setup,
    stores: &Arc<Stores>,
    shop: Workflows,
    code: &Arc<Code>,
) -> Vec<String> {
    const FAMILIES: i64 = 50;
    const REQUESTS_APART: i64 = 3;
    setup.repairable(&shop, code);
    let roots = Vec::from_iter((0..FAMILIES).map(|number| format!("order-{number}")));
    for root in &roots {
        shop.start(start(root, "order", "@@bad")).await.unwrap();
    }
    for root in &roots {
        assert_eq!(end(&shop, root).await.0, "Failed");
    }
    shop.close().await;
    code.fix();

    stores.set_down("lost", true);
    let mut requests_left = 0;
    for (root, number) in roots.iter().zip(0..) {
        let left = AtomicI64::new(number * REQUESTS_APART);
        let lost = Arc::new(Lost { stores: Arc::clone(stores), left });
        let process = setup.without_worker(i64::MAX);
        process.hub().directory().set_access(Arc::clone(&lost) as _);
        drop(process.retry(&format!("{root}:0000"), Retry::default()).await);
        requests_left = lost.left.load(Ordering::SeqCst);
    }
    assert!(requests_left > 0, "the last retry is interrupted too");
    roots
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_retry_takes_effect_for_a_whole_family_or_not_at_all() {
    let setup = Setup::new();
    let (stores, shop) = spread(&setup).await;
    let code = Arc::default();
    let roots = interrupt_retries(&setup, &stores, shop, &code).await;

    let shop = reaching(&setup, &stores);
    setup.repairable(&shop, &code);
    setup.pass(20).await;
    for root in &roots {
        if record(&shop, root).await.retries() == 0 {
            assert!(record(&shop, &format!("{root}:0000:0000")).await.has_failed());
            shop.retry(root, Retry::default()).await.unwrap();
        }
    }
    setup.pass(10).await;
    for root in &roots {
        assert_eq!(record(&shop, root).await.output.as_deref(), Some("bad"), "{root}");
    }
    assert_eq!(code.ran.lock().len(), 2 * roots.len());
}

#[tokio::test(start_paused = true)]
async fn no_parent_waits_for_a_child_that_has_changed_before_its_retry_arrived() {
    let setup = Setup::new();
    let (stores, shop) = spread(&setup).await;
    let code = Arc::default();
    let roots = interrupt_retries(&setup, &stores, shop, &code).await;

    let operator = setup.without_worker(i64::MAX);
    operator.hub().directory().set_access(Arc::clone(&stores) as _);
    let mut overtaken = Vec::new();
    for root in &roots {
        let is_purged = operator.purge(&format!("{root}:0000:0000"), ALONE).await.is_ok();
        if is_purged && record(&operator, root).await.retries() == 1 {
            overtaken.push(root);
        }
    }
    assert!(!overtaken.is_empty());

    let shop = reaching(&setup, &stores);
    setup.repairable(&shop, &code);
    setup.pass(20).await;
    for root in overtaken {
        assert!(record(&shop, root).await.has_failed(), "{root}");
        assert_eq!(shop.outline(&format!("{root}:0000:0000"), Until::Now).await, Ok(None));
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_reaches_all_stores_and_waits_for_one_that_is_down() {
    let setup = Setup::new();
    let (stores, shop) = spread(&setup).await;
    shop.run_batches();
    let ids = start_many(&shop, "event", 20).await;

    // Without a worker, only the batch itself has the control events applied.
    assert_eq!(batches::run(&shop, named(&shop, Verb::Suspend, "event")).await, [20, 0, 0]);
    for id in &ids {
        assert!(record(&shop, id).await.is_suspended, "{id}");
    }
    assert_eq!(batches::run(&shop, named(&shop, Verb::Resume, "event")).await, [20, 0, 0]);

    let batch = batches::begin(&shop, raising(&shop, "event")).await.unwrap();
    stores.set_down("b", true);
    assert!(batches::begin(&shop, named(&shop, Verb::Terminate, "event")).await.is_err());
    setup.pass(10).await;
    stores.set_down("b", false);
    assert_eq!(batches::ended(&shop, &batch).await.done, 20);
    setup.add_worker(&shop);
    for id in &ids {
        assert_eq!(end(&shop, id).await.1.as_deref(), Some("8"));
    }
}

#[tokio::test(start_paused = true)]
async fn instances_are_encrypted_archived_and_tagged() {
    let setup = Setup::new();
    let (stores, shop) = spread(&setup).await;
    setup.add_worker(&shop);
    let input = format!(r#"{{"customer": "ann", "card": "{SECRET}"}}"#);
    for number in 0..8 {
        shop.start(start(&format!("a{number}"), "order", &input)).await.unwrap();
        shop.terminate(&format!("a{number}"), None, true).await.unwrap();
    }

    let bucket = bucket();
    load_document(&shop);
    encryption::configure(&shop, keys(Some('a'), None));
    setup.pass(15).await;
    assert!(reencrypt(&shop, false).await.0 > 0);
    assert_eq!(reencrypt(&shop, true).await, (0, 0));
    for name in ["a", "b"] {
        let all = rows(&**stores.space(name).engine(), KeyRange::all()).await;
        assert!(!all.iter().any(|row| has_secret(&row.value.bytes)));
    }
    let of_ann =
        Filter { tags: [("customer".to_owned(), "ann".to_owned())].into(), ..Filter::default() };
    assert_eq!(shop.count(&of_ann).await.unwrap().instances, 8);

    encryption::configure(&shop, with_archive(&bucket, keys(Some('a'), None)));
    setup.pass(ARCHIVED_WITHIN).await;
    assert_eq!(histories(&bucket).await, 16);
    assert_eq!(shop.get("a0", Until::Now, true).await.unwrap().unwrap().input, Some(input));
    assert_eq!(shop.purge("a0", WITH_CHILDREN).await, Ok(2));
    setup.pass(5).await;
    assert_eq!(histories(&bucket).await, 14);
}

#[tokio::test(start_paused = true)]
async fn searches_and_diagnoses_name_a_store_that_is_down() {
    let setup = Setup::new();
    let (stores, shop) = spread(&setup).await;
    start_many(&shop, "sequence", 20).await;
    setup.pass(10).await;
    let found = async || {
        let all = problems(&shop, &Apps::default(), &["shop".to_owned()].into()).await.unwrap();
        Vec::from_iter(all.into_iter().map(|problem| problem.kind))
    };
    assert_eq!(backlog(&shop, shop.name()).await, Ok(20));
    assert_eq!(shop.stuck().await.unwrap().items.len(), 20);
    assert!(found().await.iter().all(|kind| kind == "workflow-stuck"));

    let in_a = ids_in(&stores, "a").await;
    stores.set_down("b", true);
    assert!(shop.count(&Filter::default()).await.is_err());
    assert!(shop.purge_all(Purge::default()).await.is_err());

    let skipped = Arc::<Skipped>::default();
    let partial = shop.skipping(&skipped).await.unwrap();
    let listed = partial.search(&Filter::default(), Order::Id, None, 100).await.unwrap();
    assert_eq!(Vec::from_iter(listed.instances.into_iter().map(|(id, _)| id)), in_a);
    assert_eq!(Vec::from_iter(skipped.stores().into_keys()), ["b"]);
    assert_eq!(backlog(&shop, shop.name()).await, Ok(in_a.len() as u64));
    let stuck = shop.stuck().await.unwrap();
    assert_eq!((stuck.items.len(), stuck.is_complete), (in_a.len(), false));
    let kinds = found().await;
    assert!(
        ["workflow-stuck", "not-checked"]
            .iter()
            .all(|kind| kinds.iter().any(|found| found == kind))
    );

    setup.add_worker(&shop);
    for id in &in_a {
        assert_eq!(end(&shop, id).await.1.as_deref(), Some("4"));
    }
    stores.set_down("b", false);
    for id in ids_in(&stores, "b").await {
        assert_eq!(end(&shop, &id).await.1.as_deref(), Some("4"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_backlog_has_due_timers_among_many_and_messages_on_their_way() {
    let setup = Setup::new();
    let (_stores, shop) = spread(&setup).await;
    setup.add_worker(&shop);
    start_many(&shop, "timer", 6).await;
    shop.close().await;
    assert_eq!(backlog(&shop, shop.name()).await, Ok(0));
    setup.pass(10).await;
    assert_eq!(backlog(&shop, shop.name()).await, Ok(6));

    // So few rows that the one scan across the stores does not get to all timers.
    let survey = crate::client::survey::Survey::new(shop.hub()).await.unwrap();
    let slots = survey.slots(shop.name()).await.unwrap().pop().unwrap();
    assert_eq!(survey.timers_before(shop.name(), slots, u64::MAX, 2).await.unwrap().items.len(), 6);

    // The second write of a commit goes to another partition, and no process delivers it.
    let notices = ["one", "two"].map(|id| crate::tables::Keys::new(shop.name(), id).notice_write());
    shop.space().write(notices.to_vec()).await.unwrap();
    assert_eq!(backlog(&shop, shop.name()).await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_request_finds_its_start_and_its_signal() {
    let setup = Setup::new();
    let (_stores, shop) = spread(&setup).await;
    setup.add_worker(&shop);
    let request = |key: &'static str| Request {
        key: key.into(),
        fingerprint: "".into(),
        lifetime: Duration::from_secs(20),
        repeats_interrupted: true,
        undoes: None,
    };

    let first = KeyedStart::new(&shop, &request("start"), "").await.unwrap();
    let rival = KeyedStart::new(&shop, &request("start"), "").await.unwrap();
    shop.start_with(start(&first.id, "echo", "1"), Some(first.receipt())).await.unwrap();
    let second = shop.start_with(start(&rival.id, "echo", "1"), Some(rival.receipt())).await;
    assert_eq!(second, Err(WorkflowError::Exists(rival.id.clone())));
    let repeated = KeyedStart::new(&shop, &request("start"), "").await.unwrap();
    assert!(repeated.is_repeated && repeated.id == first.id);
    assert_eq!(count(&shop).await, 1);

    let signal = KeyedStart::new(&shop, &request("signal"), "cart").await.unwrap();
    let raised = EventRaisedEvent { name: "add".to_owned(), input: None };
    let send =
        || shop.signal_with(start("cart", "deaf", "1"), raised.clone(), Some(signal.receipt()));
    send().await.unwrap();
    assert!(send().await.is_err() && signal.is_stored().await);

    setup.pass(21).await;
    let later = KeyedStart::new(&shop, &request("start"), "").await.unwrap();
    assert!(!later.is_repeated && later.id != first.id);
}

#[tokio::test(start_paused = true)]
async fn limits_and_locks_are_obstacles_and_lanes_need_no_main_store() {
    let setup = Setup::new();
    let stores = Stores::new(&setup);
    let shop = reaching(&setup, &stores);
    let obstacles = async || shop.obstacles_to_stores().await.unwrap().join("; ");
    assert_eq!(obstacles().await, "");
    flow::configure(&shop, &[("event", ONE_AT_A_TIME)]);
    for id in ["a1", "a2"] {
        shop.start(of_tenant(id, "event")).await.unwrap();
    }
    assert!(obstacles().await.contains("the search index"));

    setup.add_worker(&shop);
    setup.pass(5).await;
    let found = obstacles().await;
    assert!(found.contains("the stored flow") && found.contains("a2 are queued"), "{found}");
    flow::configure(&shop, &[("event", BY_TENANT)]);
    setup.pass(5).await;
    shop.set_locking_versions([String::new()].into());
    assert!(obstacles().await.contains("takes locks"));
    shop.set_locking_versions([].into());
    assert_eq!(obstacles().await, "");

    setup.add_stores(&shop, &["a", "b"]).await;
    shop.start(of_tenant("b1", "event")).await.unwrap();
    assert_ne!(record(&shop, "b1").await.lane().key, 0);
    for id in ["a1", "a2"] {
        shop.raise(id, "go", Some("1".to_owned())).await.unwrap();
    }
    setup.pass(5).await;
    assert_eq!(record(&shop, "a2").await.status(), OrchestrationStatus::Completed);
    assert!(rows(&*setup.engine, PLACES.range(&())).await.is_empty());
}

#[test]
fn documents_with_limits_or_locks_are_refused_with_stores() {
    const CALL: &str = "name: reserve, call: {app: stock, path: /reserve}";
    for (kind, spec, is_refused) in [
        ("Workflow", format!("flow: {BY_TENANT}"), false),
        ("Workflow", format!("flow: {ONE_AT_A_TIME}"), true),
        ("Saga", format!("steps: [{{{CALL}}}]"), false),
        ("Saga", format!("steps: [{{{CALL}, locks: {{store: state, keys: [a]}}}}]"), true),
    ] {
        let text = format!(
            "apiVersion: outrigger.dev/v1\nkind: {kind}\nmetadata: {{name: order}}\nscopes: [shop]\nspec: {{{spec}}}"
        );
        let (mut resources, issues) =
            outrigger_resources::parse(Path::new("order.yaml"), text.as_bytes());
        assert!(!resources.is_empty(), "{issues:?}");
        let Body::Workflow(document) = resources.remove(0).body else { panic!("not a workflow") };
        let mut components = Components::default();
        components.workflows.push(*document);
        assert!(check_documents(&components).is_ok());

        let stores = [("a".to_owned(), "postgres://db/a".into())].into();
        components
            .insert("workflows".to_owned(), Arc::new(Storage { stores, ..Storage::default() }));
        assert_eq!(check_documents(&components).is_err(), is_refused, "{spec}");
    }
}
