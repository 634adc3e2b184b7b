//! Queries: a worker answers one from the state that a durable function has at the end of its stored history. Nothing is stored.
//!
//! A process without such a worker forwards the query through the store, to the owner of the instance.

use super::functions::{FunctionError, reply_in};
use crate::{
    functions::{
        messages::{CodeError, TurnOutcome, WorkflowQuery},
        reserved::Reply,
    },
    history,
    hub::Action,
    read::current_record,
    tables::{ForwardedQuery, Keys, MemoKind, QUERIES},
    workers::{Purpose, Task, TurnRequest},
    workflows::Workflows,
};
use futures_util::{StreamExt as _, stream};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Direction, KeyRange, Level, Record as _, StoreFault, Write};
use outrigger_work::{Limit, Scan};
use std::time::Duration;

/// How long a query waits for the instance to take the events that it has been sent.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// How long a forwarded query waits for its answer.
const FORWARDED_FOR: Duration = Duration::from_secs(15);
/// How many forwarded queries are read at a time, and how many are answered at once.
const FORWARDED_MAX: Limit = Limit { rows: 1_000, bytes: 16 << 20 };
const ANSWERS_AT_ONCE: usize = 16;
/// How soon queries that are left are looked at again. Their instances may get another owner.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(1);

impl Workflows {
    /// Asks an instance, which may have ended. The answer reflects the signals that were acknowledged before.
    pub(crate) async fn query(
        &self,
        id: &str,
        query: WorkflowQuery,
    ) -> Result<Reply, FunctionError> {
        self.function(id, Action::Get).await?;
        let keys = Keys::new(self.name(), id);
        let world = &**self.hub().world();
        // An instance without a worker, or one that is queued, answers from its history as it is.
        if let Ok(caught_up) =
            within(world, Deadline::after(world, CATCH_UP_MAX), self.catch_up(&keys)).await
        {
            caught_up?;
        }

        match self.answer(&keys, query.clone()).await {
            Err(FunctionError::NoWorker(_)) => self.forward(&keys, query).await,
            answer => answer,
        }
    }

    /// Waits until the instance has had a turn with the events that are in its inbox now, if it can run.
    async fn catch_up(&self, keys: &Keys) -> Result<(), StoreFault> {
        let space = &self.hub().space;
        let mut turns = space.watch(keys.record_range());
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let last = snapshot.scan(&keys.inbox(), 1, Direction::Backward).await?.entries.pop();
        drop(snapshot);
        loop {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let Some(record) = current_record(&*snapshot, keys).await? else { return Ok(()) };
            let is_waiting = match &last {
                Some(last) => snapshot.get(&last.key).await?.is_some(),
                None => false,
            };
            let is_halted = record.has_ended() || record.is_suspended || record.is_stalled;
            if is_halted || !is_waiting && !record.is_new {
                return Ok(());
            }
            drop(snapshot);
            turns.changed().await;
        }
    }

    /// Has a worker of this process answer.
    async fn answer(&self, keys: &Keys, query: WorkflowQuery) -> Result<Reply, FunctionError> {
        let hub = self.hub();
        let id = || keys.instance.clone();
        if !hub.workers.has_functions() {
            return Err(FunctionError::NoWorker(id()));
        }

        let snapshot = hub.space.snapshot(Level::Linearizable).await.map_err(StoreFault::from)?;
        let record = current_record(&*snapshot, keys).await?;
        let Some(record) = record.filter(|record| !record.is_new) else {
            return Err(FunctionError::NotBegun(id()));
        };
        let task = Task {
            request: TurnRequest {
                instance_id: id(),
                execution_id: Some(record.run.clone()),
                ..TurnRequest::default()
            },
            past: history::encoded(&*snapshot, keys).await?.into(),
            retries: record.retries(),
            purpose: Purpose::Query(Box::new(query)),
        };
        drop(snapshot);

        let result = hub.workers.consult(&record.name, &task, record.worker).await;
        let result = result.map_err(|_| FunctionError::NoWorker(id()))?;
        let has_failed = result.outcome != TurnOutcome::Returned;
        let error = has_failed.then(|| result.error.unwrap_or_default());
        Ok(Reply { id: String::new(), value: result.value, error })
    }

    async fn forward(&self, keys: &Keys, query: WorkflowQuery) -> Result<Reply, FunctionError> {
        let hub = self.hub();
        let id = hub.new_id();
        let memo = keys.memo(MemoKind::Answer, &id);
        let mut answers = hub.space.watch(KeyRange::prefix(memo.clone()));
        let request = Write::Put {
            key: QUERIES.key(&(hub.engine.clone(), id)),
            value: ForwardedQuery { instance: keys.instance.clone(), query }.encode_record(),
            expires_at: Some(hub.space.now().plus(FORWARDED_FOR)),
        };
        hub.space.write(vec![request]).await.map_err(StoreFault::from)?;

        let answer = async {
            loop {
                let snapshot = hub.space.snapshot(Level::Linearizable).await?;
                if let Some(reply) = reply_in(&*snapshot, &memo).await? {
                    return Ok::<_, StoreFault>(reply);
                }
                drop(snapshot);
                answers.changed().await;
            }
        };
        let world = &**hub.world();
        let answer = within(world, Deadline::after(world, FORWARDED_FOR), answer).await;
        Ok(answer.map_err(|_| FunctionError::NoWorker(keys.instance.clone()))??)
    }

    /// Answers the forwarded queries for the instances of this process. Returns whether there were any queries.
    async fn answer_own(&self) -> Result<bool, StoreFault> {
        let hub = self.hub();
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let range = QUERIES.range(&(hub.engine.clone(),));
        let rows = Scan::new(&*snapshot, &QUERIES, range).limit(FORWARDED_MAX).rows().await?;
        drop(snapshot);
        let has_queries = !rows.is_empty();

        let answers = stream::iter(rows).for_each_concurrent(ANSWERS_AT_ONCE, |row| async move {
            let keys = Keys::new(&hub.engine, &row.value.instance);
            if hub.ownership.slot_of(&keys).is_none() {
                return;
            }
            let world = &**hub.world();
            let answering = self.answer(&keys, row.value.query);
            let reply = match within(world, Deadline::after(world, FORWARDED_FOR), answering).await
            {
                Ok(Ok(reply)) => reply,
                Ok(Err(FunctionError::NoWorker(_))) | Err(_) => return,
                Ok(Err(error)) => {
                    let error = CodeError {
                        kind: "Error".to_owned(),
                        message: error.to_string(),
                        ..CodeError::default()
                    };
                    Reply { error: Some(error), ..Reply::default() }
                }
            };
            let answer =
                keys.memo_write(MemoKind::Answer, &row.key.1, Some(reply.json()), hub.now_us());
            // After a failure the query is still there, and is answered again.
            drop(hub.space.write(vec![answer, Write::Delete { key: row.stored_key }]).await);
        });
        answers.await;
        Ok(has_queries)
    }
}

/// Answers the queries that other processes forward, until the engine is closed.
pub(crate) async fn answer_forwarded(workflows: Workflows) {
    let hub = workflows.hub();
    let mut changes = hub.space.watch(QUERIES.range(&(hub.engine.clone(),)));
    let answering = async {
        loop {
            if workflows.answer_own().await == Ok(false) {
                changes.changed().await;
            } else {
                let world = &**hub.world();
                let deadline = Deadline::after(world, LOOK_AGAIN_AFTER);
                let _elapsed = within(world, deadline, changes.changed()).await;
            }
        }
    };
    hub.until_stopped(answering).await;
}
