//! The `flow` of each workflow. The processes of an app have it from their documents, and store a copy for other apps, which
//! need it to queue the instances that they start in the order of their arrival.

use super::tables::{NAME_BYTES_MAX, SETTINGS, Settings};
use crate::{
    extension::owner_of,
    hub::Hub,
    options::{Documents, OptionsByName},
    tables::{Instance, put},
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, Snapshot, StoreFault, Write};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use outrigger_resources::saga::{Flow, Options};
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
    pub(super) first_name: Option<String>,
}

#[derive(Clone, PartialEq)]
pub(super) struct Known {
    by_name: BTreeMap<String, Rule>,
    /// Whether the former names of the workflows are among them. Until then, the limits of those would seem to be removed.
    is_settled: bool,
}

/// The flows of an app's workflows, as one process knows them.
#[derive(Default)]
pub(crate) struct Flows {
    /// `None` until the documents are loaded. Nothing is admitted before that, since every limit would seem to be removed.
    known: watch::Sender<Option<Known>>,
    last_arrival_us: AtomicU64,
}

impl Flows {
    pub(crate) fn set(&self, options: &OptionsByName, documents: &Documents) {
        let rule_of = |(name, own): (&String, &Arc<Options>)| {
            let flow = Arc::new(own.flow.clone()?);
            Some((name.clone(), Rule { flow, first_name: documents.former_name(options, name) }))
        };
        let by_name: BTreeMap<_, _> = options.iter().filter_map(rule_of).collect();
        let is_settled = !by_name.keys().any(|name| documents.lacks_first_name(name));
        let known = Some(Known { by_name, is_settled });
        if *self.known.borrow() != known {
            self.known.send_replace(known);
        }
    }

    /// Takes over the flows of another engine of the same app.
    pub(crate) fn copy(&self, other: &Self) {
        self.known.send_replace(other.known.borrow().clone());
    }

    /// Whether no workflow is known to have a flow.
    pub(crate) fn is_empty(&self) -> bool {
        self.known.borrow().as_ref().is_none_or(|known| known.by_name.is_empty())
    }

    /// Whether it is known that `workflow` has no flow for which `has_limit` holds.
    pub(super) fn lacks(&self, workflow: &str, has_limit: fn(&Flow) -> bool) -> bool {
        self.known.borrow().as_ref().is_some_and(|known| {
            known.is_settled && known.by_name.get(workflow).is_none_or(|it| !has_limit(&it.flow))
        })
    }

    /// Waits until the documents are loaded. The result changes when a flow does.
    pub(super) async fn loaded(&self) -> watch::Receiver<Option<Known>> {
        let mut changes = self.known.subscribe();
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
pub(super) async fn stored_rule(
    snapshot: &dyn Snapshot,
    app: &str,
    workflow: &str,
) -> Result<Option<Rule>, StoreFault> {
    if workflow.len() > NAME_BYTES_MAX {
        return Ok(None);
    }
    let key = SETTINGS.key(&(app.to_owned(), workflow.to_owned()));
    let Some(value) = snapshot.get(&key).await? else { return Ok(None) };
    let Settings { json, first_name } = SETTINGS.decode(value.bytes)?;
    // What a later release has written may be unreadable. The app's own processes then queue the instance.
    Ok(serde_json::from_str(&json).ok().map(|flow| Rule { flow: Arc::new(flow), first_name }))
}

impl Hub {
    /// The flow of `workflow` in the documents of this process.
    pub(crate) async fn own_rule(&self, workflow: &str) -> Result<Option<Rule>, StoreFault> {
        let is_settled = |known: &Option<Known>| known.as_ref().is_none_or(|it| it.is_settled);
        let rule = |known: &Option<Known>| known.as_ref()?.by_name.get(workflow).cloned();
        {
            let known = self.flows.known.borrow();
            if is_settled(&known) {
                return Ok(rule(&known));
            }
        }
        let mut changes = self.flows.known.subscribe();
        let settled = async { rule(&*changes.wait_for(is_settled).await.ok()?) };
        let world = &**self.world();
        let found = Box::pin(within(world, Deadline::after(world, SETTLED_WITHIN), settled)).await;
        found.map_err(|_| {
            StoreFault::Unavailable("the names of the app's workflows are not stored yet".into())
        })
    }

    /// The flow of a workflow of `app`, also if this process belongs to another app.
    pub(crate) async fn rule_of(
        &self,
        app: &str,
        workflow: &str,
    ) -> Result<Option<Rule>, StoreFault> {
        if self.client == owner_of(app) && self.client == owner_of(&self.app) {
            return self.own_rule(workflow).await;
        }
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        stored_rule(&*snapshot, app, workflow).await
    }

    /// The same for a workflow of this engine.
    pub(crate) async fn flow_of(&self, workflow: &str) -> Result<Option<Arc<Flow>>, StoreFault> {
        Ok(self.rule_of(&self.app, workflow).await?.map(|rule| rule.flow))
    }

    /// Derives the key of an instance of `app` that is about to be revived, if its workflow has got a flow since it began.
    /// It then joins the queue like any other.
    pub(crate) async fn derive_key(
        &self,
        app: &str,
        record: &mut Instance,
        history: &[HistoryEvent],
    ) -> Result<(), StoreFault> {
        let start = history.iter().find_map(|event| match &event.event_type {
            Some(EventType::ExecutionStarted(start)) => Some(start),
            _ => None,
        });
        if let Some(start) = start.filter(|_| !record.has_key())
            && let Some(rule) = self.rule_of(app, &record.name).await?
        {
            let standing = record.standing_under(&rule, app, start.input.as_deref(), None);
            record.flow = Some(Box::new(standing));
        }
        Ok(())
    }

    /// Makes the stored copy equal to the flows of this process.
    pub(super) async fn store_flows(&self) -> Result<(), StoreFault> {
        let known = self.flows.known.borrow().clone();
        let Some(Known { by_name: mut unstored, is_settled: true }) = known else { return Ok(()) };
        let settings = |rule: &Rule| Settings {
            json: serde_json::to_string(&*rule.flow).unwrap_or_default(),
            first_name: rule.first_name.clone(),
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
        for (workflow, rule) in unstored {
            writes.push(put(SETTINGS.key(&(self.app.clone(), workflow)), &settings(&rule)));
        }
        if !writes.is_empty() {
            self.space.write(writes).await?;
        }
        Ok(())
    }
}
