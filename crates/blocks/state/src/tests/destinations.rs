//! Which store gets a pending write, by what each release has stored about it.

use super::fresh;
use crate::{AnyStore, UnconnectedStore, tables::PendingWrite};
use std::sync::Arc;

fn external(location: Option<&str>) -> AnyStore {
    AnyStore::External(Arc::new(UnconnectedStore::new(location.map(str::to_owned))))
}

#[tokio::test]
async fn a_write_stays_with_the_kind_of_its_store() {
    let (_world, store) = fresh();
    let embedded = AnyStore::from(store);
    let redis = external(Some("redis"));
    let pluggable = external(None);
    let takers = |name: &str, place, is_for_embedded| {
        let write =
            PendingWrite { store: name.to_owned(), place, is_for_embedded, ..Default::default() };
        [&embedded, &redis, &pluggable].map(|store| write.is_for("db", store))
    };
    let in_redis = redis.location_hash();

    // Release 0.3 did not name the store.
    assert_eq!(takers("", None, None), [true, true, true]);
    // Release 0.4 did not name its kind.
    assert_eq!(takers("db", None, None), [true, false, true]);
    assert_eq!(takers("db", in_redis, None), [false, true, true]);

    assert_eq!(takers("db", None, Some(true)), [true, false, false]);
    assert_eq!(takers("db", None, Some(false)), [false, true, true]);
    assert_eq!(takers("former", in_redis, Some(false)), [false, true, false]);
}
