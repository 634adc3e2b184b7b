//! The queues of components that a runtime is giving up, or that another runtime wants to do without.

use crate::{
    ledger::queue_id,
    survey::{App, Unchecked, drain, work_from},
    wording::{how_to_empty, in_words},
};
use futures_util::future::join_all;
use outrigger_kernel::{Wall, World};
use outrigger_server::{
    Components, Host,
    queues::{Content, OpenQueue, Queue, Work},
};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};

/// How long requests may still add to a queue after the reload, and how often it is looked at from then on.
const LINGER_INTERVAL: Duration = Duration::from_secs(5);
/// After so many looks in a row without an answer, a former store is taken to be gone.
const UNANSWERED_MAX: u32 = 720;

/// Whether the work in a queue of `components` leaves it within a moment. `None` if they have no queue with this
/// [id](queue_id).
pub async fn is_drained(
    app: &App<'_>,
    components: &Components,
    name: &str,
    id: &str,
) -> Option<bool> {
    let mut queues = app.open_queues(components);
    queues.retain(|open| queue_id(app.name, &open.queue).as_deref() == Some(id));
    // Two caches of one store have the same id, and the name chooses between them. Without the store, neither can be looked into.
    if queues.len() > 1 {
        drop(app.resolve_names(&mut queues).await);
    }
    let open = queues.into_iter().max_by_key(|open| open.queue.name == name)?;
    Some(drain(app, &open).await != Work::Attended)
}

/// Whether one of `components` passes on the work of `queue`.
///
/// # Errors
/// If the store does not say which queues they have.
pub async fn has_queue(
    app: &App<'_>,
    components: &Components,
    queue: &Queue,
) -> Result<bool, Unchecked> {
    Ok(find(app, components, queue).await?.is_some())
}

/// The work that a reload would wait for, if it took `queue` from `components`.
///
/// # Errors
/// If the store does not say which queues they have.
pub async fn work_in(
    app: &App<'_>,
    components: &Components,
    queue: &Queue,
) -> Result<Work, Unchecked> {
    Ok(match find(app, components, queue).await? {
        Some(open) => drain(app, &open).await,
        None => Work::Empty,
    })
}

async fn find(
    app: &App<'_>,
    components: &Components,
    queue: &Queue,
) -> Result<Option<OpenQueue>, Unchecked> {
    let mut queues = app.open_queues(components);
    app.resolve_names(&mut queues).await?;
    Ok(queues.into_iter().find(|open| open.queue.serves(queue)))
}

/// Keeps the `queues` of former components going, for the work that has entered them until the reload.
pub fn linger(host: &Arc<Host>, queues: Vec<OpenQueue>) {
    let last_entry = host.world.wall().plus(LINGER_INTERVAL);
    let keep =
        |open| keep_until_empty(Arc::clone(&host.world), Arc::downgrade(host), open, last_entry);
    let all = join_all(queues.into_iter().map(keep));
    drop(host.world.spawn("former components", Box::pin(async { drop(all.await) })));
}

async fn keep_until_empty(
    world: Arc<dyn World>,
    host: Weak<Host>,
    open: OpenQueue,
    last_entry: Wall,
) {
    let component = open.component.as_str();
    let content = &open.queue.content;
    // The reload has waited for all other work.
    if matches!(content, Content::Delayed(_))
        && work_from(&*world, &open, last_entry).await == Work::Attended
    {
        tracing::warn!(
            component,
            "{} are passed on with this component's former settings, but not after a restart: {}",
            in_words(content),
            how_to_empty(content)
        );
    }

    let mut unanswered = 0;
    while unanswered < UNANSWERED_MAX && host.strong_count() > 0 {
        world.sleep(LINGER_INTERVAL).await;
        unanswered = match work_from(&*world, &open, last_entry).await {
            Work::Empty => return,
            Work::Unreachable => unanswered + 1,
            _ => 0,
        };
    }

    tracing::warn!(
        component,
        "{} may be left where this component was before the reload",
        in_words(content)
    );
}
