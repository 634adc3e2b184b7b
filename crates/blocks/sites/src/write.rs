//! The writes of this site: each replaces the versions that it sees, and is appended to the log by the same commit.

use crate::{
    Row, Site, SiteError, Vector, codes,
    rows::{etag, subtotal},
    site::{Step, View, abort, rolled_back},
    tables::{Content, Entry, LAST_WRITE, Nothing, Replacement, Stored, VERSIONS},
    vector::Origin,
};
use futures_util::future::try_join_all;
use outrigger_kernel::{Deadline, logical};
use outrigger_keyspace::{Record, Tx, Write};
use outrigger_state::Refusal;
use std::collections::BTreeMap;

/// The most site ids in the context of a client, at 19 bytes each.
const CONTEXT_IDS_MAX: usize = 32;

/// A change of one row.
#[derive(Clone, Debug)]
pub(crate) struct Edit {
    pub(crate) row: Row,
    /// `None` deletes.
    pub(crate) content: Option<Content>,
    pub(crate) condition: Condition,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Nothing,
    Absent,
    Etag(String),
}

impl Site {
    /// Commits the edits of an app atomically, and returns the context that has them.
    pub(crate) async fn write(
        &self,
        edits: &[Edit],
        deadline: Deadline,
    ) -> Result<Vector, SiteError> {
        let body = |tx: Tx, view: View| async move {
            if let Some(writer) =
                self.writer(&tx, &view).await?.filter(|writer| *writer != self.settings.site)
            {
                let why = format!(
                    "the site {} is passive, and {writer} takes the writes",
                    self.settings.site
                );
                return abort(SiteError::Refused(Refusal(&codes::PASSIVE, why)));
            }

            let peers = &self.settings.peers;
            if self.settings.writer.is_some()
                && (view.state.is_restored && !peers.is_empty() || view.behind(peers).is_some())
            {
                let why = "this site is new or was restored, and must catch up with a peer to know whether it still takes the writes";
                return abort(SiteError::Refused(Refusal(&codes::PASSIVE, why.to_owned())));
            }
            self.edit(&tx, &view, edits).await.map(|()| view)
        };

        let (view, revision) = self.transact(deadline, body).await?;
        let mut context = view.client_context();
        context.add(view.id, revision);
        Ok(context)
    }

    /// Returns a context that is short and implies `context`. Each site that starts empty adds an id to it, so at times an empty
    /// write stands in for all of them.
    pub(crate) async fn shorten(&self, context: Vector) -> Vector {
        let is_long = |context: &Vector| context.revisions.len() > CONTEXT_IDS_MAX;
        if !is_long(&context) {
            return context;
        }

        let long = &context;
        let body = |tx: Tx, mut view: View| async move {
            if !long.is_within(&view.context()) {
                return abort(SiteError::link("this site was restored or reset"));
            } else if !is_long(&view.client_context()) {
                return Ok((view.client_context(), None));
            }
            self.edit(&tx, &view, &[]).await?;
            view.state.implied = view.context();
            view.state.implied.revisions.remove(&view.id);
            self.store(&tx, &view.state).await.map(|()| (Vector::default(), Some(view.id)))
        };

        match Box::pin(self.transact(self.deadline(), body)).await {
            Ok(((mut short, writer), revision)) => {
                writer.into_iter().for_each(|id| short.add(id, revision));
                short
            }
            Err(_) => context,
        }
    }

    /// Adds edits to a transaction, as one entry of the log.
    pub(crate) async fn edit(&self, tx: &Tx, view: &View, edits: &[Edit]) -> Step<()> {
        // The write could get the dot of a lost one, and the reset that the site needs would delete it.
        if self.settings.peers.iter().any(|peer| view.state.lost_writes.get(peer) == Some(&view.id))
        {
            let why = rolled_back(&self.settings.site).to_string();
            return abort(SiteError::Refused(Refusal(&codes::ROLLED_BACK, why)));
        }

        let origins = view.origins();
        let rows = self
            .rows(tx, &VERSIONS, edits.iter().map(|edit| edit.row.clone()).collect(), &origins)
            .await?;
        let mut changes = BTreeMap::new();
        let mut read = Vec::new();
        for Edit { row, content, condition } in edits {
            let live = rows.live(row);
            self.check(row, condition, &live)?;
            if content.is_some() {
                self.check_encryption(row)?;
            }

            let mut change = Replacement {
                row: row.clone(),
                replaced: Vector::default(),
                content: content.clone(),
            };
            if row.is_counter()
                && let Some(content) = &mut change.content
            {
                self.own_subtotal(
                    content,
                    live.iter().filter(|version| version.origin.id != view.id),
                )?;
            } else {
                rows.of(row).filter(|version| version.origin.id != view.id).for_each(|version| {
                    change.replaced.add(version.origin.id, version.origin.revision)
                });
            }

            // Without a condition, writes of one key at one site do not conflict.
            let checked = origins.iter().filter(|id| {
                *condition != Condition::Nothing || **id != view.id && !row.is_counter()
            });
            read.extend(checked.map(|id| self.key(&VERSIONS, row, *id)));
            changes.insert(row, change);
        }
        try_join_all(read.iter().map(|key| tx.get_raw(key))).await?;

        let now = self.space.now();
        let origin = Origin {
            id: view.id,
            revision: 0,
            site: self.settings.site.clone(),
            stamp: logical::stamp(self.world(), now).to_bits(),
        };

        for Replacement { row, replaced, content } in changes.values() {
            replaced
                .revisions
                .keys()
                .for_each(|id| tx.write(Write::Delete { key: self.key(&VERSIONS, row, *id) }));

            let key = self.key(&VERSIONS, row, view.id);
            tx.write(match content.clone() {
                Some(content) => {
                    let expires_at = content.expires_at_ms.map(outrigger_kernel::Wall);
                    Write::Put {
                        key,
                        value: Stored { origin: origin.clone(), content }.encode_record(),
                        expires_at,
                    }
                }
                None => Write::Delete { key },
            });
        }

        if changes.values().all(|change| change.content.is_none()) {
            tx.making_room();
        }
        self.append(
            tx,
            Entry { origin, changes: changes.into_values().collect(), jump: None, at_ms: 0 },
        );
        tx.put(&LAST_WRITE, &self.name, &Nothing {}, None);
        Ok(())
    }

    /// Sites merge counters by their subtotals and sets by their members, so neither is encrypted.
    fn check_encryption(&self, row: &Row) -> Step<()> {
        const WHY: &str = "counters and the members of sets are stored unencrypted";
        if self.settings.encryption.primary.is_none()
            || !(row.is_counter() || row.kind() == Row::SET)
        {
            return Ok(());
        }

        let is_refused = self.is_encrypted_only.get_or_init(|| {
            tracing::warn!(
                store = self.settings.store,
                "{WHY}: set encryptedOnly to true to refuse them, or to false"
            );
            false
        });
        if *is_refused {
            return abort(SiteError::Refused(Refusal::unsupported(format!(
                "{WHY}, and the store has encryptedOnly"
            ))));
        }
        Ok(())
    }

    fn check(&self, row: &Row, condition: &Condition, live: &[Stored]) -> Step<()> {
        match condition {
            Condition::Absent if live.is_empty() => Ok(()),
            Condition::Etag(expected) if !live.is_empty() && *expected == etag(live) => Ok(()),
            Condition::Nothing | Condition::Etag(_) if self.is_unresolved(row, live) => {
                let key = row.key.rsplit("||").next().unwrap_or_default();
                abort(SiteError::Refused(Refusal(
                    &codes::SIBLINGS,
                    format!("the key {key:?} has siblings"),
                )))
            }
            Condition::Absent | Condition::Etag(_) => abort(SiteError::Mismatch(row.key.clone())),
            Condition::Nothing => Ok(()),
        }
    }

    /// Whether these versions of a row are siblings.
    pub(crate) fn is_unresolved(&self, row: &Row, live: &[Stored]) -> bool {
        live.len() > 1 && self.has_siblings(row) && self.distinct(live.to_vec()).len() > 1
    }

    /// Whether the app has to resolve the conflicts of a row.
    pub(crate) fn has_siblings(&self, row: &Row) -> bool {
        self.settings.keeps_siblings && row.kind() == Row::STATE && !row.is_counter()
    }

    /// Turns the new sum of a counter's stripe into this site's part of it.
    fn own_subtotal<'a>(
        &self,
        content: &mut Content,
        others: impl Iterator<Item = &'a Stored>,
    ) -> Step<()> {
        let sum = self.plain(&Stored { origin: Origin::default(), content: content.clone() });
        let Ok(sum) = serde_json::from_slice::<i64>(&sum) else {
            return abort(SiteError::Refused(Refusal::unsupported("a counter is a whole number")));
        };
        *content = Content {
            data: others.map(subtotal).fold(sum, i64::wrapping_sub).to_string().into(),
            ..Content::default()
        };
        Ok(())
    }
}
