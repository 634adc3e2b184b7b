//! `outrigger clock`: shows the store's time, and repairs what a clock that was ahead has left.

use super::store::{CommonArgs, audit, store_failed};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output,
};
use outrigger_keyspace::Space;
use outrigger_node::backups::{AHEAD_MAX, repair_times};
use serde_json::json;
use std::process::ExitCode;

const REWIND: &str = "if this machine's clock is right: stop the runtimes of all apps, run `outrigger backup DIR`, and use the store of `outrigger restore DIR --rewind-clock --resume`";

/// Show the store's time, and repair timers that a wrong clock has set.
#[derive(Debug, clap::Args)]
pub(super) struct ClockArgs {
    #[command(subcommand)]
    subcommand: ClockCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ClockCommand {
    /// Compare the store's time with this machine's clock.
    Show(CommonArgs),
    /// Wake the jobs, reminders and workflows that last ran in the future.
    Repair(CommonArgs),
}

pub(super) async fn run(ClockArgs { subcommand }: ClockArgs, context: Context) -> Outcome {
    let (ClockCommand::Show(common) | ClockCommand::Repair(common)) = &subcommand;
    let work = async |space: &Space| {
        let store = space.now();
        let own = space.world().host_wall();
        if store.since(own) > AHEAD_MAX {
            let what = format!(
                "the store's time is {}, which is {} s ahead of this machine",
                output::time(store.0),
                store.since(own).as_secs()
            );
            return Err(Failure::new("OUTR-0041", Exit::Failed, what).help(REWIND));
        }

        let ahead_ms = store.0.cast_signed() - own.0.cast_signed();
        let mut shown = json!({ "storeTime": output::time(store.0), "machineTime": output::time(own.0), "storeAheadMs": ahead_ms });
        if let ClockCommand::Repair(_) = subcommand {
            audit(space, "RepairClock", &context).await;
            shown["repaired"] = repair_times(space).await.map_err(store_failed)?.into();
        }
        output::detail(common.output.format(), "storeTime", &shown);
        Ok(ExitCode::SUCCESS)
    };
    common.data.with_store(&context, work).await?
}
