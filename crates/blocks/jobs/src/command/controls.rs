//! The arguments and the output that `outrigger job` and `outrigger schedule` share.

use crate::api::controls::{BackfillBody, PLANNED, ScheduleControls};

// The range of a backfill.
#[expect(missing_docs, reason = "clap would show a doc comment as the help of the command")]
#[derive(Clone, Debug, clap::Args)]
pub struct BackfillArgs {
    /// The first time to include: a timestamp, a date, or how long ago, such as 48h.
    #[arg(long, value_name = "TIME", required_unless_present = "cancel")]
    since: Option<String>,
    /// The last time to include. A date includes the whole day [default: now].
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only count the times.
    #[arg(long)]
    dry_run: bool,
    /// Stop the backfill that is in progress.
    #[arg(long, conflicts_with_all = ["since", "until", "dry_run"])]
    cancel: bool,
}

impl BackfillArgs {
    /// The request for the backfill; `None` if the current one is to be cancelled.
    #[must_use]
    pub fn body(self) -> Option<BackfillBody<'static>> {
        let Self { since, until, dry_run, cancel } = self;
        let dry_run = dry_run.then_some(true);
        (!cancel).then(|| BackfillBody { since, until, dry_run, ..BackfillBody::default() })
    }
}

impl ScheduleControls {
    /// A sentence about the backfill of the schedule `name`.
    #[must_use]
    pub fn backfill_summary(&self, name: &str) -> String {
        let Some(backfill) = &self.backfill else { return format!("{name} has no backfill") };
        if backfill.status == PLANNED {
            return format!(
                "a backfill of {name} from {} to {} would have {} times; nothing was started",
                backfill.first, backfill.last, backfill.times
            );
        }
        let done = backfill.run + backfill.existing;
        format!(
            "the backfill of {name} from {} to {} is {}: {done} of {} times",
            backfill.first, backfill.last, backfill.status, backfill.times
        )
    }
}
