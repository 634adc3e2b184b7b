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

/// The rows that one transaction of a merge takes.
struct MergeStep {
    /// The state of the copy for which they were chosen.
    copy: Copying,
    rows: Vec<Row>,
    /// The last of `rows`; `None` if they are all that is left.
    last: Option<Row>,
}

impl Site {
    /// The link ends with the copy, since the follower then has much to do.
    pub(crate) async fn send_copy(
        &self,
        link: &mut Link,
        peer: &str,
        id: u64,
    ) -> Result<Infallible, SiteError> {
        self.note_acknowledged(peer, id, &Floor::default()).await?;
        let end_of_log = |tx: Tx, view: View| async move {
            view.expect(id)?;
            if view.is_merging() {
                return abort(SiteError::Link(format!(
                    "the site {} is catching up itself",
                    self.settings.site
                )));
            }
            Ok(Floor { position: self.log_end(&tx, id).await?, vector: view.vector })
        };

        // Apps write while the pages are read, so the pages are of different times.
        let mut position = self.run(end_of_log).await?.position;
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

        // Replaying the log since the first page brings all of them to the same time.
        let end = self.run(end_of_log).await?;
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
        // The follower ends the link once it has merged the copy.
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

            // A merge may have changed rows, and must be finished. A copy that is only staged can be given up.
            if let Some(other) = &state.copy
                && (other.merging.is_some()
                    || other.peer != peer && now.since(Wall(other.at_ms)) < ABANDONED_AFTER)
            {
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
        // What the peer has sent before it saw the request is no part of the copy.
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
        let copy = match &mut state.copy {
            Some(copy) if copy.token == token && copy.merging.is_none() => copy,
            _ => return abort(SiteError::link("another copy has begun")),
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
                // An entry touches only the versions of its own site, and of the sites that it replaces.
                let changes = || batch.entries.iter().flat_map(|entry| &entry.changes);
                let replaced =
                    changes().flat_map(|change| change.replaced.revisions.keys().copied());
                let origins =
                    replaced.chain(batch.entries.iter().map(|entry| entry.origin.id)).collect();

                let changed = changes().map(|change| change.row.clone()).collect();
                let mut rows = self.rows(&tx, &STAGED, changed, &origins).await?;
                batch.entries.iter().for_each(|entry| rows.apply(entry));
                rows.write(&tx, None).await?;
            }
            // The peer has writes of this site that this site does not know of.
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
            let next_step = self.run(|tx, view| async move {
                let copy = match view.state.copy {
                    Some(copy) if copy.merging.is_some() => copy,
                    _ => return Ok(None),
                };

                let mut rows = Vec::new();
                let mut last = None::<Row>;
                for table in [&VERSIONS, &STAGED] {
                    let range = self.after(table, table.range(&self.name), copy.merged.as_ref());
                    let page = self.scan(&tx, table, &range, MERGED_AT_ONCE).await?;
                    last = last.into_iter().chain(page.next).min();
                    rows.extend(page.rows);
                }

                // The step ends where the shorter page does, since the rows behind that are known of one table only.
                rows.retain(|row| last.as_ref().is_none_or(|last| row <= last));
                rows.sort();
                rows.dedup();
                Ok(Some(MergeStep { copy, rows, last }))
            });

            let Some(step) = &next_step.await? else { return Ok(()) };
            self.run(|tx, view| self.merge_rows(tx, view, step)).await?;
        }
    }

    async fn merge_rows(&self, tx: Tx, view: View, step: &MergeStep) -> Step<()> {
        let MergeStep { copy, rows, last } = step;
        // Another merger may have taken this step meanwhile.
        if view.state.copy.as_ref() != Some(copy) {
            return Ok(());
        }
        let Some(theirs) = &copy.merging else { return Ok(()) };

        let origins = &view.origins();
        let is_union = Bug::MergeAsUnion.is_planted();
        let staged = self.rows(&tx, &STAGED, rows.iter().cloned().collect(), origins).await?;
        let mut local = self.rows(&tx, &VERSIONS, rows.iter().cloned().collect(), origins).await?;
        for row in rows {
            // A version that the peer has seen, and no longer has, was replaced or deleted there.
            let is_staged =
                |version: &Stored| staged.of(row).any(|other| other.origin == version.origin);
            let replaced = local.of(row).filter(|version| {
                theirs.vector.covers(&version.origin) && !is_staged(version) && !is_union
            });
            let replaced_ids: Vec<_> = replaced.map(|version| version.origin.id).collect();
            for id in replaced_ids {
                local.remove(row, id);
            }

            // Likewise, one that this site has seen must not come back.
            let is_known = local.of(row).next().is_some();
            let new: Vec<_> =
                staged.of(row).filter(|version| !view.vector.covers(&version.origin)).collect();
            for version in &new {
                local.insert(row, version.origin.clone(), version.content.clone());
            }
            if is_known && !new.is_empty() {
                local.note_conflict(row);
            }
        }
        local.write(&tx, Some(view.id)).await?;

        let mut state = view.state;
        state.conflicts += local.write_conflicts(&tx);
        state.copy =
            last.as_ref().map(|last| Copying { merged: Some(last.clone()), ..copy.clone() });
        if last.is_none() {
            state.applied.join(&theirs.vector);
            state.applied.revisions.remove(&view.id);
            state.positions.insert(copy.peer.clone(), theirs.position);
            tx.write(Write::DeleteRange { range: STAGED.range(&self.name) });
        }
        self.store(&tx, &state).await
    }
}
