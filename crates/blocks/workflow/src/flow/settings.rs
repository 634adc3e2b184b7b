//! The `flow` of each workflow. The processes of an app have it from their documents, and store a copy for other apps, which
//! need it to queue the instances that they start in the order of their arrival.

use super::tables::{NAME_BYTES_MAX, SETTINGS, Settings};
use crate::{names::EngineName, tables::put};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Level, Snapshot, Space, StoreFault, Write};
use outrigger_resources::saga::Flow;
use outrigger_work::Scan;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::watch;

/// How long the first names of new documents are waited for. They take one commit.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);

/// The flow of a workflow.
#[derive(Clone, PartialEq)]
pub(crate) struct Rule {
    pub(crate) flow: Arc<Flow>,
    /// The name of its groups, if the workflow was renamed. So the instances of all its names share their queues and places.
    pub(crate) first_name: Option<String>,
}

#[derive(Clone, PartialEq)]
pub(super) struct Rules {
    by_name: BTreeMap<String, Rule>,
    /// Whether the former names of the workflows are among them. Until then, the limits of those would seem to be removed.
    is_settled: bool,
}

/// The flows of an app's workflows, as one process knows them.
#[derive(Default)]
pub(crate) struct Flows {
    /// `None` until the documents are loaded. Nothing is admitted before that, since every limit would seem to be removed.
    rules: watch::Sender<Option<Rules>>,
    last_arrival_us: AtomicU64,
}

impl Flows {
    /// See [`Rules`].
    pub(crate) fn set(&self, by_name: BTreeMap<String, Rule>, is_settled: bool) {
        let rules = Some(Rules { by_name, is_settled });
        if *self.rules.borrow() != rules {
            self.rules.send_replace(rules);
        }
    }

    /// Whether no workflow is known to have a flow.
    pub(crate) fn is_empty(&self) -> bool {
        self.rules.borrow().as_ref().is_none_or(|rules| rules.by_name.is_empty())
    }

    /// Whether it is known that `workflow` has no flow for which `has_limit` holds.
    pub(super) fn lacks(&self, workflow: &str, has_limit: fn(&Flow) -> bool) -> bool {
        self.rules.borrow().as_ref().is_some_and(|rules| {
            rules.is_settled
                && rules.by_name.get(workflow).is_none_or(|rule| !has_limit(&rule.flow))
        })
    }

    /// Waits until the documents are loaded. The result changes when a flow does.
    pub(super) async fn loaded(&self) -> watch::Receiver<Option<Rules>> {
        let mut changes = self.rules.subscribe();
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
        let last = self.last_arrival_us.try_update(Relaxed, Relaxed, |last| Some(next(last)));
        last.map_or(now_us, next)
    }

    /// The flow of `workflow` in the documents of this process.
    pub(crate) async fn rule(
        &self,
        world: &dyn World,
        workflow: &str,
    ) -> Result<Option<Rule>, StoreFault> {
        let is_settled =
            |rules: &Option<Rules>| rules.as_ref().is_none_or(|rules| rules.is_settled);
        let rule = |rules: &Option<Rules>| rules.as_ref()?.by_name.get(workflow).cloned();
        {
            let rules = self.rules.borrow();
            if is_settled(&rules) {
                return Ok(rule(&rules));
            }
        }
        let mut changes = self.rules.subscribe();
        let settled = async { rule(&*changes.wait_for(is_settled).await.ok()?) };

        let found = Box::pin(within(world, Deadline::after(world, SETTLED_WITHIN), settled)).await;
        found.map_err(|_| {
            StoreFault::Unavailable("the names of the app's workflows are not stored yet".into())
        })
    }

    /// Makes the stored copy equal to the flows of this process.
    pub(super) async fn store(&self, space: &Space, engine: &EngineName) -> Result<(), StoreFault> {
        let rules = self.rules.borrow().clone();
        let Some(Rules { by_name: mut unstored, is_settled: true }) = rules else { return Ok(()) };
        let settings = |rule: &Rule| Settings {
            json: serde_json::to_string(&*rule.flow).unwrap_or_default(),
            first_name: rule.first_name.clone(),
        };
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let range = SETTINGS.range(&(engine.clone(),));
        let mut writes = Vec::new();
        for row in Scan::new(&*snapshot, &SETTINGS, range).rows().await? {
            match unstored.get(&row.key.1).map(settings) {
                None => writes.push(Write::Delete { key: row.stored_key }),
                Some(current) if current == row.value => drop(unstored.remove(&row.key.1)),
                Some(_) => {}
            }
        }

        for (workflow, rule) in unstored {
            writes.push(put(SETTINGS.key(&(engine.clone(), workflow)), &settings(&rule)));
        }
        if !writes.is_empty() {
            space.write(writes).await?;
        }
        Ok(())
    }
}

/// The stored copy of the flow of a workflow of `engine`.
pub(crate) async fn stored_rule(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    workflow: &str,
) -> Result<Option<Rule>, StoreFault> {
    if workflow.len() > NAME_BYTES_MAX {
        return Ok(None);
    }
    let key = SETTINGS.key(&(engine.clone(), workflow.to_owned()));
    let Some(value) = snapshot.get(&key).await? else { return Ok(None) };
    let Settings { json, first_name } = SETTINGS.decode(value.bytes)?;
    // What a later release has written may be unreadable. The app's own processes then queue the instance.
    Ok(serde_json::from_str(&json).ok().map(|flow| Rule { flow: Arc::new(flow), first_name }))
}

/// Whether the stored copy of a flow of `engine` has a concurrency or a rate.
pub(crate) async fn has_stored_limits(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
) -> Result<bool, StoreFault> {
    let rows = Scan::new(snapshot, &SETTINGS, SETTINGS.range(&(engine.clone(),))).rows().await?;
    let mut flows =
        rows.iter().filter_map(|row| serde_json::from_str::<Flow>(&row.value.json).ok());
    Ok(flows.any(|flow| flow.concurrency.is_some() || flow.rate.is_some()))
}
