//! Catching up by a copy, for a site that is new or that the log has left behind.
//!
//! 1. The peer's versions are staged page by page, and its log since the first page is replayed on them. That gives its state at one
//!    vector.
//! 2. That vector is logged as a jump, which others pass only if they cover it.
//! 3. The staged versions are merged page by page, while apps write and no log is applied. A version stays unless one side has seen its
//!    dot and lacks it.
//! 4. The vectors are joined.

use crate::{
    Link, Row, Site, SiteError,
    link::{Body, Versions, unexpected},
    log::{BATCH_BYTES, BATCH_ENTRIES_MAX, LogPage},
    site::{Step, View, abort, rest_after, rolled_back},
    tables::{Copying, Entry, Floor, STAGED, Stored, VERSIONS},
    vector::Origin,
};
use outrigger_kernel::{Wall, logical};
use outrigger_keyspace::{Direction, Record, Tx, Write};
use outrigger_work::planted::Bug;
use std::{convert::Infallible, time::Duration};

/// After how long a silence a copy from another peer may begin.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(15);
/// The most rows of one step of a merge.
const MERGED_AT_ONCE: usize = 128;

impl Site {
    /// The link ends with the copy, since the follower then has much to do.
    pub(crate) async fn send_copy(
        &self,
        link: &mut Link,
        peer: &str,
        id: u64,
    ) -> Result<Infallible, SiteError> {
        self.note_acknowledged(peer, id, &Floor::default()).await?;
        let moment = |tx: Tx, view: View| async move {
            view.expect(id)?;
            if view.is_merging() {
                return abort(SiteError::Link(format!(
                    "the site {} is catching up itself",
                    self.settings.site
                )));
            }
            Ok(Floor { position: self.log_end(&tx, id).await?, vector: view.vector })
        };

        let mut position = self.run(moment).await?.position;
        let mut rest = Some(VERSIONS.range(&self.name));
        link.send(Body::Copy(true)).await?;
        while let Some(range) = &rest {
            let page = self
                .run(|tx, _| async move {
                    Ok(tx.scan(range, BATCH_ENTRIES_MAX, Direction::Forward).await?)
                })
                .await?;
            rest = rest_after(range, &page);

            let mut sent = Versions::default();
            for row in page.entries {
                let (_, kind, key, member, _) = VERSIONS.decode_key(&row.key)?;
                let stored = VERSIONS.decode(row.value.bytes)?;
                sent.rows.push(Row { kind: kind.into(), key, member });
                sent.versions
                    .push(Stored { origin: stored.origin.stored_at(row.value.revision), ..stored });
            }
            link.send(Body::Versions(sent)).await?;
        }

        let end = self.run(moment).await?;
        let mut has_more = !Bug::CopyWithoutReplay.is_planted();
        while has_more {
            let span = (position, Some(end.position.stamp()));
            let batch;
            LogPage { batch, has_more } = self
                .run(|tx, view| async move {
                    view.expect(id).and(self.read_log(&tx, id, span, BATCH_BYTES).await)
                })
                .await?;
            if batch.entries.iter().any(|entry| entry.jump.is_some()) {
                return Err(SiteError::link("the log has a gap since the copy began"));
            }
            position = batch.position;
            link.send(Body::Entries(batch)).await?;
        }

        link.send(Body::Copied(end)).await?;
        loop {
            link.receive().await?;
        }
    }

    pub(crate) async fn receive_copy(
        &self,
        link: &mut Link,
        peer: &str,
        id: u64,
    ) -> Result<Infallible, SiteError> {
        let token = self.world().random();
        self.run(|tx, view| async move {
            let now = self.space.now();
            let mut state = view.state;
            let is_running = |copy: &&Copying| {
                copy.merging.is_some()
                    || copy.peer != peer && now.since(Wall(copy.at_ms)) < ABANDONED_AFTER
            };
            if let Some(other) = state.copy.as_ref().filter(is_running) {
                return abort(SiteError::Link(format!(
                    "this site is catching up with {}",
                    other.peer
                )));
            }

            state.copy =
                Some(Copying { peer: peer.to_owned(), token, at_ms: now.0, ..Copying::default() });
            tx.write(Write::DeleteRange { range: STAGED.range(&self.name) });
            self.store(&tx, &state).await
        })
        .await?;
        tracing::info!(
            store = self.settings.store,
            peer,
            "the log of a site does not reach back far enough; copying its data"
        );
        link.send(Body::Copy(true)).await?;
        while !matches!(link.receive().await?, Body::Copy(_)) {}

        loop {
            let body = &link.receive().await?;
            self.run(|tx, view| self.stage(tx, view, id, token, body)).await?;
            self.note_heard(peer).await?;
            if matches!(body, Body::Copied(_)) {
                self.merge().await?;
                return Err(SiteError::link("a copy is complete"));
            }
        }
    }

    async fn stage(&self, tx: Tx, view: View, id: u64, token: u64, body: &Body) -> Step<()> {
        view.expect(id)?;
        let mut state = view.state;
        let now = self.space.now();
        let Some(copy) =
            state.copy.as_mut().filter(|copy| copy.token == token && copy.merging.is_none())
        else {
            return abort(SiteError::link("another copy has begun"));
        };
        copy.at_ms = now.0;
        match body {
            Body::Versions(Versions { rows, versions }) => {
                for (row, version) in rows.iter().zip(versions) {
                    let key = self.key(&STAGED, row, version.origin.id);
                    let expires_at = version.content.expires_at_ms.map(Wall);
                    tx.write(Write::Put { key, value: version.encode_record(), expires_at });
                }
            }
            Body::Entries(batch) => {
                let changes = || batch.entries.iter().flat_map(|entry| &entry.changes);
                let replaced =
                    changes().flat_map(|change| change.replaced.revisions.keys().copied());
                let origins =
                    replaced.chain(batch.entries.iter().map(|entry| entry.origin.id)).collect();
                let mut rows = self
                    .rows(
                        &tx,
                        &STAGED,
                        changes().map(|change| change.row.clone()).collect(),
                        &origins,
                    )
                    .await?;
                batch.entries.iter().for_each(|entry| rows.apply(entry));
                rows.write(&tx, None).await?;
            }
            Body::Copied(end) if end.vector.get(id) > view.vector.get(id) => {
                return abort(rolled_back(&self.settings.site));
            }
            Body::Copied(end) => {
                copy.merging = Some(end.clone());
                let origin = Origin {
                    stamp: logical::stamp(self.world(), now).to_bits(),
                    ..Origin::default()
                };
                if !Bug::CopyWithoutJump.is_planted() {
                    self.append(
                        &tx,
                        Entry { origin, jump: Some(end.vector.clone()), ..Entry::default() },
                    );
                }
            }
            _ => return abort(unexpected()),
        }
        self.store(&tx, &state).await
    }

    /// Merges the staged copy, if there is one. Several may do that at once.
    pub(crate) async fn merge(&self) -> Result<(), SiteError> {
        loop {
            // In a transaction of its own, since a scan conflicts with every write in its range.
            let next_rows = self.run(|tx, view| async move {
                let Some(copy) = view.state.copy.filter(|copy| copy.merging.is_some()) else {
                    return Ok(None);
                };

                let mut rows = Vec::new();
                let mut last = None::<Row>;
                for table in [&VERSIONS, &STAGED] {
                    let range = self.after(table, table.range(&self.name), copy.merged.as_ref());
                    let page = self.scan(&tx, table, &range, MERGED_AT_ONCE).await?;
                    last = last.into_iter().chain(page.next).min();
                    rows.extend(page.rows);
                }
                rows.retain(|row| last.as_ref().is_none_or(|last| row <= last));
                rows.sort();
                rows.dedup();
                Ok(Some((copy, rows, last)))
            });
            let Some((copy, rows, last)) = &next_rows.await? else { return Ok(()) };
            self.run(|tx, view| self.merge_rows(tx, view, copy, (rows, last.as_ref()))).await?;
        }
    }

    /// `last` is the last of `rows`; `None` if they are all that is left.
    async fn merge_rows(
        &self,
        tx: Tx,
        view: View,
        copy: &Copying,
        (rows, last): (&[Row], Option<&Row>),
    ) -> Step<()> {
        if view.state.copy.as_ref() != Some(copy) {
            return Ok(());
        }
        let Some(theirs) = &copy.merging else { return Ok(()) };

        let origins = &view.origins();
        let is_union = Bug::MergeAsUnion.is_planted();
        let staged = self.rows(&tx, &STAGED, rows.iter().cloned().collect(), origins).await?;
        let mut local = self.rows(&tx, &VERSIONS, rows.iter().cloned().collect(), origins).await?;
        for row in rows {
            let is_staged =
                |version: &Stored| staged.of(row).any(|other| other.origin == version.origin);
            let replaced = local.of(row).filter(|version| {
                theirs.vector.covers(&version.origin) && !is_staged(version) && !is_union
            });
            let replaced_ids: Vec<_> = replaced.map(|version| version.origin.id).collect();
            for id in replaced_ids {
                local.remove(row, id);
            }

            let is_known = local.of(row).next().is_some();
            let new: Vec<_> =
                staged.of(row).filter(|version| !view.vector.covers(&version.origin)).collect();
            new.iter().for_each(|version| {
                local.insert(row, version.origin.clone(), version.content.clone())
            });
            if is_known && !new.is_empty() {
                local.check(row);
            }
        }
        local.write(&tx, Some(view.id)).await?;

        let mut state = view.state;
        state.conflicts += local.report(&tx);
        state.copy = last.map(|last| Copying { merged: Some(last.clone()), ..copy.clone() });
        if last.is_none() {
            state.applied.join(&theirs.vector);
            state.applied.revisions.remove(&view.id);
            state.positions.insert(copy.peer.clone(), theirs.position);
            tx.write(Write::DeleteRange { range: STAGED.range(&self.name) });
        }
        self.store(&tx, &state).await
    }
}
