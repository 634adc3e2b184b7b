//! Purging: deletes the stored state and history of workflow instances.

use crate::{
    error::WorkflowError,
    hub::{Hub, Workflows},
    runner::{children_of, history},
    tables::{INSTANCES, Instance, Keys},
};
use futures_util::future::BoxFuture;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, StoreFault, TransactError, Tx, Write};
use outrigger_proto::workflows::OrchestrationStatus;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::oneshot;

const COMMIT_WITHIN: Duration = Duration::from_secs(10);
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

impl Purge {
    fn matches(&self, instance: &Instance) -> bool {
        instance.has_ended()
            && self.from_us.is_none_or(|from| instance.created_us >= from)
            && self.to_us.is_none_or(|to| instance.created_us < to)
            && (self.states.is_empty() || self.states.contains(&instance.status()))
    }
}

impl Workflows {
    /// Purges an instance that has ended, and with `recurse` its descendants. With `force`, instances that have not
    /// ended are purged too. Returns the number of purged instances.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`], [`WorkflowError::NotEnded`]; when the store cannot be read or written.
    pub async fn purge(&self, id: &str, recurse: bool, force: bool) -> Result<u32, WorkflowError> {
        remove(&self.0, &self.0.app, id, recurse, force).await
    }

    /// Purges the instances that match `purge`. Returns the number purged so far and whether the purge is complete: a
    /// large purge continues in the background.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn purge_all(&self, purge: Purge) -> Result<(u32, bool), WorkflowError> {
        let (workflows, count) = (self.clone(), Arc::new(AtomicU32::new(0)));
        let (response, mut done) = oneshot::channel();
        let counted = Arc::clone(&count);
        let removing = async move {
            let removed = workflows.remove_all(&purge, &counted).await;
            if let Err(Err(error)) = response.send(removed) {
                tracing::warn!(app = workflows.app(), %error, "not all workflows were purged");
            }
        };
        let world = self.0.world();
        drop(world.spawn("workflow purge", Box::pin(removing)));
        let deadline = Deadline::after(&**world, RESPOND_WITHIN);
        let is_complete = match within(&**world, deadline, &mut done).await {
            Ok(Ok(removed)) => removed.map(|()| true)?,
            Ok(Err(_)) => {
                return Err(StoreFault::Unavailable("this runtime is shutting down".into()).into());
            }
            Err(_) => false,
        };
        Ok((count.load(Relaxed), is_complete))
    }

    async fn remove_all(&self, purge: &Purge, count: &AtomicU32) -> Result<(), WorkflowError> {
        let mut after = None::<String>;
        let status = if let [status] = purge.states[..] { Some(status) } else { None };
        loop {
            let (instances, more) = self.list(after.as_deref(), PAGE, status).await?;
            after = instances.last().map(|(id, _)| id.clone());
            let matching = instances.into_iter().filter(|(_, instance)| purge.matches(instance));
            let matching: Vec<String> = matching.map(|(id, _)| id).collect();
            count.fetch_add(remove_ended(&self.0, &matching).await?, Relaxed);
            if !more || after.is_none() {
                return Ok(());
            }
        }
    }
}

fn remove<'a>(
    hub: &'a Arc<Hub>,
    app: &'a str,
    id: &'a str,
    recurse: bool,
    force: bool,
) -> BoxFuture<'a, Result<u32, WorkflowError>> {
    Box::pin(async move {
        let mut children = Vec::new();
        if recurse {
            let snapshot = hub.space.snapshot(Level::Linearizable).await?;
            children = children_of(&history(&*snapshot, app, id).await?)?;
        }
        let keys = Keys::new(app, id);
        commit(hub, async |tx: Tx| delete_instance(&tx, &keys, force).await).await?;
        let mut count = 1;
        for (other, child) in &children {
            match remove(hub, other.as_deref().unwrap_or(app), child, recurse, force).await {
                Ok(removed) => count += removed,
                Err(WorkflowError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(count)
    })
}

/// Purges the instances in `ids` that have ended. Returns their number.
pub(crate) async fn remove_ended(hub: &Hub, ids: &[String]) -> Result<u32, WorkflowError> {
    let mut removed = 0;
    for ids in ids.chunks(BATCH_SIZE) {
        let body = async |tx: Tx| {
            let mut count = 0;
            for id in ids {
                match delete_instance(&tx, &Keys::new(&hub.app, id), false).await {
                    Ok(()) => count += 1,
                    // The instance was purged or started again meanwhile.
                    Err(TransactError::Refused(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(count)
        };
        removed += commit(hub, body).await?;
    }
    Ok(removed)
}

async fn delete_instance(
    tx: &Tx,
    keys: &Keys,
    force: bool,
) -> Result<(), TransactError<WorkflowError>> {
    tx.making_room();
    let id = || keys.instance.clone();
    let Some((instance, _)) = tx.get(&INSTANCES, &keys.pair()).await? else {
        return Err(TransactError::Refused(WorkflowError::NotFound(id())));
    };
    if !instance.has_ended() && !force {
        return Err(TransactError::Refused(WorkflowError::NotEnded(id())));
    }
    for key in [keys.record.clone(), keys.start(), keys.mark()] {
        tx.write(Write::Delete { key });
    }
    keys.index_writes(instance.indexed_status(), None)
        .into_iter()
        .for_each(|write| tx.write(write));
    for timer in &instance.timers {
        tx.write(Write::Delete { key: keys.timer(*timer) });
    }
    tx.write(Write::DeleteRange { range: keys.history() });
    tx.write(Write::DeleteRange { range: keys.inbox() });
    Ok(())
}

pub(crate) async fn commit<T, F, Fut>(hub: &Hub, body: F) -> Result<T, WorkflowError>
where
    F: FnMut(Tx) -> Fut,
    Fut: Future<Output = Result<T, TransactError<WorkflowError>>>,
{
    let deadline = Deadline::after(&**hub.world(), COMMIT_WITHIN);
    let (response, _) =
        hub.space.transact(deadline, body).await.map_err(TransactError::into_error)?;
    Ok(response)
}
