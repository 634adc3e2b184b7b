//! [`Sagas`]: stores the definitions of an app's sagas, and is the worker of their instances.

use crate::{
    facts::Facts,
    tables::{DEFINITIONS, Stored},
    task::{Actions, Attempt, Failure, FailureKind, Task, Work},
    walk::{Decision, Status, decide, reply_name},
};
use bytes::Bytes;
use futures_util::StreamExt;
use outrigger_kernel::{Deadline, StorageName, Wall, World, within};
use outrigger_keyspace::{Level, Record, Space, StoreFault, Write};
use outrigger_proto::workflows::{self as pb, workflow_action::WorkflowActionType};
use outrigger_resources::{
    json::Json,
    saga::{Definition, TopicName},
};
use outrigger_server::idempotency::digest;
use outrigger_work::{Scan, until_done};
use outrigger_workflow::{
    self as workflow, Destination, Extension, REPEATED, Until, WorkflowError, Workflows,
};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Sagas as a kind of workflow.
pub const EXTENSION: Extension = Extension::new("sagas", "saga", WorkflowError::NotForSagas)
    .with_retry(crate::repair::command)
    .with_operator_wait(crate::repair::operator_wait);

/// How many turns and how many attempts one process has in flight.
const CONCURRENCY: [usize; 2] = [128, 4_096];
const JUST_BEGUN: Duration = Duration::from_secs(2);

/// The sagas of one app. Cheap to clone.
#[derive(Clone)]
pub struct Sagas(Arc<Shared>);

struct Shared {
    space: Space,
    workflows: Workflows,
    actions: Box<dyn Actions>,
    /// The definitions that this process has used, by version.
    definitions: Mutex<BTreeMap<String, Arc<Definition>>>,
    /// The topics on which stored definitions expect answers; `None` until the store has been read.
    reply_topics: watch::Sender<Option<BTreeSet<TopicName>>>,
    closed: CancellationToken,
}

/// What an operator tells a saga.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// To try the action that has failed again, at once.
    Retry,
    /// To take it as done.
    Skip,
    /// To take a pivot whose outcome is unknown as not done, and compensate.
    Fail,
    /// To stop and compensate.
    Cancel,
}

/// Why an order was not given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It does not apply to the saga as it stands, for this reason.
    State(&'static str),
    /// There is no such saga, or the store has failed.
    Workflow(WorkflowError),
}

impl From<WorkflowError> for Refusal {
    fn from(error: WorkflowError) -> Self {
        Self::Workflow(error)
    }
}

impl Sagas {
    /// Runs the sagas of the app of `workflows`, from the moment that it has any, until [`Sagas::close`].
    #[must_use]
    pub fn new(space: &Space, workflows: &Workflows, actions: Box<dyn Actions>) -> Self {
        let sagas = Self(Arc::new(Shared {
            space: space.clone(),
            workflows: workflows.clone(),
            actions,
            definitions: Mutex::default(),
            reply_topics: watch::Sender::default(),
            closed: CancellationToken::new(),
        }));
        sagas.spawn(sagas.clone().follow_definitions());
        sagas
    }

    /// Ends its tasks. Attempts in flight are dropped.
    pub fn close(&self) {
        self.0.closed.cancel();
    }

    /// Runs `task` until it ends or this is closed.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.0.closed.clone().run_until_cancelled_owned(task);
        drop(self.0.space.world().spawn("saga", Box::pin(async { task.await.unwrap_or(()) })));
    }

    pub(crate) fn space(&self) -> &Space {
        &self.0.space
    }

    fn app(&self) -> &StorageName {
        self.0.workflows.name().app()
    }

    fn world(&self) -> &dyn World {
        &**self.0.space.world()
    }

    pub(crate) fn reply_topics(&self) -> watch::Receiver<Option<BTreeSet<TopicName>>> {
        self.0.reply_topics.subscribe()
    }

    fn cache(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Definition>>> {
        self.0.definitions.lock()
    }

    /// Makes these the sagas that can be started, and stores them in the background. Returns their versions by name.
    pub fn define<'a>(
        &self,
        sagas: impl IntoIterator<Item = (&'a str, &'a Definition)>,
    ) -> BTreeMap<String, String> {
        self.define_after(std::future::ready(()), sagas)
    }

    /// Like [`Self::define`], but stores nothing until `preparation` is done.
    pub(crate) fn define_after<'a>(
        &self,
        preparation: impl Future<Output = ()> + Send + 'static,
        sagas: impl IntoIterator<Item = (&'a str, &'a Definition)>,
    ) -> BTreeMap<String, String> {
        let mut versions = BTreeMap::new();
        let mut rows = BTreeMap::new();
        for (name, definition) in sagas {
            let (version, json) = encode_definition(definition);
            let topics = definition.reply_topics().into_iter();
            let reply_topics =
                topics.map(|TopicName { pubsub, topic }| Destination { pubsub, topic }).collect();
            let key = DEFINITIONS.key(&(self.app().clone(), version.clone()));
            let row = rows.entry(key).or_insert(Stored { json, reply_topics, names: Vec::new() });
            row.names.push(name.to_owned());
            self.cache().insert(version.clone(), Arc::new(definition.clone()));
            versions.insert(name.to_owned(), version);
        }

        let stored = CancellationToken::new();
        let space = self.0.space.clone();
        self.0.workflows.extension(EXTENSION).define(versions.clone(), stored.clone());
        self.spawn(async move {
            preparation.await;
            store_definitions(&space, &rows, |found, _| found.is_none()).await;
            stored.cancel();
            // Instances need not wait for new names, which a full store would refuse.
            store_definitions(&space, &rows, |found, wanted| found != Some(wanted)).await;
        });
        versions
    }

    /// Connects the worker once the app has a stored definition, which another process may have stored.
    async fn follow_definitions(self) {
        let Shared { space, workflows, reply_topics, .. } = &*self.0;
        let range = DEFINITIONS.range(&(self.app().clone(),));
        let mut changes = space.watch(range);
        let mut is_working = false;
        loop {
            let read = || definition_rows(space, self.app());
            let rows = until_done(self.world(), "sagas", read).await;
            if !rows.is_empty() && !std::mem::replace(&mut is_working, true) {
                workflows.extension(EXTENSION).expect_instances();
                self.spawn(self.clone().work());
            }
            workflows.extension(EXTENSION).set_locking_versions(locking_versions(&rows));
            reply_topics.send_replace(Some(reply_topics_of(rows)));
            changes.changed().await;
        }
    }

    /// `None` if no definition of this version is stored, or this release cannot read it.
    async fn definition(&self, version: &str) -> Result<Option<Arc<Definition>>, StoreFault> {
        if let Some(cached) = self.cache().get(version) {
            return Ok(Some(Arc::clone(cached)));
        }
        let found = stored_definition(&self.0.space, self.app(), version).await?;
        Ok(found.map(|definition| {
            Arc::clone(self.cache().entry(version.to_owned()).or_insert(Arc::new(definition)))
        }))
    }

    async fn work(self) {
        let engine = self.0.workflows.extension(EXTENSION);
        let mut items = engine.connect(&[], CONCURRENCY);
        while let Some(workflow::WorkItem { work, completion_token }) = items.next().await {
            match work {
                Some(workflow::Work::Turn(turn)) => {
                    let facts = Facts::of(turn.past_events.iter().chain(&turn.new_events));
                    let definition =
                        until_done(self.world(), "sagas", || self.definition(&facts.version)).await;
                    let response =
                        response(definition.map(|definition| decide(&definition, &facts)), &facts);
                    engine.turn_done(pb::WorkflowResponse {
                        instance_id: turn.instance_id,
                        completion_token,
                        ..response
                    });
                }
                Some(workflow::Work::Activity(request)) => {
                    self.spawn(self.clone().attempt(request, completion_token))
                }
                _ => {}
            }
        }
    }

    async fn attempt(self, request: pb::ActivityRequest, completion_token: String) {
        let (result, failure_details) = match self.perform(&request).await {
            Ok(output) => (Some(output.to_string()), None),
            Err(Failure(kind, why)) => {
                let error_type = kind.name();
                let error_message = format!("{why:.1000}");
                (
                    None,
                    Some(pb::TaskFailureDetails {
                        error_type,
                        error_message,
                        is_non_retriable: matches!(
                            kind,
                            FailureKind::Refused | FailureKind::Conflict
                        ),
                        ..Default::default()
                    }),
                )
            }
        };

        let instance_id = request.workflow_instance.unwrap_or_default().instance_id;
        let task_id = request.task_id;
        let response = pb::ActivityResponse {
            instance_id,
            task_id,
            result,
            failure_details,
            completion_token,
        };
        self.0.workflows.extension(EXTENSION).activity_done(response);
    }

    async fn perform(&self, request: &pb::ActivityRequest) -> Result<Json, Failure> {
        let task: Task = serde_json::from_str(request.input.as_deref().unwrap_or_default())
            .map_err(|error| {
                Failure(FailureKind::Invalid, format!("its task cannot be read: {error}"))
            })?;
        if let Work::Invalid(why) = task.work {
            return Err(Failure(FailureKind::Invalid, why));
        }

        // One attempt is never sent twice, so whichever of two results is stored tells the truth about it.
        if request.version.as_deref() == Some(REPEATED) {
            return Err(Failure(
                FailureKind::UnderWay,
                "the runtime that made the attempt was lost".to_owned(),
            ));
        }

        let world = self.world();
        let timeout = Duration::from_millis(task.timeout_ms);
        let timeout =
            task.until_ms.map_or(timeout, |until| Wall(until).since(world.wall()).min(timeout));
        if timeout.is_zero() {
            return Err(Failure(
                FailureKind::Unavailable,
                "its time was over before it began".to_owned(),
            ));
        }

        let instance = request.workflow_instance.clone().unwrap_or_default();
        let deadline = Deadline::after(world, timeout);
        let attempt = Attempt {
            instance: &instance.instance_id,
            run: instance.execution_id.as_deref().unwrap_or_default(),
            key: &request.task_execution_id,
            task: &task,
            trace: request.parent_trace_context.as_ref(),
            deadline,
        };

        let result = within(world, deadline, self.0.actions.perform(attempt)).await;
        result.unwrap_or_else(|_| {
            Err(Failure(FailureKind::Failed, "no answer has come in time".to_owned()))
        })
    }

    /// Hands `event` to the instance `id` as the reply to the attempts with `key`. A reply that nobody waits for is dropped.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn reply(&self, id: &str, key: &str, event: &Json) -> Result<(), WorkflowError> {
        let engine = self.0.workflows.extension(EXTENSION);
        let found = engine.outline(id, Until::Now).await?;
        if found.is_some_and(|record| key.split(':').next() == Some(&record.run)) {
            engine.raise(id, &reply_name(key), Some(event.to_string())).await?;
        }
        Ok(())
    }

    /// A `retry` lapses while an attempt runs. That goes unnoticed only if the attempt has just begun, and so is as good as the retry.
    fn has_long_attempt(&self, facts: &Facts, step: &str) -> bool {
        let last = facts.tries.get(step).and_then(|tries| tries.last());
        last.is_some_and(|last| {
            last.end.is_none() && self.world().wall().since(Wall(last.at_us / 1_000)) > JUST_BEGUN
        })
    }

    /// Gives an operator's order to the instance `id`. Returns the action that it is about; empty for the whole saga.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub async fn order(&self, id: &str, order: Order) -> Result<String, Refusal> {
        let engine = self.0.workflows.extension(EXTENSION);
        let found = engine.get(id, Until::Now, false).await?;
        let instance = found.ok_or_else(|| WorkflowError::NotFound(id.to_owned()))?.instance;
        let facts = Facts::of(&engine.history(id).await?);
        let definition = self.definition(&instance.version).await.map_err(WorkflowError::from)?;
        let decision = definition
            .map(|definition| decide(&definition, &facts))
            .ok_or(Refusal::State("its definition is not stored"))?;
        let Decision {
            status: Status { step, needs_operator, .. },
            is_past_pivot,
            is_compensating,
            ..
        } = decision;

        let word = match order {
            _ if instance.has_ended() => Err("it has ended"),
            Order::Cancel | Order::Fail if is_past_pivot => {
                Err("it has passed its pivot, so it only goes forward")
            }
            Order::Cancel | Order::Fail if is_compensating => Err("it is compensating already"),
            Order::Cancel if needs_operator => {
                Err("its pivot may have happened: find out, and then retry, skip or fail that step")
            }
            Order::Cancel => Ok("cancel"),
            Order::Fail if needs_operator => Ok("fail"),
            Order::Fail => Err("its pivot does not wait for an operator"),
            _ if step.is_empty() => Err("it has no failing step that cannot be given up"),
            Order::Retry if !facts.tries.contains_key(&step) => {
                Err("it waits for a signal: raise that, or skip the step")
            }
            Order::Retry if !needs_operator && self.has_long_attempt(&facts, &step) => {
                Err("an attempt is in progress: wait for its outcome")
            }
            Order::Retry => Ok("retry"),
            Order::Skip => Ok("skip"),
        };

        let word = word.map_err(Refusal::State)?;
        let about = if matches!(order, Order::Retry | Order::Fail) {
            facts.last_ended(&step)
        } else {
            step.clone()
        };
        engine.command(id, word, Json::Plain(about.into()).to_string()).await?;
        Ok(step)
    }
}

/// Writes the `rows` that `is_outdated` selects by the stored and the wanted value.
async fn store_definitions(
    space: &Space,
    rows: &BTreeMap<Bytes, Stored>,
    is_outdated: fn(Option<&Bytes>, &Bytes) -> bool,
) {
    for (key, row) in rows {
        let store = || async {
            let found = space.snapshot(Level::Linearizable).await?.get(key).await?;
            let value = row.encode_record();
            if is_outdated(found.as_ref().map(|row| &row.bytes), &value) {
                space.write(vec![Write::Put { key: key.clone(), value, expires_at: None }]).await?;
            }
            Ok::<_, StoreFault>(())
        };
        until_done(&**space.world(), "sagas", store).await;
    }
}

/// All definitions that `app` has stored, also those of earlier versions and deleted sagas.
pub(crate) async fn definition_rows(
    space: &Space,
    app: &StorageName,
) -> Result<Vec<Stored>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let range = DEFINITIONS.range(&(app.clone(),));
    let rows = Scan::new(&*snapshot, &DEFINITIONS, range).rows().await?;
    Ok(rows.into_iter().map(|row| row.value).collect())
}

/// The versions among `definitions` that have a step with locks.
fn locking_versions(definitions: &[Stored]) -> BTreeSet<String> {
    let has_locks = |stored: &&Stored| {
        serde_json::from_str::<Definition>(&stored.json)
            .is_ok_and(|definition| definition.has_locks())
    };
    definitions
        .iter()
        .filter(has_locks)
        .map(|stored| short_hash([stored.json.as_bytes()]))
        .collect()
}

pub(crate) fn reply_topics_of(definitions: Vec<Stored>) -> BTreeSet<TopicName> {
    let topics = definitions.into_iter().flat_map(|definition| definition.reply_topics);
    topics.map(|Destination { pubsub, topic }| TopicName { pubsub, topic }).collect()
}

pub(crate) async fn definition_row(
    space: &Space,
    app: &StorageName,
    version: &str,
) -> Result<Option<Stored>, StoreFault> {
    let key = DEFINITIONS.key(&(app.clone(), version.to_owned()));
    let value = space.snapshot(Level::Linearizable).await?.get(&key).await?;
    Ok(value.map(|row| DEFINITIONS.decode(row.bytes)).transpose()?)
}

/// The version of `definition`, and the text that is stored under it.
pub(crate) fn encode_definition(definition: &Definition) -> (String, String) {
    let json = serde_json::to_string(definition).unwrap_or_default();
    (short_hash([json.as_bytes()]), json)
}

pub(crate) async fn stored_definition(
    space: &Space,
    app: &StorageName,
    version: &str,
) -> Result<Option<Definition>, StoreFault> {
    let stored = definition_row(space, app, version).await?;
    Ok(stored.and_then(|stored| serde_json::from_str(&stored.json).ok()))
}

/// The response to a turn; without a decision, one that lets the instance wait for a process that has its definition.
fn response(decision: Option<Decision>, facts: &Facts) -> pb::WorkflowResponse {
    let (actions, status) = match decision {
        Some(Decision { actions, status, .. }) => (actions, status),
        None => (
            vec![WorkflowActionType::WorkflowVersionNotAvailable(Default::default())],
            Status::default(),
        ),
    };

    let numbered = actions.into_iter().zip(facts.next_number..);
    let actions = numbered.map(|(action, id)| pb::WorkflowAction {
        id,
        router: None,
        workflow_action_type: Some(action),
    });
    let status =
        if status == Status::default() { String::new() } else { Json::of(&status).to_string() };
    pb::WorkflowResponse {
        actions: actions.collect(),
        custom_status: Some(status),
        ..Default::default()
    }
}

/// A hash of `parts`, as 24 hexadecimal digits.
pub(crate) fn short_hash<const N: usize>(parts: [&[u8]; N]) -> String {
    digest(parts)[..12].iter().map(|byte| format!("{byte:02x}")).collect()
}

impl fmt::Debug for Sagas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sagas({})", self.app())
    }
}
