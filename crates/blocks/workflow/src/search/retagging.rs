//! Gives existing instances the tags of a new or changed document, in the background.

use super::{query::Part, state::BUILDING_SLOT};
use crate::{
    client::Order,
    error::WorkflowError,
    index::{Filter, hash},
    read,
    record::Instance,
    tables::{INSTANCES, Keys, RETAGGED, Retagged, put},
    transaction::commit,
    vault::Lack,
    workflows::Workflows,
};
use outrigger_keyspace::{Level, StoreFault, Tx};
use outrigger_resources::saga::Options;
use outrigger_work::until_done;
use std::time::Duration;

/// How often the documents are compared with the store.
const POLL: Duration = Duration::from_secs(10);
/// For so long after a change, new instances are examined too: during a deploy, processes with the earlier document start some.
const DEPLOY_MAX_US: u64 = 60 * 60 * 1_000_000;
/// The instances that one commit changes.
const BATCH_ROWS: usize = 64;

/// A run whose tags differ from those that the document derives from its input.
struct OutdatedRun {
    keys: Keys,
    run: String,
    input: Option<String>,
}

/// See [`Retagged::rules`].
fn rules_of(options: &Options) -> u64 {
    hash(&[&serde_json::to_string(&options.tags).unwrap_or_default()])
}

impl Workflows {
    /// Says so if `filter` may miss instances, since they have not been given a tag that it asks for.
    pub(crate) async fn tag_warning(
        &self,
        filter: &Filter,
    ) -> Result<Option<String>, WorkflowError> {
        if filter.tags.is_empty() {
            return Ok(None);
        }

        for engine in self.engines_in_use() {
            let mut documents = engine.hub().documents.all_options();
            documents.retain(|name, _| filter.name.as_ref().is_none_or(|wanted| wanted == name));
            for (name, options) in &documents {
                let is_derived =
                    |tag: &&String| options.tags.iter().any(|(derived, _)| derived == *tag);
                if let Some(tag) = filter.tags.keys().find(is_derived)
                    && !Box::pin(engine.has_caught_up(name, options)).await?
                {
                    return Ok(Some(format!(
                        "older instances of {name} are still being given the tag {tag}, and may be missed"
                    )));
                }
            }
        }
        Ok(None)
    }

    /// Whether the instances of the workflow `name` are known to have the tags of its document.
    async fn has_caught_up(&self, name: &str, options: &Options) -> Result<bool, WorkflowError> {
        let progress = self.stored_progress(name, options).await?.unwrap_or_default();
        if progress.has_caught_up {
            return Ok(true);
        }
        // A new app need not wait for the work in the background.
        let (batch, next) = self.following(name, &progress).await?;
        Ok(next.is_none() && self.outdated(options, batch).await?.is_empty())
    }

    /// `None` if the work has not begun for these tags.
    async fn stored_progress(
        &self,
        name: &str,
        options: &Options,
    ) -> Result<Option<Retagged>, StoreFault> {
        let key = RETAGGED.key(&(self.hub().engine.clone(), name.to_owned()));
        let stored = self.hub().space.snapshot(Level::Linearizable).await?.get(&key).await?;
        let stored = stored.map(|row| RETAGGED.decode(row.bytes)).transpose()?;
        Ok(stored.filter(|progress| progress.rules == rules_of(options)))
    }

    /// The next instances to examine.
    async fn following(&self, name: &str, progress: &Retagged) -> Result<Part, WorkflowError> {
        let filter = Filter { name: Some(name.to_owned()), ..Filter::default() };
        let after = (progress.after_us, progress.after_id.clone());
        self.batch(&filter, Order::Oldest, Some(&after), BATCH_ROWS).await
    }

    async fn outdated(
        &self,
        options: &Options,
        instances: Vec<(String, Instance)>,
    ) -> Result<Vec<OutdatedRun>, StoreFault> {
        let mut outdated = Vec::new();
        for (id, mut instance) in instances {
            // Only a missing tag is a reason to download a history.
            let has_all = options.tags.iter().all(|(tag, _)| instance.tags.contains_key(tag));
            if instance.is_archived() && has_all {
                continue;
            }

            let keys = Keys::new(&self.hub().engine, &id);
            let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
            let input = match read::input(&*snapshot, &keys).await {
                // An object that is gone must not hold up all later instances.
                Err(error) if Lack::of(&error) == Some(Lack::Archive) => {
                    tracing::warn!(instance = id, %error, "an archived workflow gets no new tags");
                    continue;
                }
                input => input?,
            };

            let before = instance.tags.clone();
            instance.derive_tags(options, input.as_deref());
            if instance.tags != before {
                outdated.push(OutdatedRun { keys, run: instance.run, input });
            }
        }
        Ok(outdated)
    }

    /// Never returns.
    pub(super) async fn keep_tags(&self) {
        let world = self.hub().world();
        loop {
            world.sleep(POLL).await;
            let mut documents = self.hub().documents.all_options();
            documents.retain(|_, options| !options.tags.is_empty());
            for (name, options) in &documents {
                loop {
                    let began = world.mono();
                    if !until_done(&**world, self.name(), || Box::pin(self.retag(name, options)))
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
        let hub = self.hub();
        // The document may have been reloaded meanwhile.
        let is_current =
            hub.documents.options_of(name).is_some_and(|current| current.tags == options.tags);
        if !is_current || hub.ownership.slot(BUILDING_SLOT).is_none() || !self.is_indexed().await? {
            return Ok(false);
        }

        let key = RETAGGED.key(&(hub.engine.clone(), name.to_owned()));
        let stored = self.stored_progress(name, options).await?;
        let mut progress = match stored.clone() {
            Some(progress) if progress.is_done => return Ok(false),
            Some(progress) => progress,
            None => Retagged {
                rules: rules_of(options),
                until_us: hub.now_us() + DEPLOY_MAX_US,
                ..Retagged::default()
            },
        };

        let (batch, next) = self.following(name, &progress).await?;
        let has_more = next.is_some();
        // At the end, the id is dropped: it must not outlast a purge of its instance.
        let last_us =
            batch.last().map_or(progress.after_us, |(_, instance)| instance.created_us + 1);
        (progress.after_us, progress.after_id) = next.unwrap_or((last_us, String::new()));
        progress.is_done = !has_more && hub.now_us() >= progress.until_us;
        progress.has_caught_up |= !has_more;

        let changed = self.outdated(options, batch).await?;
        if changed.is_empty() && stored.as_ref() == Some(&progress) {
            return Ok(has_more);
        }

        for runs in hub.directory().split(&changed, |outdated| &outdated.keys.record) {
            self.store_tags(options, runs).await?;
        }
        hub.space.write(vec![put(key, &progress)]).await?;
        Ok(has_more)
    }

    async fn store_tags(
        &self,
        options: &Options,
        runs: &[OutdatedRun],
    ) -> Result<(), WorkflowError> {
        let body = |tx: Tx| async move {
            for OutdatedRun { keys, run, input } in runs {
                let found = tx.get(&INSTANCES, &keys.pair()).await?.map(|(instance, _)| instance);
                // A later run has derived its tags itself.
                let Some(mut instance) = found.filter(|instance| instance.run == *run) else {
                    continue;
                };
                let before = instance.indexed();
                instance.derive_tags(options, input.as_deref());
                tx.write(put(keys.record.clone(), &instance));
                let rows = keys.index_writes(Some(before), Some(instance.indexed()));
                rows.into_iter().for_each(|write| tx.write(write));
            }
            Ok(())
        };
        commit(&self.hub().space, body).await
    }
}
