//! The `flow` of each workflow. The processes of an app have it from their documents, and store a copy for other apps, which
//! need it to queue the instances that they start in the order of their arrival.

use super::tables::{NAME_BYTES_MAX, SETTINGS, Settings};
use crate::{extension::owner_of, hub::Hub, options::OptionsByName, tables::put};
use outrigger_keyspace::{Level, Snapshot, StoreFault, Write};
use outrigger_resources::saga::{Flow, Options};
use outrigger_work::Scan;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};
use tokio::sync::watch;

type ByName = BTreeMap<String, Arc<Flow>>;

/// The flows of an app's workflows, as one process knows them.
#[derive(Default)]
pub(crate) struct Flows {
    /// `None` until the documents are loaded. Nothing is admitted before that, since every limit would seem to be removed.
    by_name: watch::Sender<Option<ByName>>,
    last_arrival_us: AtomicU64,
}

impl Flows {
    pub(crate) fn set(&self, options: &OptionsByName) {
        let flow_of = |(name, options): (&String, &Arc<Options>)| {
            Some((name.clone(), Arc::new(options.flow.clone()?)))
        };
        let flows: Option<ByName> = Some(options.iter().filter_map(flow_of).collect());
        if *self.by_name.borrow() != flows {
            self.by_name.send_replace(flows);
        }
    }

    /// Takes over the flows of another engine of the same app.
    pub(crate) fn copy(&self, other: &Self) {
        self.by_name.send_replace(other.by_name.borrow().clone());
    }

    pub(crate) fn get(&self, workflow: &str) -> Option<Arc<Flow>> {
        self.by_name.borrow().as_ref()?.get(workflow).cloned()
    }

    /// Whether no workflow is known to have a flow.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.borrow().as_ref().is_none_or(BTreeMap::is_empty)
    }

    /// Whether it is known that no instance of `workflow` waits for the end of another.
    pub(super) fn lacks_concurrency(&self, workflow: &str) -> bool {
        let is_lacking = |all: &ByName| all.get(workflow).is_none_or(|it| it.concurrency.is_none());
        self.by_name.borrow().as_ref().is_some_and(is_lacking)
    }

    /// Waits until the documents are loaded. The result changes when a flow does.
    pub(super) async fn loaded(&self) -> watch::Receiver<Option<ByName>> {
        let mut changes = self.by_name.subscribe();
        // It cannot fail, since `self` is the sender.
        drop(changes.wait_for(Option::is_some).await);
        changes
    }

    /// The time of an arrival at `now_us`. It is later than all before it, so that starts keep their order within a tick of the clock.
    pub(crate) fn arrival(&self, now_us: u64) -> u64 {
        /// A larger lead means that the clock was set back.
        const LEAD_MAX_US: u64 = 1_000_000;
        let next = |last: u64| match last.checked_sub(now_us) {
            Some(lead) if lead < LEAD_MAX_US => last + 1,
            _ => now_us,
        };
        let last = self.last_arrival_us.fetch_update(Relaxed, Relaxed, |last| Some(next(last)));
        last.map_or(now_us, next)
    }
}

/// The stored copy of the flow of a workflow of `app`.
pub(super) async fn stored_flow(
    snapshot: &dyn Snapshot,
    app: &str,
    workflow: &str,
) -> Result<Option<Arc<Flow>>, StoreFault> {
    if workflow.len() > NAME_BYTES_MAX {
        return Ok(None);
    }
    let key = SETTINGS.key(&(app.to_owned(), workflow.to_owned()));
    let Some(value) = snapshot.get(&key).await? else { return Ok(None) };
    // What a later release has written may be unreadable. The app's own processes then queue the instance.
    Ok(serde_json::from_str(&SETTINGS.decode(value.bytes)?.json).ok().map(Arc::new))
}

impl Hub {
    /// The flow of `workflow`, also if this process belongs to another app.
    pub(crate) async fn flow_of(&self, workflow: &str) -> Result<Option<Arc<Flow>>, StoreFault> {
        if self.client == owner_of(&self.app) {
            return Ok(self.flows.get(workflow));
        }
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        stored_flow(&*snapshot, &self.app, workflow).await
    }

    /// Makes the stored copy equal to the flows of this process.
    pub(super) async fn store_flows(&self) -> Result<(), StoreFault> {
        let mut unstored = self.flows.by_name.borrow().clone().unwrap_or_default();
        let settings = |flow: &Arc<Flow>| Settings {
            json: serde_json::to_string(&**flow).unwrap_or_default(),
        };
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let range = SETTINGS.range(&(self.app.clone(),));
        let mut writes = Vec::new();
        for row in Scan::new(&*snapshot, &SETTINGS, range).rows().await? {
            match unstored.get(&row.key.1).map(settings) {
                None => writes.push(Write::Delete { key: row.stored_key }),
                Some(current) if current == row.value => drop(unstored.remove(&row.key.1)),
                Some(_) => {}
            }
        }
        for (workflow, flow) in unstored {
            writes.push(put(SETTINGS.key(&(self.app.clone(), workflow)), &settings(&flow)));
        }
        if !writes.is_empty() {
            self.space.write(writes).await?;
        }
        Ok(())
    }
}
