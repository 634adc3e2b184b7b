//! The end of a link that sends its log.

use crate::{
    Link, Site, SiteError,
    link::{Body, Hello, unexpected},
    log::{BATCH_BYTES, LogPage},
    tables::{FLOOR, Floor, LOG, Position},
};
use outrigger_kernel::{Deadline, Mono, within};
use prost::Message;
use std::{convert::Infallible, time::Duration};

/// The size of the first message. It grows with what has been sent, so that a link which keeps breaking still delivers.
const FIRST_BYTES: usize = 16 << 10;
/// The longest pause between two messages.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// The shortest pause between two reads of the log, so that under load the follower gets few, large batches.
const LINGER: Duration = Duration::from_millis(10);
/// The shortest pause between two stored acknowledgements.
const NOTE_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The longest one.
pub(crate) const NOTE_INTERVAL_MAX: Duration = Duration::from_secs(2);

impl Site {
    /// Where the log begins for a follower that has read it up to `position`; `None` if that was another log.
    async fn start(&self, id: u64, position: Position) -> Result<Option<Position>, SiteError> {
        if position.site != id {
            return Ok(Some(Position::default()));
        }
        self.run(|tx, _| async move {
            let floor = tx.peek(&FLOOR, &self.name).await?.unwrap_or_default().position;
            let entry = tx.peek(&LOG, &self.and(position.stamp())).await?;
            let is_same = position.stamp() <= floor.stamp()
                || entry.is_some_and(|entry| entry.origin.stamp == position.check);
            Ok(is_same.then_some(position))
        })
        .await
    }

    pub(crate) async fn serve(
        &self,
        link: &mut Link,
        peer: &Hello,
        id: u64,
    ) -> Result<Infallible, SiteError> {
        let world = self.world();
        let mut changes = self.space.watch(LOG.range(&self.name));
        let Body::Has(mut has) = link.receive().await? else { return Err(unexpected()) };
        let Some(mut position) = self.start(id, has.position).await? else {
            return Err(self.note_rolled_back(&peer.site, id).await);
        };
        Box::pin(self.note_in_step(&peer.site)).await?;

        let mut noted = None::<(Mono, Floor)>;
        let mut sent = None::<Mono>;
        let mut received = None;
        let mut is_fresh = true;
        let mut bytes_max = FIRST_BYTES;
        loop {
            while let Some(body) =
                if received.is_some() { received.take() } else { link.arrived()? }
            {
                match body {
                    Body::Has(newer) => {
                        has = newer;
                        is_fresh = true;
                    }
                    Body::Copy(_) => return Box::pin(self.send_copy(link, &peer.site, id)).await,
                    _ => return Err(unexpected()),
                }
            }

            let is_due = |(at, old): &(Mono, Floor)| {
                world.mono().since(*at)
                    >= if *old == has { NOTE_INTERVAL_MAX } else { NOTE_INTERVAL_MIN }
            };
            if is_fresh && noted.as_ref().is_none_or(is_due) {
                self.note_acknowledged(&peer.site, id, &has).await?;
                noted = Some((world.mono(), has.clone()));
                is_fresh = false;
            }

            let reading = self.run(|tx, view| async move {
                view.expect(id)?;
                self.read_log(&tx, id, (position, None), bytes_max).await
            });
            let LogPage { mut batch, has_more } = reading.await?;
            position = batch.position;
            batch.entries.retain(|entry| {
                (entry.jump.is_some() || entry.origin.id != peer.id)
                    && !entry.is_within(&has.vector)
            });
            if !batch.entries.is_empty()
                || sent.is_none_or(|at| world.mono().since(at) >= HEARTBEAT)
            {
                bytes_max = BATCH_BYTES.min(bytes_max + batch.encoded_len());
                link.send(Body::Entries(batch)).await?;
                sent = Some(world.mono());
            }

            if !has_more {
                world.sleep(LINGER).await;
            }

            let next = async {
                tokio::select! {
                    biased;
                    body = link.receive() => body.map(Some),
                    _ = changes.changed() => Ok(None),
                }
            };

            let until = Deadline(sent.unwrap_or(Mono(0)).plus(if has_more {
                Duration::ZERO
            } else {
                HEARTBEAT
            }));
            received = within(world, until, next).await.unwrap_or(Ok(None))?;
        }
    }
}
