//! Gives existing instances the tags of a new or changed document, in the background.

use super::{BUILDING_SLOT, Filter, terms::hash};
use crate::{
    Order, WorkflowError, Workflows,
    hub::locked,
    purge::commit,
    read,
    tables::{INSTANCES, Keys, RETAGGED, Retagged, put},
};
use outrigger_keyspace::{Level, Tx};
use outrigger_resources::saga::Options;
use outrigger_work::until_done;
use std::time::Duration;

/// How often the documents are compared with the store.
const POLL: Duration = Duration::from_secs(10);
/// For so long after a change, new instances are examined too: during a deploy, processes with the earlier document start some.
const DEPLOY_MAX_US: u64 = 60 * 60 * 1_000_000;
/// The instances that one commit changes.
const BATCH_ROWS: usize = 64;

impl Workflows {
    /// Never returns.
    pub(super) async fn keep_tags(&self) {
        let world = self.0.world();
        loop {
            world.sleep(POLL).await;
            let mut documents = locked(&self.0.options).clone();
            documents.retain(|_, options| !options.tags.is_empty());
            for (name, options) in &documents {
                loop {
                    let began = world.mono();
                    if !until_done(&**world, self.app(), || Box::pin(self.retag(name, options)))
                        .await
                    {
                        break;
                    }
                    // It leaves half of the time to the app's work.
                    world.sleep(world.mono().since(began)).await;
                }
            }
        }
    }

    /// Derives the tags of the next instances of the workflow `name`. Returns whether more follow.
    async fn retag(&self, name: &str, options: &Options) -> Result<bool, WorkflowError> {
        let hub = &self.0;
        // The document may have been reloaded meanwhile.
        let is_current = hub.options_of(name).is_some_and(|it| it.tags == options.tags);
        if !is_current || hub.slot(BUILDING_SLOT).is_none() || !self.is_indexed().await? {
            return Ok(false);
        }
        let key = RETAGGED.key(&(hub.app.clone(), name.to_owned()));
        let stored = hub.space.snapshot(Level::Linearizable).await?.get(&key).await?;
        let stored = stored.map(|it| RETAGGED.decode(it.bytes)).transpose()?;
        let rules = hash(&[&serde_json::to_string(&options.tags).unwrap_or_default()]);
        let mut progress = match stored.clone().filter(|it| it.rules == rules) {
            Some(progress) if progress.is_done => return Ok(false),
            Some(progress) => progress,
            None => {
                Retagged { rules, until_us: hub.now_us() + DEPLOY_MAX_US, ..Retagged::default() }
            }
        };

        let filter = Filter { name: Some(name.to_owned()), ..Filter::default() };
        let after = (progress.after_us, std::mem::take(&mut progress.after_id));
        let (batch, next) = self.batch(&filter, Order::Oldest, Some(&after), BATCH_ROWS).await?;
        let has_more = next.is_some();
        // At the end, the id is dropped: it must not outlast a purge of its instance.
        let last_us = batch.last().map_or(progress.after_us, |(_, it)| it.created_us + 1);
        (progress.after_us, progress.after_id) = next.unwrap_or((last_us, String::new()));
        progress.is_done = !has_more && hub.now_us() >= progress.until_us;

        let mut changed = Vec::new();
        // A change of a document is no reason to download the whole archive.
        for (id, mut instance) in batch.into_iter().filter(|(_, it)| it.archived.is_none()) {
            let keys = Keys::new(&hub.app, &id);
            let input =
                read::input(&*hub.space.snapshot(Level::Linearizable).await?, &keys).await?;
            let before = instance.tags.clone();
            instance.derive_tags(options, input.as_deref());
            if instance.tags != before {
                changed.push((keys, instance.run, input));
            }
        }
        if changed.is_empty() && stored.as_ref() == Some(&progress) {
            return Ok(has_more);
        }
        let body = async |tx: Tx| {
            tx.relaxed();
            for (keys, run, input) in &changed {
                let found = tx.get(&INSTANCES, &keys.pair()).await?.map(|(instance, _)| instance);
                // A later run has derived its tags itself.
                let Some(mut instance) = found.filter(|it| it.run == *run) else { continue };
                let before = instance.indexed();
                instance.derive_tags(options, input.as_deref());
                tx.write(put(keys.record.clone(), &instance));
                let rows = keys.index_writes(Some(before), Some(instance.indexed()));
                rows.into_iter().for_each(|write| tx.write(write));
            }
            tx.write(put(key.clone(), &progress));
            Ok(())
        };
        commit(hub, body).await?;
        Ok(has_more)
    }
}
