//! The audit trail: the last actions of operators.
//!
//! An action is recorded before it is done, and its result afterwards. It is also logged, and goes on if the store does not take
//! the record: an operator must be able to open a breaker in an outage.

use crate::tables::{AUDIT, Action};
use outrigger_kernel::{Deadline, StorageName};
use outrigger_keyspace::{Direction, Level, Space, StoreFault, TransactError};
use outrigger_work::{Limit, Scan};
use std::time::Duration;

/// The number of actions that are kept.
pub(crate) const KEPT: u64 = 10_000;
/// The number of actions in a page.
const PAGE: usize = 100;
/// The longest request that is kept whole.
const REQUEST_BYTES_MAX: usize = 1_024;
/// How long an action waits for its record.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Records that `name` is about to do `operation` to `app`, which may be empty, outside the console.
pub async fn record_action(
    space: &Space,
    name: &str,
    app: StorageName,
    operation: &str,
    request: String,
) {
    let action = Action {
        time_ms: space.now().0,
        name: name.to_owned(),
        app: app.into(),
        operation: operation.to_owned(),
        request,
        status: 0,
    };
    record(space, None, action).await;
}

/// Records `action`: as a new one, or in place of the one with this `number`. Returns its number, if it was stored.
pub(crate) async fn record(space: &Space, number: Option<u64>, mut action: Action) -> Option<u64> {
    action.request.truncate(action.request.floor_char_boundary(REQUEST_BYTES_MAX));
    let action = &action;
    let recording = space.transact(Deadline::after(&**space.world(), TIMEOUT), |tx| async move {
        let number = match number {
            Some(number) => number,
            None => match tx.scan(&AUDIT.range(&()), 1, Direction::Backward).await?.entries.first()
            {
                Some(last) => AUDIT.decode_key(&last.key)?.0 + 1,
                None => 1,
            },
        };
        tx.put(&AUDIT, &(number,), action, None);
        tx.delete(&AUDIT, &(number.saturating_sub(KEPT),));
        tx.making_room();
        Ok::<_, TransactError<StoreFault>>(number)
    });

    let recorded = recording.await.map_err(TransactError::into_error);
    let Action { name, app, operation, request, .. } = action;
    match &recorded {
        Err(error) => {
            tracing::warn!(scope = "audit", name, app, operation, request, %error, "an operator's action is not in the audit trail")
        }
        Ok(_) if number.is_none() => {
            tracing::info!(scope = "audit", name, app, operation, request, "an operator acts")
        }
        Ok(_) => {}
    }
    recorded.ok().map(|(number, _)| number)
}

/// A page of the actions before the one with this number, the newest first, and whether there are earlier ones.
pub(crate) async fn page(
    space: &Space,
    before: u64,
) -> Result<(Vec<(u64, Action)>, bool), StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let range = outrigger_keyspace::KeyRange::new(AUDIT.key(&(0,)), AUDIT.key(&(before.max(1),)));
    let mut scan =
        Scan::new(&*snapshot, &AUDIT, range).backward().limit(Limit { rows: PAGE, ..Limit::NONE });
    let rows = scan.rows().await?;
    Ok((rows.into_iter().map(|row| (row.key.0, row.value)).collect(), scan.has_more()))
}
