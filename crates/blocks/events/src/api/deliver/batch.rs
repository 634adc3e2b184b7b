//! Divides a batch of events into requests, by route and by size, and sends them one after the other.
//!
//! No event overtakes an earlier one of its key: it goes into the same request or a later one, and is not sent if the earlier one may
//! come again.

use super::{
    delivery::{Context, NO_STATUS, Transport},
    event::Event,
};
use crate::{
    Delivery, Verdict, api::metadata, delivery::BULK_BYTES_MAX, envelope::Envelope,
    identity::stream_of,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// What an entry of a bulk takes besides its event and metadata, at most.
const ENTRY_BYTES: usize = 256;

struct Entry {
    /// Its place in the batch.
    index: usize,
    /// Its partition key or its stream.
    key: Option<String>,
    event: Event,
}

/// Events for one route.
type Run = VecDeque<Entry>;

/// Delivers `batch`, and returns a verdict for each message. Those that were not sent are released.
pub(super) async fn deliver(
    context: &Context,
    transport: &impl Transport,
    batch: Vec<Delivery>,
) -> Vec<Verdict> {
    let mut verdicts = vec![Verdict::Release; batch.len()];
    let entries = open(context, batch, &mut verdicts);
    let mut halted_keys = BTreeSet::new();
    for mut run in by_route(entries, context.bulk) {
        loop {
            run.retain(|entry| entry.key.as_ref().is_none_or(|key| !halted_keys.contains(key)));
            if run.is_empty() {
                break;
            }

            let sizes = run
                .iter()
                .map(|entry| entry_bytes(&entry.event) + transport.extra_bytes(&entry.event));
            let part = run.drain(..fitting(sizes));
            let (places, events): (Vec<_>, Vec<_>) =
                part.map(|entry| ((entry.index, entry.key), entry.event)).unzip();
            let mut answers = context.request(transport, &events).await.into_iter();
            for (index, key) in places {
                let verdict = answers.next().unwrap_or_else(|| Verdict::retry(NO_STATUS));
                // Even a dropped event may come again, as it does for a projection.
                if verdict != Verdict::Ack {
                    halted_keys.extend(key);
                }
                if !matches!(verdict, Verdict::Ack | Verdict::Drop { .. }) {
                    // Some brokers keep a whole topic in order, without keys.
                    halted_keys.extend(run.drain(..).filter_map(|entry| entry.key));
                }
                verdicts[index] = verdict;
            }
        }
    }
    verdicts
}

/// Decodes and routes events, up to the first that cannot be sent and may come again. Those that cannot be sent get their `verdicts`.
fn open(context: &Context, batch: Vec<Delivery>, verdicts: &mut [Verdict]) -> Vec<Entry> {
    let mut entries = Vec::with_capacity(batch.len());
    for (index, delivery) in batch.into_iter().enumerate() {
        let data = delivery.data.clone();
        match context.open(delivery) {
            Ok(event) => entries.push(Entry { index, key: key_of(&event), event }),
            Err(verdict) => {
                let is_of_stream =
                    || Envelope::parse(&data).is_ok_and(|envelope| stream_of(&envelope).is_some());
                let may_come_again =
                    verdict.is_failure() || (verdict != Verdict::Ack && is_of_stream());
                verdicts[index] = verdict;
                if may_come_again {
                    break;
                }
            }
        }
    }
    entries
}

fn key_of(Event { envelope, delivery, .. }: &Event) -> Option<String> {
    let key =
        stream_of(envelope).unwrap_or_else(|| metadata::key(&delivery.metadata, Some(envelope)));
    (!key.is_empty()).then_some(key)
}

/// Gathers the events of each route into as few runs as the order of their keys allows. Without `is_bulk`, each is a run.
fn by_route(entries: Vec<Entry>, is_bulk: bool) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    let mut last_run_of = BTreeMap::new();
    for entry in entries {
        let earliest =
            entry.key.as_ref().and_then(|key| last_run_of.get(key)).copied().unwrap_or(0);
        let open_run = (earliest..runs.len())
            .find(|run| is_bulk && runs[*run][0].event.path == entry.event.path);
        let run = open_run.unwrap_or_else(|| {
            runs.push(Run::new());
            runs.len() - 1
        });
        last_run_of.extend(entry.key.clone().map(|key| (key, run)));
        runs[run].push_back(entry);
    }
    runs
}

/// About how many bytes `event` takes in a bulk request.
fn entry_bytes(event: &Event) -> usize {
    let metadata = event.delivery.metadata.iter().map(|(name, value)| name.len() + value.len() + 8);
    event.json.len() + metadata.sum::<usize>() + ENTRY_BYTES
}

/// How many events of these sizes go into one request.
fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fits = |size: &usize| {
        bytes += size;
        bytes <= BULK_BYTES_MAX
    };
    sizes.take_while(fits).count().max(1)
}

#[cfg(test)]
#[test]
fn a_bulk_ends_below_the_size_that_apps_refuse() {
    assert_eq!([fitting([50_000; 100].into_iter()), fitting([5 << 20, 1].into_iter())], [62, 1]);
}
