//! A key space at the other end of the simulated network: one node holds the engine, every other passes its calls on.
//!
//! ```text
//!   KeySpace for Remote --ask, again while nothing comes--> the holder's process: the engine
//!                       <------------answer---------------- (each way lost, late, twice or cut, as the network has it)
//! ```
//!
//! - Every commit has an id, so a retry is harmless. If no response arrives at all, the outcome is unknown.
//! - Only committed data outlives the holder's process. Requests in progress and snapshots end with it.
//! - A watch reports the changes since its creation, no sooner than the network allows, and no more often than
//!   necessary.

use crate::{cluster::locked, holder::Holder};
use outrigger_kernel::{BoxFuture, Deadline, Mono, Wall, World, within};
use outrigger_keyspace::{
    CommitError, CommitId, Committed, Direction, KeyRange, KeySpace, Level, Page, ReadError,
    Snapshot, Status, Transaction, Value, Watch, WatchSource,
};
use outrigger_sim::simulation::Process;
use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::oneshot;

/// How long a sample of the holder's time outranks later samples that are behind it. A response may have been delayed
/// for long; but with an old sample, a clock that runs fast would get further ahead every second.
const TIME_SAMPLE_TTL: Duration = Duration::from_millis(500);
/// How long the holder keeps a watch poll open before it responds that nothing has changed.
const WATCH_POLL_TIMEOUT: Duration = Duration::from_millis(400);

/// How clients of the key space behave.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientSettings {
    /// The number of retries of a request.
    pub(crate) retries: u32,
    /// The timeout of each attempt.
    pub(crate) timeout: Duration,
    /// The holder's service time for a commit, half of it before the commit takes effect.
    pub(crate) service: Duration,
    /// Whether lifetimes are measured by the node's own clock, as among processes of one machine; otherwise by its
    /// estimate of the holder's clock.
    pub(crate) own_clocks: bool,
}

/// One process's client of the key space.
pub(crate) struct Remote(Arc<Link>);

struct Link {
    process: Arc<Process>,
    holder: Arc<Holder>,
    client: ClientSettings,
    /// The last sample of the holder's time, and when it was received.
    time_sample: Mutex<(Wall, Mono)>,
}

/// The work of a request on the holder; it runs again for each retry.
type Work<T> = Arc<dyn Fn(Arc<Process>) -> BoxFuture<'static, T> + Send + Sync>;

/// A snapshot, and the process that holds it.
type Pinned = (Arc<dyn Snapshot>, Arc<Process>);

impl Remote {
    pub(crate) fn new(
        process: Arc<Process>,
        holder: &Arc<Holder>,
        client: ClientSettings,
    ) -> Arc<Self> {
        let time_sample = Mutex::new((holder.now(), process.mono()));
        let holder = Arc::clone(holder);
        Arc::new(Self(Arc::new(Link { process, holder, client, time_sample })))
    }
}

impl Link {
    /// Sends a request until a response arrives, or the attempts are used up.
    async fn call<T: Clone + Send + Sync + 'static>(
        self: &Arc<Self>,
        what: &'static str,
        work: Work<T>,
    ) -> Option<T> {
        let (sender, mut response) = oneshot::channel();
        let sender = Arc::new(Mutex::new(Some(sender)));
        for _ in 0..=self.client.retries {
            self.send_request(what, &work, &sender);
            let world = &*self.process;
            let deadline = Deadline::after(world, self.client.timeout);
            if let Ok(response) = within(world, deadline, &mut response).await {
                return response.ok();
            }
        }
        None
    }

    fn send_request<T: Clone + Send + Sync + 'static>(
        self: &Arc<Self>,
        what: &'static str,
        work: &Work<T>,
        sender: &Arc<Mutex<Option<oneshot::Sender<T>>>>,
    ) {
        let link = Arc::clone(self);
        let work = Arc::clone(work);
        let sender = Arc::clone(sender);
        let serve = move || {
            let link = Arc::clone(&link);
            let work = Arc::clone(&work);
            let sender = sender.clone();
            let serving = link.holder.node.process();
            let process = Arc::clone(&serving);
            let task = async move {
                let out = work(Arc::clone(&serving)).await;
                let time = link.holder.now();
                serving.send(&link.process.node(), "answer", move || {
                    link.observe_time(time);
                    let waiting = locked(&sender).take();
                    // The client may have gone.
                    let _sent = waiting.map(|waiting| waiting.send(out.clone()));
                });
            };
            drop(process.spawn("serve", Box::pin(task)));
        };
        self.process.send(&self.holder.node, what, serve);
    }

    fn observe_time(&self, time: Wall) {
        let mono = self.process.mono();
        let estimate = self.estimate();
        let mut time_sample = locked(&self.time_sample);
        if time >= estimate || mono.since(time_sample.1) > TIME_SAMPLE_TTL {
            *time_sample = (time, mono);
        }
    }

    /// A lower bound of the holder's time, apart from drift.
    fn estimate(&self) -> Wall {
        let (time, sampled_at) = *locked(&self.time_sample);
        time.plus(self.process.mono().since(sampled_at))
    }
}

fn no_response() -> ReadError {
    ReadError::Unavailable("the holder does not answer".to_owned())
}

impl KeySpace for Remote {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.0.holder);
            let work: Work<Result<Pinned, ReadError>> = Arc::new(move |serving| {
                let engine = Arc::clone(&engine);
                Box::pin(async move { Ok((engine.snapshot(level).await?, serving)) })
            });
            let (view, serving) = self.0.call("snapshot", work).await.ok_or_else(no_response)??;
            Ok(Arc::new(View { link: Arc::clone(&self.0), view, serving }) as _)
        })
    }

    fn commit(
        &self,
        mut transaction: Transaction,
    ) -> BoxFuture<'_, Result<Committed, CommitError>> {
        let world = &*self.0.process;
        transaction.id.get_or_insert_with(|| CommitId::random(world));
        let engine = Arc::clone(&self.0.holder);
        let service = self.0.client.service;
        let work: Work<Result<Committed, CommitError>> = Arc::new(move |serving| {
            let engine = Arc::clone(&engine);
            let transaction = transaction.clone();
            Box::pin(async move {
                serving.sleep(service / 2).await;
                let response = engine.commit(transaction).await;
                serving.sleep(service / 2).await;
                response
            })
        });

        Box::pin(async move {
            let lost = || CommitError::Unknown("the holder does not answer".to_owned());
            self.0.call("commit", work).await.ok_or_else(lost)?
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        // Created on the engine immediately, so that a change before the next read is never reported twice.
        let watch_state = WatchState { watch: self.0.holder.watch(range), latest: 0 };
        let watch_state = Arc::new(tokio::sync::Mutex::new(watch_state));
        Watch::new(0, Box::new(Notification { link: Arc::clone(&self.0), watch_state }))
    }

    fn now(&self) -> Wall {
        if self.0.client.own_clocks {
            self.0.process.wall().max(locked(&self.0.time_sample).0)
        } else {
            self.0.estimate()
        }
    }

    fn status(&self) -> Status {
        Status { engine: "simulated", durable: true, ..self.0.holder.status() }
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.0.holder.checkpoint(target)
    }
}

/// A snapshot in the holder's process; it ends with that process.
struct View {
    link: Arc<Link>,
    view: Arc<dyn Snapshot>,
    serving: Arc<Process>,
}

impl View {
    async fn read<T: Clone + Send + Sync + 'static>(
        &self,
        operation: impl Fn(Arc<dyn Snapshot>) -> BoxFuture<'static, Result<T, ReadError>>
        + Send
        + Sync
        + 'static,
    ) -> Result<T, ReadError> {
        let view = Arc::clone(&self.view);
        let owner = Arc::clone(&self.serving);
        let work: Work<Result<T, ReadError>> = Arc::new(move |_| {
            if owner.runs() {
                return operation(Arc::clone(&view));
            }
            let gone = "the view has ended with the process that had it; read again".to_owned();
            Box::pin(async move { Err(ReadError::Unavailable(gone)) })
        });
        self.link.call("read", work).await.ok_or_else(no_response)?
    }
}

impl Snapshot for View {
    fn revision(&self) -> u64 {
        self.view.revision()
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        let key = bytes::Bytes::copy_from_slice(key);
        Box::pin(self.read(move |view| {
            let key = key.clone();
            Box::pin(async move { view.get(&key).await })
        }))
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [bytes::Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        let keys = keys.to_vec();
        Box::pin(self.read(move |view| {
            let keys = keys.clone();
            Box::pin(async move { view.get_many(&keys).await })
        }))
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        let range = range.clone();
        Box::pin(self.read(move |view| {
            let range = range.clone();
            Box::pin(async move { view.scan(&range, limit, direction).await })
        }))
    }
}

/// The holder's state of a watch.
struct WatchState {
    watch: Watch,
    latest: u64,
}

struct Notification {
    link: Arc<Link>,
    watch_state: Arc<tokio::sync::Mutex<WatchState>>,
}

impl WatchSource for Notification {
    fn newer_than(&mut self, seen: u64) -> BoxFuture<'_, u64> {
        let watch_state = Arc::clone(&self.watch_state);
        let work: Work<Option<u64>> = Arc::new(move |serving| {
            let watch_state = Arc::clone(&watch_state);
            Box::pin(async move {
                let mut watch_state = watch_state.lock().await;
                if watch_state.latest <= seen {
                    let deadline = Deadline::after(&*serving, WATCH_POLL_TIMEOUT);
                    let changed = within(&*serving, deadline, watch_state.watch.changed()).await;
                    watch_state.latest = changed.unwrap_or(watch_state.latest);
                }
                (watch_state.latest > seen).then_some(watch_state.latest)
            })
        });

        Box::pin(async move {
            loop {
                if let Some(Some(revision)) = self.link.call("news", Arc::clone(&work)).await {
                    return revision;
                }
            }
        })
    }
}
