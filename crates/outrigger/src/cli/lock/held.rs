//! Runs a child command while a lock is held, and renews the lock meanwhile.
//!
//! ```text
//!   queued  --> HELD: command runs --ends--> released, and its exit code is ours
//!      ^          | every third of the lifetime: renewed; at once when it is released by force
//!      |          +--lost--> SIGTERM, then SIGKILL before the lock can have another owner
//!      +-- again, where it is an election
//! ```
//!
//! The lifetime is counted from before the renewal was sent. After two thirds of it without an answer the command is asked to end, and
//! it is ended after nine tenths: the next holder's command never meets this one, as long as this process is not paused itself. Against
//! that, the fencing token helps, which the command has in its environment.

use super::{super::output, LockName, Outcome};
use crate::{
    client::{Client, segment},
    failure::{Exit, Failure},
    lifecycle::signals::{SignalRequest, Signals},
    supervise::{self, Ending, Process},
};
use http::{Method, StatusCode};
use outrigger_coordination::WAIT_MAX;
use outrigger_kernel::{Mono, TokioWorld, World};
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How much longer than it waits a request may take.
pub(super) const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// The pause before a runtime or a store that does not answer is asked again.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// How long a command has to end when a signal asks for it.
const GRACE: Duration = Duration::from_secs(10);

/// Whether to queue again after the lock was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requeue {
    Yes,
    No,
}

/// What to hold, and what to run meanwhile.
#[derive(Debug)]
pub(super) struct Holding {
    pub(super) which: LockName,
    pub(super) owner: String,
    pub(super) ttl: Duration,
    /// How long to stand in line; `None` for as long as it takes.
    pub(super) wait: Option<Duration>,
    pub(super) again: Requeue,
    pub(super) command: Vec<String>,
}

/// The lock, as far as its holder knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lock {
    pub(super) token: u64,
    /// When what was last answered had been asked.
    asked_at: Mono,
}

/// Why the lock's holder is unknown.
struct LockError {
    failure: Failure,
    /// Whether it may be over in a moment.
    passes: bool,
}

/// How one time of holding the lock ended.
enum HoldEnd {
    Ended(Ending),
    Lost(&'static str),
    Signal(SignalRequest),
}

pub(super) async fn run(holding: &Holding, client: &Client, world: &Arc<TokioWorld>) -> Outcome {
    let mut signals = Signals::install()?;
    loop {
        let lock = tokio::select! {
            lock = holding.take(client, &**world) => lock?,
            asked = signals.end() => return Ok(asked.exit().into()),
        };
        let (over, released) = holding.work(client, world, lock, &mut signals).await?;
        match over {
            HoldEnd::Ended(ending) => return Ok(Exit::App(ending.exit_code()).into()),
            HoldEnd::Signal(asked) => return Ok(asked.exit().into()),
            HoldEnd::Lost(why) if holding.again == Requeue::Yes => {
                let next = if released {
                    "standing again"
                } else {
                    "standing again when its time is over"
                };
                let LockName { store, resource } = &holding.which;
                output::note(&format!("{resource} of {store} is lost: {why}; {next}"));
            }
            HoldEnd::Lost(why) => {
                let LockName { store, resource } = &holding.which;
                let what = format!("{resource} of {store} was lost, and the command ended");
                return Err(Failure::new("OUTR-0035", Exit::Conflict, what).why(why));
            }
        }
    }
}

impl Holding {
    /// Waits in the queue until the lock is granted.
    pub(super) async fn take(&self, client: &Client, world: &dyn World) -> Result<Lock, Failure> {
        let until = self.wait.map(|wait| world.mono().plus(wait));
        let mut reported = false;
        loop {
            // All the time in one request: with the next one it would stand at the end of the line.
            let wait = until.map_or(WAIT_MAX, |until| until.since(world.mono()));
            match self.wait_in_queue(client, world, wait).await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => reported = false,
                Err(trouble) if trouble.passes && self.again == Requeue::Yes => {
                    if !std::mem::replace(&mut reported, true) {
                        output::note(&format!(
                            "{}\nstanding again until that is over",
                            trouble.failure
                        ));
                    }
                    world.sleep(RETRY_AFTER).await;
                }
                // Without a time to wait before, there is none now.
                Err(trouble) => return Err(trouble.failure),
            }
            if until.is_some_and(|until| world.mono() >= until) {
                return Err(self.which.lock_unavailable());
            }
        }
    }

    /// Stands in line for `wait`; `None` when the lock was not to be had, or is lost again.
    async fn wait_in_queue(
        &self,
        client: &Client,
        world: &dyn World,
        wait: Duration,
    ) -> Result<Option<Lock>, LockError> {
        let asked = self.asked(&[("waitInSeconds", json!(wait.as_secs_f64()))]);
        let LockName { store, resource } = &self.which;
        let path = format!("/v1.0-alpha1/lock/{}", segment(store));
        let request = client.within(wait + ANSWERED_WITHIN);
        let answer = request.send(Method::POST, &path, &[], asked).await;
        let answer = answer.map_err(|failure| LockError { failure, passes: true })?;
        let busy =
            answer.status.is_server_error() || answer.status == StatusCode::TOO_MANY_REQUESTS;
        let reply = answer.json(&format!("taking {resource} of {store}")).map_err(|failure| {
            // A store that is not configured will not be in a moment.
            let passes = busy && failure.exit() != Exit::NotFound;
            LockError { failure, passes }
        })?;
        let Some(token) = reply["fencingToken"].as_u64() else { return Ok(None) };
        // A lock given after a wait lives from then on; counting from the answer would be too long by its way back. So the
        // first thing is to renew it, which says when it ends.
        let lock = Lock { token, asked_at: world.mono() };
        while world.mono() < lock.asked_at.plus(self.ttl) {
            match self.renew(client, world, lock).await {
                Ok(renewed) => return Ok(renewed),
                Err(_) => world.sleep(RETRY_AFTER).await,
            }
        }
        Ok(None)
    }

    /// Runs the command until it ends, the lock is lost or a signal comes. Answers whether the lock is free again.
    async fn work(
        &self,
        client: &Client,
        world: &Arc<TokioWorld>,
        lock: Lock,
        signals: &mut Signals,
    ) -> Result<(HoldEnd, bool), Failure> {
        let mut kept = lock;
        let started = Process::attached(&self.command(lock.token), Arc::clone(world) as _);
        let mut process = match started {
            Ok(process) => process,
            Err(failure) => {
                self.release(client, lock.token).await;
                return Err(failure);
            }
        };
        let over = tokio::select! {
            ending = process.wait() => HoldEnd::Ended(ending),
            why = self.keep(client, &**world, &mut kept) => HoldEnd::Lost(why),
            asked = signals.end() => HoldEnd::Signal(asked),
        };
        match over {
            HoldEnd::Ended(_) => {}
            // Kept while the command ends.
            HoldEnd::Signal(_) => {
                tokio::select! {
                    _ = process.stop(GRACE) => {}
                    _ = self.keep(client, &**world, &mut kept) => {}
                }
                drop(process);
            }
            HoldEnd::Lost(_) => {
                let end = kept.asked_at.plus(self.ttl / 10 * 9);
                process.stop(end.since(world.mono())).await;
            }
        }
        Ok((over, self.release(client, lock.token).await))
    }

    /// Renews the lock for as long as that works; answers why it does not any more.
    async fn keep(&self, client: &Client, world: &dyn World, lock: &mut Lock) -> &'static str {
        loop {
            let third = self.ttl / 3;
            let next = lock.asked_at.plus(third);
            let rest = next.since(world.mono());
            if !rest.is_zero() {
                self.watch(client, world, lock.token, rest).await;
            }
            loop {
                match self.renew(client, world, *lock).await {
                    Ok(Some(renewed)) => {
                        *lock = renewed;
                        break;
                    }
                    Ok(None) => return "it has another holder",
                    Err(_) if world.mono() >= lock.asked_at.plus(third * 2) => {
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
        let path = self.which.path();
        let path = format!("{path}?after={token}&waitInSeconds={}", time.as_secs_f64());
        let reply = client.within(time).ask(Method::GET, &path, "", "").await.unwrap_or_default();
        let holders = reply["holders"].as_array();
        let lost = holders.is_some_and(|all| !all.iter().any(|one| one["fencingToken"] == token));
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
        let asked_at = world.mono();
        let asked = self.asked(&[("fencingToken", json!(lock.token))]);
        let path = format!("/v1.0-alpha1/lock/{}/renew", segment(&self.which.store));
        let reply = client.within(self.ttl / 6).ask(Method::POST, &path, asked, "renewing").await?;
        Ok((reply["success"] == true).then_some(Lock { asked_at, ..lock }))
    }

    async fn release(&self, client: &Client, token: u64) -> bool {
        let asked = self.asked(&[("fencingToken", json!(token))]);
        let path = format!("/v1.0-alpha1/unlock/{}", segment(&self.which.store));
        client.within(ANSWERED_WITHIN).ask(Method::POST, &path, asked, "releasing").await.is_ok()
    }

    fn asked(&self, more: &[(&str, Value)]) -> String {
        let mut asked = json!({
            "resourceId": self.which.resource,
            "lockOwner": self.owner,
            "expiryInSeconds": self.ttl.as_secs_f64(),
        });
        for (name, value) in more {
            asked[*name] = value.clone();
        }
        asked.to_string()
    }

    fn command(&self, token: u64) -> supervise::Command {
        let lock = format!("{}/{}", self.which.store, segment(&self.which.resource));
        let env = BTreeMap::from([
            ("OUTRIGGER_FENCING_TOKEN".to_owned(), token.to_string()),
            ("OUTRIGGER_IF_FENCE".to_owned(), format!("{lock}; token={token}")),
        ]);
        let folder = std::env::current_dir().unwrap_or_else(|_| ".".into());
        supervise::Command { line: self.command.clone(), folder, env }
    }
}
