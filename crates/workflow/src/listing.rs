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

/// Most instances that are listed at once.
const PAGE_MAX: usize = 1_000;
/// How many instances are read at once, and after how many bytes of them a page is full.
const AT_ONCE: usize = 32;
const PAGE_BYTES: usize = 4 << 20;
/// The pause after the store did not do its part.
const PAUSE: Duration = Duration::from_secs(5);

/// Instances with their ids.
type Page = Vec<(String, Instance)>;

impl Workflows {
    /// Instances in the order of their ids, from the one after `after`: at most `max`, and whether there are more. Where a
    /// `status` is asked for, those that have another one may be left out.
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
        let page =
            snapshot.scan(&range, AT_ONCE.min(max - instances.len()), Direction::Forward).await?;
        let Some(last) = page.entries.last() else { return Ok((instances, false)) };
        range = range.after(&last.key);
        let mut ids = Vec::with_capacity(page.entries.len());
        for entry in &page.entries {
            ids.push(BY_STATUS.decode_key(&entry.key)?.2);
        }
        let keys: Vec<_> = ids.iter().map(|id| Keys::new(app, id).record).collect();
        for (id, found) in ids.into_iter().zip(snapshot.get_many(&keys).await?) {
            // One that an earlier version has removed is listed still.
            let Some(value) = found else { continue };
            bytes += value.bytes.len();
            instances.push((id, INSTANCES.decode(value.bytes)?));
        }
        if !page.more || instances.len() >= max || bytes >= PAGE_BYTES {
            return Ok((instances, page.more));
        }
    }
}

/// Lists by status what an earlier version has left, which did not do so.
pub(crate) async fn complete(hub: Arc<Hub>) {
    while let Err(error) = list_all(&hub).await {
        tracing::debug!(app = hub.app, %error, "workflows are not all listed by status yet");
        tokio::select! {
            biased;
            () = hub.stop.cancelled() => return,
            () = hub.world().sleep(PAUSE) => {}
        }
    }
}

async fn list_all(hub: &Arc<Hub>) -> Result<(), WorkflowError> {
    let done = ALL_BY_STATUS.key(&(hub.app.clone(),));
    if hub.space.snapshot(Level::Linearizable).await?.get(&done).await?.is_some() {
        return Ok(());
    }
    let (workflows, mut after) = (Workflows(Arc::clone(hub)), None::<String>);
    loop {
        let (page, more) = workflows.list(after.as_deref(), PAGE_MAX, None).await?;
        after = page.last().map(|(id, _)| id.clone());
        let open = page.iter().filter(|(_, instance)| instance.listed().is_some());
        let open: Vec<Keys> = open.map(|(id, _)| Keys::new(&hub.app, id)).collect();
        for some in open.chunks(AT_ONCE) {
            let body = async |tx: Tx| {
                for keys in some {
                    let found = tx.get(&INSTANCES, &keys.pair()).await?;
                    let status = found.and_then(|(instance, _)| instance.listed());
                    keys.relisted(None, status).into_iter().for_each(|write| tx.write(write));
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
