//! `outrigger backup` and `verify`.

use super::store::{CommonArgs, DataArgs};
use outrigger_backups::{Archive, Client, Error, Keys, Source};
use outrigger_buckets::folder_of;
use outrigger_calls::without_secrets;
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputArgs},
};
use outrigger_engine_local::{self as store, BackupError, OpenError};
use outrigger_settings::flags::Flags;
use serde_json::json;
use std::{
    path::{PathBuf, absolute},
    process::ExitCode,
};

/// Back up all data while runtimes keep running.
///
/// An unencrypted backup into the folder of an earlier one is incremental. For a schedule, see `outrigger run --backup-to`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct BackupArgs {
    /// A folder, s3://BUCKET/PREFIX or az://CONTAINER/PREFIX: empty, or with earlier backups of the same data.
    location: String,
    /// Encrypt to this public age key; may be repeated [default: the setting backup.recipients].
    #[arg(long, value_name = "KEY", value_delimiter = ',', alias = "backup-recipient")]
    recipient: Vec<String>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn client(context: &Context) -> Client {
    Client::new(context.environment.pairs(), context.world.clone(), Default::default())
}

pub(super) async fn backup(
    BackupArgs { mut location, mut recipient, common }: BackupArgs,
    context: Context,
) -> Outcome {
    const WHAT: &str = "backed up to";
    if recipient.is_empty() {
        recipient = Flags::default().layers_in(&context)?.0.list("backup.recipients");
    }
    let keys = Keys::to_recipients(&recipient)
        .map_err(|error| failed(&location, WHAT).at("--recipient").why(error))?;
    if let Some(folder) = folder_of(&location) {
        location = absolute(folder)
            .map_err(|error| failed(&location, WHAT).why(error))?
            .display()
            .to_string();
    }

    let is_database = common.data.held_database(&context)?.is_some();
    let taking = common.data.with_store(&context, async |space| {
        let taken = if recipient.is_empty() && !Archive::is_at(&location) {
            outrigger_backups::to_folder(space, location.as_ref(), is_database, &client(&context))
                .await
        } else {
            let archive = Archive::open(&location, client(&context), keys)
                .map_err(|error| failed(&location, WHAT).why(error))?;
            outrigger_backups::to_archive(space, &archive).await
        };
        taken.map_err(|error| failed(&location, WHAT).why(error))
    });

    let taken = taking.await??;
    let missing = taken.missing.map(|missing| missing.to_string());
    missing.iter().for_each(|missing| output::note(&format!("warning: {missing}")));
    output::done(
        common.output.format(),
        &format!("{location} holds everything up to revision {}", taken.revision),
        "revision",
        &json!({ "folder": location, "revision": taken.revision, "missing": missing }),
    );
    Ok(ExitCode::SUCCESS)
}

/// How a backup is read.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct KeyArgs {
    /// File with the private age keys of an encrypted backup.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl KeyArgs {
    pub(super) fn source(
        &self,
        location: &str,
        what: &str,
        context: &Context,
    ) -> Result<Source, Failure> {
        if let Some(folder) = folder_of(location)
            && !Archive::is_at(location)
        {
            return Ok(Source::Folder(folder.to_owned()));
        }
        let keys = self.key_file.as_deref().map(Keys::from_identity_file).transpose();
        let keys = keys.map_err(|error| failed(location, what).at("--key-file").why(error))?;
        let archive = Archive::open(location, client(context), keys.unwrap_or_default());
        archive.map(Source::Archive).map_err(|error| failed(location, what).why(error))
    }
}

/// Read every byte of a data folder or backup, and compare it with its checksum.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct VerifyArgs {
    /// Data folder or backup [default: the data folder]. Data must not be in use; a backup may be.
    location: Option<String>,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn verify(args: VerifyArgs, context: Context) -> Outcome {
    const WHAT: &str = "verified";
    let location = match args.location {
        Some(location) => location,
        None => args.data.folder(&context)?.display().to_string(),
    };
    let verified = match args.key.source(&location, WHAT, &context)? {
        Source::Folder(folder) if folder.join(outrigger_backups::FORMAT_FILE).exists() => {
            store::verify(&folder).map(|verified| (verified, 0, Vec::new())).map_err(Error::from)
        }
        source => source.verify().await,
    };

    let (verified, payloads, skipped) =
        verified.map_err(|error| failure(&location, WHAT, &error))?;
    let store::Verified { is_backup, bytes, rows, commits, revision } = verified;
    let kind = if is_backup { "backup" } else { "data" };
    let more =
        if payloads > 0 { format!(", and so are {payloads} payloads") } else { String::new() };
    output::done(
        args.output.format(),
        &format!(
            "{location}: {kind} up to revision {revision}; {bytes} bytes, {rows} rows and {commits} commits are intact{more}"
        ),
        "revision",
        &json!({
            "folder": location, "kind": kind, "revision": revision, "bytes": bytes, "rows": rows, "commits": commits, "payloads": payloads,
            "skipped": skipped,
        }),
    );
    note_skipped(&skipped);
    Ok(ExitCode::SUCCESS)
}

pub(super) fn note_skipped(generations: &[String]) {
    for name in generations {
        output::note(&format!(
            "warning: skipped the newer generation {name}: it is unfinished, or has lost its file BACKUP"
        ));
    }
}

pub(super) fn failed(location: &str, what: &str) -> Failure {
    let shown = if folder_of(location).is_some() {
        location.to_owned()
    } else {
        without_secrets(location).to_string()
    };
    Failure::new("OUTR-0031", Exit::Failed, format!("{shown} cannot be {what}"))
}

pub(super) fn failure(location: &str, what: &str, error: &Error) -> Failure {
    let not_found = || Failure::new("OUTR-0022", Exit::NotFound, error.to_string());
    let failed = failed(location, what).why(error);
    match error {
        Error::Backup(BackupError::Absent { .. }) => not_found()
            .help("backups have a file named BACKUP or ARCHIVE, a data folder one named FORMAT"),
        Error::Backup(BackupError::NotHeld { .. }) => not_found(),
        Error::Backup(BackupError::Folder(OpenError::InUse { .. })) => failed
            .help("take a backup (`outrigger backup`) and verify that, or stop the runtimes first"),
        Error::Backup(BackupError::Damaged { .. }) => failed.help(
            "`outrigger restore` with an earlier --revision or --time does not read that file",
        ),
        Error::ManifestLost(_) => failed
            .help("put that file back, from a copy or from an earlier version in the bucket")
            .help("or accept an older state: move that generation's folder elsewhere, or restore with a --time before it"),
        Error::Payloads(_) => {
            failed.help("give the credentials for it, or name another place with --payloads-to")
        }
        _ => failed,
    }
}
