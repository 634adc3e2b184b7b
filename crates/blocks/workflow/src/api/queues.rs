//! `GET workflows/queues`, what a queued instance waits for, and the queues that `outrigger doctor` reports.

use super::{
    codes,
    messages::WorkflowWait,
    operation::{fault, find},
};
use crate::{
    client::Obstacle,
    error::WorkflowError,
    flow::{
        report::{Census, Effort, Hindrance, Selection, Tally, with_queues},
        stored_rule,
        tables::{Group, NAME_BYTES_MAX},
    },
    hub::{Action, Subject},
    read::current_record,
    record::Instance,
    tables::Keys,
    time::shown_time,
    workflows::Workflows,
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Level, StoreFault};
use outrigger_server::{
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, query::Parameter},
    parameters,
    problems::{Apps, ListedProblem, Severity, command_line},
    routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// How many queues a response has by default, and at most.
const DEFAULT_LIMIT: usize = 100;
const LIMIT_MAX: usize = 1_000;
/// How long a queue may stand still behind its concurrency before that is a warning: 15 minutes.
const BLOCKED_AFTER_US: u64 = 900_000_000;
/// How long a queue may wait for the first worker of its app before that is an error: a minute.
const UNSERVED_AFTER_US: u64 = 60_000_000;
/// For how many queues of an app, the oldest first, `outrigger doctor` finds the cause.
const INSPECTED_MAX: usize = 32;

routes! {
    /// Shows how many instances run and wait, for each workflow with a `flow` and each key. The longest queues are first.
    ListWorkflowQueues: Read GET ALPHA1 "workflows/queues" {
        console: Read,
        query: QueuesQuery,
        answer: Json<WorkflowQueues>,
        handler: list,
    }
}

parameters! {
    /// Which queues to show.
    QueuesQuery {
        /// The app whose instances are meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// Only the queues of this workflow.
        name: Parameter = "name",
        /// Only the queues of this key.
        key: Parameter = "key",
        /// The most queues in the response: by default 100, and up to 1,000.
        limit: Parameter<usize> = "limit",
    }
}

/// The keys that have unfinished instances.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct WorkflowQueues {
    /// One entry for each workflow and key.
    pub queues: Vec<WorkflowQueue>,
    /// Whether all queues are listed, and all their instances were counted.
    #[serde(rename = "all")]
    pub is_complete: bool,
}

/// The unfinished instances of one workflow and key.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct WorkflowQueue {
    /// The name of the workflow.
    pub workflow_name: String,
    /// The first 256 bytes of the key. It is empty for instances that have none.
    pub key: String,
    /// How many have begun and not ended.
    pub running: u64,
    /// How many wait for a limit, or for a worker to begin them.
    pub waiting: u64,
    /// What they wait for: `concurrency`, `rate` or `turn`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// When the longest wait began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_since: Option<String>,
}

impl Hindrance {
    /// Its `kind` among the waits of an instance.
    fn kind(&self) -> String {
        let kind = match self {
            Self::Concurrency { .. } => "concurrency",
            Self::Rate => "rate",
            Self::Worker => "turn",
        };
        kind.to_owned()
    }
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListWorkflowQueues>,
) -> Result<Json<WorkflowQueues>, Fault> {
    let query = request.query();
    let limit = query.limit.get().map_or(Some(DEFAULT_LIMIT), |text| text.parse().ok());
    let Some(limit) = limit.filter(|limit| (1..=LIMIT_MAX).contains(limit)) else {
        return Err(malformed(&format!("limit is a number from 1 to {LIMIT_MAX}")));
    };
    if query.name.get().is_some_and(|name| name.len() > NAME_BYTES_MAX) {
        return Err(malformed(&format!("name has more than {NAME_BYTES_MAX} bytes")));
    }
    let workflows = find(x.host, query.app_id.get())?;
    let found = Box::pin(workflows.queues(query.name.get(), query.key.get(), limit)).await;
    found.map(Json).map_err(|error| fault(&codes::WORKFLOW_GET, &error))
}

impl Workflows {
    /// The `limit` longest queues of all engines.
    pub(crate) async fn queues(
        &self,
        workflow: Option<&str>,
        key: Option<&str>,
        limit: usize,
    ) -> Result<WorkflowQueues, WorkflowError> {
        self.hub()
            .access
            .authorize(Action::Get, workflow.map_or(Subject::All, Subject::Named))
            .await?;

        let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
        let mut is_complete = true;
        let mut found = Vec::new();
        for engine in self.engines_in_use() {
            let rule = match workflow {
                Some(name) => engine.hub().rule_of(engine.name(), name).await?,
                None => None,
            };
            let first_name = rule.and_then(|rule| rule.first_name);
            let workflow = first_name.as_deref().or(workflow);
            let selection = Selection { engine: engine.name(), workflow, key };
            let mut census = Census::of_queued(&*snapshot, selection, Effort::REQUEST).await?;
            census.add_places(&*snapshot, selection, Effort::REQUEST).await?;
            is_complete &= !census.is_cut_short;
            found.extend(census.groups.into_iter().map(|(group, tally)| (engine, group, tally)));
        }

        found.sort_by_key(|(.., tally)| Reverse((tally.queued + tally.pending, tally.running)));
        is_complete &= found.len() <= limit;
        found.truncate(limit);

        let mut queues = Vec::new();
        for (engine, group, tally) in found {
            let hub = engine.hub();
            let example =
                current_record(&*snapshot, &Keys::new(&hub.engine, &tally.example)).await?;
            let hindrance = if tally.queued > 0 {
                let flow = hub.flow_of(&group.workflow).await?;
                let at = (&hub.engine, &group);
                Some(Hindrance::of(&*snapshot, at, flow.as_deref(), hub.now_us()).await?)
            } else {
                (tally.pending > 0).then_some(Hindrance::Worker)
            };

            queues.push(WorkflowQueue {
                workflow_name: group.workflow,
                key: example.and_then(|record| record.flow?.key).unwrap_or_default(),
                running: tally.running,
                waiting: tally.queued + tally.pending,
                waits_for: hindrance.as_ref().map(Hindrance::kind),
                waiting_since: tally.waiting_since_us.map(shown_time),
            });
        }
        Ok(WorkflowQueues { queues, is_complete })
    }

    /// If `record` is queued, puts the limit that it waits for at the start of its `waits`, in place of its turn.
    pub(crate) async fn explain_queueing(
        &self,
        record: &Instance,
        waits: &mut Vec<WorkflowWait>,
    ) -> Result<(), WorkflowError> {
        if !record.is_queued() || record.is_suspended {
            return Ok(());
        }
        let (Some(standing), Some(group)) = (&record.flow, record.group()) else {
            return Ok(());
        };

        let hub = self.hub();
        let flow = hub.flow_of(&record.name).await?;
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let at = (&hub.engine, &group);
        let hindrance = Hindrance::of(&*snapshot, at, flow.as_deref(), hub.now_us()).await?;
        let mut wait = WorkflowWait {
            kind: hindrance.kind(),
            name: standing.key.clone().filter(|key| !key.is_empty()),
            since: Some(shown_time(standing.since_us)),
            ..WorkflowWait::default()
        };
        if let Hindrance::Concurrency { holder, .. } = hindrance {
            wait.id = Some(holder);
        }

        waits.retain(|other| other.kind != Hindrance::Worker.kind());
        waits.insert(0, wait);
        Ok(())
    }
}

/// The queues of `apps` that have stood still for long. `workflows` are those of any app.
pub(crate) async fn problems(
    workflows: &Workflows,
    apps: &Apps,
) -> Result<Vec<ListedProblem>, StoreFault> {
    let snapshot = workflows.hub().space.snapshot(Level::Linearizable).await?;
    let now_us = workflows.hub().now_us();
    let mut problems = Vec::new();
    for name in with_queues(&*snapshot, apps).await? {
        let has_workers = !workflows.hub().ownership.members(&name).await?.is_empty();
        let all = Selection { engine: &name, workflow: None, key: None };
        let census = Census::of_queued(&*snapshot, all, Effort::DOCTOR).await?;
        let since = |(group, tally): (Group, Tally)| Some((tally.waiting_since_us?, group));
        let mut queues: Vec<_> = census.groups.into_iter().filter_map(since).collect();
        queues.retain(|(since_us, _)| now_us.saturating_sub(*since_us) >= UNSERVED_AFTER_US);
        queues.sort();
        for (waiting_us, group) in queues.into_iter().take(INSPECTED_MAX) {
            let flow = stored_rule(&*snapshot, &name, &group.workflow).await?.map(|rule| rule.flow);
            let app = name.app();
            let problem = |severity, since_us: u64| {
                let what = format!("queued instances of {} do not start", group.workflow);
                ListedProblem::new(severity, "workflow-queue-blocked", app, what)
                    .since(Wall(since_us / 1_000))
            };
            match Hindrance::of(&*snapshot, (&name, &group), flow.as_deref(), now_us).await? {
                Hindrance::Concurrency { holder, since_us }
                    if now_us.saturating_sub(since_us.max(waiting_us)) >= BLOCKED_AFTER_US =>
                {
                    let record = current_record(&*snapshot, &Keys::new(&name, &holder)).await?;
                    let status =
                        record.as_ref().map_or("gone", Instance::status_name).to_lowercase();
                    let cause = format!(
                        "their key has reached its concurrency; the oldest instance that counts is {holder}, which is {status}"
                    );
                    let next = command_line("workflow show", &[&holder], Some(app));
                    let problem = problem(Severity::Warning, since_us.max(waiting_us));
                    problems.push(problem.cause(cause).next(next).about("workflow", &holder));
                }
                Hindrance::Worker if !has_workers => {
                    let problem = problem(Severity::Error, waiting_us);
                    problems
                        .push(problem.cause(Obstacle::NoWorker.to_string()).next("outrigger list"));
                }
                _ => {}
            }
        }
    }
    Ok(problems)
}
