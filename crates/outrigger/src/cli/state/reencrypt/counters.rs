//! Encrypts what was added to the counters of the embedded store while that had no key.

use super::super::bulk::{ATTEMPTS_MAX, WRITE_TIMEOUT, failed};
use futures_util::future::try_join_all;
use outrigger_command::failure::Failure;
use outrigger_kernel::Deadline;
use outrigger_node::state_stores::OpenStateStore;
use outrigger_state::{AnyStore, ApplyError, Store, StoredKey, Tally};

/// Returns how many counters of the app have needed it.
pub(super) async fn encrypt_all(
    name: &str,
    open: &OpenStateStore,
    is_dry_run: bool,
) -> Result<usize, Failure> {
    let (AnyStore::Embedded(store), Some(_)) = (&open.store, &open.encryption.primary) else {
        return Ok(0);
    };

    let mut count = 0;
    let mut after: Option<String> = None;
    loop {
        let keys = store.counters(name, after.as_deref()).await;
        let mut keys = keys.map_err(|error| failed(name, "read", &error))?;
        let of_app = keys.iter().filter(|key| StoredKey::parse_under(&open.prefix, key).is_some());
        let encryptions =
            Vec::from_iter(of_app.map(|key| encrypt(name, open, store, key, is_dry_run)));
        count +=
            try_join_all(encryptions).await?.into_iter().filter(|was_plain| *was_plain).count();
        after = keys.pop();
        if after.is_none() {
            return Ok(count);
        }
    }
}

/// Returns whether the counter `key` had a plain part.
async fn encrypt(
    name: &str,
    open: &OpenStateStore,
    store: &Store,
    key: &str,
    is_dry_run: bool,
) -> Result<bool, Failure> {
    for _ in 0..ATTEMPTS_MAX {
        let tally = Tally::read((&open.store, name), &open.encryption, key).await;
        let tally = tally.map_err(|error| failed(name, "read", &error))?;
        let Some((mut changes, emptied_row)) = tally.out_of_row(store, name) else {
            return Ok(false);
        };
        if is_dry_run {
            return Ok(true);
        }
        open.encryption.encrypt(&mut changes).map_err(|error| failed(name, "written", &error))?;

        let deadline = Deadline::after(&**store.space().world(), WRITE_TIMEOUT);
        match open.store.apply_with(changes, Vec::new(), vec![emptied_row], deadline).await {
            Err(ApplyError::EtagMismatch { .. }) => {}
            result => return result.map(|_| true).map_err(|error| failed(name, "written", &error)),
        }
    }
    Err(failed(name, "written", &format!("apps keep adding to the counter {key:.200?}")))
}
