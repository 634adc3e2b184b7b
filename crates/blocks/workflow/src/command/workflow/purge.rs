//! `outrigger workflow purge`: deletes the instances that are named, those that match a filter, or all that have ended.
//!
//! The forms without a flag of a batch delete one instance after the other. They print each id, and work on a store that is full or on hold.

use super::{
    conventions::{COMPONENT, done, what},
    filter::{Pages, Search},
    many::{Many, Options},
};
use crate::{
    api::{http::PurgeWorkflow, parameters::PurgeQuery},
    batch::Verb,
};
use http::StatusCode;
use outrigger_command::{
    Context, Outcome, client::Client, failure::Failure, output, target::ClientArgs,
};
use outrigger_server::http::Operation;
use std::process::ExitCode;

/// The states of an instance that has ended.
const ENDED: [&str; 4] = ["COMPLETED", "FAILED", "TERMINATED", "CANCELED"];
const PAGE_SIZE: usize = 1_000;

/// Delete the data of finished instances and of their child workflows.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct PurgeArgs {
    /// The instances.
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// All that have ended and were created before this time: a timestamp, or how long ago, such as 24h.
    #[arg(long = "all-older-than", value_name = "TIME", conflicts_with_all = ["ids", "all", "until"])]
    older_than: Option<String>,
    /// With --all-older-than: those in this state instead.
    #[arg(long = "all-filter-status", value_name = "STATE", requires = "older_than", conflicts_with_all = ["ids", "all", "status"])]
    older_status: Option<String>,
    /// Also delete a selected instance that has not ended.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    many: Many,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Purges each instance. One that cannot be purged does not stop the others; the last such failure is the result.
pub(super) async fn run(args: PurgeArgs, context: &Context) -> Outcome {
    let PurgeArgs { ids, older_than, older_status: status, force, mut many, client_args } = args;
    many.all |= older_than.is_some();
    // The loop below cannot become a batch too: a full store refuses to store one, and scripts read the ids that it prints.
    if many.needs_batch() {
        many.search.until = many.search.until.or(older_than);
        many.search.status = many.search.status.or(status);
        let mut options = Options::default();
        options.query.force = force.then_some(true).into();
        return many.run(Verb::Purge, ids, options, &client_args, context).await;
    }
    many.check(&ids)?;

    let client = client_args.runtime.client(context)?;
    let is_search = ids.is_empty();
    let search = Search { status, until: older_than, ..Search::default() };
    let ids = if is_search { select(&client, &search).await? } else { ids };
    let query = PurgeQuery { force: Some(force).into(), ..PurgeQuery::default() };
    let mut failed = None;
    for id in ids {
        let reply = PurgeWorkflow::call(&client, [COMPONENT, &id]).query(&query).response().await?;
        // A child is gone with its parent.
        if is_search && reply.status == StatusCode::NOT_FOUND {
            continue;
        }

        match reply.success(&what(&id)) {
            Ok(_) => done(client_args.output.format(), &id, &format!("{id} is removed")),
            Err(failure) => {
                if let Some(earlier) = failed.replace(failure) {
                    output::note(&earlier.to_string());
                }
            }
        }
    }
    failed.map_or(Ok(ExitCode::SUCCESS), Err)
}

/// The ids of the instances that match; without a state in `search`, only of those that have ended.
async fn select(client: &Client, search: &Search) -> Result<Vec<String>, Failure> {
    let mut ids = Vec::new();
    let mut pages = Pages::new(search, "id")?;
    while pages.has_more() {
        for listed in pages.next(client, PAGE_SIZE).await? {
            if search.status.is_some() || ENDED.contains(&&*listed.runtime_status) {
                ids.push(listed.id);
            }
        }
    }
    Ok(ids)
}
