//! `outrigger namespace`: isolated namespaces, with their grants and quotas.

mod create;
mod delete;
mod restore;
mod rules;
mod show;

pub(super) use show::show_actions;

use super::store::CommonArgs;
use outrigger_command::{Context, Outcome, output, progress::ProgressBar};
use outrigger_kernel::World;
use outrigger_keyspace::Space;
use serde_json::json;
use std::{convert::Infallible, process::ExitCode};

/// Isolate namespaces from each other, and set their grants and quotas.
#[derive(Debug, clap::Args)]
pub(super) struct NamespaceArgs {
    #[command(subcommand)]
    subcommand: NamespaceCommand,
}

#[derive(Debug, clap::Subcommand)]
enum NamespaceCommand {
    /// Isolate a namespace, and move the data that it already has.
    Create(create::CreateArgs),
    /// Print the namespaces that were created.
    #[command(alias = "ls")]
    List(CommonArgs),
    /// Print the quotas and grants of a namespace, and measure its data by app and topic.
    Show(Named),
    /// Limit the size of a namespace, or its rate of commits.
    Quota(rules::QuotaArgs),
    /// Let another namespace call its apps, or receive the events of its topics.
    Grant(rules::GrantArgs),
    /// Take a grant back.
    Revoke(rules::GrantArgs),
    /// Replace the data of one namespace with what it has in a backup.
    Restore(restore::RestoreArgs),
    /// Delete a namespace with all its data, and revoke its tokens.
    Delete(delete::DeleteArgs),
}

/// The namespace that a command is about.
#[derive(Debug, clap::Args)]
struct Named {
    /// The namespace.
    #[arg(value_parser = trimmed)]
    name: String,
    #[command(flatten)]
    common: CommonArgs,
}

fn trimmed(text: &str) -> Result<String, Infallible> {
    Ok(text.trim().to_owned())
}

impl Named {
    fn done(&self, what: &str) -> Outcome {
        let message = format!("the namespace {} {what}", self.name);
        output::done(self.common.output.format(), &message, "name", &json!({ "name": self.name }));
        Ok(ExitCode::SUCCESS)
    }
}

pub(super) async fn run(args: NamespaceArgs, context: Context) -> Outcome {
    use NamespaceCommand::{Create, Delete, Grant, List, Quota, Restore, Revoke, Show};
    let context = &context;
    let common = match &args.subcommand {
        Create(args) => {
            if !args.dry_run {
                create::ensure_store(&args.named.common.data, context).await?;
            }
            &args.named.common
        }
        List(common) => common,
        Show(named) => &named.common,
        Delete(args) => &args.named.common,
        Quota(args) => &args.named.common,
        Grant(args) | Revoke(args) => &args.named.common,
        Restore(args) => &args.named.common,
    };

    let work = async |store: &Space| match &args.subcommand {
        Create(args) => Box::pin(create::run(args, store, context)).await,
        List(common) => show::list(store, common.output.format()).await,
        Show(named) => show::one(named, store).await,
        Quota(args) => rules::quota(args, store, context).await,
        Grant(args) => rules::grant(args, rules::GrantChange::Add, store, context).await,
        Revoke(args) => rules::grant(args, rules::GrantChange::Revoke, store, context).await,
        Restore(args) => Box::pin(restore::run(args, store, context)).await,
        Delete(args) => delete::run(args, store, context).await,
    };
    common.data.with_store(context, work).await?
}

/// Shows the progress of a copy.
fn copy_progress(world: &dyn World) -> impl FnMut(u64, u64) {
    let began = world.mono();
    let mut bar = ProgressBar::default();
    move |done, total| {
        let text = format!("{} of {} copied", output::size(done), output::size(total));
        bar.show(done as f64 / total.max(1) as f64, &text, world.mono().since(began));
    }
}
