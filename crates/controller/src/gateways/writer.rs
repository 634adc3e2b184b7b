//! Carries out the writes of the newest plan, while this replica leads.

use super::{
    RETRY_AFTER,
    plan::{Change, Write},
};
use crate::{
    api::{Api, ApiError},
    context::Context,
    last_good,
    status::{self, EventType},
};
use std::sync::Arc;
use tokio::sync::watch;

pub(super) async fn run(context: Arc<Context>, mut planned: watch::Receiver<Arc<Vec<Write>>>) {
    let mut leader = context.leader.clone();
    loop {
        let writes = Arc::clone(&planned.borrow_and_update());
        let mut has_failed = false;
        for write in writes.iter() {
            if !context.is_leader() {
                break;
            }
            let Err(error) = Box::pin(send(&context.api, write)).await else { continue };
            has_failed = true;

            // These two only say that the plan is outdated, and the watches bring the next.
            if error.is_conflict() || error.is_not_found() {
                continue;
            }
            let message = format!("{} cannot be written: {error}", write.key);
            tracing::warn!("{message}");
            if let Some(gateway) = &write.owner {
                status::event(&context, gateway, EventType::Warning, "WriteFailed", &message).await;
            }
        }

        tokio::select! {
            Ok(()) = planned.changed() => {}
            Ok(()) = leader.changed() => {}
            () = context.world.sleep(RETRY_AFTER), if has_failed => {}
            else => return,
        }
    }
}

async fn send(api: &Api, Write { key, change, .. }: &Write) -> Result<(), ApiError> {
    match change {
        Change::Create(object) => api.create(key.kind, object).await.map(drop),
        Change::Patch(patch) => {
            api.merge(key.kind, &key.namespace, &key.name, patch).await.map(drop)
        }
        Change::Status(patch) => {
            api.merge_status(key.kind, &key.namespace, &key.name, patch).await.map(drop)
        }
        Change::Delete(object) => api.delete(key.kind, object).await,
        Change::LastGood { object, version } => {
            last_good::write(api, key.kind, object, version).await
        }
    }
}
