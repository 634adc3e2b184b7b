//! `outrigger app delete`: removes an app's data from the store.

use super::{
    namespace::show_actions,
    store::{CommonArgs, audit, check_confirmed, store_failed},
};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output,
    target::given_namespace,
};
use outrigger_events::Relay;
use outrigger_kernel::{AppName, DEFAULT_NAMESPACE};
use outrigger_keyspace::Space;
use outrigger_namespaces::removal::{Fate, Removal};
use outrigger_node::BLOCKS;
use std::process::ExitCode;

/// Remove a retired app from the store.
#[derive(Debug, clap::Args)]
pub(super) struct AppArgs {
    #[command(subcommand)]
    subcommand: AppCommand,
}

#[derive(Debug, clap::Subcommand)]
enum AppCommand {
    /// Delete all that only this app uses: state, actors, workflows, jobs, consumer groups and more.
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
struct DeleteArgs {
    /// The app; NAMESPACE/ID outside the default namespace, or that of the variable NAMESPACE.
    app: String,
    /// Only list what would be deleted.
    #[arg(long)]
    dry_run: bool,
    /// Also delete what is listed as unclear: no app with this id in another namespace has used the store.
    #[arg(long)]
    sole_owner: bool,
    /// Also delete the events that wait in its outboxes. They are never published then.
    #[arg(long)]
    delete_outbox: bool,
    /// Confirm the deletion.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: AppArgs, context: Context) -> Outcome {
    let AppCommand::Delete(args) = args.subcommand;
    args.common
        .data
        .with_store(&context, async |store| delete(&args, store, &context).await)
        .await?
}

async fn delete(args: &DeleteArgs, store: &Space, context: &Context) -> Outcome {
    let app =
        AppName::parse(args.app.trim(), given_namespace(context).unwrap_or(DEFAULT_NAMESPACE));
    let mut removal = Removal::prepare(store, &BLOCKS, app).await?;
    let app = removal.app();
    if args.sole_owner {
        removal.assume_sole_owner();
    }

    if args.delete_outbox {
        removal.include_outboxes().await.map_err(store_failed)?;
    } else {
        let waiting = Relay::waiting(&removal.space(), app.namespace(), app.id()).await;
        for name in waiting.map_err(store_failed)?.keys() {
            output::note(&format!(
                "the events that wait in the outbox of {name} stay: run the app until they are published, or add --delete-outbox"
            ));
        }
    }

    let datasets = removal.list().await.map_err(store_failed)?;
    if datasets.is_empty() {
        return Err(Failure::new(
            "OUTR-0022",
            Exit::NotFound,
            format!("the store has nothing of the app {}", args.app),
        )
        .help("name an app outside the default namespace as NAMESPACE/ID"));
    }

    let rows = datasets.iter().map(|((fate, dataset), extent)| {
        let action = match fate {
            Fate::Deleted => "delete",
            Fate::Kept => "keep: another app uses it",
            Fate::Unclear => "keep: its owner is unclear; see --sole-owner",
        };
        (dataset.clone(), extent, action)
    });
    show_actions(args.common.output.format(), rows);
    if args.dry_run {
        return Ok(ExitCode::SUCCESS);
    }

    args.common.data.check_stopped(&removal.space(), |running| running == app, context).await?;
    check_confirmed(
        args.yes,
        format!(
            "this deletes the data of {} for good, and its work in progress",
            app.storage_name()
        ),
    )?;
    audit(store, "DeleteApp", context).await;
    removal.delete().await.map_err(store_failed)?;
    output::note(&format!(
        "{} is deleted; its data in external systems is not",
        app.storage_name()
    ));
    Ok(ExitCode::SUCCESS)
}
