//! Keys that several writers change at once.

use super::{
    PREFIX, apply, assert_rows_match, build, declare, fresh, indexed_keys, put, step, stored,
};
use crate::{
    ApplyError, Change, Declaration, Delete, Set, Store, Ttl,
    index::{Conflicts, contention},
    tables::{Entry, INDEX_DEFINITIONS, INDEX_ROWS},
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Record, TransactError, Tx, Write};
use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

async fn contended_keys(store: &Store) -> Vec<String> {
    let rows = stored(store, INDEX_DEFINITIONS.range(&())).await;
    INDEX_DEFINITIONS.decode(rows[0].value.bytes.clone()).unwrap().contended_keys
}

async fn list(store: &Store, key: &str) {
    contention::list(store, PREFIX, &[key.to_owned()]).await;
}

/// Lets all keys become quiet, and checks that the indexes are in order then.
async fn settle(store: &Store, declared: &Declaration) {
    store.space().world().sleep(Duration::from_secs(2)).await;
    assert!(step(store, declared).await);
    assert_eq!(contended_keys(store).await, [""; 0]);
    assert_rows_match(store, declared).await;
}

/// Writes the keys `calm` and `hot`. In each attempt, a rival changes `hot` between the read and the commit. Returns the attempts.
async fn write_beside_rival(store: &Store) -> u32 {
    let value = Entry { data: Bytes::from(r#"{"a": 0}"#), ..Entry::default() }.encode_record();
    let writes = &["calm", "hot"].map(|key| Write::Put {
        key: store.region().key(&format!("{PREFIX}{key}")),
        value: value.clone(),
        expires_at: None,
    });
    let conflicts = &Conflicts::default();
    let attempts = &AtomicU32::new(0);
    let body = |tx: Tx| async move {
        conflicts.begin_attempt();
        for write in writes {
            tx.write(write.clone());
        }
        store.update_indexes(&tx, PREFIX, writes, conflicts).await?;
        let attempt = attempts.fetch_add(1, Ordering::Relaxed) + 1;
        put(store, "hot", &format!(r#"{{"a": {attempt}}}"#)).await;
        Ok::<_, TransactError<ApplyError>>(())
    };

    let deadline = Deadline::after(&**store.space().world(), Duration::from_secs(30));
    store.space().transact(deadline, body).await.unwrap();
    attempts.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_a_rival_always_overtakes_succeeds() {
    let store = fresh();
    let declared = declare("shop", "a, b");
    put(&store, "last", r#"{"a": 100}"#).await;
    build(&store, &declared).await;

    assert_eq!(write_beside_rival(&store).await, 5);
    assert_eq!(contended_keys(&store).await, ["hot"]);
    assert_eq!(write_beside_rival(&store).await, 1);
    assert_eq!(indexed_keys(&store, &declared).await.unwrap(), ["calm", "last", "hot"]);
    assert_eq!(stored(&store, INDEX_ROWS.range(&())).await.len(), 6);

    settle(&store, &declared).await;
    assert_eq!(indexed_keys(&store, &declared).await.unwrap(), ["calm", "hot", "last"]);
}

#[tokio::test(start_paused = true)]
async fn a_listed_key_is_found_once_whatever_happens_to_its_entry() {
    let store = fresh();
    let declared = declare("shop", "a");
    let keys = ["deleted", "expiring", "untouched"];
    for key in keys {
        put(&store, key, r#"{"a": 1}"#).await;
    }
    build(&store, &declared).await;
    for key in keys.into_iter().chain(["absent"]) {
        list(&store, key).await;
    }
    assert_eq!(indexed_keys(&store, &declared).await.unwrap(), keys);

    let ttl = Ttl::After(Duration::from_secs(60));
    let expiring = Change::Set(Set { ttl, ..Set::new("shop||expiring", r#"{"a": 2}"#) });
    apply(&store, vec![expiring, Change::Delete(Delete::new("shop||deleted"))]).await;
    assert_eq!(indexed_keys(&store, &declared).await.unwrap(), ["expiring", "untouched"]);
    let rows = stored(&store, INDEX_ROWS.range(&())).await;
    assert!(!rows.iter().any(|row| row.key.ends_with(b"deleted")));

    assert!(step(&store, &declared).await);
    assert_eq!(contended_keys(&store).await, ["expiring"]);
    settle(&store, &declared).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_stays_listed_while_another_index_is_built() {
    let store = fresh();
    build(&store, &declare("shop", "b")).await;
    list(&store, "hot").await;

    let declared = declare("shop", "a, b");
    for round in 0.. {
        assert!(round < 100, "the build does not end");
        put(&store, "hot", &format!(r#"{{"a": {round}}}"#)).await;
        if step(&store, &declared).await {
            break;
        }
    }
    assert_eq!(contended_keys(&store).await, ["hot"]);
    assert_eq!(indexed_keys(&store, &declared).await.unwrap(), ["hot"]);
    assert_eq!(stored(&store, INDEX_ROWS.range(&())).await.len(), 2);
    settle(&store, &declared).await;
}

#[tokio::test(start_paused = true)]
async fn the_list_is_limited() {
    let store = fresh();
    let declared = declare("shop", "a");
    build(&store, &declared).await;

    let keys: Vec<_> = (0..=contention::KEYS_MAX).map(|number| number.to_string()).collect();
    contention::list(&store, PREFIX, &keys).await;
    assert_eq!(contended_keys(&store).await, keys[..contention::KEYS_MAX]);
    settle(&store, &declared).await;
}
