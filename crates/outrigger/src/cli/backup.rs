//! `outrigger backup`, `restore` and `verify`: the data folder as a whole.
//!
//! A backup is taken online. This process joins the processes that share the folder and asks the holder for a
//! checkpoint; if none runs, it holds the folder itself during the backup.

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputArgs},
};
use outrigger_engine_local::{self as store, BackupError, Goal, OpenError};
use outrigger_kernel::Wall;
use outrigger_keyspace::KeySpace;
use outrigger_node::settings::{data_dir, flags::Flags, node::StoreDatabase};
use serde_json::json;
use std::{
    path::{Path, PathBuf, absolute},
    process::ExitCode,
    time::Duration,
};

/// How long a runtime that takes the folder over from this process waits for the handover.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// The data folder that a command works on.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct DataArgs {
    /// Data folder [default: that of `outrigger run`].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
}

impl DataArgs {
    pub(super) fn folder(&self, context: &Context) -> Result<PathBuf, Failure> {
        let (layers, _) = Flags::default().layers_in(context)?;
        let named = self.data_dir.as_deref().or_else(|| layers.text("data.dir"));
        data_dir::choose(named, &context.environment)
    }

    /// The PostgreSQL store from the settings, if they name one and `--data-dir` is not given.
    pub(super) fn database(&self, context: &Context) -> Result<Option<StoreDatabase>, Failure> {
        let (layers, _) = Flags::default().layers_in(context)?;
        let settled =
            self.data_dir.is_none().then(|| StoreDatabase::of(&layers, &context.environment));
        settled.flatten().transpose()
    }

    /// Like [`DataArgs::database`], for a command that creates nothing. If the folder of `--data-dir` has no data, it is
    /// that of the runtime that holds the database.
    pub(super) fn held_database(
        &self,
        context: &Context,
    ) -> Result<Option<StoreDatabase>, Failure> {
        let (layers, _) = Flags::default().layers_in(context)?;
        let folder = self.folder(context)?;
        if self.data_dir.is_some() && folder.join("FORMAT").exists() {
            return Ok(None);
        }
        let database = StoreDatabase::of(&layers, &context.environment).transpose()?;
        Ok(database.map(|database| database.beside(&folder)))
    }
}

/// The store that a command works on, and the form of its output.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CommonArgs {
    #[command(flatten)]
    pub(super) data: DataArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// Back up all data while runtimes keep running.
///
/// A backup into the folder of an earlier one is incremental.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct BackupArgs {
    /// Folder of the backup: empty, absent, or with an earlier backup of the same data.
    folder: PathBuf,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn backup(args: BackupArgs, context: Context) -> Outcome {
    if args.data.database(&context)?.is_some() {
        return Err(failed(&args.folder, "backed up to")
            .why("the store is in PostgreSQL")
            .help("back it up with pg_dump or pg_basebackup; for a data folder, give --data-dir"));
    }
    let data = args.data.folder(&context)?;
    if !data.join("FORMAT").exists() {
        let what = format!("there is no data in {}", data.display());
        return Err(Failure::new("OUTR-0022", Exit::NotFound, what)
            .help("name the folder that `outrigger run` keeps its data in, with --data-dir"));
    }
    let target =
        absolute(&args.folder).map_err(|error| failed(&args.folder, "backed up to").why(error))?;
    let shared = outrigger_node::share(&data, context.world).await?;
    let taken = shared.checkpoint(&target).await;
    shared.close(GRACE).await;
    let revision = taken.map_err(|error| failed(&target, "backed up to").why(error))?;
    output::done(
        args.output.format(),
        &format!("{} holds everything up to revision {revision}", target.display()),
        "revision",
        &json!({ "folder": target, "revision": revision }),
    );
    Ok(ExitCode::SUCCESS)
}

/// Restore a backup into a data folder or a PostgreSQL database.
///
/// The data can be restored to any commit in the backup.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct RestoreArgs {
    /// Folder of the backup.
    folder: PathBuf,
    /// Restore up to this revision.
    #[arg(long, value_name = "N", conflicts_with = "time")]
    revision: Option<u64>,
    /// Restore up to this time: 2026-11-21T10:30:00Z. The zone defaults to UTC, the time of day to midnight.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    time: Option<Timestamp>,
    /// Restore into this empty database: postgres://USER@HOST/DATABASE [default: that of `outrigger run`].
    #[arg(long, value_name = "URL", conflicts_with = "data_dir")]
    store: Option<String>,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Parses a timestamp. The zone defaults to UTC, in which commands print times, and the time of day to midnight.
fn parse_time(text: &str) -> Result<Timestamp, String> {
    let text = text.trim();
    let in_utc = || text.parse::<DateTime>().ok()?.to_zoned(TimeZone::UTC).ok();
    let time = text.parse().ok().or_else(|| Some(in_utc()?.timestamp()));
    time.ok_or_else(|| {
        "write it as 2026-11-21, 2026-11-21T10:30 or 2026-11-21T10:30:00Z".to_owned()
    })
}

pub(super) async fn restore(args: RestoreArgs, context: Context) -> Outcome {
    let goal = match (args.revision, args.time) {
        (Some(revision), _) => Goal::Revision(revision),
        (None, Some(time)) => Goal::Time(Wall(u64::try_from(time.as_millisecond()).unwrap_or(0))),
        (None, None) => Goal::Latest,
    };
    let options = store::Options::default();
    let unpack = |to: &Path| {
        store::restore(&args.folder, to, goal, &*context.world, &options)
            .map_err(|error| backup_failure(&args.folder, "restored from", &error))
    };
    let url = match args.store {
        None => args.data.database(&context)?.map(|database| database.url),
        named => named,
    };
    let (restored, field, destination) = if let Some(url) = url {
        let (restored, database) = restore_database(&url, unpack, &context).await?;
        (restored, "store", database)
    } else {
        let data = args.data.folder(&context)?;
        (unpack(&data)?, "dataDir", data.display().to_string())
    };
    let (revision, time) = (restored.last.revision, output::time(restored.last.time.0));
    output::done(
        args.output.format(),
        &format!("{destination} is as it was at revision {revision}, {time}"),
        "revision",
        &json!({ field: destination, "revision": revision, "time": time, "commits": restored.commits }),
    );
    Ok(ExitCode::SUCCESS)
}

/// Restores into the database at `url`. Returns what was restored, and the database's name without the password.
#[cfg(feature = "postgres")]
async fn restore_database(
    url: &str,
    unpack: impl FnOnce(&Path) -> Result<store::Restored, Failure>,
    context: &Context,
) -> Result<(store::Restored, String), Failure> {
    let database = super::postgres::Database::read(url, context)?;
    Ok((database.restore(unpack, context).await?, database.destination))
}

#[cfg(not(feature = "postgres"))]
async fn restore_database(
    _url: &str,
    _unpack: impl FnOnce(&Path) -> Result<store::Restored, Failure>,
    _context: &Context,
) -> Result<(store::Restored, String), Failure> {
    Err(outrigger_node::settings::node::without_postgres())
}

/// Read every byte of a data folder or backup, and compare it with its checksum.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct VerifyArgs {
    /// Data folder or backup [default: the data folder]. Data must not be in use; a backup may be.
    folder: Option<PathBuf>,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn verify(args: &VerifyArgs, context: &Context) -> Outcome {
    let folder = match &args.folder {
        Some(folder) => folder.clone(),
        None => args.data.folder(context)?,
    };
    let verified =
        store::verify(&folder).map_err(|error| backup_failure(&folder, "verified", &error))?;
    let store::Verified { is_backup, bytes, rows, commits, revision } = verified;
    let kind = if is_backup { "backup" } else { "data" };
    output::done(
        args.output.format(),
        &format!(
            "{}: {kind} up to revision {revision}; {bytes} bytes, {rows} rows and {commits} commits are intact",
            folder.display()
        ),
        "revision",
        &json!({
            "folder": folder, "kind": kind, "revision": revision, "bytes": bytes, "rows": rows, "commits": commits,
        }),
    );
    Ok(ExitCode::SUCCESS)
}

fn failed(folder: &Path, what: &str) -> Failure {
    let message = format!("{} cannot be {what}", folder.display());
    Failure::new("OUTR-0031", Exit::Failed, message)
}

fn backup_failure(folder: &Path, what: &str, error: &BackupError) -> Failure {
    match error {
        BackupError::Absent { .. } => Failure::new("OUTR-0022", Exit::NotFound, error.to_string())
            .help("a backup folder has a file named BACKUP, a data folder one named FORMAT"),
        BackupError::NotHeld { .. } => Failure::new("OUTR-0022", Exit::NotFound, error.to_string()),
        BackupError::Folder(OpenError::InUse { .. }) => failed(folder, what)
            .why(error)
            .help("take a backup (`outrigger backup`) and verify that, or stop the runtimes first"),
        _ => failed(folder, what).why(error),
    }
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
        assert!(parse_time("yesterday").unwrap_err().contains("2026-11-21"));
    }
}
