//! `outrigger compact`: removes deleted data from the files of every node.

use super::store::{CommonArgs, audit, store_failed};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output,
    progress::ProgressBar,
};
use outrigger_kernel::World;
use outrigger_keyspace::Space;
use outrigger_namespaces::erasure;
use outrigger_node::BLOCKS;
use outrigger_resources::spellings;
use serde_json::json;
use std::{process::ExitCode, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Erase deleted and overwritten data from the files of every node.
///
/// It also erases the error messages, paths and keys in statistics, traces and ended transactions. The store keeps serving meanwhile.
/// Scheduled backups begin a new generation.
#[derive(Debug, clap::Args)]
pub(super) struct CompactArgs {
    /// How long to wait for all nodes. They go on after that.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = spellings::duration)]
    timeout: Duration,
    /// Cancel any `namespace create` or `namespace restore` that has not ended.
    #[arg(long)]
    cancel_unfinished: bool,
    /// Also erase the keys and ids in the audit trail.
    #[arg(long)]
    audit_trail: bool,
    /// Only rewrite the files, and keep all error messages, paths and keys.
    #[arg(long, conflicts_with = "audit_trail")]
    files_only: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: CompactArgs, context: Context) -> Outcome {
    args.common
        .data
        .with_store(&context, async |store| compact(&args, store, &context).await)
        .await?
}

async fn compact(args: &CompactArgs, store: &Space, context: &Context) -> Outcome {
    args.common.data.check_upgraded(store, context).await?;
    audit(store, "Compact", context).await;
    if !args.files_only {
        // Routine maintenance must not empty the audit trail, which is all that the console has stored quotes in.
        let spared: &[&str] = if args.audit_trail { &[] } else { &["console"] };
        outrigger_namespaces::quotes::erase(store, &BLOCKS, spared, args.cancel_unfinished).await?;
    }

    let request = erasure::request(store, &BLOCKS, args.cancel_unfinished).await?;
    if args.common.data.held_database(context)?.is_some() {
        return Err(Failure::new(
            "OUTR-0049",
            Exit::Failed,
            "only PostgreSQL can erase its own files",
        )
        .why("scheduled backups begin a new generation all the same")
        .help(
            "run VACUUM FULL outrigger_entry, outrigger_long_entry there, and let its WAL expire",
        ));
    }
    wait_for_nodes(store, request, args.timeout, &*context.world).await?;

    let message =
        format!("what was deleted before revision {request} is in no file of the store any more");
    output::done(
        args.common.output.format(),
        &message,
        "revision",
        &json!({ "revision": request }),
    );
    Ok(ExitCode::SUCCESS)
}

async fn wait_for_nodes(
    store: &Space,
    request: u64,
    timeout: Duration,
    world: &dyn World,
) -> Result<(), Failure> {
    let began = world.mono();
    let mut bar = ProgressBar::default();
    loop {
        let nodes = erasure::progress(store, request).await.map_err(store_failed)?;
        let waiting =
            Vec::from_iter(nodes.iter().filter(|(_, is_done)| !**is_done).map(|(node, _)| &**node));
        let text = match (nodes.len(), waiting.len()) {
            (0, _) => "the files are being rewritten".to_owned(),
            (_, 0) => return Ok(()),
            _ => format!("waiting for {}", waiting.join(", ")),
        };
        let elapsed = world.mono().since(began);
        if elapsed >= timeout {
            return Err(Failure::new("OUTR-0049", Exit::Unavailable, "the erasure has not ended")
                .why(text)
                .help("each node goes on by itself, also after a restart, and logs its end; or begin anew with a longer --timeout"));
        }
        bar.show((nodes.len() - waiting.len()) as f64 / nodes.len().max(1) as f64, &text, elapsed);
        world.sleep(POLL_INTERVAL).await;
    }
}
