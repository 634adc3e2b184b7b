//! `outrigger group`: who shares the slots of a group, who owns which, where a key belongs; and how many slots there are.

use super::{
    Context, Outcome,
    output::{self, Column, OutputArgs},
    target::TargetArgs,
};
use crate::client::segment;
use http::Method;
use serde_json::json;
use std::process::ExitCode;

/// Look at groups, whose members share slots.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct GroupArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Verb {
    /// Print who owns which slot, since which epoch.
    Status {
        #[command(flatten)]
        group: Named,
        /// Only the slot that this key belongs to.
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
    },
    /// Print who is a member, with what capacity and how many slots.
    Members {
        #[command(flatten)]
        group: Named,
    },
    /// Change how many slots the group has, while its members work.
    Resize {
        #[command(flatten)]
        group: Named,
        /// How many.
        slots: u32,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct Named {
    /// The group.
    name: String,
    /// The lock component it lives in.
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
    let (group, columns, field): (_, &[Column], _) = match &args.verb {
        Verb::Status { group, .. } | Verb::Resize { group, .. } => (group, &SLOTS, "slots"),
        Verb::Members { group } => (group, &MEMBERS, "members"),
    };
    let mut path =
        format!("/v1.0-alpha1/groups/{}/{}", segment(&group.store), segment(&group.name));
    let client = group.runtime.client(&context)?;
    let what = format!("group {}", group.name);
    match &args.verb {
        Verb::Resize { slots, .. } => {
            let asked = json!({ "slots": slots }).to_string();
            client.ask(Method::POST, &format!("{path}/resize"), asked, &what).await?;
        }
        Verb::Status { key: Some(key), .. } => path += &format!("?key={}", segment(key)),
        _ => {}
    }
    let reply = client.ask(Method::GET, &path, "", &what).await?;
    output::rows(group.output.form(), columns, output::items(&reply[field]));
    Ok(ExitCode::SUCCESS)
}
