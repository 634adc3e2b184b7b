//! What the apps of a broker want its topics to keep of the handled messages, and of dead letters.
//!
//! Every process sweeps every topic, but each app has its own component file. So the apps' settings are stored, and a message stays
//! as long as one of them keeps it.

use crate::tables::{DeadLetterLimit, RETENTIONS, Retention};
use outrigger_kernel::{StorageName, whole_millis};
use outrigger_keyspace::{Level, Space, StoreFault, Write};
use outrigger_work::{Scan, once::remember};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long the settings of an app apply after it has last run.
const KEPT: Duration = Duration::from_secs(30 * 86_400);

/// Retention of messages that every group has handled. By default none are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeepHandled {
    /// How long they are kept after their publish.
    pub time: Duration,
    /// They are deleted earlier while the topic has more messages than this.
    pub messages: Option<u64>,
    /// They are deleted earlier while they take more bytes than this.
    pub bytes: Option<u64>,
    /// Compacted topics: the newest message of each key stays beyond these limits, until a tombstone
    /// [removes](crate::NewMessage::removes) it.
    pub newest_of: BTreeSet<String>,
}

/// The settings of the apps of this process.
#[derive(Default)]
pub(crate) struct Retentions {
    by_app: Mutex<BTreeMap<StorageName, Retention>>,
    /// The groups as which each app has subscribed, besides that of its component.
    handler_groups: Mutex<BTreeMap<StorageName, BTreeSet<String>>>,
}

impl Retentions {
    /// Returns whether that is a change.
    pub(crate) fn set(&self, app: &StorageName, kept: KeepHandled) -> bool {
        let KeepHandled { time, messages, bytes, newest_of } = kept;
        self.change(app, |retention| {
            retention.time_ms = whole_millis(time);
            retention.messages = messages;
            retention.bytes = bytes;
            retention.newest_of = Vec::from_iter(newest_of);
        })
    }

    /// Returns whether that is a change.
    pub(crate) fn set_for_dead_letters(
        &self,
        app: &StorageName,
        group: &str,
        time: Option<Duration>,
    ) -> bool {
        let limit = |time| DeadLetterLimit {
            group: group.to_owned(),
            time_ms: whole_millis(time),
            handler_groups: Vec::new(),
        };
        self.change(app, |retention| retention.dead_letters = time.map(limit))
    }

    /// Lets the limit of `app` apply to the dead letters of `group` too. Returns whether that is a change.
    pub(crate) fn add_handler_group(&self, app: &StorageName, group: &str) -> bool {
        self.handler_groups.lock().entry(app.clone()).or_default().insert(group.to_owned())
    }

    /// The `retention` of `app` with the groups of its handlers. The `stored` ones stay, since a handler may run in another
    /// process, or may have been removed and left dead letters.
    fn with_handler_groups(
        &self,
        app: &StorageName,
        retention: &Retention,
        stored: Option<&Retention>,
    ) -> Retention {
        let mut retention = retention.clone();
        if let Some(limit) = &mut retention.dead_letters {
            let mut groups = self.handler_groups.lock().get(app).cloned().unwrap_or_default();
            if let Some(earlier) = stored.and_then(|stored| stored.dead_letters.as_ref()) {
                groups.extend(earlier.handler_groups.iter().cloned());
            }
            limit.handler_groups = Vec::from_iter(groups);
        }
        retention
    }

    fn change(&self, app: &StorageName, change: impl FnOnce(&mut Retention)) -> bool {
        let mut by_app = self.by_app.lock();
        let retention = by_app.entry(app.clone()).or_default();
        let before = retention.clone();
        change(retention);
        *retention != before
    }

    pub(crate) fn is_compacted(&self, topic: &str) -> bool {
        self.by_app.lock().values().any(|retention| retention.compacts(topic))
    }

    /// Stores these settings where they differ, or with `renew` in any case. Returns those of all apps of `broker`.
    pub(crate) async fn exchange(
        &self,
        space: &Space,
        broker: &str,
        renew: bool,
    ) -> Result<Vec<Retention>, StoreFault> {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &RETENTIONS, RETENTIONS.range(&(broker.to_owned(),)))
            .rows()
            .await?;
        let mut by_app: BTreeMap<_, _> =
            rows.into_iter().map(|row| (row.key.1, row.value)).collect();
        let mut writes = Vec::new();
        for (app, retention) in self.by_app.lock().iter() {
            let key = RETENTIONS.key(&(broker.to_owned(), app.clone()));
            let retention = self.with_handler_groups(app, retention, by_app.get(app));
            let stored = by_app.insert(app.clone(), retention.clone());
            if retention == Retention::default() {
                writes.extend(stored.map(|_| Write::Delete { key }));
            } else if renew || stored.as_ref() != Some(&retention) {
                writes.push(remember(space, key, &retention, KEPT));
            }
        }

        // A full store has to be swept all the same.
        if !writes.is_empty()
            && let Err(error) = space.write_making_room(writes).await
        {
            tracing::warn!(broker, %error, "the retention was not stored for the other runtimes");
        }
        Ok(by_app.into_values().collect())
    }
}

impl Retention {
    pub(crate) fn compacts(&self, topic: &str) -> bool {
        self.newest_of.iter().any(|name| name == topic)
    }
}
