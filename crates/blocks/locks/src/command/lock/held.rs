//! Runs a child command while a lock is held, and renews the lock meanwhile.
//!
//! ```text
//!   queued  --> HELD: command runs --ends--> released, and its exit code is ours
//!      ^          | every third of the lifetime: renewed; at once when it is released by force
//!      |          +--lost--> SIGTERM, then SIGKILL before the lock can have another owner
//!      |          +--hangs--> SIGTERM, SIGKILL, and released when all its processes are gone
//!      +-- again, where it is an election
//! ```
//!
//! The TTL counts from before the renewal was sent. After two thirds of it without a response the command gets SIGTERM,
//! and after nine tenths SIGKILL. If this process is paused or killed, a [`Guard`] sends SIGKILL after 95 %. So the command does not
//! overlap with the next holder's. The fencing token in its environment covers what is left, such as a pause of the whole machine.

use super::{LockName, Outcome, health::HealthCheck};
use crate::api::{
    http::{GetLock, RenewLock, TryLockAlpha1, UnlockAlpha1},
    messages::{LockBody, LockResponse},
};
use http::StatusCode;
use outrigger_command::{
    client::{Client, segment},
    failure::{Exit, Failure},
    output,
    signals::{SignalRequest, Signals},
    supervise::{self, ExitInfo, Guard, Hang, IfStopped, Process},
};
use outrigger_coordination::WAIT_MAX;
use outrigger_kernel::{Mono, TokioWorld, World};
use outrigger_server::http::{
    Operation,
    answer::{Decode, Json},
    query::LongPoll,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Time that a request may take in addition to its wait for the lock.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a retry when the runtime or its store is unavailable.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// Grace period of the command after a signal or a hang.
const GRACE: Duration = Duration::from_secs(10);

/// Whether to queue again after the lock was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requeue {
    Yes,
    No,
}

/// The lock to hold, and the command to run meanwhile.
#[derive(Debug)]
pub(super) struct LockedCommand {
    pub(super) lock_name: LockName,
    pub(super) owner: String,
    pub(super) ttl: Duration,
    /// How long to wait in the queue; `None` for no limit.
    pub(super) wait: Option<Duration>,
    pub(super) requeue: Requeue,
    pub(super) command: Vec<String>,
    pub(super) health: HealthCheck,
}

/// A lock that was granted to this process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lock {
    pub(super) token: u64,
    /// When the last successful request was sent. The TTL counts from then.
    sent_at: Mono,
}

/// A request for the lock has failed, so its holder is unknown.
struct LockError {
    failure: Failure,
    /// Whether a retry may succeed.
    is_transient: bool,
}

/// How one period of holding the lock ended.
enum HoldEnd {
    Ended(ExitInfo),
    Lost(&'static str),
    Hung(Hang),
    Signal(SignalRequest),
}

struct HoldOutcome {
    end_reason: HoldEnd,
    /// Whether the release was confirmed. Otherwise the lock may stay taken until it expires.
    is_released: bool,
}

pub(super) async fn run(
    holding: &LockedCommand,
    client: &Client,
    world: &Arc<TokioWorld>,
) -> Outcome {
    let mut signals = Signals::install()?;
    supervise::reap_orphans_if_first(Arc::clone(world) as _);
    loop {
        let lock = tokio::select! {
            lock = holding.take(client, &**world) => lock?,
            signal = signals.end() => return Ok(signal.exit().into()),
        };
        let HoldOutcome { end_reason, is_released } =
            holding.run_command(client, world, lock, &mut signals).await?;
        match end_reason {
            HoldEnd::Ended(ending) => return Ok(Exit::App(ending.exit_code()).into()),
            HoldEnd::Signal(signal) => return Ok(signal.exit().into()),
            HoldEnd::Hung(_) if holding.requeue == Requeue::Yes => {
                let LockName { store, resource } = &holding.lock_name;
                output::note(&format!(
                    "the command has ended; queueing again for {resource} of {store}"
                ));
            }
            HoldEnd::Hung(hang) => {
                let LockName { store, resource } = &holding.lock_name;
                let what = format!("the command that held {resource} of {store} was stopped");
                return Err(
                    Failure::new("OUTR-0065", Exit::Timeout, what).why(format!("it {hang}"))
                );
            }
            HoldEnd::Lost(why) if holding.requeue == Requeue::Yes => {
                let next =
                    if is_released { "queueing again" } else { "queueing again when it expires" };
                let LockName { store, resource } = &holding.lock_name;
                output::note(&format!("{resource} of {store} is lost: {why}; {next}"));
            }
            HoldEnd::Lost(why) => {
                let LockName { store, resource } = &holding.lock_name;
                let what = format!("{resource} of {store} was lost, and the command ended");
                return Err(Failure::new("OUTR-0035", Exit::Conflict, what).why(why));
            }
        }
    }
}

impl LockedCommand {
    /// Waits in the queue until the lock is granted.
    pub(super) async fn take(&self, client: &Client, world: &dyn World) -> Result<Lock, Failure> {
        let until = self.wait.map(|wait| world.mono().plus(wait));
        let mut reported = false;
        loop {
            // The whole wait in one request: a new request would start at the end of the queue.
            let wait = until.map_or(WAIT_MAX, |until| until.since(world.mono()));
            match self.wait_in_queue(client, world, wait).await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => reported = false,
                Err(error) if error.is_transient && self.requeue == Requeue::Yes => {
                    if !std::mem::replace(&mut reported, true) {
                        output::note(&format!(
                            "{}\nretrying until the error clears",
                            error.failure
                        ));
                    }
                    world.sleep(RETRY_AFTER).await;
                }
                // A permanent error, or no election: no retry.
                Err(error) => return Err(error.failure),
            }

            if until.is_some_and(|until| world.mono() >= until) {
                return Err(self.lock_name.lock_unavailable());
            }
        }
    }

    /// Waits in the queue for up to `wait`; `None` if the lock was not granted, or is already lost again.
    async fn wait_in_queue(
        &self,
        client: &Client,
        world: &dyn World,
        wait: Duration,
    ) -> Result<Option<Lock>, LockError> {
        let body = LockBody { wait_in_seconds: Some(wait.as_secs_f64()), ..self.body(None) };
        let LockName { store, resource } = &self.lock_name;
        let client_in_queue = client.within(wait + RESPONSE_TIMEOUT);
        let response = TryLockAlpha1::call(&client_in_queue, [store]).json(&body).response().await;
        let response = response.map_err(|failure| LockError { failure, is_transient: true })?;
        let busy =
            response.status.is_server_error() || response.status == StatusCode::TOO_MANY_REQUESTS;
        let what = format!("taking {resource} of {store}");
        let reply = Json::<LockResponse>::decode(response, &what).map_err(|failure| {
            // A store that is not configured is a permanent error.
            let is_transient = busy && failure.exit() != Exit::NotFound;
            LockError { failure, is_transient }
        })?;
        if !reply.success {
            return Ok(None);
        }
        let Some(token) = reply.fencing_token else {
            self.release(client, None).await;
            let what = format!("a command cannot run under a lock of {store}");
            let failure = Failure::new("OUTR-0001", Exit::Usage, what)
                .why("that store has no fencing tokens")
                .help("use a component of type lock.outrigger");
            return Err(LockError { failure, is_transient: false });
        };

        // The TTL starts at the grant, so counting from the response would overestimate it by the response's latency.
        // An immediate renewal gives a safe start time.
        let lock = Lock { token, sent_at: world.mono() };
        while world.mono() < lock.sent_at.plus(self.ttl) {
            match self.renew(client, world, lock).await {
                Ok(renewed) => return Ok(renewed),
                Err(_) => world.sleep(RETRY_AFTER).await,
            }
        }
        Ok(None)
    }

    /// Runs the command until it exits or hangs, the lock is lost or a signal arrives. Releases the lock when no process of
    /// the command is left.
    async fn run_command(
        &self,
        client: &Client,
        world: &Arc<TokioWorld>,
        lock: Lock,
        signals: &mut Signals,
    ) -> Result<HoldOutcome, Failure> {
        let mut kept = lock;
        let command = self.command(lock.token);
        let started = Process::attached(&command, Arc::clone(world) as _).and_then(|process| {
            let guard = Guard::start(process.pid(), self.guarded_until(lock), &**world)?;
            Ok((process, guard))
        });
        let (mut process, mut guard) = match started {
            Ok(started) => started,
            Err(failure) => {
                self.release(client, Some(lock.token)).await;
                return Err(failure);
            }
        };

        let end_reason = tokio::select! {
            ending = process.wait() => {
                if guard.has_caused(ending) {
                    HoldEnd::Lost("this process was paused, and did not renew it")
                } else {
                    HoldEnd::Ended(ending)
                }
            }
            why = self.keep_renewed(client, &**world, &mut kept, &mut guard) => HoldEnd::Lost(why),
            signal = signals.end() => HoldEnd::Signal(signal),
            hang = self.health.until_hang(&command, Arc::clone(world) as _) => {
                output::note(&format!("the command {hang}; stopping it"));
                HoldEnd::Hung(hang)
            }
        };

        if let HoldEnd::Lost(_) = end_reason {
            let end = kept.sent_at.plus(self.ttl / 10 * 9);
            process.stop_tree(end.since(world.mono()), IfStopped::Leave).await;
        } else {
            let stopping = async {
                match end_reason {
                    HoldEnd::Ended(_) => process.kill_tree().await,
                    _ => process.stop_tree(GRACE, IfStopped::Continue).await,
                }
            };
            // Keep renewing the lock while the command stops.
            tokio::select! {
                _ = stopping => {}
                _ = self.keep_renewed(client, &**world, &mut kept, &mut guard) => {
                    process.kill_tree().await;
                }
            }
        }
        drop(guard);
        let is_released = self.release(client, Some(lock.token)).await;
        Ok(HoldOutcome { end_reason, is_released })
    }

    /// When the guard kills the command: after this process would have, and before `lock` expires.
    fn guarded_until(&self, lock: Lock) -> Mono {
        lock.sent_at.plus(self.ttl / 20 * 19)
    }

    /// Renews the lock until that fails, and returns the reason.
    async fn keep_renewed(
        &self,
        client: &Client,
        world: &dyn World,
        lock: &mut Lock,
        guard: &mut Guard,
    ) -> &'static str {
        loop {
            let third = self.ttl / 3;
            let next = lock.sent_at.plus(third);
            let rest = next.since(world.mono());
            if !rest.is_zero() {
                self.watch(client, world, lock.token, rest).await;
            }

            loop {
                match self.renew(client, world, *lock).await {
                    Ok(Some(renewed)) => {
                        *lock = renewed;
                        guard.extend(self.guarded_until(renewed), world);
                        break;
                    }
                    Ok(None) => return "it has another holder",
                    Err(_) if world.mono() >= lock.sent_at.plus(third * 2) => {
                        return "it could not be renewed";
                    }
                    Err(_) => world.sleep(RETRY_AFTER).await,
                }
            }
        }
    }

    /// Waits for `time`, or until the lock has another holder.
    async fn watch(&self, client: &Client, world: &dyn World, token: u64, time: Duration) {
        let until = world.mono().plus(time);
        let poll = LongPoll { after: Some(token).into(), wait: Some(time.as_secs_f64()).into() };
        let client = client.within(time);
        let status = GetLock::call(&client, self.lock_name.path()).query(&poll).send("").await;
        let lost = status
            .is_ok_and(|status| !status.holders.iter().any(|holder| holder.fencing_token == token));
        if !lost {
            world.sleep(until.since(world.mono())).await;
        }
    }

    /// Renews the lock once; `None` when it is lost.
    async fn renew(
        &self,
        client: &Client,
        world: &dyn World,
        lock: Lock,
    ) -> Result<Option<Lock>, Failure> {
        let sent_at = world.mono();
        let client = client.within(self.ttl / 6);
        let body = self.body(Some(lock.token));
        let call = RenewLock::call(&client, [&self.lock_name.store]).json(&body);
        Ok(call.send("renewing").await?.success.then_some(Lock { sent_at, ..lock }))
    }

    async fn release(&self, client: &Client, token: Option<u64>) -> bool {
        let client = client.within(RESPONSE_TIMEOUT);
        let body = self.body(token);
        let call = UnlockAlpha1::call(&client, [&self.lock_name.store]).json(&body);
        call.send("releasing").await.is_ok()
    }

    fn body(&self, fencing_token: Option<u64>) -> LockBody {
        let expiry_in_seconds = Some(self.ttl.as_secs_f64());
        LockBody { expiry_in_seconds, fencing_token, ..self.lock_name.body(self.owner.clone()) }
    }

    fn command(&self, token: u64) -> supervise::Command {
        let lock = format!("{}/{}", self.lock_name.store, segment(&self.lock_name.resource));
        let env = BTreeMap::from([
            ("OUTRIGGER_FENCING_TOKEN".to_owned(), token.to_string()),
            ("OUTRIGGER_IF_FENCE".to_owned(), format!("{lock}; token={token}")),
        ]);
        let folder = std::env::current_dir().unwrap_or_else(|_| ".".into());
        supervise::Command { line: self.command.clone(), folder, env }
    }
}
