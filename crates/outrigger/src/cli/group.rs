//! `outrigger group`: shows the members of a group, the owners of its slots and the slot of a key, and resizes the
//! group.

use super::{
    Context, Outcome,
    output::{self, Column, OutputArgs},
    target::TargetArgs,
};
use crate::client::segment;
use http::Method;
use serde_json::json;
use std::process::ExitCode;

/// Inspect groups, whose members share slots.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct GroupArgs {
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
    let (group, columns, field): (_, &[Column], _) = match &args.subcommand {
        GroupCommand::Status { group, .. } | GroupCommand::Resize { group, .. } => {
            (group, &SLOTS, "slots")
        }
        GroupCommand::Members { group } => (group, &MEMBERS, "members"),
    };
    let mut path =
        format!("/v1.0-alpha1/groups/{}/{}", segment(&group.store), segment(&group.name));
    let client = group.runtime.client(&context)?;
    let what = format!("group {}", group.name);
    match &args.subcommand {
        GroupCommand::Resize { slots, .. } => {
            let body = json!({ "slots": slots }).to_string();
            client.request_json(Method::POST, &format!("{path}/resize"), body, &what).await?;
        }
        GroupCommand::Status { key: Some(key), .. } => path += &format!("?key={}", segment(key)),
        _ => {}
    }
    let reply = client.request_json(Method::GET, &path, "", &what).await?;
    output::rows(group.output.format(), columns, output::items(&reply[field]));
    Ok(ExitCode::SUCCESS)
}
