//! Gives the stored announcements of an app to the relay, and deletes them. One process does that; the event ids make a repetition harmless.

use super::outgoing::{event, lineage, trace_below};
use crate::facts::parsed;
use futures_util::future::join_all;
use outrigger_events::api::Topic;
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{KeyRange, Level, Space, Stamp, StoreFault, Write, accepted::continuing};
use outrigger_resources::json::Json;
use outrigger_server::{
    Host,
    clock::rfc3339,
    errors::Fault,
    problems::{ListedProblem, Severity, report},
};
use outrigger_work::{Limit, Row, Scan, Slots, until_done};
use outrigger_workflow::{ANNOUNCEMENTS, Announcement, api::status};
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

const PAGE: Limit = Limit { rows: 256, bytes: 4 << 20 };
/// The pause after a publish that has failed.
const PAUSE: Duration = Duration::from_secs(1);

type AnnouncementRow = Row<(StorageName, Stamp), Announcement>;

/// Takes part from the first announcement on, until `stop`.
pub(super) async fn run(host: Arc<Host>, space: Space, stop: CancellationToken) {
    let app = host.storage_name();
    let range = ANNOUNCEMENTS.range(&(app.clone(),));
    let first = async {
        let mut changes = space.watch(range.clone());
        while page(&space, &range).await.is_empty() {
            changes.changed().await;
        }
        // Until this process may publish, it leaves the work to others.
        while must_wait(&host) {
            host.world.sleep(PAUSE).await;
        }
    };

    if stop.run_until_cancelled(first).await.is_some() {
        let task = |slot: outrigger_work::Slot| {
            let serving = slot.draining.run_until_cancelled_owned(serve(
                Arc::clone(&host),
                space.clone(),
                range.clone(),
            ));
            async { serving.await.unwrap_or(()) }
        };
        Slots::new(&space, "announcements", &app, 1).run(stop.cancelled(), task).await;
    }
}

/// Whether nothing can be announced yet, because the brokers of all documents await their subscribers.
fn must_wait(host: &Host) -> bool {
    let components = host.components.load();
    let mut destinations =
        components.workflows.iter().flat_map(|workflow| &workflow.announce).peekable();
    destinations.peek().is_some()
        && destinations.all(|to| outrigger_events::api::awaits_subscribers(host, &to.pubsub))
}

async fn page(space: &Space, range: &KeyRange) -> Vec<AnnouncementRow> {
    let read = || async {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        Scan::new(&*snapshot, &ANNOUNCEMENTS, range.clone()).limit(PAGE).rows().await
    };
    until_done(&**space.world(), "announcements", read).await
}

async fn serve(host: Arc<Host>, space: Space, range: KeyRange) {
    let mut changes = space.watch(range.clone());
    let mut problem = None;
    loop {
        // Why each instance is held up in this pass. The others go on.
        let mut left = range.clone();
        let mut failed = BTreeMap::new();
        while let [rows @ .., last] = &page(&space, &left).await[..] {
            left = range.after(&last.stored_key);
            let mut by_instance = BTreeMap::<_, Vec<_>>::new();
            for row in rows
                .iter()
                .chain([last])
                .filter(|row| !failed.contains_key(&row.value.instance.first_run))
            {
                by_instance.entry(&row.value.instance.first_run).or_default().push(row);
            }

            let mut deletes = Vec::new();
            for (run, (done, failure)) in by_instance
                .keys()
                .zip(join_all(by_instance.values().map(|rows| publish_all(&host, rows))).await)
            {
                deletes.extend(done);
                failed.extend(failure.map(|why| ((*run).clone(), why)));
            }

            let delete = || async {
                space.write_making_room(deletes.clone()).await.map_err(StoreFault::from)
            };
            if !deletes.is_empty() {
                until_done(&*host.world, "announcements", delete).await;
            }
        }

        let Some(why) = failed.into_values().next() else {
            problem = None;
            changes.changed().await;
            continue;
        };
        // That wait is listed as a problem of its own.
        if must_wait(&host) {
            host.world.sleep(PAUSE).await;
            continue;
        }

        let what = "the starts and ends of workflows are not announced";
        let listed =
            ListedProblem::new(Severity::Error, "announcements-stuck", &host.storage_name(), what);
        problem.get_or_insert_with(|| {
            report(&host, listed.since(host.world.wall()).cause(why).next("outrigger saga check"))
        });
        host.world.sleep(PAUSE).await;
    }
}

/// Publishes those of one instance in order. Returns the deletes of those that are published, and why the next one is not.
async fn publish_all(host: &Host, rows: &[&AnnouncementRow]) -> (Vec<Write>, Option<String>) {
    let mut done = Vec::new();
    for row in rows {
        if let Err(fault) = continuing(publish(host, &row.value)).await {
            return (done, Some(fault.message().to_owned()));
        }
        done.push(Write::Delete { key: row.stored_key.clone() });
    }
    (done, None)
}

async fn publish(host: &Host, Announcement { id, instance }: &Announcement) -> Result<(), Fault> {
    let (status, stage, at_us) = match instance.has_ended() {
        true => (status(instance), status(instance).to_lowercase(), instance.ended_us),
        false => ("RUNNING", "started".to_owned(), instance.started_us),
    };
    let data = json!({
        "instanceID": id,
        "workflowName": instance.name,
        "runtimeStatus": status,
        "time": rfc3339(Wall(at_us / 1_000)),
        "error": instance.failure.as_ref().map(|failure| &failure.error_message),
    });

    let data = Json::from(data).with("output", parsed(instance.output.as_ref()));
    let event_id = match instance.retries() {
        0 => format!("{}:{stage}", instance.first_run),
        // A second failure is no duplicate of the first.
        retries => format!("{}:{stage}:{retries}", instance.first_run),
    };
    let event_type = format!("outrigger.workflow.{stage}");
    let [correlation, cause] = lineage(id, instance);
    let attributes = [("type", &*event_type), ("subject", id), correlation, cause];
    let event = event(&data, (&event_id, &instance.first_run), &attributes);
    let to = instance.destination.clone().unwrap_or_default();
    let trace = trace_below(host, instance.trace.as_ref());
    let pubsub =
        super::renames::pubsub(host, &to.pubsub, &to.topic).unwrap_or_else(|_| to.pubsub.clone());
    Topic::find(host, &pubsub, &to.topic)?.relay(event, &trace).await
}
