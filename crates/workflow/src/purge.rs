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
/// How many instances are looked at at once, and removed by one commit.
const PAGE: usize = 1_000;
const AT_ONCE: usize = 200;
/// How long the answer waits for the removal of many.
const ANSWERED_WITHIN: Duration = Duration::from_millis(100);

/// Which instances are to be removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Purge {
    /// Created at this time or later, in microseconds since 1970.
    pub from_us: Option<u64>,
    /// Created before this time.
    pub to_us: Option<u64>,
    /// In one of these states; in any that is an end if there are none.
    pub states: Vec<OrchestrationStatus>,
}

impl Purge {
    fn means(&self, instance: &Instance) -> bool {
        instance.has_ended()
            && self.from_us.is_none_or(|from| instance.created_us >= from)
            && self.to_us.is_none_or(|to| instance.created_us < to)
            && (self.states.is_empty() || self.states.contains(&instance.status()))
    }
}

impl Workflows {
    /// Removes what is kept of an instance that has ended, with `recurse` of those that it started as well, and with `force`
    /// also where one has not ended; answers how many those were.
    ///
    /// # Errors
    /// [`WorkflowError::NotFound`], [`WorkflowError::NotEnded`]; when the store cannot be read or written.
    pub async fn purge(&self, id: &str, recurse: bool, force: bool) -> Result<u32, WorkflowError> {
        remove(&self.0, &self.0.app, id, recurse, force).await
    }

    /// Removes what is kept of the instances that `purge` means. Answers how many those were so far, and whether they are all:
    /// many are removed after the answer.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn purge_all(&self, purge: Purge) -> Result<(u32, bool), WorkflowError> {
        let (workflows, count) = (self.clone(), Arc::new(AtomicU32::new(0)));
        let (answer, mut done) = oneshot::channel();
        let counted = Arc::clone(&count);
        let removing = async move {
            let removed = workflows.remove_all(&purge, &counted).await;
            if let Err(Err(error)) = answer.send(removed) {
                tracing::warn!(app = workflows.app(), %error, "not all workflows were purged");
            }
        };
        let world = self.0.world();
        drop(world.spawn("workflow purge", Box::pin(removing)));
        let soon = Deadline::after(&**world, ANSWERED_WITHIN);
        let is_all = match within(&**world, soon, &mut done).await {
            Ok(Ok(removed)) => removed.map(|()| true)?,
            Ok(Err(_)) => {
                return Err(StoreFault::Unavailable("this runtime is ending".into()).into());
            }
            Err(_) => false,
        };
        Ok((count.load(Relaxed), is_all))
    }

    async fn remove_all(&self, purge: &Purge, count: &AtomicU32) -> Result<(), WorkflowError> {
        let mut after = None::<String>;
        let status = if let [status] = purge.states[..] { Some(status) } else { None };
        loop {
            let (instances, more) = self.list(after.as_deref(), PAGE, status).await?;
            after = instances.last().map(|(id, _)| id.clone());
            let meant = instances.into_iter().filter(|(_, instance)| purge.means(instance));
            let meant: Vec<String> = meant.map(|(id, _)| id).collect();
            count.fetch_add(remove_ended(&self.0, &meant).await?, Relaxed);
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
        commit(hub, async |tx: Tx| take_away(&tx, &keys, force).await).await?;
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

/// Removes those of these instances that have ended; answers how many.
pub(crate) async fn remove_ended(hub: &Hub, ids: &[String]) -> Result<u32, WorkflowError> {
    let mut removed = 0;
    for ids in ids.chunks(AT_ONCE) {
        let body = async |tx: Tx| {
            let mut count = 0;
            for id in ids {
                match take_away(&tx, &Keys::new(&hub.app, id), false).await {
                    Ok(()) => count += 1,
                    // It was removed or begun anew meanwhile.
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

async fn take_away(tx: &Tx, keys: &Keys, force: bool) -> Result<(), TransactError<WorkflowError>> {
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
    keys.relisted(instance.listed(), None).into_iter().for_each(|write| tx.write(write));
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
    let (answer, _) =
        hub.space.transact(deadline, body).await.map_err(TransactError::into_error)?;
    Ok(answer)
}
