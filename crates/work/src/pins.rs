//! Pins: a backup asks that what newer commits refer to outside the store is not deleted before it has copied that.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x1380` | name of a backup | the revision up to which it has everything; expires |

use crate::Scan;
use outrigger_keyspace::{Record, Snapshot, Space, StoreFault, Table, Write};
use std::time::Duration;

const PINS: Table<(String,), Pin> = Table::new(0x1380);

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Pin {
    #[prost(uint64, tag = "1")]
    revision: u64,
}

/// Pins what is written after `revision`, for `lifetime`.
///
/// # Errors
/// When the store fails.
pub async fn set(
    space: &Space,
    name: &str,
    revision: u64,
    lifetime: Duration,
) -> Result<(), StoreFault> {
    let key = PINS.key(&(name.to_owned(),));
    let put = Write::Put {
        key,
        value: Pin { revision }.encode_record(),
        expires_at: Some(space.now().plus(lifetime)),
    };
    Ok(space.write_making_room(vec![put]).await.map(drop)?)
}

/// Removes a pin. If that fails, it expires.
pub async fn remove(space: &Space, name: &str) {
    drop(space.write(vec![Write::Delete { key: PINS.key(&(name.to_owned(),)) }]).await);
}

/// The revision after which everything is pinned; the maximum without pins.
///
/// # Errors
/// When the store cannot be read.
pub async fn pinned_after(snapshot: &dyn Snapshot) -> Result<u64, StoreFault> {
    let pins = Scan::new(snapshot, &PINS, PINS.range(&())).rows().await?;
    Ok(pins.iter().map(|pin| pin.value.revision).min().unwrap_or(u64::MAX))
}
