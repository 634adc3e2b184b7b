//! The events with which an instance announces its start and its end. The commit of the turn stores them, and another block
//! publishes them from there.

use crate::{
    extension::owner_of,
    hub::{Hub, Workflows, locked},
    tables::Instance,
};
use bytes::Bytes;
use outrigger_keyspace::{Record, Stamp, Table, Write};
use std::collections::BTreeMap;

/// The announcements of each app that are not published yet, in their order.
pub const ANNOUNCEMENTS: Table<(String, Stamp), Announcement> = Table::new(0x060d);
/// The largest output that an announcement carries.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// Where the instances of a workflow announce their start and their end.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Destination {
    /// The name of the broker.
    #[prost(string, tag = "1")]
    pub pubsub: String,
    /// The topic.
    #[prost(string, tag = "2")]
    pub topic: String,
}

/// The start or the end of an instance.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Announcement {
    /// The id of the instance.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The parts of its record that are announced.
    #[prost(message, required, tag = "2")]
    pub instance: Instance,
}

impl Workflows {
    /// Sets where workflows of all engines announce themselves, by name. An instance keeps the destination of its start.
    pub fn set_destinations(&self, destinations: &BTreeMap<String, Destination>) {
        for Self(hub) in self.engines() {
            locked(&hub.destinations).clone_from(destinations);
        }
    }
}

impl Hub {
    /// Gives `record` the destination of its workflow, unless it has one.
    pub(crate) fn add_destination(&self, record: &mut Instance) {
        if record.destination.is_none() {
            record.destination =
                locked(&self.destinations).get(&record.name).cloned().map(Box::new);
        }
    }

    /// The writes that announce what a turn has done to `record`.
    pub(crate) fn announce(&self, id: &str, record: &mut Instance, is_first: bool) -> Vec<Write> {
        if !is_first && !record.has_ended() {
            return Vec::new();
        }
        self.add_destination(record);
        let Some(destination) = &record.destination else { return Vec::new() };
        let started = Instance {
            name: record.name.clone(),
            first_run: record.first_run.clone(),
            started_us: record.started_us,
            trace: record.trace.clone(),
            tags: record.tags.clone(),
            destination: Some(destination.clone()),
            ..Instance::default()
        };
        let ended = record.has_ended().then(|| Instance {
            state: record.state,
            ended_us: record.ended_us,
            repair: record.repair.clone(),
            output: record.output.clone().filter(|output| output.len() <= OUTPUT_BYTES_MAX),
            failure: record.failure.as_ref().map(|it| {
                crate::turn::failure(&it.error_type, format!("{:.2000}", it.error_message))
            }),
            ..started.clone()
        });
        let write = |instance| Write::PutStamped {
            prefix: ANNOUNCEMENTS.start_with(&(owner_of(&self.app).to_owned(),)),
            suffix: Bytes::new(),
            value: Announcement { id: id.to_owned(), instance }.encode_record(),
            expires_at: None,
        };
        is_first.then_some(started).into_iter().chain(ended).map(write).collect()
    }
}
