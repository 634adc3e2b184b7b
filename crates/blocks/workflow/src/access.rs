//! Access control: what other apps may do with an app's workflows and activities.
//!
//! Other apps write straight into the app's keys, so the policy is applied in two places:
//!
//! - What their **workflows** send is checked when it is taken from the inbox, by the process that takes it, against
//!   that process's own policy.
//! - Their **requests** are checked in the caller's process, against the store. Each process of the app that has a
//!   policy keeps a copy there, and every copy must allow the request. A copy outlives its process, so that an app
//!   stays protected while it is down; only a running process of the app removes the copies of those that have ended.

use crate::{
    error::WorkflowError,
    hub::{Hub, Workflows},
    tables::{Grant, Instance, POLICIES, Policy, put},
};
use outrigger_kernel::{AppName, Deadline, within};
use outrigger_keyspace::{Level, StoreFault, Write};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use outrigger_resources::{WorkflowAccessPolicy, spellings::Glob};
use outrigger_work::{Row, Scan};
use std::{sync::Arc, time::Duration};
use tokio::sync::{Mutex, watch};

/// How often a process renews its copy of the policy, and looks for copies to remove.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// The age at which a copy counts as that of a process that has ended.
const STALE_AFTER_MS: u64 = 30_000;
/// How long a start, a reload or a shutdown waits for the store.
const PUBLISH_WITHIN: Duration = Duration::from_secs(2);

/// The error type and the message of an activity or a child workflow that the policy denies.
pub(crate) const DENIED: (&str, &str) =
    ("WorkflowAccessPolicyDenied", "access denied by workflow access policy");

/// What another app asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// To run an activity.
    Activity,
    /// To start a workflow.
    Schedule,
    /// To terminate an instance.
    Terminate,
    /// To send an event to an instance.
    Raise,
    /// To suspend an instance.
    Pause,
    /// To resume an instance.
    Resume,
    /// To delete an instance.
    Purge,
    /// To read an instance or its history.
    Get,
    /// To rerun an instance.
    Rerun,
}

impl Action {
    /// The operation, as policies name it.
    #[must_use]
    pub fn operation(self) -> &'static str {
        match self {
            Self::Activity | Self::Schedule => "schedule",
            Self::Terminate => "terminate",
            Self::Raise => "raise",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Purge => "purge",
            Self::Get => "get",
            Self::Rerun => "rerun",
        }
    }

    /// What it applies to: `workflow` or `activity`.
    #[must_use]
    pub fn kind(self) -> &'static str {
        if self == Self::Activity { "activity" } else { "workflow" }
    }

    /// Whether it takes an instance out of the hands of its app.
    fn is_of_owner(self) -> bool {
        matches!(self, Self::Terminate | Self::Pause | Self::Resume | Self::Purge | Self::Rerun)
    }

    /// What sending this event asks for. Results of activities and child workflows ask for nothing.
    pub(crate) fn of(event: &EventType) -> Option<Self> {
        Some(match event {
            EventType::TaskScheduled(_) => Self::Activity,
            EventType::ExecutionStarted(_) => Self::Schedule,
            EventType::ExecutionTerminated(_) => Self::Terminate,
            EventType::EventRaised(_) => Self::Raise,
            EventType::ExecutionSuspended(_) => Self::Pause,
            EventType::ExecutionResumed(_) => Self::Resume,
            _ => return None,
        })
    }
}

/// What a request is about.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subject<'a> {
    /// The workflow or activity of this name.
    Named(&'a str),
    /// Every workflow of the app.
    All,
}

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
            grants.extend(rule.workflows.iter().map(|(name, all)| grant(name, all, false)));
            let schedule = [Action::Activity.operation()];
            grants.extend(rule.activities.iter().map(|name| grant(name, &schedule, true)));
        }
        (!policies.is_empty()).then_some(Self { grants, renewed_ms: 0 })
    }

    fn allows(&self, caller: &str, action: Action, subject: Subject<'_>) -> bool {
        self.grants.iter().any(|grant| {
            grant.is_activity == (action == Action::Activity)
                && grant.callers.iter().any(|one| one == caller)
                && grant.operations.iter().any(|one| one == action.operation())
                && match subject {
                    Subject::Named(name) => Glob::parse(&grant.name).is_ok_and(|g| g.matches(name)),
                    Subject::All => grant.name == "*",
                }
        })
    }
}

/// The policy of this process.
#[derive(Default)]
pub(crate) struct Access {
    /// `None` until it is set, which it never is for the workflows of another app.
    own: watch::Sender<Option<Own>>,
    /// Keeps the writes of this process in order, and holds whether the last one has been made.
    is_retired: Mutex<bool>,
    /// Whether the actions of an owner are denied if the app has no policy.
    pub(crate) needs_grant: bool,
}

#[derive(Clone)]
struct Own {
    /// The id of this process's copy in the store.
    id: String,
    policy: Option<Arc<Policy>>,
}

impl Workflows {
    /// Restricts other apps to what `policies` grant; without any they may do everything. Returns once that holds in
    /// their processes too. If the store does not answer, it is written there as soon as it does.
    pub async fn set_access_policies(&self, policies: &[WorkflowAccessPolicy]) {
        let hub = &self.0;
        let policy = Policy::of(policies).map(Arc::new);
        let before = hub.access.own.borrow().clone();
        let id = before.as_ref().map_or_else(|| hub.new_id(), |own| own.id.clone());
        let is_first = before.is_none();
        let is_changed = before.and_then(|own| own.policy) != policy;
        if is_first || is_changed {
            hub.access.own.send_replace(Some(Own { id, policy }));
        }
        if is_first {
            drop(hub.world().spawn("workflow access", Box::pin(keep_published(Arc::clone(hub)))));
        }
        if is_changed {
            hub.publish_soon(false).await;
        }
    }
}

/// Renews this process's copy of the policy and removes stale ones, until the process ends.
async fn keep_published(hub: Arc<Hub>) {
    let mut own = hub.access.own.subscribe();
    let mut stored = hub.space.watch(POLICIES.range(&(hub.app.clone(),)));
    let keeping = async {
        loop {
            // An app without policies costs nothing until one appears.
            let is_idle = hub.publish(false).await == Ok(false);
            tokio::select! {
                biased;
                _ = own.changed() => {}
                _ = stored.changed(), if is_idle => {}
                () = hub.world().sleep(RENEW_EVERY), if !is_idle => {}
            }
        }
    };
    hub.until_stopped(keeping).await;
}

impl Hub {
    /// Marks the stored policy as that of a process that has ended. It holds until another process of the app runs.
    pub(crate) async fn retire_policy(&self) {
        if self.access.own.borrow().as_ref().is_some_and(|own| own.policy.is_some()) {
            self.publish_soon(true).await;
        }
    }

    async fn publish_soon(&self, retires: bool) {
        let deadline = Deadline::after(&**self.world(), PUBLISH_WITHIN);
        let published = within(&**self.world(), deadline, self.publish(retires)).await;
        if let Err(fault) = published.unwrap_or(Err(StoreFault::Elapsed)) {
            tracing::warn!(app = self.app, %fault, "the workflow access policy is not stored yet");
        }
    }

    /// Writes this process's copy of the policy and removes stale ones. Returns whether any copy remains.
    async fn publish(&self, retires: bool) -> Result<bool, StoreFault> {
        let mut is_retired = self.access.is_retired.lock().await;
        let own = self.access.own.borrow().clone().filter(|_| !*is_retired);
        let Some(Own { id, policy }) = own else { return Ok(false) };
        *is_retired = retires;
        let now_ms = self.space.now().0;
        let key = POLICIES.key(&(self.app.clone(), id));
        let (stale, live): (Vec<_>, Vec<_>) =
            self.stored_policies(&self.app).await?.into_iter().partition(|row| {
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
        app: &str,
    ) -> Result<Vec<Row<(String, String), Policy>>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        Scan::new(&*snapshot, &POLICIES, POLICIES.range(&(app.to_owned(),))).rows().await
    }

    /// Whether the policy of `app` lets the app `caller` do this; `None` if there is no policy.
    async fn decide(
        &self,
        (caller, app): (&str, &str),
        action: Action,
        subject: Subject<'_>,
    ) -> Result<Option<bool>, StoreFault> {
        let own = self.access.own.borrow().clone().filter(|_| app == self.app);
        let allows = |policy: &Policy| policy.allows(id_of(caller), action, subject);
        if let Some(own) = own {
            return Ok(own.policy.as_deref().map(allows));
        }
        let stored = self.stored_policies(app).await?;
        Ok((!stored.is_empty()).then(|| stored.iter().all(|row| allows(&row.value))))
    }

    /// Checks a request for the workflows of `app` against that app's policy.
    pub(crate) async fn authorize_in(
        &self,
        app: &str,
        action: Action,
        subject: Subject<'_>,
    ) -> Result<(), WorkflowError> {
        let caller = &self.client;
        let app = crate::extension::owner_of(app);
        if caller == app {
            return Ok(());
        }
        let lacks = match self.decide((caller, app), action, subject).await? {
            Some(false) => "",
            None if self.access.needs_grant && action.is_of_owner() => {
                " without the admin token or a WorkflowAccessPolicy that grants it"
            }
            Some(true) | None => return Ok(()),
        };
        let caller = id_of(caller);
        let app = id_of(app);
        let operation = action.operation();
        // The workflow's name is left out: the caller may not be allowed to know it.
        let what = if matches!(subject, Subject::All) { "all workflows" } else { "this workflow" };
        let denied = format!("{app} does not allow {caller} to {operation} {what}{lacks}");
        Err(WorkflowError::Denied(denied))
    }

    /// Checks a request against this app's policy.
    pub(crate) async fn authorize(
        &self,
        action: Action,
        subject: Subject<'_>,
    ) -> Result<(), WorkflowError> {
        self.authorize_in(&self.app, action, subject).await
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
    ) -> Result<bool, StoreFault> {
        let is_foreign = !caller.is_empty() && caller != self.app;
        let Some(event) = event.event_type.as_ref().filter(|_| is_foreign) else { return Ok(true) };
        let Some(action) = Action::of(event) else { return Ok(true) };
        let name = match event {
            EventType::TaskScheduled(task) => &task.name,
            EventType::ExecutionStarted(start) => &start.name,
            _ => name,
        };
        let decided = self.decide((caller, &self.app), action, Subject::Named(name)).await?;
        let Some(is_allowed) = decided else { return Ok(true) };
        if let Some(observer) = self.observer.get() {
            observer.access_decided(id_of(caller), action, is_allowed);
        }
        if !is_allowed {
            let app = &self.app;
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

/// The id of an app without its namespace.
fn id_of(app: &str) -> &str {
    AppName::from_storage_name(app).id()
}
