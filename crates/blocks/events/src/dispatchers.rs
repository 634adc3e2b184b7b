//! The dispatchers that run in this process, by topic and group.
//!
//! Starting one, ending one and closing the broker all take the same lock. So no command is left in the queue of a dispatcher that has
//! ended, and none starts after the broker is closed.

use crate::{
    counters::Counters,
    delivery::{Command, CommandSender, SETTLING_MAX, commands},
    patterns::TopicSelection,
};
use outrigger_kernel::{Deadline, TaskHandle, World, within};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc::UnboundedReceiver, oneshot};

/// Topic and group.
pub(crate) type GroupName = (Arc<str>, Arc<str>);

/// The dispatchers of one broker.
pub(crate) struct Dispatchers {
    running: Mutex<HashMap<GroupName, RunningDispatcher>>,
    /// Changed under the lock of `running`.
    closed: AtomicBool,
    /// See [`crate::BrokerSettings::keeps_without_subscribers`].
    keeps_without_subscribers: bool,
    /// The topics that get a dispatcher as soon as they appear.
    expected: Mutex<Vec<Weak<TopicSelection>>>,
}

/// A dispatcher that was started.
struct RunningDispatcher {
    commands: CommandSender,
    counters: Arc<Counters>,
    task: TaskHandle,
}

impl Dispatchers {
    pub(crate) fn new(keeps_without_subscribers: bool) -> Self {
        Self {
            running: Mutex::default(),
            closed: AtomicBool::new(false),
            keeps_without_subscribers,
            expected: Mutex::default(),
        }
    }

    /// Sends `command` to the dispatcher of `name`. If there is none, `spawn` starts one with the two ends of its queue. `None` if the
    /// broker is closed.
    pub(crate) fn send_or_start(
        &self,
        name: &GroupName,
        command: Command,
        spawn: impl FnOnce(CommandSender, UnboundedReceiver<Command>, Arc<Counters>) -> TaskHandle,
    ) -> Option<CommandSender> {
        let mut dispatchers = self.running.lock();
        if self.is_closed() {
            return None;
        }
        // Ended dispatchers are removed only before the map grows: amortised constant time.
        if dispatchers.len() == dispatchers.capacity() {
            dispatchers.retain(|_, running| !running.commands.is_closed());
        }

        // A dispatcher that ends normally closes its queue under this lock.
        if let Some(running) = dispatchers.get(name).filter(|running| !running.commands.is_closed())
        {
            drop(running.commands.send(command));
            return Some(running.commands.clone());
        }

        let (commands, inbox) = commands();
        let counters = Arc::<Counters>::default();
        drop(commands.send(command));
        let task = spawn(commands.clone(), inbox, Arc::clone(&counters));
        dispatchers
            .insert(name.clone(), RunningDispatcher { commands: commands.clone(), counters, task });
        Some(commands)
    }

    /// The queue of the dispatcher of `name`, if there is one.
    pub(crate) fn commands(&self, name: &GroupName) -> Option<CommandSender> {
        let commands = self.running.lock().get(name).map(|running| running.commands.clone());
        commands.filter(|commands| !commands.is_closed())
    }

    /// Closes the queue of a finished dispatcher, unless it holds commands. Returns whether it was closed.
    pub(crate) fn close_if_empty(&self, inbox: &mut UnboundedReceiver<Command>) -> bool {
        let _running = self.running.lock();
        let done = inbox.is_empty();
        if done {
            inbox.close();
        }
        done
    }

    /// The counters of the dispatcher of a group, if there is one.
    pub(crate) fn counters(&self, topic: &str, group: &str) -> Option<Arc<Counters>> {
        let name = (Arc::from(topic), Arc::from(group));
        let dispatchers = self.running.lock();
        let running = dispatchers.get(&name).filter(|running| !running.commands.is_closed());
        running.map(|running| Arc::clone(&running.counters))
    }

    /// Whether messages of `topic` are stored.
    pub(crate) fn keeps(&self, topic: &str) -> bool {
        let subscribes = |((read_topic, _), running): (&GroupName, &RunningDispatcher)| {
            **read_topic == *topic && !running.commands.is_closed()
        };
        self.keeps_without_subscribers
            || self.running.lock().iter().any(subscribes)
            || self.is_expected(topic)
    }

    /// Counts the topics of `selection` as subscribed to, for as long as it lives.
    pub(crate) fn expect(&self, selection: &Arc<TopicSelection>) {
        let mut expected = self.expected.lock();
        expected.retain(|other| other.strong_count() > 0);
        expected.push(Arc::downgrade(selection));
    }

    fn is_expected(&self, topic: &str) -> bool {
        let expected = self.expected.lock();
        expected.iter().filter_map(Weak::upgrade).any(|selection| selection.contains(topic))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Refuses new dispatchers, and ends the running ones. Their deliveries have `grace` to finish. Returns whether all verdicts were
    /// committed.
    pub(crate) async fn close(&self, world: &dyn World, grace: Duration) -> bool {
        let dispatchers: Vec<CommandSender> = {
            let dispatchers = self.running.lock();
            self.closed.store(true, Ordering::Relaxed);
            dispatchers.values().map(|running| running.commands.clone()).collect()
        };
        let mut gone = Vec::with_capacity(dispatchers.len());
        for commands in &dispatchers {
            let (done, dropped) = oneshot::channel();
            // A dispatcher that has ended drops `done` at once.
            drop(commands.send(Command::Close { done }));
            gone.push(dropped);
        }

        let deadline = Deadline::after(world, grace);
        let mut all_gone = futures_util::future::join_all(gone.iter_mut());
        if within(world, deadline, &mut all_gone).await.is_ok() {
            return true;
        }
        for commands in &dispatchers {
            drop(commands.send(Command::TakeBackAll));
        }
        within(world, Deadline::after(world, SETTLING_MAX), all_gone).await.is_ok()
    }

    /// Stops all dispatchers at once, like a crash.
    pub(crate) fn abort(&self) {
        self.closed.store(true, Ordering::Relaxed);
        let dispatchers = std::mem::take(&mut *self.running.lock());
        for running in dispatchers.into_values() {
            running.task.abort();
        }
    }
}
