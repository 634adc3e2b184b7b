//! Whose each row of [this crate's tables](crate::tables) is.

use crate::{names::EngineName, tables::UNAWAITED};
use outrigger_server::ownership::{Mobility, Owned, Owner, Ownership, StoredRow};

pub(crate) fn of(mut row: StoredRow<'_>) -> Owned {
    if row.table == UNAWAITED.number() {
        // The id of a request does not show where the name of its app ends.
        return Ok(Ownership::new("workflow-requests", String::new(), Owner::Anyone)
            .with(Mobility::Annotation));
    }
    Ok(Ownership::of_app("workflows", EngineName::from_text(row.text()?).into_app().into()))
}
