//! `outrigger restore`: makes a new store from a backup.

use super::{
    backup::{KeyArgs, client, failed, failure, note_skipped},
    store::DataArgs,
};
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use outrigger_backups::{RestoreOptions, Source, Staged, TargetError, TargetFolder};
use outrigger_command::{
    Context, Outcome,
    failure::Failure,
    output::{self, OutputArgs},
};
use outrigger_engine_local::Goal;
use outrigger_identity::{AuthorityError, HostList};
use outrigger_kernel::{Wall, World};
use outrigger_keyspace::Space;
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

/// Restore a backup into a data folder or a PostgreSQL database.
///
/// The data can be restored to any commit in the backup.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct RestoreArgs {
    /// The folder or URL that backups were taken to.
    location: String,
    #[command(flatten)]
    point: PointArgs,
    /// Restore into this empty database: postgres://USER@HOST/DATABASE [default: that of `outrigger run`].
    #[arg(long, value_name = "URL", conflicts_with = "data_dir")]
    store: Option<String>,
    /// Hold all outgoing work until `outrigger restored release`, for a drill or an inspection.
    #[arg(long)]
    hold: bool,
    /// Let the work in progress go on without an operator. Only if no runtime has run since the backup, as in a planned move.
    #[arg(long, conflicts_with = "hold")]
    resume: bool,
    /// Set the store's time back to this machine's clock, if it is ahead.
    #[arg(long, conflicts_with_all = ["time", "revision"])]
    rewind_clock: bool,
    /// Put the payloads of claim checks into this folder or bucket [default: where they were].
    #[arg(long, value_name = "LOCATION")]
    payloads_to: Option<String>,
    #[command(flatten)]
    hosts: HostsArgs,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// What becomes of the tokens of hosts in a backup.
#[derive(Clone, Copy, Debug, clap::Args)]
struct HostsArgs {
    /// Revoke the tokens of all hosts, so that none that was revoked after the backup works again. Each host then needs a new token, made with --host.
    #[arg(long)]
    revoke_hosts: bool,
}

impl HostsArgs {
    /// Applies the choice to `list`, and returns the hosts that still have a valid token.
    async fn apply(self, list: &HostList, now: Wall) -> Result<Vec<String>, AuthorityError> {
        let mut entries = list.all().await?;
        entries
            .retain(|entry| entry.revoked.is_none() && entry.credential.check_expiry(now).is_ok());

        let mut names: Vec<_> = entries.into_iter().map(|entry| entry.credential.name).collect();
        names.dedup();
        if !self.revoke_hosts {
            return Ok(names);
        }
        for name in &names {
            list.revoke(name, None).await?;
        }
        list.revoke_unnamed().await?;
        Ok(Vec::new())
    }
}

/// The point to which a backup is restored.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct PointArgs {
    /// Restore up to this revision.
    #[arg(long, value_name = "N", conflicts_with = "time")]
    revision: Option<u64>,
    /// Restore up to this time: 2026-11-21T10:30:00Z. The zone defaults to UTC, the time of day to midnight.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    time: Option<Timestamp>,
}

impl PointArgs {
    pub(super) fn goal(self) -> Goal {
        match (self.revision, self.time) {
            (Some(revision), _) => Goal::Revision(revision),
            (None, Some(time)) => {
                Goal::Time(Wall(u64::try_from(time.as_millisecond()).unwrap_or(0)))
            }
            (None, None) => Goal::Latest,
        }
    }
}

/// Says what a restore has left to the operator.
pub(super) fn note_remains(unfinished: usize, missing: Option<&str>) {
    if let Some(missing) = missing {
        output::note(&format!("warning: {missing}"));
    }
    if unfinished > 0 {
        output::note(&format!(
            "work that was in progress waits for your decision ({unfinished}): `outrigger restored list`"
        ));
    }
}

#[derive(Debug, thiserror::Error)]
#[error("write it as 2026-11-21, 2026-11-21T10:30 or 2026-11-21T10:30:00Z")]
struct NoTimestamp;

/// Parses a timestamp. The zone defaults to UTC, in which commands print times, and the time of day to midnight.
fn parse_time(text: &str) -> Result<Timestamp, NoTimestamp> {
    let text = text.trim();
    let in_utc = || text.parse::<DateTime>().ok()?.to_zoned_datetime(TimeZone::UTC).ok();
    let time = text.parse().ok().or_else(|| Some(in_utc()?.timestamp()));
    time.ok_or(NoTimestamp)
}

pub(super) async fn run(args: RestoreArgs, context: Context) -> Outcome {
    const WHAT: &str = "restored from";
    let goal = args.point.goal();
    let mut options = RestoreOptions::default();
    options.holds = args.hold;
    options.resumes = args.resume;
    options.rewinds = args.rewind_clock;
    options.payloads_to = args.payloads_to;

    let source = args.key.source(&args.location, WHAT, &context)?;
    let is_archive = matches!(source, Source::Archive(_));
    let choice = args.hosts;
    let mut hosts = Vec::new();
    let stage = async |folder| -> Result<Staged, Failure> {
        let staged = source
            .stage(goal, options, folder, client(&context), &outrigger_node::BLOCKS)
            .await
            .map_err(|error| failure(&args.location, WHAT, &error))?;
        hosts = settle_hosts(&staged, choice, &context).await?;
        Ok(staged)
    };

    let url = match args.store {
        None => args.data.database(&context)?.map(|database| database.url),
        named => named,
    };
    let (staged, field, destination) = if let Some(url) = url {
        let (staged, database) = into_database(&url, stage, &context).await?;
        (staged, "store", database)
    } else {
        let data = args.data.folder(&context)?;
        (into_folder(&data, stage).await?, "dataDir", data.display().to_string())
    };

    let Staged { restored, unfinished, missing, skipped, .. } = staged;
    let revision = restored.last.revision;
    let time = output::time(restored.last.time.0);
    let missing = missing.map(|missing| missing.to_string());
    output::done(
        args.output.format(),
        &format!("{destination} is as it was at revision {revision}, {time}"),
        "revision",
        &json!({ field: destination, "revision": revision, "time": time, "commits": restored.commits, "unfinished": unfinished, "missing": missing, "hosts": hosts, "skipped": skipped }),
    );
    note_skipped(&skipped);
    note_remains(unfinished, missing.as_deref());
    if choice.revoke_hosts {
        output::note("the tokens of all hosts are revoked: make new ones with --host");
    }

    if !hosts.is_empty() {
        output::note(&format!(
            "warning: the tokens of these hosts are valid, even if they were revoked after the backup: {}; \
             repeat any such `outrigger host revoke`, or restore with --revoke-hosts",
            hosts.join(", ")
        ));
    }

    if is_archive {
        output::note(
            "give the restored store a new location for its backups: this one stays that of the old store",
        );
    }
    if args.hold {
        output::note("no work goes out until `outrigger restored release`");
    }
    Ok(ExitCode::SUCCESS)
}

/// Applies `choice` before a runtime can serve the store. Returns the hosts that are still admitted: only the operator knows which
/// of them were revoked after the backup.
async fn settle_hosts(
    staged: &Staged,
    choice: HostsArgs,
    context: &Context,
) -> Result<Vec<String>, Failure> {
    let unusable = || failed(&staged.folder.display().to_string(), "prepared");
    let world: Arc<dyn World> = context.world.clone();
    let engine = staged.open(&world).map_err(|error| unusable().why(error))?;
    let list = HostList::new(Space::new(engine.clone(), Arc::clone(&world)));
    let admitted = choice.apply(&list, world.wall()).await;
    engine.close().await;
    admitted.map_err(|error| unusable().why(error))
}

async fn into_folder(
    data: &Path,
    stage: impl AsyncFnOnce(PathBuf) -> Result<Staged, Failure>,
) -> Result<Staged, Failure> {
    let unusable = |error: TargetError| {
        let failure = failed(&data.display().to_string(), "restored into").why(&error);
        match error {
            TargetError::Occupied(_) => failure.help("a store is restored into an empty folder"),
            _ => failure,
        }
    };

    let target = TargetFolder::claim(data).map_err(unusable)?;
    let restored = stage(target.staging()).await.and_then(|staged| {
        target.finish(&staged).map_err(unusable)?;
        Ok(staged)
    });
    if restored.is_err() {
        target.abandon();
    }
    restored
}

/// Restores into the database at `url`. Returns what was restored, and the database's name without the password.
#[cfg(feature = "postgres")]
async fn into_database(
    url: &str,
    stage: impl AsyncFnOnce(PathBuf) -> Result<Staged, Failure>,
    context: &Context,
) -> Result<(Staged, String), Failure> {
    let database = super::postgres::Database::read(url, context)?;
    Ok((database.restore(stage, context).await?, database.destination))
}

#[cfg(not(feature = "postgres"))]
async fn into_database(
    _url: &str,
    _stage: impl AsyncFnOnce(PathBuf) -> Result<Staged, Failure>,
    _context: &Context,
) -> Result<(Staged, String), Failure> {
    Err(outrigger_node::left_out::without_postgres())
}

#[cfg(test)]
mod tests {
    use super::parse_time;

    #[test]
    fn times_default_to_utc_and_midnight() {
        for (text, read) in [
            ("2026-12-01", "2026-12-01T00:00:00Z"),
            ("2026-12-01 10:30", "2026-12-01T10:30:00Z"),
            ("2026-12-01T10:30:05", "2026-12-01T10:30:05Z"),
            ("2026-12-01T10:30:00+02:00", "2026-12-01T08:30:00Z"),
        ] {
            assert_eq!(parse_time(text).unwrap().to_string(), read, "{text}");
        }
        assert!(parse_time("yesterday").unwrap_err().to_string().contains("2026-11-21"));
    }
}
