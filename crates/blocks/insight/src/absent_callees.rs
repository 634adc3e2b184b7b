//! Finds the namespace of a callee that is not running.
//!
//! An id alone can name an app of another namespace, but only a running one. Calls that find no app count for the one that their
//! caller last called by that id, so that its SLOs see the outage.

use crate::{
    history::{HOURS, Increments},
    tables::{COUNTS, Edge},
};
use outrigger_kernel::{Deadline, StorageName, within};
use outrigger_keyspace::{Level, Space};
use outrigger_server::observation::EdgeKind;
use std::time::Duration;

/// How many hours of a caller's counts are searched.
const HOURS_MAX: u64 = 25;
const TIMEOUT: Duration = Duration::from_secs(1);

/// Corrects the targets of the calls in `increments` that have found no app. Without the store they stay as they are.
pub(crate) async fn attribute(space: &Space, increments: &mut Increments) {
    let attributing = async {
        for ((time_ms, app), edges) in increments {
            if !edges.iter().any(is_unresolved) {
                continue;
            }
            let earlier = earlier_calls(space, app, *time_ms).await?;
            for edge in edges.iter_mut().filter(|edge| is_unresolved(edge)) {
                if let Some(target) = last_callee(&earlier, &edge.target) {
                    edge.target = target.to_owned();
                }
            }
        }
        Some(())
    };
    let world = &**space.world();
    _ = within(world, Deadline::after(world, TIMEOUT), Box::pin(attributing)).await;
}

fn is_unresolved(edge: &Edge) -> bool {
    edge.counts.unresolved == edge.counts.total()
}

/// The calls of `app` in each hour up to `time_ms`, the newest first.
async fn earlier_calls(space: &Space, app: &StorageName, time_ms: u64) -> Option<Vec<Vec<Edge>>> {
    let hours = (0..HOURS_MAX).filter_map(|back| time_ms.checked_sub(back * HOURS.step_ms()));
    let key = |ms| COUNTS.key(&(HOURS.seconds, HOURS.start_of(ms), app.clone()));
    let keys: Vec<_> = hours.map(key).collect();
    let rows = space.snapshot(Level::Local).await.ok()?.get_many(&keys).await.ok()?;
    let rows = rows.into_iter().flatten().filter_map(|row| COUNTS.decode(row.bytes).ok());
    let is_call = |edge: &Edge| edge.kind() == EdgeKind::Call;
    Some(rows.map(|row| row.edges.into_iter().filter(is_call).collect()).collect())
}

/// The app with the id of `guessed` that was called last. Within an hour, `guessed` itself comes first, as it does for calls.
fn last_callee<'a>(hours: &'a [Vec<Edge>], guessed: &str) -> Option<&'a str> {
    let id = guessed.rsplit('/').next();
    let is_known = |edge: &&Edge| {
        edge.target.rsplit('/').next() == id && (edge.target != guessed || !is_unresolved(edge))
    };
    hours.iter().find_map(|calls| {
        calls
            .iter()
            .filter(is_known)
            .map(|edge| &*edge.target)
            .min_by_key(|target| *target != guessed)
    })
}
