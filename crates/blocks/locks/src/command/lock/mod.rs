//! `outrigger lock take | run | status | release` and `outrigger elect`: locks, as the app beside the runtime sees them.
//!
//! `run` and `elect` hold a lock while a command runs ([`held`]); the other commands make one request each.

mod health;
mod held;
#[cfg(test)]
mod tests;

use crate::api::{
    http::{ForceUnlock, GetLock, TryLockAlpha1, UnlockAlpha1},
    messages::{LockBody, LockStatus},
};
use health::HealthCheck;
use held::{LockedCommand, Requeue};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputArgs, OutputFormat},
    target::{TargetArgs, seconds},
};
use outrigger_coordination::WAIT_MAX;
use outrigger_server::http::Operation;
use serde_json::{Value, json};
use std::{process::ExitCode, time::Duration};

/// Take locks, see their holders, and run commands while one is held.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LockArgs {
    #[command(subcommand)]
    subcommand: LockCommand,
}

/// The lock to work on.
#[derive(Clone, Debug, clap::Args)]
struct LockName {
    /// The lock store.
    store: String,
    /// What to lock.
    resource: String,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum LockCommand {
    /// Take a lock for a while, and print its fencing token.
    Take {
        #[command(flatten)]
        lock_name: LockName,
        /// The owner's name, which is needed to release the lock.
        #[arg(long, value_name = "NAME")]
        owner: String,
        /// Hold it for this time.
        #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "30s")]
        ttl: Duration,
        /// Wait in the queue for this time.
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
        lock_name: LockName,
        /// Wait in the queue for this time [default: no limit].
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        wait: Option<Duration>,
        #[command(flatten)]
        holding: HoldingArgs,
    },
    /// Show who holds a lock, and who waits for it.
    Status {
        #[command(flatten)]
        lock_name: LockName,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Release a lock.
    Release {
        #[command(flatten)]
        lock_name: LockName,
        /// The owner of the lock.
        #[arg(long, value_name = "NAME", required_unless_present = "force")]
        owner: Option<String>,
        /// Release it for all holders.
        #[arg(long, conflicts_with = "owner")]
        force: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
}

/// Run a command in one of several processes: the elected one.
///
/// Of several processes started with it, one runs the command; when that process dies, hangs or is cut off, the next
/// takes over within the lock's TTL. A process that loses the lock stops its command and queues again.
/// So does one whose command fails its health check.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ElectArgs {
    #[command(flatten)]
    lock_name: LockName,
    #[command(flatten)]
    holding: HoldingArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct HoldingArgs {
    /// The owner's name [default: the command and its process id].
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// TTL of the lock: it is renewed after a third of it, and others wait this long for a holder that has died.
    #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "15s")]
    ttl: Duration,
    #[command(flatten)]
    health: HealthCheck,
    #[command(flatten)]
    target: TargetArgs,
    /// The command. It finds the fencing token in OUTRIGGER_FENCING_TOKEN.
    #[arg(value_name = "COMMAND", required = true, last = true)]
    command: Vec<String>,
}

/// The shortest TTL for running a command, which has to be signalled and exit within a fraction of it.
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_secs(86_400);

impl HoldingArgs {
    fn holding(
        self,
        lock_name: LockName,
        wait: Option<Duration>,
        requeue: Requeue,
    ) -> Result<LockedCommand, Failure> {
        if !(TTL_MIN..=TTL_MAX).contains(&self.ttl) {
            let what =
                format!("the lifetime of a command's lock must be 1s to 24h, not {:?}", self.ttl);
            return Err(Failure::new("OUTR-0001", Exit::Usage, what));
        }
        let name = self
            .command
            .first()
            .map_or("", |program| program.rsplit('/').next().unwrap_or(program));
        let owner = self.owner.unwrap_or_else(|| format!("{name}-{}", std::process::id()));
        Ok(LockedCommand {
            lock_name,
            owner,
            ttl: self.ttl,
            wait,
            requeue,
            command: self.command,
            health: self.health,
        })
    }
}

pub(super) async fn run(args: LockArgs, context: Context) -> Outcome {
    match args.subcommand {
        LockCommand::Take { lock_name, owner, ttl, wait, output, target } => {
            let body = LockBody {
                expiry_in_seconds: Some(ttl.as_secs_f64()),
                wait_in_seconds: Some(wait.as_secs_f64()),
                ..lock_name.body(owner)
            };

            // The wait for the lock may exceed --timeout.
            let time = target.port.timeout.max(wait.min(WAIT_MAX) + held::RESPONSE_TIMEOUT);
            let client = target.client(&context)?.within(time);
            let call = TryLockAlpha1::call(&client, [&lock_name.store]).json(&body);
            let taken = call.send(&lock_name.what()).await?;
            if !taken.success {
                return Err(lock_name.lock_unavailable());
            }

            let token = Value::from(taken.fencing_token).to_string();
            match output.format() {
                OutputFormat::Table | OutputFormat::Name => output::line(&token),
                format => output::rows(format, &[], &[taken]),
            }
        }
        LockCommand::Run { lock_name, wait, holding } => {
            let client = holding.target.client(&context)?;
            let holding = holding.holding(lock_name, wait, Requeue::No)?;
            return held::run(&holding, &client, &context.world).await;
        }
        LockCommand::Status { lock_name, output, target } => {
            let client = target.client(&context)?;
            let status = GetLock::call(&client, lock_name.path()).send(&lock_name.what()).await?;
            output::rows(output.format(), &STATUS_COLUMNS, &status_rows(&status));
        }
        LockCommand::Release { lock_name, owner: None, target, .. } => {
            let what = format!("releasing {} of {}", lock_name.resource, lock_name.store);
            ForceUnlock::call(&target.client(&context)?, lock_name.path()).send(&what).await?;
        }
        LockCommand::Release { lock_name, owner: Some(owner), target, .. } => {
            let client = target.client(&context)?;
            let call = UnlockAlpha1::call(&client, [&lock_name.store]).json(&lock_name.body(owner));
            let why = match call.send(&lock_name.what()).await?.status {
                0 => return Ok(ExitCode::SUCCESS),
                1 => "it is free",
                _ => "others hold it",
            };
            let what = format!("{} of {} is not released", lock_name.resource, lock_name.store);
            return Err(Failure::new("OUTR-0035", Exit::Conflict, what).why(why));
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn elect(args: ElectArgs, context: Context) -> Outcome {
    let client = args.holding.target.client(&context)?;
    let holding = args.holding.holding(args.lock_name, None, Requeue::Yes)?;
    held::run(&holding, &client, &context.world).await
}

impl LockName {
    /// The placeholders in the path of the lock.
    fn path(&self) -> [&str; 2] {
        [&self.store, &self.resource]
    }

    fn what(&self) -> String {
        format!("the lock {} of {}", self.resource, self.store)
    }

    /// A request of `owner` for the lock.
    fn body(&self, owner: String) -> LockBody {
        LockBody {
            resource_id: Some(self.resource.clone()),
            lock_owner: Some(owner),
            ..LockBody::default()
        }
    }

    fn lock_unavailable(&self) -> Failure {
        let what = format!("{} of {} could not be acquired", self.resource, self.store);
        Failure::new("OUTR-0035", Exit::Conflict, what)
            .why("others hold it, or wait for it")
            .help("see who with `outrigger lock status`, or wait for it with --wait")
    }
}

const STATUS_COLUMNS: [Column; 5] = [
    Column("OWNER", "owner"),
    Column("STATE", "stands"),
    Column("TOKEN", "token"),
    Column("SINCE", "since"),
    Column("UNTIL", "until"),
];

/// Rows for the holders of a lock, then for its waiters.
fn status_rows(status: &LockStatus) -> Vec<Value> {
    let holders = status.holders.iter().map(|holder| {
        json!({
            "owner": holder.lock_owner, "stands": format!("holds {}", holder.mode),
            "token": holder.fencing_token, "since": holder.since, "until": holder.expires_at,
        })
    });
    let waiting = (1..).zip(&status.waiting);
    let waiting = waiting
        .map(|(place, owner)| json!({ "owner": owner, "stands": format!("waits, place {place}") }));
    holders.chain(waiting).collect()
}
