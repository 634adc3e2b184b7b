//! Takes over the delayed messages of a former broker.
//!
//! Only what is overdue is taken. So runtimes that still have that broker, as during a deploy, publish it there if they can.

use crate::{
    envelope::Envelope,
    later::{BATCH, Delayed},
    limits::COMMIT_WITHIN,
    survey,
    tables::{LATER, Later, Message, OUTGOING},
};
use outrigger_kernel::{AppName, Deadline, StorageName, Wall};
use outrigger_keyspace::{Level, Record, Snapshot, StoreFault, TransactError, Tx};
use outrigger_work::{Row, Scan, until_done};
use std::{collections::BTreeSet, time::Duration};

/// The pause between two looks, and so the least time that a queued message is left to its own broker.
const INTERVAL: Duration = Duration::from_secs(3);

impl Delayed {
    /// Runs until it is stopped.
    pub(crate) async fn adopt_all_of(&self, former: &Former) {
        let from = Self::new(self.space.clone(), &former.name);
        let world = &**self.space.world();
        let round = || async {
            let seen = self.space.snapshot(Level::Linearizable).await?.revision();
            world.sleep(INTERVAL).await;
            // Queued messages were due earlier, and go first.
            if self.adopt_queued(&from, seen).await? {
                self.adopt_overdue(&from, |later| former.yields(later)).await?;
            }
            Ok::<_, StoreFault>(())
        };
        loop {
            until_done(world, "adopted messages", round).await;
        }
    }

    /// Takes the messages that have waited for an external broker since the revision `seen`. Returns whether none is left.
    async fn adopt_queued(&self, from: &Self, seen: u64) -> Result<bool, StoreFault> {
        loop {
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            let range = OUTGOING.range(&(from.name.clone(),));
            let rows = Scan::new(&*snapshot, &OUTGOING, range).limit(BATCH).rows().await?;
            drop(snapshot);
            let old = Vec::from_iter(
                rows.iter().map(|row| &row.key).filter(|(.., stamp)| stamp.revision <= seen),
            );
            if old.is_empty() {
                return Ok(rows.is_empty());
            }

            let take = async |tx: Tx| {
                for &key in &old {
                    let Some((message, _)) = tx.get(&OUTGOING, key).await? else { continue };
                    let (_, topic, _, stamp) = key.clone();
                    let later = Later::new(&topic, message.encode_record());
                    // Due at once, in the order of their stamps.
                    tx.put(&LATER, &(self.name.clone(), 0, stamp), &later, None);
                    tx.delete(&OUTGOING, key);
                }
                Ok::<_, TransactError<StoreFault>>(())
            };
            let deadline = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
            self.space.transact(deadline, take).await.map_err(TransactError::into_error)?;
        }
    }
}

/// A broker whose messages are adopted.
#[derive(Clone, Debug)]
pub(crate) struct Former {
    /// The name under which they are stored.
    pub(crate) name: String,
    /// The adopting app, if the broker is one that apps share.
    pub(crate) app: Option<StorageName>,
}

impl Former {
    /// The events of other apps stay theirs: those may have another server.
    pub(crate) fn yields(&self, later: &Later) -> bool {
        match &self.app {
            Some(app) => Heir::of(later).is(app),
            None => movable_message(later).is_some(),
        }
    }
}

/// Who may adopt a delayed message of an embedded broker.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Heir {
    /// The app that has published it.
    Publisher(StorageName),
    /// An app with this id. 0.2 and 0.3 stored no publisher, so the event's `source` has to tell.
    Source(String),
    Nobody,
}

impl Heir {
    pub(crate) fn of(later: &Later) -> Self {
        let Some(message) = movable_message(later) else { return Self::Nobody };
        if !later.publisher.is_empty() {
            return Self::Publisher(StorageName::from_text(&later.publisher));
        }
        match Envelope::parse(&message.data) {
            Ok(envelope) => Self::Source(envelope.source()),
            Err(_) => Self::Nobody,
        }
    }

    fn is(&self, app: &StorageName) -> bool {
        match self {
            Self::Publisher(publisher) => publisher == app,
            Self::Source(app_id) => app_id == app.name().id(),
            Self::Nobody => false,
        }
    }
}

/// `None` if it is damaged, or has its payload in a claim check, which only its own broker can read.
fn movable_message(later: &Later) -> Option<Message> {
    Message::decode_record(later.message.clone()).ok().filter(|message| message.blob.is_none())
}

/// The delayed events of an embedded broker that an app has to care about before it replaces that broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelayedEvents {
    /// The topic of one that the app has to adopt.
    pub own: Option<String>,
    /// The topic and the due time of the last one that no app can adopt.
    pub unadoptable: Option<(String, Wall)>,
    /// The other apps that are known to have published one.
    pub other_publishers: BTreeSet<StorageName>,
}

impl DelayedEvents {
    /// Reads all delayed events of the embedded broker called `broker`, for `app`. The other apps
    /// are those of the broker's groups, and those with these `app_ids`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn find(
        snapshot: &dyn Snapshot,
        broker: &str,
        app: &StorageName,
        app_ids: &BTreeSet<String>,
    ) -> Result<Self, StoreFault> {
        let groups = survey::groups(snapshot, Some(broker)).await?;
        let subscribers =
            groups.iter().map(|group| AppName::from_storage_name(&group.claim.app).id());
        let mut other_app_ids =
            BTreeSet::from_iter(subscribers.filter(|app_id| !app_id.is_empty()));
        other_app_ids.extend(app_ids.iter().map(String::as_str));

        let mut events = Self::default();
        let mut rows = Scan::new(snapshot, &LATER, LATER.range(&(broker.to_owned(),)));
        while let Some(Row { key: (_, due_ms, _), value: later, .. }) = rows.next().await? {
            match Heir::of(&later) {
                heir if heir.is(app) => events.own = Some(later.topic),
                Heir::Publisher(other) => drop(events.other_publishers.insert(other)),
                Heir::Source(app_id) if other_app_ids.contains(app_id.as_str()) => {}
                Heir::Source(_) | Heir::Nobody => {
                    events.unadoptable = Some((later.topic, Wall(due_ms)));
                }
            }
        }
        Ok(events)
    }
}
