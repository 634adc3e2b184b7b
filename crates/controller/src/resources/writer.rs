//! What the holder of the Lease writes: the status, the Events and the last good version of each resource.

use super::{
    Resources,
    examine::ExaminedDocument,
    packed::unpack,
    summary::{Readiness, Summary},
    tally::{Tallies, Tally},
    tracked::Standing,
    view::Views,
};
use crate::{
    api::{self, ApiError},
    context::Context,
    gateways::Gateways,
    last_good,
    status::{self, EventType},
};
use futures_util::{StreamExt, stream};
use outrigger_kernel::{Deadline, StorageName};
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// How long the sidecars of a replica that has vanished may take to reach another.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(20);
/// The pause before a write that has failed is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How often the Event of a lasting error is recorded again, since Kubernetes deletes Events after an hour.
const REMINDER_INTERVAL: Duration = Duration::from_secs(300);
const CONCURRENT_WRITES: usize = 4;
/// The default components that a resource can name.
const NAMED_DEFAULTS: [&str; 2] = ["pubsub", "secretstore"];

pub(super) async fn run(resources: Arc<Resources>, gateways: Arc<Gateways>) {
    loop {
        lead(&resources, &gateways).await;
        resources.context.world.sleep(ROUND_INTERVAL).await;
    }
}

/// Writes for as long as this replica holds the Lease.
async fn lead(resources: &Resources, gateways: &Gateways) {
    let context = &*resources.context;
    let world = &*context.world;
    let settled = Deadline::after(world, RECONNECTED_WITHIN);

    // Set while another replica does not respond: until when its sidecars are waited for.
    let mut replica_deadline: Option<Deadline> = None;
    let mut records = BTreeMap::new();
    while context.is_leader() {
        world.sleep(ROUND_INTERVAL).await;
        let responses = resources.replicas.ask_all(context).await;
        if let Some(error) = responses.iter().find_map(|response| response.as_ref().err()) {
            replica_deadline.get_or_insert_with(|| {
                tracing::warn!(%error, "another replica does not respond, so its sidecars cannot be counted");
                Deadline::after(world, RECONNECTED_WITHIN)
            });
        } else {
            replica_deadline = None;
        }

        let standings = resources.standings.borrow().clone();
        let Some(views) = resources.views.borrow().clone() else { continue };
        let mut tallies = Vec::from_iter(responses.into_iter().flatten().map(Arc::new));
        tallies.push(resources.sidecars.tallies(&views));
        let awaits_sidecars =
            replica_deadline.is_some_and(|deadline| !deadline.expired(world.mono()));
        if !awaits_sidecars {
            gateways.set_refusals(refusals_of_gateways(&tallies));
        }

        let sees_all = replica_deadline.is_none() && settled.expired(world.mono());
        let counts_until = Deadline::after(world, ROUND_INTERVAL);
        let round = Round {
            context,
            views: &views,
            tallies: &tallies,
            sees_all,
            awaits_sidecars,
            counts_until,
        };
        records = round.write_all(&standings, records).await;
    }
}

/// Why pods do not run the files of their Gateway, by the app of that.
fn refusals_of_gateways(tallies: &[Arc<Tallies>]) -> BTreeMap<StorageName, String> {
    let prefix = outrigger_kubernetes::feed::key("Gateway", "");
    let mut refusals = BTreeMap::new();
    for (namespace, by_key) in tallies.iter().flat_map(|of_replica| of_replica.iter()) {
        for (key, tally) in by_key {
            if let Some(app_id) = key.strip_prefix(&prefix)
                && let Some(why) = tally.refusal.as_ref().or(tally.wait.as_ref())
            {
                refusals.insert(StorageName::new(namespace, app_id), why.clone());
            }
        }
    }
    refusals
}

/// What the writer remembers of one resource.
#[derive(Default)]
pub(super) struct Record {
    /// The summary of the last round.
    seen: Option<Summary>,
    /// The summary that the status has, and the object that it was compared with.
    written: Option<(Summary, Arc<Value>)>,
    /// The generation of the last good version, and the object that it was compared with.
    kept: Option<(i64, Arc<Value>)>,
    /// The generation and the message of the last Event.
    announced: Option<(i64, String)>,
    reminder: Option<Deadline>,
    /// The generation that a sidecar has refused. It does not become good just because that pod ends.
    refused: Option<i64>,
    paused_until: Option<Deadline>,
}

impl Record {
    /// The version to keep as the last good one. `sees_all` is whether every sidecar has had the time to connect.
    pub(super) fn good_version<'a>(
        &mut self,
        standing: &'a Standing,
        tally: &Tally,
        sees_all: bool,
    ) -> Option<&'a ExaminedDocument> {
        let last_good = standing.last_good.as_deref();
        let Some(newest) = standing.newest.as_deref() else { return last_good };
        if tally.refusal.is_some() {
            self.refused = Some(newest.generation);
        }
        let is_good = if tally.total > 0 {
            tally.loaded > 0 && tally.loaded + tally.waiting == tally.total
        } else {
            newest.unsupported.is_none() && self.refused != Some(newest.generation)
        };
        if is_good && (sees_all || last_good.is_none()) { Some(newest) } else { last_good }
    }
}

struct Round<'a> {
    context: &'a Context,
    views: &'a Views,
    /// Those of each replica.
    tallies: &'a [Arc<Tallies>],
    sees_all: bool,
    /// A replica has just become unreachable. Errors are written, but no success that its sidecars might contradict.
    awaits_sidecars: bool,
    /// Later changes of mere counts wait for the next round, so that a large deploy does not delay the errors of other resources.
    counts_until: Deadline,
}

impl Round<'_> {
    /// Takes and returns the records, by uid. They are boxed, since each round moves all of them through a list and a new map.
    async fn write_all(
        &self,
        standings: &[Arc<Standing>],
        mut records: BTreeMap<String, Box<Record>>,
    ) -> BTreeMap<String, Box<Record>> {
        let mut writes = Vec::new();
        for standing in standings {
            let uid = standing.object["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
            let mut record = records.remove(&uid).unwrap_or_default();
            writes.push(async move {
                if let Err(error) = Box::pin(self.write(standing, &mut record)).await {
                    let namespace = api::namespace(&standing.object);
                    tracing::warn!(%error, namespace, resource = standing.entry.key, "cannot update a resource");
                    record.paused_until = Some(Deadline::after(&*self.context.world, RETRY_INTERVAL));
                }
                (uid, record)
            });
        }
        stream::iter(writes).buffer_unordered(CONCURRENT_WRITES).collect().await
    }

    fn summarize(&self, standing: &Standing) -> Summary {
        let namespace = api::namespace(&standing.object);
        let mut tally = Tally { id: standing.entry.id().to_owned(), ..Tally::default() };
        for part in self
            .tallies
            .iter()
            .filter_map(|of_replica| of_replica.get(namespace)?.get(&standing.entry.key))
        {
            tally.add(part);
        }

        Summary::new(standing, tally, |name| {
            self.views.of(namespace).is_some_and(|view| view.has_component(name))
                || NAMED_DEFAULTS.contains(&name)
                    && self.context.namespaces.has_default_components(namespace)
        })
    }

    async fn write(&self, standing: &Standing, record: &mut Record) -> Result<(), ApiError> {
        let Standing { kind, object, .. } = standing;
        let context = self.context;
        let summary = self.summarize(standing);
        let good = record.good_version(standing, &summary.tally, self.sees_all);

        // Counts flicker whenever a sidecar reconnects, so they must hold for two rounds.
        let is_steady = record.seen.replace(summary.clone()).as_ref() == Some(&summary);
        let is_paused =
            record.paused_until.is_some_and(|until| !until.expired(context.world.mono()));
        if is_paused || !context.is_leader() {
            return Ok(());
        }
        if self.awaits_sidecars && !matches!(summary.readiness, Readiness::Failed { .. }) {
            return Ok(());
        }

        if record.reminder.take_if(|reminder| reminder.expired(context.world.mono())).is_some() {
            record.announced = None;
            record.written = None;
        }

        let is_due = record.written.as_ref().is_none_or(|(written, compared)| {
            let has_failed = matches!(summary.readiness, Readiness::Failed { .. })
                && written.readiness != summary.readiness;
            let can_wait = written.readiness == summary.readiness
                && self.counts_until.expired(context.world.mono());
            has_failed
                || written.generation != summary.generation
                || is_steady && !can_wait && (*written != summary || compared != object)
        });
        if is_due {
            self.announce(standing, &summary, record).await;
            self.write_status(standing, &summary).await?;
            record.written = Some((summary, Arc::clone(object)));
        }

        if is_steady
            && let Some(good) = good
            && record
                .kept
                .as_ref()
                .is_none_or(|(kept, compared)| *kept < good.generation || compared != object)
            && let Ok(document) = serde_json::from_str::<Value>(&good.text)
        {
            unless_gone(last_good::write(&context.api, *kind, &unpack(object), &document).await)?;
            record.kept = Some((good.generation, Arc::clone(object)));
        }
        Ok(())
    }

    async fn write_status(&self, standing: &Standing, summary: &Summary) -> Result<(), ApiError> {
        let Standing { kind, object, .. } = standing;
        let object = &unpack(object);
        let status = summary.status(standing, self.context.world.wall());
        if status.as_object().is_some_and(|fields| {
            fields.iter().all(|(field, value)| object["status"][field] == *value)
        }) {
            return Ok(());
        }

        let patch = json!({ "status": status });
        unless_gone(
            self.context
                .api
                .merge_status(*kind, api::namespace(object), api::name(object), &patch)
                .await,
        )
    }

    /// Dapr's own definitions have no status, so an Event may be all that a user sees.
    async fn announce(&self, standing: &Standing, summary: &Summary, record: &mut Record) {
        let (severity, reason, message) = match &summary.readiness {
            Readiness::Failed { reason, message } => (EventType::Warning, *reason, message.clone()),
            Readiness::Loaded if summary.tally.total > 0 => (
                EventType::Normal,
                "Loaded",
                format!("all sidecars have loaded generation {}", summary.generation),
            ),
            Readiness::Loaded | Readiness::Pending(_) => return,
        };

        let announcement = Some((summary.generation, message.clone()));
        if record.announced != announcement {
            record.announced = announcement;
            record.reminder = (severity == EventType::Warning)
                .then(|| Deadline::after(&*self.context.world, REMINDER_INTERVAL));
            status::event(self.context, &standing.object, severity, reason, &message).await;
        }
    }
}

/// A resource that has been deleted, or whose definition has no status, needs no write.
fn unless_gone<T>(outcome: Result<T, ApiError>) -> Result<(), ApiError> {
    match outcome {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
