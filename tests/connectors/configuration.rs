//! Conformance tests of configuration stores: the embedded store and each system. They write the table under
//! "Configuration" in `docs/reference/connectors.md`.

use crate::component::{component, due, world};
use anyhow::{Context, Result, ensure};
use futures_util::future::BoxFuture;
use outrigger_configuration::{Action, AnyFollower, AnyStore, Change, Signature, Store, Version};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_tests::{
    servers::{Postgres, Redis},
    table::Table,
};
use std::{collections::BTreeMap, sync::LazyLock, time::Duration};

/// A store, and the function that changes its values with its system's own tools.
struct Fixture {
    store: AnyStore,
    change: fn(&AnyStore, &str, Option<&str>) -> BoxFuture<'static, Result<()>>,
}

type Case = for<'a> fn(&'a Fixture) -> BoxFuture<'a, Result<()>>;

const CASES: &[(&str, Case)] = &[
    ("reading keys, or all of them", |fixture| Box::pin(reading(fixture))),
    ("following keys", |fixture| Box::pin(following(fixture, &["followed"]))),
    ("following all keys", |fixture| Box::pin(following(fixture, &[]))),
    ("changing values over the API", |fixture| Box::pin(changing(fixture))),
    ("history", |fixture| {
        Box::pin(async { Ok(fixture.store.history("read", 1).await.map(drop)?) })
    }),
];

#[tokio::test(flavor = "multi_thread")]
async fn conformance_table() {
    let embedded = Store::new(Space::new(Memory::new(world()), world()), "settings");
    let redis = |server: &Redis| {
        // A separate database, since a read of all keys returns everything in it.
        let entries = [("redisHost", &*server.address()), ("redisDB", "5")];
        let opened = component("configuration.redis", &entries, |settings, means| {
            outrigger_connectors::configuration::open("configuration.redis", settings, means)
        });
        AnyStore::External { store: opened.unwrap().unwrap(), world: world() }
    };
    let entries =
        [("connectionString", &*DATABASE.1), ("table", "settings"), ("notifyChannel", "changes")];
    let opened = component("configuration.postgresql", &entries, |settings, means| {
        outrigger_connectors::configuration::open("configuration.postgresql", settings, means)
    });
    let postgres = AnyStore::External { store: opened.unwrap().unwrap(), world: world() };
    Postgres::shared().unwrap().sql(&DATABASE.0, TABLE).unwrap();
    let systems = [
        ("embedded", Fixture { store: embedded.into(), change: set_in_embedded }),
        ("Redis", Fixture { store: redis(Redis::shared().unwrap()), change: set_in_redis }),
        ("Valkey", Fixture { store: redis(&VALKEY), change: set_in_valkey }),
        ("PostgreSQL", Fixture { store: postgres, change: set_in_postgres }),
    ];
    let mut table = Table::of("Configuration");
    for (system, fixture) in &systems {
        for (what, attempt) in CASES {
            table.note(system, what, attempt(fixture).await);
        }
    }
    table.check();
}

fn set_in_embedded(
    store: &AnyStore,
    key: &str,
    value: Option<&str>,
) -> BoxFuture<'static, Result<()>> {
    let change = match value {
        Some(value) => Change::set(key, value),
        None => Change::new(key, Action::Delete),
    };
    let store = store.clone();
    Box::pin(async move {
        store.apply(&[change], &Signature::default(), due()).await?;
        Ok(())
    })
}

fn set_in_redis(_: &AnyStore, key: &str, value: Option<&str>) -> BoxFuture<'static, Result<()>> {
    set_with_cli(Redis::shared().unwrap(), key, value)
}

static VALKEY: LazyLock<Redis> = LazyLock::new(|| Redis::valkey().unwrap());

fn set_in_valkey(_: &AnyStore, key: &str, value: Option<&str>) -> BoxFuture<'static, Result<()>> {
    set_with_cli(&VALKEY, key, value)
}

fn set_with_cli(server: &Redis, key: &str, value: Option<&str>) -> BoxFuture<'static, Result<()>> {
    let done = match value {
        Some(value) => server.cli(&["-n", "5", "SET", key, &format!("{value}||1")]),
        None => server.cli(&["-n", "5", "DEL", key]),
    };
    Box::pin(std::future::ready(done.map(drop)))
}

/// The database's name and URL.
static DATABASE: LazyLock<(String, String)> =
    LazyLock::new(|| Postgres::shared().unwrap().database().unwrap());
const TABLE: &str = "
    create table settings (key text primary key, value text, version text, metadata json);
    create function changed() returns trigger language plpgsql as $$ begin
        perform pg_notify('changes', json_build_object('data', coalesce(new, old))::text); return null;
    end $$;
    create trigger changed after insert or update or delete on settings for each row execute function changed()";

fn set_in_postgres(_: &AnyStore, key: &str, value: Option<&str>) -> BoxFuture<'static, Result<()>> {
    let sql = match value {
        Some(value) => format!(
            "insert into settings values ('{key}', '{value}', '1') on conflict (key) do update set value = '{value}'"
        ),
        None => format!("delete from settings where key = '{key}'"),
    };
    Box::pin(std::future::ready(Postgres::shared().unwrap().sql(&DATABASE.0, &sql).map(drop)))
}

async fn reading(fixture: &Fixture) -> Result<()> {
    for key in ["read", "read-too"] {
        (fixture.change)(&fixture.store, key, Some("red")).await?;
    }
    let found = fixture.store.get(&["read".to_owned(), "none".to_owned()]).await?;
    ensure!(found.len() == 1 && found["read"].value.as_deref() == Some("red"), "{found:?}");
    let all = fixture.store.get(&[]).await?;
    ensure!(all.len() == 2, "{all:?}");
    Ok(())
}

async fn following(fixture: &Fixture, keys: &[&str]) -> Result<()> {
    let keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
    let mut follower = fixture.store.follow(&keys).await?;
    for value in [Some("red"), Some("blue"), None] {
        (fixture.change)(&fixture.store, "followed", value).await?;
        let changed = next(&mut follower).await?;
        ensure!(changed["followed"].value.as_deref() == value, "{changed:?}");
    }
    Ok(())
}

async fn next(follower: &mut AnyFollower) -> Result<BTreeMap<String, Version>> {
    let soon = Deadline::after(&*world(), Duration::from_secs(5));
    within(&*world(), soon, follower.changed()).await.context("nothing is heard of a change")
}

async fn changing(fixture: &Fixture) -> Result<()> {
    let change = [Change::set("changed", "red")];
    fixture.store.apply(&change, &Signature::default(), due()).await?;
    Ok(())
}
