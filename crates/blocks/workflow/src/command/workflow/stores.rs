//! `outrigger workflow stores`: lists, adds and drains the stores of an app's workflows and sagas.

use crate::api::stores::{
    AddWorkflowStores, DrainWorkflowStore, ListWorkflowStores, StoreNames, WorkflowStores,
};
use outrigger_command::{
    Context, Outcome,
    client::Client,
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
    progress::ProgressBar,
    signals::Signals,
    target::ClientArgs,
};
use outrigger_kernel::World;
use outrigger_server::http::Operation;
use std::{process::ExitCode, time::Duration};

const POLL: Duration = Duration::from_millis(500);
const WHAT: &str = "workflow stores";
const BACK_UP: &str = "Back these databases up with PostgreSQL's continuous archiving: Outrigger's backups have only the main store.";
const GOES_ON: &str = "The instances go on moving. Repeat the command to follow them.";

/// Print, add and drain the stores over which the app's workflows and sagas are spread.
#[derive(Clone, Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct StoresArgs {
    #[command(subcommand)]
    subcommand: Option<StoresCommand>,
    #[command(flatten)]
    client_args: ClientArgs,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum StoresCommand {
    /// Print the stores with their partitions. This is the default.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Add stores that the workflow component names, and move their share of the instances there.
    Add {
        /// The stores [default: all that have not been added]. For one that is being drained, this calls the drain off.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        following: Following,
    },
    /// Move the instances of a store to the others, and remove it.
    Drain {
        /// The store.
        name: String,
        #[command(flatten)]
        following: Following,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct Following {
    /// Do not wait until the instances have moved.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    client_args: ClientArgs,
}

const STORES: [Column; 4] = [
    Column("STORE", "name"),
    Column("STATE", "state"),
    Column("PARTITIONS", "partitions"),
    Column("FAILURE", "failure"),
];

pub(super) async fn run(args: StoresArgs, context: &Context) -> Outcome {
    match args.subcommand.unwrap_or(StoresCommand::List { client_args: args.client_args }) {
        StoresCommand::List { client_args } => {
            let client = client_args.runtime.client(context)?;
            print(
                client_args.output.format(),
                &ListWorkflowStores::call(&client, []).send(WHAT).await?,
            );
            Ok(ExitCode::SUCCESS)
        }
        StoresCommand::Add { names, following } => {
            let client = following.client_args.runtime.client(context)?;
            let signals = Signals::install()?;
            let stores =
                AddWorkflowStores::call(&client, []).json(&StoreNames { names }).send(WHAT).await?;
            output::note(BACK_UP);
            following.follow(&client, stores, signals, context).await
        }
        StoresCommand::Drain { name, following } => {
            let client = following.client_args.runtime.client(context)?;
            let signals = Signals::install()?;
            let stores = DrainWorkflowStore::call(&client, [&name]).send(WHAT).await?;
            following.follow(&client, stores, signals, context).await
        }
    }
}

fn print(format: OutputFormat, stores: &WorkflowStores) {
    if format != OutputFormat::Table {
        return output::document(format, stores);
    }
    if !stores.stores.is_empty() {
        output::rows(format, &STORES, &stores.stores);
    }
    if !stores.is_settled {
        output::note(&progress(stores));
    } else if stores.partitions_in_main_store > 0 {
        output::note("All instances are in the main store.");
    }
}

/// What is happening, for stores that are not settled.
fn progress(stores: &WorkflowStores) -> String {
    if let Some(failure) = stores.stores.iter().find_map(|store| store.failure.as_ref()) {
        return format!("waiting for {failure}").replace(char::is_control, " ");
    }
    match (&stores.current_move, stores.partitions_to_move) {
        (Some(moving), left) => format!(
            "{left} partitions to move; {} are on their way from {} to {}, with {} rows copied",
            moving.partitions,
            moving.from.as_deref().unwrap_or("the main store"),
            moving.to,
            moving.copied_rows,
        ),
        (None, 0) => "deleting the rows that have moved".to_owned(),
        (None, left) => format!("{left} partitions to move"),
    }
}

impl Following {
    /// Waits until the stores are settled, and prints them. A signal ends only the waiting.
    async fn follow(
        &self,
        client: &Client,
        mut stores: WorkflowStores,
        mut signals: Signals,
        context: &Context,
    ) -> Outcome {
        if !self.no_wait {
            let timeout = self.client_args.runtime.port.timeout;
            stores = tokio::select! {
                settled = until_settled(client, stores, timeout, &*context.world) => {
                    settled.map_err(|failure| failure.help(GOES_ON))?
                }
                signal = signals.end() => {
                    output::note(GOES_ON);
                    return Ok(signal.exit().into());
                }
            };
        }
        print(self.client_args.output.format(), &stores);
        Ok(ExitCode::SUCCESS)
    }
}

/// Polls the stores. The runtime may be unreachable for `timeout`, as during a restart.
async fn until_settled(
    client: &Client,
    mut stores: WorkflowStores,
    timeout: Duration,
    world: &dyn World,
) -> Result<WorkflowStores, Failure> {
    let began = world.mono();
    let total = stores.partitions_to_move.max(1);
    let mut bar = ProgressBar::default();
    let mut answered_at = began;
    while !stores.is_settled {
        let share = total.saturating_sub(stores.partitions_to_move) as f64 / total as f64;
        bar.show(share, &progress(&stores), world.mono().since(began));
        world.sleep(POLL).await;

        match ListWorkflowStores::call(&client.within(timeout), []).send(WHAT).await {
            Ok(newer) => {
                stores = newer;
                answered_at = world.mono();
            }
            Err(failure)
                if matches!(failure.exit(), Exit::Unavailable | Exit::Timeout | Exit::Failed)
                    && world.mono().since(answered_at) < timeout => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(stores)
}
