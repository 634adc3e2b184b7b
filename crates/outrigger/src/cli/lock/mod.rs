//! `outrigger lock take | run | status | release` and `outrigger elect`: locks, as the app beside the runtime sees them.
//!
//! `run` and `elect` keep a lock while a command runs ([`held`]); the rest is one call each.

mod held;
#[cfg(test)]
mod tests;

use super::{
    Context, Outcome,
    output::{self, Column, OutputArgs, OutputFormat},
    target::{TargetArgs, seconds},
};
use crate::{
    client::{Client, segment},
    failure::{Exit, Failure},
};
use held::{Holding, Requeue};
use http::Method;
use outrigger_coordination::WAIT_MAX;
use serde_json::{Value, json};
use std::{process::ExitCode, time::Duration};

/// Take locks, see their holders, and run commands while one is held.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct LockArgs {
    #[command(subcommand)]
    verb: Verb,
}

/// Which lock.
#[derive(Clone, Debug, clap::Args)]
struct LockName {
    /// The lock store.
    store: String,
    /// What to lock.
    resource: String,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Verb {
    /// Take a lock for a while, and print its fencing token.
    Take {
        #[command(flatten)]
        which: LockName,
        /// The owner: the name that it is released by.
        #[arg(long, value_name = "NAME")]
        owner: String,
        /// Hold it for this time.
        #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "30s")]
        ttl: Duration,
        /// Stand in line for it for this time.
        #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "0s")]
        wait: Duration,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Hold a lock while a command runs, and end the command should the lock be lost.
    Run {
        #[command(flatten)]
        which: LockName,
        /// Stand in line for it for this time [default: as long as it takes].
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        wait: Option<Duration>,
        #[command(flatten)]
        holding: HoldingArgs,
    },
    /// Show who holds a lock, and who waits for it.
    Status {
        #[command(flatten)]
        which: LockName,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Release a lock.
    Release {
        #[command(flatten)]
        which: LockName,
        /// Whose it is.
        #[arg(long, value_name = "NAME", required_unless_present = "force")]
        owner: Option<String>,
        /// Take it from all holders.
        #[arg(long, conflicts_with = "owner")]
        force: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
}

/// Run a command in one of several processes: the elected one.
///
/// Started on several, it runs on one; when that dies, hangs or is cut off, the next one takes over within the lifetime of the lock.
/// A process that loses the lock of the election ends its command and waits for it again.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ElectArgs {
    #[command(flatten)]
    which: LockName,
    #[command(flatten)]
    holding: HoldingArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct HoldingArgs {
    /// Under which name to hold it [default: the command and its process id].
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// Lifetime of the lock: renewed at a third of it, and how long others wait for one that has died.
    #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "15s")]
    ttl: Duration,
    #[command(flatten)]
    target: TargetArgs,
    /// The command. It finds the fencing token in OUTRIGGER_FENCING_TOKEN.
    #[arg(value_name = "COMMAND", required = true, last = true)]
    command: Vec<String>,
}

/// The shortest lifetime under which a command is run: it has to be asked to end, and end, within a part of that.
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_secs(86_400);

impl HoldingArgs {
    fn holding(
        self,
        which: LockName,
        wait: Option<Duration>,
        again: Requeue,
    ) -> Result<Holding, Failure> {
        if !(TTL_MIN..=TTL_MAX).contains(&self.ttl) {
            let what = format!("a command runs under a lock of 1s to 24h, not of {:?}", self.ttl);
            return Err(Failure::new("OUTR-0001", Exit::Usage, what));
        }
        let name = self
            .command
            .first()
            .map_or("", |program| program.rsplit('/').next().unwrap_or(program));
        let owner = self.owner.unwrap_or_else(|| format!("{name}-{}", std::process::id()));
        Ok(Holding { which, owner, ttl: self.ttl, wait, again, command: self.command })
    }
}

pub(super) async fn run(args: LockArgs, context: Context) -> Outcome {
    match args.verb {
        Verb::Take { which, owner, ttl, wait, output, target } => {
            let body = json!({
                "resourceId": which.resource, "lockOwner": owner,
                "expiryInSeconds": ttl.as_secs_f64(), "waitInSeconds": wait.as_secs_f64(),
            });
            // What --timeout gives to an answer it does not take from the wait.
            let time = target.port.timeout.max(wait.min(WAIT_MAX) + held::ANSWERED_WITHIN);
            let client = target.client(&context)?.within(time);
            let taken = which.post(&client, "lock", &body).await?;
            if taken["success"] != true {
                return Err(which.lock_unavailable());
            }
            let token = taken["fencingToken"].to_string();
            match output.form() {
                OutputFormat::Table | OutputFormat::Name => output::line(&token),
                form => output::rows(form, &[], &[taken]),
            }
        }
        Verb::Run { which, wait, holding } => {
            let client = holding.target.client(&context)?;
            let holding = holding.holding(which, wait, Requeue::No)?;
            return held::run(&holding, &client, &context.world).await;
        }
        Verb::Status { which, output, target } => {
            let client = target.client(&context)?;
            let reply = client.ask(Method::GET, &which.path(), "", &which.what()).await?;
            output::rows(output.form(), &STANDING, &status_rows(&reply));
        }
        Verb::Release { which, owner: None, target, .. } => {
            let what = format!("releasing {} of {}", which.resource, which.store);
            target.client(&context)?.ask(Method::DELETE, &which.path(), "", &what).await?;
        }
        Verb::Release { which, owner, target, .. } => {
            let body = json!({ "resourceId": which.resource, "lockOwner": owner });
            let answer = which.post(&target.client(&context)?, "unlock", &body).await?;
            let why = match answer["status"].as_u64() {
                Some(0) => return Ok(ExitCode::SUCCESS),
                Some(1) => "it is free",
                _ => "others hold it",
            };
            let what = format!("{} of {} is not released", which.resource, which.store);
            return Err(Failure::new("OUTR-0035", Exit::Conflict, what).why(why));
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn elect(args: ElectArgs, context: Context) -> Outcome {
    let client = args.holding.target.client(&context)?;
    let holding = args.holding.holding(args.which, None, Requeue::Yes)?;
    held::run(&holding, &client, &context.world).await
}

impl LockName {
    /// The path of the lock itself.
    fn path(&self) -> String {
        format!("/v1.0-alpha1/lock/{}/{}", segment(&self.store), segment(&self.resource))
    }

    fn what(&self) -> String {
        format!("the lock {} of {}", self.resource, self.store)
    }

    async fn post(&self, client: &Client, verb: &str, body: &Value) -> Result<Value, Failure> {
        let path = format!("/v1.0-alpha1/{verb}/{}", segment(&self.store));
        client.ask(Method::POST, &path, body.to_string(), &self.what()).await
    }

    fn lock_unavailable(&self) -> Failure {
        let what = format!("{} of {} is not to be had", self.resource, self.store);
        Failure::new("OUTR-0035", Exit::Conflict, what)
            .why("others hold it, or wait for it")
            .help("see who with `outrigger lock status`, or stand in line with --wait")
    }
}

const STANDING: [Column; 5] = [
    Column("OWNER", "owner"),
    Column("STATE", "stands"),
    Column("TOKEN", "token"),
    Column("SINCE", "since"),
    Column("UNTIL", "until"),
];

/// The owners of a lock, then the waiting ones.
fn status_rows(reply: &Value) -> Vec<Value> {
    let holders = output::items(&reply["holders"]).iter().map(|holder| {
        json!({
            "owner": holder["lockOwner"], "stands": format!("holds {}", holder["mode"].as_str().unwrap_or_default()),
            "token": holder["fencingToken"], "since": holder["since"], "until": holder["expiresAt"],
        })
    });
    let waiting = (1..).zip(output::items(&reply["waiting"]));
    let waiting = waiting
        .map(|(place, owner)| json!({ "owner": owner, "stands": format!("waits, place {place}") }));
    holders.chain(waiting).collect()
}
