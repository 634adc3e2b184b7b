//! Failures grouped by their cause: those that a filter selects, and the recent ones for `outrigger doctor`.

use crate::{
    error::WorkflowError,
    findings::Findings,
    hub::{Action, Subject},
    index::{CauseId, Filter, WITH_ERRORS},
    read::{current_record, stored_engines},
    record::Instance,
    tables::{FAILURES, Keys},
    workflows::Workflows,
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Snapshot, StoreFault};
use outrigger_server::problems::{Apps, ListedProblem, Severity, command_line};
use outrigger_work::{Limit, Scan};
use std::{cmp::Reverse, collections::BTreeMap};

/// The most causes that are told apart.
const GROUPS_MAX: usize = 1_000;
/// How many recent failures of an app are counted, and how many of their causes are reported.
const RECENT_MAX: Limit = Limit { rows: 1_000, bytes: 1 << 20 };
const REPORTED_MAX: usize = 5;

/// The instances whose errors have one cause.
#[derive(Debug)]
pub(crate) struct FailureGroup<Sample = (String, Instance)> {
    pub(crate) count: u64,
    pub(crate) first_us: u64,
    pub(crate) last_us: u64,
    /// The instance that has failed last.
    pub(crate) sample: Sample,
}

struct Groups<Sample> {
    by_cause: BTreeMap<CauseId, FailureGroup<Sample>>,
    is_complete: bool,
}

impl<Sample> Groups<Sample> {
    fn new() -> Self {
        Self { by_cause: BTreeMap::new(), is_complete: true }
    }

    fn add(&mut self, cause: CauseId, at_us: u64, sample: Sample) {
        if let Some(group) = self.by_cause.get_mut(&cause) {
            group.count += 1;
            group.first_us = group.first_us.min(at_us);
            if at_us > group.last_us {
                group.last_us = at_us;
                group.sample = sample;
            }
        } else if self.by_cause.len() < GROUPS_MAX {
            let group = FailureGroup { count: 1, first_us: at_us, last_us: at_us, sample };
            self.by_cause.insert(cause, group);
        } else {
            self.is_complete = false;
        }
    }

    fn largest_first(self) -> Vec<FailureGroup<Sample>> {
        let mut groups = Vec::from_iter(self.by_cause.into_values());
        groups.sort_by_key(|group| Reverse((group.count, group.last_us)));
        groups
    }
}

impl Workflows {
    /// The workflows and sagas that match `filter` and have an error, by cause, the largest group first.
    pub(crate) async fn failures(
        &self,
        filter: &Filter,
    ) -> Result<Findings<Vec<FailureGroup>>, WorkflowError> {
        let mut groups = Groups::new();
        for engine in self.engines_in_use() {
            engine.hub().access.authorize(Action::Get, Subject::All).await?;
            let mut filter = filter.clone();
            if engine.hub().extension().is_some() {
                // One that waits for an operator is running. This condition spares reading those without an error.
                filter.failed_since.get_or_insert(Wall(0));
            } else if filter.status.is_empty() {
                filter.status = WITH_ERRORS.to_vec();
            }

            let add = |id, instance: Instance| {
                if let Some((cause, at_us)) =
                    instance.error().map(|error| (error.cause, error.at_us))
                {
                    groups.add(cause, at_us, (id, instance));
                }
            };
            let has_seen_all = Box::pin(engine.visit(&filter, add)).await?;
            groups.is_complete &= has_seen_all;
        }
        let is_complete = groups.is_complete;
        Ok(Findings { items: groups.largest_first(), is_complete })
    }
}

/// A warning for each frequent cause by which instances of `apps` have failed in the last hour, unless they were retried or purged.
pub(crate) async fn recent_failures(
    snapshot: &dyn Snapshot,
    apps: &Apps,
) -> Result<Vec<ListedProblem>, StoreFault> {
    let mut problems = Vec::new();
    for name in stored_engines(snapshot, &FAILURES, |key| key.0.into()).await? {
        let app = name.app();
        if !apps.contains(app) {
            continue;
        }
        let range = FAILURES.range(&(name.clone(),));
        let mut rows = Scan::new(snapshot, &FAILURES, range).backward().limit(RECENT_MAX);
        let mut groups = Groups::new();
        while let Some(row) = rows.next().await? {
            let (_, at_us, id) = row.key;
            groups.add(CauseId(row.value.cause), at_us, id);
        }

        let at_least = if rows.has_more() { "at least " } else { "" };
        for group in groups.largest_first().into_iter().take(REPORTED_MAX) {
            let sample = current_record(snapshot, &Keys::new(&name, &group.sample)).await?;
            let Some(instance) = sample else { continue };
            let Some(error) = instance.error() else { continue };
            let instances = match group.count {
                1 => format!("1 instance of {} has", instance.name),
                count => format!("{count} instances of {} have", instance.name),
            };
            let step = error.step.map(|step| format!(" at {step}")).unwrap_or_default();

            // Problems with equal texts are merged, and the sample tells two causes in one step apart.
            let last = &group.sample;
            let what =
                format!("{at_least}{instances} failed{step} in the last hour (last: {last})");
            let problem = ListedProblem::new(Severity::Warning, "workflow-failures", app, what)
                .since(Wall(group.first_us / 1_000))
                .cause(format!("{}: {}", error.error_type, error.headline()))
                .next(command_line("workflow failures", &[], Some(app)));
            problems.push(problem);
        }
    }
    Ok(problems)
}
