//! Lists workflow instances in id order: all of them, or those of one status, at a cost proportional to their number.

use crate::{
    error::WorkflowError,
    hub::{Hub, Workflows},
    purge::commit,
    tables::{ALL_BY_STATUS, BY_STATUS, INSTANCES, Instance, Keys, Mark, listed, put},
};
use outrigger_keyspace::{Direction, Level, Snapshot, Tx};
use outrigger_proto::workflows::OrchestrationStatus;
use std::{sync::Arc, time::Duration};

/// The maximum number of instances in a page.
const PAGE_MAX: usize = 1_000;
/// How many instances one read fetches. A page is also full after `PAGE_BYTES` bytes.
const BATCH_SIZE: usize = 32;
const PAGE_BYTES: usize = 4 << 20;
/// The delay before a retry after a store error.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Instances with their ids.
type Page = Vec<(String, Instance)>;

impl Workflows {
    /// Lists at most `max` instances with ids greater than `after`, in id order, and returns whether there are more.
    /// `status` is only a hint: the page may contain instances with another status.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn list(
        &self,
        after: Option<&str>,
        max: usize,
        status: Option<OrchestrationStatus>,
    ) -> Result<(Page, bool), WorkflowError> {
        let (app, max) = (&self.0.app, max.clamp(1, PAGE_MAX));
        let snapshot = self.0.space.snapshot(Level::Linearizable).await?;
        if let Some(status) = status.and_then(listed)
            && snapshot.get(&ALL_BY_STATUS.key(&(app.clone(),))).await?.is_some()
        {
            return by_status(&*snapshot, app, status, after, max).await;
        }
        let mut range = INSTANCES.range(&(app.clone(),));
        if let Some(after) = after {
            range = range.after(&Keys::new(app, after).record);
        }
        let page = snapshot.scan(&range, max, Direction::Forward).await?;
        let mut instances = Vec::with_capacity(page.entries.len());
        for entry in page.entries {
            let (_, id) = INSTANCES.decode_key(&entry.key)?;
            instances.push((id, INSTANCES.decode(entry.value.bytes)?));
        }
        Ok((instances, page.more))
    }
}

async fn by_status(
    snapshot: &dyn Snapshot,
    app: &str,
    status: u32,
    after: Option<&str>,
    max: usize,
) -> Result<(Page, bool), WorkflowError> {
    let mut range = BY_STATUS.range(&(app.to_owned(), status));
    if let Some(after) = after {
        range = range.after(&BY_STATUS.key(&(app.to_owned(), status, after.to_owned())));
    }
    let (mut instances, mut bytes) = (Vec::new(), 0);
    loop {
        let page = snapshot
            .scan(&range, BATCH_SIZE.min(max - instances.len()), Direction::Forward)
            .await?;
        let Some(last) = page.entries.last() else { return Ok((instances, false)) };
        range = range.after(&last.key);
        let mut ids = Vec::with_capacity(page.entries.len());
        for entry in &page.entries {
            ids.push(BY_STATUS.decode_key(&entry.key)?.2);
        }
        let keys: Vec<_> = ids.iter().map(|id| Keys::new(app, id).record).collect();
        for (id, found) in ids.into_iter().zip(snapshot.get_many(&keys).await?) {
            // An earlier release may have purged the instance and left its index entry.
            let Some(value) = found else { continue };
            bytes += value.bytes.len();
            instances.push((id, INSTANCES.decode(value.bytes)?));
        }
        if !page.more || instances.len() >= max || bytes >= PAGE_BYTES {
            return Ok((instances, page.more));
        }
    }
}

/// Builds the status index for instances that were written by a release without that index.
pub(crate) async fn backfill_index(hub: Arc<Hub>) {
    while let Err(error) = index_all(&hub).await {
        tracing::debug!(app = hub.app, %error, "workflows are not all listed by status yet");
        tokio::select! {
            biased;
            () = hub.stop.cancelled() => return,
            () = hub.world().sleep(RETRY_DELAY) => {}
        }
    }
}

async fn index_all(hub: &Arc<Hub>) -> Result<(), WorkflowError> {
    let done = ALL_BY_STATUS.key(&(hub.app.clone(),));
    if hub.space.snapshot(Level::Linearizable).await?.get(&done).await?.is_some() {
        return Ok(());
    }
    let (workflows, mut after) = (Workflows(Arc::clone(hub)), None::<String>);
    loop {
        let (page, more) = workflows.list(after.as_deref(), PAGE_MAX, None).await?;
        after = page.last().map(|(id, _)| id.clone());
        let open = page.iter().filter(|(_, instance)| instance.indexed_status().is_some());
        let open: Vec<Keys> = open.map(|(id, _)| Keys::new(&hub.app, id)).collect();
        for batch in open.chunks(BATCH_SIZE) {
            let body = async |tx: Tx| {
                for keys in batch {
                    let found = tx.get(&INSTANCES, &keys.pair()).await?;
                    let status = found.and_then(|(instance, _)| instance.indexed_status());
                    keys.index_writes(None, status).into_iter().for_each(|write| tx.write(write));
                }
                Ok(())
            };
            commit(hub, body).await?;
        }
        if !more || after.is_none() {
            hub.space.write(vec![put(done, &Mark {})]).await?;
            return Ok(());
        }
    }
}
