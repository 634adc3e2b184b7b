//! The response on which a worker of durable functions gets its work, as lines of JSON. The worker is connected as long as it lasts.

use crate::{
    functions::{
        history_of,
        messages::{StepItem, TurnItem, WorkerHello, WorkerItem, WorkerOptions},
        turn_of,
    },
    workers::{Purpose, Queued, TurnRequest, Work, WorkStream, hexadecimal},
    workflows::Workflows,
};
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderValue, StatusCode};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows as pb;
use outrigger_server::{
    Host,
    errors::Fault,
    http::{Reply, answer::Answer, document::Responses, streamed},
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    fmt,
    future::pending,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

/// A worker answers each ping. It counts as lost when it has been silent for this many of them, as after SIGSTOP.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const UNANSWERED_MAX: u32 = 6;
/// How many items are written at a time.
const ITEMS_AT_ONCE: usize = 64;

/// The connections of an app's workers, by their ids.
type Connections = Mutex<HashMap<String, Weak<Connection>>>;

/// What the other requests of a worker need of its connection.
pub(super) struct Connection {
    /// The number of the worker.
    pub(super) worker: u64,
    unanswered_pings: AtomicU32,
    /// While this lives, the worker is left the steps that it has.
    _alive: Arc<()>,
}

impl Connection {
    pub(super) fn find(host: &Host, id: &str) -> Option<Arc<Self>> {
        host.part::<Connections>().get()?.lock().get(id)?.upgrade()
    }

    pub(super) fn note_contact(&self) {
        self.unanswered_pings.store(0, Ordering::Relaxed);
    }
}

/// The work of one worker. Dropping it disconnects the worker.
pub struct WorkLines {
    workflows: Workflows,
    connection: Arc<Connection>,
    /// `None` once it has been sent.
    hello: Option<WorkerHello>,
    /// `None` once the worker drains.
    work: Option<WorkStream>,
    ping: BoxFuture<'static, ()>,
}

impl WorkLines {
    pub(super) fn connect(host: &Host, workflows: &Workflows, options: WorkerOptions) -> Self {
        let alive = Arc::new(());
        let (worker, work) = workflows.connect_functions(options, Arc::downgrade(&alive));
        let connection =
            Arc::new(Connection { worker, unanswered_pings: AtomicU32::new(0), _alive: alive });

        let id = hexadecimal(worker);
        let mut connections = host.part().get_or_init(Connections::default).lock();
        connections.retain(|_, connection| connection.strong_count() > 0);
        connections.insert(id.clone(), Arc::downgrade(&connection));
        Self {
            workflows: workflows.clone(),
            connection,
            hello: Some(WorkerHello { worker: id, max_bytes: host.settings.max_body_bytes }),
            work: Some(work),
            ping: host.world.sleep(PING_INTERVAL),
        }
    }

    /// The next lines; `None` ends the response.
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(hello) = self.hello.take() {
            return lines([WorkerItem { hello: Some(hello), ..WorkerItem::default() }]);
        }

        let hub = self.workflows.hub();
        let mut queued = Vec::new();
        let more_work = async {
            match &mut self.work {
                Some(work) => work.next_many(&mut queued, ITEMS_AT_ONCE).await,
                None => pending().await,
            }
        };
        let has_work = tokio::select! {
            biased;
            () = hub.stop.cancelled() => return None,
            () = &mut self.ping => {
                self.ping = hub.world().sleep(PING_INTERVAL);
                if self.connection.unanswered_pings.fetch_add(1, Ordering::Relaxed) >= UNANSWERED_MAX {
                    tracing::warn!("a worker of workflows does not answer, and is disconnected");
                    return None;
                }
                return lines([WorkerItem::default()]);
            }
            has_work = more_work => has_work,
        };
        if !has_work {
            self.work = None;
            return lines([WorkerItem { drained: true, ..WorkerItem::default() }]);
        }

        match queued.into_iter().map(item_of).collect::<Result<Vec<_>, _>>() {
            Ok(items) => lines(items),
            Err(error) => {
                tracing::error!(%error, "a history cannot be sent to its worker");
                None
            }
        }
    }
}

fn lines(items: impl IntoIterator<Item = WorkerItem>) -> Option<Bytes> {
    let mut text = Vec::new();
    for item in items {
        serde_json::to_writer(&mut text, &item).ok()?;
        text.push(b'\n');
    }
    Some(text.into())
}

fn item_of(queued: Queued) -> Result<WorkerItem, StoreFault> {
    let token = queued.item.completion_token;
    let mut item = WorkerItem::default();
    match queued.item.work {
        Some(Work::Turn(request)) => {
            let mut turn = turn_item(token, request)?;
            turn.after = queued.after.map(hexadecimal);
            if let Purpose::Query(query) = queued.purpose {
                turn.query = Some(*query);
            }
            item.turn = Some(turn);
        }
        Some(Work::Activity(request)) => item.step = Some(step_item(token, request)),
        Some(Work::Ping(_)) | None => {}
    }
    Ok(item)
}

fn turn_item(token: String, request: TurnRequest) -> Result<TurnItem, StoreFault> {
    let has_next = !request.new_events.is_empty();
    Ok(TurnItem {
        token,
        instance: request.instance_id,
        run: request.execution_id.unwrap_or_default(),
        history: history_of(&request.past_events)?,
        next: has_next.then(|| turn_of(&request.new_events)).transpose()?,
        ..TurnItem::default()
    })
}

fn step_item(token: String, request: pb::ActivityRequest) -> StepItem {
    StepItem {
        token,
        instance: request.workflow_instance.unwrap_or_default().instance_id,
        number: request.task_id,
        name: request.name,
        key: request.task_execution_id,
        input: request.input,
        traceparent: request.parent_trace_context.map(|trace| trace.trace_parent),
    }
}

impl Answer for WorkLines {
    fn into_reply(self) -> Result<Reply, Fault> {
        let chunks = stream::unfold(self, |mut lines| async { Some((lines.next().await?, lines)) });
        Ok(streamed(StatusCode::OK, HeaderValue::from_static("application/x-ndjson"), chunks))
    }

    fn document(responses: &mut Responses<'_>) {
        responses.json::<WorkerItem>(200);
    }
}

impl fmt::Debug for WorkLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WorkLines({:x})", self.connection.worker)
    }
}
