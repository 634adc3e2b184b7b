//! Asks the blocks which queues the components of an [`App`] have, and what waits in them.

use crate::{planner::Facts, setup::Setup};
use futures_util::future::{join, join_all, try_join_all};
use outrigger_kernel::{AppName, BoxFuture, Deadline, StorageName, Wall, World, within};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    Blocks, Components, Host, Probe,
    queues::{Backlog, Content, OpenQueue, Place, Queue, Work},
    roles::Search,
};
use std::{future::ready, sync::Arc, time::Duration};

/// How long a system or another runtime has to respond.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before each ping of the runtime's own store, while a request to it is under way.
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// How long external databases are searched at first. Without a suspicion, one that is down or very large holds up no change.
pub(crate) const FIRST_SEARCH: Duration = Duration::from_secs(1);
/// How long a queue has to run empty before it counts as having work, and how often it is looked at meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);

/// The app whose components change.
#[derive(Clone)]
pub struct App<'a> {
    /// The blocks of its runtime.
    pub blocks: &'a Blocks,
    /// Clocks and tasks.
    pub world: &'a dyn World,
    /// Its name.
    pub name: AppName<'a>,
    /// The runtime's own store. Without one, the components that need it report the error.
    pub space: Option<Space>,
    /// Its host, once it has one in this process.
    pub host: Option<&'a Arc<Host>>,
    /// Whether a feed gives it its resources.
    pub is_pod: bool,
    /// Whether the operator accepts that work stays behind.
    pub allows_leftovers: bool,
    /// Whether what may be right is refused too.
    pub is_strict: bool,
}

/// The other runtimes of an app.
pub trait OtherRuntimes: Sync {
    /// Whether there is one.
    fn any_runs(&self) -> BoxFuture<'_, bool>;

    /// Whether there is one, and each says that none of its components has `queue`. Its work was then left behind earlier.
    fn do_without<'a>(&'a self, _queue: &'a Queue) -> BoxFuture<'a, bool> {
        Box::pin(ready(false))
    }

    /// What their reloads would find in `queue`. `None` if they do not say, or if the one who asks has to wait for those reloads.
    fn look_into<'a>(&'a self, _queue: &'a Queue) -> BoxFuture<'a, Option<Work>> {
        Box::pin(ready(None))
    }

    /// Whether they let go of the queue with this `name` and [id](crate::ledger::queue_id), which may be released already.
    fn let_go<'a>(
        &'a self,
        _name: &'a str,
        _id: &'a str,
        is_released: bool,
    ) -> BoxFuture<'a, bool> {
        Box::pin(ready(is_released))
    }
}

/// The store cannot be asked. That is no fault of any resource.
#[derive(Debug, thiserror::Error)]
pub enum Unchecked {
    /// It does not respond.
    #[error("cannot check where the app has its data: the store does not respond")]
    Timeout,
    /// It has failed.
    #[error("cannot check where the app has its data: {0}")]
    Store(#[from] StoreFault),
}

/// What a search has found.
#[derive(Default)]
pub(crate) struct SearchResult {
    /// The setup of the components, with their queues.
    pub(crate) setup: Setup,
    /// The other queues that have, or may have, work.
    pub(crate) backlog: Vec<Backlog>,
    /// Why the backlog lacks the ordered work, if it does. The setup may then lack the stored names of its queues.
    pub(crate) ordered_failure: Option<Unchecked>,
    /// Why it lacks some of the other work, if it does.
    pub(crate) unordered_failure: Option<Unchecked>,
}

impl SearchResult {
    pub(crate) fn is_complete(&self) -> bool {
        self.ordered_failure.is_none() && self.unordered_failure.is_none()
    }
}

impl App<'_> {
    pub(crate) fn storage_name(&self) -> StorageName {
        self.name.into()
    }

    /// The facts that its settings give.
    #[must_use]
    pub fn facts(&self) -> Facts {
        Facts {
            allows_leftovers: self.allows_leftovers,
            is_strict: self.is_strict,
            ..Facts::default()
        }
    }

    /// The queues of `components`, under the names that their settings give.
    #[must_use]
    pub fn open_queues(&self, components: &Components) -> Vec<OpenQueue> {
        let mut queues = Vec::new();
        for block in self.blocks.queues() {
            queues.extend(block.open_queues(self.name, self.space.as_ref(), components));
        }
        queues
    }

    /// Gives `queues` the names under which they are stored. If it fails, it has changed none.
    pub(crate) async fn resolve_names(&self, queues: &mut [OpenQueue]) -> Result<(), Unchecked> {
        let lookups = Vec::from_iter(queues.iter().map(|open| open.carrier.stored_name()));
        let names = self.ask(try_join_all(lookups)).await?;
        for (open, name) in queues.iter_mut().zip(names) {
            if let Some(name) = name {
                open.queue.name = name;
            }
        }
        Ok(())
    }

    /// Searches the stores for work that none of `components` passes on. `timeout` is only for external systems.
    pub(crate) async fn search(&self, components: &Components, timeout: Duration) -> SearchResult {
        let mut queues = self.open_queues(components);
        let mut found = SearchResult::default();
        if let Some(space) = &self.space {
            let search = Search {
                space,
                app: self.name,
                host: self.host,
                components,
                open: &without_carriers(&queues),
                timeout,
            };

            let mut unordered = Vec::new();
            for block in self.blocks.queues() {
                unordered.push(self.ask(block.search_unordered(search)));
            }

            let ordered = self.search_ordered(search, &mut queues);
            let (ordered, unordered) = join(ordered, join_all(unordered)).await;
            match ordered {
                Ok(backlog) => found.backlog = backlog,
                Err(failure) => found.ordered_failure = Some(failure),
            }
            for answer in unordered {
                match answer {
                    Ok(backlog) => found.backlog.extend(backlog),
                    Err(failure) => found.unordered_failure = Some(failure),
                }
            }
        }
        found.setup = Setup::of(components).with_queues(&queues);
        found
    }

    async fn search_ordered(
        &self,
        search: Search<'_>,
        queues: &mut [OpenQueue],
    ) -> Result<Vec<Backlog>, Unchecked> {
        // Without its stored name, an inherited queue would seem to be left behind.
        self.resolve_names(queues).await?;
        let open = without_carriers(queues);
        let mut searches = Vec::new();
        for block in self.blocks.queues() {
            searches.push(block.search_ordered(Search { open: &open, ..search }));
        }
        Ok(self.ask(try_join_all(searches)).await?.concat())
    }

    /// Waits for a `read` of the runtime's own store, [while that responds](Self::while_store_responds).
    pub(crate) async fn ask<T>(
        &self,
        read: impl Future<Output = Result<T, StoreFault>>,
    ) -> Result<T, Unchecked> {
        Ok(self.while_store_responds(read).await??)
    }

    /// Waits for `reads` of the runtime's own store, however long they take. A timeout would give a change another verdict on a
    /// busy machine, or with a large store. Pings tell such a store from one that is down.
    ///
    /// # Errors
    /// If the store has not responded to a ping for [`RESPONSE_TIMEOUT`].
    pub async fn while_store_responds<T>(
        &self,
        reads: impl Future<Output = T>,
    ) -> Result<T, Unchecked> {
        tokio::select! {
            biased;
            response = Box::pin(reads) => Ok(response),
            () = Box::pin(self.until_store_is_down()) => Err(Unchecked::Timeout),
        }
    }

    async fn until_store_is_down(&self) {
        let Some(space) = &self.space else { return self.world.sleep(RESPONSE_TIMEOUT).await };
        loop {
            self.world.sleep(PING_INTERVAL).await;
            let pinging = async {
                while space.ping().await.is_err() {
                    self.world.sleep(PING_INTERVAL).await;
                }
            };

            // A store in this process can only be slow. If it has failed, the reads say so.
            let is_silent = within(self.world, self.response_deadline(), pinging).await.is_err();
            if is_silent && space.can_be_unavailable() {
                return;
            }
        }
    }

    /// Until when a system that is asked now has to respond.
    pub(crate) fn response_deadline(&self) -> Deadline {
        Deadline::after(self.world, RESPONSE_TIMEOUT)
    }
}

fn without_carriers(queues: &[OpenQueue]) -> Vec<Queue> {
    queues.iter().map(|open| open.queue.clone()).collect()
}

/// Gives the work that is in `queue` now a moment to leave it. Returns what is left of that work.
pub(crate) async fn drain(app: &App<'_>, open: &OpenQueue) -> Work {
    let world = app.world;
    let began = world.wall();
    let deadline = Deadline::after(world, DRAIN_TIMEOUT);
    // Every other queue is in the runtime's own store, wherever its work goes.
    let is_external = matches!(open.queue.content, Content::Outbox(Place::External(_)));
    loop {
        let work = if is_external {
            work_from(world, open, began).await
        } else {
            let looking = app.while_store_responds(open.carrier.work_from(began));
            looking.await.unwrap_or(Work::Unreachable)
        };
        if work != Work::Attended || deadline.expired(world.mono()) {
            return work;
        }
        world.sleep(DRAIN_INTERVAL).await;
    }
}

pub(crate) async fn work_from(world: &dyn World, queue: &OpenQueue, time: Wall) -> Work {
    let deadline = Deadline::after(world, RESPONSE_TIMEOUT);
    within(world, deadline, queue.carrier.work_from(time)).await.unwrap_or(Work::Unreachable)
}

/// Why the system of a component counts as down.
#[derive(Debug, thiserror::Error)]
pub enum PingError {
    /// It is silent.
    #[error("it has not answered in time")]
    Timeout,
    /// Its connector has reported this.
    #[error("{0}")]
    Failed(String),
}

/// Whether the system of a component responds. A component without a probe needs no other system.
///
/// # Errors
/// If it does not.
pub async fn ping(world: &dyn World, probe: Option<&Probe>) -> Result<(), PingError> {
    let Some(probe) = probe else { return Ok(()) };
    let answer = within(world, Deadline::after(world, RESPONSE_TIMEOUT), probe.ping()).await;
    answer.map_err(|_| PingError::Timeout)?.map_err(PingError::Failed)
}
