//! Deleting a group.

use crate::{error::StoreError, limits::COMMIT_WITHIN, sweep::Sweeper, tables::GroupKeys};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{KeyRange, Space, TransactError, Tx, Write};

/// Deletes a group's records: first the claim, which stops its dispatcher, and then the rest, unless there is a claim
/// again. A new subscriber writes one, which keeps the group.
pub(crate) async fn forget(
    space: &Space,
    broker: &str,
    sweeper: &Sweeper,
    topic: &str,
    group: &str,
) -> Result<(), StoreError> {
    let keys = GroupKeys::new(broker, topic, group);
    let delete = |key: &Bytes| Write::Delete { key: key.clone() };
    space.write_making_room(vec![delete(&keys.claim)]).await?;

    let body = async |tx: Tx| {
        if tx.get_raw(&keys.claim).await?.is_none() {
            tx.making_room();
            for prefix in [&keys.attempts, &keys.parked, &keys.notices] {
                tx.write(Write::DeleteRange { range: KeyRange::prefix(prefix.clone()) });
            }
            tx.write(delete(&keys.members));
            tx.write(delete(&keys.ended_claim));
            tx.write(delete(&keys.cursor));
            tx.write(delete(&keys.group));
        }
        Ok::<_, TransactError<StoreError>>(())
    };

    let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
    space.transact(deadline, body).await?;
    sweeper.request(topic.into());
    Ok(())
}
