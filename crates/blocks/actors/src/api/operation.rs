//! The operations that HTTP and gRPC share.

use super::{
    CHAIN_HEADER, codes,
    faults::of_store,
    fence,
    headers::{find_header, from_headers, with_trace},
    names::{Actor, NAME_BYTES_MAX, check, check_name, check_type, is_plain},
    service::{Service, find, open_state},
    shared_keys::SharedKeys,
    times::Written,
};
use crate::{ActorError, Call, Cause, Header, Ownership, Reply, Setting, Timer, tables::TYPES};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use outrigger_calls::header_value;
use outrigger_coordination::Fence;
use outrigger_jobs::Job;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, StoreFault, TransactError, Tx, limits::TRANSACTION_AGE_MAX};
use outrigger_resilience::{Class, Policy, PolicyStates};
use outrigger_server::{
    Component, Host,
    errors::{Effect, Entry, Fault, malformed},
    idempotency::refusal_in,
    names,
    trace::Trace,
};
use outrigger_state::{Change, Item, api::Scope};
use std::{sync::Arc, time::Duration};
use tonic::Code;

/// How long an operation waits for the types of an app that is starting.
const START_WAIT: Duration = Duration::from_secs(10);
/// For how long a write to another system can be on its way: until its connection has timed out.
const EXTERNAL_WRITE_AGE_MAX: Duration = Duration::from_secs(30);

/// The policy of the calls to the type of its name; with an empty name, to all other types.
#[derive(Debug)]
pub struct ActorPolicy {
    policy: Policy,
    /// Whether each actor has a circuit breaker of its own, rather than each type.
    is_by_id: bool,
    /// Kept across reloads, so that an open breaker stays open.
    states: Arc<PolicyStates>,
}

impl ActorPolicy {
    /// A policy with up to `breakers` circuit breakers: one for each actor if it `is_by_id`, or else for each type.
    #[must_use]
    pub fn new(policy: Policy, is_by_id: bool, breakers: usize, seed: u64) -> Self {
        Self { policy, is_by_id, states: Arc::new(PolicyStates::new(breakers).seeded(seed)) }
    }
}

impl Component for ActorPolicy {
    fn keep(&mut self, old: &Self) {
        self.states = Arc::clone(&old.states);
    }
}

/// The name of a method without the segments that could lead out of its actor.
fn clean_method(method: &str) -> Result<String, Fault> {
    if is_plain(method) {
        return Ok(method.to_owned());
    }
    let mut segments = Vec::new();
    for segment in method.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }

    // A method may have slashes, which other names may not.
    check_name("method", &segments.join("_"))?;
    Ok(segments.join("/"))
}

/// A call as its client has sent it.
pub(super) struct Invocation<'a> {
    pub(super) method: &'a str,
    pub(super) query: &'a str,
    pub(super) headers: &'a HeaderMap,
    pub(super) body: Bytes,
    /// Only one that the client has named.
    pub(super) deadline: Option<Deadline>,
    pub(super) is_http: bool,
}

pub(super) async fn call(
    host: &Host,
    trace: &Trace,
    actor: Actor<'_>,
    sent: Invocation<'_>,
) -> Result<Reply, Fault> {
    let world = &*host.world;
    let actors = &find(host)?.actors;
    let (actor_type, id) = actor;
    check(actor)?;
    let method = clean_method(sent.method)?;
    let chain = find_header(sent.headers, CHAIN_HEADER)
        .and_then(|value| value.to_str().ok())
        .filter(|chain| chain.len() <= NAME_BYTES_MAX)
        .unwrap_or_default()
        .to_owned();

    let patience = match sent.deadline {
        Some(deadline) => deadline.remaining(world.mono()),
        None => host.settings.request_timeout,
    };
    let mut deadline = sent.deadline;
    if deadline.is_none() && host.settings.call_timeout < Duration::MAX {
        deadline = Some(Deadline::after(world, host.settings.call_timeout));
    }

    let call = Call {
        method,
        query: sent.query.to_owned(),
        headers: passed_headers(host, trace, sent.headers),
        body: sent.body,
        chain,
        patience_ms: patience.as_millis() as u64,
    };
    let policy = policy_of(host, actor_type);

    let result = match (policy.as_deref(), deadline) {
        (None, None) => actors.call(actor, call).await,
        (None, Some(deadline)) => {
            let late = |_| {
                invoke_fault(&"its deadline has passed, and it may still run")
                    .status(StatusCode::GATEWAY_TIMEOUT, Code::DeadlineExceeded)
            };
            Box::pin(within(world, deadline, actors.call(actor, call))).await.map_err(late)?
        }
        (Some(ActorPolicy { policy, is_by_id, states }), _) => {
            let breaker_id = if *is_by_id { id } else { "" };
            let state = states.get(&format!("{actor_type}/{breaker_id}"), policy);
            let deadline = deadline.unwrap_or_else(|| Deadline::after(world, Duration::MAX));
            let running =
                outrigger_resilience::run(world, policy, &state, deadline, call_class, |_| {
                    actors.call(actor, call.clone())
                });
            Box::pin(running).await.map_err(|gave_up| invoke_fault(&gave_up))?
        }
    };
    result.map_err(|error| call_fault(error, sent.is_http))
}

/// The policy for calls to this type, unless it has nothing to do.
fn policy_of(host: &Host, actor_type: &str) -> Option<Arc<ActorPolicy>> {
    let components = host.components.load();
    let policies = components.of::<ActorPolicy>();
    let found = policies.get(actor_type).or_else(|| policies.get(""))?;
    if found.policy.is_idle() { None } else { Some(Arc::clone(found)) }
}

fn call_class(result: &Result<Reply, ActorError>) -> Class {
    match result {
        Ok(_) => Class::Success,
        // The caller's chain is at fault, and a retry would be just as deep.
        Err(error) if error.cause() == Cause::TooDeep => Class::Ignored,
        Err(_) => Class::Failure,
    }
}

/// The headers for the actor. They have the trace, and for a call with a key its caller, since each app has keys of its own.
fn passed_headers(host: &Host, trace: &Trace, sent: &HeaderMap) -> Vec<Header> {
    let exports = host.telemetry.exports();
    if let Some(passed) = with_trace(sent, || trace.headers(exports)) {
        return passed;
    }

    let mut headers = sent.clone();
    trace.write(&mut headers, exports);
    if headers.contains_key(names::IDEMPOTENCY_KEY) {
        let namespace = host.name().namespace();
        for (name, value) in
            [(names::CALLER_NAMESPACE, namespace), (names::CALLER_APP_ID, &host.app_id)]
        {
            headers.insert(name, header_value(value).unwrap_or(HeaderValue::from_static("")));
        }
    }
    from_headers(headers)
}

fn invoke_fault(why: &dyn std::fmt::Display) -> Fault {
    Fault::new(&codes::INVOKE, format!("error invoke actor method: {why}"))
}

fn call_fault(error: ActorError, is_http: bool) -> Fault {
    match error.cause() {
        Cause::TooDeep => Fault::new(&codes::STACK_DEPTH, error.text),
        Cause::Full => invoke_fault(&error)
            .status(StatusCode::SERVICE_UNAVAILABLE, Code::ResourceExhausted)
            .retry_after(Duration::from_secs(1)),
        Cause::Moved if error.is_throttled() => {
            invoke_fault(&error).of_store(&StoreFault::Unavailable(error.text.clone()))
        }
        Cause::Unanswered => invoke_fault(&format!("{error}; the method may have run")),
        Cause::Failed if let Some(refusal) = refusal_in(&error.text) => refusal,
        // Dapr's text, which shows the gRPC call between its runtimes.
        _ if error.is_remote && is_http => invoke_fault(&format!(
            "rpc error: code = Internal desc = {}",
            invoke_fault(&error).message()
        )),
        _ => invoke_fault(&error),
    }
}

/// A failure of the state store, under the code of an operation on actors.
pub(super) fn recoded(entry: &'static Entry, what: &str, fault: &Fault) -> Fault {
    Fault::new(entry, format!("{what}: {}", fault.message())).with_status_of(fault)
}

/// Whether an operation of a transaction is an upsert, and not a delete.
pub(super) fn is_upsert(operation: &str, key: &str) -> Result<bool, Fault> {
    match operation {
        _ if key.is_empty() => Err(malformed("an operation has no key")),
        _ if key == fence::KEY => Err(malformed(&format!("the key {key} is reserved"))),
        "upsert" | "delete" => Ok(operation == "upsert"),
        other => Err(malformed(&format!("operation type {other} not supported"))),
    }
}

/// Passes on why a save is refused early. An SDK may have taken its changes for saved.
pub(super) fn refused_save(host: &Host, actor: Actor<'_>, fault: Fault) -> Fault {
    if let Some(service) = Service::of(host) {
        service.actors.note_refused_write(actor);
    }
    fault
}

/// Reads one key of an actor.
pub(super) async fn get(
    host: &Host,
    trace: &Trace,
    actor: Actor<'_>,
    key: &str,
    deadline: Deadline,
) -> Result<Option<Item>, Fault> {
    let scope = open_state(host, trace, actor)?;
    if key == fence::KEY {
        return Ok(None);
    }

    SharedKeys::of_read(&scope.physical(key)).claim(host, actor, deadline).await?;
    let (actor_type, _) = actor;
    if scope.takes_fences(actor_type).await {
        Box::pin(fence::before_read(host, trace, actor, deadline)).await?;
    }

    let found = scope.get(key, deadline).await;
    found.map_err(|fault| recoded(&codes::STATE_GET, "error getting actor state", &fault))
}

/// Applies `changes` to the state of an actor, if this runtime still owns it.
pub(super) async fn save(
    host: &Host,
    scope: Scope<'_>,
    actor: Actor<'_>,
    mut changes: Vec<Change>,
    mut fences: Vec<Fence>,
    deadline: Deadline,
) -> Result<(), Fault> {
    let actors = &find(host)?.actors;
    let space = &actors.shared.space;
    let (actor_type, _) = actor;
    let what = "error saving actor transaction state";
    let replaced = || Fault::new(&codes::STATE_SAVE, format!("{what}: {}", ActorError::replaced()));
    let arrives_within =
        if scope.is_in(space) { TRANSACTION_AGE_MAX } else { EXTERNAL_WRITE_AGE_MAX };

    let commit = async |ownership: Ownership| {
        let is_owned = async || {
            let holds = async |tx: Tx| ownership.holds::<StoreFault>(&tx).await;
            let held =
                Box::pin(space.transact(deadline, holds)).await.map_err(TransactError::into_error);
            held.map(|(is_owned, _)| is_owned)
                .map_err(|fault| Fault::new(&codes::STATE_SAVE, format!("{what}: {fault}")))
        };

        let shared_keys = SharedKeys::of_save(&changes);
        shared_keys.claim(host, actor, deadline).await?;

        // A save at the limit has no room for its fence.
        if scope.takes_fences(actor_type).await
            && (1..outrigger_state::OPERATIONS_MAX).contains(&changes.len())
        {
            let condition =
                Box::pin(fence::condition(host, &scope, actor, &changes, deadline)).await;
            changes.push(condition.map_err(|fault| recoded(&codes::STATE_SAVE, what, &fault))?);
        }

        let (slot_fence, unchanged) = match &ownership {
            // Another system cannot check the condition in its commit.
            _ if !scope.is_in(space) => {
                if !is_owned().await? {
                    return Err(replaced());
                }
                (None, None)
            }
            Ownership::Slot(fence) => (Some(Fence::clone(fence)), None),
            Ownership::Claim(key, revision) => (None, Some((key.clone(), *revision))),
        };
        fences.extend(slot_fence);

        match Box::pin(scope.apply(changes, fences, unchanged, deadline)).await {
            Err(fault) if fault.effect() == Some(Effect::Unknown) => {
                Err(recoded(&codes::STATE_SAVE, what, &fault).with_effect(Effect::Unknown))
            }
            // The fault may be that of the ownership's condition, for which the app gets a clearer message.
            Err(_) if is_owned().await == Ok(false) => Err(replaced()),
            Err(fault) => Err(recoded(&codes::STATE_SAVE, what, &fault)),
            Ok(()) => {
                shared_keys.release(host).await;
                Ok(())
            }
        }
    };

    let is_uncertain: fn(&Fault) -> bool = |fault| fault.effect() == Some(Effect::Unknown);
    let written = actors.write(actor, commit, (is_uncertain, arrives_within)).await;
    written.map_err(|error| Fault::new(&codes::INSTANCE_MISSING, error.text))?
}

/// The service, if its app hosts the type or has done so. `entry` is the code for a failure of the store.
pub(super) async fn hosting<'a>(
    host: &'a Host,
    actor_type: &str,
    entry: &'static Entry,
) -> Result<&'a Service, Fault> {
    check_type(actor_type)?;
    let service = find(host)?;
    let shared = &service.actors.shared;

    let mut types = service.types.subscribe();
    let is_named = |types: &Option<super::names::Types>| {
        types.as_ref().is_some_and(|types| types.contains_key(actor_type))
    };
    if is_named(&types.borrow()) {
        return Ok(service);
    }

    // The app may have hosted the type before, or do so at another runtime.
    let read = async {
        let snapshot = shared.space.snapshot(Level::Linearizable).await?;
        snapshot.get(&TYPES.key(&(shared.app.clone(), shared.stored(actor_type)))).await
    };
    let stored = read
        .await
        .map_err(|error| of_store(entry, "reading the app's actor types", &error.into()))?;
    if stored.is_some() {
        return Ok(service);
    }

    // An app that is starting may not have named its types yet.
    let deadline = Deadline::after(shared.world(), START_WAIT);
    drop(within(shared.world(), deadline, types.wait_for(Option::is_some)).await);
    if is_named(&types.borrow()) {
        return Ok(service);
    }
    Err(Fault::new(
        &codes::NOT_HOSTED,
        "operations on actor reminders are only possible on hosted actor types",
    ))
}

fn planned(host: &Host, written: Written, entry: &'static Entry, what: &str) -> Result<Job, Fault> {
    written
        .planned(host.world.wall())
        .map_err(|why| Fault::new(entry, format!("error creating actor {what}: {why}")).refused())
}

pub(super) async fn add_reminder(
    host: &Host,
    actor: Actor<'_>,
    name: &str,
    written: Written,
    overwrites: Option<bool>,
) -> Result<(), Fault> {
    let entry = &codes::REMINDER_CREATE;
    check(actor)?;
    check_name("reminder name", name)?;

    // The times count from before the wait for the app's types, but a type that is not hosted is reported first.
    let job = planned(host, written, entry, "reminder");
    let (actor_type, _) = actor;
    let actors = &hosting(host, actor_type, entry).await?.actors;
    let set = actors.set_reminder(actor, name, Some(&job?), overwrites.unwrap_or(true)).await;
    reminder_result(set, (entry, "creating"), name)
}

pub(super) fn reminder_result(
    set: Result<Setting, StoreFault>,
    (entry, doing): (&'static Entry, &str),
    name: &str,
) -> Result<(), Fault> {
    let what = format!("{doing} actor reminder");
    match set.map_err(|fault| of_store(entry, &what, &fault))? {
        Setting::Done => Ok(()),
        Setting::Exists => Err(Fault::new(
            &codes::REMINDER_EXISTS,
            format!("actor reminder already exists: {name}"),
        )),
        Setting::Replaced => {
            Err(Fault::new(entry, format!("error {what}: {}", ActorError::replaced())))
        }
    }
}

pub(super) async fn reminder(host: &Host, actor: Actor<'_>, name: &str) -> Result<Job, Fault> {
    check(actor)?;
    check_name("reminder name", name)?;

    let (actor_type, _) = actor;
    let actors = &hosting(host, actor_type, &codes::REMINDER_GET).await?.actors;
    let found = actors.reminder(actor, name).await;
    let found =
        found.map_err(|fault| of_store(&codes::REMINDER_GET, "getting actor reminder", &fault))?;
    found.ok_or_else(|| {
        Fault::new(&codes::REMINDER_NOT_FOUND, format!("actor reminder not found: {name}"))
    })
}

pub(super) async fn delete_reminder(
    host: &Host,
    actor: Actor<'_>,
    name: &str,
) -> Result<(), Fault> {
    check(actor)?;
    check_name("reminder name", name)?;

    let (actor_type, _) = actor;
    let actors = &hosting(host, actor_type, &codes::REMINDER_DELETE).await?.actors;
    let deleted = actors.set_reminder(actor, name, None, true).await;
    reminder_result(deleted, (&codes::REMINDER_DELETE, "deleting"), name)
}

/// A timer as it was sent.
pub(super) struct NewTimer {
    pub(super) written: Written,
    /// The method that the app runs for it.
    pub(super) callback: String,
}

/// Starts the timer `name`, or removes it if there is no `new` one.
pub(super) async fn set_timer(
    host: &Host,
    actor: Actor<'_>,
    name: &str,
    new: Option<NewTimer>,
) -> Result<(), Fault> {
    check(actor)?;
    check_name("timer name", name)?;

    let mut timer = Timer { name: name.to_owned(), ..Timer::default() };
    let (entry, doing) = match new {
        Some(_) => (&codes::TIMER_CREATE, "creating"),
        None => (&codes::TIMER_DELETE, "deleting"),
    };
    if let Some(NewTimer { written, callback }) = new {
        timer = Timer {
            callback,
            period: written.period.clone(),
            job: Some(planned(host, written, entry, "timer")?),
            ..timer
        };
    }

    let set = Box::pin(find(host)?.actors.set_timer(actor, timer)).await;
    set.map_err(|error| Fault::new(entry, format!("error {doing} actor timer: {error}")))
}
