//! Asks the blocks which queues the components of an [`App`] have, and what waits in them.

use crate::{planner::Facts, setup::Setup};
use futures_util::future::join_all;
use outrigger_kernel::{AppName, BoxFuture, Deadline, Wall, World, within};
use outrigger_keyspace::Space;
use outrigger_server::{
    Blocks, Components, Host, Probe,
    queues::{Backlog, OpenQueue, Work},
    roles::Search,
};
use std::{future::ready, sync::Arc, time::Duration};

/// How long a system has to respond.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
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

/// How long a search may take.
#[derive(Clone, Copy)]
pub(crate) struct Timeouts {
    /// For external systems.
    pub(crate) external: Duration,
    /// For the whole answer of a block.
    pub(crate) whole: Duration,
}

impl Timeouts {
    /// The time that a block needs beyond its search, to return what it has found.
    const MARGIN: Duration = Duration::from_millis(250);

    pub(crate) const fn of(external: Duration) -> Self {
        Self { external, whole: external.saturating_add(Self::MARGIN) }
    }
}

/// What a search has found.
pub(crate) struct Found {
    /// The setup of the components, with their queues.
    pub(crate) setup: Setup,
    /// The other queues that have, or may have, work.
    pub(crate) backlog: Vec<Backlog>,
    /// Whether every block has answered.
    pub(crate) is_complete: bool,
}

impl App<'_> {
    /// The facts that its settings give.
    #[must_use]
    pub fn facts(&self) -> Facts {
        Facts {
            allows_leftovers: self.allows_leftovers,
            is_strict: self.is_strict,
            ..Facts::default()
        }
    }

    /// The queues of `components`.
    pub async fn open_queues(&self, components: &Components) -> Vec<OpenQueue> {
        let mut all = Vec::new();
        for block in self.blocks.queues() {
            all.extend(block.open_queues(self.name, self.space.as_ref(), components).await);
        }
        all
    }

    /// The setup of `components` with their queues, and what passes the work of those on.
    pub(crate) async fn setup(&self, components: &Components) -> (Setup, Vec<OpenQueue>) {
        let mut setup = Setup::of(components);
        let queues = self.open_queues(components).await;
        for open in &queues {
            let record = setup.records.entry(open.component.clone()).or_default();
            record.queues.push(open.queue.clone());
        }
        (setup, queues)
    }

    /// Searches the stores for work that none of `components` passes on.
    pub(crate) async fn search(&self, components: &Components, timeouts: Timeouts) -> Found {
        let (setup, queues) = self.setup(components).await;
        let mut found = Found { setup, backlog: Vec::new(), is_complete: true };
        let Some(space) = &self.space else { return found };
        let open = Vec::from_iter(queues.into_iter().map(|open| open.queue));
        let search = Search {
            space,
            app: self.name,
            host: self.host,
            components,
            open: &open,
            deadline: Deadline::after(self.world, timeouts.external),
        };
        let deadline = Deadline::after(self.world, timeouts.whole);
        let mut searches = Vec::new();
        for block in self.blocks.queues() {
            searches.push(within(self.world, deadline, block.search(search)));
        }
        for answer in join_all(searches).await {
            match answer {
                Ok(Ok(backlog)) => found.backlog.extend(backlog),
                Ok(Err(_)) | Err(_) => found.is_complete = false,
            }
        }
        found
    }
}

/// Gives the work that is in `queue` now a moment to leave it. Returns what is left of that work.
pub(crate) async fn drain(world: &dyn World, queue: &OpenQueue) -> Work {
    let began = world.wall();
    let deadline = Deadline::after(world, DRAIN_TIMEOUT);
    loop {
        let work = work_from(world, queue, began).await;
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

/// Whether the system of a component responds. A component without a probe needs no other system.
///
/// # Errors
/// Why it does not, in the words of its connector.
pub async fn ping(world: &dyn World, probe: Option<&Probe>) -> Result<(), String> {
    let Some(probe) = probe else { return Ok(()) };
    let answer = within(world, Deadline::after(world, RESPONSE_TIMEOUT), probe.ping()).await;
    answer.unwrap_or_else(|_| Err("it has not answered in time".to_owned()))
}
