//! A key space at the other end of the simulated network: one node holds the engine, every other passes its calls on.
//!
//! ```text
//!   KeySpace for Remote --ask, again while nothing comes--> the holder's process: the engine
//!                       <------------answer---------------- (each way lost, late, twice or cut, as the network has it)
//! ```
//!
//! - Every commit has a name, so asking again does no harm. Where no answer comes at all, its outcome is unknown.
//! - What is committed outlives the holder's process, and nothing else of it does. What was under way ends, and so do
//!   snapshots.
//! - A watch tells of what changed since it was made, not sooner than the network can, and no more often than it must.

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

/// How long what was heard of the holder's time counts for more than what is heard later and says less. An answer may have been under
/// way for long; but by what was heard long ago a clock that runs fast would be further ahead with every second.
const HEARD_COUNTS: Duration = Duration::from_millis(500);
/// How long the holder lets a question for news rest before it says that there are none.
const NEWS_WITHIN: Duration = Duration::from_millis(400);

/// How clients of the key space behave.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientSettings {
    /// How often a question is asked again.
    pub(crate) again: u32,
    /// How long an answer is waited for, each time.
    pub(crate) timeout: Duration,
    /// How long the holder takes for a commit, half of it before it counts.
    pub(crate) service: Duration,
    /// Whether lifetimes are counted by the node's own clock, as among processes of one machine; else by the holder's, as far
    /// as it is known.
    pub(crate) own_clocks: bool,
}

/// The key space as one process has it.
pub(crate) struct Remote(Arc<Link>);

struct Link {
    process: Arc<Process>,
    holder: Arc<Holder>,
    client: ClientSettings,
    /// A time of the holder's that was heard of, and when.
    heard: Mutex<(Wall, Mono)>,
}

/// What the holder is to do; done again if it is asked again.
type Work<T> = Arc<dyn Fn(Arc<Process>) -> BoxFuture<'static, T> + Send + Sync>;

/// A view, and the process that has it.
type Pinned = (Arc<dyn Snapshot>, Arc<Process>);

impl Remote {
    pub(crate) fn new(
        process: Arc<Process>,
        holder: &Arc<Holder>,
        client: ClientSettings,
    ) -> Arc<Self> {
        let heard = Mutex::new((holder.now(), process.mono()));
        let holder = Arc::clone(holder);
        Arc::new(Self(Arc::new(Link { process, holder, client, heard })))
    }
}

impl Link {
    /// Asks the holder until there is an answer, or the attempts are used up.
    async fn call<T: Clone + Send + Sync + 'static>(
        self: &Arc<Self>,
        what: &'static str,
        work: Work<T>,
    ) -> Option<T> {
        let (answered, mut answer) = oneshot::channel();
        let answered = Arc::new(Mutex::new(Some(answered)));
        for _ in 0..=self.client.again {
            self.ask(what, &work, &answered);
            let world = &*self.process;
            let deadline = Deadline::after(world, self.client.timeout);
            if let Ok(answer) = within(world, deadline, &mut answer).await {
                return answer.ok();
            }
        }
        None
    }

    fn ask<T: Clone + Send + Sync + 'static>(
        self: &Arc<Self>,
        what: &'static str,
        work: &Work<T>,
        answered: &Arc<Mutex<Option<oneshot::Sender<T>>>>,
    ) {
        let (line, work, answered) = (Arc::clone(self), Arc::clone(work), Arc::clone(answered));
        let serve = move || {
            let (line, work, answered) = (Arc::clone(&line), Arc::clone(&work), answered.clone());
            let serving = line.holder.node.process();
            let process = Arc::clone(&serving);
            let task = async move {
                let out = work(Arc::clone(&serving)).await;
                let time = line.holder.now();
                serving.send(&line.process.node(), "answer", move || {
                    line.hear(time);
                    let waiting = locked(&answered).take();
                    // The client may have gone.
                    let _heard = waiting.map(|waiting| waiting.send(out.clone()));
                });
            };
            drop(process.spawn("serve", Box::pin(task)));
        };
        self.process.send(&self.holder.node, what, serve);
    }

    fn hear(&self, time: Wall) {
        let (mono, estimate) = (self.process.mono(), self.estimate());
        let mut heard = locked(&self.heard);
        if time >= estimate || mono.since(heard.1) > HEARD_COUNTS {
            *heard = (time, mono);
        }
    }

    /// What time it is at the holder, at least (but for drift).
    fn estimate(&self) -> Wall {
        let (time, heard_at) = *locked(&self.heard);
        time.plus(self.process.mono().since(heard_at))
    }
}

fn no_answer() -> ReadError {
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
            let (view, serving) = self.0.call("snapshot", work).await.ok_or_else(no_answer)??;
            Ok(Arc::new(View { line: Arc::clone(&self.0), view, serving }) as _)
        })
    }

    fn commit(
        &self,
        mut transaction: Transaction,
    ) -> BoxFuture<'_, Result<Committed, CommitError>> {
        let world = &*self.0.process;
        transaction.id.get_or_insert_with(|| CommitId::random(world));
        let (engine, service) = (Arc::clone(&self.0.holder), self.0.client.service);
        let work: Work<Result<Committed, CommitError>> = Arc::new(move |serving| {
            let (engine, transaction) = (Arc::clone(&engine), transaction.clone());
            Box::pin(async move {
                serving.sleep(service / 2).await;
                let answer = engine.commit(transaction).await;
                serving.sleep(service / 2).await;
                answer
            })
        });
        Box::pin(async move {
            let lost = || CommitError::Unknown("the holder does not answer".to_owned());
            self.0.call("commit", work).await.ok_or_else(lost)?
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        // Made where the engine is, at this very moment: what comes between this and the next look is never told twice.
        let watch_state = WatchState { watch: self.0.holder.watch(range), latest: 0 };
        let watch_state = Arc::new(tokio::sync::Mutex::new(watch_state));
        Watch::new(0, Box::new(Notification { line: Arc::clone(&self.0), watch_state }))
    }

    fn now(&self) -> Wall {
        if self.0.client.own_clocks {
            self.0.process.wall().max(locked(&self.0.heard).0)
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

/// A view that the holder's process has; it ends with it.
struct View {
    line: Arc<Link>,
    view: Arc<dyn Snapshot>,
    serving: Arc<Process>,
}

impl View {
    async fn read<T: Clone + Send + Sync + 'static>(
        &self,
        look: impl Fn(Arc<dyn Snapshot>) -> BoxFuture<'static, Result<T, ReadError>>
        + Send
        + Sync
        + 'static,
    ) -> Result<T, ReadError> {
        let (view, had_by) = (Arc::clone(&self.view), Arc::clone(&self.serving));
        let work: Work<Result<T, ReadError>> = Arc::new(move |_| {
            if had_by.runs() {
                return look(Arc::clone(&view));
            }
            let gone = "the view has ended with the process that had it; read again".to_owned();
            Box::pin(async move { Err(ReadError::Unavailable(gone)) })
        });
        self.line.call("read", work).await.ok_or_else(no_answer)?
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

/// What the holder knows of a watch.
struct WatchState {
    watch: Watch,
    latest: u64,
}

struct Notification {
    line: Arc<Link>,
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
                    let deadline = Deadline::after(&*serving, NEWS_WITHIN);
                    let changed = within(&*serving, deadline, watch_state.watch.changed()).await;
                    watch_state.latest = changed.unwrap_or(watch_state.latest);
                }
                (watch_state.latest > seen).then_some(watch_state.latest)
            })
        });
        Box::pin(async move {
            loop {
                if let Some(Some(revision)) = self.line.call("news", Arc::clone(&work)).await {
                    return revision;
                }
            }
        })
    }
}
