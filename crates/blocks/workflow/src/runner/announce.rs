//! The events with which an instance announces its start and its end. The commit of the turn stores them, and another block
//! publishes them from there.

use crate::{
    hub::Hub,
    record::Instance,
    tables::{ANNOUNCEMENTS, Announcement},
};
use bytes::Bytes;
use outrigger_keyspace::{Record, Write};

/// The largest output that an announcement carries.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// The writes that announce what a turn has done to `record`.
pub(super) fn announce(hub: &Hub, id: &str, record: &mut Instance, is_first: bool) -> Vec<Write> {
    if !is_first && !record.has_ended() {
        return Vec::new();
    }
    hub.documents.add_destination(record);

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
        failure: record.failure.as_ref().map(|details| {
            crate::events::failure(&details.error_type, format!("{:.2000}", details.error_message))
        }),
        ..started.clone()
    });

    let write = |instance| Write::PutStamped {
        prefix: ANNOUNCEMENTS.start_with(&(hub.engine.app().clone(),)),
        suffix: Bytes::new(),
        value: Announcement { id: id.to_owned(), instance }.encode_record(),
        expires_at: None,
    };
    let mut writes = Vec::new();
    if is_first {
        writes.push(write(started));
    }
    writes.extend(ended.map(write));
    writes
}
