//! Finds the child workflows of an instance.
//!
//! An id does not identify a child: it may have been another instance's when the parent asked for it, or have been used
//! again since. A child is the instance whose record names the parent's run and event as its [`Origin`].

use crate::{
    access::{Action, Subject},
    error::WorkflowError,
    history,
    hub::Workflows,
    read::current_record,
    tables::{Child, EARLIER_CHILDREN, Instance, Keys, Origin, put},
    vault::Lack,
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use outrigger_keyspace::{Level, Snapshot, StoreFault, Write};
use outrigger_proto::workflows::{HistoryEvent, ParentInstanceInfo, history_event::EventType};
use outrigger_work::{Limit, Scan, planted::Bug};
use std::collections::{HashSet, VecDeque};

/// How many descendants are visited at once.
const VISITS_MAX: usize = 32;

impl Origin {
    /// The origin that `parent` describes, for a child of `app`.
    pub(crate) fn of(parent: &ParentInstanceInfo, app: &str) -> Self {
        let waiting = parent.workflow_instance.clone().unwrap_or_default();
        Self {
            app: parent.app_id.as_deref().unwrap_or(app).to_owned(),
            instance: waiting.instance_id,
            run: waiting.execution_id.unwrap_or_default(),
            number: parent.task_scheduled_id,
        }
    }

    /// The key under which the parent remembers the child after it has continued as new.
    pub(crate) fn key(&self) -> Bytes {
        let Self { app, instance, run, number } = self.clone();
        EARLIER_CHILDREN.key(&(app, instance, run, number.cast_unsigned()))
    }

    /// Whether `record`, an instance of `app`, was started here.
    pub(crate) fn has_started(&self, app: &str, record: &Instance) -> bool {
        record.origin(app).as_ref() == Some(self) || Bug::ChildrenById.is_planted()
    }
}

impl Instance {
    /// Whether its children can be found without its history. A retry starts children without listing them.
    pub(crate) fn has_all_children_listed(&self) -> bool {
        self.lists_children && self.retries() == 0
    }

    /// Where this instance of `app` was started, if it is a child workflow.
    pub(crate) fn origin(&self, app: &str) -> Option<Origin> {
        self.parent.as_ref().map(|parent| Origin::of(parent, app))
    }
}

/// The child that `event`, of the run `run` of the instance `keys`, asks for.
pub(crate) fn requested_by(
    keys: &Keys,
    run: &str,
    event: &HistoryEvent,
) -> Option<(Origin, Child)> {
    let Some(EventType::ChildWorkflowInstanceCreated(child)) = &event.event_type else {
        return None;
    };
    let (app, instance) = keys.pair();
    let target = event.router.as_ref().and_then(|router| router.target_app_id.clone());
    let child = Child {
        app: target.unwrap_or(app.clone()),
        instance: child.instance_id.clone(),
        origin: None,
    };
    Some((Origin { app, instance, run: run.to_owned(), number: event.event_id }, child))
}

/// The children that the instance has asked for, in all its runs. Their ids may belong to other instances.
pub(crate) async fn requested(
    snapshot: &dyn Snapshot,
    keys: &Keys,
    record: &Instance,
) -> Result<Vec<(Origin, Child)>, StoreFault> {
    let mut children = Vec::new();
    if !record.has_children {
        return Ok(children);
    }
    let mut earlier = Scan::new(snapshot, &EARLIER_CHILDREN, EARLIER_CHILDREN.range(&keys.pair()));
    while let Some(row) = earlier.next().await? {
        let (app, instance, run, number) = row.key;
        let origin = Origin { app, instance, run, number: number.cast_signed() };
        children.push((row.value.origin.clone().unwrap_or(origin), row.value));
    }
    // Archiving has added the children of its history to those rows.
    if record.is_archived() {
        return Ok(children);
    }
    let identity = |(origin, child): &(Origin, Child)| (origin.key(), child.instance.clone());
    let listed: HashSet<_> = children.iter().map(identity).collect();
    let add = |event| {
        let child = requested_by(keys, &record.run, &event);
        children.extend(child.filter(|child| !listed.contains(&identity(child))));
    };
    match history::for_each(snapshot, keys, add).await {
        Err(fault) if Lack::of(&fault) != Some(Lack::Key) || !record.has_all_children_listed() => {
            Err(fault)
        }
        _ => Ok(children),
    }
}

/// The writes with which the parent of `record`, an instance that is being replaced or purged, adopts its children, so that they
/// remain descendants. Running instances further down are adopted too, since their own parents may be replaced next.
pub(crate) async fn adoption(
    snapshot: &dyn Snapshot,
    keys: &Keys,
    record: &Instance,
) -> Result<Vec<Write>, StoreFault> {
    let mut writes = Vec::new();
    let Some(parent) = record.origin(&keys.app) else { return Ok(writes) };
    let adopter = current_record(snapshot, &Keys::new(&parent.app, &parent.instance)).await?;
    if adopter.is_none_or(|it| it.run != parent.run) && snapshot.get(&parent.key()).await?.is_none()
    {
        return Ok(writes);
    }
    let mut open = requested(snapshot, keys, record).await?;
    let mut seen = HashSet::new();
    while let Some((origin, child)) = open.pop() {
        let Some(found) = find(snapshot, &origin, &child).await? else { continue };
        let of_child = Keys::new(&child.app, &child.instance);
        if !seen.insert(of_child.pair()) {
            continue;
        }
        open.extend(requested(snapshot, &of_child, &found).await?);
        if !found.has_ended() || (&origin.app, &origin.instance) == (&keys.app, &keys.instance) {
            let place = Origin { run: origin.run.clone(), number: origin.number, ..parent.clone() };
            writes.push(put(place.key(), &Child { origin: Some(origin), ..child }));
        }
    }
    // An adopted instance does not know its row. So twice as many rows as are added are checked, from a random one on.
    let all = EARLIER_CHILDREN.range(&(parent.app.clone(), parent.instance.clone()));
    let sample = all.after(&Origin { run: record.run.clone(), ..parent }.key());
    let limit = Limit { rows: 2 * writes.len(), ..Limit::NONE };
    for row in Scan::new(snapshot, &EARLIER_CHILDREN, sample).limit(limit).rows().await? {
        if let Some(origin) = &row.value.origin
            && find(snapshot, origin, &row.value).await?.is_none()
        {
            writes.push(Write::Delete { key: row.stored_key });
        }
    }
    Ok(writes)
}

/// The record of the child, if it exists and was started at `origin`.
pub(crate) async fn find(
    snapshot: &dyn Snapshot,
    origin: &Origin,
    child: &Child,
) -> Result<Option<Instance>, StoreFault> {
    let record = current_record(snapshot, &Keys::new(&child.app, &child.instance)).await?;
    Ok(record.filter(|record| origin.has_started(&child.app, record)))
}

impl Workflows {
    /// Calls `visit` for each descendant of the instance, and returns the results, parents before their children. The
    /// children of an instance are read after its visit.
    ///
    /// A descendant that the client may not do `action` with is an error. A termination passes over it and its children,
    /// since there the parent's app decides, not the client.
    pub(crate) async fn visit_descendants<T, F: Future<Output = Result<T, WorkflowError>>>(
        &self,
        (id, instance): (&str, &Instance),
        action: Action,
        visit: impl Fn(Keys, Instance) -> F,
    ) -> Result<Vec<T>, WorkflowError> {
        let root = Keys::new(&self.0.app, id);
        let mut seen = HashSet::from([root.pair()]);
        let mut open = VecDeque::from(self.requested_children(&root, &instance.first_run).await?);
        let mut results = Vec::new();
        let visit = &visit;
        let visit_child = |(origin, child): (Origin, Child)| async move {
            let snapshot = self.0.space.snapshot(Level::Linearizable).await?;
            let Some(record) = find(&*snapshot, &origin, &child).await? else { return Ok(None) };
            drop(snapshot);
            match self.0.authorize_in(&child.app, action, Subject::Named(&record.name)).await {
                Err(WorkflowError::Denied(_)) if action == Action::Terminate => return Ok(None),
                allowed => allowed?,
            }
            let keys = Keys::new(&child.app, &child.instance);
            let first_run = record.first_run.clone();
            let result = visit(keys.clone(), record).await?;
            Ok::<_, WorkflowError>(Some((
                keys.pair(),
                result,
                self.requested_children(&keys, &first_run).await?,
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
        &self,
        keys: &Keys,
        first_run: &str,
    ) -> Result<Vec<(Origin, Child)>, StoreFault> {
        let snapshot = self.0.space.snapshot(Level::Linearizable).await?;
        let record = current_record(&*snapshot, keys).await?.filter(|it| it.first_run == first_run);
        let Some(record) = record else { return Ok(Vec::new()) };
        requested(&*snapshot, keys, &record).await
    }
}
