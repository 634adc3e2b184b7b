//! A site's log: appending to it, reading it, and noting how far each peer has read.

use crate::{
    Site, SiteError,
    link::Entries,
    site::Step,
    tables::{ACKNOWLEDGED, Acknowledged, Entry, FLOOR, Floor, LOG, Position},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, Record, Stamp, Tx, Write};
use prost::Message;

/// The most entries of one message.
pub(crate) const BATCH_ENTRIES_MAX: usize = 256;
/// The size after which a message ends.
pub(crate) const BATCH_BYTES: usize = 1 << 20;

/// What one read of the log returns.
pub(crate) struct LogPage {
    pub(crate) batch: Entries,
    pub(crate) has_more: bool,
}

impl Site {
    /// The entries after `position`, up to `end`. What is trimmed comes as a jump.
    pub(crate) async fn read_log(
        &self,
        tx: &Tx,
        id: u64,
        (mut position, end): (Position, Option<Stamp>),
        bytes_max: usize,
    ) -> Step<LogPage> {
        let floor = tx.peek(&FLOOR, &self.name).await?.unwrap_or_default();
        let mut entries = Vec::new();
        let mut bytes = 0;
        if position.stamp() < floor.position.stamp() {
            entries.push(Entry { jump: Some(floor.vector), ..Entry::default() });
            position = floor.position;
        }
        position.site = id;

        let page = tx
            .scan(
                &LOG.range_after(&self.name, position.stamp()),
                BATCH_ENTRIES_MAX,
                Direction::Forward,
            )
            .await?;

        for row in page.entries {
            let (_, at) = LOG.decode_key(&row.key)?;
            let entry = LOG.decode(row.value.bytes)?;
            let is_past_end = end.is_some_and(|end| at > end);
            if is_past_end || bytes > bytes_max {
                return Ok(LogPage {
                    batch: Entries { entries, position },
                    has_more: !is_past_end,
                });
            }
            position = Position::of(id, at, entry.origin.stamp);
            bytes += entry.encoded_len();
            entries.push(Entry { origin: entry.origin.stored_at(at.revision), ..entry });
        }
        Ok(LogPage { batch: Entries { entries, position }, has_more: page.more })
    }

    /// The end of the log.
    pub(crate) async fn log_end(&self, tx: &Tx, id: u64) -> Step<Position> {
        Ok(match tx.scan(&LOG.range(&self.name), 1, Direction::Backward).await?.entries.pop() {
            Some(last) => Position::of(
                id,
                LOG.decode_key(&last.key)?.1,
                LOG.decode(last.value.bytes)?.origin.stamp,
            ),
            None => Position {
                site: id,
                ..tx.peek(&FLOOR, &self.name).await?.unwrap_or_default().position
            },
        })
    }

    /// Stores what a peer has, so that the log is kept for the rest.
    pub(crate) async fn note_acknowledged(
        &self,
        peer: &str,
        id: u64,
        has: &Floor,
    ) -> Result<(), SiteError> {
        self.run(|tx, view| async move {
            view.expect(id)?;
            tx.put(
                &ACKNOWLEDGED,
                &self.and(peer.to_owned()),
                &Acknowledged { has: has.clone(), at_ms: self.space.now().0 },
                None,
            );
            tx.relaxed();
            tx.making_room();
            Ok(())
        })
        .await
    }

    pub(crate) fn append(&self, tx: &Tx, entry: Entry) {
        let value = Entry { at_ms: self.space.now().0, ..entry }.encode_record();
        tx.write(Write::PutStamped {
            prefix: LOG.start_with(&self.name),
            suffix: Bytes::new(),
            value,
            expires_at: None,
        });
    }
}
