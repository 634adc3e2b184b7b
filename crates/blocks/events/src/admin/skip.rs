//! Lets a group go on without a message at which it keeps failing.

use super::replay::GroupError;
use crate::{
    broker::Broker,
    error::StoreError,
    groups::parked::remove_parked,
    names::check_name,
    tables::{GroupKeys, parse_id, stamped},
};
use outrigger_keyspace::KeyRange;

impl Broker {
    /// Has `group` go on without the failing message `id`. Returns whether it was waiting for a retry of that.
    ///
    /// # Errors
    /// See [`GroupError`].
    pub async fn skip(&self, topic: &str, group: &str, id: &str) -> Result<bool, GroupError> {
        check_name("topic", topic)?;
        check_name("group", group)?;
        let stamp = parse_id(id).ok_or_else(|| GroupError::NoId(id.to_owned()))?;
        let keys = GroupKeys::new(self.name(), topic, group);
        let row = KeyRange::prefix(stamped(&keys.attempts, stamp));
        let removed =
            remove_parked(self.space(), &keys, row, |_, attempts| attempts.failed > 0).await;
        Ok(removed.map_err(StoreError::from)?)
    }
}
