//! Visits the descendants of an instance, in all apps.

use crate::{
    error::WorkflowError,
    family::{find, requested},
    hub::{Action, Hub, Subject},
    read::current_record,
    record::Instance,
    tables::{Child, Keys, Origin},
};
use futures_util::future::try_join_all;
use outrigger_keyspace::{Level, StoreFault};
use std::collections::{HashSet, VecDeque};

/// How many descendants are visited at once.
const VISITS_MAX: usize = 32;

/// Calls `visit` for each descendant of the instance, and returns the results, parents before their children. The
/// children of an instance are read after its visit.
///
/// A descendant that the client may not do `action` with is an error. A termination passes over it and its children,
/// since there the parent's app decides, not the client.
pub(crate) async fn visit_descendants<T, F: Future<Output = Result<T, WorkflowError>>>(
    hub: &Hub,
    (id, instance): (&str, &Instance),
    action: Action,
    visit: impl Fn(Keys, Instance) -> F,
) -> Result<Vec<T>, WorkflowError> {
    let root = Keys::new(&hub.engine, id);
    let mut seen = HashSet::from([root.pair()]);
    let mut open = VecDeque::from(requested_children(hub, &root, &instance.first_run).await?);
    let mut results = Vec::new();
    let visit = &visit;
    let visit_child = |(origin, child): (Origin, Child)| async move {
        hub.directory().flush(&origin.keys(), &child.keys()).await?;
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let Some(record) = find(&*snapshot, &origin, &child).await? else { return Ok(None) };
        drop(snapshot);
        let keys = child.keys();
        match hub.access.authorize_in(keys.engine.app(), action, Subject::Named(&record.name)).await
        {
            Err(WorkflowError::Denied(_)) if action == Action::Terminate => return Ok(None),
            allowed => allowed?,
        }

        let first_run = record.first_run.clone();
        let result = visit(keys.clone(), record).await?;
        Ok::<_, WorkflowError>(Some((
            keys.pair(),
            result,
            requested_children(hub, &keys, &first_run).await?,
        )))
    };

    while !open.is_empty() {
        let next: Vec<_> = open.drain(..open.len().min(VISITS_MAX)).map(visit_child).collect();
        for (id, result, children) in try_join_all(next).await?.into_iter().flatten() {
            if seen.insert(id) {
                results.push(result);
                open.extend(children);
            }
        }
    }
    Ok(results)
}

/// The children of the instance that began with `first_run`; none if another has its id by now.
async fn requested_children(
    hub: &Hub,
    keys: &Keys,
    first_run: &str,
) -> Result<Vec<(Origin, Child)>, StoreFault> {
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let record =
        current_record(&*snapshot, keys).await?.filter(|record| record.first_run == first_run);
    let Some(record) = record else { return Ok(Vec::new()) };
    requested(&*snapshot, keys, &record).await
}
