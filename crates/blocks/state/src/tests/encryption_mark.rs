//! Which runtimes may write to a store that is marked as encrypted.

use super::{apply, fresh, soon};
use crate::{
    AnyStore, ApplyError, Change, Encryption, EncryptionKey, EncryptionMark, ExternalStore,
    GetError, Item, Listing, Set, Store, encryption_mark::Roster,
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::StoreFault;
use parking_lot::Mutex;
use std::sync::Arc;

fn keys() -> Encryption {
    Encryption { primary: EncryptionKey::from_hex("k", &"ab".repeat(16)), ..Encryption::default() }
}

fn mark(store: &Store, encryption: Encryption, prefix: &str, name: &str) -> EncryptionMark {
    let world = Arc::clone(store.space().world());
    EncryptionMark::new(world, store.clone().into(), encryption, prefix.to_owned(), name)
}

async fn writes_without_keys(store: &Store, prefix: &str, name: &str) -> bool {
    mark(store, Encryption::default(), prefix, name).before_write(soon(store)).await.is_ok()
}

/// A store that is down. If it has shards, those have the mark.
#[derive(Default)]
struct Down(Mutex<Option<Vec<AnyStore>>>);

fn down<T: 'static, E: From<StoreFault> + 'static>() -> BoxFuture<'static, Result<T, E>> {
    Box::pin(async { Err(StoreFault::Unavailable("down".to_owned()).into()) })
}

impl ExternalStore for Down {
    fn get_many<'a>(
        &'a self,
        _: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        down()
    }
    fn apply(&self, _: Vec<Change>, _: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        down()
    }
    fn list<'a>(
        &'a self,
        _: &'a str,
        _: Option<&'a str>,
        _: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        down()
    }
    fn places_of_mark(&self) -> Option<Vec<AnyStore>> {
        self.0.lock().clone()
    }
    fn capabilities(&self) -> &'static [&'static str] {
        &[]
    }
}

#[tokio::test(start_paused = true)]
async fn the_mark_is_of_one_prefix_and_component() {
    for prefix in ["shop||", ""] {
        let (_world, store) = fresh();
        let own = mark(&store, keys(), prefix, "db");
        own.before_write(soon(&store)).await.unwrap();
        let key = store.list("", None, 1).await.unwrap().entries.remove(0).key;
        assert_eq!(key, format!("{prefix}||encrypted:db"));
        assert!(EncryptionMark::owns(&key));
        assert!(!EncryptionMark::owns(&format!("{prefix}encrypted:db")));

        assert!(!writes_without_keys(&store, prefix, "db").await);
        assert!(writes_without_keys(&store, "till||", "db").await);
        assert!(writes_without_keys(&store, prefix, "other").await);
        own.remove(soon(&store)).await.unwrap();
        assert!(writes_without_keys(&store, prefix, "db").await);
    }
}

#[tokio::test(start_paused = true)]
async fn encrypted_values_without_a_mark_are_found() {
    let (_world, store) = fresh();
    let mut changes = vec![Change::Set(Set::new("shop||card", "1"))];
    keys().encrypt(&mut changes).unwrap();
    apply(&store, changes).await.unwrap();
    assert!(!writes_without_keys(&store, "shop||", "db").await);
    assert!(writes_without_keys(&store, "", "db").await);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_down_is_asked_again_and_one_shard_is_enough() {
    let (world, shard) = fresh();
    let store = Arc::new(Down::default());
    let of = |encryption: Encryption, prefix: &str| {
        let encryption = Encryption { is_external: true, ..encryption };
        let store = AnyStore::External(store.clone());
        EncryptionMark::new(world.clone(), store, encryption, prefix.to_owned(), "db")
    };
    let with_keys = of(keys(), "shop||");
    let without_keys = of(Encryption::default(), "shop||");
    let other_app = of(Encryption::default(), "till||");
    let deadline = soon(&shard);
    with_keys.before_write(deadline).await.unwrap();
    assert_eq!(with_keys.unset_key(), Some("shop||||encrypted:db"));

    for mark in [&without_keys, &other_app] {
        assert!(matches!(mark.before_write(deadline).await, Err(ApplyError::Store(_))));
        assert!(!mark.refuses_writes());
    }

    let shards = vec![AnyStore::External(Arc::new(Down::default())), shard.into()];
    *store.0.lock() = Some(shards);
    with_keys.before_write(deadline).await.unwrap();
    assert_eq!(with_keys.unset_key(), None);
    assert!(matches!(without_keys.before_write(deadline).await, Err(ApplyError::Refused(_))));
    other_app.before_write(deadline).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_flush_encrypts_pending_values_once() {
    let (_world, store) = fresh();
    let own = mark(&store, keys(), "", "db");
    let mut changes = [Change::Set(Set::new("card", "1"))];
    own.before_flush(&mut changes, soon(&store)).await.unwrap();
    assert!(matches!(&changes[0], Change::Set(set) if set.data.ends_with(b"||k")));
    let once = changes.clone();
    own.before_flush(&mut changes, soon(&store)).await.unwrap();
    assert_eq!(changes, once);
}

#[tokio::test(start_paused = true)]
async fn running_runtimes_follow_the_mark() {
    let (_world, store) = fresh();
    let plain = mark(&store, Encryption::default(), "shop||", "db");
    let encrypting = mark(&store, keys(), "shop||", "db");
    plain.before_write(soon(&store)).await.unwrap();
    encrypting.before_write(soon(&store)).await.unwrap();
    encrypting.remove(soon(&store)).await.unwrap();

    store.space().world().sleep(std::time::Duration::from_secs(11)).await;
    encrypting.before_write(soon(&store)).await.unwrap();
    assert!(!plain.allows_writes());
    assert!(plain.before_write(soon(&store)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_renamed_component_finds_the_mark_of_its_former_name() {
    let (_world, store) = fresh();
    let first_of = |encryption, app: &str, names: &[&str]| {
        let components = names.iter().map(|it| (*it).to_owned()).collect();
        let roster = Roster { app_id: app.to_owned(), own: names[0].to_owned(), components };
        mark(&store, Encryption { is_external: true, ..encryption }, "", names[0])
            .with_roster(roster)
    };
    first_of(keys(), "shop", &["cards", "plain"]).before_write(soon(&store)).await.unwrap();
    for (app, names, is_allowed) in [
        ("shop", &["renamed", "plain"][..], false),
        ("shop", &["renamed", "cards"], true),
        ("shop", &["added", "cards", "plain"], true),
        ("shop", &["plain"], true),
        ("till", &["other"], true),
    ] {
        let written = first_of(Encryption::default(), app, names).before_write(soon(&store)).await;
        assert_eq!(written.is_ok(), is_allowed, "{app} {names:?}");
    }
}
