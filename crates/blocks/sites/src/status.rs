//! What an operator sees of a site: its peers, their lag, and the conflicts.

use crate::{
    Row, Site, SiteError,
    log::BATCH_BYTES,
    messages::{PeerStatus, SiteConflict, SiteStatus, SiteVersion},
    site::Step,
    tables::{ACKNOWLEDGED, CONFLICTS, Conflict, HEARD, Position, Stored},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use outrigger_kernel::{Wall, logical::HybridStamp};
use outrigger_keyspace::{Direction, KeyRange, Stamp, Tx};
use outrigger_resources::json::Json;
use outrigger_server::clock::rfc3339;
use std::time::Duration;

/// A direction of a link that has been silent for this long is down.
const CONNECTED_WITHIN: Duration = Duration::from_secs(10);

impl Site {
    pub(crate) async fn status(&self) -> Result<SiteStatus, SiteError> {
        self.run(|tx, view| async move {
            let mut peers = Vec::new();
            for peer in &self.settings.peers {
                peers.push(self.peer(&tx, view.id, peer).await?);
            }

            Ok(SiteStatus {
                site: self.settings.site.clone(),
                writer: self.writer(&tx, &view).await?,
                catching_up_with: view
                    .state
                    .copy
                    .as_ref()
                    .map(|copy| &copy.peer)
                    .or(view.behind(&self.settings.peers))
                    .cloned(),
                conflicts: view.state.conflicts,
                peers,
            })
        })
        .await
    }

    async fn peer(&self, tx: &Tx, id: u64, name: &str) -> Step<PeerStatus> {
        let key = &self.and(name.to_owned());
        let now = self.space.now();
        let heard = tx.peek(&HEARD, key).await?.unwrap_or_default();
        let acknowledged = tx.peek(&ACKNOWLEDGED, key).await?.unwrap_or_default();
        let has = acknowledged.has;
        let at_ms = heard.at_ms.min(acknowledged.at_ms);
        let position = if has.position.site == id { has.position } else { Position::default() };
        let batch = self.read_log(tx, id, (position, None), BATCH_BYTES).await?.batch;
        let oldest = batch.entries.iter().find(|entry| !entry.is_within(&has.vector));

        // Of what is trimmed, only the time of the last acknowledgement is known.
        let since = oldest
            .map(|entry| Some(entry.at_ms).filter(|at| *at > 0).unwrap_or(acknowledged.at_ms))
            .filter(|at| *at > 0);
        let is_connected = now.since(Wall(at_ms)) < CONNECTED_WITHIN;
        let cause = match heard.cause {
            cause if !cause.is_empty() => cause,
            _ if heard.at_ms == 0 => "it has not connected".to_owned(),
            _ => "it has confirmed nothing lately; a large write or a copy may be under way"
                .to_owned(),
        };

        Ok(PeerStatus {
            site: name.to_owned(),
            connected: is_connected,
            last_contact: (at_ms > 0).then(|| rfc3339(Wall(at_ms))),
            up_to_date: oldest.is_none(),
            lag_ms: since.map_or(0, |at| now.0.saturating_sub(at)),
            cause: (!is_connected).then_some(cause),
        })
    }

    /// Up to `limit` conflicts of `range`.
    pub(crate) async fn conflicts(
        &self,
        range: &KeyRange,
        limit: usize,
        direction: Direction,
    ) -> Result<Vec<(Stamp, Conflict)>, SiteError> {
        let page =
            self.run(|tx, _| async move { Ok(tx.scan(range, limit, direction).await?) }).await?;
        page.entries
            .into_iter()
            .map(|entry| {
                Ok((CONFLICTS.decode_key(&entry.key)?.1, CONFLICTS.decode(entry.value.bytes)?))
            })
            .collect()
    }

    pub(crate) fn shown(&self, version: &Stored) -> SiteVersion {
        let data = self.plain(version);
        let value =
            (!data.is_empty() && std::str::from_utf8(&data).is_ok()).then(|| Json::or_text(&data));
        let is_json = value.is_some() && serde_json::from_slice::<Json>(&data).is_ok();
        SiteVersion {
            site: version.origin.site.clone(),
            written_at: rfc3339(HybridStamp::from_bits(version.origin.stamp).wall()),
            value,
            base64: (!data.is_empty() && !is_json).then(|| STANDARD.encode(&data)),
        }
    }

    /// A conflict as the app with this key prefix sees it. The keys of other apps keep their prefix.
    pub(crate) fn described(&self, conflict: &Conflict, prefix: &str) -> SiteConflict {
        let Conflict { row, versions, at_ms } = conflict;
        SiteConflict {
            key: row.key.strip_prefix(prefix).unwrap_or(&row.key).to_owned(),
            field: (row.kind() == Row::MAP).then(|| row.member.clone()),
            seen_by: self.settings.site.clone(),
            seen_at: rfc3339(Wall(*at_ms)),
            versions: versions.iter().map(|version| self.shown(version)).collect(),
        }
    }
}
