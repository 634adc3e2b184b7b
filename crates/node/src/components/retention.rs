//! Retention settings of a broker: what its topics keep of the events that every group has handled, and of dead letters.

use outrigger_events::KeepHandled;
use outrigger_resources::{Issue, Settings, spellings};
use std::time::Duration;

pub(super) fn handled_retention(settings: &Settings<'_>) -> Result<KeepHandled, Issue> {
    let time = settings.text("keepHandled").map(spellings::duration).transpose();
    let time = time.map_err(|_| settings.malformed("keepHandled", "a duration such as 24h"))?;
    let messages = settings.integer("keepHandledCount", 1..=i64::MAX)?;
    let messages = messages.and_then(|count| u64::try_from(count).ok());
    let bytes = settings.text("keepHandledSize").map(spellings::size).transpose();
    let bytes = bytes.map_err(|_| settings.malformed("keepHandledSize", "a size such as 1Gi"))?;
    // With only a count or size limit, messages are kept whatever their age.
    let is_bounded = messages.is_some() || bytes.is_some();
    let forever = if is_bounded { Duration::MAX } else { Duration::ZERO };
    Ok(KeepHandled {
        time: time.unwrap_or(forever),
        messages,
        bytes,
        newest_of: topics(settings, "keepNewest").collect(),
    })
}

/// How long dead letters stay that nobody subscribes to; `None` for ever.
pub(super) fn dead_letter_retention(settings: &Settings<'_>) -> Result<Option<Duration>, Issue> {
    const NAME: &str = "keepDeadLetters";
    match settings.text(NAME).map(spellings::duration) {
        None => Ok(None),
        Some(Ok(time)) if !time.is_zero() => Ok(Some(time)),
        // Zero is often meant as "no limit", and would delete them all.
        Some(_) => Err(settings.malformed(NAME, "a duration above zero, such as 720h")),
    }
}

/// The topics that the setting `name` lists.
pub(super) fn topics(settings: &Settings<'_>, name: &'static str) -> impl Iterator<Item = String> {
    let topics = settings.text(name).unwrap_or_default().split(',').map(str::trim);
    topics.filter(|topic| !topic.is_empty()).map(str::to_owned)
}
