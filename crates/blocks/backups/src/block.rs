//! The description of the block: the metrics and the problems of backups and of a restored store.

use crate::tables::{self, RESTORE, STATUS, Status};
use outrigger_kernel::Wall;
use outrigger_keyspace::{KeyRange, Space, StoreFault};
use outrigger_server::{
    Block, Description, FromStore, Host,
    metrics::{Declared, Sample},
    ownership::{Owned, Ownership, StoredRow},
    problems::{Apps, ListedProblem, Severity},
    roles::{Diagnostics, Lifecycle, Roles, Storage},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A schedule that has made no attempt for this long beyond its interval has been removed.
const SCHEDULE_GONE_AFTER: Duration = Duration::from_secs(86_400);
/// How long beyond its interval a backup may take before it is overdue.
const OVERDUE_AFTER: Duration = Duration::from_secs(3_600);
/// How much unfinished work of one kind is counted for an app.
const COUNTED_MAX: usize = 100;

/// What its tables begin with: the status, the hold, and the pins on payloads.
const FIRST_TABLE_BYTE: u8 = 0x13;

static GAUGES: [Declared; 2] = [
    Declared {
        name: "outrigger_backup_age_seconds",
        kind: "gauge",
        labels: &[],
        help: "The age of the last good backup of the store, scheduled or not; absent before the first",
    },
    Declared {
        name: "outrigger_backup_interval_seconds",
        kind: "gauge",
        labels: &[],
        help: "The interval of scheduled backups",
    },
];

/// The block of backups.
#[derive(Debug)]
pub struct BackupsBlock;

struct Store(Space);

impl Block for BackupsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "backups",
            gauges: &GAUGES,
            tables: Some(0x1300..=0x13ff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for BackupsBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Store(space.clone()));
    }
}

impl Storage for BackupsBlock {
    fn ownership(&self, _: StoredRow<'_>) -> Owned {
        Ok(Ownership::of_store())
    }

    fn read_by_all(&self) -> Option<KeyRange> {
        Some(KeyRange::prefix(vec![FIRST_TABLE_BYTE]))
    }
}

impl Diagnostics for BackupsBlock {
    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(async {
            let Some(Store(space)) = host.part().get() else { return Ok(Vec::new()) };
            let mut problems = after_restore(host, space, apps).await?;
            problems.extend(
                tables::read(&space.whole(), &STATUS)
                    .await?
                    .and_then(|status| status.problem(space.now())),
            );
            Ok(problems)
        })
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, _: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(async {
            let Some(Store(space)) = host.part().get() else { return Ok(Vec::new()) };
            let status = tables::read(&space.whole(), &STATUS).await?.unwrap_or_default();
            let now = space.now();
            let age = (status.good_ms > 0).then(|| now.since(Wall(status.good_ms)));
            let values = GAUGES.iter().zip([age, status.interval(now)]);
            Ok(values
                .filter_map(|(gauge, time)| {
                    Some(Sample { gauge, labels: Vec::new(), value: time?.as_secs_f64() })
                })
                .collect())
        })
    }
}

impl Status {
    /// The interval of the schedule, if there is one.
    fn interval(&self, now: Wall) -> Option<Duration> {
        let interval = Duration::from_millis(self.interval_ms);
        (now.since(Wall(self.attempt_ms)) < interval + SCHEDULE_GONE_AFTER).then_some(interval)
    }

    fn problem(self, now: Wall) -> Option<ListedProblem> {
        let is_overdue = now.since(Wall(self.attempt_ms)) > self.interval(now)? + OVERDUE_AFTER;
        let cause = match &*self.failure {
            "" if is_overdue => {
                "no runtime of the store has --backup-to, or a backup takes over an hour"
            }
            "" => return None,
            failure => failure,
        };

        let problem = ListedProblem::new(
            Severity::Error,
            "backup-failing",
            "",
            "scheduled backups fail".to_owned(),
        );
        let since = Wall(if self.good_ms > 0 { self.good_ms } else { self.attempt_ms });
        Some(problem.since(since).cause(cause).next("outrigger explain OUTR-0031"))
    }
}

async fn after_restore(
    host: &Host,
    space: &Space,
    apps: &Apps,
) -> Result<Vec<ListedProblem>, StoreFault> {
    let Some(restore) = tables::read(&space.whole(), &RESTORE).await? else {
        return Ok(Vec::new());
    };
    let mut counts = BTreeMap::<_, usize>::new();
    for recovery in Vec::from_iter(host.blocks.recovery()) {
        for work in recovery.unfinished(space, COUNTED_MAX).await? {
            *counts.entry((work.app, work.kind)).or_default() += 1;
        }
    }
    counts.retain(|(app, _), _| apps.contains(app));

    let waiting = counts.into_iter().map(|((app, kind), count)| {
        let more = if count >= COUNTED_MAX { " or more" } else { "" };
        let what =
            format!("work waits for an operator after a restore: {count}{more} of the kind {kind}");
        ListedProblem::new(Severity::Error, "restore-needs-operator", &app, what)
            .cause("it may have ended after the backup, which the store cannot know")
            .next("outrigger restored list")
    });

    let held = restore.is_held.then(|| {
        ListedProblem::new(
            Severity::Warning,
            "store-on-hold",
            "",
            "the store holds all outgoing work".to_owned(),
        )
        .cause("it was restored with --hold")
        .next("outrigger restored release")
    });
    Ok(waiting.chain(held).collect())
}
