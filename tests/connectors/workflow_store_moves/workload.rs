//! Orders and probes by the official SDK for Rust, with a journal of every execution of an activity.
//!
//! An order runs a step, a child with a step, a timer, a wait for an event, and two more steps. Each execution returns a number of its own,
//! and gets those of the steps before it. A step begins only when the results before it are stored, so the journal shows one that is lost.
#![expect(clippy::disallowed_methods, reason = "it stands for an app, which has the real clock")]

use anyhow::{Context, Result, ensure};
use dapr_durabletask::{
    client::TaskHubGrpcClient as Client,
    task::OrchestrationContext,
    worker::{OrchestratorResult, TaskHubGrpcWorker},
};
use futures_util::{StreamExt, future::join_all, stream};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    runtime::Runtime,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tonic::transport::Channel;

const STEPS: usize = 4;
/// The timers of orders last from nothing to this, so some are due at any moment of a move.
const TIMER_SECONDS_MAX: u32 = 20;
const PROBES_PER_ORDER: u32 = 2;
const AT_ONCE: usize = 16;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// What has not happened by then is lost.
const GIVE_UP_AFTER: Duration = Duration::from_secs(120);

/// The number of an order, and the results of its steps so far.
type Progress = (u32, Vec<usize>);
/// For each order, the input of each execution of a step. An execution returns its position here.
type Journal = Mutex<BTreeMap<u32, Vec<Vec<usize>>>>;

/// What a run has shown.
#[derive(Debug)]
pub(super) struct Outcome {
    #[expect(dead_code, reason = "it is printed")]
    orders: u32,
    /// Executions whose results were never stored.
    pub(super) repeated_steps: usize,
    /// The longest that a workflow of one activity has taken, with all retries. No partition that it met has paused for longer.
    pub(super) longest_probe: Duration,
    #[expect(dead_code, reason = "it is printed")]
    failed_requests: usize,
}

/// A worker for each runtime, and a steady flow of new instances.
pub(super) struct Workload {
    shared: Arc<Shared>,
    /// The first orders get their events only at the end, so they are open during all moves.
    residents: u32,
    flow: JoinHandle<(u32, Duration)>,
    runtime: Runtime,
}

struct Shared {
    channels: Vec<Channel>,
    journal: Arc<Journal>,
    requests: AtomicUsize,
    failed_requests: AtomicUsize,
    is_ending: AtomicBool,
}

impl Workload {
    /// Starts the residents, and then `rate` orders a second, at the runtimes with these gRPC ports.
    pub(super) fn start(ports: &[u16], residents: u32, rate: u32) -> Result<Self> {
        let runtime = Runtime::new()?;
        let journal = Arc::<Journal>::default();
        let mut channels = Vec::new();
        for port in ports {
            let _entered = runtime.enter();
            let address = format!("http://127.0.0.1:{port}");
            let worker = worker(&address, Arc::clone(&journal));
            drop(runtime.spawn(async move { worker.start(Default::default()).await }));
            channels.push(Channel::from_shared(address)?.connect_lazy());
        }
        let shared = Arc::new(Shared {
            channels,
            journal,
            requests: AtomicUsize::new(0),
            failed_requests: AtomicUsize::new(0),
            is_ending: AtomicBool::new(false),
        });
        // Waits until a worker is connected.
        runtime.block_on(Arc::clone(&shared).probe("first".to_owned()));

        runtime.block_on(
            stream::iter(0..residents)
                .for_each_concurrent(AT_ONCE, |number| shared.start_order(number)),
        );
        // The flow would otherwise measure the backlog of the residents.
        outrigger_tests::wait::within(GIVE_UP_AFTER, "the steps of the residents", || {
            let journal = shared.journal.lock().unwrap();
            (journal.values().filter(|inputs| inputs.len() >= 2).count() == residents as usize)
                .then_some(())
        });
        let flow = runtime.spawn(flow(Arc::clone(&shared), residents, rate));
        Ok(Self { shared, residents, flow, runtime })
    }

    /// Ends the flow, completes all orders, and checks each against the journal.
    pub(super) fn finish(self) -> Outcome {
        let Self { shared, residents, flow, runtime } = self;
        shared.is_ending.store(true, Ordering::Relaxed);
        let (orders, longest_probe) = runtime.block_on(flow).unwrap();
        runtime.block_on(
            stream::iter(0..residents)
                .for_each_concurrent(AT_ONCE, |number| shared.approve(number)),
        );
        let ids = Vec::from_iter((0..orders).map(order_id));
        let outputs = stream::iter(&ids).map(|id| shared.output(id)).buffered(AT_ONCE);
        let outputs: Vec<String> = runtime.block_on(outputs.collect());

        let journal = shared.journal.lock().unwrap();
        let mut repeated_steps = 0;
        for (number, output) in (0..orders).zip(outputs) {
            let (approval, results): Progress = serde_json::from_str(&output).unwrap();
            let inputs = &journal[&number];
            let story = format!("order {number} returned {output} after steps with {inputs:?}");
            assert_eq!((approval, results.len()), (number, STEPS), "{story}");
            assert!(
                inputs.iter().all(|input| results.starts_with(input)),
                "a result was lost: {story}"
            );
            assert!(inputs.is_sorted_by_key(Vec::len), "a finished step ran again: {story}");
            repeated_steps += inputs.len() - STEPS;
        }
        let failed_requests = shared.failed_requests.load(Ordering::Relaxed);
        Outcome { orders, repeated_steps, longest_probe, failed_requests }
    }
}

/// Starts orders and probes at a steady rate, however slow the responses are. Returns the number of the next order, and the longest probe.
async fn flow(shared: Arc<Shared>, first: u32, rate: u32) -> (u32, Duration) {
    let mut next = first;
    let mut orders = Vec::new();
    let mut probes = Vec::new();
    while !shared.is_ending.load(Ordering::Relaxed) {
        orders.push(tokio::spawn(Arc::clone(&shared).place_order(next)));
        next += 1;
        for _ in 0..PROBES_PER_ORDER {
            let id = format!("probe-{}", probes.len());
            probes.push(tokio::spawn(Arc::clone(&shared).probe(id)));
            sleep(Duration::from_secs(1) / (rate * PROBES_PER_ORDER)).await;
        }
    }

    for order in orders {
        order.await.unwrap();
    }
    let times = join_all(probes).await.into_iter().map(Result::unwrap);
    (next, times.max().unwrap())
}

fn order_id(number: u32) -> String {
    format!("order-{number}")
}

impl Shared {
    /// Repeats a request, at one runtime after the other, until it succeeds. `attempt` is told whether an earlier one may have had its effect.
    async fn retry<T, F>(&self, what: &str, attempt: impl Fn(Client, bool) -> F) -> T
    where
        F: Future<Output = Result<T>>,
    {
        let began = Instant::now();
        let mut is_repeated = false;
        loop {
            let turn = self.requests.fetch_add(1, Ordering::Relaxed) % self.channels.len();
            let client = Client::from_channel(self.channels[turn].clone());
            let failure =
                match timeout(ATTEMPT_TIMEOUT, Box::pin(attempt(client, is_repeated))).await {
                    Ok(Ok(value)) => return value,
                    Ok(Err(error)) => format!("{error:#}"),
                    Err(elapsed) => elapsed.to_string(),
                };
            assert!(began.elapsed() < GIVE_UP_AFTER, "{what}: {failure}");
            // The first few show the cause.
            if self.failed_requests.fetch_add(1, Ordering::Relaxed) < AT_ONCE {
                println!("{what}: {failure}");
            }
            is_repeated = true;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn start(&self, name: &str, id: &str, input: u32) {
        let attempt = |mut client: Client, is_repeated: bool| async move {
            if is_repeated && client.get_orchestration_state(id, false).await?.is_some() {
                return Ok(());
            }
            client
                .schedule_new_orchestration(
                    name,
                    Some(input.to_string()),
                    Some(id.to_owned()),
                    None,
                )
                .await?;
            anyhow::Ok(())
        };
        self.retry(&format!("the start of {id}"), attempt).await;
    }

    async fn start_order(&self, number: u32) {
        self.start("order", &order_id(number), number).await;
    }

    /// An event that has been accepted is not sent again, so an order whose event is lost never ends.
    async fn approve(&self, number: u32) {
        let id = &order_id(number);
        let attempt = |mut client: Client, is_repeated: bool| async move {
            if is_repeated {
                let state = client.get_orchestration_state(id, true).await?;
                if state.context("it is lost")?.serialized_output.is_some() {
                    return Ok(());
                }
            }
            client.raise_orchestration_event(id, "approved", Some(number.to_string())).await?;
            anyhow::Ok(())
        };
        self.retry(&format!("the event for {id}"), attempt).await;
    }

    async fn output(&self, id: &str) -> String {
        let attempt = |mut client: Client, _: bool| async move {
            let state = client.wait_for_orchestration_completion(id, true, None).await?;
            let state = state.context("it is lost")?;
            ensure!(state.serialized_output.is_some(), "{state:?}");
            anyhow::Ok(state.serialized_output.unwrap_or_default())
        };
        self.retry(&format!("the end of {id}"), attempt).await
    }

    async fn place_order(self: Arc<Self>, number: u32) {
        self.start_order(number).await;
        self.approve(number).await;
    }

    async fn probe(self: Arc<Self>, id: String) -> Duration {
        let began = Instant::now();
        self.start("probe", &id, 0).await;
        self.output(&id).await;
        began.elapsed()
    }
}

fn worker(address: &str, journal: Arc<Journal>) -> TaskHubGrpcWorker {
    let mut worker = TaskHubGrpcWorker::new(address);
    let registry = worker.registry_mut();
    registry.add_named_orchestrator("order", order);
    registry.add_named_orchestrator("part", part);
    registry.add_named_orchestrator("probe", probe);
    registry.add_named_activity("echo", |_, input| async move { Ok(input) });
    registry.add_named_activity("step", move |_, input| {
        let (number, mut results) = progress(input);
        let mut journal = journal.lock().unwrap();
        let inputs = journal.entry(number).or_default();
        inputs.push(results.clone());
        results.push(inputs.len() - 1);
        std::future::ready(Ok(serde_json::to_string(&(number, results)).ok()))
    });
    worker
}

fn progress(json: Option<String>) -> Progress {
    serde_json::from_str(&json.unwrap()).unwrap()
}

/// Returns the data of its event, and the results of its steps.
async fn order(context: OrchestrationContext) -> OrchestratorResult {
    let number: u32 = context.input()?;
    let first = context.call_activity("step", (number, Vec::<usize>::new())).await?;
    let second = context.call_sub_orchestrator("part", progress(first), None).await?;
    context.create_timer(Duration::from_secs((number % TIMER_SECONDS_MAX).into())).await?;
    let approval = context.wait_for_external_event("approved").await?;
    let third = context.call_activity("step", progress(second)).await?;
    let (_, results) = progress(context.call_activity("step", progress(third)).await?);
    Ok(Some(format!("[{}, {results:?}]", approval.unwrap_or_default())))
}

async fn part(context: OrchestrationContext) -> OrchestratorResult {
    let input: Progress = context.input()?;
    context.call_activity("step", input).await
}

async fn probe(context: OrchestrationContext) -> OrchestratorResult {
    context.call_activity("echo", 1).await
}
