//! `outrigger group`: shows the members of a group, the owners of its slots and the slot of a key, and resizes the
//! group.

use crate::api::groups::{
    http::{GetGroup, ResizeGroup},
    messages::{GroupBody, GroupQuery},
};
use outrigger_command::{
    Context, Outcome,
    output::{self, Column, OutputArgs},
    target::TargetArgs,
};
use outrigger_server::http::Operation;
use std::process::ExitCode;

/// Inspect groups, whose members share slots.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct GroupArgs {
    #[command(subcommand)]
    subcommand: GroupCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum GroupCommand {
    /// Print the owner and epoch of each slot.
    Status {
        #[command(flatten)]
        group: GroupName,
        /// Only the slot that this key belongs to.
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
    },
    /// Print the members, with their capacity and number of slots.
    Members {
        #[command(flatten)]
        group: GroupName,
    },
    /// Change the number of slots while the members keep running.
    Resize {
        #[command(flatten)]
        group: GroupName,
        /// The new number of slots.
        slots: u32,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct GroupName {
    /// The group.
    name: String,
    /// The lock component that stores the group.
    #[arg(long, value_name = "COMPONENT", default_value = "lockstore")]
    store: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    runtime: TargetArgs,
}

const SLOTS: [Column; 4] = [
    Column("SLOT", "slot"),
    Column("MEMBER", "member"),
    Column("EPOCH", "epoch"),
    Column("DRAINS UNTIL", "drainsUntil"),
];
const MEMBERS: [Column; 5] = [
    Column("MEMBER", "member"),
    Column("CAPACITY", "capacity"),
    Column("SLOTS", "slots"),
    Column("SINCE", "since"),
    Column("EXPIRES AT", "expiresAt"),
];

pub(super) async fn run(args: GroupArgs, context: Context) -> Outcome {
    let (GroupCommand::Status { group, .. }
    | GroupCommand::Members { group }
    | GroupCommand::Resize { group, .. }) = &args.subcommand;
    let client = group.runtime.client(&context)?;
    let what = format!("group {}", group.name);
    let path = [&*group.store, &*group.name];
    let mut query = GroupQuery::default();
    match &args.subcommand {
        GroupCommand::Resize { slots, .. } => {
            let body = GroupBody { slots: Some(*slots), ..GroupBody::default() };
            ResizeGroup::call(&client, path).json(&body).send(&what).await?;
        }
        GroupCommand::Status { key, .. } => query.key = key.clone().into(),
        GroupCommand::Members { .. } => {}
    }

    let status = GetGroup::call(&client, path).query(&query).send(&what).await?;
    match &args.subcommand {
        GroupCommand::Members { .. } => {
            output::rows(group.output.format(), &MEMBERS, &status.members)
        }
        _ => output::rows(group.output.format(), &SLOTS, &status.slots),
    }
    Ok(ExitCode::SUCCESS)
}
