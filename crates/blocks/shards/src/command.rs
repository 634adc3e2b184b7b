//! `outrigger shard`: shows and changes the map of a sharded store.

use crate::{
    MapChange,
    api::http::{ChangeShards, GetShards},
    messages::{ChangeQuery, PlannedMove, ShardQuery, ShardStatus},
};
use outrigger_command::{
    Commands, Context, Outcome,
    client::Client,
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
    target::ClientArgs,
};
use outrigger_kernel::World;
use outrigger_server::http::Operation;
use std::{process::ExitCode, time::Duration};

/// The pause between two looks at a move.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show and change the shards of a state store, while apps use it.
    Shard(Box<ShardArgs>),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ShardArgs {
    #[command(subcommand)]
    command: ShardCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ShardCommand {
    /// Print the shards, their shares, the pins, and how far a move has come.
    Status {
        #[command(flatten)]
        at: StoreArgs,
        /// First wait until no keys move.
        #[arg(long)]
        wait: bool,
    },
    /// Print the shard of a key.
    Where {
        #[command(flatten)]
        at: StoreArgs,
        /// The key.
        key: String,
    },
    /// Add a store of the setting shards and move its share there, or give a shard another weight.
    Add {
        #[command(flatten)]
        how: ChangeArgs,
        /// The shard.
        shard: String,
        /// Its weight; that of the setting by default. With 0 it has only pinned keys.
        #[arg(long)]
        weight: Option<u32>,
    },
    /// Move all keys off a shard, and take it off the map.
    Remove {
        #[command(flatten)]
        how: ChangeArgs,
        /// The shard.
        shard: String,
    },
    /// Move half of a shard to another, which may be new.
    Split {
        #[command(flatten)]
        how: ChangeArgs,
        /// The shard that gives.
        giver: String,
        /// The shard that takes.
        taker: String,
        /// With the strategy range: move the shard keys from this one on.
        #[arg(long, value_name = "KEY")]
        at: Option<String>,
    },
    /// Even out sizes and load. It reads all keys first.
    Rebalance {
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Keep a shard key, or all with a prefix, on one shard.
    Pin {
        #[command(flatten)]
        how: ChangeArgs,
        /// A shard key, or a prefix and *.
        pattern: String,
        /// The shard, which may be new.
        shard: String,
    },
    /// Remove a pin.
    Unpin {
        #[command(flatten)]
        how: ChangeArgs,
        /// Its pattern.
        pattern: String,
    },
    /// Use a shard again that has lost its data or was restored. What it lacks stays lost.
    Accept {
        #[command(flatten)]
        how: ChangeArgs,
        /// The shard.
        shard: String,
    },
}

#[derive(Debug, clap::Args)]
struct StoreArgs {
    /// The sharded store.
    store: String,
    #[command(flatten)]
    args: ClientArgs,
}

#[derive(Debug, clap::Args)]
struct ChangeArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Only print what would move.
    #[arg(long)]
    dry_run: bool,
    /// Return at once. The keys move either way.
    #[arg(long)]
    no_wait: bool,
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        let Self::Shard(args) = self;
        let (how, change) = match args.command {
            ShardCommand::Status { at, wait } => {
                let client = &at.args.runtime.client(&context)?;
                print(at.args.output.format(), &status(client, &at, &context, wait).await?);
                if wait {
                    output::note("No keys are moving.");
                }
                return Ok(ExitCode::SUCCESS);
            }
            ShardCommand::Where { at, key } => {
                let client = at.args.runtime.client(&context)?;
                let query = ShardQuery { key: Some(key).into() };
                let place = GetShards::call(&client, [&at.store])
                    .query(&query)
                    .send("the shards")
                    .await?
                    .place;
                let place = place.ok_or_else(|| {
                    Failure::new("OUTR-0001", Exit::Usage, "a key is not empty, and has no ||")
                })?;
                output::rows(
                    at.args.output.format(),
                    &[Column("SHARD", "shard"), Column("SHARD KEY", "keys")],
                    &[place],
                );
                return Ok(ExitCode::SUCCESS);
            }
            ShardCommand::Add { how, shard, weight } => (how, MapChange::Add { shard, weight }),
            ShardCommand::Remove { how, shard } => (how, MapChange::Remove { shard }),
            ShardCommand::Split { how, giver, taker, at } => {
                (how, MapChange::Split { from: giver, to: taker, at })
            }
            ShardCommand::Rebalance { how } => (how, MapChange::Rebalance),
            ShardCommand::Pin { how, pattern, shard } => (how, MapChange::Pin { pattern, shard }),
            ShardCommand::Unpin { how, pattern } => (how, MapChange::Unpin { pattern }),
            ShardCommand::Accept { how, shard } => (how, MapChange::Accept { shard }),
        };

        let at = &how.store;
        let query = ChangeQuery { dry_run: Some(how.dry_run).into() };
        let client = at.args.runtime.client(&context)?;
        let format = at.args.output.format();
        let plan = ChangeShards::call(&client, [&at.store])
            .query(&query)
            .json(&change)
            .send("the shards")
            .await?;
        if format == OutputFormat::Table {
            let shares = [Column("% BEFORE", "percentBefore"), Column("% AFTER", "percentAfter")];
            let columns =
                [Column("SHARD", "shard"), Column("KEYS", "keys"), Column("BYTES", "bytes")];
            output::rows(
                format,
                &columns.into_iter().chain(shares).collect::<Vec<_>>(),
                &plan.shards,
            );
            for PlannedMove { from, to, percent } in &plan.moves {
                let share = percent.map_or("keys".to_owned(), |percent| format!("{percent} %"));
                output::line(&format!("{share} from {from} to {to}"));
            }
        } else {
            output::document(format, &plan);
        }

        if !plan.changes {
            output::note("There is nothing to change.");
        } else if !how.dry_run && !how.no_wait {
            status(&client, at, &context, true).await?;
            output::note("The change is complete.");
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn status(
    client: &Client,
    at: &StoreArgs,
    context: &Context,
    waits: bool,
) -> Result<ShardStatus, Failure> {
    let mut last_line = String::new();
    loop {
        let status = match GetShards::call(client, [&at.store]).send("the shards").await {
            Err(failure) if failure.exit() == Exit::Timeout && !last_line.is_empty() => {
                let failure =
                    Failure::new(failure.code(), Exit::Timeout, "the keys have not moved in time")
                        .why(last_line);
                return Err(failure.help(
                    "they go on moving; wait with outrigger shard status --wait --timeout 1h",
                ));
            }
            status => status?,
        };

        let line = progress(&status);
        if line.is_empty() || !waits {
            return Ok(status);
        } else if line != last_line {
            output::note(&line);
            last_line = line;
        }
        context.world.sleep(PAUSE).await;
    }
}

/// Empty if no keys move.
fn progress(status: &ShardStatus) -> String {
    let Some(moving) = &status.moving else { return String::new() };
    match status
        .shards
        .iter()
        .find(|shard| !["ready", "leaving", "not added"].contains(&&*shard.state))
    {
        Some(shard) => format!("the move waits for {}: {}", shard.shard, shard.state),
        None if let Some(why) = &moving.failure => format!("the move is held up: {why}"),
        None if moving.shard.is_empty() => format!("{} ...", moving.step),
        None => format!(
            "{} keys of {}: {} so far, of {} examined",
            moving.step, moving.shard, moving.handled, moving.examined
        ),
    }
}

fn print(format: OutputFormat, status: &ShardStatus) {
    if format != OutputFormat::Table {
        return output::document(format, status);
    }

    output::rows(
        format,
        &[
            Column("SHARD", "shard"),
            Column("WEIGHT", "weight"),
            Column("% OF SLOTS", "percent"),
            Column("STATE", "state"),
        ],
        &status.shards,
    );
    for (title, places) in [("FROM KEY", &status.ranges), ("PIN", &status.pins)]
        .into_iter()
        .filter(|(_, places)| !places.is_empty())
    {
        output::line("");
        output::rows(format, &[Column(title, "keys"), Column("SHARD", "shard")], places);
    }

    for shard in &status.shards {
        if let Some(warning) = &shard.warning {
            output::note(&format!("{} may lose keys: {warning}", shard.shard));
        }
    }
    if status.moving.is_some() {
        output::note(&progress(status));
    }
}
