//! Starts one instance for each event of a stream, although the id of such an event is unique only within its stream.
//!
//! The first event with an id gets the usual instance id, which leaves the stream out. Runtimes of all releases agree on that one,
//! so an event that is delivered again during an upgrade starts nothing. The instance has its stream as a tag. An event of another
//! stream that finds the usual id taken gets one that includes its stream.

use super::{
    duties::Duties,
    starts::{Started, find, start},
};
use crate::engine::short_hash;
use outrigger_kernel::Wall;
use outrigger_resources::json::Json;
use outrigger_server::{Host, errors::Fault, trace::Trace};
use outrigger_workflow::Found;
use std::{collections::BTreeMap, time::Duration};

const STREAM_TAG: &str = "stream";
/// How far the clock of a publisher may be ahead of that of the runtime which starts the instance.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// Where an event of a stream comes from.
pub(super) struct StreamEvent {
    pub(super) stream: String,
    pub(super) published_at: Wall,
}

impl StreamEvent {
    /// Starts its instance of the saga or workflow `name`, unless it has one.
    pub(super) async fn start(
        &self,
        host: &Host,
        trace: &Trace,
        (name, usual_id): (&str, String),
        input: &Json,
        mut tags: BTreeMap<String, String>,
    ) -> Result<(), Fault> {
        let first_name = Duties::first_name(host, name);
        let own_id =
            format!("{first_name}-{}", short_hash([usual_id.as_bytes(), self.stream.as_bytes()]));

        // This comes first, because a purge may have freed the usual id since.
        if find(host, &own_id).await?.is_some() {
            return Ok(());
        }
        tags.insert(STREAM_TAG.to_owned(), self.stream.clone());
        match start(host, trace, (name, usual_id), input, tags.clone()).await? {
            Started::Now => Ok(()),
            Started::Before(Some(found)) if self.has_started(&found, input) => Ok(()),
            Started::Before(_) => start(host, trace, (name, own_id), input, tags).await.map(drop),
        }
    }

    /// Whether `found`, which has the usual id, is the instance of this event.
    fn has_started(&self, found: &Found, input: &Json) -> bool {
        if let Some(stream) = found.instance.tags.get(STREAM_TAG) {
            return *stream == self.stream;
        }
        // It is from 0.3, which set no tag.
        let created_at = Wall(0).plus(Duration::from_micros(found.instance.created_us));
        self.published_at <= created_at.plus(CLOCK_SKEW_MAX)
            && found.input.as_deref().unwrap_or("null") == input.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::StreamEvent;
    use outrigger_kernel::Wall;
    use outrigger_workflow::Found;
    use outrigger_workflow::Instance;

    #[test]
    fn an_instance_without_a_tag_is_told_by_its_input_and_its_time() {
        let instance = Instance { created_us: 5_000_000, ..Instance::default() };
        let found = Found { instance, input: Some("7".to_owned()) };
        for (published_ms, input, expected) in
            [(4_000, 7, true), (4_000, 8, false), (90_000, 7, false)]
        {
            let event = StreamEvent { stream: "a".to_owned(), published_at: Wall(published_ms) };
            assert_eq!(event.has_started(&found, &serde_json::json!(input).into()), expected);
        }
    }
}
