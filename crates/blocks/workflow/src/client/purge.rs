//! Purging: deletes the stored state and history of workflow instances.

use super::listing::Order;
use crate::{
    descendants::visit_descendants,
    error::WorkflowError,
    family,
    findings::Findings,
    hub::{Action, Hub, Subject},
    read::record,
    record::Instance,
    tables::{INSTANCES, Keys},
    transaction::commit,
    workflows::Workflows,
};
use futures_util::future::try_join_all;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Direction, Level, StoreFault, TransactError, Tx, Write};
use outrigger_proto::workflows::OrchestrationStatus;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::oneshot;

/// How many instances are listed per page. One commit removes at most `BATCH_SIZE`.
const PAGE: usize = 1_000;
const BATCH_SIZE: usize = 200;
/// How long a bulk purge may delay the response before it continues in the background.
const RESPOND_WITHIN: Duration = Duration::from_millis(100);

/// A filter that selects the instances to purge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Purge {
    /// Created at this time or later, in microseconds since 1970.
    pub from_us: Option<u64>,
    /// Created before this time.
    pub to_us: Option<u64>,
    /// With one of these statuses; if empty, with any final status.
    pub states: Vec<OrchestrationStatus>,
}

/// How one instance is purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PurgeMode {
    /// Whether its descendants are purged too.
    pub recurse: bool,
    /// Whether instances that have not ended are terminated first. Otherwise one of them is an error, and nothing is purged.
    pub force: bool,
}

impl Purge {
    fn matches(&self, instance: &Instance) -> bool {
        instance.has_ended()
            && self.from_us.is_none_or(|from| instance.created_us >= from)
            && self.to_us.is_none_or(|to| instance.created_us < to)
            && (self.states.is_empty() || self.states.contains(&instance.status()))
    }
}

impl Workflows {
    /// Purges an instance, and returns the number of purged instances.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`], [`WorkflowError::NotEnded`]; when the store cannot be read or written.
    pub async fn purge(&self, id: &str, mode: PurgeMode) -> Result<u32, WorkflowError> {
        let instance = self.existing(id, Action::Purge).await?;
        self.purge_found(id, instance, mode).await
    }

    /// Purges this instance, and none that has its id later.
    pub(crate) async fn purge_found(
        &self,
        id: &str,
        mut instance: Instance,
        PurgeMode { recurse, force }: PurgeMode,
    ) -> Result<u32, WorkflowError> {
        if force {
            self.hub().access.authorize_for(Action::Terminate, Some(&instance)).await?;
            self.terminate_found((id, &instance), None, recurse).await?;
            // Once it has ended, it may be purged or replaced at any time.
            let found = record(&self.hub().space, &self.hub().engine, id).await?;
            let Some(found) = found.filter(|current| current.first_run == instance.first_run)
            else {
                return Ok(0);
            };
            instance = found;
        }

        let ended = |keys: Keys, instance: Instance| {
            std::future::ready(match instance.has_ended() {
                true => Ok(EndedInstance::of(keys, &instance)),
                false => Err(WorkflowError::NotEnded(keys.instance)),
            })
        };
        let mut family = vec![ended(Keys::new(&self.hub().engine, id), instance.clone()).await?];
        if !recurse {
            return remove_alone(self.hub(), id, &instance).await;
        }
        family.extend(visit_descendants(self.hub(), (id, &instance), Action::Purge, ended).await?);

        // Children first, so that a purge that fails half way can be repeated.
        family.reverse();
        remove(self.hub(), &family).await
    }

    /// Purges the instances that match `purge`. Returns the number purged so far: a large purge continues in the background.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn purge_all(&self, purge: Purge) -> Result<Findings<u32>, WorkflowError> {
        self.hub().access.authorize(Action::Purge, Subject::All).await?;
        let workflows = self.clone();
        let count = Arc::new(AtomicU32::new(0));
        let (response, mut done) = oneshot::channel();
        let counted = Arc::clone(&count);
        let removing = async move {
            let removed = workflows.remove_all(&purge, &counted).await;
            if let Err(Err(error)) = response.send(removed) {
                tracing::warn!(app = workflows.name().as_str(), %error, "not all workflows were purged");
            }
        };
        let world = self.hub().world();
        drop(world.spawn("workflow purge", Box::pin(removing)));

        let deadline = Deadline::after(&**world, RESPOND_WITHIN);
        let is_complete = match within(&**world, deadline, &mut done).await {
            Ok(Ok(removed)) => removed.map(|()| true)?,
            Ok(Err(_)) => {
                return Err(StoreFault::Unavailable("this runtime is shutting down".into()).into());
            }
            Err(_) => false,
        };
        Ok(Findings { items: count.load(Relaxed), is_complete })
    }

    async fn remove_all(&self, purge: &Purge, count: &AtomicU32) -> Result<(), WorkflowError> {
        let mut after = None::<String>;
        let status = if let [status] = purge.states[..] { Some(status) } else { None };
        loop {
            let (instances, more) = self.list((Order::Id, after.as_deref()), PAGE, status).await?;
            after = instances.last().map(|(id, _)| id.clone());
            let matching = instances.into_iter().filter(|(_, instance)| purge.matches(instance));
            let is_link = |(_, instance): &(String, Instance)| {
                instance.parent.is_some() && instance.has_children
            };
            let (links, others): (Vec<_>, Vec<_>) = matching.partition(is_link);
            let ended = |(id, instance): &(String, Instance)| {
                EndedInstance::of(Keys::new(&self.hub().engine, id), instance)
            };
            let others: Vec<EndedInstance> = others.iter().map(ended).collect();
            count.fetch_add(remove(self.hub(), &others).await?, Relaxed);
            for (id, instance) in &links {
                count.fetch_add(remove_alone(self.hub(), id, instance).await?, Relaxed);
            }

            if !more || after.is_none() {
                return Ok(());
            }
        }
    }
}

/// An instance that was found to have ended.
struct EndedInstance {
    keys: Keys,
    /// Tells it from a later instance with its id.
    created_us: u64,
    /// The writes with which its parent adopts its children.
    adoption: Vec<Write>,
    has_children: bool,
}

impl EndedInstance {
    fn of(keys: Keys, instance: &Instance) -> Self {
        Self {
            keys,
            created_us: instance.created_us,
            adoption: Vec::new(),
            has_children: instance.has_children,
        }
    }
}

/// Purges an instance without its descendants, which remain those of its parent.
async fn remove_alone(hub: &Hub, id: &str, instance: &Instance) -> Result<u32, WorkflowError> {
    let keys = Keys::new(&hub.engine, id);
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let adoption = family::adoption(&*snapshot, &keys, instance).await?;
    drop(snapshot);
    let adopter = instance.origin(&hub.engine).filter(|_parent| !adoption.is_empty());
    let ended = EndedInstance { adoption, ..EndedInstance::of(keys.clone(), instance) };
    let removed = remove(hub, &[ended]).await?;
    if let Some(adopter) = adopter {
        // The caller's next request to the parent must find the adopted ones.
        hub.directory().flush(&keys, &adopter.keys()).await?;
    }
    Ok(removed)
}

/// Purges these instances, none before the children that precede it. Returns the number of those that still existed.
async fn remove(hub: &Hub, instances: &[EndedInstance]) -> Result<u32, WorkflowError> {
    let mut removed = 0;
    for batch in instances.chunks(BATCH_SIZE) {
        let runs = hub.directory().split(batch, |instance| &instance.keys.record);
        // Only a parent has to wait for the commits before it.
        for together in runs.chunk_by(|_, next| next.iter().all(|instance| !instance.has_children))
        {
            let commits = Vec::from_iter(together.iter().map(|run| remove_in_one_commit(hub, run)));
            removed += try_join_all(commits).await?.into_iter().sum::<u32>();
        }
    }
    Ok(removed)
}

async fn remove_in_one_commit(
    hub: &Hub,
    instances: &[EndedInstance],
) -> Result<u32, WorkflowError> {
    let body = |tx: Tx| async move {
        let mut count = 0;
        for instance in instances {
            count += u32::from(delete_instance(&tx, instance).await?);
        }
        Ok(count)
    };
    commit(&hub.space, body).await
}

async fn delete_instance(
    tx: &Tx,
    ended: &EndedInstance,
) -> Result<bool, TransactError<WorkflowError>> {
    let keys = &ended.keys;
    let found = tx.get(&INSTANCES, &keys.pair()).await?.map(|(instance, _)| instance);
    let Some(instance) =
        found.filter(|instance| instance.has_ended() && instance.created_us == ended.created_us)
    else {
        return Ok(false);
    };
    tx.making_room();
    ended.adoption.iter().for_each(|write| tx.write(write.clone()));
    let indexes = keys.index_writes(Some(instance.indexed()), None);
    keys.cleanup_writes(&instance).into_iter().chain(indexes).for_each(|write| tx.write(write));
    tx.write(Write::Delete { key: keys.record.clone() });

    // Messages are left to a runner: one may start the next instance with this id.
    if tx.scan(&keys.inbox(), 1, Direction::Forward).await?.entries.is_empty() {
        tx.write(Write::Delete { key: keys.mark() });
    }
    Ok(true)
}
