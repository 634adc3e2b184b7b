//! `outrigger workflow reencrypt` and `outrigger workflow archive`.

use super::conventions::{COMPONENT, done, what};
use crate::{
    api::storage::{ArchiveWorkflow, ReencryptQuery, ReencryptWorkflows},
    storage::WorkflowReencryption,
};
use outrigger_command::{Context, Outcome, failure::Exit, output, target::ClientArgs};
use outrigger_server::http::Operation;
use std::process::ExitCode;

/// Rewrite the stored data of the app's workflows and sagas with the key that is in use now.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ReencryptArgs {
    /// Only count what would be rewritten. The exit code is 0 if that is nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Move the histories of finished instances to the archive now.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ArchiveArgs {
    /// The instances.
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

pub(super) async fn reencrypt(args: ReencryptArgs, context: &Context) -> Outcome {
    let client = args.client_args.runtime.client(context)?;
    let mut total = WorkflowReencryption::default();
    loop {
        let query =
            ReencryptQuery { after: total.next.take().into(), dry_run: Some(args.dry_run).into() };
        let page = ReencryptWorkflows::call(&client, []).query(&query).send("workflows").await?;
        total.key = page.key;
        total.rows += page.rows;
        total.outdated += page.outdated;
        total.withheld += page.withheld;
        for (key, count) in page.unreadable {
            *total.unreadable.entry(key).or_default() += count;
        }

        total.next = page.next;
        if total.next.is_none() {
            break;
        }
    }

    let message = summary(&total, args.dry_run);
    output::done(args.client_args.output.format(), &message, "outdated", &total);
    Ok(if is_complete(&total, args.dry_run) { ExitCode::SUCCESS } else { Exit::Failed.into() })
}

/// Whether no data needs a key other than the one in use.
fn is_complete(total: &WorkflowReencryption, is_dry_run: bool) -> bool {
    total.unreadable.is_empty() && total.withheld == 0 && (!is_dry_run || total.outdated == 0)
}

fn summary(total: &WorkflowReencryption, is_dry_run: bool) -> String {
    let WorkflowReencryption { key, rows, outdated, unreadable, withheld, .. } = total;
    let verb = if is_dry_run { "would be" } else { "were" };
    let mut lines = vec![format!("{outdated} of {rows} rows {verb} rewritten")];
    for (key, count) in unreadable {
        lines.push(format!("{count} rows need the key {key}: give it as secondaryEncryptionKey"));
    }
    if *withheld > 0 {
        lines.push(format!(
            "{withheld} requests wait after a restore: decide on them with `outrigger restored`, and repeat this"
        ));
    }

    if is_complete(total, is_dry_run) {
        lines.push(match key {
            Some(key) => format!("all data is encrypted with {key}, and needs no other key"),
            None => "encryption is off, and no data needs a key".to_owned(),
        });
    }
    lines.join("\n")
}

pub(super) async fn archive(args: ArchiveArgs, context: &Context) -> Outcome {
    let client = args.client_args.runtime.client(context)?;
    for id in &args.ids {
        ArchiveWorkflow::call(&client, [COMPONENT, id]).send(&what(id)).await?;
        done(args.client_args.output.format(), id, &format!("{id} is archived"));
    }
    Ok(ExitCode::SUCCESS)
}
