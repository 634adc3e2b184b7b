//! What one runtime of a site does besides its links: trimming the log, finishing a merge, and handing writes over.
//!
//! The writer of a store is a replicated row. A site that wants to be promoted writes a request, and the writer answers it with its
//! last write. So when the answer arrives, everything before it has.

use crate::{
    Site, SiteError, codes,
    copy::ABANDONED_AFTER,
    site::{View, abort},
    tables::{ACKNOWLEDGED, Content, FLOOR, Floor, LOG, Position, STAGED, State},
    write::{Condition, Edit},
    writer::role,
};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Direction, KeyRange, Write};
use outrigger_state::Refusal;
use outrigger_work::until_done;
use std::{convert::Infallible, time::Duration};

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// How long the log keeps what all peers have, for the links that are still reading it.
const KEPT_AT_LEAST: Duration = Duration::from_secs(5);
/// How long a request for promotion stands.
const REQUEST_LIFETIME: Duration = Duration::from_secs(20);

fn naming(row: &str, site: Option<&str>, expires_at: Option<Wall>) -> Edit {
    let content = site.map(|site| Content {
        data: site.to_owned().into(),
        content_type: None,
        expires_at_ms: expires_at.map(|at| at.0),
    });
    Edit { row: role(row), content, condition: Condition::Nothing }
}

impl Site {
    /// Does the upkeep for ever. One runtime of a site is enough, and more do no harm.
    pub async fn keep_up(&self) -> Infallible {
        loop {
            let round = || async {
                self.merge().await?;
                self.hand_over().await?;
                self.drop_abandoned_copy().await?;
                self.trim().await
            };
            if !Box::pin(until_done(self.world(), "replicated state", round)).await {
                self.world().sleep(PAUSE).await;
            }
        }
    }

    /// Returns whether there may be more to trim.
    async fn trim(&self) -> Result<bool, SiteError> {
        let finding = self.run(|tx, view| async move {
            let now = self.space.now();
            let mut has = Vec::new();
            for peer in &self.settings.peers {
                has.push(
                    tx.peek(&ACKNOWLEDGED, &self.and(peer.clone()))
                        .await?
                        .unwrap_or_default()
                        .has
                        .vector,
                );
            }

            let page = tx.scan(&LOG.range(&self.name), 1_000, Direction::Forward).await?;
            let mut floor = None::<Floor>;
            for row in page.entries {
                let (_, at) = LOG.decode_key(&row.key)?;
                let mut entry = LOG.decode(row.value.bytes)?;
                entry.origin = entry.origin.stored_at(at.revision);
                let age = now.since(Wall(entry.at_ms));
                if age < self.settings.keep_log
                    && (age < KEPT_AT_LEAST || !has.iter().all(|vector| entry.is_within(vector)))
                {
                    return Ok((view.id, floor, false));
                }

                let floor = floor.get_or_insert_default();
                floor.position = Position::of(view.id, at, entry.origin.stamp);
                match &entry.jump {
                    Some(jump) => floor.vector.join(jump),
                    None => floor.vector.add(entry.origin.id, entry.origin.revision),
                }
            }
            Ok((view.id, floor, page.more))
        });
        let (id, Some(trimmed), has_more) = &finding.await? else { return Ok(false) };
        self.run(|tx, view| async move {
            let mut floor =
                tx.get(&FLOOR, &self.name).await?.map(|(floor, _)| floor).unwrap_or_default();
            if view.id == *id && floor.position.stamp() < trimmed.position.stamp() {
                floor.position = trimmed.position;
                floor.vector.join(&trimmed.vector);
                let end = LOG.range_after(&self.name, floor.position.stamp()).start;
                tx.write(Write::DeleteRange {
                    range: KeyRange::new(LOG.range(&self.name).start, end),
                });
                tx.put(&FLOOR, &self.name, &floor, None);
                tx.making_room();
            }
            Ok(*has_more)
        })
        .await
    }

    async fn drop_abandoned_copy(&self) -> Result<(), SiteError> {
        self.run(|tx, View { mut state, .. }| async move {
            if state
                .copy
                .take_if(|copy| {
                    copy.merging.is_none()
                        && self.space.now().since(Wall(copy.at_ms)) > 8 * ABANDONED_AFTER
                })
                .is_some()
            {
                tx.write(Write::DeleteRange { range: STAGED.range(&self.name) });
                tx.making_room();
                self.store(&tx, &state).await?;
            }
            Ok(())
        })
        .await
    }

    async fn hand_over(&self) -> Result<(), SiteError> {
        self.run(|tx, view| async move {
            if self.writer(&tx, &view).await?.as_ref() == Some(&self.settings.site)
                && let Some(next) = self.named(&tx, &view, &role("request")).await?
            {
                self.edit(
                    &tx,
                    &view,
                    &[naming("writer", Some(&next), None), naming("request", None, None)],
                )
                .await?;
            }
            Ok(())
        })
        .await
    }

    /// Makes this site the writer: once the old one has handed over, or with `is_forced` at once. Returns the old one.
    ///
    /// # Errors
    /// If all sites take writes, or the old writer does not answer in time.
    pub async fn promote(&self, is_forced: bool) -> Result<String, SiteError> {
        let this_site = &self.settings.site;
        let world = self.world();
        let asking = self.run(|tx, view| async move {
            let Some(old) = self.writer(&tx, &view).await? else {
                return abort(SiteError::Refused(Refusal::unsupported(
                    "every site takes writes: the setting writer names none",
                )));
            };
            if is_forced {
                let first_met = Default::default();
                self.store(&tx, &State { is_restored: false, first_met, ..view.state.clone() })
                    .await?;
            }

            let until = (!is_forced).then(|| self.space.now().plus(REQUEST_LIFETIME));
            if old != *this_site {
                self.edit(
                    &tx,
                    &view,
                    &[naming(if is_forced { "writer" } else { "request" }, Some(this_site), until)],
                )
                .await?;
            }
            Ok(old)
        });

        let old = asking.await?;
        let until = Deadline::after(world, REQUEST_LIFETIME + 4 * PAUSE);
        while self.run(|tx, view| async move { self.writer(&tx, &view).await }).await?.as_ref()
            != Some(this_site)
        {
            if until.expired(world.mono()) {
                return Err(SiteError::Refused(Refusal(
                    &codes::NO_HAND_OVER,
                    format!("the hand-over of {old} has not arrived"),
                )));
            }
            world.sleep(PAUSE / 10).await;
        }
        Ok(old)
    }
}
