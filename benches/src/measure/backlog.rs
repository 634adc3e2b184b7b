//! Does a backlog of workflow instances cost memory? The highest resident memory of a new runtime, in four situations.

use crate::{
    process::{Folder, Server, outrigger_grpc, part},
    report::Figure,
    store::runtime,
};
use anyhow::{Context, Result, ensure};
use dapr_durabletask::{
    client::TaskHubGrpcClient, task::OrchestrationContext, worker::TaskHubGrpcWorker,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use outrigger_proto::workflows::{
    ActivityResponse, CompleteWorkflowAction, GetWorkItemsRequest, OrchestrationStatus,
    ScheduleTaskAction, WorkItem, WorkflowAction, WorkflowResponse, history_event::EventType,
    task_hub_sidecar_service_client::TaskHubSidecarServiceClient, work_item::Request,
    workflow_action::WorkflowActionType,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::{runtime::Runtime, sync::watch};
use tonic::transport::Channel;

const LARGE_BYTES: usize = 3_000_000;
/// How many activities may run at once where they are limited.
const LIMIT: u64 = 10;
/// A backlog that has not moved for this long is stuck.
const STUCK: Duration = Duration::from_secs(60);

pub(crate) fn run() -> Result<Vec<Figure>> {
    let count = part(100_000);
    let small = |situation: &str, bytes: u64| {
        let question = format!("{count} instances {situation}: highest resident memory");
        let figure = Figure::new(&question, format!("{} MB", bytes / 1_000_000));
        figure.goal("under 200 MB", bytes < 200_000_000)
    };
    Ok(vec![
        small("that wait for an event, with a worker", waiting(count)?),
        small("that are pending when a worker connects", pending(count)?),
        small(&format!("whose activities queue behind a limit of {LIMIT}"), queued(count)?),
    ])
}

fn waiting(count: u64) -> Result<u64> {
    let backlog = Backlog::new("{}")?;
    backlog.connect_sdk();
    backlog.start("waits", count, "0")?;
    backlog.reach(&backlog.counts.begun, count)?;
    backlog.peak_bytes()
}

fn pending(count: u64) -> Result<u64> {
    let backlog = Backlog::new("{}")?;
    backlog.start("waits", count, "0")?;
    backlog.connect_sdk();
    backlog.reach(&backlog.counts.begun, count)?;
    backlog.peak_bytes()
}

/// No activity returns before all are queued; then they are worked off.
fn queued(count: u64) -> Result<u64> {
    let backlog = Backlog::new(&format!("{{maxConcurrentActivityInvocations: {LIMIT}}}"))?;
    let release = backlog.connect_sdk();
    backlog.start("calls", count, "0")?;
    backlog.reach(&backlog.counts.begun, count)?;
    let running = backlog.counts.activities.load(Relaxed);
    ensure!(running <= LIMIT, "{running} activities run at once");
    release.send_replace(true);
    backlog.finish(count)
}

pub(crate) fn large() -> Result<Vec<Figure>> {
    let count = part(1_000);
    let backlog = Backlog::new("{}")?;
    backlog.start("calls", count, &format!("\"{}\"", "x".repeat(LARGE_BYTES - 2)))?;
    let begun = Instant::now();
    let worker = work(backlog.channel.clone(), backlog.counts.clone());
    drop(backlog.runtime.spawn(async {
        worker.await.unwrap_or_else(|error| eprintln!("the worker has ended: {error:#}"));
    }));
    let bytes = backlog.finish(count)?;
    let question = format!("{count} pending instances of 3 MB worked off: highest resident memory");
    let figure = Figure::new(&question, format!("{} MiB, in {:.0?}", bytes >> 20, begun.elapsed()));
    Ok(vec![figure.goal("under 1 GiB", bytes < 1 << 30)])
}

/// What the worker has seen.
#[derive(Default)]
struct Counts {
    begun: AtomicU64,
    activities: AtomicU64,
    ended: AtomicU64,
}

/// A runtime that has no worker at first.
struct Backlog {
    runtime: Runtime,
    server: Server,
    address: String,
    channel: Channel,
    counts: Arc<Counts>,
    _home: Folder,
}

impl Backlog {
    /// `settings` is `spec.workflow` of its configuration.
    fn new(settings: &str) -> Result<Self> {
        let runtime = runtime()?;
        let home = Folder::new()?;
        let head = "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {name: flows}";
        home.write("config.yaml", &format!("{head}\nspec: {{workflow: {settings}}}\n"))?;
        let flags = ["--app-id", "flows", "--config", "config.yaml"];
        let (server, grpc) = outrigger_grpc(&home, &flags)?;
        let address = format!("http://127.0.0.1:{grpc}");
        let channel = runtime.block_on(Channel::from_shared(address.clone())?.connect())?;
        Ok(Self { runtime, server, address, channel, counts: Arc::default(), _home: home })
    }

    /// Starts `count` instances, 64 at a time, or 4 if they are large.
    fn start(&self, name: &str, count: u64, input: &str) -> Result<()> {
        let one = async |_| {
            let mut client = TaskHubGrpcClient::from_channel(self.channel.clone());
            client
                .schedule_new_orchestration(name, Some(input.to_owned()), None, None)
                .await
                .map(drop)
        };
        let at_once = if input.len() < LARGE_BYTES { 64 } else { 4 };
        let all = stream::iter(0..count).map(one).buffer_unordered(at_once).try_collect();
        self.runtime.block_on(all).with_context(|| self.server.log())
    }

    /// Connects a worker of the official SDK. Its activities return when `true` has been sent.
    fn connect_sdk(&self) -> watch::Sender<bool> {
        let (release, released) = watch::channel(false);
        let mut worker = TaskHubGrpcWorker::new(&self.address);
        for name in ["waits", "calls"] {
            let counts = self.counts.clone();
            let workflow = move |context: OrchestrationContext| {
                let counts = counts.clone();
                async move {
                    counts.begun.fetch_add(u64::from(!context.is_replaying()), Relaxed);
                    match name {
                        "waits" => context.wait_for_external_event("never").await?,
                        _ => context.call_activity("held", ()).await?,
                    };
                    counts.ended.fetch_add(1, Relaxed);
                    Ok(None)
                }
            };
            worker.registry_mut().add_named_orchestrator(name, workflow);
        }
        let counts = self.counts.clone();
        worker.registry_mut().add_named_activity("held", move |_, _| {
            counts.activities.fetch_add(1, Relaxed);
            let mut released = released.clone();
            async move {
                drop(released.wait_for(|released| *released).await);
                Ok(None)
            }
        });
        drop(self.runtime.spawn(async move { worker.start(Default::default()).await }));
        release
    }

    /// Waits until `counter` is at `count`.
    fn reach(&self, counter: &AtomicU64, count: u64) -> Result<()> {
        let progress = || counter.load(Relaxed) + self.counts.activities.load(Relaxed);
        let mut seen = 0;
        let mut since = Instant::now();
        while counter.load(Relaxed) < count {
            if progress() > seen {
                (seen, since) = (progress(), Instant::now());
            }
            ensure!(
                since.elapsed() < STUCK,
                "stuck at {counter:?} of {count}: {}",
                self.server.log()
            );
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Waits until all instances have ended, each after one start of its activity. Returns the highest memory.
    fn finish(&self, count: u64) -> Result<u64> {
        self.reach(&self.counts.ended, count)?;
        let bytes = self.peak_bytes()?;
        let activities = self.counts.activities.load(Relaxed);
        ensure!(activities == count, "{count} activities started {activities} times");
        Ok(bytes)
    }

    fn peak_bytes(&self) -> Result<u64> {
        // The last turns are still being stored.
        thread::sleep(Duration::from_secs(1));
        Ok(self.server.status("VmHWM")? * 1_024)
    }
}

/// A worker whose workflow passes its input to an activity. It speaks the protocol itself: such a history has the input
/// twice, and the SDK for Rust accepts no message of more than 4 MiB.
async fn work(channel: Channel, counts: Arc<Counts>) -> Result<()> {
    let mut client = TaskHubSidecarServiceClient::new(channel).max_decoding_message_size(16 << 20);
    let items = client.get_work_items(GetWorkItemsRequest::default()).await?.into_inner();
    let items = items.map_err(anyhow::Error::from);
    // Like the SDKs, it logs a refused answer and goes on.
    let one = async |item| {
        answer(client.clone(), item, &counts).await.unwrap_or_else(|error| eprintln!("{error:#}"));
        Ok(())
    };
    items.try_for_each_concurrent(None, one).await
}

async fn answer(
    mut client: TaskHubSidecarServiceClient<Channel>,
    WorkItem { request, completion_token }: WorkItem,
    counts: &Counts,
) -> Result<()> {
    match request {
        Some(Request::ActivityRequest(task)) => {
            ensure!(task.input.is_some_and(|input| input.len() == LARGE_BYTES), "a wrong input");
            counts.activities.fetch_add(1, Relaxed);
            let instance_id = task.workflow_instance.context("no instance")?.instance_id;
            let task_id = task.task_id;
            let done =
                ActivityResponse { instance_id, task_id, completion_token, ..Default::default() };
            client.complete_activity_task(done).await?;
        }
        Some(Request::WorkflowRequest(turn)) => {
            let events = turn.new_events.into_iter().filter_map(|event| event.event_type);
            let actions: Vec<_> = events.filter_map(action_after).collect();
            let ends = actions.iter().any(|action| action.id == 1);
            let instance_id = turn.instance_id;
            let done =
                WorkflowResponse { instance_id, actions, completion_token, ..Default::default() };
            client.complete_workflow_task(done).await?;
            counts.ended.fetch_add(u64::from(ends), Relaxed);
        }
        _ => {}
    }
    Ok(())
}

fn action_after(event: EventType) -> Option<WorkflowAction> {
    let (id, action) = match event {
        EventType::ExecutionStarted(started) => {
            let name = "measure".to_owned();
            let input = started.input;
            (
                0,
                WorkflowActionType::ScheduleTask(ScheduleTaskAction {
                    name,
                    input,
                    ..Default::default()
                }),
            )
        }
        EventType::TaskCompleted(_) => {
            let workflow_status = OrchestrationStatus::Completed.into();
            let end = CompleteWorkflowAction { workflow_status, ..Default::default() };
            (1, WorkflowActionType::CompleteWorkflow(end))
        }
        _ => return None,
    };
    Some(WorkflowAction { id, router: None, workflow_action_type: Some(action) })
}
