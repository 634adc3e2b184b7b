//! The outbox table of PostgreSQL, with a broker that the tests control.

use crate::component::{component, world};
use outrigger_bindings::{Event, Handler, Input, Topic, Unhandled, Unpublished};
use outrigger_connectors::postgres::Outbox;
use outrigger_kernel::{BoxFuture, World};
use outrigger_tests::{eventually, servers::Postgres, wait::within};
use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};
use tokio::runtime::{Builder, Runtime};

/// Records every attempt. The data says how it goes.
#[derive(Default)]
struct Broker {
    attempts: Mutex<Vec<(String, String)>>,
    stalls: Mutex<Vec<String>>,
    /// Until then, each publish to the topic `new` fails, and is not recorded.
    has_new_topic: AtomicBool,
    /// Blocks the runtime's thread at the data `pause`, until the sender is dropped.
    pause: Mutex<Option<mpsc::Receiver<()>>>,
}

impl Handler for Broker {
    fn handle(&self, _: Event) -> BoxFuture<'_, Result<Option<bytes::Bytes>, Unhandled>> {
        unreachable!("an outbox calls no app")
    }

    fn publish(&self, topic: Topic, event: Event) -> BoxFuture<'_, Result<(), Unpublished>> {
        if topic.name == "new" && !self.has_new_topic.load(Ordering::SeqCst) {
            return Box::pin(async { Err(Unpublished::Failed("no such topic".to_owned())) });
        }
        let data = String::from_utf8(event.data.to_vec()).unwrap();
        self.attempts.lock().unwrap().push((data.clone(), event.metadata["cloudevent.id"].clone()));
        Box::pin(async move {
            match &*data {
                "refused" => return Err(Unpublished::Refused("too large".to_owned())),
                "failing" => return Err(Unpublished::Failed("no reason".to_owned())),
                "slow" => world().sleep(Duration::from_millis(2_500)).await,
                "pause" => drop(self.pause.lock().unwrap().take().map(|pause| pause.recv())),
                _ => {}
            }
            Ok(())
        })
    }

    fn report_stall(&self, cause: &str) {
        self.stalls.lock().unwrap().push(cause.to_owned());
    }

    fn key(&self, _: &Topic, event: &Event) -> String {
        event.metadata.get("key").cloned().unwrap_or_default()
    }
}

/// A runtime with one thread, which relays a table until it is dropped.
struct Relay {
    broker: Arc<Broker>,
    _runtime: Runtime,
}

impl Relay {
    fn start(url: &str, broker: Broker) -> Self {
        let to = [("outboxTable", "outbox"), ("outboxPubsub", "p"), ("outboxTopic", "t")];
        let entries = [&to[..], &[("url", url), ("timeout", "2s")]].concat();
        let outbox = component("bindings.postgresql", &entries, Outbox::open).unwrap().unwrap();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let broker = Arc::new(broker);
        let handler = Arc::clone(&broker);
        drop(runtime.spawn(async move { outbox.run(handler).await }));
        Self { broker, _runtime: runtime }
    }

    fn data(&self) -> Vec<String> {
        self.broker.attempts.lock().unwrap().iter().map(|(data, _)| data.clone()).collect()
    }

    fn ids(&self) -> Vec<String> {
        self.broker.attempts.lock().unwrap().iter().map(|(_, id)| id.clone()).collect()
    }
}

/// A database with an outbox table.
struct Table {
    database: String,
    url: String,
}

impl Table {
    fn new() -> Self {
        let (database, url) = Postgres::shared().unwrap().database().unwrap();
        let _creates_it = Relay::start(&url, Broker::default());
        let table = Self { database, url };
        table.until("select to_regclass('outbox') is not null", "t");
        table
    }

    fn sql(&self, text: &str) -> String {
        Postgres::shared().unwrap().sql(&self.database, text).unwrap()
    }

    fn until(&self, query: &str, answer: &str) {
        eventually(query, || (self.sql(query) == answer).then_some(()));
    }

    fn until_left(&self, ids: &str) {
        self.until("select string_agg(id::text, ' ' order by id) from outbox", ids);
    }

    fn relay(&self) -> Relay {
        Relay::start(&self.url, Broker::default())
    }
}

#[test]
fn event_ids_differ_when_row_ids_recur() {
    let ours = Table::new();
    let theirs = Table::new();
    theirs.sql("alter table outbox drop column written_at");
    let mut ids = BTreeSet::new();
    for table in [ours, theirs] {
        let relay = table.relay();
        for _ in 0..2 {
            table.sql("truncate outbox restart identity; insert into outbox (data) values ('1')");
            table.until_left("");
        }
        ids.extend(relay.ids());
    }
    assert_eq!(ids.len(), 4, "{ids:?}");
}

#[test]
fn a_column_that_is_added_counts_from_the_next_row() {
    let table = Table::new();
    table.sql("alter table outbox drop column metadata; insert into outbox (data) values ('1')");
    let relay = table.relay();
    table.until_left("");
    table.sql(
        r#"alter table outbox add metadata jsonb;
           insert into outbox (data, metadata) values ('2', '{"cloudevent.id": "own"}')"#,
    );
    table.until_left("");
    assert_eq!(relay.ids()[1], "own");
}

#[test]
fn a_row_with_the_id_of_a_refused_one_keeps_its_turn() {
    let table = Table::new();
    table.sql("insert into outbox (data) values ('refused'), ('0')");
    let relay = table.relay();
    table.until_left("1");
    table.sql("truncate outbox restart identity; insert into outbox (data) values ('1'), ('2')");
    table.until_left("");
    assert!(relay.data().ends_with(&["1", "2"].map(String::from)), "{:?}", relay.data());
}

#[test]
fn event_ids_differ_between_schemas() {
    let table = Table::new();
    table.sql("create schema tenant; create table tenant.outbox (like outbox including all)");
    table.sql(
        "insert into outbox (data) values ('1'); insert into tenant.outbox (data) values ('1')",
    );
    let first = table.relay();
    table.until_left("");
    table.sql(&format!("alter database {} set search_path = tenant", table.database));
    let mut ids = first.ids();
    drop(first);
    let second = table.relay();
    table.until_left("");
    ids.extend(second.ids());
    assert!(matches!(&ids[..], [one, other] if one != other), "{ids:?}");
}

#[test]
fn a_table_of_the_user_needs_only_an_id_and_data() {
    let table = Table::new();
    table.sql("drop table outbox; create table outbox (id serial primary key, data jsonb)");
    table.sql(r#"insert into outbox (data) values ('{"n": 1234567890123456789}')"#);
    let relay = table.relay();
    table.until_left("");
    assert_eq!(relay.data(), [r#"{"n": 1234567890123456789}"#]);
}

#[test]
fn rows_that_share_an_id_are_all_published() {
    let table = Table::new();
    table.sql(
        "drop table outbox; create table outbox (id bigint default txid_current(), data text)",
    );
    table.sql("insert into outbox (data) select generate_series(1, 250)");
    let relay = table.relay();
    table.until_left("");
    assert_eq!((relay.data().len(), BTreeSet::from_iter(relay.data()).len()), (250, 250));
}

#[test]
fn a_bad_row_holds_up_only_its_key() {
    let table = Table::new();
    table.sql(
        r#"insert into outbox (data, metadata) values
             ('first', 'null'), ('refused', '{"key": "a"}'), ('invalid', '[]'), ('other', '{"key": "b"}');
           insert into outbox (data, metadata) select 'behind', '{"key": "a"}' from generate_series(1, 150);
           insert into outbox (data, metadata) values ('last', '{"cloudevent.id": null}')"#,
    );
    let relay = table.relay();
    table.until("select count(*) from outbox", "152");
    assert_eq!(relay.data(), ["first", "refused", "other", "last"]);
    let refusal = "the row with id 2 in outbox is refused: too large".to_owned();
    assert!(relay.broker.stalls.lock().unwrap().contains(&refusal));
    assert!(relay.ids().iter().all(|id| id.starts_with("outbox-")));
}

#[test]
fn a_row_that_keeps_failing_without_a_reason_holds_up_only_its_key() {
    let table = Table::new();
    table.sql(
        r#"insert into outbox (data, metadata) values ('failing', '{"key": "a"}');
           insert into outbox (data, metadata) select 'behind', '{"key": "a"}' from generate_series(1, 150);
           insert into outbox (data, metadata) values ('other', '{"key": "b"}'), ('last', 'null')"#,
    );
    let relay = table.relay();
    let is_past = || relay.data().contains(&"last".to_owned()).then_some(());
    within(Duration::from_secs(60), "the rows behind the failing one", is_past);
    table.until("select count(*) from outbox", "151");
    let mut published = relay.data();
    published.retain(|data| data != "failing");
    assert_eq!(published, ["other", "last"]);
    let stalls = relay.broker.stalls.lock().unwrap();
    assert!(stalls.iter().any(|it| it.starts_with("the row with id 1 in outbox is refused")));
}

#[test]
fn a_backlog_for_a_missing_topic_holds_up_only_its_keys() {
    // 400 such rows in one run, and then 300 that alternate with good ones. Row 1001 has a good topic, and the key of row 1.
    let table = Table::new();
    table.sql(
        "insert into outbox (data, topic, metadata)
           select n, case when n <= 400 or n % 2 = 0 then 'new' else 't' end, jsonb_build_object('key', (n % 1000)::text)
           from generate_series(1, 1001) n order by n;
         insert into outbox (data, topic, metadata)
           select n, case when n % 2 = 0 then 'new' else 't' end, jsonb_build_object('key', 'shared')
           from generate_series(1002, 1010) n order by n",
    );
    let is_free = |id: &u32| (401..1000).contains(id) && !id.is_multiple_of(2);
    let (free, waiting): (Vec<u32>, Vec<u32>) = (1..=1010).partition(is_free);
    let relay = table.relay();
    let published = |count: usize| {
        let enough = || Some(relay.data()).filter(|data| data.len() >= count);
        let data = within(Duration::from_secs(90), "the rows to be published", enough);
        Vec::from_iter(data.iter().map(|text| text.parse::<u32>().unwrap()))
    };
    assert_eq!(published(free.len()), free);
    table.until("select count(*) from outbox", &waiting.len().to_string());
    let cause = "the row with id 1 cannot be published: no such topic".to_owned();
    assert_eq!(relay.broker.stalls.lock().unwrap().last(), Some(&cause));

    relay.broker.has_new_topic.store(true, Ordering::SeqCst);
    let mut later = published(1010).split_off(free.len());
    let position = |id: u32| later.iter().position(|other| *other == id);
    assert!(position(1) < position(1001));
    assert!((1002..=1010).map(position).is_sorted(), "{later:?}");
    later.sort_unstable();
    assert_eq!(later, waiting);
}

#[test]
fn rows_that_cannot_be_deleted_are_not_published_again() {
    // A statement that fails is found out before anything is published, a row that stays only afterwards.
    let raise = "raise 'no'";
    let mark = "update outbox set topic = 't' where id = old.id; return null";
    for (each, action, early) in
        [("statement", raise, 0), ("row", raise, 2), ("row", "return null", 2), ("row", mark, 2)]
    {
        let table = Table::new();
        table.sql(&format!(
            "alter table outbox drop column written_at;
             insert into outbox (data) values ('1'), ('2'); create sequence tries;
             create function keep() returns trigger language plpgsql as $$ begin perform nextval('tries'); {action}; end $$;
             create trigger keep before delete on outbox for each {each} execute function keep()"
        ));
        let relay = table.relay();
        table.until("select last_value > 4 from tries", "t");
        assert_eq!(relay.data().len(), early);
        table.sql("drop trigger keep on outbox");
        table.until_left("");
        assert_eq!(relay.data(), ["1", "2"]);
    }
}

#[test]
fn a_publish_may_outlast_every_timeout_of_the_database() {
    let table = Table::new();
    let name = &table.database;
    table.sql(&format!("alter database {name} set idle_in_transaction_session_timeout = 200"));
    table.sql("insert into outbox (data) values ('1'), ('slow'), ('3')");
    let relays = [table.relay(), table.relay()];
    table.until_left("");
    assert_eq!(relays.iter().flat_map(Relay::data).count(), 3);
}

#[test]
fn another_runtime_takes_over_from_a_paused_one_with_the_same_event_ids() {
    let table = Table::new();
    table.sql("insert into outbox (data) values ('pause'), ('2')");
    let (sender, pause) = mpsc::channel();
    let paused =
        Relay::start(&table.url, Broker { pause: Some(pause).into(), ..Broker::default() });
    // Declared after the runtime, so that a failed test ends the pause before it waits for the thread.
    let resume = sender;
    eventually("the pause", || paused.data().pop());
    let other = table.relay();
    table.until_left("");
    assert_eq!(other.data(), ["pause", "2"]);
    assert_eq!(other.ids()[0], paused.ids()[0]);
    drop((other, resume));
    table.sql("insert into outbox (data) values ('3')");
    table.until_left("");
    assert_eq!(paused.data(), ["pause", "3"]);
}
