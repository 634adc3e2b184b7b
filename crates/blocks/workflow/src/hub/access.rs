//! Access control: what other apps may do with an app's workflows and activities.
//!
//! Other apps write straight into the app's keys, so the policy is applied in two places:
//!
//! - What their **workflows** send is checked when it is taken from the inbox, by the process that takes it, against
//!   that process's own policy.
//! - Their **requests** are checked in the caller's process, against the store. Each process of the app that has a
//!   policy keeps a copy there, and every copy must allow the request. A copy outlives its process, so that an app
//!   stays protected while it is down; only a running process of the app removes the copies of those that have ended.

use super::{
    action::{Action, Subject},
    observer::Observer,
};
use crate::{
    error::WorkflowError,
    names::{EngineName, new_id},
    record::Instance,
    sync::until_stopped,
    tables::{Grant, POLICIES, Policy, put},
};
use outrigger_kernel::{AppName, Deadline, StorageName, within};
use outrigger_keyspace::{Level, Space, StoreFault, Write};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use outrigger_resources::{WorkflowAccessPolicy, spellings::Glob};
use outrigger_work::{Row, Scan};
use std::{sync::Arc, time::Duration};
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

/// How often a process renews its copy of the policy, and looks for copies to remove.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// The age at which a copy counts as that of a process that has ended.
const STALE_AFTER_MS: u64 = 30_000;
/// How long a start, a reload or a shutdown waits for the store.
const PUBLISH_WITHIN: Duration = Duration::from_secs(2);

/// The error type and the message of an activity or a child workflow that the policy denies.
pub(crate) const DENIED_TYPE: &str = "WorkflowAccessPolicyDenied";
pub(crate) const DENIED_MESSAGE: &str = "access denied by workflow access policy";

impl Policy {
    /// All that `policies` grant; `None` if there are none, and everything is allowed.
    fn of(policies: &[WorkflowAccessPolicy]) -> Option<Self> {
        let mut grants = Vec::new();
        for rule in policies.iter().flat_map(|policy| &policy.rules) {
            let grant = |name: &String, operations: &[&str], is_activity| Grant {
                callers: rule.callers.clone(),
                name: name.clone(),
                operations: operations.iter().map(ToString::to_string).collect(),
                is_activity,
            };
            grants.extend(
                rule.workflows.iter().map(|(name, operations)| grant(name, operations, false)),
            );
            let schedule = [Action::Activity.operation()];
            grants.extend(rule.activities.iter().map(|name| grant(name, &schedule, true)));
        }
        (!policies.is_empty()).then_some(Self { grants, renewed_ms: 0 })
    }

    fn allows(&self, caller: &str, action: Action, subject: Subject<'_>) -> bool {
        self.grants.iter().any(|grant| {
            grant.is_activity == (action == Action::Activity)
                && grant.callers.iter().any(|granted| granted == caller)
                && grant.operations.iter().any(|operation| operation == action.operation())
                && match subject {
                    Subject::Named(name) => Glob::parse(&grant.name).is_ok_and(|g| g.matches(name)),
                    Subject::All => grant.name == "*",
                }
        })
    }
}

/// The policy of one engine, as this process has it.
pub(crate) struct Access {
    space: Space,
    engine: EngineName,
    /// The app whose requests are checked.
    client: StorageName,
    /// `None` until it is set, which it never is for the workflows of another app.
    local: watch::Sender<Option<LocalPolicy>>,
    /// Keeps the writes of this process in order, and holds whether the last one has been made.
    is_retired: Mutex<bool>,
    /// Whether the actions of an owner are denied if the app has no policy.
    pub(crate) needs_grant: bool,
}

#[derive(Clone)]
struct LocalPolicy {
    /// The id of this process's copy in the store.
    id: String,
    policy: Option<Arc<Policy>>,
}

/// Renews this process's copy of the policy and removes stale ones, until the process ends.
async fn keep_published(access: Arc<Access>, stop: CancellationToken) {
    let mut local = access.local.subscribe();
    let mut stored = access.space.watch(POLICIES.range(&(access.engine.app().clone(),)));
    let keeping = async {
        loop {
            // An app without policies costs nothing until one appears.
            let is_idle = access.publish(false).await == Ok(false);
            tokio::select! {
                biased;
                _ = local.changed() => {}
                _ = stored.changed(), if is_idle => {}
                () = access.space.world().sleep(RENEW_EVERY), if !is_idle => {}
            }
        }
    };
    until_stopped(&stop, keeping).await;
}

impl Access {
    pub(super) fn new(
        space: Space,
        engine: &EngineName,
        client: &StorageName,
        needs_grant: bool,
    ) -> Self {
        Self {
            space,
            engine: engine.clone(),
            client: client.clone(),
            local: watch::Sender::default(),
            is_retired: Mutex::default(),
            needs_grant,
        }
    }

    /// Makes `policies` those of this process, and keeps its copy in the store until `stop`.
    pub(crate) async fn set_policies(
        self: &Arc<Self>,
        policies: &[WorkflowAccessPolicy],
        stop: &CancellationToken,
    ) {
        let world = self.space.world();
        let policy = Policy::of(policies).map(Arc::new);
        let before = self.local.borrow().clone();
        let id = before.as_ref().map_or_else(|| new_id(&**world), |local| local.id.clone());
        let is_first = before.is_none();
        let is_changed = before.and_then(|local| local.policy) != policy;
        if is_first || is_changed {
            self.local.send_replace(Some(LocalPolicy { id, policy }));
        }

        if is_first {
            let keeping = keep_published(Arc::clone(self), stop.clone());
            drop(world.spawn("workflow access", Box::pin(keeping)));
        }
        if is_changed {
            self.publish_soon(false).await;
        }
    }

    /// Marks the stored policy as that of a process that has ended. It holds until another process of the app runs.
    pub(crate) async fn retire_policy(&self) {
        if self.local.borrow().as_ref().is_some_and(|local| local.policy.is_some()) {
            self.publish_soon(true).await;
        }
    }

    async fn publish_soon(&self, retires: bool) {
        let deadline = Deadline::after(&**self.space.world(), PUBLISH_WITHIN);
        let published = within(&**self.space.world(), deadline, self.publish(retires)).await;
        if let Err(fault) = published.unwrap_or(Err(StoreFault::Elapsed)) {
            tracing::warn!(app = self.engine.as_str(), %fault, "the workflow access policy is not stored yet");
        }
    }

    /// Writes this process's copy of the policy and removes stale ones. Returns whether any copy remains.
    async fn publish(&self, retires: bool) -> Result<bool, StoreFault> {
        let mut is_retired = self.is_retired.lock().await;
        if *is_retired {
            return Ok(false);
        }

        let local = self.local.borrow().clone();
        let Some(LocalPolicy { id, policy }) = local else { return Ok(false) };
        *is_retired = retires;

        let now_ms = self.space.now().0;
        let key = POLICIES.key(&(self.engine.app().clone(), id));
        let (stale, live): (Vec<_>, Vec<_>) =
            self.stored_policies(self.engine.app()).await?.into_iter().partition(|row| {
                row.stored_key == key
                    || now_ms.saturating_sub(row.value.renewed_ms) > STALE_AFTER_MS
            });
        let stale = stale.into_iter().filter(|row| policy.is_none() || row.stored_key != key);
        let mut writes: Vec<Write> =
            stale.map(|row| Write::Delete { key: row.stored_key }).collect();
        if let Some(policy) = &policy {
            let renewed_ms = if retires { 0 } else { now_ms };
            writes.push(put(key, &Policy { grants: policy.grants.clone(), renewed_ms }));
        }

        if !writes.is_empty() {
            self.space.write_making_room(writes).await?;
        }
        Ok(policy.is_some() || !live.is_empty())
    }

    async fn stored_policies(
        &self,
        app: &StorageName,
    ) -> Result<Vec<Row<(StorageName, String), Policy>>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        Scan::new(&*snapshot, &POLICIES, POLICIES.range(&(app.clone(),))).rows().await
    }

    /// Whether the policy of `app` lets the app `caller` do this; `None` if there is no policy.
    async fn decide(
        &self,
        caller: &str,
        app: &StorageName,
        action: Action,
        subject: Subject<'_>,
    ) -> Result<Option<bool>, StoreFault> {
        let local = if self.engine.is_code_of(app) { self.local.borrow().clone() } else { None };
        let allows = |policy: &Policy| policy.allows(id_of(caller), action, subject);
        if let Some(local) = local {
            return Ok(local.policy.as_deref().map(allows));
        }
        let stored = self.stored_policies(app).await?;
        Ok((!stored.is_empty()).then(|| stored.iter().all(|row| allows(&row.value))))
    }

    /// Checks a request for the workflows of `app` against that app's policy.
    pub(crate) async fn authorize_in(
        &self,
        app: &StorageName,
        action: Action,
        subject: Subject<'_>,
    ) -> Result<(), WorkflowError> {
        let caller = &self.client;

        if caller == app {
            return Ok(());
        }

        let lacks = match self.decide(caller, app, action, subject).await? {
            Some(false) => "",
            None if self.needs_grant && action.is_of_owner() => {
                " without the admin token or a WorkflowAccessPolicy that grants it"
            }
            Some(true) | None => return Ok(()),
        };
        let caller_id = caller.name().id();
        let app_id = app.name().id();
        let operation = action.operation();

        // The workflow's name is left out: the caller may not be allowed to know it.
        let what = if matches!(subject, Subject::All) { "all workflows" } else { "this workflow" };
        let denied = format!("{app_id} does not allow {caller_id} to {operation} {what}{lacks}");
        Err(WorkflowError::Denied(denied))
    }

    /// Checks a request against this app's policy.
    pub(crate) async fn authorize(
        &self,
        action: Action,
        subject: Subject<'_>,
    ) -> Result<(), WorkflowError> {
        self.authorize_in(self.engine.app(), action, subject).await
    }

    /// Checks a request for an instance. One that does not exist has an empty name, so that a caller learns nothing
    /// about instances that it has no access to.
    pub(crate) async fn authorize_for(
        &self,
        action: Action,
        instance: Option<&Instance>,
    ) -> Result<(), WorkflowError> {
        self.authorize(action, Subject::Named(instance.map_or("", |instance| &instance.name))).await
    }

    /// Whether an event that a workflow of the app `caller` has sent to an instance of the workflow `name` may take
    /// effect.
    pub(crate) async fn admits(
        &self,
        caller: &str,
        event: &HistoryEvent,
        name: &str,
        observer: Option<&dyn Observer>,
    ) -> Result<bool, StoreFault> {
        let app = self.engine.app();
        if caller.is_empty() || caller == app.as_str() || caller == self.engine.as_str() {
            return Ok(true);
        }
        let Some(event) = &event.event_type else { return Ok(true) };
        let Some(action) = Action::of(event) else { return Ok(true) };
        let name = match event {
            EventType::TaskScheduled(task) => &task.name,
            EventType::ExecutionStarted(start) => &start.name,
            _ => name,
        };

        // A workflow can name the engine of an extension as its target. The policy of the app covers that too.
        let decided = self.decide(caller, app, action, Subject::Named(name)).await?;
        let Some(is_allowed) = decided else { return Ok(true) };
        if let Some(observer) = observer {
            observer.access_decided(id_of(caller), action, is_allowed);
        }

        if !is_allowed {
            let app = self.engine.as_str();
            let operation = action.operation();
            let kind = action.kind();
            tracing::warn!(
                app,
                caller,
                operation,
                kind,
                name,
                "denied by the workflow access policy"
            );
        }
        Ok(is_allowed)
    }
}

/// The sender of a message without its namespace, as a policy names it.
fn id_of(sender: &str) -> &str {
    AppName::from_storage_name(sender).id()
}
