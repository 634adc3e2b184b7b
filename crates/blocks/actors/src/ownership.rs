//! Whose each row of [this crate's tables](crate::tables) is.

use crate::tables::{ACTIVATIONS, CLAIMS, INSTANCES, KEY_OWNERS, STORES, TYPES};
use outrigger_server::ownership::{Owned, Owner, Ownership, StoredRow};

pub(crate) fn of(mut row: StoredRow<'_>) -> Owned {
    let first = row.text()?;
    if [STORES.number(), KEY_OWNERS.number()].contains(&row.table) {
        return Ok(Ownership::of_app("actors", first));
    }
    if [ACTIVATIONS.number(), INSTANCES.number(), CLAIMS.number()].contains(&row.table) {
        return Ok(Ownership::of_store());
    }
    if row.table == TYPES.number() {
        let mut ownership = of_type(&row.text()?);
        ownership.user = Some(first);
        return Ok(ownership);
    }
    Ok(of_type(&first))
}

fn of_type(stored: &str) -> Ownership {
    Ownership::new("reminders", stored.to_owned(), Owner::namespace_of(stored))
}
