//! Publishes the conflicts of one app's keys, at least once each.

use crate::{
    Site, SiteError,
    tables::{ANNOUNCED, CONFLICTS, Position},
};
use outrigger_events::{NewMessage, api::Topic};
use outrigger_keyspace::{Direction, accepted::continuing};
use outrigger_server::{Host, names, trace::Trace};
use outrigger_state::KEY_SEPARATOR;
use outrigger_work::until_done;
use std::{convert::Infallible, sync::Weak};

/// The type of the events.
const CONFLICT: &str = "outrigger.state.conflict";

/// Whether a physical key is one of the app with this prefix.
pub(crate) fn is_own(key: &str, prefix: &str) -> bool {
    key.strip_prefix(prefix).is_some_and(|key| !key.contains(KEY_SEPARATOR))
}

impl Site {
    pub(crate) async fn announce(
        &self,
        host: &Weak<Host>,
        prefix: &str,
        topic: &(String, String),
    ) -> Infallible {
        let mut changes = self.space.watch(CONFLICTS.range(&self.name));
        loop {
            if !Box::pin(until_done(self.world(), "announcing conflicts", || {
                self.announce_some(host, prefix, topic)
            }))
            .await
            {
                changes.changed().await;
            }
        }
    }

    /// Returns whether there were any.
    async fn announce_some(
        &self,
        host: &Weak<Host>,
        prefix: &str,
        (broker, topic): &(String, String),
    ) -> Result<bool, SiteError> {
        let key = &self.and(prefix.to_owned());
        let (done, id) = self
            .run(|tx, view| async move {
                Ok((tx.peek(&ANNOUNCED, key).await?.unwrap_or_default(), view.id))
            })
            .await?;
        let conflicts = self
            .conflicts(&CONFLICTS.range_after(&self.name, done.stamp()), 100, Direction::Forward)
            .await?;
        let (Some((last, _)), Some(host)) = (conflicts.last(), host.upgrade()) else {
            return Ok(false);
        };
        for (at, conflict) in
            conflicts.iter().filter(|(_, conflict)| is_own(&conflict.row.key, prefix))
        {
            let mut conflict = self.described(conflict, prefix);
            if self.settings.encryption.primary.is_some() {
                // A topic is not encrypted, and other apps may read it.
                for version in &mut conflict.versions {
                    version.value = None;
                    version.base64 = None;
                }
            }

            let event_id = format!("conflict-{id:x}-{}-{}", at.revision, at.index);
            let metadata = [
                ("cloudevent.id", &*event_id),
                ("cloudevent.type", CONFLICT),
                ("cloudevent.subject", &conflict.key),
                (names::MESSAGE_ID, &event_id),
            ];

            let event = NewMessage {
                data: serde_json::to_vec(&conflict).unwrap_or_default().into(),
                content_type: names::JSON.to_owned(),
                metadata: metadata.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
                ..NewMessage::default()
            };

            let trace = Trace::root(self.world(), host.settings.sampling_rate.get());
            let publishing = async {
                let topic = Topic::find(&host, broker, topic)?;
                topic.check_subscribed()?;
                topic.publish(event, &trace, self.deadline()).await
            };
            Box::pin(continuing(publishing))
                .await
                .map_err(|fault| SiteError::link(fault.message()))?;
        }

        self.run(|tx, _| async move {
            tx.put(&ANNOUNCED, key, &Position::of(id, *last, 0), None);
            Ok(true)
        })
        .await
    }
}
