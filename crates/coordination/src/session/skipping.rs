//! Sessions in a test runtime, whose wall clock jumps. Their owners renew them in real time, so they must expire in real time.

use super::{Sessions, tables::SESSIONS};
use outrigger_keyspace::{Direction, Level, Record, Space, StoreFault, Write};
use std::time::Duration;

impl Sessions {
    /// Postpones the expiry of the sessions in `space` by `jump`, if `has_owner` holds for their id. Nothing else may run between
    /// this call and the jump.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn prepare_jump(
        space: &Space,
        jump: Duration,
        has_owner: impl Fn(&str) -> bool,
    ) -> Result<(), StoreFault> {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let mut range = SESSIONS.range(&());
        loop {
            let page = snapshot.scan(&range, super::RENEWED_PER_COMMIT, Direction::Forward).await?;
            let Some(last) = page.entries.last() else { return Ok(()) };
            range = range.after(&last.key);

            let mut writes = Vec::new();
            for entry in page.entries {
                let (_, id) = SESSIONS.decode_key(&entry.key)?;
                let mut row = SESSIONS.decode(entry.value.bytes)?;
                if row.token == 0 {
                    row.token = entry.value.revision;
                }

                if has_owner(&id) && entry.value.expires_at > Some(space.now()) {
                    let expires_at = entry.value.expires_at.map(|at| at.plus(jump));
                    writes.push(Write::Put {
                        key: entry.key,
                        value: row.encode_record(),
                        expires_at,
                    });
                }
            }

            if !writes.is_empty() {
                space.write(writes).await?;
            }
        }
    }
}
