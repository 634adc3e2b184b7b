//! Finds what the [move](super::moves) of a component would leave behind in the embedded store.

use super::{
    choices::{DataError, RecordError, has_data},
    manifest::{Manifest, RowChange},
    unrecorded::{Successor, Unrecorded},
};
use outrigger_changes::moves::{LeftBehind, Stage, UncopiedChange};
use outrigger_events::{DelayedEvents, find_unread_topic, find_waiting_group};
use outrigger_keyspace::{Level, Space, StoreFault};
use std::collections::BTreeSet;

pub(super) async fn find(
    space: &Space,
    leaving: &Unrecorded,
    stage: Stage,
) -> Result<Option<LeftBehind>, RecordError> {
    let unread = |fault: StoreFault| RecordError::Refused(fault.into());
    let (target, keys, actor_prefix) = match &leaving.successor {
        Successor::Store { store, keys, actor_prefix } => (store, keys, actor_prefix),
        Successor::Broker { adopts_events, app_ids } => {
            return find_events(space, leaving, *adopts_events, app_ids).await.map_err(unread);
        }
    };

    let mut manifest = Manifest::of(space, &leaving.component, target);
    let mut locations = manifest.locations().await.map_err(unread)?;
    if !locations.is_empty() {
        let located = manifest.locate(target).await;
        located.map_err(|error| RecordError::Refused(DataError::External(Box::new(error))))?;
    }

    let here = [manifest.location().to_owned()];
    if !locations.contains(&here[0]) && has_data(space, &leaving.component).await? {
        return Ok(Some(
            locations.pop().map_or(LeftBehind::NeverCopied, LeftBehind::CopiedElsewhere),
        ));
    }
    if locations.is_empty() {
        return Ok(None);
    }

    let own = manifest.find_uncopied(&here, |key| keys.contains(key));
    if let Some(change) = own.await.map_err(unread)? {
        return Ok(Some(LeftBehind::Change(uncopied(change))));
    }
    if let Some(wanted) = actor_prefix
        && let Some(copied) = manifest.actor_prefix(&keys.actor_prefix).await.map_err(unread)?
        && copied != *wanted
    {
        return Ok(Some(LeftBehind::RenamedActors(copied)));
    }

    if stage == Stage::AfterMove {
        return Ok(None);
    }

    // The move takes the embedded store from the other apps too. Each of them may have a database of its own.
    let of_others = manifest.find_uncopied(&locations, |key| !keys.contains(key));
    Ok(of_others.await.map_err(unread)?.map(uncopied).map(LeftBehind::ChangeOfOtherApp))
}

async fn find_events(
    space: &Space,
    leaving: &Unrecorded,
    adopts_events: bool,
    app_ids: &BTreeSet<String>,
) -> Result<Option<LeftBehind>, StoreFault> {
    let broker = &leaving.component.head.name;
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let delayed = DelayedEvents::find(&*snapshot, broker, &leaving.app, app_ids).await?;

    // These come first, since only they are still refused after the move.
    if !adopts_events && let Some(topic) = delayed.own {
        return Ok(Some(LeftBehind::UnadoptedEvents(topic)));
    }
    if let Some((topic, group)) = find_waiting_group(&*snapshot, broker).await? {
        return Ok(Some(LeftBehind::Events { topic, group }));
    }
    if let Some((topic, due)) = delayed.unadoptable {
        return Ok(Some(LeftBehind::UnadoptableEvents { topic, due }));
    }
    if let Some(topic) = find_unread_topic(&*snapshot, broker).await? {
        return Ok(Some(LeftBehind::UnreadTopic(topic)));
    }
    let others = delayed.other_publishers;
    Ok((!others.is_empty()).then_some(LeftBehind::EventsOfOtherApps(others)))
}

fn uncopied(change: RowChange) -> UncopiedChange {
    UncopiedChange { key: change.row.key().to_owned(), is_deletion: change.is_deletion }
}
