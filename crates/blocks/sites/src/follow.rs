//! The end of a link that applies the other's log.

use crate::{
    Link, Message, Row, Site, SiteError, Vector,
    link::{Body, Entries, Hello, unexpected},
    log::{BATCH_BYTES, BATCH_ENTRIES_MAX},
    serve::NOTE_INTERVAL_MAX,
    site::{Step, View, abort, rolled_back},
    tables::{Floor, STATE, State, VERSIONS},
};
use outrigger_kernel::{
    Deadline, Mono,
    logical::{self, HybridStamp},
    within,
};
use outrigger_keyspace::{KeyRange, Tx};
use prost::Message as _;
use std::{collections::BTreeSet, convert::Infallible, time::Duration};

/// The shortest pause between two acknowledgements.
const ACKNOWLEDGED_EVERY: Duration = Duration::from_millis(250);
/// How long a follower at a jump waits for other links to bring the next of its writes, before it asks for a copy.
const JUMP_TIMEOUT: Duration = Duration::from_secs(3);

/// How far a batch was applied.
enum Applied {
    /// With the rows that it has changed.
    Whole(Vector, BTreeSet<Row>),
    /// Up to a jump, of which the site lacks writes.
    Jump(Vector),
    /// Not at all, since a copy is being merged.
    Later,
}

impl Site {
    pub(crate) async fn follow(
        &self,
        link: &mut Link,
        peer: &Hello,
        id: u64,
    ) -> Result<Infallible, SiteError> {
        let world = self.world();
        let view = self.look().await?;
        let position = view
            .state
            .positions
            .get(&peer.site)
            .copied()
            .filter(|position| position.site == peer.id)
            .unwrap_or_default();
        link.send(Body::Has(Floor { position, vector: view.vector })).await?;

        let mut acknowledged = world.mono();
        let mut heard = None::<Mono>;
        loop {
            let Body::Entries(mut batch) = link.receive().await? else { return Err(unexpected()) };
            while batch.entries.len() < BATCH_ENTRIES_MAX
                && batch.encoded_len() < BATCH_BYTES
                && let Some(body) = link.arrived()?
            {
                let Body::Entries(Entries { entries, position }) = body else {
                    return Err(unexpected());
                };
                batch.entries.extend(entries);
                batch.position = position;
            }

            if heard.is_some_and(|at| world.mono().since(at) >= NOTE_INTERVAL_MAX) {
                self.check_alone(peer).await?;
            }

            let vector = loop {
                let batch = &batch;
                match self.run(|tx, view| self.apply(tx, view, (peer, id), batch)).await? {
                    Applied::Whole(vector, rows) => {
                        Box::pin(self.report_unseen(&rows, vector.get(id))).await?;
                        break vector;
                    }
                    Applied::Later => Box::pin(self.merge()).await?,
                    Applied::Jump(jump) if self.arrives(&jump).await? => {}
                    Applied::Jump(_) => {
                        return Box::pin(self.receive_copy(link, &peer.site, id)).await;
                    }
                }
            };

            if heard.is_none_or(|at| world.mono().since(at) >= NOTE_INTERVAL_MAX) {
                self.note_heard(&peer.site).await?;
                heard = Some(world.mono());
            }
            if world.mono().since(acknowledged) >= ACKNOWLEDGED_EVERY {
                // The other end may be busy sending, and a later acknowledgement says the same.
                drop(link.outgoing.try_send(Message {
                    body: Some(Body::Has(Floor { position: batch.position, vector })),
                }));
                acknowledged = world.mono();
            }
        }
    }

    /// Ends a link if another store has been followed under the name of its peer since its last batch.
    async fn check_alone(&self, peer: &Hello) -> Result<(), SiteError> {
        if self
            .look()
            .await?
            .state
            .positions
            .get(&peer.site)
            .is_none_or(|position| position.site == peer.id)
        {
            return Ok(());
        }
        *self.shared_name.lock() = Some((peer.site.clone(), self.world().mono()));

        let why = format!("two running sites are called {}: stop or rename one", peer.site);
        tracing::error!(store = self.settings.store, "{why}");
        Err(SiteError::Link(why))
    }

    async fn apply(
        &self,
        tx: Tx,
        view: View,
        (peer, id): (&Hello, u64),
        batch: &Entries,
    ) -> Step<Applied> {
        view.expect(id)?;
        if view.is_merging() {
            return Ok(Applied::Later);
        }

        let mut vector = view.vector.clone();
        let mut new = Vec::new();
        let mut jump = None;
        for entry in &batch.entries {
            if entry.is_within(&vector) {
                continue;
            } else if entry
                .jump
                .as_ref()
                .map_or(entry.origin.id == id, |jump| jump.get(id) > vector.get(id))
            {
                return abort(rolled_back(&self.settings.site));
            } else if entry.jump.is_some() {
                jump.clone_from(&entry.jump);
                break;
            }
            vector.add(entry.origin.id, entry.origin.revision);
            new.push(entry);
        }

        let mut state = view.state.clone();
        let changed: BTreeSet<_> =
            new.iter().flat_map(|entry| &entry.changes).map(|change| change.row.clone()).collect();
        if !new.is_empty() {
            let mut rows = self.rows(&tx, &VERSIONS, changed.clone(), &view.origins()).await?;
            for entry in new {
                logical::observe(self.world(), HybridStamp::from_bits(entry.origin.stamp));
                state.applied.add(entry.origin.id, entry.origin.revision);
                rows.apply(entry);
                self.append(&tx, entry.clone());
            }
            rows.write(&tx, Some(id)).await?;
            state.conflicts += rows.write_conflicts(&tx);
        }

        if jump.is_none() {
            state.positions.insert(peer.site.clone(), batch.position);
        }
        state.is_restored &= !peer.vector.is_within(&vector);
        if state != view.state {
            tx.get_raw(&STATE.key(&self.name)).await?;
            tx.put(&STATE, &self.name, &state, None);
        }
        Ok(jump.map_or(Applied::Whole(vector, changed), Applied::Jump))
    }

    /// Reports the conflicts of `rows` with this site's writes after the revision `seen`. Applying a batch does not depend on
    /// those, or a busy key could hold it up for ever.
    async fn report_unseen(&self, rows: &BTreeSet<Row>, seen: u64) -> Result<(), SiteError> {
        self.run(|tx, view| async move {
            if view.vector.get(view.id) == seen {
                return Ok(());
            }

            let mut versions = self.rows(&tx, &VERSIONS, rows.clone(), &view.origins()).await?;
            for row in rows {
                if versions
                    .of(row)
                    .any(|version| version.origin.id == view.id && version.origin.revision > seen)
                {
                    versions.note_conflict(row);
                }
            }

            match versions.write_conflicts(&tx) {
                0 => Ok(()),
                count => {
                    self.store(
                        &tx,
                        &State { conflicts: view.state.conflicts + count, ..view.state },
                    )
                    .await
                }
            }
        })
        .await
    }

    /// Waits while other links bring writes of `wanted`, and returns whether they have brought all.
    async fn arrives(&self, wanted: &Vector) -> Result<bool, SiteError> {
        let world = self.world();
        let mut changes = self.space.watch(KeyRange::prefix(STATE.key(&self.name)));
        let mut lacking = u128::MAX;
        let mut until = Deadline::after(world, JUMP_TIMEOUT);
        loop {
            let view = self.look().await?;
            let now = wanted
                .revisions
                .iter()
                .map(|(id, revision)| u128::from(revision.saturating_sub(view.vector.get(*id))))
                .sum();
            if now == 0 || view.is_merging() {
                return Ok(true);
            } else if now < lacking {
                lacking = now;
                until = Deadline::after(world, JUMP_TIMEOUT);
            }

            if until.expired(world.mono()) || within(world, until, changes.changed()).await.is_err()
            {
                return Ok(false);
            }
        }
    }
}
