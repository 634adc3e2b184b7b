//! The stored records, and what runtimes of release 0.4 read and write beside them.

use super::{database, record};
use crate::{
    App, Setup,
    ledger::{Ledger, RECORDS, Stored, queue_id},
};
use bytes::Bytes;
use outrigger_kernel::{AppName, StorageName};
use outrigger_keyspace::{Record as _, Space, Table, Write, memory::Memory};
use outrigger_namespaces::survey::Survey;
use outrigger_server::{
    Blocks,
    queues::{CachedStore, Content, Place, Queue},
};
use outrigger_sim::SimWorld;

fn queue(content: Content) -> Queue {
    Queue { name: "orders".to_owned(), content }
}

#[test]
fn queues_have_the_ids_that_pods_of_0_4_use() {
    let store = CachedStore { name: "db".to_owned(), location_hash: Some(1), is_external: None };
    let id = |content| queue_id(AppName::new("eu", "shop"), &queue(content)).unwrap();
    assert_eq!(id(Content::Outbox(Place::Embedded)), "relay/outbox:eu/orders");
    assert_eq!(id(Content::Outbox(database("one"))), "outbox/orders/one");
    assert_eq!(id(Content::Writes(store)), "writes/db");
    // They never release the locks of a store, so no pod may wait for that.
    assert_eq!(queue_id(AppName::new("eu", "shop"), &queue(Content::Locks)), None);
}

#[test]
fn the_stored_form_is_stable() {
    let text = r#"{"type":"state.redis","place":{"external":"one"},"queues":[{"name":"orders","content":{"outbox":"embedded"}}],"is_default":false,"idle_outbox":null,"fixed":{}}"#;
    let known = record(&[&queue(Content::Outbox(Place::Embedded))]);
    assert_eq!(Stored(Some(known.clone())).encode_record(), text);
    assert_eq!(Stored::decode_record(text.into()).unwrap().0, Some(known));
}

#[tokio::test]
async fn records_replace_the_former_ones_and_are_read_with_the_rows_of_0_4() {
    let world = SimWorld::new(1);
    let space = Space::new(Memory::new(world.clone()), world.clone());
    let blocks = Blocks::new(&[]);
    let app = App {
        blocks: &blocks,
        world: &*world,
        name: AppName::new("", "shop"),
        space: Some(space.clone()),
        host: None,
        is_pod: false,
        allows_leftovers: false,
        is_strict: false,
    };

    let of_app = |table| Table::<(String,), Stored>::new(table).key(&("shop".to_owned(),));
    let put = |key, value| Write::Put { key, value: Bytes::from_static(value), expires_at: None };
    let rows = vec![
        put(of_app(0x010b), b"\x0a\x09writes/db\x12\x06pubsub"),
        put(of_app(0x1207), b"\x0a\x10db (state.redis)"),
        put(
            RECORDS.key(&(StorageName::new("", "shop"), "later".to_owned())),
            b"{\"place\":\"moon\"}",
        ),
    ];
    space.write(rows).await.unwrap();

    let setup_of = |names: &[&str]| Setup {
        records: names.iter().map(|name| ((*name).to_owned(), record(&[]))).collect(),
        withdrawn: ["scoped".to_owned()].into(),
        ..Setup::default()
    };
    let ledger = Ledger(&app);
    ledger.write(&setup_of(&["db", "removed", "scoped"])).await.unwrap();
    ledger.write(&setup_of(&["db"])).await.unwrap();

    let remembered = ledger.read().await.unwrap();
    assert_eq!(Vec::from_iter(remembered.setup.records.keys()), ["db", "scoped"]);
    assert_eq!(remembered.setup.actor_store.as_deref(), Some("db"));
    assert_eq!(remembered.setup.replaced_defaults, ["pubsub".to_owned()].into());
    assert_eq!(remembered.released, ["writes/db"]);
}

/// The removal of an app, and the creation of a namespace, go by this.
#[tokio::test]
async fn a_record_belongs_to_its_app() {
    let world = SimWorld::new(1);
    let space = Space::new(Memory::new(world.clone()), world.clone());
    let key = RECORDS.key(&(StorageName::new("live", "shop"), "db".to_owned()));
    let value = Stored(Some(record(&[]))).encode_record();
    space.write(vec![Write::Put { key, value, expires_at: None }]).await.unwrap();

    let survey = Survey::of(&space, 0, &Blocks::new(&[])).await.unwrap();
    assert_eq!(survey.apps(), [AppName::new("live", "shop")].into());
}
