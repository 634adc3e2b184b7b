//! [`History`]: what the pods of an app tell later ones about the components that they have left.

pub use crate::tables::History;

use crate::tables::HISTORIES;
use outrigger_kernel::{BoxFuture, Deadline, StorageName};
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx};

/// How many released queues of an app are remembered.
const RELEASED_MAX: usize = 128;

impl History {
    /// The history of `app`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn read(space: &Space, app: &StorageName) -> Result<Self, StoreFault> {
        let key = HISTORIES.key(&(app.clone(),));
        let value = space.snapshot(Level::Linearizable).await?.get(&key).await?;
        Ok(value.map(|row| HISTORIES.decode(row.bytes)).transpose()?.unwrap_or_default())
    }

    /// Changes the history of `app`, and returns it. Without a change, nothing is written.
    pub fn update<'a>(
        space: &'a Space,
        app: &'a StorageName,
        deadline: Deadline,
        change: &'a (dyn Fn(&mut Self) + Sync),
    ) -> BoxFuture<'a, Result<Self, StoreFault>> {
        Box::pin(async move {
            let key = &(app.clone(),);
            let update = |tx: Tx| async move {
                let before =
                    tx.get(&HISTORIES, key).await?.map(|(history, _)| history).unwrap_or_default();
                let mut after = before.clone();
                change(&mut after);
                if after != before {
                    tx.put(&HISTORIES, key, &after, None);
                    tx.making_room();
                }
                Ok::<_, TransactError<StoreFault>>(after)
            };
            Ok(space.transact(deadline, update).await.map_err(TransactError::into_error)?.0)
        })
    }

    /// Notes that the app goes on without the queue `id`.
    pub fn release(&mut self, id: &str) {
        self.released.retain(|released| released != id);
        self.released.push(id.to_owned());
        if self.released.len() > RELEASED_MAX {
            self.released.remove(0);
        }
    }
}
