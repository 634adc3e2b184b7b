//! The setting that limits the topics of an embedded broker.

use crate::{Broker, tables::limits::TopicLimit, topic_limits::parse};
use outrigger_resources::{Issue, Settings};
use outrigger_server::factory::Assembly;
use std::sync::Arc;

const TOPIC_LIMITS: &str = "topicLimits";

/// The limits in `settings`, unless they cannot hold for such a broker or topic.
pub(super) fn read(settings: &Settings<'_>, is_external: bool) -> Result<Vec<TopicLimit>, Issue> {
    let Some(text) = settings.text(TOPIC_LIMITS) else { return Ok(Vec::new()) };
    let refused = |why: &str| settings.unusable(TOPIC_LIMITS, why);
    if is_external {
        return Err(refused(
            "only topics of the embedded broker have these limits; set those of the other system",
        ));
    }

    let limits = parse(text).map_err(|error| refused(&error.to_string()))?;
    for limit in &limits {
        let topic = &limit.topic;
        let is_listed_in = |name| {
            settings.text(name).unwrap_or_default().split(',').any(|listed| listed.trim() == topic)
        };
        if is_listed_in("streams") {
            return Err(refused(&format!("{topic} holds streams, whose events are kept for ever")));
        }
        if limit.drops() && is_listed_in("keepNewest") {
            return Err(refused(&format!(
                "{topic} is in keepNewest, and dropOldest would lose the newest event of a key"
            )));
        }
    }
    Ok(limits)
}

/// Gives `broker` the app's `limits` when its components come into use. A start or reload that is refused must drop nothing.
pub(super) fn set_on_use(
    assembly: &mut Assembly<'_>,
    broker: &Arc<Broker>,
    limits: Vec<TopicLimit>,
) {
    let of_broker = Arc::clone(&broker.publisher.limits);
    let app = assembly.storage_name();
    assembly.on_use.push(Box::new(move || of_broker.set(&app, limits)));
}
