//! Whose each row of [this crate's tables](crate::tables) is.

use crate::tables::{ALERTS, COUNTS, SLOS};
use outrigger_server::ownership::{Mobility, Owned, Owner, Ownership, StoredRow};

pub(crate) fn of(mut row: StoredRow<'_>) -> Owned {
    if row.table == COUNTS.number() {
        let _step: u64 = row.part()?;
        let _start: u64 = row.part()?;
        return Ok(Ownership::of_app("statistics", row.text()?).with(Mobility::Statistics));
    }
    if [SLOS.number(), ALERTS.number()].contains(&row.table) {
        return Ok(Ownership::new("slo", row.text()?, Owner::Anyone));
    }
    Ok(Ownership::of_store())
}
