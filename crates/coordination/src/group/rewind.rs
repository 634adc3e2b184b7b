//! Groups in a store whose time has been set back.

use super::tables::{GROUPS, GroupRow};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Direction, Space, StoreFault, TransactError, Tx};
use std::time::Duration;

const PAGE: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Ends the bursts of joins that began in the future. Their groups would assign no slot until then.
///
/// # Errors
/// When the store fails.
pub async fn repair_group_times(space: &Space) -> Result<(), StoreFault> {
    let mut rest = Some(GROUPS.range(&()));
    while let Some(range) = &rest {
        let repair = |tx: Tx| async move {
            let page = tx.scan(range, PAGE, Direction::Forward).await?;
            for entry in &page.entries {
                if GROUPS.decode(entry.value.bytes.clone())?.burst_start_ms > space.now().0 {
                    tx.put(
                        &GROUPS,
                        &GROUPS.decode_key(&entry.key)?,
                        &GroupRow::default(),
                        entry.value.expires_at,
                    );
                }
            }

            Ok::<_, TransactError<StoreFault>>(
                page.entries.last().map(|last| range.after(&last.key)),
            )
        };
        let deadline = Deadline::after(&**space.world(), TIMEOUT);
        rest = space.transact(deadline, repair).await.map_err(TransactError::into_error)?.0;
    }
    Ok(())
}
